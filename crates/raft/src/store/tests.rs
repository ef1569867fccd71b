//! Runs openraft's storage test suite on this crate's log and state machine. Also tests how the
//! state machine counts lease time and applies entries inline.

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt as _;
use jeton_core::codec;
use jeton_core::command::{
    Command, CreateTenant, Entry as CoreEntry, KeyMaterial, Operation, RequestName, SeenOnce,
    TenantSettings,
};
use jeton_core::ids::{DurationMs, IssuerId, KeyDigest, RecordKind, RequestId, TenantId, UnixMs};
use jeton_storage::disk::RealDisk;
use jeton_storage::log::{LogOptions, RaftLog};
use jeton_storage::state::{Checkpointer, State, StateOptions};
use openraft::StorageError;
use openraft::storage::{
    EntryResponder, RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _,
    RaftStateMachine as _,
};
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::store::applier::{Applier, EntryChunk};
use crate::store::log_store::LogStore;
use crate::store::state_machine::{MarkerMetadata, StateMachine};
use crate::types::{Entry, Payload, Proposal, TypeConfig, log_id, vote};

/// Builds test stores. Holds the state's memory budget in bytes.
struct TestStoreBuilder(usize);

/// A memory budget in which all rows fit.
const LARGE_MEMORY_BYTES: usize = 1 << 30;

/// Objects that must outlive a store.
type StoreResources = (Checkpointer, TempDir);

impl StoreBuilder<TypeConfig, LogStore, StateMachine, StoreResources> for TestStoreBuilder {
    async fn build(
        &self,
    ) -> Result<(StoreResources, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = TempDir::new().unwrap();
        let disk = Arc::new(RealDisk);
        let log_dir = dir.path().join("log");
        let state_dir = dir.path().join("state");
        for dir in [&log_dir, &state_dir] {
            jeton_storage::disk::Disk::create_dir_all(disk.as_ref(), dir).unwrap();
        }

        let options = LogOptions { segment_bytes: 64 << 10, ..LogOptions::default() };
        let (log, _) = RaftLog::open(disk.clone(), &log_dir, options).unwrap();
        let options = StateOptions { memory_bytes: self.0, ..StateOptions::default() };
        let (state, _) = State::open(disk, &state_dir, options).unwrap();

        // The suite applies entries that it never appends, so the state machine can't wait for the
        // log.
        let applier = Applier::new(state.clone(), Arc::default(), None, None).unwrap();
        let log = LogStore::new(log).unwrap();
        let machine =
            StateMachine::start(state.clone(), log.clone(), Arc::new(|_| Ok(())), applier).unwrap();
        let checkpointer = Checkpointer::start(&state, Arc::new(|_| Ok(()))).unwrap();
        Ok(((checkpointer, dir), log, machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_pass_openraft_test_suite() {
    Suite::test_all(TestStoreBuilder(LARGE_MEMORY_BYTES)).await.unwrap();
}

/// Returns an entry that advances the lease time by `ms`.
fn lease_entry(term: u64, index: u64, ms: u64) -> EntryResponder<TypeConfig> {
    let command =
        Command { tenant: None, request: None, operation: Operation::DigestAt, caller: None };
    let entry = CoreEntry::new(UnixMs(1), DurationMs(ms), vec![Arc::new(command)]);
    let proposal = Proposal::from(codec::encode_entry(&entry));
    (Entry { log_id: log_id(term, term, index), payload: Payload::Normal(proposal) }, None)
}

/// A leader that was deposed and re-elected may propose lease time that it began to measure in its
/// earlier term. Part of that time passed under another leader, so the first entry of a term must
/// not advance the lease clock.
#[tokio::test(flavor = "multi_thread")]
async fn first_entry_of_a_term_does_not_advance_lease_clock() {
    let (_guard, _log, mut machine) = TestStoreBuilder(LARGE_MEMORY_BYTES).build().await.unwrap();
    let read_lease_clock = |machine: &StateMachine| {
        let view = machine.state().view();
        MarkerMetadata::from_marker(view.marker()).unwrap().meta().lease_clock.0
    };

    // Each tuple describes one entry: its term, the milliseconds by which it asks to advance the
    // lease clock, and the expected lease clock after the entry.
    let history = [
        (1, 500, 0),
        (1, 20, 20),
        (1, 30, 50),
        (2, 0, 50),
        (2, 10, 60),
        (3, 9_000, 60),
        (3, 5, 65),
        (5, 7_000, 65),
    ];
    for (index, (term, ms, expected)) in (1..).zip(history) {
        let entry = futures::stream::iter([Ok(lease_entry(term, index, ms))]);
        machine.apply(entry).await.unwrap();
        assert_eq!(read_lease_clock(&machine), expected, "term {term}, {ms} ms");
    }
}

/// An entry of term 1 with these operations.
fn entry(index: u64, operations: Vec<Operation>) -> EntryResponder<TypeConfig> {
    let command = |(offset, operation): (u128, Operation)| {
        let id = RequestId(((u128::from(index) << 64) + offset).to_be_bytes());
        let request = Some(RequestName { id, age: DurationMs(0) });
        Arc::new(Command { tenant: TenantId::new("t").ok(), request, operation, caller: None })
    };
    let commands = (0..).zip(operations).map(command).collect();
    let core_entry = CoreEntry::new(UnixMs(index), DurationMs(0), commands);
    let proposal = Proposal::from(codec::encode_entry(&core_entry));
    (Entry { log_id: log_id(1, 1, index), payload: Payload::Normal(proposal) }, None)
}

fn seen_once(number: u64) -> Operation {
    Operation::SeenOnce(SeenOnce {
        kind: RecordKind::new("proof").unwrap(),
        issuer: IssuerId::new("app").unwrap(),
        key: KeyDigest(u128::from(number).to_be_bytes()),
        expires_at: UnixMs(100_000).into(),
        issued_at: None,
    })
}

/// The Raft task applies an entry with a single command itself, but aborts and hands it to the
/// apply thread if a row must be read from disk. Both paths must produce the same state.
#[tokio::test(flavor = "multi_thread")]
async fn small_entries_produce_the_same_state_whether_rows_are_in_memory_or_on_disk() {
    let mut digests = Vec::new();
    for memory in [64 << 10, LARGE_MEMORY_BYTES] {
        let (_guard, _log, mut machine) = TestStoreBuilder(memory).build().await.unwrap();

        // Write 10,000 rows, which don't fit into the smaller memory budget.
        let settings = TenantSettings::default();
        let create = CreateTenant { settings, key: KeyMaterial([7; 32]), reuse_name: false };
        let mut entries = vec![entry(1, vec![Operation::CreateTenant(create)])];
        entries.extend(
            (2..12).map(|index| {
                entry(index, (0..1_000).map(|n| seen_once(index * 1_000 + n)).collect())
            }),
        );
        machine.apply(futures::stream::iter(entries.into_iter().map(Ok))).await.unwrap();
        assert!(machine.build_base().await.unwrap());

        // Apply single commands whose keys are scattered, so that they miss the cache. Half of the
        // keys are new.
        for index in 12..412 {
            let single_command_entry =
                entry(index, vec![seen_once(2_000 + index * 4_999 % 20_000)]);
            machine.apply(futures::stream::iter([Ok(single_command_entry)])).await.unwrap();
        }

        let view = machine.state().view();
        digests.push(MarkerMetadata::from_marker(view.marker()).unwrap().meta().digest());
    }

    assert_eq!(digests[0], digests[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn backlog_of_entries_stays_in_the_log_until_it_is_applied() {
    let (_guard, mut log, _machine) = TestStoreBuilder(LARGE_MEMORY_BYTES).build().await.unwrap();
    let content = |index: u64| Bytes::from(vec![index as u8; 10_000 + index as usize % 2 * 10_000]);
    let payload_bytes = |entry: &Entry| match &entry.payload {
        Payload::Normal(proposal) => proposal.bytes.clone(),
        other => panic!("{other:?}"),
    };
    let entries = (0..300).map(|index| Entry {
        log_id: log_id(1, 1, index),
        payload: Payload::Normal(Proposal::from(content(index))),
    });
    log.blocking_append(entries).await.unwrap();

    let backlog: Vec<Entry> = log.entries_stream(0..300).await.try_collect().await.unwrap();
    let bytes_in_memory: usize = backlog.iter().map(|entry| payload_bytes(entry).len()).sum();
    assert_eq!(backlog.len(), 300);
    assert!(bytes_in_memory < 1 << 20, "{bytes_in_memory} of 4,500,000 bytes");

    let mut chunk: EntryChunk = backlog.into_iter().map(|entry| (entry, None)).collect();
    log.load_payloads(&mut chunk).await.unwrap();
    for (index, (entry, _)) in (0..).zip(&chunk) {
        assert!(payload_bytes(entry) == content(index), "entry {index}");
    }
}

/// Returns a log whose entries 0 to 3 have the terms 1, 1, 3 and 3. Entry 1 is committed, and the
/// vote is of term 4. The leader of each term has the term's number as its id.
async fn log_with_uncommitted_tail() -> (StoreResources, LogStore) {
    let (guard, mut log, _) = TestStoreBuilder(LARGE_MEMORY_BYTES).build().await.unwrap();
    let entries = (0..).zip([1, 1, 3, 3]).map(|(index, term)| lease_entry(term, index, 0).0);
    log.blocking_append(entries.collect::<Vec<_>>()).await.unwrap();
    log.save_committed(Some(log_id(1, 1, 1))).await.unwrap();
    log.save_vote(&vote(4, 4, false)).await.unwrap();
    (guard, log)
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_from_a_peer_truncates_only_conflicting_entries_and_never_lowers_the_term() {
    let own_vote = vote(4, 4, false);
    for (base_id, last_index, expected_vote) in [
        (log_id(1, 1, 1), 3, own_vote),
        (log_id(3, 3, 9), 3, own_vote),
        (log_id(2, 2, 9), 1, own_vote),
        (log_id(5, 5, 3), 2, vote(5, 5, true)),
    ] {
        let (_guard, mut log) = log_with_uncommitted_tail().await;
        log.prepare_for_base(base_id, 7).await.unwrap();
        assert_eq!(log.last_log_id().unwrap().unwrap().index(), last_index, "{base_id}");
        assert_eq!(log.persisted_vote(), Some(expected_vote), "{base_id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_is_refused_if_it_conflicts_with_committed_entries_or_the_nodes_own_vote() {
    let (_guard, mut log) = log_with_uncommitted_tail().await;
    for base_id in [log_id(5, 5, 1), log_id(7, 7, 9)] {
        log.prepare_for_base(base_id, 7).await.unwrap_err();
        assert_eq!(log.last_log_id().unwrap(), Some(log_id(3, 3, 3)));
        assert_eq!(log.persisted_vote(), Some(vote(4, 4, false)));
    }
}
