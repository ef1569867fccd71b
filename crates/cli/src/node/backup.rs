//! `jeton backup`: creates, merges and verifies backups. It also restores a backup, either as a new
//! cluster or as one tenant's records in a running cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use jeton_core::ids::{DurationMs, TenantId, UnixMs};
use jeton_server::offline::{
    self, OfflineError, Passphrase, RestoreOptions, RestoreReport, TenantRecords, VerifiedBackup,
};

use crate::node::data_owner::DataOwner;
use crate::node::disk_keys::DiskKeys;
use crate::node::restore_report::{self, CredentialArgs};
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{ClusterScoped, default_endpoint, default_peer};
use jeton_cli_base::input::parse::host_port;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, OutputFormat, duration, print_stderr, progress, time};

mod create;
pub mod merge;
pub mod passphrase;
mod source;
mod summary;
mod tenant;

use create::create;
use merge::MergeArgs;
use passphrase::PassphraseArgs;
use source::{BackupSource, STDIO_PATH};
use summary::output;
use tenant::RecordSelection;

/// The sentence that an operator must pass to `--keep` to acknowledge the risk. That flag stops a
/// restore from revoking a tenant's logins.
const RISK_ACKNOWLEDGEMENT: &str =
    "I accept that what was revoked or used after this backup may come alive";

const NOTES: &str = "\
A backup holds the tenants' keys, subjects, attributes and payloads: keep it secret. With
--passphrase-file, this command encrypts it before it writes anything. The passphrase stays on this
machine: without it, the backup is lost. Without a passphrase, a node that has encryption_keys
encrypts the backup with the first of them: give that to verify and restore (--encryption-keys).";

const RESTORE_NOTES: &str = "\
A restore makes the first node of a new cluster. What happened after the backup is unknown, so it
ends all logins: families, sessions, Redis keys, and records with an expiry or an owner. It lists
what stays valid. After jeton backup merge, --keep-logins-as-of keeps all users logged in. To keep
the logins of one tenant, accept the risk in exactly these words:
  --keep acme=\\
\"I accept that what was revoked or used after this backup may come alive\"";

/// Works with backups.
#[derive(Debug, Subcommand)]
#[command(after_help = NOTES)]
pub enum BackupCommand {
    /// Create a backup of everything acknowledged so far, and write it into a file.
    Create {
        /// The file, which must not exist yet. - is standard output; the report then goes to
        /// standard error.
        #[arg(long, value_name = "FILE")]
        to: PathBuf,
        /// The passphrase to encrypt the backup with, if any.
        #[command(flatten)]
        passphrase_args: PassphraseArgs,
        /// The node's keys, to check a backup that it has encrypted.
        #[command(flatten)]
        keys: DiskKeys,
    },
    /// Read a whole backup, and print what is in it. Needs no cluster.
    Verify {
        /// The backup; - is standard input.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// The passphrase, if the backup is encrypted.
        #[command(flatten)]
        passphrase_args: PassphraseArgs,
        /// The node's keys, if it has encrypted the backup.
        #[command(flatten)]
        keys: DiskKeys,
    },
    /// Make one backup from the newest automatic backup and all later changes. Needs no cluster.
    Merge(MergeArgs),
    /// Create the data directory of the first node of a new cluster. Needs no cluster.
    #[command(after_help = RESTORE_NOTES)]
    Restore {
        /// The backup; - is standard input.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// The passphrase, if the backup is encrypted.
        #[command(flatten)]
        passphrase_args: PassphraseArgs,
        /// The keys of the new directory, which may also open the backup.
        #[command(flatten)]
        keys: DiskKeys,
        /// The directory to create: missing or empty.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// The address under which other nodes will reach this one.
        #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
        #[arg(default_value_t = default_peer())]
        peer_address: String,
        /// The address under which clients will reach it.
        #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
        #[arg(default_value_t = default_endpoint())]
        client_address: String,
        /// Don't end the logins of this tenant; may be repeated. The note below has the required
        /// text.
        #[arg(long, value_name = "TENANT=WORDS")]
        keep: Vec<String>,
        /// Keep all logins. TIME must be the backup's time, which merge prints. Logins that ended
        /// after that time are valid again.
        #[arg(long, value_name = "TIME", value_parser = time::parse, conflicts_with = "keep")]
        keep_logins_as_of: Option<UnixMs>,
        /// The longest lifetime of proofs (DPoP, client assertions). Proofs that may have been used
        /// before the restore are rejected as replays.
        #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "1d")]
        proofs_live: Duration,
        /// Whether to revoke the old cluster's credentials.
        #[command(flatten)]
        credentials: CredentialArgs,
    },
    /// Restore a tenant's permanent records into the cluster that made the backup. Restores no
    /// logins or sessions.
    ///
    /// Restores only records that never expire and belong to no user or login, such as registered
    /// clients. That includes records that were deleted on purpose, so check with --dry-run first.
    /// Logins and revocations stay as they are.
    RestoreTenant {
        /// The backup; - is standard input.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// The tenant.
        #[arg(value_name = "TENANT")]
        tenant: String,
        /// Which records to restore.
        #[command(flatten)]
        selection: RecordSelection,
        /// The passphrase, if the backup is encrypted.
        #[command(flatten)]
        passphrase_args: PassphraseArgs,
        /// The node's keys, if it has encrypted the backup.
        #[command(flatten)]
        keys: DiskKeys,
    },
}

/// Runs a `jeton backup` subcommand and prints its result.
pub async fn run(args: ClusterScoped<BackupCommand>, format: OutputFormat) -> anyhow::Result<Exit> {
    let output = match args.command {
        BackupCommand::Create { to, passphrase_args, keys } => {
            match create(&args.connection, &to, &passphrase_args, &keys.read()?).await {
                // The backup's bytes were written to standard output, so print the report to
                // standard error.
                Ok(report) if to == Path::new(STDIO_PATH) => {
                    print_stderr(format.text(&report)?.trim_end());
                    return Ok(Exit::Ok);
                }
                Ok(report) => report.note(format!("The backup is in {}.", to.display())),
                // The program that was reading the backup from standard output has closed the pipe.
                // Exit with a failure code, but print no error message.
                Err(error) if is_broken_pipe(&error) => return Ok(Exit::Failed),
                Err(error) => return Err(error),
            }
        }
        BackupCommand::Verify { file, passphrase_args, keys } => {
            let source = BackupSource::open(&file, &passphrase_args)?;
            // `open` supplies the passphrase or key with which the closure tries to decrypt the
            // backup.
            let verified_backup = passphrase_args
                .read()?
                .open(&keys.read()?, |candidate| offline::verify(source.path(), candidate))?;
            output("WHOLE", &verified_backup).note("The backup is complete and undamaged.")
        }
        BackupCommand::Merge(merge_args) => merge::run(merge_args, format).await?,
        BackupCommand::Restore {
            file,
            passphrase_args,
            keys,
            data_dir,
            peer_address,
            client_address,
            keep,
            keep_logins_as_of,
            proofs_live,
            credentials,
        } => {
            let proof_lifetime_ms = jeton_core::ids::millis(proofs_live);
            let owner = DataOwner::from_dir(&data_dir);
            let options = RestoreOptions {
                data_dir,
                peer_addr: peer_address,
                client_addr: client_address,
                keep: parse_kept_tenants(&keep)?,
                keep_logins_as_of,
                ends_credentials: credentials.end_credentials,
                proof_lifetime: DurationMs(proof_lifetime_ms),
                encryption_keys: keys.read()?,
            };

            let source = BackupSource::open(&file, &passphrase_args)?;
            let passphrase = passphrase_args.read()?;
            progress(&format!("reading all of {}", file.display()));
            let restored = passphrase.open(&options.encryption_keys, |candidate| {
                offline::restore(source.path(), candidate, &options)
            });
            let restored = restored.map_err(|error| match error {
                OfflineError::WrongTime { made_at } => merge::wrong_time_error(made_at),
                other => other.into(),
            })?;
            if options.encryption_keys.current.is_some() && !restored.backup.encrypted {
                let message = "the backup is not encrypted: anyone could have made or changed it";
                jeton_cli_base::output::errors::warn(message, format);
            }
            owner.apply_to(&options.data_dir)?;

            restore_output("RESTORED", &restored, &options)
                .note("\nStart this node, then add others with jeton cluster add ADDRESS --voter.")
        }
        BackupCommand::RestoreTenant { file, tenant, selection, passphrase_args, keys } => {
            let client = connect::client(&args.connection).await?;
            let tenant = client.tenant(&tenant)?;

            let source = BackupSource::open(&file, &passphrase_args)?;
            let open_backup = |candidate: Option<&Passphrase>| {
                TenantRecords::open(source.path(), candidate, tenant.id())
            };
            let records = passphrase_args.read()?.open(&keys.read()?, open_backup)?;

            let timeout = args.connection.timeout;
            tenant::restore(records, &client.admin(), &tenant, &selection, timeout).await?
        }
    };

    format.print(&output)?;
    Ok(Exit::Ok)
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<OfflineError>().is_some_and(OfflineError::is_closed_pipe)
}

/// Parses the `--keep` arguments. Each must have the form `TENANT=`, followed by
/// `RISK_ACKNOWLEDGEMENT`.
fn parse_kept_tenants(keep: &[String]) -> anyhow::Result<BTreeSet<TenantId>> {
    let parse_entry = |text: &String| {
        let Some((tenant, phrase)) = text.split_once('=') else {
            return Err(UsageError::error(format!(
                "--keep {text}: write TENANT=\"{RISK_ACKNOWLEDGEMENT}\""
            )));
        };
        if phrase != RISK_ACKNOWLEDGEMENT {
            let message =
                format!("--keep {tenant}: the words must be exactly \"{RISK_ACKNOWLEDGEMENT}\"");
            return Err(UsageError::error(message));
        }
        TenantId::new(tenant)
            .map_err(|error| UsageError::error(format!("--keep {tenant}: {error}")))
    };

    keep.iter().map(parse_entry).collect()
}

/// Formats the label `result`, the restored backup, and everything that is valid again.
pub fn restore_output(
    result: &'static str,
    restored: &RestoreReport,
    options: &RestoreOptions,
) -> CliOutput {
    let credentials = CredentialArgs { end_credentials: options.ends_credentials };
    let mut report = output(result, &restored.backup)
        .field("new_cluster", restored.cluster.to_string())
        .json("new_node_id", restored.node)
        .json("restored_at_position", restored.position.to_string())
        .and(credentials.output(&restored.backup.survey, restored.restored_at))
        .and(still_valid_output(&restored.backup, options));
    let keeps_all_tenants =
        restored.backup.survey.tenants == *options.kept_tenants(&restored.backup);
    if !keeps_all_tenants {
        report = report.note(restore_report::refused_proofs_note(options.proof_lifetime));
    }
    report
}

/// Lists the records and logins that remain valid after a restore.
fn still_valid_output(backup: &VerifiedBackup, options: &RestoreOptions) -> CliOutput {
    let keep = options.kept_tenants(backup);
    let kinds = backup.survey.restorable_kinds();
    let kinds =
        kinds.map(|(tenant, kind, records)| (tenant.to_string(), kind.to_string(), records));
    let tenant_note =
        |tenant| format!("\nAll logins in {tenant} are valid again, also those ended since.");

    let report = restore_report::records_output(
        "These records have no end and no root. They are valid again, also if they were deleted \
         since:",
        kinds,
    )
    .json("kept_tenants", keep.iter().map(ToString::to_string).collect::<Vec<_>>());
    if let Some(complete_until) = options.keep_logins_as_of {
        return report.note(format!(
            "\nAll logins and logouts from before {} are in force. Later writes may be lost, and \
             what they revoked is valid again: repeat the revocations that your own logs show, or \
             begin again without --keep-logins-as-of.",
            time::format(complete_until.0)
        ));
    }
    report.notes(keep.iter().map(tenant_note)).note(
        "\nSuspensions, erasures and settings from after the backup are lost, and so are deletions \
         of tenants: repeat them. In each tenant without --keep, all users are logged out, and the \
         Redis keys are gone. Deny-lists that apps kept there or in records with an end are gone, \
         too.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeping_logins_in_a_restore_requires_the_exact_risk_acknowledgement() {
        let parse = |phrase: &str| parse_kept_tenants(&[format!("acme={phrase}")]);
        assert_eq!(parse(RISK_ACKNOWLEDGEMENT).unwrap().len(), 1);
        assert!(parse("yes").unwrap_err().to_string().contains(RISK_ACKNOWLEDGEMENT));
        assert!(parse(&RISK_ACKNOWLEDGEMENT.to_lowercase()).is_err());
        assert!(parse_kept_tenants(&["acme".to_owned()]).is_err());
        assert!(RESTORE_NOTES.contains(RISK_ACKNOWLEDGEMENT), "the help must quote the sentence");
    }
}
