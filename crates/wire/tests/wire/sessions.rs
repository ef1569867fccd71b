//! Round trips of session and suspension responses.

use std::time::Duration;

use bytes::Bytes;
use jeton_types::ids::{DurationMs, Position, UnixMs};
use jeton_types::reply::{
    Page as Rows, Refusal, RevocationCause, RevokedBy, SessionCreated, SessionEnded,
    SessionTouched, SessionView, Success,
};
use jeton_wire::answer::{Page, Revocation};
use jeton_wire::operation::read_mark;
use jeton_wire::session::end_session::SessionEnded as Ended;
use jeton_wire::session::{self, get_session, list_session_clients, list_sessions};

use crate::arrival::{received, round_trip};
use crate::samples;

fn session_ended_refusal() -> Refusal {
    let cause = RevocationCause::Session;
    let position = Position(4);
    Refusal::Revoked(RevokedBy { cause, position, at: UnixMs(5), reason: None })
}

#[test]
fn session_write_responses_round_trip() {
    let created = SessionCreated { expires_at: UnixMs(9), idle_expires_at: UnixMs(8) };
    let success = Success::SessionCreated(created.clone());
    let decoded = received!(CreateSession by session::create_session: success);
    assert_eq!((decoded.position, decoded.outcome), (Position(99), Ok(created)));

    let touched = SessionTouched { version: 3, idle_expires_at: UnixMs(8) };
    let success = Success::SessionTouched(touched.clone());
    assert_eq!(received!(TouchSession by session::touch_session: success).outcome, Ok(touched));

    for (already, revocation) in [(false, Revocation::Revoked), (true, Revocation::Already)] {
        for more in [false, true] {
            let clients = vec![samples::client()];
            let ended = Success::SessionEnded(SessionEnded { already, clients, more });
            let decoded = received!(EndSession by session::end_session: ended);
            let next = more.then(|| session::encode_page_token(samples::client().as_str()));
            let clients = vec![samples::client()];
            assert_eq!(decoded.outcome, Ok(Ended { revocation, clients, next }));
        }
    }

    let decoded = received!(EndSession by session::end_session: Success::NothingToRevoke);
    assert_eq!(decoded.outcome.map(|ended| ended.revocation), Ok(Revocation::Unknown));
}

#[test]
fn suspension_responses_round_trip() {
    for already in [false, true] {
        let decoded = received!(Suspend by revocation::suspend: Success::Suspended { already });
        assert_eq!(decoded.outcome, Ok(already));
        let decoded = received!(Resume by revocation::resume: Success::Resumed { already });
        assert_eq!(decoded.outcome, Ok(already));
    }

    let decoded =
        received!(RequireReauthentication by revocation::require_reauthentication: Success::Cut);
    assert_eq!(decoded.outcome, Ok(()));
}

fn sample_session(dead: Option<Refusal>) -> SessionView {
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
fn session_read_responses_round_trip() {
    let read = read_mark(Position(12), Some(DurationMs(15)));
    // Stored attributes must round-trip even if they contain control characters.
    let with_newline =
        SessionView { attributes: vec![("a\nb".into(), "2".into())], ..sample_session(None) };
    for view in [sample_session(None), sample_session(Some(session_ended_refusal())), with_newline]
    {
        let response = get_session::encode_response(read, view.clone()).expect("a response");
        let decoded = get_session::decode_response(round_trip(&response)).expect("well formed");
        assert_eq!(
            (decoded.position, decoded.age),
            (Position(12), Some(Duration::from_millis(15)))
        );
        assert_eq!(decoded.outcome, Ok(view));
    }

    let page = Rows { rows: vec![sample_session(None)], next: Some(samples::session()) };
    let response = list_sessions::encode_response(read, page).expect("a response");
    let decoded = list_sessions::decode_response(round_trip(&response)).expect("well formed");
    let next = Some(session::encode_page_token(samples::session().as_str()));
    assert_eq!(decoded.outcome, Ok(Page { rows: vec![sample_session(None)], next }));

    let page = Rows { rows: vec![samples::client()], next: None };
    let response = list_session_clients::encode_response(read, page);
    let decoded =
        list_session_clients::decode_response(round_trip(&response)).expect("well formed");
    assert_eq!(decoded.outcome, Ok(Page { rows: vec![samples::client()], next: None }));
}

#[test]
fn payloads_of_sessions_are_not_printed() {
    let session_with_payload =
        SessionView { payload: Bytes::from_static(b"planted"), ..sample_session(None) };
    let response = get_session::encode_response(read_mark(Position(1), None), session_with_payload);
    assert!(!format!("{response:?}").contains("planted"));
}
