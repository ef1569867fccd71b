//! Compares the incremental counts of active logins with a full table scan.

use std::collections::BTreeMap;

use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::read::login_counter::LoginCounter;
use jeton_core::tables::{MemTables, ReadTables as _};
use jeton_core::text::hex;
use jeton_core::{inspect, read};
use serde_json::Value;

use crate::fixture::{State, acme, family, number};

/// Feeds the writes of a test to a `LoginCounter`, and compares its counts with a full scan.
#[derive(Default)]
pub struct LoginCountChecker {
    counter: LoginCounter,
    /// The rows at the previous check, from which the writes since then are derived.
    previous_tables: MemTables,
    check_count: usize,
}

/// Family counts by tenant and client. Sessions are counted under an empty client name.
type LoginCounts = BTreeMap<(String, String), u64>;

impl LoginCountChecker {
    /// Notifies the `LoginCounter` of the rows written since the previous call. If the counter then
    /// has no unprocessed rows left, compares its counts with a full table scan.
    pub fn update_and_check(&mut self, tables: &MemTables, now: UnixMs) {
        self.record_writes(tables);
        self.check_count += 1;

        // On every third call, let the counter process only one row. This tests writes that arrive
        // while the counter still has a backlog.
        let rows_max = if self.check_count.is_multiple_of(3) { 1 } else { 10_000 };
        if self.counter.catch_up(tables, now, rows_max).unwrap() {
            assert_eq!(incremental_counts(&mut self.counter, now), full_scan_counts(tables, now));
        }
    }

    fn record_writes(&mut self, tables: &MemTables) {
        // Compare the old and new rows in both directions, to detect deletions as well.
        for (source, other) in [(tables, &self.previous_tables), (&self.previous_tables, tables)] {
            for (key, value) in source.rows() {
                if LoginCounter::write_hint(key, None).is_some()
                    && other.get(key).unwrap().as_ref() != Some(value)
                {
                    let update = LoginCounter::write_hint(key, tables.get(key).unwrap().as_deref());
                    self.counter.record_write(key, update.unwrap());
                }
            }
        }
        self.previous_tables = tables.clone();
    }

    /// Compares the counts with those of a counter rebuilt from scratch.
    pub fn check_against_rebuild(&mut self, tables: &MemTables, now: UnixMs) {
        while !self.counter.catch_up(tables, now, 3).unwrap() {}

        let mut rebuilt_counter = LoginCounter::default();
        rebuilt_counter.restart(tables).unwrap();
        while !rebuilt_counter.catch_up(tables, now, 2).unwrap() {}

        let position = Position(7);
        assert_eq!(rebuilt_counter.count(now, position), self.counter.count(now, position));
        assert_eq!(incremental_counts(&mut rebuilt_counter, now), full_scan_counts(tables, now));
    }
}

fn incremental_counts(counter: &mut LoginCounter, now: UnixMs) -> LoginCounts {
    let mut counts = LoginCounts::new();
    for (tenant, logins) in counter.count(now, Position(1)) {
        let total: u64 = logins.clients.iter().map(|(_, count)| count).sum();
        assert_eq!(logins.families, total);
        let clients = logins.clients.iter().map(|(client, count)| (client.to_string(), *count));
        for (client, count) in clients.chain([(String::new(), logins.sessions)]) {
            counts.insert((tenant.to_string(), client), count);
        }
    }

    counts.retain(|_, count| *count > 0);
    counts
}

/// Counts the active logins by reading every family and session.
fn full_scan_counts(tables: &MemTables, now: UnixMs) -> LoginCounts {
    let mut counts = LoginCounts::new();

    // Round down to whole seconds, which is the counter's resolution.
    let now = UnixMs(now.0 / 1_000 * 1_000);
    for (key, value) in tables.rows() {
        let row: Value = serde_json::from_str(&inspect::json(key, value)).unwrap();
        let read_field = |name: &str| row[name].as_str().unwrap_or_default().to_owned();
        let Ok(tenant) = TenantId::new(&read_field("tenant")) else { continue };

        let client = match &*read_field("kind") {
            "family" => {
                let family = FamilyId(hex::decode_array(&read_field("family")).unwrap());
                let view = read::family(tables, now, &tenant, family);
                view.ok().filter(|view| view.dead.is_none()).map(|view| view.client.to_string())
            }
            "session" => {
                let session = SessionId::new(&read_field("session")).unwrap();
                let view = read::session(tables, now, &tenant, &session);
                view.ok().filter(|view| view.dead.is_none()).map(|_| String::new())
            }
            _ => None,
        };

        if let Some(client) = client {
            *counts.entry((tenant.to_string(), client)).or_default() += 1;
        }
    }
    counts
}

fn subject(name: &str) -> SubjectId {
    SubjectId::new(name).unwrap()
}

fn login(state: &mut State, id: u64, change: impl FnOnce(&mut CreateFamily)) {
    let outcome = state.execute(family(|new| {
        (new.family, new.digest) = (FamilyId(number(id)), SecretDigest(number(id)));
        change(new);
    }));
    assert!(outcome.is_ok(), "{outcome:?}");
}

/// Covers cases that the random histories lack: exchanged tokens, grants and suspended clients.
#[test]
fn login_counts_drop_exchanged_families_when_their_parent_is_suspended_or_revoked() {
    let mut state = State::new();
    let mut checker = LoginCountChecker::default();
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();

    let active_families = |checker: &mut LoginCountChecker, state: &State| {
        checker.update_and_check(&state.tables, state.now);
        while !checker.counter.catch_up(&state.tables, state.now, 5).unwrap() {}
        assert_eq!(
            incremental_counts(&mut checker.counter, state.now),
            full_scan_counts(&state.tables, state.now)
        );
        checker.counter.count(state.now, Position(1))[&acme()].families
    };

    // Families 1 to 3 are a chain of token exchanges by Alice. Family 4 belongs to Bob.
    login(&mut state, 1, |_| {});
    login(&mut state, 2, |new| new.parent = Some(FamilyId(number(1))));
    login(&mut state, 3, |new| new.parent = Some(FamilyId(number(2))));
    login(&mut state, 4, |new| new.subject = subject("bob"));
    assert_eq!(active_families(&mut checker, &state), 4);

    // Suspending the first family also suspends its descendants.
    let what = Suspendable::Family(FamilyId(number(1)));
    state.execute(Operation::Suspend(Suspend { what: what.clone(), reason: None })).unwrap();
    assert_eq!(active_families(&mut checker, &state), 1, "only bob's family should be active");
    state.execute(Operation::Resume(Resume { what })).unwrap();
    assert_eq!(active_families(&mut checker, &state), 4);

    // All four families belong to the client `web`.
    let what = Suspendable::Client(ClientId::new("web").unwrap());
    state.execute(Operation::Suspend(Suspend { what: what.clone(), reason: None })).unwrap();
    assert_eq!(active_families(&mut checker, &state), 0);
    state.execute(Operation::Resume(Resume { what })).unwrap();
    assert_eq!(active_families(&mut checker, &state), 4);

    let matching = Criteria { subject: Some(subject("alice")), ..Criteria::default() };
    let revocation = RevokeWhere { matching, ..RevokeWhere::default() };
    state.execute(Operation::RevokeWhere(Box::new(revocation))).unwrap();
    assert_eq!(active_families(&mut checker, &state), 1);

    // After 401 days, Bob's family has expired. An expiry writes no row, so the counter must detect
    // it from the time alone.
    state.now = state.now.plus(DurationMs(401 * 86_400_000));
    assert_eq!(active_families(&mut checker, &state), 0, "expired families must not count");
    checker.check_against_rebuild(&state.tables, state.now);
}

fn put_record(state: &mut State, kind: &str, id: u64, change: impl FnOnce(&mut PutRecord)) {
    let mut put = PutRecord {
        kind: RecordKind::new(kind).unwrap(),
        key: KeyDigest(number(id)),
        when: PutCondition::Always,
        value: "v".into(),
        lifetime: Some(DurationMs::from_secs(60)),
        index: Vec::new(),
        roots: RecordRoots::default(),
        family: None,
        preconditions: Vec::new(),
        authenticated_at: None,
        ends_at: None,
        idle: None,
        made_from: None,
        created: None,
        login: Some(RecordLogin::default()),
    };
    change(&mut put);
    state.execute(put.into()).unwrap();
}

#[test]
fn login_records_are_counted_with_and_without_an_owner() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    let mut checker = LoginCountChecker::default();
    let mut assert_counts = |state: &State, owned: u64, ownerless: u64| {
        checker.record_writes(&state.tables);
        let mut rebuilt = LoginCounter::default();
        rebuilt.restart(&state.tables).unwrap();
        for counter in [&mut checker.counter, &mut rebuilt] {
            while !counter.catch_up(&state.tables, state.now, 2).unwrap() {}
            assert_eq!(counter.count(state.now, Position(1))[&acme()].sessions, owned);
            let kinds = counter.count_ownerless(state.now).into_values().flatten();
            assert_eq!(kinds.map(|(_, count)| count).sum::<u64>(), ownerless);
        }
    };
    assert_counts(&state, 0, 0);

    let grant = GrantId::new("g").unwrap();
    put_record(&mut state, "web", 1, |put| put.roots.subject = Some(subject("alice")));
    put_record(&mut state, "web", 2, |put| put.roots.grant = Some(grant.clone()));
    put_record(&mut state, "web", 3, |put| put.login.as_mut().unwrap().anonymous = true);
    put_record(&mut state, "session", 4, |put| put.login = None);
    put_record(&mut state, "code", 5, |put| put.login = None);
    assert_counts(&state, 1, 2);

    put_record(&mut state, "session", 4, |put| put.roots.subject = Some(subject("bob")));
    state.execute(Operation::RevokeGrant(RevokeGrant { grant, reason: None })).unwrap();
    assert_counts(&state, 2, 0);

    for (what, remaining) in [(Suspendable::Subject(subject("bob")), 1), (Suspendable::Tenant, 0)] {
        state.execute(Suspend { what: what.clone(), reason: None }.into()).unwrap();
        assert_counts(&state, remaining, 0);
        state.execute(Resume { what }.into()).unwrap();
        assert_counts(&state, 2, 0);
    }

    put_record(&mut state, "web", 1, |put| put.login = None);
    assert_counts(&state, 1, 0);
    state.now = state.now.plus(DurationMs::from_secs(61));
    assert_counts(&state, 0, 0);
}
