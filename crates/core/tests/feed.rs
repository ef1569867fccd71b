//! Tests that large revocations reach receivers and views in batches, and that the feed retains
//! events for offline receivers.

use jeton_core::command::*;
use jeton_core::feed::{self, Change, HorizonCursor};
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::stream::{self, Delivery, Status, Stream};
use jeton_core::{inspect, read};

use crate::fixture::{State, T0, acme, family, number};

/// A number of sessions that is large enough to be reported in several batches.
const SESSION_COUNT: u64 = 300;

fn upgraded_state() -> State {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    state
}

/// Creates the stream `rp`, whose receiver polls for events, and returns its id.
fn add_stream(state: &mut State) -> StreamId {
    let id = StreamId::new("rp").unwrap();
    let stream = Stream {
        owner: "rp".into(),
        audience: "rp".into(),
        delivery: Delivery::Poll,
        events: Vec::new(),
        description: "".into(),
        status: Status::Enabled,
        reason: "".into(),
        pairwise: false,
        opaque_subjects: false,
        redirected: false,
    };

    let set_stream = SetStream { tenant: acme(), id: id.clone(), stream: Some(stream), version: 0 };
    state.execute(Operation::SetStream(Box::new(set_stream))).unwrap();
    id
}

/// Returns an operation that creates a session for `alice` on the device `phone`.
fn session(name: u64) -> Operation {
    Operation::CreateSession(Box::new(CreateSession {
        session: SessionId::new(&name.to_string()).unwrap(),
        subject: SubjectId::new("alice").unwrap(),
        device: DeviceId::new("phone").ok(),
        attributes: Vec::new(),
        payload: Default::default(),
        lifetime: None,
        idle: None,
        authenticated_at: None,
        proof: None,
    }))
}

fn alice_criteria() -> Criteria {
    Criteria { subject: SubjectId::new("alice").ok(), ..Criteria::default() }
}

fn phone_criteria() -> Criteria {
    Criteria { device: DeviceId::new("phone").ok(), ..Criteria::default() }
}

fn revoke(state: &mut State, matching: Criteria) {
    let revocation = RevokeWhere { matching, ..RevokeWhere::default() };
    state.execute(Operation::RevokeWhere(Box::new(revocation))).unwrap();
}

/// Runs all pending revocation sweeps to completion.
fn finish_sweeps(state: &mut State) {
    while let Some(due) = read::next_revocation_sweep(&state.tables, None).unwrap() {
        let step = SweepRevocation { tenant: due.tenant, revocation: due.revocation, rows_max: 40 };
        state.execute(Operation::SweepRevocation(step)).unwrap();
    }
}

/// Advances the clock in steps too small to count as jumps, and sweeps every hour.
fn advance_hours(state: &mut State, hours: u64) {
    for _ in 0..hours {
        for _ in 0..60 {
            state.now = state.now.plus(DurationMs::from_secs(60));
            state.apply_entry(Vec::new());
        }
        state.execute(Operation::Sweep(Sweep { rows_max: 1_000 })).unwrap();
    }
}

/// Returns the revocations and other changes that the tenant's revocation feed still retains.
fn changes(state: &State) -> Vec<Change> {
    let entries = feed::entries(&state.tables, &acme(), Position(0), 1_000).unwrap();
    entries.into_iter().flat_map(|entry| entry.changes).collect()
}

/// Returns the sorted ids of the sessions that the revocation feed reports as ended. A session that
/// is reported twice appears twice.
fn logged_out_sessions(state: &State) -> Vec<u64> {
    let mut names = Vec::new();
    for change in changes(state) {
        if let Change::Ended(ended) = change {
            assert!(!ended.more);
            names.extend(ended.sessions.iter().map(|name| name.as_str().parse::<u64>().unwrap()));
        }
    }

    names.sort_unstable();
    names
}

fn count_rows(state: &State, kind: &str) -> usize {
    state.tables.rows().filter(|(key, _)| inspect::kind_name(key) == kind).count()
}

#[test]
fn logout_event_is_sent_once_and_only_for_revoked_sessions() {
    let except = Except { sessions: vec![SessionId::new("0").unwrap()], families: Vec::new() };
    for revocation in [
        RevokeWhere::default(),
        RevokeWhere { all_users: true, ..RevokeWhere::default() },
        RevokeWhere { matching: phone_criteria(), ..RevokeWhere::default() },
        RevokeWhere { matching: alice_criteria(), ..RevokeWhere::default() },
        RevokeWhere { matching: alice_criteria(), except, ..RevokeWhere::default() },
    ] {
        let mut state = upgraded_state();
        add_stream(&mut state);
        state.execute_batch((0..SESSION_COUNT).map(session).collect());

        // Only the revocation by device leaves the feed incomplete until its sweep has run.
        state.execute(Operation::RevokeWhere(Box::new(revocation.clone()))).unwrap();
        let is_feed_incomplete = feed::is_incomplete(&state.tables, &acme()).unwrap();
        assert_eq!(is_feed_incomplete, revocation.matching.device.is_some(), "{revocation:?}");

        // A session that is created after the revocation must not be reported.
        state.execute(session(SESSION_COUNT)).unwrap();
        finish_sweeps(&mut state);
        let first_revoked = revocation.except.sessions.len() as u64;
        assert_eq!(
            logged_out_sessions(&state),
            Vec::from_iter(first_revoked..SESSION_COUNT),
            "{revocation:?}"
        );
    }
}

#[test]
fn repeated_revocations_report_each_ended_session_exactly_once() {
    let mut state = upgraded_state();
    add_stream(&mut state);
    state.execute_batch((5..SESSION_COUNT).map(session).collect());
    for name in 0..5 {
        state.execute(session(name)).unwrap();
        revoke(&mut state, Criteria::default());
    }

    assert_eq!(count_rows(&state, "report"), 1);
    finish_sweeps(&mut state);
    assert_eq!(logged_out_sessions(&state), Vec::from_iter(0..SESSION_COUNT));
}

#[test]
fn device_revocation_ends_sessions_created_before_an_upgrade() {
    for is_indexed in [false, true] {
        let mut state = State::new();
        state.execute(Operation::RaiseLevel(Level::RELEASE_0_3)).unwrap();
        add_stream(&mut state);
        state.execute(session(7)).unwrap();

        // After the upgrade, a sweep adds the existing sessions to the index by device.
        state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        assert!(!feed::is_incomplete(&state.tables, &acme()).unwrap());
        if is_indexed {
            finish_sweeps(&mut state);
        }

        revoke(&mut state, phone_criteria());
        finish_sweeps(&mut state);
        assert_eq!(logged_out_sessions(&state), [7]);
        let session = SessionId::new("7").unwrap();
        assert!(changes(&state).contains(&Change::SessionEnded { session }));
    }
}

/// Returns a state with the two kinds of logins that the feed indexes: a session with a device, and
/// a family created by token exchange. Both expire within an hour.
fn state_with_indexed_logins() -> State {
    let mut state = upgraded_state();
    let lifetime = Some(DurationMs::from_secs(3_600));
    let Operation::CreateSession(mut short_session) = session(0) else { unreachable!() };
    short_session.lifetime = lifetime;
    state.execute(Operation::CreateSession(short_session)).unwrap();

    state.execute(family(|parent| parent.lifetime = lifetime)).unwrap();
    let child = family(|child| {
        child.parent = Some(child.family);
        child.family = FamilyId(number(1));
    });
    state.execute(child).unwrap();
    state
}

/// Returns a state that contains every kind of row that only the feed uses.
pub fn state_with_all_feed_rows() -> State {
    let mut state = state_with_indexed_logins();

    // Let an event expire, so that the feed records where its retained history starts.
    revoke(&mut state, Criteria { client: ClientId::new("other").ok(), ..Criteria::default() });
    advance_hours(&mut state, 25);

    // Revoke more sessions than one command can report, which leaves a pending report.
    state.execute_batch((1..SESSION_COUNT).map(session).collect());
    revoke(&mut state, phone_criteria());
    state
}

#[test]
fn device_and_exchange_index_entries_are_removed_when_logins_expire_or_are_erased() {
    let count_index_entries = |state: &State| {
        ["exchange", "exchange_index", "device_session"].map(|kind| count_rows(state, kind))
    };

    let mut state = state_with_indexed_logins();
    assert_eq!(count_index_entries(&state), [1, 3, 1]);
    advance_hours(&mut state, 27);
    assert_eq!(count_index_entries(&state), [0; 3]);

    let mut state = state_with_indexed_logins();
    let subject = SubjectId::new("alice").unwrap();
    let erase = EraseSubject { tenant: acme(), subject, place: None, rows_max: 1_000 };
    state.execute(Operation::EraseSubject(Box::new(erase))).unwrap();
    assert_eq!(count_index_entries(&state), [0; 3]);
}

#[test]
fn events_are_retained_for_a_week_for_an_offline_receiver() {
    let mut state = upgraded_state();
    let id = add_stream(&mut state);
    let has_missed = |state: &State| {
        let (_, progress) = stream::load(&state.tables, &acme(), &id).unwrap().unwrap();
        stream::has_missed_events(&state.tables, &acme(), &progress, state.now).unwrap()
    };

    // The receiver never acknowledges this event, which is removed after exactly a week.
    revoke(&mut state, alice_criteria());
    advance_hours(&mut state, 7 * 24 - 1);
    assert_eq!((changes(&state).len(), has_missed(&state)), (1, false));
    advance_hours(&mut state, 1);
    assert_eq!((changes(&state).len(), has_missed(&state)), (0, true));
}

/// The horizon describes the oldest access tokens that a view can check. A longer token lifetime
/// must not move it back, because the feed has already removed older events.
#[test]
fn raising_the_access_ttl_does_not_extend_the_revocation_history_backwards() {
    let mut state = upgraded_state();
    revoke(&mut state, alice_criteria());
    let revocation_position = state.machine.meta().position;

    // A new stream doesn't retain events from before its creation.
    add_stream(&mut state);
    advance_hours(&mut state, 25);
    assert_eq!(changes(&state), []);

    let mut raise_access_ttl = SetTenant { version: None, changes: Default::default() };
    raise_access_ttl.changes.access_ttl_max = Some(DurationMs::from_secs(7 * 24 * 3_600));
    state.execute(Operation::SetTenant(raise_access_ttl)).unwrap();

    // The expected time includes the five seconds that are allowed for clock skew.
    let mut cursor = HorizonCursor::default();
    let horizon = cursor.advance(&state.tables, state.machine.meta(), &acme(), state.now).unwrap();
    assert_eq!(
        (horizon.position, horizon.issued_at),
        (revocation_position, T0.plus(DurationMs(5_000)))
    );
}
