//! A node refuses to start unless its log and state belong to its data directory.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use jeton_core::ids::ClusterId;
use jeton_storage::data_dir::{DataDir, ExpectedOwner, Incarnation};
use jeton_storage::disk::{CrashLoss, Disk, MemDisk};
use jeton_storage::log::{LogError, LogOptions, RaftLog};
use jeton_storage::ownership::{NodeDirs, OwnershipError};

const CLUSTER: ClusterId = ClusterId([7; 16]);

fn dir() -> &'static Path {
    Path::new("/srv/jeton")
}

fn log_dir() -> PathBuf {
    dir().join("log")
}

fn state_dir() -> PathBuf {
    dir().join("state")
}

/// The parts of a node that the ownership checks involve.
struct Node {
    data_dir: DataDir,
    log: RaftLog,
}

impl Node {
    /// Starts a node up to the point where Raft would begin: stamps the data directory, opens the
    /// log, checks that the log and the state belong to the directory, and records their owner.
    fn start(
        disk: &MemDisk,
        incarnation_byte: u8,
        state_has_rows: bool,
    ) -> Result<Self, OwnershipError> {
        let share_disk = || -> Arc<dyn Disk> { Arc::new(disk.clone()) };
        let data_dir = DataDir::open(share_disk(), dir(), ExpectedOwner::default())?;
        data_dir.stamp(CLUSTER, 3)?;

        let log_dir = log_dir();
        let state_dir = state_dir();
        let node_dirs = NodeDirs { dir: &data_dir, log: &log_dir, state: &state_dir };
        node_dirs.check_log_exists()?;

        let to_ownership_error =
            |source| OwnershipError::Io { operation: "create", path: state_dir.clone(), source };
        disk.create_dir_all(&state_dir).map_err(to_ownership_error)?;
        let options = LogOptions { segment_bytes: 4096, inline: true, ..LogOptions::default() };
        let (log, _) = RaftLog::open(share_disk(), &log_dir, options)?;

        node_dirs.check(&log, state_has_rows)?;
        node_dirs.claim(&log, Incarnation([incarnation_byte; 16]))?;
        Ok(Self { data_dir, log })
    }

    fn vote(&self, term: u8) -> Result<(), LogError> {
        let (sender, receiver) = mpsc::channel();
        let vote = Bytes::copy_from_slice(&[term]);
        self.log.save_vote(vote, Box::new(move |result| sender.send(result).unwrap()));
        receiver.recv().unwrap()
    }

    fn term(&self) -> Option<u8> {
        self.log.state().vote.map(|vote| vote[0])
    }
}

/// Returns the disk of a stopped node that has voted in term 1.
fn disk_after_vote() -> MemDisk {
    let disk = MemDisk::new();
    Node::start(&disk, 1, false).unwrap().vote(1).unwrap();
    disk
}

fn remove(disk: &MemDisk, part: &Path) {
    disk.remove_dir_all(part).unwrap();
}

fn start_error(disk: &MemDisk, state_has_rows: bool) -> OwnershipError {
    match Node::start(disk, 9, state_has_rows) {
        Ok(node) => panic!("the node started unexpectedly, at term {:?}", node.term()),
        Err(error) => error,
    }
}

#[test]
fn node_restarts_with_its_own_log_and_state() {
    let disk = disk_after_vote();
    for state_has_rows in [false, true] {
        let node = Node::start(&disk, 2, state_has_rows).unwrap();
        assert_eq!(node.term(), Some(1));
        assert_eq!(node.data_dir.current_stamp().unwrap().incarnation, Some(Incarnation([1; 16])));
    }
}

#[test]
fn node_that_has_voted_refuses_to_start_if_its_log_is_missing() {
    let disk = disk_after_vote();
    remove(&disk, &log_dir());
    remove(&disk, &state_dir());
    let files_before = disk.list(dir()).unwrap();

    let error = start_error(&disk, false);
    assert!(matches!(error, OwnershipError::LogLost { node: 3, cluster: CLUSTER, .. }), "{error}");
    let message = error.to_string();
    for fragment in ["/srv/jeton/log", "cluster remove 3", "/srv/jeton aside", "cluster add"] {
        assert!(message.contains(fragment), "{fragment}: {message}");
    }

    assert_eq!(disk.list(dir()).unwrap(), files_before, "a refused start must not create files");
    assert!(matches!(start_error(&disk, false), OwnershipError::LogLost { .. }), "second start");
}

#[test]
fn log_without_files_or_records_is_reported_as_lost() {
    let disk = disk_after_vote();
    let segment = log_dir().join("log-0000000000000001");
    let intact_bytes = disk.content(&segment).unwrap();

    // Zero all bytes after the 64-byte header, so that the segment looks unused.
    disk.damage(&segment, |bytes| bytes[64..].fill(0));
    assert!(matches!(start_error(&disk, false), OwnershipError::LogLost { .. }));

    disk.damage(&segment, |bytes| bytes.clone_from(&intact_bytes));
    assert_eq!(Node::start(&disk, 2, false).unwrap().term(), Some(1));

    for name in disk.list(&log_dir()).unwrap() {
        disk.remove(&log_dir().join(name)).unwrap();
    }
    assert!(matches!(start_error(&disk, false), OwnershipError::LogLost { .. }));
}

#[test]
fn node_with_lost_state_can_start_from_its_log() {
    let disk = disk_after_vote();
    remove(&disk, &state_dir());
    Node::start(&disk, 2, false).unwrap();
    Node::start(&disk, 2, true).unwrap();
}

/// The other directory has the same cluster id and node id. Only its incarnation differs, which is
/// the random number that identifies each data directory.
#[test]
fn log_or_state_from_another_data_directory_is_refused() {
    let other_disk = MemDisk::new();
    Node::start(&other_disk, 8, false).unwrap().vote(5).unwrap();

    for (part, name) in [(log_dir(), "log-0000000000000001"), (state_dir(), "OWNER")] {
        let disk = disk_after_vote();
        let foreign_content = other_disk.content(&part.join(name)).unwrap();
        disk.damage(&part.join(name), |bytes| bytes.clone_from(&foreign_content));

        let error = start_error(&disk, true);
        assert!(
            matches!(&error, OwnershipError::Exchanged { part: p, .. } if *p == part),
            "{error}"
        );
        // With another node's STAMP, that number would name a healthy member.
        assert!(error.to_string().contains("(jeton cluster remove)"), "{error}");
    }

    // A state that has rows but no `OWNER` file is refused, too.
    let disk = disk_after_vote();
    disk.remove(&state_dir().join("OWNER")).unwrap();
    assert!(matches!(start_error(&disk, true), OwnershipError::Exchanged { .. }));
}

#[test]
fn node_refuses_to_start_with_a_stamp_file_copied_before_its_first_vote() {
    let disk = MemDisk::new();
    let data_dir = DataDir::open(Arc::new(disk.clone()), dir(), ExpectedOwner::default()).unwrap();
    data_dir.stamp(CLUSTER, 3).unwrap();
    drop(data_dir);

    // Copy the `STAMP` file before the node has joined consensus, and put that old copy back after
    // the node has voted.
    let old_stamp = disk.content(&dir().join("STAMP")).unwrap();
    Node::start(&disk, 1, false).unwrap().vote(1).unwrap();
    disk.damage(&dir().join("STAMP"), |bytes| bytes.clone_from(&old_stamp));

    let error = start_error(&disk, false);
    assert!(matches!(error, OwnershipError::OldStamp { .. }), "{error}");
}

#[test]
fn every_log_segment_records_which_node_owns_the_log() {
    let disk = disk_after_vote();
    let node = Node::start(&disk, 2, false).unwrap();

    // Fill several segments, and then purge the first one.
    for index in 0..8 {
        let (sender, receiver) = mpsc::channel();
        let entry = vec![Bytes::from(vec![1; 2000])];
        node.log.append(index, entry, Box::new(move |result| sender.send(result).unwrap()));
        receiver.recv().unwrap().unwrap();
    }

    let (sender, receiver) = mpsc::channel();
    let log_id = Bytes::from_static(b"id");
    node.log.purge(6, log_id, Box::new(move |result| sender.send(result).unwrap()));
    receiver.recv().unwrap().unwrap();
    drop(node);

    assert!(
        !disk.exists(&log_dir().join("log-0000000000000001")).unwrap(),
        "the first segment must be purged"
    );
    assert_eq!(Node::start(&disk, 3, true).unwrap().term(), Some(1));
}

/// Cuts the power at every disk call. The node must always restart, keep an acknowledged vote, and
/// detect a log that is removed afterwards.
#[test]
fn node_restarts_and_keeps_its_vote_after_any_power_cut() {
    let losses = [CrashLoss::Nothing, CrashLoss::Unsynced];
    for loss in losses.into_iter().chain((0..6).map(CrashLoss::RandomSubset)) {
        let mut calls = 0;
        loop {
            let disk = MemDisk::new();
            disk.stop_after(calls);
            let voted = Node::start(&disk, 1, false).is_ok_and(|node| node.vote(1).is_ok());
            let disk_has_stopped = disk.stopped();
            disk.crash(loss);

            let panic_with_context = |error| panic!("{loss:?} at call {calls}: {error}");
            let node = Node::start(&disk, 2, false).unwrap_or_else(panic_with_context);
            assert!(!voted || node.term() == Some(1), "{loss:?} at call {calls}: vote lost");
            node.vote(2).unwrap();
            drop(node);

            // Losing the log after that restart must be detected.
            disk.crash(loss);
            remove(&disk, &log_dir());
            remove(&disk, &state_dir());
            assert!(matches!(start_error(&disk, false), OwnershipError::LogLost { .. }));

            if !disk_has_stopped {
                break;
            }
            calls += 1;
        }
        assert!(calls > 20, "only {calls} calls");
    }
}
