//! Decrypts the nodes' logs and a backup, and searches them for the cluster's keys.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jeton_nodes::setup::{SETUP_TIMEOUT, SetupHost};
use jeton_pki::RecoverySecret;
use jeton_server::config::encryption_keys;
use jeton_server::keys::NodeKeys;
use jeton_storage::data_dir::{DataDir, ExpectedOwner};
use jeton_storage::disk::{Disk as _, RealDisk};
use jeton_storage::encrypted_backup::{DecryptingReader, Passphrase};
use jeton_storage::encryption::{self, OperatorKeys};
use jeton_storage::log::{LogOptions, RaftLog};
use jeton_storage::state::BackupReader;
use memchr::memmem;
use tokio::time::{Instant, sleep};

use super::site::{POLL_INTERVAL, Site};

/// The DER that precedes the 32 secret bytes of a P-256 key (RFC 5915).
const SCALAR_PREFIX: [u8; 5] = [2, 1, 1, 4, 32];

/// A decrypted backup.
pub struct Backup {
    pub path: PathBuf,
    rows: Vec<u8>,
}

/// Waits for an automatic backup that opens with the recovery secret in `secret_file`.
pub async fn wait_for_backup(site: &Site, secret_file: &str) -> Backup {
    let passphrase = read_secret(site, secret_file).backup_passphrase();
    let passphrase = Passphrase::new(passphrase.as_bytes().to_vec()).unwrap();
    let deadline = Instant::now() + SETUP_TIMEOUT;
    let mut tried = BTreeSet::new();
    loop {
        for entry in std::fs::read_dir(site.path().join("backups")).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "backup")
                && tried.insert(path.clone())
                && let Some(rows) = read_backup(&path, &passphrase)
            {
                return Backup { path, rows };
            }
        }
        assert!(Instant::now() < deadline, "{secret_file} opens none of {tried:?}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Asserts that no key is in `backup`, or in the Raft log or the output of a stopped host.
pub async fn assert_no_key_is_stored(site: &Site, hosts: &[SetupHost], backup: &Backup) {
    let mut keys = Vec::new();
    for file in ["first.secret", "second.secret"] {
        // The operators' CA has no stored key, so only this secret could reveal it.
        let secret = read_secret(site, file);
        keys.push(("recovery secret", hex_forms(&secret.to_text()["jrec_".len()..])));
        keys.push(("backup passphrase", hex_forms(&secret.backup_passphrase())));
        keys.push(("issuing key", pem_forms(&secret.issuing_ca().unwrap().key)));
    }

    let mut logs = Vec::new();
    for host in hosts {
        let keys_dir = host.dir.join("keys");
        let file = keys_dir.join("disk.key");
        let disk_keys = encryption_keys::read(&[format!("file:{}", file.display())]).await.unwrap();
        let node_keys = NodeKeys::read(&keys_dir, &disk_keys).unwrap().unwrap();
        keys.push(("disk key", hex_forms(&std::fs::read_to_string(file).unwrap())));
        keys.push(("node key", pem_forms(&node_keys.node_key)));
        logs.extend(read_log(&host.dir.join("data"), &disk_keys));
    }
    assert!(contains(&logs, b"alice") && contains(&backup.rows, b"acme"), "decryption failed");

    let output = hosts.iter().map(|host| host.output().unwrap()).collect::<String>().into_bytes();
    for (place, bytes) in [("a log", &logs), ("the backup", &backup.rows), ("the output", &output)]
    {
        for (name, forms) in &keys {
            assert!(!forms.iter().any(|form| contains(bytes, form)), "{place} contains a {name}");
        }
    }
}

fn read_secret(site: &Site, file: &str) -> RecoverySecret {
    RecoverySecret::parse(&std::fs::read_to_string(site.path().join(file)).unwrap()).unwrap()
}

/// Returns the keys and values of all rows, or `None` if `passphrase` doesn't open the backup.
fn read_backup(path: &Path, passphrase: &Passphrase) -> Option<Vec<u8>> {
    let file = DecryptingReader::open(RealDisk.open_to_read(path).ok()?, passphrase).ok()?;
    let mut reader = BackupReader::from_file(Arc::new(file), path).unwrap();
    let mut bytes = Vec::new();
    while let Some(page) = reader.next_rows().unwrap() {
        for (key, value) in &page {
            bytes.extend_from_slice(key);
            bytes.extend_from_slice(value);
        }
    }
    Some(bytes)
}

/// Returns all entries of a stopped node's log.
fn read_log(data_dir: &Path, disk_keys: &OperatorKeys) -> Vec<u8> {
    let dir = DataDir::open(Arc::new(RealDisk), data_dir, ExpectedOwner::default()).unwrap();
    let disk = encryption::open_copies(&dir, disk_keys, &|| Ok([0; 32])).unwrap();
    let options = LogOptions { segment_bytes: 4 << 20, ..LogOptions::default() };
    let (log, _) = RaftLog::open(disk, &data_dir.join("log"), options).unwrap();
    let entries = log.read(0, u64::MAX, usize::MAX).unwrap();
    entries.into_iter().flat_map(|(_, entry)| entry).collect()
}

/// Returns the start of a hexadecimal key, as text and as bytes.
fn hex_forms(hex: &str) -> [Vec<u8>; 2] {
    let start = &hex[..32];
    [start.into(), u128::from_str_radix(start, 16).unwrap().to_be_bytes().into()]
}

/// Returns a secret part of a private key, as PEM text and as bytes.
fn pem_forms(pem: &str) -> [Vec<u8>; 2] {
    let lines = Vec::from_iter(pem.lines().filter(|line| !line.starts_with('-')));
    let der = STANDARD.decode(lines.concat()).unwrap();
    let start = memmem::find(&der, &SCALAR_PREFIX).unwrap() + SCALAR_PREFIX.len();
    [lines[1].into(), der[start..start + 32].into()]
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    memmem::find(bytes, part).is_some()
}
