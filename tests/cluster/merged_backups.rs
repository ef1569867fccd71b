//! Restores a lost node from its automatic backup and its change files.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use jeton_client::{Cut, Issued, NewFamily, Refusal, Rotation, Tenant};
use jeton_nodes::cluster::ClusterSpec;
use tokio::time::{Instant, sleep};

use crate::restored_node::{RestoredNode, jeton, json, path_str, restore};
use crate::world::{
    CALL_TIMEOUT, CLIENT, STARTUP_TIMEOUT, TENANT, TestWorld, binary, rotate_context,
};

const POLL_INTERVAL: Duration = Duration::from_millis(25);

#[tokio::test]
async fn merged_backup_keeps_logins_and_logouts_up_to_its_time() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let place = dir.path().join("backups");
    let mut spec = ClusterSpec::small(binary()?, 1);
    spec.flags.push(format!("--backup-to={}", place.display()).into());
    spec.flags.push("--backup-changes-every-s=1".into());
    let mut world = TestWorld::start(spec).await?;
    let tenant = world.tenant()?;
    let cluster = world.cluster.status(0).await?.cluster.context("no cluster")?.to_string();
    let changes = place.join(format!("changes-{cluster}"));
    wait_for_backups(&world, &place, &changes).await?;
    let early_files = list(&place);

    let alice = world.create_families("alice", 1).await?.remove(0);
    let bob = world.create_families("bob", 1).await?.remove(0);
    let with_long_grace = NewFamily::new("carol", CLIENT).grace(Duration::from_secs(3_600));
    let carol = tenant.create_family(with_long_grace, CALL_TIMEOUT).await?;
    tenant.revoke_where(Cut::of_subject("bob"), CALL_TIMEOUT).await?;
    wait_for_backups(&world, &place, &changes).await?;
    let early_changes = list(&changes);

    let new_alice = rotate(&tenant, &alice).await?;
    wait_for_backups(&world, &place, &changes).await?;
    let mut middle_changes = list(&changes);
    middle_changes.retain(|file| !early_changes.contains(file));

    rotate(&tenant, &carol).await?;
    wait_for_backups(&world, &place, &changes).await?;
    world.cluster.kill(0).await?;
    list(&place).iter().filter(|file| !early_files.contains(file)).try_for_each(fs::remove_file)?;

    let node = merge_and_restore(&place, "latest", &[]).await?;
    let restored = node.client.tenant(TENANT)?;
    rotate(&restored, &new_alice).await?;
    ensure!(matches!(refusal(&restored, &bob).await?, Refusal::Revoked(_)));
    // With a seal in a change file, the spent token would get its successor again.
    let retry = restored.rotate(&carol.token, rotate_context(), CALL_TIMEOUT).await?;
    ensure!(matches!(retry, Rotation::Superseded { .. }), "{retry:?}");

    middle_changes.iter().try_for_each(|file| fs::write(file, "damaged"))?;
    let unwritten = dir.path().join("unwritten");
    let merge = ["backup", "merge", path_str(&place), "--to", path_str(&unwritten)];
    let error = failure(&merge, 1).await?;
    let (_, advice) = error.split_once("--before").context(error.clone())?;
    let (before, _) = advice.trim().split_once(':').context(error.clone())?;

    fs::write(place.join(format!("jeton-{}-20991231T000000Z.backup", "07".repeat(16))), "")?;
    ensure!(failure(&merge, 2).await?.contains("--cluster"));
    ensure!(!unwritten.exists());

    let flags = ["--before", before, "--cluster", &cluster];
    let node = merge_and_restore(&place, "earlier", &flags).await?;
    let restored = node.client.tenant(TENANT)?;
    ensure!(matches!(refusal(&restored, &new_alice).await?, Refusal::Integrity { .. }));
    ensure!(matches!(refusal(&restored, &bob).await?, Refusal::Revoked(_)));
    rotate(&restored, &carol).await?;
    Ok(())
}

#[tokio::test]
async fn merge_names_a_cluster_that_has_only_change_files() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let unwritten = dir.path().join("unwritten");
    let merge = ["backup", "merge", path_str(dir.path()), "--to", path_str(&unwritten)];
    let older = "08".repeat(16);
    let newer = "07".repeat(16);

    let changes = dir.path().join(format!("changes-{newer}"));
    fs::create_dir(&changes)?;
    fs::write(changes.join(format!("{:020}-{:020}-1798000000000", 9, 5)), "")?;
    ensure!(failure(&merge, 1).await?.contains("only change files"));

    fs::write(dir.path().join(format!("jeton-{older}-20260101T000000Z.backup")), "damaged")?;
    let error = failure(&merge, 2).await?;
    ensure!(error.contains(&format!("{older} has files from 2026-01-01T00:00:00Z")), "{error}");
    ensure!(error.contains(&format!("has 7 bytes. {newer}")), "{error}");
    ensure!(error.contains("2026-12-23T04:26:40Z, but no full backup"), "{error}");
    Ok(())
}

async fn rotate(tenant: &Tenant, issued: &Issued) -> Result<Issued> {
    match tenant.rotate(&issued.token, rotate_context(), CALL_TIMEOUT).await? {
        Rotation::Rotated(next) | Rotation::Replayed(next) => Ok(next),
        other => bail!("{other:?}"),
    }
}

async fn refusal(tenant: &Tenant, issued: &Issued) -> Result<Refusal> {
    match tenant.rotate(&issued.token, rotate_context(), CALL_TIMEOUT).await? {
        Rotation::Refused(refusal) => Ok(refusal),
        other => bail!("{other:?}"),
    }
}

/// Runs a command that must fail with `exit_code`, and returns its error.
async fn failure(args: &[&str], exit_code: i32) -> Result<String> {
    let output = jeton(args).await?;
    let error = String::from_utf8(output.stderr)?;
    ensure!(output.status.code() == Some(exit_code), "{}: {error}", output.status);
    Ok(error)
}

/// Lists the complete files in a folder, which may not exist yet.
fn list(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_none_or(|extension| extension == "backup")).collect()
}

/// Waits for a full backup, and for a change file with all writes so far.
async fn wait_for_backups(world: &TestWorld, place: &Path, changes: &Path) -> Result<()> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    let applied_index = world.cluster.status(0).await?.applied_index;
    // Names begin with the file's last log index.
    let first_sufficient_name = changes.join(format!("{applied_index:020}"));
    while !list(place).iter().any(|path| path.is_file())
        || !list(changes).iter().any(|file| *file > first_sufficient_name)
    {
        ensure!(Instant::now() < deadline, "the backups don't reach {applied_index}");
        // An idle node stores only one file a minute.
        world.create_families("dave", 1).await?;
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn merge_and_restore(place: &Path, name: &str, flags: &[&str]) -> Result<RestoredNode> {
    let home = place.with_file_name(name);
    let file = home.with_extension("backup");
    let merge = ["backup", "merge", path_str(place), "--to", path_str(&file)];
    let time = json(&[&merge, flags].concat()).await?["complete_until_unix_ms"].to_string();

    let data_dir = format!("--data-dir={}", home.display());
    let wrong_time = ["backup", "restore", path_str(&file), &data_dir, "--keep-logins-as-of=1"];
    ensure!(failure(&wrong_time, 2).await?.contains("complete until"));
    ensure!(!home.exists());
    restore(&file, &home, &["--keep-logins-as-of", &time]).await
}
