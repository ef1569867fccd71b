//! Tests this build's command line against a server of a later release. That server runs inside the
//! test, and knows one level more.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use jeton_client::admin::SettingsChange;
use jeton_core::level::Level;
use jeton_raft::NodeDependencies;
use jeton_server::offline::{BackupDownload, OperatorKeys, ReceivedBackup};
use jeton_server::{App, Config};
use tokio::time::{Duration, Instant, sleep};

use crate::restored_node::{back_up, connect_when_ready, jeton, json, path_str};
use crate::world::{CALL_TIMEOUT, TENANT};

const NEWER_LEVEL: Level = Level(Level::KNOWN.0 + 1);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Starts the server, which ends with the test's runtime. Returns its endpoint. If the server makes
/// backups, its level rises only after the first one.
async fn start_newer_server(dir: &Path, mut config: Config) -> Result<String> {
    config.data_dir = dir.join("data");
    config.client_listen = "127.0.0.1:0".parse()?;
    config.peer_listen = "127.0.0.1:0".parse()?;
    let dependencies = NodeDependencies { level: NEWER_LEVEL, ..NodeDependencies::default() };
    let mut held_config = config.clone();
    held_config.level_max = Level::KNOWN.0;
    let app = App::build_with(dependencies, held_config).await?;
    let endpoint = app.client_addr().to_string();
    let reload = app.reloader();
    tokio::spawn(app.run(std::future::pending()));

    let admin = connect_when_ready(&endpoint).await?.admin();
    admin.create_tenant(TENANT, SettingsChange::new(), CALL_TIMEOUT).await?;
    let deadline = Instant::now() + CALL_TIMEOUT;
    while !config.backup_to.is_empty() && !has_backup(Path::new(&config.backup_to))? {
        ensure!(Instant::now() < deadline, "the server makes no backup");
        sleep(POLL_INTERVAL).await;
    }
    reload(Some(&config));
    while admin.status(CALL_TIMEOUT).await?.level != NEWER_LEVEL.0 {
        ensure!(Instant::now() < deadline, "the level did not rise");
        sleep(POLL_INTERVAL).await;
    }
    Ok(endpoint)
}

fn has_backup(folder: &Path) -> Result<bool> {
    let mut paths = std::fs::read_dir(folder)?.flatten().map(|entry| entry.path());
    Ok(paths.any(|path| path.extension().is_some_and(|extension| extension == "backup")))
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_newer_level_is_kept_but_offline_commands_refuse_it() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let endpoint = start_newer_server(dir.path(), Config::default()).await?;
    let [file, piped, encrypted, passphrase, restored] =
        ["file", "piped", "encrypted", "passphrase", "restored"].map(|name| dir.path().join(name));

    let report = back_up(&endpoint, &file).await?;
    assert_eq!((&report["result"], &report["not_verified"]), (&"CREATED".into(), &"rows".into()));
    assert_eq!(report["bytes"], std::fs::metadata(&file)?.len());
    assert!(report["cluster"].is_string() && report["tenants"].is_null(), "{report}");

    let create = ["backup", "create", "--endpoint", &endpoint, "--to"];
    let output = jeton(&[&create[..], &["-"]].concat()).await?;
    let message = String::from_utf8(output.stderr)?;
    assert!(output.status.success() && message.contains("rows were not verified"), "{message}");
    std::fs::write(&piped, output.stdout)?;

    std::fs::write(&passphrase, "correct horse")?;
    let with_passphrase = [path_str(&encrypted), "--passphrase-file", path_str(&passphrase)];
    let report = json(&[&create[..], &with_passphrase].concat()).await?;
    assert_eq!(report["not_verified"], "rows");
    assert_eq!(report["bytes"], std::fs::metadata(&encrypted)?.len());

    for command in [
        &["verify", path_str(&file)][..],
        &["verify", path_str(&piped)],
        &[&["verify"][..], &with_passphrase].concat(),
        &["restore", path_str(&file), "--data-dir", path_str(&restored)],
        &["restore-tenant", path_str(&file), TENANT, "--endpoint", &endpoint],
    ] {
        let output = jeton(&[&["backup"], command].concat()).await?;
        let message = String::from_utf8(output.stderr)?;
        assert_eq!(output.status.code(), Some(1), "{command:?}: {message}");
        assert!(message.contains(&format!("has level {NEWER_LEVEL}")), "{command:?}: {message}");
    }
    assert!(!restored.exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn merge_asks_for_the_newer_release_and_never_advises_to_give_up_writes() -> Result<()> {
    // The level rises in a change file, or between two full backups.
    for has_changes in [true, false] {
        let dir = tempfile::tempdir()?;
        let [folder, passphrase, merged] =
            ["backups", "passphrase", "merged"].map(|name| dir.path().join(name));
        std::fs::create_dir(&folder)?;
        std::fs::write(&passphrase, "correct horse battery staple")?;
        let mut config = Config::default();
        config.backup_to = path_str(&folder).to_owned();
        config.backup_passphrase_file = passphrase.clone();
        config.backup_changes_every_s = has_changes.into();
        let endpoint = start_newer_server(dir.path(), config).await?;
        let passphrase_flag = ["--passphrase-file", path_str(&passphrase)];
        if !has_changes {
            // This server can't verify its own newer backups, so the test stores the second one.
            let file = dir.path().join("second");
            let create = ["backup", "create", "--endpoint", &endpoint, "--to", path_str(&file)];
            let report = json(&[&create[..], &passphrase_flag].concat()).await?;
            let cluster = report["cluster"].as_str().context("the report names no cluster")?;
            std::fs::rename(file, folder.join(format!("jeton-{cluster}-29990101T000000Z.backup")))?;
        }

        // A merge succeeds until the server has stored a file with the newer level.
        let merge = ["backup", "merge", path_str(&folder), "--to", path_str(&merged)];
        let merge = [&merge[..], &passphrase_flag].concat();
        let deadline = Instant::now() + CALL_TIMEOUT;
        let output = loop {
            let output = jeton(&merge).await?;
            if !output.status.success() {
                break output;
            }
            ensure!(Instant::now() < deadline, "no stored file has the newer level");
            std::fs::remove_file(&merged)?;
        };

        let message = String::from_utf8(output.stderr)?;
        assert_eq!(output.status.code(), Some(1), "{message}");
        assert!(message.contains(&format!("has level {NEWER_LEVEL}")), "{message}");
        assert!(!message.contains("--before") && !merged.exists(), "{message}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn download_of_a_newer_release_is_refused_only_if_it_is_damaged() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let original = dir.path().join("original");
    back_up(&start_newer_server(dir.path(), Config::default()).await?, &original).await?;
    let backup = std::fs::read(original)?;
    let copy = dir.path().join("copy");
    let download = |bytes: &[u8]| {
        let mut download = BackupDownload::create(&copy, None)?;
        download.write(bytes)?;
        download.keep(&OperatorKeys::default())
    };

    for offset in (0..backup.len()).step_by(backup.len() / 16) {
        let mut damaged = backup.clone();
        damaged[offset] ^= 1;
        assert!(download(&damaged).is_err(), "a flipped bit in byte {offset} was accepted");
        assert!(download(&backup[..offset]).is_err(), "{offset} bytes were accepted");
    }
    assert!(!copy.exists());

    // A file begins with eight magic bytes, its version, and the CRC of both.
    let mut newer_format = backup;
    newer_format[9] += 1;
    let crc = crc32fast::hash(&newer_format[..10]);
    newer_format[10..14].copy_from_slice(&crc.to_be_bytes());
    assert!(matches!(download(&newer_format)?, ReceivedBackup::NewerFormat));
    assert_eq!(std::fs::read(&copy)?, newer_format);
    Ok(())
}
