//! Tests that an erasure or export reads only the subject's rows, and finds the same rows as a full
//! scan.

use std::cell::Cell;
use std::collections::BTreeSet;

use bytes::Bytes;
use jeton_core::access::AccessClaims;
use jeton_core::backup::{self, Header, Plan, Survey};
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::issuer::{Hidden, Issuer, SigningKey};
use jeton_core::level::Level;
use jeton_core::machine::Machine;
use jeton_core::personal_data::{SubjectCursor, SubjectRow, page};
use jeton_core::reply::*;
use jeton_core::tables::{MemTables, ReadTables, Tables, TablesError};
use jeton_core::text::hex;
use jeton_core::{codec, inspect};
use proptest::prelude::*;

use crate::erasure::{erase, erase_all, life, record, resume, subject, traces, wait};
use crate::fixture::{self, State, T0, acme, family, number};
use crate::golden::golden;
use crate::story::redis::parse;
use crate::world::{self, Answers};

/// The level of release 0.2.0, which has no index by subject.
const UNINDEXED: Level = Level::OF_LASTING_REVOCATIONS;
const DAY_S: u64 = 86_400;

/// Returns a state at `level` with an issuer, so that access tokens can be tracked.
fn state_at(level: Level) -> State {
    let mut state = State::new();
    state.ask(Operation::RaiseLevel(level)).unwrap();
    let private = Hidden(vec![165; 3]);
    let signs_from = T0;
    let key = SigningKey { id: "k1".into(), private, signs_from, ends_at: None };
    let url = "https://id.example".into();
    let endpoints = "https://jeton.example".into();
    let issuer = Some(Issuer { url, endpoints, keys: vec![key] });
    let set = SetIssuer { tenant: acme(), issuer, version: 0 };
    state.ask(Operation::SetIssuer(Box::new(set))).unwrap();
    state
}

/// Builds a Redis command that assigns the key `name` to `owner`.
fn redis(line: &str, name: &str, owner: Option<&str>) -> Operation {
    let steps = vec![parse(line, 0).0.unwrap()];
    let owners = owner.map(|owner| (Bytes::from(name.to_owned()), subject(owner)));
    let owners = owners.into_iter().collect();
    let run = RunKeys { steps, owners, ..RunKeys::default() };
    Operation::RunKeys(Box::new(run))
}

fn track(name: &str) -> Operation {
    let claims = AccessClaims { subject: Some(subject(name)), ..AccessClaims::default() };
    Operation::TrackAccessToken(Box::new(TrackAccessToken { claims, expires_at: None }))
}

/// Revokes a subject's logins from some addresses, and sweeps that predicate.
fn revoke_by_address(state: &mut State, name: &str) {
    let ip = Some("10.0.0.0/8".parse().unwrap());
    let matching = Criteria { subject: Some(subject(name)), ip, ..Criteria::default() };
    let revoke = RevokeWhere { matching, ..RevokeWhere::default() };
    state.ask(Operation::RevokeWhere(Box::new(revoke))).unwrap();
    let revocation = state.machine.meta().position;
    let sweep = SweepRevocation { tenant: acme(), revocation, rows_max: 1_000 };
    state.ask(Operation::SweepRevocation(sweep)).unwrap();
}

/// Creates rows of every indexed kind, except for a family that was removed from the family
/// indexes.
fn full_life(state: &mut State, name: &str, first: u64) {
    let key = format!("session:{name}");
    state.ask(redis(&format!("SET {key} v EX 1000"), &key, Some(name))).unwrap();
    state.ask(track(name)).unwrap();
    revoke_by_address(state, name);
    life(state, name, first);
}

/// Counts of table reads, writes and bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
struct Work {
    reads: usize,
    writes: usize,
    bytes: usize,
}

struct CountedTables<'a> {
    tables: &'a mut MemTables,
    work: Cell<Work>,
}

impl<'a> CountedTables<'a> {
    fn new(tables: &'a mut MemTables) -> Self {
        Self { tables, work: Cell::default() }
    }

    fn count(&self, reads: usize, writes: usize, bytes: usize) {
        self.work.update(|work| Work {
            reads: work.reads + reads,
            writes: work.writes + writes,
            bytes: work.bytes + bytes,
        });
    }
}

impl ReadTables for CountedTables<'_> {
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

impl Tables for CountedTables<'_> {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.count_write(&key, value.len());
        self.tables.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.count_write(key, 0);
        self.tables.delete(key);
    }
}

impl CountedTables<'_> {
    /// Debug builds read each row again before they write it. Those bytes don't count.
    fn count_write(&self, key: &[u8], bytes: usize) {
        self.count(0, 1, bytes);
        let old = self.tables.get(key).unwrap().filter(|_| cfg!(debug_assertions));
        let again = old.map_or(0, |old| old.len());
        self.work.update(|work| Work { bytes: work.bytes - again, ..work });
    }
}

/// Applies one entry, and counts its work.
fn counted(state: &mut State, operation: Operation) -> (Done, Work) {
    let commands = vec![state.command("acme", operation, DurationMs(0))];
    let entry = Entry { stamp: state.now, lease_advance: DurationMs(0), commands };
    let mut tables = CountedTables::new(&mut state.tables);
    let mut answers = Answers::default();
    state.index += 1;
    state.machine.apply(&mut tables, LogIndex(state.index), &entry, &mut answers).unwrap();
    (answers.replies.remove(0).outcome.unwrap(), tables.work.get())
}

/// Erases alice. Returns the work of each entry.
fn counted_erasure(state: &mut State) -> Vec<Work> {
    let mut place = None;
    let mut steps = Vec::new();
    loop {
        let subject = subject("alice");
        let step = EraseSubject { tenant: acme(), subject, place, rows_max: 1_000 };
        let (done, work) = counted(state, Operation::EraseSubject(Box::new(step)));
        steps.push(work);
        match done {
            Done::SubjectErased { next: None, .. } => return steps,
            Done::SubjectErased { next, .. } => place = next,
            other => panic!("{other:?}"),
        }
    }
}

/// Exports alice. Returns her rows in the order of their keys, and the work of each page.
fn counted_export(state: &mut State, rows_max: usize) -> (Vec<SubjectRow>, Vec<Work>) {
    let mut place = None;
    let mut all = Vec::new();
    let mut pages = Vec::new();
    loop {
        let tables = CountedTables::new(&mut state.tables);
        let (rows, next) =
            page(&tables, &acme(), &subject("alice"), place.as_ref(), rows_max).unwrap();
        all.extend(rows);
        pages.push(tables.work.get());
        let Some(next) = next else { break };
        place = Some(codec::decode::<SubjectCursor>(&codec::encode(&next), 2_048).unwrap());
    }
    all.sort();
    (all, pages)
}

fn keys_of(state: &State, kind: &str) -> BTreeSet<Bytes> {
    let keys = state.tables.rows().map(|(key, _)| key.clone());
    keys.filter(|key| inspect::kind_name(key) == kind).collect()
}

fn is_backfilling(state: &State) -> bool {
    !keys_of(state, "subject_backfill").is_empty()
}

/// Returns a copy of the state without the subject index, as release 0.2.0 would store it.
fn without_index(state: &State) -> State {
    let mut tables = MemTables::new();
    let backfill = keys_of(state, "expiry").into_iter();
    let backfill: Vec<_> = backfill.filter(|key| inspect::tenant_of(key).is_none()).collect();
    for (key, value) in state.tables.rows().filter(|(key, _)| !backfill.contains(key)) {
        match inspect::kind_name(key) {
            "subject_index" | "subject_backfill" | "redis_ended" => {}
            "expiry" if inspect::json(key, value).contains("redis_ended") => {}
            "level" => tables.put(key.to_vec(), codec::encode(&UNINDEXED)),
            _ => tables.put(key.to_vec(), value.to_vec()),
        }
    }
    State { machine: Machine::restore(state.machine.meta()), tables, ..*state }
}

/// Completes the index, by erasing a subject that has no rows.
fn complete_index(state: &mut State) {
    state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    erase_all(state, "zelda", 1_000);
}

/// Creates families of another subject. With enough of them, the backfill takes several steps.
fn crowd(state: &mut State, tenant: &str, families: u64) {
    for nth in 0..families {
        let login = family(|new| {
            (new.family, new.subject) = (FamilyId(number(1 << 32 | nth)), subject("crowd"));
        });
        state.ask_as(tenant, login, DurationMs(0)).unwrap();
    }
}

#[test]
fn the_work_for_a_subject_does_not_depend_on_the_rows_of_others() {
    let work = |others: u64| {
        let mut state = state_at(Level::KNOWN);
        full_life(&mut state, "alice", 1);
        state.ask_as("other", fixture::tenant(), DurationMs(0)).unwrap();
        crowd(&mut state, "other", 10 * others);
        (1..=others).for_each(|nth| full_life(&mut state, &format!("user-{nth}"), 10 * nth));
        let rows = |steps: Vec<Work>| -> Vec<_> {
            steps.iter().map(|work| (work.reads, work.writes)).collect()
        };
        let old = counted_erasure(&mut without_index(&state));
        let export = counted_export(&mut state, 64).1;
        let erasure = counted_erasure(&mut state);
        (rows(export), rows(erasure), old.len())
    };
    let few = work(1);
    let many = work(200);
    assert_eq!((&few.0, &few.1), (&many.0, &many.1));
    assert_eq!(many.1.len(), 1, "one entry is enough");
    assert!(many.2 > few.2, "without the index, others count");
}

#[test]
fn rotations_new_families_and_rewritten_sessions_cost_the_same_as_without_the_index() {
    let work = |level| {
        let mut state = state_at(level);
        state.ask(family(|new| new.family = FamilyId(number(1)))).unwrap();
        let session = || redis("SET s v EX 1000", "s", Some("alice"));
        state.ask(session()).unwrap();
        let (Done::FamilyCreated(created), creation) = counted(&mut state, family(|_| {})) else {
            panic!("no family was created");
        };
        let Rotated { family, generation, kid, .. } = created.first;
        let token =
            PresentedToken { family, generation, kid: kid.unwrap(), digest: SecretDigest([0; 16]) };
        let rotate = Rotate {
            token: token.into(),
            successor: SecretDigest([1; 16]),
            seal: Bytes::from_static(b"seal"),
            losers: Losers::Replay,
            client: ClientId::new("web").unwrap(),
            binding: Binding::default(),
            origin: Origin::default(),
        };
        let rotation = counted(&mut state, Operation::Rotate(Box::new(rotate))).1;
        [creation, rotation, counted(&mut state, session()).1].map(|it| (it.reads, it.writes))
    };
    let mut expected = work(UNINDEXED);
    // One extra read is unrelated to the index: it checks whether a replayed code denied the
    // family.
    expected[0].0 += 1;
    assert_eq!(work(Level::KNOWN), expected);
}

#[test]
fn no_step_reads_and_writes_more_than_two_mebibytes() {
    let mut state = state_at(UNINDEXED);
    let large = "x".repeat(256 * 1024);
    for (nth, name) in (0..60).zip(["alice", "bobby", "bobby"].into_iter().cycle()) {
        let id = FamilyId(number(nth));
        let login = family(|new| {
            (new.family, new.subject) = (id, subject(name));
            new.payload = Bytes::from(vec![0; 64 * 1024]);
        });
        state.ask(login).unwrap();
        let roots = RecordRoots { family: Some(id), ..RecordRoots::default() };
        state.ask(record(nth, &large, roots)).unwrap();
        state.ask(redis(&format!("SET k{nth} {large}"), &format!("k{nth}"), Some(name))).unwrap();
    }
    let (unindexed, mut steps) = counted_export(&mut state, 1_000);
    steps.push(counted(&mut state, Operation::RaiseLevel(Level::KNOWN)).1);
    while is_backfilling(&state) {
        steps.push(counted(&mut state, Operation::Sweep(Sweep { rows_max: 1_000 })).1);
    }
    let (indexed, pages) = counted_export(&mut state, 1_000);
    assert!(indexed.len() == 60 && indexed == unindexed);
    steps.extend(pages.into_iter().chain(counted_erasure(&mut state)));
    assert!(steps.iter().all(|work| work.bytes <= 2 << 20), "{steps:?}");
    assert_eq!(keys_of(&state, "record").len() + keys_of(&state, "redis_key").len(), 80);
}

#[test]
fn an_erasure_may_be_at_any_step_when_the_level_rises() {
    let mut before = state_at(UNINDEXED);
    crowd(&mut before, "acme", 400);
    full_life(&mut before, "alice", 1);
    full_life(&mut before, "bobby", 100);
    let mut whole = without_index(&before);
    let steps = counted_erasure(&mut whole).len();
    for taken in 1..steps {
        let mut state = without_index(&before);
        let mut place = None;
        (0..taken).for_each(|_| place = erase(&mut state, "alice", place.take(), 1_000));
        state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        assert!(is_backfilling(&state));
        while place.is_some() {
            place = erase(&mut state, "alice", place, 1_000);
        }
        assert_eq!(traces(&state, "alice"), traces(&whole, "alice"), "after {taken} steps");
        assert_eq!(traces(&without_index(&state), "bobby"), traces(&whole, "bobby"));
    }
}

#[test]
fn an_export_that_began_before_the_index_was_complete_returns_each_row_once() {
    let mut state = state_at(UNINDEXED);
    full_life(&mut state, "alice", 1);
    let whole = counted_export(&mut state, 64).0;
    let next = |state: &State, place: Option<&SubjectCursor>| {
        page(&state.tables, &acme(), &subject("alice"), place, 8).unwrap()
    };
    let (mut all, mut place) = next(&state, None);
    state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    while place.is_some() {
        let (rows, more) = next(&state, place.as_ref());
        all.extend(rows);
        place = more;
    }
    all.sort();
    assert_eq!(all, whole);
}

#[test]
fn a_family_that_has_left_its_indexes_is_erased_with_its_records() {
    for level in [UNINDEXED, Level::KNOWN] {
        let mut state = state_at(level);
        state.ask(family(|_| {})).unwrap();
        let id = FamilyId([0xfa; 16]);
        let roots = RecordRoots { family: Some(id), ..RecordRoots::default() };
        state.ask(record(1, "of alice", roots)).unwrap();
        state.ask(Operation::RevokeFamily(RevokeFamily { family: id, reason: None })).unwrap();
        wait(&mut state, 2 * DAY_S);
        assert_eq!(traces(&state, "alice"), [("family", 1), ("record", 1)].into());
        state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        erase_all(&mut state, "alice", 1);
        wait(&mut state, 2 * DAY_S);
        assert_eq!(traces(&state, "alice"), [].into());
        assert_eq!(keys_of(&state, "subject_index"), [].into());
    }
}

/// Replaces the state with one that is restored from its backup.
fn restore(state: &mut State, keep: bool) {
    let mut survey = Survey::default();
    let mut tables = MemTables::new();
    for (key, value) in state.tables.rows() {
        let Some(value) = backup::strip(key, value).unwrap() else { continue };
        survey.add(key, &value).unwrap();
        tables.put(key.to_vec(), value.to_vec());
    }
    let meta = state.machine.meta().clone();
    let base = meta.base + 1;
    let now = state.now;
    let cluster = ClusterId([1; 16]);
    let release = String::new();
    let header = Header { cluster, node: 1, meta, made_at: now, rows: survey.rows, release };
    let keep = keep.then(acme).into_iter().collect();
    let index = LogIndex(state.index);
    let plan = Plan { base, index, now, proofs_until: now, keep, ends_credentials: false };
    let meta = backup::restore(&mut tables, &header, &survey, &plan).unwrap();
    (state.machine, state.tables) = (Machine::restore(&meta), tables);
}

/// An event type, a subject index, and two random numbers that select ids and variants.
type Event = (u8, usize, u64, u64);

/// Applies a random event. Refusals are expected and ignored.
fn happen(state: &mut State, (what, who, one, other): Event) {
    let name = ["alice", "alice", "bobby", "carol"][who];
    let sid = |nth: u64| SessionId::new(&format!("sid-{}", nth % 4)).unwrap();
    let fid = |nth: u64| FamilyId(number(nth % 6));
    let has = |bit: u64| other >> bit & 1 == 1;
    let lifetime = has(4).then_some(DurationMs::from_secs(3_600));
    let kind = RecordKind::new("code").unwrap();
    let key = KeyDigest(number(one % 8));
    let redis_key = format!("k{}", one % 4);
    let second_key = format!("k{}", other % 4);
    let operation = match what {
        0..3 => Operation::CreateSession(Box::new(CreateSession {
            session: sid(one),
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
            let scope = if has(0) { CapScope::Subject } else { CapScope::SubjectClient };
            (new.family, new.subject, new.lifetime) = (fid(one), subject(name), lifetime);
            new.cap = has(1).then_some(FamilyCap { max: 2, scope, policy: CapPolicy::Deny });
            new.session = (has(2) && has(3)).then(|| sid(other >> 5));
        }),
        7..14 => {
            let roots = RecordRoots {
                subject: has(0).then(|| subject(name)),
                session: has(1).then(|| sid(other >> 3)),
                family: has(2).then(|| fid(other >> 5)),
                ..RecordRoots::default()
            };
            record(one % 8, "value", roots)
        }
        14 => Operation::DeleteRecord(DeleteRecord { kind, key, version: None, created: None }),
        15..18 => {
            let line = format!("SET {redis_key} v EX {}", if has(0) { 100 } else { 9_000_000 });
            redis(&line, &redis_key, (has(1) || has(2)).then_some(name))
        }
        18 => redis(&format!("RENAME {redis_key} {second_key}"), "", None),
        19 if has(0) => redis("FLUSHDB", "", None),
        19 => redis(&format!("DEL {redis_key}"), "", None),
        20 => {
            let client = has(0).then(|| ClientId::new("web").unwrap());
            let matching = Criteria { subject: Some(subject(name)), client, ..Criteria::default() };
            Operation::RevokeWhere(Box::new(RevokeWhere { matching, ..RevokeWhere::default() }))
        }
        21 => Operation::RequireReauthentication(RequireReauthentication {
            subject: subject(name),
            reason: None,
        }),
        22 => match Suspendable::Subject(subject(name)) {
            what if has(0) && has(1) => Operation::Suspend(Suspend { what, reason: None }),
            what => Operation::Resume(Resume { what }),
        },
        23 => Operation::RevokeFamily(RevokeFamily { family: fid(one), reason: None }),
        24 => track(name),
        25 => return revoke_by_address(state, name),
        26 => return erase_all(state, name, 1_000),
        27 => return wait(state, [4_000, 2 * DAY_S, 40 * DAY_S, 500 * DAY_S][one as usize % 4]),
        28 => {
            state.now = state.now.plus(DurationMs::from_secs(2 * DAY_S));
            Operation::DigestAt
        }
        29 => {
            if state.ask(Operation::SetClockBack(SetClockBack { to: T0 })).is_ok() {
                state.now = state.machine.meta().clock;
            }
            return;
        }
        30 => return restore(state, has(0)),
        _ => Operation::Sweep(Sweep { rows_max: 1 + other as u32 }),
    };
    let _ = state.ask(operation);
}

proptest! {
    #![proptest_config(crate::properties::config())]

    /// The level is raised at a random point. Afterwards, the index equals a freshly backfilled
    /// one, and finds the same rows as the full scan of release 0.2.0.
    #[test]
    fn the_index_finds_what_a_search_of_all_rows_finds(
        events in prop::collection::vec((0_u8..34, 0_usize..4, 0_u64..24, 0_u64..256), 20..120),
        raised in 0_usize..100,
        others in prop_oneof![3 => Just(0), 1 => 300_u64..1_100],
        rows_max in prop_oneof![Just(1), Just(3), Just(1_000)],
    ) {
        let mut state = state_at(UNINDEXED);
        crowd(&mut state, "acme", others);
        for (at, event) in events.into_iter().enumerate() {
            if at == raised {
                state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
            }
            happen(&mut state, event);
        }
        complete_index(&mut state);
        // Release 0.2.0 would erase a suspension, too.
        resume(&mut state, "alice");
        let mut searched = without_index(&state);
        let exported = counted_export(&mut state, rows_max as usize).0;
        prop_assert_eq!(exported, counted_export(&mut searched, 1_000).0);

        erase_all(&mut state, "alice", rows_max);
        erase_all(&mut searched, "alice", 1_000);
        let differing: Vec<_> = all_rows(&without_index(&state))
            .symmetric_difference(&all_rows(&searched))
            .map(|(key, value)| inspect::json(key, value))
            .collect();
        prop_assert_eq!(differing, Vec::<String>::new());
        prop_assert_eq!(world::digest(&state.tables), state.machine.meta().rows);

        let mut rebuilt = without_index(&state);
        complete_index(&mut rebuilt);
        complete_index(&mut state);
        prop_assert_eq!(keys_of(&state, "subject_index"), keys_of(&rebuilt, "subject_index"));
    }
}

fn all_rows(state: &State) -> BTreeSet<(Bytes, Bytes)> {
    state.tables.rows().map(|(key, value)| (key.clone(), value.clone())).collect()
}

#[test]
fn the_index_and_its_places_keep_their_bytes() {
    let mut state = state_at(UNINDEXED);
    crowd(&mut state, "acme", 400);
    state.ask(Operation::RaiseLevel(Level::OF_SUBJECT_INDEX)).unwrap();
    full_life(&mut state, "alice", 1);
    let ours =
        state.tables.rows().filter(|(key, _)| inspect::kind_name(key).starts_with("subject_"));
    let mut lines: Vec<_> = ours.map(|(key, row)| (hex::encode(key), hex::encode(row))).collect();
    let mut place = erase(&mut state, "alice", None, 1_000);
    let mut places = Vec::new();
    while let Some(next) = place {
        places.push(hex::encode(&codec::encode(&next)));
        place = erase(&mut state, "alice", Some(next), 1);
    }
    lines.extend(places.into_iter().enumerate().map(|(nth, it)| (format!("place {nth}"), it)));
    golden("subject-index-1.txt", &lines);
}
