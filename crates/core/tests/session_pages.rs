//! Tests the size limits of replies about sessions, at and above each limit.

use bytes::Bytes;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::limits;
use jeton_core::read;
use jeton_core::reply::*;

use crate::fixture::{State, T0, acme, family, number};

fn sid(name: &str) -> SessionId {
    SessionId::new(name).unwrap()
}

fn alice() -> SubjectId {
    SubjectId::new("alice").unwrap()
}

/// A tenant with a session `s` of alice.
struct SessionFixture(State);

impl SessionFixture {
    fn new() -> Self {
        let mut fixture = Self(State::new());
        fixture.create_session("s").unwrap();
        fixture
    }

    fn create_session(&mut self, name: &str) -> Result<Success, Refusal> {
        self.0.execute(Operation::CreateSession(Box::new(CreateSession {
            session: sid(name),
            subject: alice(),
            device: None,
            attributes: Vec::new(),
            payload: Bytes::from_static(b"payload"),
            lifetime: None,
            idle: None,
            authenticated_at: None,
            proof: None,
        })))
    }

    /// Creates a family for client number `client`, bound to the session `s`.
    fn bind_family(&mut self, client: usize) -> Result<Success, Refusal> {
        let id = FamilyId(number(self.0.index));
        self.0.execute(family(|new| {
            new.family = id;
            new.client = ClientId::new(&format!("client{client:04}")).unwrap();
            new.session = Some(sid("s"));
        }))
    }

    fn end_session(&mut self) -> SessionEnded {
        match self.0.execute(Operation::EndSession(EndSession { session: sid("s"), reason: None }))
        {
            Ok(Success::SessionEnded(ended)) => ended,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn ending_a_session_returns_a_limited_number_of_its_oauth_clients() {
    for (clients, more) in [(limits::NOTIFIED_CLIENTS_MAX, false), (129, true)] {
        let mut fixture = SessionFixture::new();
        for client in 0..clients {
            fixture.bind_family(client).unwrap();
        }

        let ended_session = fixture.end_session();
        assert_eq!(
            (ended_session.clients.len(), ended_session.more),
            (limits::NOTIFIED_CLIENTS_MAX, more)
        );

        // The remaining clients can be listed even after the session has ended.
        let last_client = ended_session.clients.last();
        let remaining_clients =
            read::session_clients(&fixture.0.tables, T0, &acme(), &sid("s"), last_client, 10);
        let remaining_clients = remaining_clients.unwrap();
        assert_eq!(remaining_clients.rows.len(), clients - limits::NOTIFIED_CLIENTS_MAX);
        assert_eq!(remaining_clients.next, None);
    }
}

#[test]
fn session_client_count_is_limited() {
    let mut fixture = SessionFixture::new();
    for client in 0..limits::SESSION_CLIENTS_MAX {
        fixture.bind_family(client).unwrap();
    }

    let tables_before = fixture.0.tables.clone();
    let row_count_before = fixture.0.tables.rows().count();
    let refusal = fixture.bind_family(limits::SESSION_CLIENTS_MAX).unwrap_err();
    assert!(matches!(refusal, Refusal::LimitReached { max: 1_024, .. }), "{refusal:?}");

    // Only two rows were added: the cached refusal and its expiry entry.
    assert_eq!(fixture.0.tables.rows().count(), row_count_before + 2);
    assert!(
        tables_before.rows().all(|(key, value)| fixture
            .0
            .tables
            .rows()
            .any(|row| row == (key, value)))
    );

    // A client that the session already has can still get another family.
    fixture.bind_family(7).unwrap();

    // The listing returns all clients, over several pages.
    let mut listed_clients = Vec::new();
    let mut cursor = None;
    loop {
        let tables = &fixture.0.tables;
        let session = sid("s");
        let page = read::session_clients(tables, T0, &acme(), &session, cursor.as_ref(), 1_000);
        let page = page.unwrap();
        listed_clients.extend(page.rows);
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }

    assert_eq!(listed_clients.len(), limits::SESSION_CLIENTS_MAX);
    assert!(listed_clients.is_sorted_by(|a, b| a < b), "clients must be sorted and unique");
}

#[test]
fn session_listing_respects_the_page_size() {
    let mut fixture = SessionFixture::new();
    for session in 0..300 {
        fixture.create_session(&format!("t{session:03}")).unwrap();
    }

    let mut listed_sessions = Vec::new();
    let mut cursor = None;
    loop {
        // `true` includes ended sessions.
        let page =
            read::sessions(&fixture.0.tables, T0, &acme(), &alice(), cursor.as_ref(), 50, true);
        let page = page.unwrap();
        assert!(page.rows.len() <= 50);
        assert!(page.rows.iter().all(|view| view.payload.is_empty()), "no payloads in listings");
        listed_sessions.extend(page.rows.into_iter().map(|view| view.session));
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }

    assert_eq!(listed_sessions.len(), 301);
    listed_sessions.dedup();
    assert_eq!(listed_sessions.len(), 301, "a session was listed twice");

    // A row limit of 0 still returns one row.
    let page = read::sessions(&fixture.0.tables, T0, &acme(), &alice(), None, 0, true);
    assert_eq!(page.unwrap().rows.len(), 1);
}
