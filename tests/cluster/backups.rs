//! Tests backups of a running cluster. The main test takes a backup under load, writes more, and
//! restores a new cluster from the backup. In the new cluster, tokens and codes that were revoked
//! or used after the backup must be refused, fences must keep increasing, and nodes of the old
//! cluster must not be able to join.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use jeton_client::{
    Acquisition, Check, Consumed, Consumption, Fence, Issued, NewFamily, NewLease, NewRecord,
    Refusal, Rotation, Seen, Tenant, UnixMs, Validation, digest,
};
use jeton_nodes::node::NodePlace;
use tokio::time::Instant;

use crate::load::RotationLoad;
use crate::restored_node::{
    KEEP_CONFIRMATION, back_up, connect_when_ready, jeton, json, path_str, restore, start_node,
};
use crate::world::{CALL_TIMEOUT, CLIENT, STARTUP_TIMEOUT, TENANT, TestWorld, rotate_context};

/// The tenant that is restored with `--keep`, so that its logins stay active.
const KEPT_TENANT: &str = "kept";
const POLL_INTERVAL: Duration = Duration::from_millis(25);

async fn validate(tenant: &Tenant, issued: &Issued) -> Result<Validation> {
    Ok(tenant.validate(&issued.token, Check::new(), CALL_TIMEOUT).await?)
}

async fn rotate(tenant: &Tenant, issued: &Issued) -> Result<Issued> {
    match tenant.rotate(&issued.token, rotate_context(), CALL_TIMEOUT).await? {
        Rotation::Rotated(next) => Ok(next),
        other => bail!("{other:?}"),
    }
}

async fn put_code(tenant: &Tenant, code: &str) -> Result<()> {
    let record = NewRecord::new("code", digest(code)).create_only().lifetime(STARTUP_TIMEOUT * 10);
    tenant.put_record(record.value("grant").precondition("client", CLIENT), CALL_TIMEOUT).await?;
    Ok(())
}

async fn consume(tenant: &Tenant, code: &str) -> Result<Consumed> {
    let consumption = Consumption::new("code", digest(code)).precondition("client", CLIENT);
    Ok(tenant.consume(consumption, CALL_TIMEOUT).await?)
}

async fn acquire_fence(tenant: &Tenant, lock: &str) -> Result<Fence> {
    let request = NewLease::new(lock).ttl(STARTUP_TIMEOUT).wait(Duration::ZERO);
    match tenant.acquire(request, CALL_TIMEOUT).await? {
        Acquisition::Granted(lease) => Ok(lease.fence()),
        other => bail!("{lock} is held: {other:?}"),
    }
}

fn in_an_hour() -> Result<UnixMs> {
    let now = std::process::Command::new("date").arg("+%s").output()?;
    let now: u64 = String::from_utf8(now.stdout)?.trim().parse()?;
    Ok(UnixMs((now + 3_600) * 1_000))
}

#[tokio::test]
async fn restore_does_not_revive_tokens_that_were_revoked_after_the_backup() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    let no_limit = jeton_client::admin::SettingsChange::new().rotations_per_s(0);
    world.clients[0].admin().create_tenant(KEPT_TENANT, no_limit, CALL_TIMEOUT).await?;
    let tenant = world.tenant()?;
    let kept_tenant = world.clients[0].tenant(KEPT_TENANT)?;

    // Create the families, codes, consent and lock that the backup will contain.
    let families = world.create_families("alice", 4).await?;
    let kept_family =
        kept_tenant.create_family(NewFamily::new("carol", CLIENT), CALL_TIMEOUT).await?;
    for code in ["used before", "used after", "never used"] {
        put_code(&tenant, code).await?;
    }
    let consent = NewRecord::new("consent", digest("alice")).value("yes");
    tenant.put_record(consent, CALL_TIMEOUT).await?;
    ensure!(matches!(consume(&tenant, "used before").await?, Consumed::First { .. }));
    let old_fence = acquire_fence(&tenant, "job").await?;
    let expires_at = in_an_hour()?;

    // Take the backup from a follower, while rotations are running.
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("monday.backup");
    let load = RotationLoad::start(&world, 8).await?;
    load.wait_for_rotations(200).await?;
    let follower = (world.cluster.leader(CALL_TIMEOUT).await? + 1) % 3;
    let backup_report = back_up(&world.cluster.endpoints()[follower], &backup).await?;
    load.wait_for_rotations(100).await?;
    println!("{backup_report}");

    let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&backup)?.permissions());
    ensure!(mode & 0o077 == 0, "other users can access the backup: {mode:o}");

    // An existing backup is not overwritten.
    let endpoints = world.cluster.endpoints();
    let args = ["backup", "create", "--to", path_str(&backup), "--endpoint", &endpoints[0]];
    let second_backup = jeton(&args);
    ensure!(second_backup.await?.status.code() == Some(2), "a backup was overwritten");

    let verify_report = json(&["backup", "verify", path_str(&backup)]).await?;
    ensure!(
        verify_report["result"] == "WHOLE" && verify_report["digest"] == backup_report["digest"],
        "{verify_report}"
    );
    ensure!(
        verify_report["tenants"] == serde_json::json!([TENANT, KEPT_TENANT]),
        "{verify_report}"
    );
    ensure!(
        verify_report["kinds"].get("reply").is_none(),
        "the backup contains replies: {verify_report}"
    );

    // These writes are acknowledged, but are not in the backup.
    let rotated = rotate(&tenant, &families[0]).await?;
    tenant.revoke_where(jeton_client::Cut::of_subject("alice"), CALL_TIMEOUT).await?;
    ensure!(matches!(consume(&tenant, "used after").await?, Consumed::First { .. }));
    let replay_check = tenant.seen_once("dpop", CLIENT, "jti", expires_at, CALL_TIMEOUT).await?;
    ensure!(replay_check == Seen::Fresh, "{replay_check:?}");
    let family_after_backup =
        kept_tenant.create_family(NewFamily::new("carol", CLIENT), CALL_TIMEOUT).await?;
    println!("{} rotations", load.stop().await?);

    // The restored node refuses all of Alice's tokens, although she was logged out only after the
    // backup was taken.
    let keep_argument = format!("{KEPT_TENANT}={KEEP_CONFIRMATION}");
    let mut restored_node =
        restore(&backup, &folder.path().join("new"), &["--keep", &keep_argument]).await?;
    let restored_tenant = restored_node.client.tenant(TENANT)?;
    for issued in families.iter().chain([&rotated]) {
        let validation = validate(&restored_tenant, issued).await?;
        let is_ended = matches!(
            validation,
            Validation::Refused(
                Refusal::Revoked(_) | Refusal::NotFound | Refusal::Integrity { .. }
            )
        );
        ensure!(is_ended, "{validation:?}");
        let rotation =
            restored_tenant.rotate(&issued.token, rotate_context(), CALL_TIMEOUT).await?;
        ensure!(matches!(rotation, Rotation::Refused(_)), "{rotation:?}");
    }

    // An authorization code that was consumed before the backup is still reported as used. The
    // restore has removed the codes that were unused at the time of the backup.
    let used_code_result = consume(&restored_tenant, "used before").await?;
    ensure!(
        matches!(used_code_result, Consumed::Refused(Refusal::Already { .. })),
        "{used_code_result:?}"
    );
    for code in ["used after", "never used"] {
        let consume_result = consume(&restored_tenant, code).await?;
        ensure!(
            matches!(consume_result, Consumed::Refused(Refusal::NotFound)),
            "{code}: {consume_result:?}"
        );
    }

    let consistency = jeton_client::Consistency::Linearizable;
    // Records that are not single-use survive the restore.
    restored_tenant.get_record("consent", digest("alice"), consistency, CALL_TIMEOUT).await?;

    // A DPoP proof that was first presented after the backup was taken must still be reported as a
    // replay by the restored cluster.
    let replay_check =
        restored_tenant.seen_once("dpop", CLIENT, "jti", expires_at, CALL_TIMEOUT).await?;
    ensure!(replay_check == Seen::Replay, "{replay_check:?}");

    let new_fence = acquire_fence(&restored_tenant, "job").await?;
    ensure!(new_fence > old_fence, "{new_fence:?} is not above {old_fence:?}");

    // The tenant that was restored with `--keep` still has the logins from before the backup.
    let kept_tenant = restored_node.client.tenant(KEPT_TENANT)?;
    ensure!(matches!(validate(&kept_tenant, &kept_family).await?, Validation::Active(_)));
    rotate(&kept_tenant, &kept_family).await?;
    let later_family_validation = validate(&kept_tenant, &family_after_backup).await?;
    ensure!(
        matches!(later_family_validation, Validation::Refused(_)),
        "a newer family exists: {later_family_validation:?}"
    );

    // New families are active, and survive a restart.
    let new_family =
        restored_tenant.create_family(NewFamily::new("alice", CLIENT), CALL_TIMEOUT).await?;
    let new_family = rotate(&restored_tenant, &new_family).await?;
    restored_node.process.stop(CALL_TIMEOUT).await?;
    restored_node.process.restart()?;
    let client = connect_when_ready(&restored_node.endpoint).await?;
    let restored_tenant = client.tenant(TENANT)?;
    ensure!(matches!(validate(&restored_tenant, &new_family).await?, Validation::Active(_)));

    // Empty nodes can join, but a node of the old cluster can't.
    let home = folder.path().join("second");
    std::fs::create_dir_all(&home)?;
    let place = NodePlace::new(home.join("data"))?;
    let endpoint = place.endpoint();
    let peer = place.peer.to_string();
    let mut second_node = start_node(&place, &home.join("log"))?;

    let deadline = Instant::now() + STARTUP_TIMEOUT;
    while let Err(error) = client.admin().add_member(&peer, true, CALL_TIMEOUT).await {
        ensure!(Instant::now() < deadline, "{error}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let tenant_on_new_node = connect_when_ready(&endpoint).await?.tenant(TENANT)?;
    ensure!(matches!(validate(&tenant_on_new_node, &new_family).await?, Validation::Active(_)));

    let old_peer_address = world.cluster.peer_address(0);
    let error = client.admin().add_member(&old_peer_address, false, CALL_TIMEOUT).await;
    let error = error.err().context("a node of the old cluster was added")?.to_string();
    ensure!(error.contains("cluster"), "{error}");

    second_node.stop(CALL_TIMEOUT).await?;
    restored_node.process.stop(CALL_TIMEOUT).await?;
    world.cluster.stop_all(CALL_TIMEOUT).await
}

#[tokio::test]
async fn corrupt_backup_and_unfinished_restore_are_refused() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    world.create_families("alice", 50).await?;
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("b");
    back_up(&world.cluster.endpoints()[0], &backup).await?;
    let bytes = std::fs::read(&backup)?;

    // At several offsets, flip a bit or truncate the file. Both `verify` and `restore` must fail.
    let corrupt_path = folder.path().join("damaged");
    let data = folder.path().join("data");
    let step = bytes.len() / 5;
    for offset in (0..bytes.len()).step_by(step.max(1)) {
        let mut corrupt_bytes = bytes.clone();
        corrupt_bytes[offset] ^= 1;
        for content in [&corrupt_bytes[..], &bytes[..offset]] {
            std::fs::write(&corrupt_path, content)?;
            let verify_output = jeton(&["backup", "verify", path_str(&corrupt_path)]).await?;
            let stderr = String::from_utf8_lossy(&verify_output.stderr).into_owned();
            ensure!(verify_output.status.code() == Some(1), "byte {offset}: {stderr}");
            ensure!(stderr.contains("byte"), "{stderr}");

            let restore_output = jeton(&[
                "backup",
                "restore",
                path_str(&corrupt_path),
                "--data-dir",
                path_str(&data),
            ])
            .await?;
            ensure!(restore_output.status.code() == Some(1), "a corrupt backup was restored");
            ensure!(!data.exists(), "the failed restore created the data directory");
        }
    }

    // Leave the marker file of a restore that crashed. A node must not start on this directory.
    std::fs::create_dir_all(&data)?;
    std::fs::write(data.join("RESTORE"), b"unfinished")?;
    let stderr = |output: Output| String::from_utf8_lossy(&output.stderr).into_owned();
    let args = NodePlace::new(&data)?.args(&[]);
    let server_output =
        tokio::process::Command::new(crate::world::binary()?).args(args).output().await?;
    ensure!(!server_output.status.success(), "the node started on an unfinished restore");
    let message = stderr(server_output);
    ensure!(message.contains("unfinished restore"), "{message}");

    // Another restore is refused, too, until the directory is removed.
    let restore_args = ["backup", "restore", path_str(&backup), "--data-dir", path_str(&data)];
    ensure!(stderr(jeton(&restore_args).await?).contains("unfinished restore"));
    std::fs::remove_dir_all(&data)?;
    json(&restore_args).await?;

    // After a successful restore, the directory holds a node's data and must not be overwritten.
    ensure!(stderr(jeton(&restore_args).await?).contains("belongs to a node"));
    world.cluster.stop_all(CALL_TIMEOUT).await
}

/// Returns the flags that select a passphrase file.
fn passphrase_flags(path: &Path) -> [&str; 2] {
    ["--passphrase-file", path_str(path)]
}

#[tokio::test]
async fn encrypted_backup_is_restored_only_with_its_passphrase() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    let alice = world.create_families("alice-of-the-backup", 20).await?.remove(0);
    let folder = tempfile::tempdir()?;
    let write = |name: &str, content: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, content).map(|()| path)
    };
    let right_passphrase = write("right", "correct horse battery staple\n")?;
    let wrong_passphrase = write("wrong", "battery staple\n")?;
    let empty_passphrase = write("none", "\n")?;

    // Take one encrypted and one unencrypted backup.
    let backup = folder.path().join("b");
    let unencrypted = folder.path().join("clear");
    let endpoints = world.cluster.endpoints();
    let create = ["backup", "create", "--to", path_str(&backup), "--endpoint", &endpoints[0]];
    let failed_backup =
        jeton(&[&create[..], &passphrase_flags(&empty_passphrase)].concat()).await?;
    ensure!(failed_backup.status.code() == Some(2), "an empty passphrase was accepted");
    let backup_report = json(&[&create[..], &passphrase_flags(&right_passphrase)].concat()).await?;
    ensure!(
        backup_report["encrypted"] == true && backup_report["result"] == "CREATED",
        "{backup_report}"
    );
    back_up(&endpoints[0], &unencrypted).await?;

    // Check that the backup is encrypted by searching for the magic bytes of the plaintext format.
    // Searching for a subject would prove nothing, because rows are compressed even without
    // encryption.
    let bytes = std::fs::read(&backup)?;
    let unencrypted_bytes = std::fs::read(&unencrypted)?;
    ensure!(bytes.len() as u64 == backup_report["bytes"].as_u64().unwrap_or(0), "{backup_report}");
    ensure!(bytes.starts_with(b"jetonenc") && unencrypted_bytes.starts_with(b"jetonbak"));
    ensure!(
        !bytes.windows(8).any(|part| part == &unencrypted_bytes[..8]),
        "the file contains plaintext"
    );

    // The folder holds the three passphrases and the two backups, and no temporary file.
    let files: Vec<_> = std::fs::read_dir(folder.path())?.collect::<Result<_, _>>()?;
    ensure!(files.len() == 5, "unexpected files were written: {files:?}");

    let verify_args = |path| ["backup", "verify", path_str(path)];
    let verify_report =
        json(&[&verify_args(&backup)[..], &passphrase_flags(&right_passphrase)].concat()).await?;
    ensure!(
        verify_report["digest"] == backup_report["digest"]
            && verify_report["rows"] == backup_report["rows"],
        "{verify_report}"
    );

    // `verify` and `restore` fail if the passphrase doesn't match or the file is corrupt.
    let corrupt_path = folder.path().join("damaged");
    let mut corrupt_bytes = bytes.clone();
    corrupt_bytes[bytes.len() / 2] ^= 1;
    std::fs::write(&corrupt_path, &corrupt_bytes)?;
    let truncated_path = folder.path().join("cut");
    std::fs::write(&truncated_path, &bytes[..bytes.len() - 100])?;
    let data = folder.path().join("data");

    for (file, passphrase, code, message) in [
        (&backup, None, 2, "--passphrase-file"),
        (&backup, Some(&wrong_passphrase), 1, "the passphrase is wrong"),
        (&unencrypted, Some(&right_passphrase), 1, "is not encrypted"),
        (&corrupt_path, Some(&right_passphrase), 1, "are damaged, cut off or altered"),
        (&truncated_path, Some(&right_passphrase), 1, "are damaged, cut off or altered"),
    ] {
        let passphrase = passphrase.map(|path| passphrase_flags(path));
        let passphrase = passphrase.as_ref().map_or(&[][..], |flags| &flags[..]);
        let restore = ["backup", "restore", path_str(file), "--data-dir", path_str(&data)];
        for command in [&verify_args(file)[..], &restore] {
            let output = jeton(&[command, passphrase].concat()).await?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.code() == Some(code), "{command:?}: {stderr}");
            ensure!(stderr.contains(message), "{command:?}: {stderr}");
            ensure!(!data.exists(), "the failed restore created the data directory");
        }
    }

    // With the right passphrase, the restore succeeds.
    let keep_argument = format!("{TENANT}={KEEP_CONFIRMATION}");
    let extra_flags =
        [&["--keep", &keep_argument][..], &passphrase_flags(&right_passphrase)].concat();
    let mut restored_node = restore(&backup, &folder.path().join("new"), &extra_flags).await?;
    let restored_tenant = restored_node.client.tenant(TENANT)?;
    ensure!(matches!(validate(&restored_tenant, &alice).await?, Validation::Active(_)));
    restored_node.process.stop(CALL_TIMEOUT).await?;
    world.cluster.stop_all(CALL_TIMEOUT).await
}
