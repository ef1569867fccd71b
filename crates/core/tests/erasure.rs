//! Tests the erasure of a subject. Afterwards only a few kinds of rows, which the first test lists,
//! still contain the subject's name, and the sweep removes them after a day.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::personal_data::{SubjectCursor, list_erasures, page};
use jeton_core::reply::*;
use jeton_core::{codec, inspect};

use crate::fixture::{self, State, acme, family, number};

pub fn subject(name: &str) -> SubjectId {
    SubjectId::new(name).unwrap()
}

/// Returns an operation that stores a record of the kind `code` for about 35 days.
pub fn record(key: u64, value: &str, roots: RecordRoots) -> Operation {
    Operation::PutRecord(Box::new(PutRecord {
        kind: RecordKind::new("code").unwrap(),
        key: KeyDigest(number(key)),
        when: PutCondition::Always,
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
        login: None,
    }))
}

/// Creates every kind of personal data for the subject `name`, and embeds `name` in the stored
/// values so that tests can search for it. Ids are numbered from `first_id`.
pub fn create_personal_data(state: &mut State, name: &str, first_id: u64) {
    let text = |what: &str| Arc::<str>::from(format!("{what} of {name}"));
    let client = || ClientId::new("web").unwrap();
    let session = SessionId::new(&format!("sid-{first_id}")).unwrap();
    let device = Some(DeviceId::new(&text("device")).unwrap());
    let cap = FamilyCap { max: 9, scope: CapScope::Subject, policy: CapPolicy::Deny };
    let attributes = vec![(Arc::from("mail"), text("mail"))];

    let build_login = |number: u64, session: Option<SessionId>| {
        family(|new| {
            new.family = FamilyId(fixture::number(number));
            (new.subject, new.device, new.cap) = (subject(name), device.clone(), Some(cap));
            (new.attributes, new.session) = (attributes.clone(), session);
            new.payload = Bytes::from(format!("payload of {name}"));
        })
    };
    let value = format!("value of {name}");
    let record = |key: u64, roots| record(first_id + key, &value, roots);
    let owner = Some(subject(name));

    let operations = [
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
        build_login(first_id, Some(session.clone())),
        build_login(first_id + 1, None),
        record(0, RecordRoots { subject: owner.clone(), ..RecordRoots::default() }),
        record(1, RecordRoots { session: Some(session), ..RecordRoots::default() }),
        record(
            2,
            RecordRoots { family: Some(FamilyId(number(first_id))), ..RecordRoots::default() },
        ),
        Operation::Suspend(Suspend { what: Suspendable::Subject(subject(name)), reason: None }),
        Operation::RequireReauthentication(RequireReauthentication {
            subject: subject(name),
            reason: Some(text("reason")),
        }),
        Operation::RevokeWhere(Box::new(RevokeWhere {
            matching: Criteria { subject: owner, client: Some(client()), ..Criteria::default() },
            ..RevokeWhere::default()
        })),
    ];

    for operation in operations {
        state.execute(operation).unwrap();
    }
}

/// Counts the rows that contain `name`, by kind of row.
pub fn count_rows_containing(state: &State, name: &str) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::new();
    let contains_name =
        |bytes: &[u8]| bytes.windows(name.len()).any(|part| part == name.as_bytes());

    for (key, value) in state.tables.rows() {
        if contains_name(key) || contains_name(value) {
            *counts.entry(inspect::kind_name(key)).or_default() += 1;
        }
    }
    counts
}

/// Runs one erasure step and returns the cursor for the next step, if any.
pub fn erase_step(
    state: &mut State,
    name: &str,
    cursor: Option<SubjectCursor>,
    rows_max: u32,
) -> Option<SubjectCursor> {
    let step = EraseSubject { tenant: acme(), subject: subject(name), place: cursor, rows_max };
    match state.execute(Operation::EraseSubject(Box::new(step))) {
        // Round-trip the cursor through its encoding, as a real caller would.
        Ok(Success::SubjectErased { next, .. }) => {
            next.map(|next| codec::decode(&codec::encode(&next), 2_048).unwrap())
        }
        other => panic!("{other:?}"),
    }
}

/// Advances the clock by `seconds` and sweeps. The sweep distrusts the clock after a jump, so this
/// function then runs eleven more sweeps, a minute apart, until the new time is accepted.
pub fn advance_and_sweep(state: &mut State, seconds: u64) {
    for step_secs in [seconds].into_iter().chain([60; 11]) {
        state.now = state.now.plus(DurationMs::from_secs(step_secs));
        state.execute(Operation::Sweep(Sweep { rows_max: 1_000 })).unwrap();
    }
}

/// Runs erasure steps of at most `rows_max` rows until the subject is completely erased.
pub fn erase_all(state: &mut State, name: &str, rows_max: u32) {
    let mut cursor = erase_step(state, name, None, rows_max);
    while cursor.is_some() {
        cursor = erase_step(state, name, cursor, rows_max);
    }
}

pub fn resume(state: &mut State, name: &str) {
    state.execute(Operation::Resume(Resume { what: Suspendable::Subject(subject(name)) })).unwrap();
}

/// Counts the rows in an export of the subject's personal data, reading three rows per page.
fn count_exported_rows(state: &State, name: &str) -> usize {
    let mut cursor = None;
    let mut count = 0;
    loop {
        let (rows, next) =
            page(&state.tables, &acme(), &subject(name), cursor.as_ref(), 3).unwrap();
        count += rows.len();
        match next {
            None => return count,
            next => cursor = next,
        }
    }
}

#[test]
fn erasure_leaves_only_the_documented_rows() {
    for rows_max in [1, 2, 7, 1_000] {
        let mut state = State::new();
        state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        create_personal_data(&mut state, "alice", 1);
        create_personal_data(&mut state, "bobby", 100);

        let alice_row_counts = count_rows_containing(&state, "alice");
        let bobby_row_counts = count_rows_containing(&state, "bobby");
        assert_eq!(alice_row_counts, bobby_row_counts);
        for kind in ["family", "session", "record", "cutoff", "suspension", "reauthentication"] {
            assert!(alice_row_counts.contains_key(kind), "{kind}: {alice_row_counts:?}");
        }

        let rows = count_exported_rows(&state, "alice");
        assert!(rows >= 10, "two families, a session, three records and more: {rows}");

        // `create_personal_data` has suspended Alice, and an erasure would keep that suspension.
        resume(&mut state, "alice");
        let mut cursor = erase_step(&mut state, "alice", None, rows_max);
        // Alice logs in again before the erasure has finished.
        let new_login = || family(|new| new.family = FamilyId(number(50)));
        let mut logged_in = state.execute(new_login()).is_ok();
        while cursor.is_some() {
            cursor = erase_step(&mut state, "alice", cursor, rows_max);
            logged_in = logged_in || state.execute(new_login()).is_ok();
        }
        assert!(logged_in);
        assert_eq!(
            count_rows_containing(&state, "bobby"),
            bobby_row_counts,
            "bobby's rows changed"
        );
        assert_eq!(
            count_rows_containing(&state, "alice")["family"],
            1,
            "only the new family remains"
        );

        // A second erasure removes the new login, too.
        erase_all(&mut state, "alice", rows_max);
        let remaining_row_counts = count_rows_containing(&state, "alice");
        let allowed_kinds = ["cutoff", "erased", "expiry", "feed", "reply"];
        assert!(
            remaining_row_counts.keys().all(|kind| allowed_kinds.contains(kind)),
            "{remaining_row_counts:?}"
        );
        assert_eq!(
            (
                remaining_row_counts["cutoff"],
                remaining_row_counts["erased"],
                remaining_row_counts["feed"]
            ),
            (1, 1, 1),
            "{remaining_row_counts:?}"
        );
        assert_eq!(
            remaining_row_counts["expiry"], 1,
            "the cleanup should be scheduled: {remaining_row_counts:?}"
        );

        // Alice logs in again with the same cap on her families. No row left by the erasure may
        // prevent that login.
        state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        let cap = FamilyCap { max: 9, scope: CapScope::Subject, policy: CapPolicy::Deny };
        let login = family(|new| (new.family, new.cap) = (FamilyId(number(60)), Some(cap)));
        state.execute(login).unwrap();

        // A day after the last erasure, no row contains her name.
        erase_all(&mut state, "alice", rows_max);
        advance_and_sweep(&mut state, 25 * 3_600);
        assert_eq!(count_rows_containing(&state, "alice"), BTreeMap::new());
        assert!(count_rows_containing(&state, "bobby").contains_key("family"));
    }
}

#[test]
fn erasure_keeps_a_suspension_but_removes_its_reason() {
    for rows_max in [1, 1_000] {
        let mut state = State::new();
        state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        let what = Suspendable::Subject(subject("alice"));
        let reason = Some("fraud".into());
        state.execute(Operation::Suspend(Suspend { what, reason })).unwrap();

        // The suspension must survive a repeated erasure, too.
        for _ in 0..2 {
            erase_all(&mut state, "alice", rows_max);
            advance_and_sweep(&mut state, 25 * 3_600);
            assert!(matches!(state.execute(family(|_| {})), Err(Refusal::Suspended(_))));
            assert_eq!(count_rows_containing(&state, "alice"), BTreeMap::from([("suspension", 1)]));
            assert_eq!(count_rows_containing(&state, "fraud"), BTreeMap::new());
        }

        resume(&mut state, "alice");
        // Let 25 hours pass in small steps. After a clock jump, the feed would retain the `Resume`
        // event, which contains the name, for longer.
        for _ in 0..25 * 5 {
            advance_and_sweep(&mut state, 60);
        }
        assert_eq!(count_rows_containing(&state, "alice"), BTreeMap::new());
        state.execute(family(|_| {})).unwrap();
    }
}

#[test]
fn interrupted_erasure_keeps_logins_revoked() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    state.execute(family(|_| {})).unwrap();

    // Run only the first step of the erasure, and then let two days pass.
    let cursor = erase_step(&mut state, "alice", None, 1);
    advance_and_sweep(&mut state, 2 * 86_400);
    let count_cutoffs =
        |state: &State| count_rows_containing(state, "alice").get("cutoff").copied();
    assert_eq!(count_cutoffs(&state), Some(1), "the cutoff must remain while her family exists");
    assert!(cursor.is_some());

    erase_all(&mut state, "alice", 1);
    advance_and_sweep(&mut state, 2 * 86_400);
    assert_eq!(
        count_rows_containing(&state, "alice"),
        BTreeMap::new(),
        "no row should contain the name after a complete erasure"
    );
}

#[test]
fn erasure_does_not_remove_a_later_revocation() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    erase_all(&mut state, "alice", 1_000);
    let matching = Criteria { subject: Some(subject("alice")), ..Criteria::default() };
    let revoke = RevokeWhere { matching, ..RevokeWhere::default() };
    state.execute(Operation::RevokeWhere(Box::new(revoke))).unwrap();

    let mut advance_days = |days: u64| {
        advance_and_sweep(&mut state, days * 86_400);
        count_rows_containing(&state, "alice")
    };
    assert_eq!(advance_days(2), BTreeMap::from([("cutoff", 1), ("expiry", 1)]));
    assert_eq!(advance_days(900), BTreeMap::new(), "the cutoff should eventually be removed");
}

#[test]
fn each_page_of_a_personal_data_export_fits_in_a_response_despite_large_records() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    for key in 0..20 {
        let roots = RecordRoots { subject: Some(subject("alice")), ..RecordRoots::default() };
        state.execute(record(key, &"x".repeat(200_000), roots)).unwrap();
    }

    let mut cursor = None;
    let mut count = 0;
    loop {
        let alice = subject("alice");
        let (rows, next) = page(&state.tables, &acme(), &alice, cursor.as_ref(), 64).unwrap();
        assert!(rows.iter().map(|(_, value)| value.len()).sum::<usize>() < 1_300_000);
        count += rows.len();
        match next {
            None => break,
            next => cursor = next,
        }
    }
    assert_eq!(count, 20);

    erase_all(&mut state, "alice", 1_000);
    let remaining_records =
        state.tables.rows().filter(|(key, _)| inspect::kind_name(key) == "record");
    assert_eq!(remaining_records.count(), 0);
}

/// Logins that a subject creates while it is being erased expire and are swept like any others.
#[test]
fn logins_created_during_an_erasure_are_swept_once_they_expire() {
    for rows_max in [1, 1_000] {
        let mut state = State::new();
        state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        create_personal_data(&mut state, "alice", 1);
        resume(&mut state, "alice");

        // Between the erasure steps, Alice logs in again, at most 40 times.
        let mut cursor = erase_step(&mut state, "alice", None, rows_max);
        let mut number = 500;
        while cursor.is_some() {
            cursor = erase_step(&mut state, "alice", cursor, rows_max);
            if number >= 900 {
                continue;
            }

            number += 10;
            let cap = FamilyCap { max: 99, scope: CapScope::Subject, policy: CapPolicy::Deny };
            let login = family(|new| {
                (new.family, new.cap) = (FamilyId(fixture::number(number)), Some(cap));
            });
            state.execute(login).unwrap();
            let request = RequireReauthentication { subject: subject("alice"), reason: None };
            state.execute(Operation::RequireReauthentication(request)).unwrap();
        }

        // Once everything has expired, no row contains her name.
        for days in [1, 2, 30, 500, 900] {
            advance_and_sweep(&mut state, days * 86_400);
        }
        assert_eq!(count_rows_containing(&state, "alice"), BTreeMap::new());
    }
}

#[test]
fn first_erasure_step_revokes_existing_logins() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    create_personal_data(&mut state, "alice", 1);
    let cursor = erase_step(&mut state, "alice", None, 1);
    assert!(cursor.is_some());

    let revocation = RevokeFamily { family: FamilyId(number(1)), reason: None, reused_from: None };
    let done = state.execute(Operation::RevokeFamily(revocation)).unwrap();
    assert_eq!(done, Success::Revoked { already: true }, "revoked by the first step");

    // A step with a cursor is refused for a subject whose erasure never started.
    let unknown_subject = SubjectId::new("carol").unwrap();
    let cursor = Some(SubjectCursor::default());
    let step =
        EraseSubject { tenant: acme(), subject: unknown_subject, place: cursor, rows_max: 9 };
    assert!(state.execute(Operation::EraseSubject(Box::new(step))).is_err(), "no erasure started");
}

#[test]
fn erased_subjects_are_listed_in_pages() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    ["ann", "ben", "eve"].into_iter().for_each(|name| erase_all(&mut state, name, 1_000));

    let first_page = list_erasures(&state.tables, None, 2).unwrap();
    let second_page = list_erasures(&state.tables, first_page.last(), 2).unwrap();
    let names: Vec<_> =
        first_page.iter().chain(&second_page).map(|((_, name), _)| name.as_str()).collect();
    assert_eq!((first_page.len(), names), (2, vec!["ann", "ben", "eve"]));
}
