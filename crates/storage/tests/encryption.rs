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
use jeton_storage::data_dir::{DataDir, DataDirError, Expect};
use jeton_storage::disk::{Disk, Loss, MemDisk};
use jeton_storage::encrypted_backup::{Cost, Passphrase};
use jeton_storage::encryption::{self, EncryptedDisk, EncryptionError, Keyring, OperatorKeys};
use jeton_storage::log::{LogOptions, RaftLog};
use jeton_storage::state::{Marker, State, StateOptions};

const DIR: &str = "/data";
/// Plaintext that must not appear in any file.
const SECRET: &[u8] = b"subject alice-4711";

type Failure = Box<dyn std::error::Error>;

/// Builds operator keys from names, current key first. "off" disables encryption, and "required"
/// sets [`OperatorKeys::required`].
fn keys(names: &[&str]) -> OperatorKeys {
    let mut keys = OperatorKeys { cost: Cost(1), ..OperatorKeys::default() };
    keys.required = names.contains(&"required");
    let names = names.iter().enumerate();
    for (nth, name) in names.filter(|(_, name)| !["off", "required"].contains(name)) {
        let key = Arc::new(Passphrase::new(name.as_bytes().to_vec()).unwrap());
        match nth {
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
        static STARTS: AtomicU8 = AtomicU8::new(0);
        let seed = [STARTS.fetch_add(1, Ordering::Relaxed); 32];
        let dir = DataDir::open(Arc::new(disk.clone()), Path::new(DIR), Expect::default())?;
        let dir = Arc::new(dir);
        dir.stamp(ClusterId([1; 16]), 1)?;
        let disk = encryption::open(&dir, &keys(names), &|| Ok(seed))?;
        let options = LogOptions { segment_bytes: 4096, inline: true, ..LogOptions::default() };
        let (log, _) = RaftLog::open(Arc::clone(&disk), &dir.path().join("log"), options)?;
        let state = dir.path().join("state");
        let (state, _) = State::open(Arc::clone(&disk), &state, StateOptions::default())?;
        Ok(Self { disk, log, state })
    }

    /// Adds an entry and its row, both with the secret.
    fn write(&self, index: u64) -> Result<(), Failure> {
        let (sender, saved) = std::sync::mpsc::channel();
        let done = move |outcome| drop(sender.send(outcome));
        self.log.append(index, vec![entry(index)], Box::new(done));
        saved.recv()??;
        let mut changes = self.state.begin()?;
        changes.put(key(index), entry(index).to_vec());
        changes.commit(marker(index));
        self.state.checkpoint(&|_| Ok(()))?;
        Ok(())
    }

    /// Runs one re-encryption step, as a node does every second. Returns whether all files have
    /// been replaced.
    fn replace_files(&self) -> Result<bool, Failure> {
        let Some(encrypted) = self.disk.encryption() else { return Ok(true) };
        if self.state.wants_base() || self.log.outdated_upto().is_some() {
            let base = self.state.build_base()?.map_or(0, |base| base.marker.index);
            let (sender, saved) = std::sync::mpsc::channel();
            let done = move |outcome| drop(sender.send(outcome));
            self.log.purge(base, Bytes::from_static(b"id"), Box::new(done));
            saved.recv()??;
        }
        Ok(encrypted.change().unwrap().finish()?)
    }

    /// Checks that all rows up to `last` are there, and each entry that is not purged.
    fn check(&self, last: u64) {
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

fn marker(index: u64) -> Marker {
    let rows = (1..=index).map(|index| row_digest(&key(index), &entry(index)));
    Marker { index, rows: rows.fold(0, u128::wrapping_add), opaque: Bytes::from_static(SECRET) }
}

/// The files that contain the secret.
fn leaks(disk: &MemDisk) -> Vec<PathBuf> {
    let dirs = ["", "log", "state"].map(|part| Path::new(DIR).join(part));
    let files = dirs
        .iter()
        .flat_map(|dir| disk.list(dir).unwrap().into_iter().map(move |name| dir.join(name)));
    let leaks = |path: &PathBuf| {
        let content = disk.content(path).unwrap_or_default();
        content.windows(SECRET.len()).any(|bytes| bytes == SECRET)
    };
    files.filter(leaks).collect()
}

/// A directory that a node has used with these keys, up to entry 3.
fn used(names: &[&str]) -> MemDisk {
    let disk = MemDisk::new();
    let node = Node::start(&disk, names).unwrap();
    node.write(1).unwrap();
    node.state.build_base().unwrap();
    (2..=3).for_each(|index| node.write(index).unwrap());
    drop(node);
    disk.crash(Loss::Nothing);
    disk
}

fn refused(disk: &MemDisk, names: &[&str]) -> EncryptionError {
    let Err(error) = Node::start(disk, names) else { panic!("{names:?} open it") };
    *error.downcast().unwrap()
}

#[test]
fn nothing_is_found_in_files_that_were_written_with_a_key() {
    assert!(leaks(&used(&["off"])).len() > 2, "the search finds what is there");
    let disk = used(&["a"]);
    assert!(leaks(&disk).is_empty(), "{:?}", leaks(&disk));
    let node = Node::start(&disk, &["a"]).unwrap();
    node.check(3);
    assert!(node.disk.encryption().unwrap().change().unwrap().is_complete(), "from the beginning");
}

#[test]
fn a_wrong_or_a_missing_key_is_refused_with_what_to_do() {
    let disk = used(&["a"]);
    for none in [&[][..], &["off"]] {
        let error = refused(&disk, none);
        assert!(error.is_about_the_key() && error.to_string().contains("no key was given"));
    }
    let error = refused(&disk, &["b", "c"]);
    assert!(matches!(error, EncryptionError::WrongKey { .. }), "{error}");
    assert!(error.to_string().contains("Add that one at the end of the list"), "{error}");
    let keys = Path::new(DIR).join("KEYS");
    let copy = disk.fork();
    disk.flip_bit(&keys, 900);
    assert!(matches!(refused(&disk, &["a"]), EncryptionError::Damaged { .. }));
    disk.remove(&keys).unwrap();
    for names in [&[][..], &["a"], &["off", "a"]] {
        assert!(matches!(refused(&disk, names), EncryptionError::Lost { .. }));
    }
    Node::start(&copy, &["a"]).unwrap().check(3);
}

/// Writes a state file in chunks, reads it at various offsets, and truncates it to many lengths.
#[test]
fn a_file_is_read_as_it_was_written_and_never_otherwise() {
    let below = MemDisk::new();
    let path = Path::new("/file");
    let keyring = Arc::new(Keyring::fixed(&[[7; 32]], true, [1; 32]));
    let disk = EncryptedDisk::new(Arc::new(below.clone()), keyring);
    let content: Vec<u8> = (0..9_000_u32).map(|at| (at / 251 + at) as u8).collect();
    for piece in [1_000, 4_096, 9_000] {
        let file = disk.open_or_create(path).unwrap();
        file.set_len(0).unwrap();
        for (nth, bytes) in content.chunks(piece).enumerate() {
            // Reopen the file to append, as another process would.
            let file = if nth == 0 { Arc::clone(&file) } else { disk.open(path).unwrap() };
            file.write_at(bytes, (nth * piece) as u64).unwrap();
        }
        let file = disk.open(path).unwrap();
        assert_eq!(file.read_all().unwrap(), content, "in pieces of {piece}");
        for (at, len) in [(0, 1), (4_095, 2), (4_096, 4_096), (8_999, 1), (100, 8_000)] {
            let mut found = vec![0; len];
            file.read_exact_at(&mut found, at as u64).unwrap();
            assert_eq!(found, content[at..at + len]);
        }
        assert_eq!(file.read_at(&mut [0; 9], 9_000).unwrap(), 0);
        assert_eq!(file.read_at(&mut [0; 9], 8_995).unwrap(), 5);
        assert!(file.write_at(b"x", 5).is_err(), "it only grows at its end");
    }
    let whole = below.content(path).unwrap();
    for len in (0..whole.len()).step_by(7) {
        below.damage(path, |bytes| bytes.truncate(len));
        // The read must fail or return different content.
        let read = disk.open(path).and_then(|file| file.read_all());
        assert!(read.is_err() || read.is_ok_and(|found| found != content), "cut at {len}");
        below.damage(path, |bytes| bytes.clone_from(&whole));
    }
}

/// Releases that don't know encrypted files refuse their directory by its format.
#[test]
fn the_stamp_makes_older_releases_refuse_encrypted_files() {
    let format = |disk: &MemDisk| {
        DataDir::open(Arc::new(disk.clone()), Path::new(DIR), Expect::default())
            .map(|it| it.format())
    };
    assert_eq!(format(&used(&["a"])).unwrap(), 3);
    assert_eq!(format(&used(&["off"])).unwrap(), 2);
    assert!(!matches!(format(&used(&["a"])), Err(DataDirError::NewerFormat { .. })));
}

/// Changes a directory's keys from `before` to `after`, with a power cut at every disk call. Once
/// the change is complete, the keys in `last` must open the directory.
fn change_with_power_cuts(before: &[&str], after: &[&str], last: &[&str], leaks_end: bool) {
    let original = used(before);
    for loss in [Loss::Unsynced, Loss::Nothing, Loss::Some(7), Loss::Some(0xbeef)] {
        let mut seen = BTreeSet::new();
        for calls in 0.. {
            let disk = original.fork();
            disk.stop_after(calls);
            let changed = Node::start(&disk, after).and_then(|node| {
                while !node.replace_files()? {}
                Ok(())
            });
            let stopped = disk.stopped();
            assert!(stopped || changed.is_ok(), "{changed:?}");
            disk.crash(loss);
            // After the crash, the same keys open the directory, and the change resumes.
            let node = Node::start(&disk, after)
                .unwrap_or_else(|error| panic!("{after:?}, {loss:?} at call {calls}: {error}"));
            node.check(3);
            node.write(4).unwrap();
            seen.insert(node.disk.encryption().is_some());
            while !node.replace_files().unwrap() {}
            node.check(4);
            drop(node);
            disk.crash(Loss::Unsynced);
            assert_eq!(leaks(&disk).is_empty(), leaks_end, "{:?}", leaks(&disk));
            Node::start(&disk, last).unwrap().check(4);
            if !stopped {
                assert!(calls > 20, "only {calls} calls: what was cut?");
                break;
            }
        }
        assert!(!seen.is_empty());
    }
}

#[test]
fn power_cuts_while_a_directory_gets_its_key_lose_nothing() {
    change_with_power_cuts(&["off"], &["a"], &["a", "required"], true);
}

#[test]
fn power_cuts_while_a_key_is_replaced_lose_nothing_and_the_old_one_is_needed_once() {
    change_with_power_cuts(&["a"], &["b", "a", "required"], &["b"], true);
}

#[test]
fn power_cuts_while_encryption_is_turned_off_lose_nothing() {
    change_with_power_cuts(&["a"], &["off", "a"], &[], false);
}

#[test]
fn a_replaced_key_opens_nothing_any_more_and_old_files_go() {
    let disk = used(&["a"]);
    let node = Node::start(&disk, &["b", "a"]).unwrap();
    let change = || node.disk.encryption().unwrap().change().unwrap();
    assert!(!change().is_complete() && change().outdated() > 0);
    assert!(node.replace_files().unwrap(), "one base, and a purge");
    assert!(change().is_complete() && change().outdated() == 0);
    drop(node);
    disk.crash(Loss::Nothing);
    assert!(matches!(refused(&disk, &["a"]), EncryptionError::WrongKey { .. }));
    Node::start(&disk, &["b"]).unwrap().check(3);
}

/// Returns a disk whose directory began as plaintext and is now fully encrypted.
fn turned_on() -> MemDisk {
    let disk = used(&["off"]);
    let node = Node::start(&disk, &["a"]).unwrap();
    while !node.replace_files().unwrap() {}
    drop(node);
    disk.crash(Loss::Nothing);
    disk
}

fn plant(disk: &MemDisk, path: &Path, content: &[u8]) {
    jeton_storage::disk::replace(disk, path, content).unwrap();
}

#[test]
fn each_file_in_clear_is_refused_once_all_were_encrypted() {
    let twin = used(&["off"]);
    plant(&twin, &Path::new(DIR).join("AUDIT"), &[b'7'; 64]);
    let mut files = vec![Path::new(DIR).join("AUDIT")];
    for part in ["log", "state"].map(|part| Path::new(DIR).join(part)) {
        files.extend(twin.list(&part).unwrap().iter().map(|name| part.join(name)));
    }
    assert!(files.len() > 3, "{files:?}");
    for encrypted in [used(&["a"]), turned_on()] {
        for (file, names) in files.iter().flat_map(|it| [(it, &["a"][..]), (it, &["b", "a"])]) {
            let disk = encrypted.fork();
            plant(&disk, file, &twin.content(file).unwrap());
            let error = refused(&disk, names);
            assert!(matches!(&error, EncryptionError::Clear { file: f } if f == file), "{error}");
            let dir = DataDir::open(Arc::new(disk), Path::new(DIR), Expect::default()).unwrap();
            let copies = encryption::open_copies(&dir, &keys(names), &|| Ok([1; 32]));
            assert!(matches!(copies, Err(EncryptionError::Clear { .. })));
        }
        let disk = encrypted.fork();
        disk.create_dir_all(&Path::new(DIR).join("state/rows-000001")).unwrap();
        assert!(matches!(refused(&disk, &["a"]), EncryptionError::Clear { .. }));
    }
}

#[test]
fn a_file_in_clear_that_comes_after_the_start_is_not_read() {
    let twin = used(&["off"]);
    let log = Path::new("/other");
    let segment = Path::new(DIR).join("log/log-0000000000000001");
    for disk in [used(&["off"]), turned_on()] {
        let node = Node::start(&disk, &["a"]).unwrap();
        while !node.replace_files().unwrap() {}
        disk.create_dir_all(log).unwrap();
        let file = log.join("log-0000000000000001");
        plant(&disk, &file, &twin.content(&segment).unwrap());
        let error = node.disk.open(&file).unwrap().read_all().unwrap_err();
        assert!(error.to_string().contains("not encrypted"), "{error}");
        let options = LogOptions { segment_bytes: 4096, inline: true, ..LogOptions::default() };
        let Err(error) = RaftLog::open(node.disk, log, options) else { panic!("it is read") };
        assert!(error.to_string().contains("not encrypted"), "{error}");
    }
}

#[test]
fn a_whole_directory_in_clear_is_refused_unchanged_if_encryption_is_required() {
    let disk = used(&["off"]);
    assert!(matches!(refused(&disk, &["a", "required"]), EncryptionError::Required { .. }));
    Node::start(&disk, &[]).unwrap().check(3);
    Node::start(&used(&["a", "required"]), &["a", "required"]).unwrap().check(3);
}

#[test]
fn an_operator_may_turn_encryption_on_again_before_it_is_off() {
    let disk = used(&["a"]);
    Node::start(&disk, &["off", "a"]).unwrap().write(4).unwrap();
    disk.crash(Loss::Nothing);
    Node::start(&disk, &["a"]).unwrap().check(4);
}

#[test]
fn a_change_is_not_complete_before_the_history_has_its_new_key() {
    let disk = used(&["off"]);
    let logins = Path::new(DIR).join("logins");
    disk.create_dir_all(&logins).unwrap();
    plant(&disk, &logins.join("KEY"), &[7; 32]);
    let node = Node::start(&disk, &["a"]).unwrap();
    assert!(!node.replace_files().unwrap());
    plant(&disk, &logins.join("REKEYING"), b"");
    jeton_storage::disk::replace(node.disk.as_ref(), &logins.join("KEY"), &[8; 33]).unwrap();
    assert!(!node.replace_files().unwrap());
    disk.remove(&logins.join("REKEYING")).unwrap();
    assert!(node.replace_files().unwrap());
}
