//! Tests of the keys file, and of a running node's keys.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use futures::FutureExt as _;
use jeton_core::ids::UnixMs;
use jeton_raft::{Clock, SystemClock};
use jeton_storage::disk::{self, RealDisk};
use jeton_storage::encrypted_backup::{Passphrase, ScryptCost};
use jeton_storage::encryption::OperatorKeys;
use jeton_tls::MinTlsVersion;
use parking_lot::Mutex;
use tempfile::TempDir;

use super::*;

const DAY_S: u64 = 86_400;

struct TestClock {
    day: Mutex<u64>,
}

impl Clock for TestClock {
    fn wall(&self) -> UnixMs {
        UnixMs(*self.day.lock() * DAY_S * 1_000)
    }
}

fn disk_keys(texts: &[&str]) -> OperatorKeys {
    let mut keys =
        texts.iter().map(|text| Arc::new(Passphrase::new(text.as_bytes().to_vec()).unwrap()));
    OperatorKeys {
        current: keys.next(),
        earlier: keys.collect(),
        required: true,
        cost: ScryptCost(4),
    }
}

fn new_shared_keys() -> SharedKeys {
    SharedKeys::derive(&RecoverySecret::generate().unwrap()).unwrap()
}

fn set_up() -> (TempDir, NodeKeys) {
    let dir = tempfile::tempdir().unwrap();
    let mut keys = NodeKeys::generate(SetupKind::Init).unwrap();
    keys.shared = Some(new_shared_keys());
    keys.write(dir.path(), &disk_keys(&["one"])).unwrap();
    (dir, keys)
}

fn open_store(dir: &Path, texts: &[&str], clock: Arc<dyn Clock>) -> Arc<KeyStore> {
    let settings = KeyStoreSettings {
        dir: dir.to_owned(),
        disk_keys: disk_keys(texts),
        names: vec!["jeton.example".to_owned()],
        min_tls_version: MinTlsVersion::V1_3,
    };
    KeyStore::open(settings, clock).unwrap()
}

#[test]
fn encoding_of_keys_is_stable() {
    let ca = |certificate: &str, key: &str| IssuingCa {
        certificate: certificate.to_owned(),
        key: key.to_owned().into(),
    };
    let shared = SharedKeys {
        operators_ca: "operators".to_owned(),
        issuing: ca("ca", "key"),
        next_issuing: Some(ca("next ca", "next key")),
        backup_passphrase: "passphrase".to_owned().into(),
        bucket_variables: [("NAME".to_owned(), "value".to_owned())].into(),
        former_clusters: Vec::new(),
    };
    let keys = NodeKeys {
        kind: SetupKind::Join,
        node_key: "node".to_owned().into(),
        retry_secret: [1; 32],
        shared: Some(shared.clone()),
        trusted: [[2; 32]].into(),
        trust_version: 4,
        staged: Some((5, SharedKeys { next_issuing: None, ..shared })),
        cluster: Some(ClusterId([6; 16])),
    };

    let digits = include_str!("../../tests/golden/keys-1.txt").replace('\n', "");
    let mut golden = jeton_core::text::hex::decode(&digits).unwrap();
    assert_eq!(*keys.encode(), golden);
    assert!(NodeKeys::decode(&golden).unwrap() == keys);
    golden[0] += 1;
    assert!(matches!(NodeKeys::decode(&golden), Err(KeysFileError::Format)));
}

#[test]
fn unusable_shared_keys_are_refused() {
    let former = FormerCluster { id: ClusterId([7; 16]), members: vec!["a:1".to_owned()] };
    let good = SharedKeys { former_clusters: vec![former], ..new_shared_keys() };
    assert!(SharedKeys::decode(&good.encode()).unwrap() == good);

    let mismatched = IssuingCa { key: new_shared_keys().issuing.key, ..good.issuing.clone() };
    for bad in [
        SharedKeys { issuing: mismatched.clone(), ..good.clone() },
        SharedKeys { next_issuing: Some(mismatched), ..good.clone() },
        SharedKeys { operators_ca: String::new(), ..good.clone() },
        SharedKeys { backup_passphrase: Zeroizing::default(), ..good },
    ] {
        assert!(SharedKeys::decode(&bad.encode()).is_err());
    }
}

#[test]
fn keys_file_is_private_and_must_be_encrypted() {
    let (dir, keys) = set_up();
    let file = dir.path().join("keys");
    let read_with = |key: &str| NodeKeys::read(dir.path(), &disk_keys(&[key]));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(read_with("one").unwrap().unwrap() == keys);
    assert!(matches!(read_with("two"), Err(KeysFileError::DiskKey(_))));

    disk::replace(&RealDisk, &file, &keys.encode()).unwrap();
    assert!(matches!(read_with("one"), Err(KeysFileError::Damaged(_))));
}

#[tokio::test]
async fn start_after_a_crash_repairs_the_files_and_adopts_a_new_disk_key() {
    let (dir, keys) = set_up();
    let ca_file = dir.path().join("ca.pem");
    disk::replace(&RealDisk, &dir.path().join("keys.new"), b"half").unwrap();
    disk::replace(&RealDisk, &ca_file, b"outdated").unwrap();

    let store = open_store(dir.path(), &["two", "one"], Arc::new(SystemClock));
    store.refresh_files().await.unwrap();
    assert!(NodeKeys::read(dir.path(), &disk_keys(&["two"])).unwrap() == Some(keys));
    assert_eq!(std::fs::read_to_string(ca_file).unwrap(), store.shared().authorities());
}

#[test]
fn certificate_is_renewed_daily_and_after_jumps_of_the_clock() {
    let (dir, _) = set_up();
    let clock = Arc::new(TestClock { day: Mutex::new(20_000) });
    let store = open_store(dir.path(), &["one"], clock.clone());

    for (day, is_renewed) in [(20_000, false), (20_001, true), (20_731, true), (20_002, true)] {
        let before = store.client_port().certificate();
        *clock.day.lock() = day;
        store.renew_if_due().unwrap();
        let after = store.client_port().certificate();
        assert_eq!(after.ids != before.ids, is_renewed, "{day}");
        assert_eq!(after.not_after, (day + 29) * DAY_S);
    }
}

#[tokio::test]
async fn rekey_takes_effect_only_once_it_is_durable() {
    let (dir, old) = set_up();
    let store = open_store(dir.path(), &["one"], Arc::new(SystemClock));
    let old_certificate = store.client_port().certificate();
    let rekeyed = store.wait_for_rekey();
    let rekey = |keys: &mut NodeKeys| keys.shared = Some(new_shared_keys());

    // A directory in place of the temporary file makes the write fail.
    let obstacle = dir.path().join("keys.new");
    std::fs::create_dir(&obstacle).unwrap();
    assert!(store.update(rekey).await.is_err());
    assert!(*store.current() == old);

    std::fs::remove_dir(&obstacle).unwrap();
    store.update(rekey).await.unwrap();
    let stored = NodeKeys::read(dir.path(), &disk_keys(&["one"])).unwrap().unwrap();
    assert!(stored != old && stored == *store.current());
    assert_ne!(store.client_port().certificate(), old_certificate);
    assert!(rekeyed.now_or_never().is_some());
}
