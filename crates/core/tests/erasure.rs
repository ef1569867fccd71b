//! Tests the erasure of a subject. Only the kinds of rows listed here still contain the subject's
//! name afterwards, and only for a day.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::personal_data::{SubjectCursor, erased, page};
use jeton_core::reply::*;
use jeton_core::{codec, inspect};

use crate::fixture::{self, State, acme, family, number};

pub fn subject(name: &str) -> SubjectId {
    SubjectId::new(name).unwrap()
}

pub fn record(key: u64, value: &str, roots: RecordRoots) -> Operation {
    Operation::PutRecord(Box::new(PutRecord {
        kind: RecordKind::new("code").unwrap(),
        key: KeyDigest(number(key)),
        when: PutWhen::Always,
        value: Bytes::from(value.to_owned()),
        lifetime: Some(DurationMs::from_secs(3_000_000)),
        index: Vec::new(),
        roots,
        family: None,
        preconditions: Vec::new(),
        authenticated_at: None,
        ends_at: None,
        idle: None,
        made_from: None,
        created: None,
    }))
}

/// Creates every kind of personal data for a subject, and includes `name` in each.
pub fn life(state: &mut State, name: &str, first: u64) {
    let text = |what: &str| Arc::<str>::from(format!("{what} of {name}"));
    let client = || ClientId::new("web").unwrap();
    let session = SessionId::new(&format!("sid-{first}")).unwrap();
    let device = Some(DeviceId::new(&text("device")).unwrap());
    let cap = FamilyCap { max: 9, scope: CapScope::Subject, policy: CapPolicy::Deny };
    let attributes = vec![(Arc::from("mail"), text("mail"))];
    let login = |number: u64, session: Option<SessionId>| {
        family(|new| {
            new.family = FamilyId(fixture::number(number));
            (new.subject, new.device, new.cap) = (subject(name), device.clone(), Some(cap));
            (new.attributes, new.session) = (attributes.clone(), session);
            new.payload = Bytes::from(format!("payload of {name}"));
        })
    };
    let value = format!("value of {name}");
    let record = |key: u64, roots| record(first + key, &value, roots);
    let whose = Some(subject(name));
    let asked = [
        Operation::CreateSession(Box::new(CreateSession {
            session: session.clone(),
            subject: subject(name),
            device: device.clone(),
            attributes: attributes.clone(),
            payload: Bytes::from(format!("payload of {name}")),
            lifetime: None,
            idle: None,
            authenticated_at: None,
            proof: None,
        })),
        login(first, Some(session.clone())),
        login(first + 1, None),
        record(0, RecordRoots { subject: whose.clone(), ..RecordRoots::default() }),
        record(1, RecordRoots { session: Some(session), ..RecordRoots::default() }),
        record(2, RecordRoots { family: Some(FamilyId(number(first))), ..RecordRoots::default() }),
        Operation::Suspend(Suspend { what: Suspendable::Subject(subject(name)), reason: None }),
        Operation::RequireReauthentication(RequireReauthentication {
            subject: subject(name),
            reason: Some(text("reason")),
        }),
        Operation::RevokeWhere(Box::new(RevokeWhere {
            matching: Criteria { subject: whose, client: Some(client()), ..Criteria::default() },
            ..RevokeWhere::default()
        })),
    ];
    for operation in asked {
        state.ask(operation).unwrap();
    }
}

/// Counts the rows that contain `name`, by kind of row.
pub fn traces(state: &State, name: &str) -> BTreeMap<&'static str, usize> {
    let mut found = BTreeMap::new();
    let named = |bytes: &[u8]| bytes.windows(name.len()).any(|part| part == name.as_bytes());
    for (key, value) in state.tables.rows() {
        if named(key) || named(value) {
            *found.entry(inspect::kind_name(key)).or_default() += 1;
        }
    }
    found
}

/// Runs one erasure step and returns the cursor for the next step, if any.
pub fn erase(
    state: &mut State,
    name: &str,
    place: Option<SubjectCursor>,
    rows_max: u32,
) -> Option<SubjectCursor> {
    let step = EraseSubject { tenant: acme(), subject: subject(name), place, rows_max };
    match state.ask(Operation::EraseSubject(Box::new(step))) {
        // Round-trip the cursor through its encoding, as a real caller would.
        Ok(Done::SubjectErased { next, .. }) => {
            next.map(|next| codec::decode(&codec::encode(&next), 2_048).unwrap())
        }
        other => panic!("{other:?}"),
    }
}

/// Advances the clock by `seconds`, and then further until the jump is accepted. Sweeps after each
/// step.
pub fn wait(state: &mut State, seconds: u64) {
    for pause in [seconds].into_iter().chain([60; 11]) {
        state.now = state.now.plus(DurationMs::from_secs(pause));
        state.ask(Operation::Sweep(Sweep { rows_max: 1_000 })).unwrap();
    }
}

pub fn erase_all(state: &mut State, name: &str, rows_max: u32) {
    let mut place = erase(state, name, None, rows_max);
    while place.is_some() {
        place = erase(state, name, place, rows_max);
    }
}

pub fn resume(state: &mut State, name: &str) {
    state.ask(Operation::Resume(Resume { what: Suspendable::Subject(subject(name)) })).unwrap();
}

fn exported(state: &State, name: &str) -> usize {
    let mut place = None;
    let mut count = 0;
    loop {
        let (rows, next) = page(&state.tables, &acme(), &subject(name), place.as_ref(), 3).unwrap();
        count += rows.len();
        match next {
            None => return count,
            next => place = next,
        }
    }
}

#[test]
fn nothing_of_an_erased_subject_is_left_but_what_the_manual_names() {
    for rows_max in [1, 2, 7, 1_000] {
        let mut state = State::new();
        state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        life(&mut state, "alice", 1);
        life(&mut state, "bobby", 100);
        let alice = traces(&state, "alice");
        let bobby = traces(&state, "bobby");
        assert_eq!(alice, bobby);
        for kind in ["family", "session", "record", "cutoff", "suspension", "reauthentication"] {
            assert!(alice.contains_key(kind), "{kind}: {alice:?}");
        }
        let rows = exported(&state, "alice");
        assert!(rows >= 10, "two families, a session, three records and more: {rows}");

        resume(&mut state, "alice");
        let mut place = erase(&mut state, "alice", None, rows_max);
        // Alice logs in again before the erasure has finished.
        let again = || family(|new| new.family = FamilyId(number(50)));
        let mut back = state.ask(again()).is_ok();
        while place.is_some() {
            place = erase(&mut state, "alice", place, rows_max);
            back = back || state.ask(again()).is_ok();
        }
        assert!(back);
        assert_eq!(traces(&state, "bobby"), bobby, "nobody else is touched");
        assert_eq!(traces(&state, "alice")["family"], 1, "only the new family remains");

        erase_all(&mut state, "alice", rows_max);
        let left = traces(&state, "alice");
        let named = ["cutoff", "erased", "expiry", "feed", "reply"];
        assert!(left.keys().all(|kind| named.contains(kind)), "{left:?}");
        assert_eq!((left["cutoff"], left["erased"], left["feed"]), (1, 1, 1), "{left:?}");
        assert_eq!(left["expiry"], 1, "their removal is scheduled: {left:?}");

        // Alice logs in again with the same cap, and no leftover row prevents it.
        state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        let cap = FamilyCap { max: 9, scope: CapScope::Subject, policy: CapPolicy::Deny };
        let login = family(|new| (new.family, new.cap) = (FamilyId(number(60)), Some(cap)));
        state.ask(login).unwrap();
        erase_all(&mut state, "alice", rows_max);
        wait(&mut state, 25 * 3_600);
        assert_eq!(traces(&state, "alice"), BTreeMap::new());
        assert!(traces(&state, "bobby").contains_key("family"));
    }
}

#[test]
fn a_suspension_outlives_an_erasure_without_its_reason() {
    for rows_max in [1, 1_000] {
        let mut state = State::new();
        state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        let what = Suspendable::Subject(subject("alice"));
        let reason = Some("fraud".into());
        state.ask(Operation::Suspend(Suspend { what, reason })).unwrap();
        for _ in 0..2 {
            erase_all(&mut state, "alice", rows_max);
            wait(&mut state, 25 * 3_600);
            assert!(matches!(state.ask(family(|_| {})), Err(Refusal::Suspended(_))));
            assert_eq!(traces(&state, "alice"), BTreeMap::from([("suspension", 1)]));
            assert_eq!(traces(&state, "fraud"), BTreeMap::new());
        }
        resume(&mut state, "alice");
        // A day passes without a jump of the clock, which would keep the event of `Resume` longer.
        for _ in 0..25 * 5 {
            wait(&mut state, 60);
        }
        assert_eq!(traces(&state, "alice"), BTreeMap::new());
        state.ask(family(|_| {})).unwrap();
    }
}

#[test]
fn an_erasure_that_stops_after_its_first_step_lets_no_login_return() {
    let mut state = State::new();
    state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    state.ask(family(|_| {})).unwrap();
    let place = erase(&mut state, "alice", None, 1);
    wait(&mut state, 2 * 86_400);
    let cutoff = |state: &State| traces(state, "alice").get("cutoff").copied();
    assert_eq!(cutoff(&state), Some(1), "it still revokes her family");
    assert!(place.is_some());
    erase_all(&mut state, "alice", 1);
    wait(&mut state, 2 * 86_400);
    assert_eq!(traces(&state, "alice"), BTreeMap::new(), "once it is complete, nothing stays");
}

#[test]
fn a_later_revocation_outlives_what_is_left_of_an_erasure() {
    let mut state = State::new();
    state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    erase_all(&mut state, "alice", 1_000);
    let matching = Criteria { subject: Some(subject("alice")), ..Criteria::default() };
    let revoke = RevokeWhere { matching, ..RevokeWhere::default() };
    state.ask(Operation::RevokeWhere(Box::new(revoke))).unwrap();
    let mut pass = |days: u64| {
        wait(&mut state, days * 86_400);
        traces(&state, "alice")
    };
    assert_eq!(pass(2), BTreeMap::from([("cutoff", 1), ("expiry", 1)]));
    assert_eq!(pass(900), BTreeMap::new(), "it is reclaimed one day");
}

#[test]
fn large_values_come_on_pages_that_fit_into_an_answer() {
    let mut state = State::new();
    state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    for key in 0..20 {
        let roots = RecordRoots { subject: Some(subject("alice")), ..RecordRoots::default() };
        state.ask(record(key, &"x".repeat(200_000), roots)).unwrap();
    }
    let mut place = None;
    let mut count = 0;
    loop {
        let alice = subject("alice");
        let (rows, next) = page(&state.tables, &acme(), &alice, place.as_ref(), 64).unwrap();
        assert!(rows.iter().map(|(_, value)| value.len()).sum::<usize>() < 1_300_000);
        count += rows.len();
        match next {
            None => break,
            next => place = next,
        }
    }
    assert_eq!(count, 20);
    erase_all(&mut state, "alice", 1_000);
    let left = state.tables.rows().filter(|(key, _)| inspect::kind_name(key) == "record");
    assert_eq!(left.count(), 0);
}

/// Rows that are created under an erased name are swept normally.
#[test]
fn who_signs_in_again_is_nobody_that_the_sweep_stumbles_over() {
    for rows_max in [1, 1_000] {
        let mut state = State::new();
        state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        life(&mut state, "alice", 1);
        resume(&mut state, "alice");
        let mut place = erase(&mut state, "alice", None, rows_max);
        let mut number = 500;
        while place.is_some() {
            place = erase(&mut state, "alice", place, rows_max);
            if number >= 900 {
                continue;
            }
            number += 10;
            let cap = FamilyCap { max: 99, scope: CapScope::Subject, policy: CapPolicy::Deny };
            let login = family(|new| {
                (new.family, new.cap) = (FamilyId(fixture::number(number)), Some(cap));
            });
            state.ask(login).unwrap();
            let again = RequireReauthentication { subject: subject("alice"), reason: None };
            state.ask(Operation::RequireReauthentication(again)).unwrap();
        }
        for days in [1, 2, 30, 500, 900] {
            wait(&mut state, days * 86_400);
        }
        assert_eq!(traces(&state, "alice"), BTreeMap::new());
    }
}

#[test]
fn what_follows_after_an_erasure_has_begun_is_refused_if_it_is_older() {
    let mut state = State::new();
    state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    life(&mut state, "alice", 1);
    let place = erase(&mut state, "alice", None, 1);
    assert!(place.is_some());
    let update = RevokeFamily { family: FamilyId(number(1)), reason: None };
    let done = state.ask(Operation::RevokeFamily(update)).unwrap();
    assert_eq!(done, Done::Revoked { already: true }, "revoked by the first step");
    let unknown = SubjectId::new("carol").unwrap();
    let place = Some(SubjectCursor::default());
    let step = EraseSubject { tenant: acme(), subject: unknown, place, rows_max: 9 };
    assert!(state.ask(Operation::EraseSubject(Box::new(step))).is_err(), "it was never begun");
}

#[test]
fn the_erasures_that_the_store_remembers_come_in_pages() {
    let mut state = State::new();
    state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    ["ann", "ben", "eve"].into_iter().for_each(|name| erase_all(&mut state, name, 1_000));
    let first = erased(&state.tables, None, 2).unwrap();
    let second = erased(&state.tables, first.last(), 2).unwrap();
    let names: Vec<_> = first.iter().chain(&second).map(|((_, name), _)| name.as_str()).collect();
    assert_eq!((first.len(), names), (2, vec!["ann", "ben", "eve"]));
}
