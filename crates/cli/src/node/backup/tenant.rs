//! `jeton backup restore-tenant`: returns deleted records of one tenant to a running cluster.
//!
//! Each record is put on its own, with the position that revocations are compared with. So what an
//! interrupted restore leaves is complete for itself, and repeating it adds the rest.

use std::time::Duration;

use anyhow::Context as _;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use jeton_client::{Error, NewRecord, Refusal, Tenant};
use jeton_core::backup::LastingRecord;
use jeton_server::offline::TenantRecords;

use crate::output::Printout;

/// Number of records that are put at the same time.
const AT_ONCE: usize = 64;

/// What became of a record.
#[derive(Clone, Copy)]
enum Outcome {
    Restored,
    Replaced,
    There,
    Ended,
}

/// Puts the tenant's records, and returns what became of them.
pub async fn restore(
    mut records: TenantRecords,
    tenant: &Tenant,
    replace: bool,
    timeout: Duration,
) -> anyhow::Result<Printout> {
    let mut counts = [0_u64; 4];
    while let Some(page) = records.next_records()? {
        let puts = stream::iter(page).map(|record| put(tenant, record, replace, timeout));
        let mut puts = puts.buffer_unordered(AT_ONCE);
        while let Some(outcome) = puts.try_next().await.context(
            "some records were not restored: repeat the command, with a backup of this cluster",
        )? {
            counts[outcome as usize] += 1;
        }
    }
    let [restored, replaced, there, ended] = counts;
    Ok(Printout::result("RESTORED")
        .fact("restored", restored)
        .fact("replaced", replaced)
        .labelled("there_before", "there before", there)
        .labelled("ended_since", "consumed or revoked since", ended))
}

async fn put(
    tenant: &Tenant,
    record: LastingRecord,
    replace: bool,
    timeout: Duration,
) -> Result<Outcome, Error> {
    let LastingRecord { kind, key, value, index, origin } = record;
    let new = NewRecord::new(kind, key).value(value).authenticated_at(origin);
    let new = index.into_iter().fold(new, NewRecord::index_key);
    let new = if replace { new } else { new.create_only() };
    match tenant.put_record(new, timeout).await {
        Ok(put) if put.version == 1 => Ok(Outcome::Restored),
        Ok(_) => Ok(Outcome::Replaced),
        Err(Error::Refused(Refusal::AlreadyExists)) => Ok(Outcome::There),
        Err(Error::Refused(Refusal::Already { .. } | Refusal::Revoked(_))) => Ok(Outcome::Ended),
        Err(error) => Err(error),
    }
}
