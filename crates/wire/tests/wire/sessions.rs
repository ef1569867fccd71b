//! Round trips of session and suspension responses.

use std::time::Duration;

use bytes::Bytes;
use jeton_types::ids::{DurationMs, Position, UnixMs};
use jeton_types::reply::{
    Done, Page as Rows, Refusal, RevocationCause, RevokedBy, SessionCreated, SessionEnded,
    SessionTouched, SessionView,
};
use jeton_wire::answer::{Page, Revocation};
use jeton_wire::operation::mark;
use jeton_wire::session::end_session::SessionEnded as Ended;
use jeton_wire::session::{self, get_session, list_session_clients, list_sessions};

use crate::arrival::{received, through_bytes};
use crate::samples;

fn revoked() -> Refusal {
    let cause = RevocationCause::Session;
    let position = Position(4);
    Refusal::Revoked(RevokedBy { cause, position, at: UnixMs(5), reason: None })
}

#[test]
fn mutations_of_sessions_arrive() {
    let created = SessionCreated { expires_at: UnixMs(9), idle_expires_at: UnixMs(8) };
    let done = Done::SessionCreated(created.clone());
    let answer = received!(CreateSession by session::create_session: done);
    assert_eq!((answer.position, answer.outcome), (Position(99), Ok(created)));

    let touched = SessionTouched { version: 3, idle_expires_at: UnixMs(8) };
    let done = Done::SessionTouched(touched.clone());
    assert_eq!(received!(TouchSession by session::touch_session: done).outcome, Ok(touched));

    for (already, revocation) in [(false, Revocation::Revoked), (true, Revocation::Already)] {
        for more in [false, true] {
            let clients = vec![samples::client()];
            let ended = Done::SessionEnded(SessionEnded { already, clients, more });
            let answer = received!(EndSession by session::end_session: ended);
            let next = more.then(|| session::token(samples::client().as_str()));
            let clients = vec![samples::client()];
            assert_eq!(answer.outcome, Ok(Ended { revocation, clients, next }));
        }
    }
    let answer = received!(EndSession by session::end_session: Done::NothingToRevoke);
    assert_eq!(answer.outcome.map(|ended| ended.revocation), Ok(Revocation::Unknown));
}

#[test]
fn suspensions_arrive() {
    for already in [false, true] {
        let answer = received!(Suspend by revocation::suspend: Done::Suspended { already });
        assert_eq!(answer.outcome, Ok(already));
        let answer = received!(Resume by revocation::resume: Done::Resumed { already });
        assert_eq!(answer.outcome, Ok(already));
    }
    let answer =
        received!(RequireReauthentication by revocation::require_reauthentication: Done::Cut);
    assert_eq!(answer.outcome, Ok(()));
}

fn view(dead: Option<Refusal>) -> SessionView {
    SessionView {
        session: samples::session(),
        subject: samples::subject(),
        device: Some(samples::device()),
        attributes: vec![("acr".into(), "2".into())],
        payload: Bytes::from_static(b"payload"),
        version: 3,
        clients: 2,
        created: Position(5),
        created_at: UnixMs(6),
        authenticated_at: Position(4),
        touched_at: UnixMs(7),
        expires_at: UnixMs(9),
        idle_expires_at: UnixMs(8),
        dead,
        proof: None,
    }
}

#[test]
fn reads_of_sessions_arrive_with_their_mark() {
    let read = mark(Position(12), Some(DurationMs(15)));
    let odd = SessionView { attributes: vec![("a\nb".into(), "2".into())], ..view(None) };
    for view in [view(None), view(Some(revoked())), odd] {
        let response = get_session::reply(read, view.clone()).expect("a response");
        let seen = get_session::decode_response(through_bytes(&response)).expect("well formed");
        assert_eq!((seen.position, seen.age), (Position(12), Some(Duration::from_millis(15))));
        assert_eq!(seen.outcome, Ok(view));
    }
    let page = Rows { rows: vec![view(None)], next: Some(samples::session()) };
    let response = list_sessions::reply(read, page).expect("a response");
    let seen = list_sessions::decode_response(through_bytes(&response)).expect("well formed");
    let next = Some(session::token(samples::session().as_str()));
    assert_eq!(seen.outcome, Ok(Page { rows: vec![view(None)], next }));
    let page = Rows { rows: vec![samples::client()], next: None };
    let response = list_session_clients::reply(read, page);
    let seen = list_session_clients::decode_response(through_bytes(&response)).expect("well formed");
    assert_eq!(seen.outcome, Ok(Page { rows: vec![samples::client()], next: None }));
}

#[test]
fn payloads_of_sessions_are_not_printed() {
    let secret = SessionView { payload: Bytes::from_static(b"planted"), ..view(None) };
    let response = get_session::reply(mark(Position(1), None), secret);
    assert!(!format!("{response:?}").contains("planted"));
}
