//! Tests that an erasure or export reads only the subject's rows, and finds the same rows as a full
//! scan.

use std::cell::Cell;
use std::collections::BTreeSet;

use bytes::Bytes;
use jeton_core::access::AccessClaims;
use jeton_core::backup::{self, BackupHeader, BackupSummary, RestorePlan};
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::issuer::{Issuer, SecretBytes, SigningKey};
use jeton_core::level::Level;
use jeton_core::machine::Machine;
use jeton_core::personal_data::{SubjectCursor, SubjectRow, page};
use jeton_core::reply::*;
use jeton_core::tables::{MemTables, ReadTables, Tables, TablesError};
use jeton_core::text::hex;
use jeton_core::{codec, inspect};
use proptest::prelude::*;

use crate::erasure::{
    advance_and_sweep, count_rows_containing, create_personal_data, erase_all, erase_step, record,
    resume, subject,
};
use crate::fixture::{self, State, T0, acme, family, number};
use crate::golden::golden;
use crate::story::redis::parse;
use crate::world::{self, ReplyCollector};

/// The level of release 0.2.0, which has no index by subject.
const UNINDEXED_LEVEL: Level = Level::OF_LASTING_REVOCATIONS;
const DAY_S: u64 = 86_400;

/// Returns a state at `level` with an issuer, so that access tokens can be tracked.
fn state_at(level: Level) -> State {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(level)).unwrap();

    let private = SecretBytes(vec![165; 3]);
    let signs_from = T0;
    let key = SigningKey { id: "k1".into(), private, signs_from, ends_at: None };
    let url = "https://id.example".into();
    let endpoints = "https://jeton.example".into();
    let issuer = Some(Issuer { url, endpoints, keys: vec![key] });
    let set_issuer = SetIssuer { tenant: acme(), issuer, version: 0 };
    state.execute(Operation::SetIssuer(Box::new(set_issuer))).unwrap();
    state
}

/// Builds a Redis command that assigns the key `name` to `owner`.
fn redis_operation(line: &str, name: &str, owner: Option<&str>) -> Operation {
    let steps = vec![parse(line, 0).0.unwrap()];
    let owners = owner.map(|owner| (Bytes::from(name.to_owned()), subject(owner)));
    let owners = owners.into_iter().collect();
    let run = RunKeys { steps, owners, ..RunKeys::default() };
    Operation::RunKeys(Box::new(run))
}

fn track_access_token(name: &str) -> Operation {
    let claims = AccessClaims { subject: Some(subject(name)), ..AccessClaims::default() };
    Operation::TrackAccessToken(Box::new(TrackAccessToken { claims, expires_at: None }))
}

/// Revokes a subject's logins from the range 10.0.0.0/8, and runs the sweep of that predicate.
fn revoke_by_address(state: &mut State, name: &str) {
    let ip = Some("10.0.0.0/8".parse().unwrap());
    let matching = Criteria { subject: Some(subject(name)), ip, ..Criteria::default() };
    let revoke = RevokeWhere { matching, ..RevokeWhere::default() };
    state.execute(Operation::RevokeWhere(Box::new(revoke))).unwrap();
    let revocation = state.machine.meta().position;
    let sweep = SweepRevocation { tenant: acme(), revocation, rows_max: 1_000 };
    state.execute(Operation::SweepRevocation(sweep)).unwrap();
}

/// Creates rows for the subject `name`, with ids starting at `first_id`. The rows cover every case
/// that the subject index handles, except for an ended family that the sweep has removed from the
/// family indexes. That case has its own test.
fn create_indexed_data(state: &mut State, name: &str, first_id: u64) {
    let key = format!("session:{name}");
    state.execute(redis_operation(&format!("SET {key} v EX 1000"), &key, Some(name))).unwrap();
    state.execute(track_access_token(name)).unwrap();
    revoke_by_address(state, name);
    create_personal_data(state, name, first_id);
}

/// The cost of an operation: the number of table reads, the number of table writes, and the bytes
/// that they transfer.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
struct TableAccessCounts {
    reads: usize,
    writes: usize,
    bytes: usize,
}

/// Wraps tables, and counts every access to them.
struct AccessCountingTables<'a> {
    tables: &'a mut MemTables,
    access_counts: Cell<TableAccessCounts>,
}

impl<'a> AccessCountingTables<'a> {
    fn new(tables: &'a mut MemTables) -> Self {
        Self { tables, access_counts: Cell::default() }
    }

    fn count(&self, reads: usize, writes: usize, bytes: usize) {
        self.access_counts.update(|work| TableAccessCounts {
            reads: work.reads + reads,
            writes: work.writes + writes,
            bytes: work.bytes + bytes,
        });
    }
}

impl ReadTables for AccessCountingTables<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, TablesError> {
        let value = self.tables.get(key)?;
        self.count(1, 0, value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<(Bytes, Bytes)>, TablesError> {
        let rows = self.tables.scan(from, to, max)?;
        self.count(1 + rows.len(), 0, rows.iter().map(|(_, value)| value.len()).sum());
        Ok(rows)
    }
}

impl Tables for AccessCountingTables<'_> {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.count_write(&key, value.len());
        self.tables.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.count_write(key, 0);
        self.tables.delete(key);
    }
}

impl AccessCountingTables<'_> {
    /// Counts a write. Debug builds read each row again before they write it, so this subtracts the
    /// bytes of that extra read.
    fn count_write(&self, key: &[u8], bytes: usize) {
        self.count(0, 1, bytes);
        let old_row = self.tables.get(key).unwrap().filter(|_| cfg!(debug_assertions));
        let reread_bytes = old_row.map_or(0, |old| old.len());
        self.access_counts
            .update(|work| TableAccessCounts { bytes: work.bytes - reread_bytes, ..work });
    }
}

/// Applies an operation as one entry, and returns its result and its table accesses.
fn apply_counted(state: &mut State, operation: Operation) -> (Success, TableAccessCounts) {
    let commands = vec![state.command("acme", operation, DurationMs(0))];
    let entry = Entry::new(state.now, DurationMs(0), commands);
    let mut tables = AccessCountingTables::new(&mut state.tables);
    let mut collector = ReplyCollector::default();

    state.index += 1;
    state.machine.apply(&mut tables, LogIndex(state.index), &entry, &mut collector).unwrap();
    (collector.replies.remove(0).outcome.unwrap(), tables.access_counts.get())
}

/// Erases the subject `alice` in as many log entries as needed. Returns the counts of table
/// accesses for each entry.
fn counted_erasure(state: &mut State) -> Vec<TableAccessCounts> {
    let mut cursor = None;
    let mut steps = Vec::new();
    loop {
        let subject = subject("alice");
        let step = EraseSubject { tenant: acme(), subject, place: cursor, rows_max: 1_000 };
        let (done, work) = apply_counted(state, Operation::EraseSubject(Box::new(step)));
        steps.push(work);
        match done {
            Success::SubjectErased { next: None, .. } => return steps,
            Success::SubjectErased { next, .. } => cursor = next,
            other => panic!("{other:?}"),
        }
    }
}

/// Exports the data of the subject `alice`. Returns her rows in key order, and the counts of table
/// accesses for each page of the export.
fn counted_export(state: &mut State, rows_max: usize) -> (Vec<SubjectRow>, Vec<TableAccessCounts>) {
    let mut cursor = None;
    let mut exported_rows = Vec::new();
    let mut pages = Vec::new();
    loop {
        let tables = AccessCountingTables::new(&mut state.tables);
        let (rows, next) =
            page(&tables, &acme(), &subject("alice"), cursor.as_ref(), rows_max).unwrap();
        exported_rows.extend(rows);
        pages.push(tables.access_counts.get());

        let Some(next) = next else { break };
        cursor = Some(codec::decode::<SubjectCursor>(&codec::encode(&next), 2_048).unwrap());
    }
    exported_rows.sort();
    (exported_rows, pages)
}

fn keys_of_kind(state: &State, kind: &str) -> BTreeSet<Bytes> {
    let keys = state.tables.rows().map(|(key, _)| key.clone());
    keys.filter(|key| inspect::kind_name(key) == kind).collect()
}

/// Returns whether rows from before the upgrade are still being added to the subject index.
fn is_backfilling(state: &State) -> bool {
    !keys_of_kind(state, "subject_backfill").is_empty()
}

/// Returns a copy of the state without the subject index, as release 0.2.0 would store it.
fn without_index(state: &State) -> State {
    let mut tables = MemTables::new();

    // Find the rows that schedule the backfill of the subject index. They are the only rows in the
    // expiry index that belong to no tenant.
    let expiry_keys = keys_of_kind(state, "expiry").into_iter();
    let backfill_keys: Vec<_> =
        expiry_keys.filter(|key| inspect::owning_tenant(key).is_none()).collect();

    for (key, value) in state.tables.rows().filter(|(key, _)| !backfill_keys.contains(key)) {
        match inspect::kind_name(key) {
            "subject_index" | "subject_backfill" | "redis_ended" => {}
            "expiry" if inspect::json(key, value).contains("redis_ended") => {}
            "level" => tables.put(key.to_vec(), codec::encode(&UNINDEXED_LEVEL)),
            _ => tables.put(key.to_vec(), value.to_vec()),
        }
    }

    State { machine: Machine::restore(state.machine.meta()), tables, ..*state }
}

/// Raises the cluster's level, and adds all existing rows to the subject index. Every erasure
/// finishes that backfill before it starts, so this function triggers the backfill by erasing a
/// subject that has no rows.
fn complete_index(state: &mut State) {
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    erase_all(state, "zelda", 1_000);
}

/// Creates families of another subject. With enough of them, the backfill takes several steps.
fn create_unrelated_families(state: &mut State, tenant: &str, families: u64) {
    for nth in 0..families {
        let login = family(|new| {
            (new.family, new.subject) = (FamilyId(number(1 << 32 | nth)), subject("crowd"));
        });
        state.execute_as(tenant, login, DurationMs(0)).unwrap();
    }
}

#[test]
fn erasure_and_export_cost_is_independent_of_other_subjects() {
    // Measures an export and an erasure of Alice while `others` other subjects exist. Returns the
    // table reads and writes of both, and the number of log entries that the erasure needs without
    // the subject index.
    let measure = |others: u64| {
        let mut state = state_at(Level::KNOWN);
        create_indexed_data(&mut state, "alice", 1);
        state.execute_as("other", fixture::tenant(), DurationMs(0)).unwrap();
        create_unrelated_families(&mut state, "other", 10 * others);
        (1..=others)
            .for_each(|nth| create_indexed_data(&mut state, &format!("user-{nth}"), 10 * nth));

        let access_counts = |steps: Vec<TableAccessCounts>| -> Vec<_> {
            steps.iter().map(|work| (work.reads, work.writes)).collect()
        };
        let unindexed_erasure = counted_erasure(&mut without_index(&state));
        let export_cost = counted_export(&mut state, 64).1;
        let erasure_cost = counted_erasure(&mut state);
        (access_counts(export_cost), access_counts(erasure_cost), unindexed_erasure.len())
    };

    let cost_with_few_subjects = measure(1);
    let cost_with_many_subjects = measure(200);
    assert_eq!(
        (&cost_with_few_subjects.0, &cost_with_few_subjects.1),
        (&cost_with_many_subjects.0, &cost_with_many_subjects.1)
    );
    assert_eq!(cost_with_many_subjects.1.len(), 1, "the erasure should take a single entry");
    assert!(
        cost_with_many_subjects.2 > cost_with_few_subjects.2,
        "without the index, the cost should grow with other subjects"
    );
}

#[test]
fn subject_index_adds_no_cost_to_frequent_writes() {
    // Returns the reads and writes of a login, a rotation and the save of a Redis session.
    let measure = |level| {
        let mut state = state_at(level);
        state.execute(family(|new| new.family = FamilyId(number(1)))).unwrap();
        let session = || redis_operation("SET s v EX 1000", "s", Some("alice"));
        state.execute(session()).unwrap();

        let (Success::FamilyCreated(created), creation) = apply_counted(&mut state, family(|_| {}))
        else {
            panic!("no family was created");
        };

        let Rotated { family, generation, kid, .. } = created.first;
        let token = PresentedNativeToken {
            family,
            generation,
            kid: kid.unwrap(),
            digest: SecretDigest([0; 16]),
        };
        let rotate = Rotate {
            token: token.into(),
            successor: SecretDigest([1; 16]),
            seal: Bytes::from_static(b"seal"),
            losers: Losers::Replay,
            client: ClientId::new("web").unwrap(),
            binding: Binding::default(),
            origin: Origin::default(),
        };

        let rotation_cost = apply_counted(&mut state, Operation::Rotate(Box::new(rotate))).1;
        [creation, rotation_cost, apply_counted(&mut state, session()).1]
            .map(|cost| (cost.reads, cost.writes))
    };

    let mut expected = measure(UNINDEXED_LEVEL);
    // At the newest level, creating a family costs one more read, which is unrelated to the subject
    // index. That read checks whether a replayed authorization code has already revoked the new
    // family's id.
    expected[0].0 += 1;
    assert_eq!(measure(Level::KNOWN), expected);
}

#[test]
fn each_export_backfill_and_erasure_step_touches_at_most_two_mebibytes() {
    let mut state = state_at(UNINDEXED_LEVEL);
    let large_value = "x".repeat(256 * 1024);

    // Create 60 large families, records and Redis keys. A third of them belong to Alice.
    for (nth, name) in (0..60).zip(["alice", "bobby", "bobby"].into_iter().cycle()) {
        let id = FamilyId(number(nth));
        let login = family(|new| {
            (new.family, new.subject) = (id, subject(name));
            new.payload = Bytes::from(vec![0; 64 * 1024]);
        });
        state.execute(login).unwrap();
        let roots = RecordRoots { family: Some(id), ..RecordRoots::default() };
        state.execute(record(nth, &large_value, roots)).unwrap();
        state
            .execute(redis_operation(
                &format!("SET k{nth} {large_value}"),
                &format!("k{nth}"),
                Some(name),
            ))
            .unwrap();
    }

    // Count the table accesses of four phases: an export without the subject index, the backfill of
    // that index, an export with the index, and an erasure.
    let (unindexed, mut steps) = counted_export(&mut state, 1_000);
    steps.push(apply_counted(&mut state, Operation::RaiseLevel(Level::KNOWN)).1);
    while is_backfilling(&state) {
        steps.push(apply_counted(&mut state, Operation::Sweep(Sweep { rows_max: 1_000 })).1);
    }

    let (indexed, pages) = counted_export(&mut state, 1_000);
    assert!(indexed.len() == 60 && indexed == unindexed);
    steps.extend(pages.into_iter().chain(counted_erasure(&mut state)));

    assert!(steps.iter().all(|work| work.bytes <= 2 << 20), "{steps:?}");

    // Bobby's 40 records and 40 keys remain.
    assert_eq!(keys_of_kind(&state, "record").len() + keys_of_kind(&state, "redis_key").len(), 80);
}

#[test]
fn erasure_completes_when_the_level_is_raised_at_any_step() {
    let mut initial_state = state_at(UNINDEXED_LEVEL);
    create_unrelated_families(&mut initial_state, "acme", 400);
    create_indexed_data(&mut initial_state, "alice", 1);
    create_indexed_data(&mut initial_state, "bobby", 100);

    let mut expected = without_index(&initial_state);
    let step_count = counted_erasure(&mut expected).len();
    for steps_before_upgrade in 1..step_count {
        let mut state = without_index(&initial_state);
        let mut cursor = None;
        (0..steps_before_upgrade)
            .for_each(|_| cursor = erase_step(&mut state, "alice", cursor.take(), 1_000));
        state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        assert!(is_backfilling(&state));
        while cursor.is_some() {
            cursor = erase_step(&mut state, "alice", cursor, 1_000);
        }

        assert_eq!(
            count_rows_containing(&state, "alice"),
            count_rows_containing(&expected, "alice"),
            "after {steps_before_upgrade} steps"
        );
        assert_eq!(
            count_rows_containing(&without_index(&state), "bobby"),
            count_rows_containing(&expected, "bobby")
        );
    }
}

#[test]
fn an_export_that_began_before_the_index_was_complete_returns_each_row_once() {
    let mut state = state_at(UNINDEXED_LEVEL);
    create_indexed_data(&mut state, "alice", 1);
    let expected = counted_export(&mut state, 64).0;
    let next_page = |state: &State, cursor: Option<&SubjectCursor>| {
        page(&state.tables, &acme(), &subject("alice"), cursor, 8).unwrap()
    };

    let (mut exported_rows, mut cursor) = next_page(&state, None);
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    while cursor.is_some() {
        let (rows, next_cursor) = next_page(&state, cursor.as_ref());
        exported_rows.extend(rows);
        cursor = next_cursor;
    }

    exported_rows.sort();
    assert_eq!(exported_rows, expected);
}

#[test]
fn erasure_finds_a_revoked_family_whose_index_entries_were_swept() {
    for level in [UNINDEXED_LEVEL, Level::KNOWN] {
        let mut state = state_at(level);
        state.execute(family(|_| {})).unwrap();
        let id = FamilyId([0xfa; 16]);
        let roots = RecordRoots { family: Some(id), ..RecordRoots::default() };
        state.execute(record(1, "of alice", roots)).unwrap();

        // Two days after the revocation, the sweep has removed the family's index entries.
        state
            .execute(Operation::RevokeFamily(RevokeFamily {
                family: id,
                reason: None,
                reused_from: None,
            }))
            .unwrap();
        advance_and_sweep(&mut state, 2 * DAY_S);
        assert_eq!(count_rows_containing(&state, "alice"), [("family", 1), ("record", 1)].into());

        state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        erase_all(&mut state, "alice", 1);
        advance_and_sweep(&mut state, 2 * DAY_S);
        assert_eq!(count_rows_containing(&state, "alice"), [].into());
        assert_eq!(keys_of_kind(&state, "subject_index"), [].into());
    }
}

/// Replaces the state with one that is restored from its backup.
fn restore(state: &mut State, keep: bool) {
    let mut backup_summary = BackupSummary::default();
    let mut tables = MemTables::new();
    for (key, value) in state.tables.rows() {
        let Some(value) = backup::strip(key, value).unwrap() else { continue };
        backup_summary.add(key, &value).unwrap();
        tables.put(key.to_vec(), value.to_vec());
    }

    let meta = state.machine.meta().clone();
    let base = meta.base + 1;
    let now = state.now;
    let cluster = ClusterId([1; 16]);
    let release = String::new();
    let header = BackupHeader {
        cluster,
        node: 1,
        meta,
        made_at: now,
        rows: backup_summary.rows,
        release,
        members: Vec::new(),
    };

    let keep = keep.then(acme).into_iter().collect();
    let index = LogIndex(state.index);
    let plan = RestorePlan {
        base,
        index,
        now,
        proofs_until: now,
        keep,
        revokes_credentials: false,
        ends_outage: false,
    };
    let meta = backup::restore(&mut tables, &header, &backup_summary, &plan).unwrap();
    (state.machine, state.tables) = (Machine::restore(&meta), tables);
}

/// An event type, a subject index, and two random numbers that select ids and variants.
type RandomOperation = (u8, usize, u64, u64);

/// Applies one randomly generated operation to `state`. Refusals are ignored, because many random
/// operations are invalid in the current state.
fn apply_event(state: &mut State, (event_type, subject_number, id_seed, flags): RandomOperation) {
    let name = ["alice", "alice", "bobby", "carol"][subject_number];
    let session_id = |nth: u64| SessionId::new(&format!("sid-{}", nth % 4)).unwrap();
    let family_id = |nth: u64| FamilyId(number(nth % 6));
    let has_bit = |bit: u64| flags >> bit & 1 == 1;
    let lifetime = has_bit(4).then_some(DurationMs::from_secs(3_600));
    let kind = RecordKind::new("code").unwrap();
    let key = KeyDigest(number(id_seed % 8));
    let redis_key = format!("k{}", id_seed % 4);
    let second_key = format!("k{}", flags % 4);

    let operation = match event_type {
        0..3 => Operation::CreateSession(Box::new(CreateSession {
            session: session_id(id_seed),
            subject: subject(name),
            device: None,
            attributes: Vec::new(),
            payload: Bytes::new(),
            lifetime,
            idle: None,
            authenticated_at: None,
            proof: None,
        })),
        3..7 => family(|new| {
            let scope = if has_bit(0) { CapScope::Subject } else { CapScope::SubjectClient };
            (new.family, new.subject, new.lifetime) = (family_id(id_seed), subject(name), lifetime);
            new.cap = has_bit(1).then_some(FamilyCap { max: 2, scope, policy: CapPolicy::Deny });
            new.session = (has_bit(2) && has_bit(3)).then(|| session_id(flags >> 5));
        }),
        7..14 => {
            let roots = RecordRoots {
                subject: has_bit(0).then(|| subject(name)),
                session: has_bit(1).then(|| session_id(flags >> 3)),
                family: has_bit(2).then(|| family_id(flags >> 5)),
                ..RecordRoots::default()
            };
            record(id_seed % 8, "value", roots)
        }
        14 => Operation::DeleteRecord(DeleteRecord {
            kind,
            key,
            version: None,
            created: None,
            reused_from: None,
        }),
        15..18 => {
            let line = format!("SET {redis_key} v EX {}", if has_bit(0) { 100 } else { 9_000_000 });
            redis_operation(&line, &redis_key, (has_bit(1) || has_bit(2)).then_some(name))
        }
        18 => redis_operation(&format!("RENAME {redis_key} {second_key}"), "", None),
        19 if has_bit(0) => redis_operation("FLUSHDB", "", None),
        19 => redis_operation(&format!("DEL {redis_key}"), "", None),
        20 => {
            let client = has_bit(0).then(|| ClientId::new("web").unwrap());
            let matching = Criteria { subject: Some(subject(name)), client, ..Criteria::default() };
            Operation::RevokeWhere(Box::new(RevokeWhere { matching, ..RevokeWhere::default() }))
        }
        21 => Operation::RequireReauthentication(RequireReauthentication {
            subject: subject(name),
            reason: None,
        }),
        22 => match Suspendable::Subject(subject(name)) {
            what if has_bit(0) && has_bit(1) => Operation::Suspend(Suspend { what, reason: None }),
            what => Operation::Resume(Resume { what }),
        },
        23 => Operation::RevokeFamily(RevokeFamily {
            family: family_id(id_seed),
            reason: None,
            reused_from: None,
        }),
        24 => track_access_token(name),
        25 => return revoke_by_address(state, name),
        26 => return erase_all(state, name, 1_000),
        27 => {
            return advance_and_sweep(
                state,
                [4_000, 2 * DAY_S, 40 * DAY_S, 500 * DAY_S][id_seed as usize % 4],
            );
        }
        28 => {
            // Move the clock two days ahead. The next match arm, event type 29, sets the clock
            // back.
            state.now = state.now.plus(DurationMs::from_secs(2 * DAY_S));
            Operation::DigestAt
        }
        29 => {
            if state.execute(Operation::SetClockBack(SetClockBack { to: T0 })).is_ok() {
                state.now = state.machine.meta().clock;
            }
            return;
        }
        30 => return restore(state, has_bit(0)),
        _ => Operation::Sweep(Sweep { rows_max: 1 + flags as u32 }),
    };
    let _ = state.execute(operation);
}

proptest! {
    #![proptest_config(crate::properties::config())]

    /// Raises the cluster's level, which enables the subject index, at a random point in a random
    /// sequence of operations. Afterwards, an export and an erasure must find the same rows as the
    /// full table scan of release 0.2.0. The subject index must also equal an index that is rebuilt
    /// from scratch.
    #[test]
    fn subject_index_matches_a_full_scan(
        events in prop::collection::vec((0_u8..34, 0_usize..4, 0_u64..24, 0_u64..256), 20..120),
        raised in 0_usize..100,
        others in prop_oneof![3 => Just(0), 1 => 300_u64..1_100],
        rows_max in prop_oneof![Just(1), Just(3), Just(1_000)],
    ) {
        let mut state = state_at(UNINDEXED_LEVEL);
        create_unrelated_families(&mut state, "acme", others);
        for (event_index, event) in events.into_iter().enumerate() {
            if event_index == raised {
                state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
            }
            apply_event(&mut state, event);
        }

        complete_index(&mut state);
        // Resume Alice in case she is suspended. Only the erasure of release 0.2.0 removes a
        // suspension, so the two states compared below would otherwise differ.
        resume(&mut state, "alice");

        let mut unindexed_state = without_index(&state);
        let exported_rows = counted_export(&mut state, rows_max as usize).0;
        prop_assert_eq!(exported_rows, counted_export(&mut unindexed_state, 1_000).0);

        erase_all(&mut state, "alice", rows_max);
        erase_all(&mut unindexed_state, "alice", 1_000);
        let differing_rows: Vec<_> = all_rows(&without_index(&state))
            .symmetric_difference(&all_rows(&unindexed_state))
            .map(|(key, value)| inspect::json(key, value))
            .collect();
        prop_assert_eq!(differing_rows, Vec::<String>::new());
        prop_assert_eq!(world::digest(&state.tables), state.machine.meta().rows);

        let mut rebuilt_state = without_index(&state);
        complete_index(&mut rebuilt_state);
        complete_index(&mut state);
        prop_assert_eq!(
            keys_of_kind(&state, "subject_index"),
            keys_of_kind(&rebuilt_state, "subject_index")
        );
    }
}

fn all_rows(state: &State) -> BTreeSet<(Bytes, Bytes)> {
    state.tables.rows().map(|(key, value)| (key.clone(), value.clone())).collect()
}

#[test]
fn subject_index_and_cursor_encodings_are_stable() {
    let mut state = state_at(UNINDEXED_LEVEL);
    create_unrelated_families(&mut state, "acme", 400);
    state.execute(Operation::RaiseLevel(Level::OF_SUBJECT_INDEX)).unwrap();
    create_indexed_data(&mut state, "alice", 1);

    let index_rows =
        state.tables.rows().filter(|(key, _)| inspect::kind_name(key).starts_with("subject_"));
    let mut lines: Vec<_> =
        index_rows.map(|(key, row)| (hex::encode(key), hex::encode(row))).collect();

    let mut cursor = erase_step(&mut state, "alice", None, 1_000);
    let mut cursors = Vec::new();
    while let Some(next) = cursor {
        cursors.push(hex::encode(&codec::encode(&next)));
        cursor = erase_step(&mut state, "alice", Some(next), 1);
    }

    lines.extend(
        cursors.into_iter().enumerate().map(|(nth, encoded)| (format!("place {nth}"), encoded)),
    );
    golden("subject-index-1.txt", &lines);
}
