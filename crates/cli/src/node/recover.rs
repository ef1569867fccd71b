//! `jeton recover`: creates a new cluster from one surviving data directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use jeton_core::backup::DEFAULT_PROOF_LIFETIME;
use jeton_server::offline::{self, RecoveryReport, RestoreOptions};

use crate::node::data_owner::DataOwner;
use crate::node::disk_keys::DiskKeys;
use crate::node::restore_report::{CredentialArgs, refused_proofs_note};
use jeton_cli_base::input::flags::{default_endpoint, default_peer};
use jeton_cli_base::input::parse::host_port;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, OutputFormat, progress};

const NOTES: &str = "\
Use this only if a majority of the nodes is lost for good. First stop what is left of the old
cluster, and never start it again. The old directory doesn't change. Start a node with the new one,
then add others with empty directories (jeton cluster add ADDRESS --voter, or jeton invite).

What only the lost nodes had acknowledged is missing, revocations too: tokens that were revoked in
the last moments may be valid again. With --cut they are not, but all users must log in again.";

/// The arguments of `jeton recover`.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub struct RecoverArgs {
    /// The surviving data directory. Its node must be stopped.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// The directory to create: missing or empty. The file system temporarily needs room for three
    /// times the state.
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// The address under which other nodes will reach the new one.
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    #[arg(default_value_t = default_peer())]
    pub peer_address: String,
    /// The address under which clients will reach it.
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    #[arg(default_value_t = default_endpoint())]
    pub client_address: String,
    /// End all logins, as a restore from a backup does. This covers revocations that only the lost
    /// nodes had stored.
    #[arg(long)]
    pub cut: bool,
    /// Whether to revoke the old cluster's credentials.
    #[command(flatten)]
    pub credentials: CredentialArgs,
    /// The encryption keys of the old and the new directory.
    #[command(flatten)]
    pub keys: DiskKeys,
}

/// Creates the data directory of a new cluster's first node from the surviving directory, which
/// stays unchanged.
pub fn run(args: &RecoverArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    // Put the temporary files beside the new data directory.
    let parent_dir = args.data_dir.parent().filter(|parent| *parent != Path::new(""));
    let parent_dir = parent_dir.unwrap_or(Path::new("."));
    let scratch = tempfile::Builder::new().prefix("jeton-recover-").tempdir_in(parent_dir);
    let scratch =
        scratch.with_context(|| format!("can't create a directory in {}", parent_dir.display()))?;

    let restore_options = RestoreOptions {
        data_dir: args.data_dir.clone(),
        peer_addr: args.peer_address.clone(),
        client_addr: args.client_address.clone(),
        keep: BTreeSet::new(),
        keep_logins_as_of: None,
        ends_credentials: args.credentials.end_credentials,
        proof_lifetime: DEFAULT_PROOF_LIFETIME,
        encryption_keys: args.keys.read()?,
    };

    progress(&format!("reading all of {}", args.dir.display()));
    let recovery_report = offline::recover(&args.dir, scratch.path(), &restore_options, args.cut)?;
    let obstacles = recovery_report.start_obstacles.iter().map(|obstacle| {
        format!(
            "no node would start in the source directory, so compare it with those of other \
             members, if any are left: {obstacle}"
        )
    });
    for warning in recovery_report.plaintext_warning.iter().cloned().chain(obstacles) {
        jeton_cli_base::output::errors::warn(&warning, format);
    }

    DataOwner::from_dir(&args.dir).apply_to(&args.data_dir)?;
    format.print(&output(&recovery_report, args))?;
    Ok(Exit::Ok)
}

/// Formats the recovered cluster, with warnings about writes that may be lost.
fn output(recovered: &RecoveryReport, args: &RecoverArgs) -> CliOutput {
    let revokes_all_logins = args.cut;
    // Recovery backs up the surviving directory and restores that backup, so `made_at` is the time
    // of the recovery.
    let backup = &recovered.restored.backup;
    let last_index = recovered.last_index;
    let last_entry_age_ms = backup.header.made_at.since(recovered.clock).0;
    let tenants: Vec<String> = backup.survey.tenants.iter().map(ToString::to_string).collect();

    CliOutput::result("RECOVERED")
        .field("lost_cluster", recovered.cluster.to_string())
        .labelled("of_node", "of its node", recovered.node)
        .row("its last entry", format!("{last_index}, {} s ago", last_entry_age_ms / 1_000))
        .field("new_cluster", recovered.restored.cluster.to_string())
        .json("new_node_id", recovered.restored.node)
        .json("last_index", last_index)
        .json("last_position", recovered.position.to_string())
        .json("last_entry_unix_ms", recovered.clock.0)
        .json("last_entry_age_ms", last_entry_age_ms)
        .json("restored_at_position", recovered.restored.position.to_string())
        .json("cut", revokes_all_logins)
        .row("rows", backup.survey.rows.to_string())
        .field("tenants", tenants)
        .json("rows", backup.survey.rows)
        .json("repaired", recovered.repaired.clone())
        .notes(recovered.repaired.iter().map(|repair| format!("Repaired: {repair}")))
        .note(format!(
            "\nLost: all logins, changes and revocations that only the other nodes had \
             acknowledged after entry {last_index}."
        ))
        .note(if revokes_all_logins {
            "All users must log in again, so no login that was revoked is valid."
        } else {
            "What they revoked is valid again: repeat the revocations that your own logs show, \
                 or begin again with --cut."
        })
        .notes(revokes_all_logins.then(|| refused_proofs_note(DEFAULT_PROOF_LIFETIME)))
        .and(args.credentials.output(&backup.survey, recovered.restored.restored_at))
        .note(
            "\nStart this node, then add others with empty directories: jeton cluster add ADDRESS \
             --voter. In a cluster from jeton init, use jeton invite.",
        )
}
