//! Enables encryption, rotates the key and disables encryption, with a power cut at every disk
//! call. No data may be lost, and no plaintext may remain in an encrypted directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;
use jeton_core::ids::ClusterId;
use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{ReadTables as _, Tables as _};
use jeton_storage::data_dir::{DataDir, DataDirError, ExpectedOwner};
use jeton_storage::disk::{CrashLoss, Disk, MemDisk};
use jeton_storage::encrypted_backup::{Passphrase, ScryptCost};
use jeton_storage::encryption::{self, EncryptedDisk, EncryptionError, Keyring, OperatorKeys};
use jeton_storage::log::{LogOptions, RaftLog};
use jeton_storage::state::{State, StateMarker, StateOptions};

const DIR: &str = "/data";
/// Plaintext that must not appear in any file.
const SECRET: &[u8] = b"subject alice-4711";

type Failure = Box<dyn std::error::Error>;

/// Builds the operator's keys from a list of passphrases, with the current key first. Two words are
/// special: "off" in the first position disables encryption, and "required" sets
/// [`OperatorKeys::required`].
fn keys(names: &[&str]) -> OperatorKeys {
    let mut keys = OperatorKeys { cost: ScryptCost(1), ..OperatorKeys::default() };
    keys.required = names.contains(&"required");

    let names = names.iter().enumerate();
    for (index, name) in names.filter(|(_, name)| !["off", "required"].contains(name)) {
        let key = Arc::new(Passphrase::new(name.as_bytes().to_vec()).unwrap());
        match index {
            0 => keys.current = Some(key),
            _ => keys.earlier.push(key),
        }
    }
    keys
}

/// The storage of a node: its disk, log and state.
struct Node {
    disk: Arc<dyn Disk>,
    log: RaftLog,
    state: State,
}

impl Node {
    fn start(disk: &MemDisk, names: &[&str]) -> Result<Self, Failure> {
        // Each start gets a different random seed.
        static STARTS: AtomicU8 = AtomicU8::new(0);
        let seed = [STARTS.fetch_add(1, Ordering::Relaxed); 32];

        let dir = DataDir::open(Arc::new(disk.clone()), Path::new(DIR), ExpectedOwner::default())?;
        let dir = Arc::new(dir);
        dir.stamp(ClusterId([1; 16]), 1)?;
        let disk = encryption::open(&dir, &keys(names), &|| Ok(seed))?;

        let options = LogOptions { segment_bytes: 4096, inline: true, ..LogOptions::default() };
        let (log, _) = RaftLog::open(Arc::clone(&disk), &dir.path().join("log"), options)?;
        let state_dir = dir.path().join("state");
        let (state, _) = State::open(Arc::clone(&disk), &state_dir, StateOptions::default())?;
        Ok(Self { disk, log, state })
    }

    /// Appends a log entry, applies it as a row, and runs a checkpoint. Both contain [`SECRET`].
    fn write(&self, index: u64) -> Result<(), Failure> {
        let (sender, receiver) = std::sync::mpsc::channel();
        let on_complete = move |outcome| drop(sender.send(outcome));
        self.log.append(index, vec![entry(index)], Box::new(on_complete));
        receiver.recv()??;

        let mut changes = self.state.begin()?;
        changes.put(key(index), entry(index).to_vec());
        changes.commit(marker(index));
        self.state.checkpoint(&|_| Ok(()))?;
        Ok(())
    }

    /// Runs one re-encryption step, as a node does every second. Returns whether all files have
    /// been replaced.
    fn replace_files(&self) -> Result<bool, Failure> {
        let Some(encrypted_disk) = self.disk.encryption() else { return Ok(true) };
        if self.state.wants_base() || self.log.outdated_upto().is_some() {
            let base = self.state.build_base()?.map_or(0, |base| base.marker.index);
            let (sender, receiver) = std::sync::mpsc::channel();
            let on_complete = move |outcome| drop(sender.send(outcome));
            self.log.purge(base, Bytes::from_static(b"id"), Box::new(on_complete));
            receiver.recv()??;
        }
        Ok(encrypted_disk.change().unwrap().finish()?)
    }

    /// Asserts that the state has the rows 1 to `last`, and that the log has all unpurged entries
    /// up to `last`.
    fn assert_has_writes_up_to(&self, last: u64) {
        assert_eq!(self.state.marker(), Some(marker(last)));
        for index in 1..=last {
            assert_eq!(self.state.view().get(&key(index)).unwrap(), Some(entry(index)));
        }

        let log = self.log.state();
        assert_eq!(log.last.or(log.purged.map(|(index, _)| index)), Some(last));
        for (index, found) in self.log.read(0, last + 1, usize::MAX).unwrap() {
            assert_eq!(found, entry(index));
        }
    }
}

fn key(index: u64) -> Vec<u8> {
    [&[0x50], &index.to_be_bytes()[..]].concat()
}

fn entry(index: u64) -> Bytes {
    Bytes::from([SECRET, &index.to_be_bytes()[..]].concat())
}

fn marker(index: u64) -> StateMarker {
    let rows = (1..=index).map(|index| row_digest(&key(index), &entry(index)));
    StateMarker {
        index,
        rows: rows.fold(0, u128::wrapping_add),
        opaque: Bytes::from_static(SECRET),
    }
}

/// Returns the files that contain [`SECRET`] in plaintext.
fn leaking_files(disk: &MemDisk) -> Vec<PathBuf> {
    let dirs = ["", "log", "state"].map(|part| Path::new(DIR).join(part));
    let files = dirs
        .iter()
        .flat_map(|dir| disk.list(dir).unwrap().into_iter().map(move |name| dir.join(name)));
    let contains_secret = |path: &PathBuf| {
        let content = disk.content(path).unwrap_or_default();
        content.windows(SECRET.len()).any(|bytes| bytes == SECRET)
    };
    files.filter(contains_secret).collect()
}

/// Returns the disk of a stopped node that ran with the given keys and wrote entries 1 to 3.
fn populated_disk(names: &[&str]) -> MemDisk {
    let disk = MemDisk::new();
    let node = Node::start(&disk, names).unwrap();
    node.write(1).unwrap();
    node.state.build_base().unwrap();
    (2..=3).for_each(|index| node.write(index).unwrap());

    drop(node);
    disk.crash(CrashLoss::Nothing);
    disk
}

fn start_error(disk: &MemDisk, names: &[&str]) -> EncryptionError {
    let Err(error) = Node::start(disk, names) else { panic!("the node started with {names:?}") };
    *error.downcast().unwrap()
}

#[test]
fn encrypted_files_contain_no_plaintext() {
    assert!(leaking_files(&populated_disk(&["off"])).len() > 2, "the search must detect plaintext");

    let disk = populated_disk(&["a"]);
    assert!(leaking_files(&disk).is_empty(), "{:?}", leaking_files(&disk));
    let node = Node::start(&disk, &["a"]).unwrap();
    node.assert_has_writes_up_to(3);
    assert!(
        node.disk.encryption().unwrap().change().unwrap().is_complete(),
        "a new directory needs no re-encryption"
    );
}

#[test]
fn wrong_or_missing_key_is_refused_with_advice() {
    let disk = populated_disk(&["a"]);
    for no_keys in [&[][..], &["off"]] {
        let error = start_error(&disk, no_keys);
        assert!(error.is_key_error() && error.to_string().contains("no key was given"));
    }

    let error = start_error(&disk, &["b", "c"]);
    assert!(matches!(error, EncryptionError::WrongKey { .. }), "{error}");
    assert!(error.to_string().contains("Add that one at the end of the list"), "{error}");

    // A corrupt `KEYS` file and a missing one each have their own error.
    let keys_file = Path::new(DIR).join("KEYS");
    let copy = disk.fork();
    disk.flip_bit(&keys_file, 900);
    assert!(matches!(start_error(&disk, &["a"]), EncryptionError::Damaged { .. }));

    disk.remove(&keys_file).unwrap();
    for names in [&[][..], &["a"], &["off", "a"]] {
        assert!(matches!(start_error(&disk, names), EncryptionError::Lost { .. }));
    }

    Node::start(&copy, &["a"]).unwrap().assert_has_writes_up_to(3);
}

/// Writes a state file in chunks, reads it at various offsets, and truncates it to many lengths.
#[test]
fn encrypted_file_reads_back_as_written_and_never_looks_intact_when_truncated() {
    let raw_disk = MemDisk::new();
    let path = Path::new("/file");
    let keyring = Arc::new(Keyring::fixed(&[[7; 32]], true, [1; 32]));
    let disk = EncryptedDisk::new(Arc::new(raw_disk.clone()), keyring);
    let content: Vec<u8> = (0..9_000_u32).map(|offset| (offset / 251 + offset) as u8).collect();

    for chunk_len in [1_000, 4_096, 9_000] {
        let file = disk.open_or_create(path).unwrap();
        file.set_len(0).unwrap();
        for (index, bytes) in content.chunks(chunk_len).enumerate() {
            // Reopen the file to append, as another process would.
            let file = if index == 0 { Arc::clone(&file) } else { disk.open(path).unwrap() };
            file.write_at(bytes, (index * chunk_len) as u64).unwrap();
        }

        let file = disk.open(path).unwrap();
        assert_eq!(file.read_all().unwrap(), content, "in pieces of {chunk_len}");
        for (offset, len) in [(0, 1), (4_095, 2), (4_096, 4_096), (8_999, 1), (100, 8_000)] {
            let mut read_buffer = vec![0; len];
            file.read_exact_at(&mut read_buffer, offset as u64).unwrap();
            assert_eq!(read_buffer, content[offset..offset + len]);
        }

        assert_eq!(file.read_at(&mut [0; 9], 9_000).unwrap(), 0);
        assert_eq!(file.read_at(&mut [0; 9], 8_995).unwrap(), 5);
        assert!(file.write_at(b"x", 5).is_err(), "an encrypted file must be append-only");
    }

    let intact_bytes = raw_disk.content(path).unwrap();
    for len in (0..intact_bytes.len()).step_by(7) {
        raw_disk.damage(path, |bytes| bytes.truncate(len));
        // The read must fail or return different content.
        let read = disk.open(path).and_then(|file| file.read_all());
        assert!(read.is_err() || read.is_ok_and(|found| found != content), "length {len}");
        raw_disk.damage(path, |bytes| bytes.clone_from(&intact_bytes));
    }
}

/// An encrypted directory has format 3, so releases without encryption support refuse to open it.
#[test]
fn encrypted_directory_gets_a_format_number_that_older_releases_refuse() {
    let read_format = |disk: &MemDisk| {
        DataDir::open(Arc::new(disk.clone()), Path::new(DIR), ExpectedOwner::default())
            .map(|dir| dir.format())
    };
    assert_eq!(read_format(&populated_disk(&["a"])).unwrap(), 3);
    assert_eq!(read_format(&populated_disk(&["off"])).unwrap(), 2);
    assert!(!matches!(read_format(&populated_disk(&["a"])), Err(DataDirError::NewerFormat { .. })));
}

/// Tests a change of encryption keys under power cuts. A node first runs with `old_keys`, and is
/// then restarted with `transition_keys`. The power is cut at each disk call of the re-encryption.
/// Afterwards `final_keys` must open the directory, and if `ends_encrypted` is set, no file may
/// contain plaintext.
fn change_with_power_cuts(
    old_keys: &[&str],
    transition_keys: &[&str],
    final_keys: &[&str],
    ends_encrypted: bool,
) {
    let original_disk = populated_disk(old_keys);
    for loss in [
        CrashLoss::Unsynced,
        CrashLoss::Nothing,
        CrashLoss::RandomSubset(7),
        CrashLoss::RandomSubset(0xbeef),
    ] {
        let mut encryption_states = BTreeSet::new();
        for calls in 0.. {
            let disk = original_disk.fork();
            disk.stop_after(calls);
            let result = Node::start(&disk, transition_keys).and_then(|node| {
                while !node.replace_files()? {}
                Ok(())
            });
            let disk_has_stopped = disk.stopped();
            assert!(disk_has_stopped || result.is_ok(), "{result:?}");
            disk.crash(loss);

            // After the crash, the same keys open the directory, and the change resumes.
            let node = Node::start(&disk, transition_keys).unwrap_or_else(|error| {
                panic!("{transition_keys:?}, {loss:?} at call {calls}: {error}")
            });
            node.assert_has_writes_up_to(3);
            node.write(4).unwrap();
            encryption_states.insert(node.disk.encryption().is_some());
            while !node.replace_files().unwrap() {}
            node.assert_has_writes_up_to(4);
            drop(node);
            disk.crash(CrashLoss::Unsynced);

            assert_eq!(
                leaking_files(&disk).is_empty(),
                ends_encrypted,
                "{:?}",
                leaking_files(&disk)
            );
            Node::start(&disk, final_keys).unwrap().assert_has_writes_up_to(4);

            if !disk_has_stopped {
                assert!(calls > 20, "only {calls} crash points were tested");
                break;
            }
        }
        assert!(!encryption_states.is_empty());
    }
}

#[test]
fn power_cuts_while_enabling_encryption_lose_nothing() {
    change_with_power_cuts(&["off"], &["a"], &["a", "required"], true);
}

#[test]
fn power_cuts_during_key_rotation_lose_nothing() {
    change_with_power_cuts(&["a"], &["b", "a", "required"], &["b"], true);
}

#[test]
fn power_cuts_while_encryption_is_turned_off_lose_nothing() {
    change_with_power_cuts(&["a"], &["off", "a"], &[], false);
}

#[test]
fn key_rotation_replaces_old_files_and_invalidates_old_key() {
    let disk = populated_disk(&["a"]);
    let node = Node::start(&disk, &["b", "a"]).unwrap();
    let current_migration = || node.disk.encryption().unwrap().change().unwrap();
    assert!(!current_migration().is_complete() && current_migration().outdated() > 0);

    assert!(node.replace_files().unwrap(), "one base build and one purge must suffice");
    assert!(current_migration().is_complete() && current_migration().outdated() == 0);
    drop(node);
    disk.crash(CrashLoss::Nothing);

    assert!(matches!(start_error(&disk, &["a"]), EncryptionError::WrongKey { .. }));
    Node::start(&disk, &["b"]).unwrap().assert_has_writes_up_to(3);
}

/// Returns a disk whose directory began as plaintext and is now fully encrypted.
fn converted_disk() -> MemDisk {
    let disk = populated_disk(&["off"]);
    let node = Node::start(&disk, &["a"]).unwrap();
    while !node.replace_files().unwrap() {}
    drop(node);
    disk.crash(CrashLoss::Nothing);
    disk
}

fn write_file(disk: &MemDisk, path: &Path, content: &[u8]) {
    jeton_storage::disk::replace(disk, path, content).unwrap();
}

#[test]
fn plaintext_file_in_encrypted_directory_is_refused() {
    let plaintext_disk = populated_disk(&["off"]);
    write_file(&plaintext_disk, &Path::new(DIR).join("AUDIT"), &[b'7'; 64]);
    let mut files = vec![Path::new(DIR).join("AUDIT")];
    for part in ["log", "state"].map(|part| Path::new(DIR).join(part)) {
        files.extend(plaintext_disk.list(&part).unwrap().iter().map(|name| part.join(name)));
    }
    assert!(files.len() > 3, "{files:?}");

    for encrypted in [populated_disk(&["a"]), converted_disk()] {
        for (file, names) in files.iter().flat_map(|path| [(path, &["a"][..]), (path, &["b", "a"])])
        {
            let disk = encrypted.fork();
            write_file(&disk, file, &plaintext_disk.content(file).unwrap());
            let error = start_error(&disk, names);
            assert!(matches!(&error, EncryptionError::Clear { file: f } if f == file), "{error}");

            let dir =
                DataDir::open(Arc::new(disk), Path::new(DIR), ExpectedOwner::default()).unwrap();
            let copies = encryption::open_copies(&dir, &keys(names), &|| Ok([1; 32]));
            assert!(matches!(copies, Err(EncryptionError::Clear { .. })));
        }

        // The sled directory of an early release counts as plaintext, too.
        let disk = encrypted.fork();
        disk.create_dir_all(&Path::new(DIR).join("state/rows-000001")).unwrap();
        assert!(matches!(start_error(&disk, &["a"]), EncryptionError::Clear { .. }));
    }
}

#[test]
fn plaintext_file_added_after_startup_is_refused() {
    let plaintext_disk = populated_disk(&["off"]);
    let other_log_dir = Path::new("/other");
    let segment = Path::new(DIR).join("log/log-0000000000000001");
    for disk in [populated_disk(&["off"]), converted_disk()] {
        let node = Node::start(&disk, &["a"]).unwrap();
        while !node.replace_files().unwrap() {}

        disk.create_dir_all(other_log_dir).unwrap();
        let file = other_log_dir.join("log-0000000000000001");
        write_file(&disk, &file, &plaintext_disk.content(&segment).unwrap());

        let error = node.disk.open(&file).unwrap().read_all().unwrap_err();
        assert!(error.to_string().contains("not encrypted"), "{error}");

        let options = LogOptions { segment_bytes: 4096, inline: true, ..LogOptions::default() };
        let Err(error) = RaftLog::open(node.disk, other_log_dir, options) else {
            panic!("the plaintext log was opened")
        };
        assert!(error.to_string().contains("not encrypted"), "{error}");
    }
}

#[test]
fn plaintext_directory_is_refused_if_encryption_is_required() {
    let disk = populated_disk(&["off"]);
    assert!(matches!(start_error(&disk, &["a", "required"]), EncryptionError::Required { .. }));
    Node::start(&disk, &[]).unwrap().assert_has_writes_up_to(3);
    Node::start(&populated_disk(&["a", "required"]), &["a", "required"])
        .unwrap()
        .assert_has_writes_up_to(3);
}

#[test]
fn encryption_can_be_reenabled_before_decryption_finishes() {
    let disk = populated_disk(&["a"]);
    Node::start(&disk, &["off", "a"]).unwrap().write(4).unwrap();
    disk.crash(CrashLoss::Nothing);
    Node::start(&disk, &["a"]).unwrap().assert_has_writes_up_to(4);
}

#[test]
fn encryption_change_does_not_finish_until_the_login_history_is_reencrypted() {
    let disk = populated_disk(&["off"]);
    let logins_dir = Path::new(DIR).join("logins");
    disk.create_dir_all(&logins_dir).unwrap();
    write_file(&disk, &logins_dir.join("KEY"), &[7; 32]);

    // The switch to encryption can't finish while the key file of the history of logins is still in
    // plaintext.
    let node = Node::start(&disk, &["a"]).unwrap();
    assert!(!node.replace_files().unwrap());

    // The switch to encryption also can't finish while the file `REKEYING` exists, even though the
    // key file is now encrypted.
    write_file(&disk, &logins_dir.join("REKEYING"), b"");
    jeton_storage::disk::replace(node.disk.as_ref(), &logins_dir.join("KEY"), &[8; 33]).unwrap();
    assert!(!node.replace_files().unwrap());

    disk.remove(&logins_dir.join("REKEYING")).unwrap();
    assert!(node.replace_files().unwrap());
}

#[test]
fn check_notices_the_keys_file_of_another_node() {
    let [disk, other_disk] = [MemDisk::new(), MemDisk::new()];
    drop(Node::start(&disk, &["shared"]).unwrap());
    drop(Node::start(&other_disk, &["shared"]).unwrap());
    let dir = DataDir::open_to_read(Arc::new(disk.clone()), Path::new(DIR)).unwrap();
    encryption::check(&dir, &keys(&["shared"])).unwrap();

    let keys_file = Path::new(DIR).join("KEYS");
    disk.damage(&keys_file, |bytes| *bytes = other_disk.content(&keys_file).unwrap());
    let error = encryption::check(&dir, &keys(&["shared"])).unwrap_err();
    assert!(error.to_string().contains("decrypt /data/log/log-"), "{error}");
}
