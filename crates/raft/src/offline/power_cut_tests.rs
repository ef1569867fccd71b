//! Injects a power failure at every disk operation of a restore, with and without encryption.

use std::collections::BTreeSet;
use std::path::Path;

use jeton_core::command::{
    Command, CreateTenant, Entry, KeyMaterial, Operation, RequestName, SeenOnce, TenantSettings,
};
use jeton_core::ids::{IssuerId, KeyDigest, RecordKind, RequestId, UnixMs};
use jeton_core::level::Level;
use jeton_core::machine::Machine;
use jeton_core::reply::{ApplyObserver, Event, Reply};
use jeton_core::tables::ReadTables as _;
use jeton_core::tables::digest::row_digest;
use jeton_storage::data_dir::Stamp;
use jeton_storage::disk::{CrashLoss, MemDisk};
use jeton_storage::encrypted_backup::ScryptCost;
use jeton_storage::state::write_backup;

use super::*;
use crate::store::stores::check_continuity;

const FILE: &str = "/operator/backup";
const DIR: &str = "/data";
const NOW: UnixMs = UnixMs(1_800_000_000_000);
/// Number of `SeenOnce` rows in the backup. There are enough that a restore needs several disk
/// writes.
const SEEN_ONCE_ROWS: u8 = 20;

/// A clock that always reads one minute after the backup was made.
struct RestoreClock;

impl Clock for RestoreClock {
    fn wall(&self) -> UnixMs {
        NOW.plus(DurationMs::from_secs(60))
    }
}

struct AssertSuccess;

impl ApplyObserver for AssertSuccess {
    fn wants_replies(&self) -> bool {
        true
    }
    fn reply(&mut self, _: usize, reply: Reply) {
        assert!(reply.outcome.is_ok(), "{:?}", reply.outcome);
    }
    fn event(&mut self, _: Event) {}
}

fn membership() -> RaftMembership {
    let members = BTreeMap::from([(7, Member::default())]);
    RaftMembership::new(vec![BTreeSet::from([7])], members).unwrap()
}

fn operations() -> Vec<Operation> {
    let create = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let seen_once = |nth: u8| {
        let kind = RecordKind::new("dpop").unwrap();
        let issuer = IssuerId::new("web").unwrap();
        let key = KeyDigest([nth; 16]);
        let expires_at = NOW.plus(DurationMs::from_secs(3_600));
        Operation::SeenOnce(SeenOnce {
            kind,
            issuer,
            key,
            expires_at: expires_at.into(),
            issued_at: None,
        })
    };
    [Operation::CreateTenant(create)]
        .into_iter()
        .chain((0..SEEN_ONCE_ROWS).map(seen_once))
        .collect()
}

/// Creates a backup of a small state on an in-memory disk, and opens it.
fn create_backup() -> BackupInput {
    let disk = MemDisk::new();
    for dir in ["/old", "/operator"] {
        disk.create_dir_all(Path::new(dir)).unwrap();
    }
    let shared_disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let (state, _) = State::open(shared_disk, Path::new("/old"), StateOptions::default()).unwrap();

    // Apply each operation as a log entry of its own.
    let mut machine = Machine::new();
    for (index, operation) in (1..).zip(operations()) {
        let request = RequestName { id: RequestId([index as u8; 16]), age: DurationMs(0) };
        let tenant = Some(TenantId::new("acme").unwrap());
        let commands =
            vec![Arc::new(Command { tenant, request: Some(request), operation, caller: None })];
        let entry = Entry::new(NOW, DurationMs(1), commands);

        let mut changes = state.begin().unwrap();
        machine.apply(&mut changes, LogIndex(index), &entry, &mut AssertSuccess).unwrap();
        let meta = machine.meta().clone();
        let level = Level::FIRST;
        let applied_log_id = log_id(1, 7, index);
        let (rows, form) =
            MarkerMetadata::for_restored_state(meta, level, applied_log_id, &membership());
        changes.commit(StateMarker { index, rows, opaque: form.encode() });
    }

    // Write a backup of the resulting state.
    state.checkpoint(&|_| Ok(())).unwrap();
    let base = state.build_base().unwrap().unwrap();
    let build_header = |marker: &StateMarker, rows: u64| {
        let meta = MarkerMetadata::decode(&marker.opaque).unwrap().meta().clone();
        let cluster = ClusterId([1; 16]);
        let release = "test".to_owned();
        let members = vec!["10.0.0.1:7401".to_owned()];
        Ok(BackupHeader { cluster, node: 7, meta, made_at: NOW, rows, release, members }.encode())
    };

    let path = Path::new("/operator/made");
    let (written, _) =
        write_backup(&disk, &base.path, path, &backup::strip, &build_header).unwrap();
    let file = disk.create_new(Path::new(FILE)).unwrap();
    file.write_at(&written.read_all().unwrap(), 0).unwrap();
    BackupInput::open(&disk, Path::new(FILE), None).unwrap()
}

/// The machine on which the backup is restored.
#[derive(Default)]
struct RestoreHost {
    disk: MemDisk,
    keys: OperatorKeys,
}

impl RestoreHost {
    fn restore(&self, source: &BackupInput) -> Result<RestoreReport, OfflineError> {
        let restore = RestoreOptions {
            data_dir: DIR.into(),
            peer_addr: "127.0.0.1:7402".to_owned(),
            client_addr: "127.0.0.1:7401".to_owned(),
            keep: BTreeSet::new(),
            keep_logins_as_of: None,
            ends_credentials: false,
            proof_lifetime: DurationMs::from_secs(60),
            encryption_keys: self.keys.clone(),
        };
        let log = LogOptions { inline: true, segment_bytes: 4 << 10, ..LogOptions::default() };
        let disk = Arc::new(self.disk.clone());
        restore_to_target(&RestoreTarget { disk, log }, source, &restore, &RestoreClock)
    }

    fn crash(&self, loss: CrashLoss) {
        self.disk.crash(loss);
    }

    /// Reads the directory's `STAMP` file in the same way as a starting node.
    fn read_stamp(&self) -> Result<Option<Stamp>, DataDirError> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        DataDir::open(disk, Path::new(DIR), ExpectedOwner::default()).map(|dir| dir.current_stamp())
    }

    fn clear_dir(&self) {
        self.disk.remove_dir_all(Path::new(DIR)).unwrap();
    }

    /// Checks that a node can start in the directory, with everything that the backup contains.
    fn assert_complete(&self) {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let dir = Arc::new(DataDir::open(disk, Path::new(DIR), ExpectedOwner::default()).unwrap());
        let disk = encryption::open(&dir, &self.keys, &random::random).unwrap();

        let log_dir = Path::new(DIR).join("log");
        let state_dir = Path::new(DIR).join("state");
        let node_dirs = NodeDirs { dir: &dir, log: &log_dir, state: &state_dir };
        node_dirs.check_log_exists().unwrap();

        let options = LogOptions { inline: true, segment_bytes: 4 << 10, ..LogOptions::default() };
        let (log, _) = RaftLog::open(Arc::clone(&disk), &log_dir, options).unwrap();
        let (state, report) = State::open(disk, &state_dir, StateOptions::default()).unwrap();
        assert_eq!(report.findings, [], "the state must need no repair");
        node_dirs.check(&log, true).unwrap();
        let base_index = state.base().map(|base_index| base_index.marker.index);
        check_continuity(&log.state(), state.marker().map(|marker| marker.index), base_index)
            .unwrap();
        assert!(log.state().vote.is_some(), "the log must contain a vote");

        let decoded_marker = MarkerMetadata::from_marker(state.marker().as_ref()).unwrap();
        assert_eq!(decoded_marker.meta().base, RestoreClock.wall().0 * 1_000);
        let rows = state.view().scan(&[], &[0xff], usize::MAX).unwrap();
        let digests = rows.iter().map(|(key, value)| row_digest(key, value));
        assert_eq!(digests.fold(0, u128::wrapping_add), decoded_marker.meta().rows);
        let seen_once_rows =
            rows.iter().filter(|(key, _)| jeton_core::inspect::kind_name(key) == "seen");
        assert_eq!(seen_once_rows.count(), usize::from(SEEN_ONCE_ROWS));
    }
}

/// The state of the directory after an interrupted restore.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RestoreState {
    Nothing,
    Partial,
    Complete,
}

/// Returns the state in which a power failure has left the directory. If the restore is incomplete,
/// also checks that a second attempt succeeds.
fn inspect_and_retry_restore(target: RestoreHost, source: &BackupInput) -> RestoreState {
    let outcome = match target.read_stamp() {
        Ok(None) => RestoreState::Nothing,
        Err(DataDirError::HalfRestored { .. }) => {
            let error = target.restore(source).unwrap_err();
            let message = error.to_string();
            assert!(message.contains("empty the directory and restore again"), "{message}");
            target.clear_dir();
            RestoreState::Partial
        }
        Ok(Some(stamp)) => {
            assert!(stamp.incarnation.is_some(), "a usable directory must have an incarnation");
            target.assert_complete();
            return RestoreState::Complete;
        }
        Err(other) => panic!("unexpected error: {other}"),
    };

    target.restore(source).unwrap();
    target.assert_complete();
    outcome
}

const LOSSES: [CrashLoss; 4] = [
    CrashLoss::Unsynced,
    CrashLoss::Nothing,
    CrashLoss::RandomSubset(0x5a5a),
    CrashLoss::RandomSubset(0xdead_beef),
];

#[test]
fn power_cut_during_restore_never_leaves_a_usable_partial_directory() {
    let key = Passphrase::new(b"key".to_vec()).map(Arc::new);
    let encryption_keys =
        OperatorKeys { current: key, cost: ScryptCost(1), ..OperatorKeys::default() };
    cut_power_at_every_disk_operation(&OperatorKeys::default(), &LOSSES);
    cut_power_at_every_disk_operation(&encryption_keys, &LOSSES[2..3]);
}

/// Cuts the power after 0, 1, 2, … disk operations, until a restore runs to completion.
fn cut_power_at_every_disk_operation(keys: &OperatorKeys, losses: &[CrashLoss]) {
    let source = create_backup();
    let mut observed_states = BTreeSet::new();
    for loss in losses.iter().copied() {
        let mut previous_state = RestoreState::Nothing;
        for calls in 0.. {
            let target = RestoreHost { keys: keys.clone(), ..RestoreHost::default() };
            target.disk.stop_after(calls);
            let result = target.restore(&source);

            if !target.disk.stopped() {
                // The restore finished before the power was cut.
                result.unwrap();
                target.crash(loss);
                assert_eq!(
                    inspect_and_retry_restore(target, &source),
                    RestoreState::Complete,
                    "a finished restore must survive a power cut"
                );
                assert!(calls > 20, "the restore made only {calls} disk operations");
                break;
            }

            result.unwrap_err();
            target.crash(loss);
            let outcome = inspect_and_retry_restore(target, &source);
            // The later the power is cut, the further the restore must have progressed, or at least
            // equally far.
            assert!(
                outcome >= previous_state,
                "{outcome:?} after {calls} calls, {previous_state:?} before"
            );
            previous_state = outcome;
            observed_states.insert(format!("{previous_state:?}"));
        }
    }

    assert_eq!(observed_states.len(), 3, "{observed_states:?}");
}
