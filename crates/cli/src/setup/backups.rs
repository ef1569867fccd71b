//! The place of a node's backups during a setup: its credentials, other clusters' files in it, and
//! whether the cluster really uses it.
//!
//! New credentials are tested and saved before the settings that need them. So after a crash, the
//! node has all that its settings need.

use std::path::Path;

use anyhow::{Context as _, Result};
use jeton_client::admin::{Admin, ClusterStatus, Problem};
use jeton_core::health::ProblemKind;
use jeton_core::ids::{ClusterId, DurationMs};
use jeton_server::Config;
use jeton_server::keys::{NodeKeys, SharedKeys};
use jeton_server::setup::{self, NewestFiles, bucket_variables, merge_bucket_variables};
use tempfile::TempDir;

use super::host::Host;
use super::process;
use super::wait::{CALL_TIMEOUT, Wait};
use crate::admin::cluster::status::ProblemReport;
use crate::admin::crash_point;
use jeton_cli_base::output::exit::UsageError;
use jeton_cli_base::output::{duration, escape, print_stderr, time};

/// A cluster with a younger file may still run. By default, it makes a backup every hour.
const FRESH_AGE_MAX: DurationMs = DurationMs::from_secs(2 * 3_600);
/// The problems with which the leader reports that its backups don't work.
const FAILURES: [ProblemKind; 3] =
    [ProblemKind::BackupFailed, ProblemKind::BackupMissing, ProblemKind::BackupChangesBehind];
const UNUSABLE_PLACE: &str = "--backup-to can't be used";
const NOT_VERIFIED: &str = "not verified";

/// Creates a directory for downloads and uploads.
pub fn create_scratch(config: &Config) -> Result<TempDir> {
    // A container may have no other folder to write to.
    Ok(TempDir::with_prefix_in("download-", &config.keys_dir)?)
}

/// Tests the bucket for backups, or creates their folder for the node's user.
async fn prepare(host: &Host, shared: &SharedKeys) -> Result<()> {
    let ancestors = Path::new(&host.config.backup_to).ancestors();
    let new_folder = ancestors.take_while(|dir| dir.is_absolute() && !dir.exists()).last();
    let scratch = create_scratch(&host.config)?;
    let result = setup::test_destination(&host.config, shared, scratch.path()).await;
    result.map_err(anyhow::Error::msg).context(UNUSABLE_PLACE)?;
    match new_folder {
        Some(folder) if host.layout.dir.is_none() => process::give_to_service(folder),
        _ => Ok(()),
    }
}

/// Returns whether this command gives a node of an earlier setup another place for its backups.
pub fn has_new_place(host: &Host) -> bool {
    let place = |config: &Config| {
        let Config { backup_to, backup_s3_endpoint, backup_s3_region, .. } = config.clone();
        (backup_to, backup_s3_endpoint, backup_s3_region, config.backup_machine_role)
    };
    host.saved_config.as_ref().is_some_and(|saved| place(saved) != place(&host.config))
}

/// Returns the shared keys with the bucket's variables from this command's environment, if those
/// differ from the stored ones.
pub fn with_new_credentials(host: &Host, shared: &SharedKeys) -> Option<SharedKeys> {
    let given = bucket_variables(&host.config.backup_to);
    let bucket_variables = merge_bucket_variables(given, &shared.bucket_variables);
    (bucket_variables != shared.bucket_variables)
        .then(|| SharedKeys { bucket_variables, ..shared.clone() })
}

/// Gives a node of an earlier setup this command's place and credentials, once they have passed a
/// test. Returns whether they are new.
pub async fn update(host: &Host, keys: &mut NodeKeys) -> Result<bool> {
    let Some(stored) = &keys.shared else { return Ok(false) };
    let updated = with_new_credentials(host, stored);
    if updated.is_none() && !has_new_place(host) {
        return Ok(false);
    }

    host.check_stopped("the place of the backups and its credentials")?;
    let shared = updated.as_ref().unwrap_or(stored);
    let result = if has_new_place(host) {
        claim(host, shared, keys.cluster).await
    } else {
        prepare(host, shared).await.context(
            "this command's environment has other variables for the bucket than the node has \
             stored (unset them to keep the stored ones)",
        )
    };
    if let Err(error) = result {
        // A container must start while the bucket is down. Its own variables win anyway.
        if !host.is_foreground || has_new_place(host) {
            return Err(error.context("nothing was changed, and the node was not started"));
        }
        warn(&format!("the new credentials were not stored: {error:#}"));
        return Ok(false);
    }
    if updated.is_some() {
        keys.shared = updated;
        host.save_keys(keys)?;
        print_stderr("This node has stored the bucket's variables. Each other node has its own.");
    }
    crash_point::after("credentials");
    Ok(true)
}

/// Prepares a new place, and looks for other clusters' files there. `known` is the node's own
/// cluster, or the one that it replaces.
pub async fn claim(host: &Host, shared: &SharedKeys, known: Option<ClusterId>) -> Result<()> {
    if host.config.backup_to.is_empty() {
        return Ok(());
    }
    for files in prepare_and_list(host, shared, known).await? {
        warn_if_other_cluster_runs(host, &files, known);
    }
    Ok(())
}

/// Prepares the place, and lists its clusters. Fails if the node would begin to share it with a
/// cluster in `other_clusters`, such as the original of a drill.
async fn prepare_and_list(
    host: &Host,
    shared: &SharedKeys,
    known: Option<ClusterId>,
) -> Result<Vec<NewestFiles>> {
    prepare(host, shared).await?;
    let Config { backup_to: place, other_clusters, .. } = &host.config;
    let stored = setup::newest_files(&host.config, shared, place).await;
    let stored = stored.map_err(anyhow::Error::msg).context(UNUSABLE_PLACE)?;

    let clusters = stored.iter().map(|files| files.cluster);
    let (others, rest): (Vec<_>, Vec<_>) =
        clusters.partition(|cluster| other_clusters.contains(&cluster.to_string()));
    match others.first() {
        Some(other) if !known.is_some_and(|known| rest.contains(&known)) => {
            Err(UsageError::error(format!(
                "{place} has the backups of cluster {other}, beside which this one runs as a \
                 drill, or by the setting other_clusters. A restore could mistake one for the \
                 other: name another place in backup_to, or none"
            )))
        }
        _ => Ok(stored),
    }
}

fn warn_if_other_cluster_runs(host: &Host, files: &NewestFiles, known: Option<ClusterId>) {
    let Config { backup_to: place, data_dir, keys_dir, .. } = &host.config;
    let cluster = files.cluster;
    let age = time::now().since(files.made_at);
    if age < FRESH_AGE_MAX && Some(cluster) != known {
        warn(&format!(
            "another cluster, {cluster}, has stored a backup in {place} {} ago, so this may be a \
             second cluster. If this host should be a member of that one, stop this node, and move \
             {} and {} aside. Then run jeton join here, with an invitation from that cluster \
             (jeton invite --replace NODE).",
            duration::format_rounded(age.0),
            data_dir.display(),
            keys_dir.display()
        ));
    }
}

/// Prepares the place of a joining node, and warns if its folder is not the cluster's.
pub async fn prepare_for_join(
    host: &Host,
    shared: &SharedKeys,
    cluster: Option<ClusterId>,
) -> Result<()> {
    let folder = &host.config.backup_to;
    let is_folder = Path::new(folder).is_absolute();
    // A bucket's outage must not delay the replacement of a node.
    let is_own_choice = host.own_settings.contains(&"backup_to") && !folder.is_empty();
    let may_be_misplaced = is_own_choice && !host.config.other_clusters.is_empty();
    if !is_folder && !may_be_misplaced {
        return Ok(());
    }

    let stored = prepare_and_list(host, shared, cluster).await?;
    if is_folder && !stored.iter().any(|files| cluster.is_none_or(|id| id == files.cluster)) {
        warn(&format!(
            "{folder} has none of the cluster's backups, so the hosts don't share that folder. \
             Each backup then stays on the host that led at the time, and is lost with it. Mount a \
             shared folder there, or use a bucket."
        ));
    }
    Ok(())
}

/// Waits until the leader has read a backup back from its place, and returns the result in words.
/// `is_new` says that this command has changed the node's place or credentials.
pub async fn verify(host: &Host, admin: &Admin, is_new: bool) -> Result<&'static str> {
    if host.config.backup_to.is_empty() {
        return Ok("none");
    }
    let mut wait = Wait::new(host.timeout);
    loop {
        let status = admin.status(CALL_TIMEOUT).await?;
        let leader = status.members.iter().find(|member| member.leader);
        if let Some(leader) = leader.filter(|leader| leader.node_id != status.node_id)
            && (is_new || has_different_places(&status))
        {
            print_stderr(&format!(
                "Node {} leads, and makes the backups with its own settings and credentials. \
                 Change those on every host.",
                leader.node_id
            ));
            return Ok(NOT_VERIFIED);
        }

        let failures = status.problems.iter().filter(|problem| is_failure(problem));
        let failures: Vec<_> =
            failures.map(|problem| ProblemReport::from(problem.clone()).sentence()).collect();
        if leader.is_some_and(|leader| leader.report.backup_at_unix_ms.is_some()) {
            failures.iter().for_each(|failure| warn(failure));
            return Ok(if failures.is_empty() { "verified" } else { NOT_VERIFIED });
        }
        let reasons = [vec!["the cluster has no backup yet".to_owned()], failures].concat();
        wait.pause(&reasons.join("; ")).await?;
    }
}

fn has_different_places(status: &ClusterStatus) -> bool {
    status.problems.iter().any(|problem| {
        problem.kind == ProblemKind::SettingsDiffer.name() && problem.what.contains("backup_to")
    })
}

fn is_failure(problem: &Problem) -> bool {
    ProblemKind::named(&problem.kind).is_some_and(|kind| FAILURES.contains(&kind))
}

fn warn(message: &str) {
    print_stderr(&format!("warning: {}", escape::line(message)));
}
