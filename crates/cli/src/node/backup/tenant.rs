//! `jeton backup restore-tenant`: restores one tenant's deleted records into a running cluster.
//!
//! Each record is restored by a separate write. An interrupted restore therefore leaves only
//! complete records, and running it again adds the rest. The write carries the log position from
//! which the record dates (its origin), so that later revocations still apply to the record.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use jeton_client::admin::Admin;
use jeton_client::{Error, NewRecord, RecordUpdate, Refusal, Step, Stopped, StoppedBy, Tenant};
use jeton_core::backup::RestorableRecord;
use jeton_server::offline::TenantRecords;

use crate::node::restore_report;
use jeton_cli_base::output::CliOutput;
use jeton_cli_base::output::exit::UsageError;

/// The maximum number of concurrent record writes.
const RESTORE_CONCURRENCY: usize = 64;

const REVOKED_HINT: &str = "To return records after jeton revoke --tenant-wide or jeton tenant \
    delete, name their kinds with --kind, and add --revoked.";

/// Which records to restore.
#[derive(Debug, Args)]
pub struct RecordSelection {
    /// Overwrite the value and index keys of existing records with those from the backup.
    #[arg(long)]
    replace: bool,
    /// Restore only records of this kind; may be repeated.
    #[arg(long = "kind", value_name = "KIND")]
    kinds: Vec<String>,
    /// Also restore records that were lost when the whole tenant was revoked or deleted. Needs
    /// --kind. Create a deleted tenant first, with jeton tenant create --reuse-name.
    #[arg(long, requires = "kinds")]
    revoked: bool,
    /// Change nothing, and list the records that would be restored.
    #[arg(long)]
    dry_run: bool,
}

/// The outcome of restoring one record.
#[derive(Clone, Copy, PartialEq)]
enum RecordRestoreOutcome {
    Restored,
    Replaced,
    AlreadyExists,
    /// The record was consumed, revoked or has expired since the backup, and is not restored.
    Ended,
}

/// Writes the selected records to the tenant, and returns a summary of the outcomes.
pub async fn restore(
    mut records: TenantRecords,
    admin: &Admin,
    tenant: &Tenant,
    selection: &RecordSelection,
    timeout: Duration,
) -> anyhow::Result<CliOutput> {
    selection.validate_kinds(&records, tenant)?;

    // Records that represent logins are never restored. Ask the running cluster which record kinds
    // hold logins, because an operator may have declared further such kinds since the backup was
    // taken.
    let declared_kinds = admin.record_kinds_with_logins(tenant.id().as_str(), timeout).await?;
    let holds_logins = |name: &str| {
        declared_kinds
            .iter()
            .any(|(kind, _, logins)| kind.as_str() == name && *logins == Some(true))
    };
    if let Some(requested) = selection.kinds.iter().find(|requested| holds_logins(requested)) {
        return Err(UsageError::error(format!(
            "--kind {requested}: this kind is declared to hold logins, which never return"
        )));
    }

    let mut restored = 0_u64;
    let mut replaced = 0_u64;
    let mut existing = 0_u64;
    let mut ended = 0_u64;
    let mut restored_by_kind = BTreeMap::<String, u64>::new();
    while let Some(mut page) = records.next_records()? {
        page.retain(|record| {
            selection.includes_kind(record.kind.as_str()) && !holds_logins(record.kind.as_str())
        });

        let puts = stream::iter(page).map(|record| {
            let kind = record.kind.to_string();
            selection.restore(tenant, record, timeout).map_ok(|outcome| (kind, outcome))
        });
        let mut puts = puts.buffer_unordered(RESTORE_CONCURRENCY);
        while let Some((kind, outcome)) = puts.try_next().await.map_err(with_advice)? {
            match outcome {
                RecordRestoreOutcome::Restored => {
                    restored += 1;
                    *restored_by_kind.entry(kind).or_default() += 1;
                }
                RecordRestoreOutcome::Replaced => replaced += 1,
                RecordRestoreOutcome::AlreadyExists => existing += 1,
                RecordRestoreOutcome::Ended => ended += 1,
            }
        }
    }

    let (result, verb) =
        if selection.dry_run { ("DRY_RUN", "would be") } else { ("RESTORED", "are") };
    let heading = format!(
        "These records {verb} valid again, also if they were deleted on purpose, expired or were \
         erased since the backup:"
    );
    let kinds = restored_by_kind
        .into_iter()
        .map(|(kind, records)| (tenant.id().to_string(), kind, records));

    Ok(CliOutput::result(result)
        .field("restored", restored)
        .field("replaced", replaced)
        .labelled("there_before", "there before", existing)
        .labelled("ended_since", "consumed or revoked since", ended)
        .note(
            "This counts only records that never expire, and that belong to no user or login. \
             Other records, logins and sessions never return this way.",
        )
        .notes((ended > 0 && !selection.revoked).then_some(REVOKED_HINT))
        .and(restore_report::records_output(&heading, kinds))
        .notes(selection.dry_run.then_some("\nNothing was changed.")))
}

/// Returns the refusal that a create-only put would get, and changes no record.
///
/// A read can't tell a deleted record from a revoked one. So this sends the put twice in one
/// transaction: if the first put succeeds, the second is refused, which rolls both back.
async fn dry_run_put(tenant: &Tenant, put: NewRecord, timeout: Duration) -> Result<(), Error> {
    let put = put.value(Vec::new());
    let transaction =
        tenant.transact().then(Step::put_record(put.clone())).then(Step::put_record(put));
    match transaction.send(timeout).await?.outcome {
        Err(Stopped { operation: 0, why: StoppedBy::Refused(refusal), .. }) => {
            Err(Error::Refused(refusal))
        }
        _ => Ok(()),
    }
}

fn with_advice(error: Error) -> anyhow::Error {
    let advice = if matches!(error, Error::Denied { .. }) {
        "restoring records needs the role auth-server in the tenant"
    } else {
        "some records were not restored: repeat the command, with a backup of this cluster"
    };
    anyhow::Error::new(error).context(advice)
}

impl RecordSelection {
    fn includes_kind(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.iter().any(|requested| requested == kind)
    }

    /// Rejects a `--kind` that has no restorable records, since it is probably misspelt.
    fn validate_kinds(&self, records: &TenantRecords, tenant: &Tenant) -> anyhow::Result<()> {
        let kinds =
            records.backup.survey.restorable_kinds().filter(|(owner, ..)| *owner == tenant.id());
        let kinds: Vec<&str> = kinds.map(|(_, kind, _)| kind.as_str()).collect();
        match self.kinds.iter().find(|requested| !kinds.contains(&requested.as_str())) {
            None => Ok(()),
            Some(requested) => Err(UsageError::error(format!(
                "--kind {requested}: the backup has no records of this kind that can return. The \
                 kinds that can: {}",
                if kinds.is_empty() { "none".to_owned() } else { kinds.join(", ") }
            ))),
        }
    }

    /// Writes one record to the tenant. With `--dry-run`, only finds out what the outcome would be.
    async fn restore(
        &self,
        tenant: &Tenant,
        record: RestorableRecord,
        timeout: Duration,
    ) -> Result<RecordRestoreOutcome, Error> {
        let RestorableRecord { kind, key, value, index, origin } = record;

        let mut request = NewRecord::new(kind.clone(), key).value(value.clone());
        // Normally the record keeps its origin position, so that revocations since then still apply
        // to it. `--revoked` omits the origin, so the cluster treats the record as new and not
        // revoked.
        if !self.revoked {
            request = request.authenticated_at(origin);
        }
        request = request.create_only();
        for index_key in index.iter() {
            request = request.index_key(*index_key);
        }

        let put = if self.dry_run {
            dry_run_put(tenant, request, timeout).await
        } else {
            tenant.put_record(request, timeout).await.map(drop)
        };
        let mut outcome = put.map(|()| RecordRestoreOutcome::Restored);
        if self.replace && matches!(outcome, Err(Error::Refused(Refusal::AlreadyExists))) {
            if self.dry_run {
                return Ok(RecordRestoreOutcome::Replaced);
            }

            // Update the existing record instead of replacing it, so that it keeps any expiry time
            // or roots (such as a subject) that it has gained since the backup.
            let update = RecordUpdate::new(kind, key).value(value).index_keys(index);
            outcome =
                tenant.update_record(update, timeout).await.map(|_| RecordRestoreOutcome::Replaced);
        }

        outcome.or_else(|error| match error {
            Error::Refused(Refusal::AlreadyExists) => Ok(RecordRestoreOutcome::AlreadyExists),
            Error::Refused(
                // `Already` means that the record was already consumed.
                Refusal::Already { .. }
                | Refusal::Revoked(_)
                | Refusal::NotFound
                | Refusal::Expired { .. },
            ) => Ok(RecordRestoreOutcome::Ended),
            error => Err(error),
        })
    }
}
