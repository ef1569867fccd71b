//! Revocations as server-sent events, as a browser's `EventSource` or `curl -N` receives them.

use jeton_wire::pb::v1;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::test_server::{TENANT, TEST_TIMEOUT, TestServer, name, with_deadline};
use crate::web::{call, get, request};

const PATH: &str = "/v1/WatchService/Watch";

/// A minimal client for server-sent events.
struct EventSource {
    stream: BufReader<TcpStream>,
    buffer: String,
}

/// An event that the node has sent.
#[derive(Debug, Default, PartialEq)]
struct Event {
    id: Option<String>,
    event: String,
    data: Value,
}

impl EventSource {
    async fn open(server: &TestServer, query: &str, last_event_id: Option<&str>) -> Self {
        let mut stream = TcpStream::connect(server.addr).await.expect("a connection");
        let last_event_header =
            last_event_id.map(|id| format!("Last-Event-ID: {id}\r\n")).unwrap_or_default();
        let head = format!(
            "GET {PATH}?{query} HTTP/1.1\r\nHost: node\r\nAccept: text/event-stream\r\n\
             {last_event_header}\r\n"
        );
        stream.write_all(head.as_bytes()).await.expect("sent");

        // Read the response headers, up to the empty line.
        let mut stream = BufReader::new(stream);
        let mut lines = Vec::new();
        while lines.last().is_none_or(|line: &String| !line.trim().is_empty()) {
            let mut line = String::new();
            timeout(TEST_TIMEOUT, stream.read_line(&mut line))
                .await
                .expect("in time")
                .expect("a line");
            lines.push(line.to_ascii_lowercase());
        }

        assert!(lines[0].contains(" 200 "), "{lines:?}");
        // Without `x-accel-buffering`, nginx buffers the events.
        for header in
            ["content-type: text/event-stream", "cache-control: no-store", "x-accel-buffering: no"]
        {
            assert!(lines.contains(&format!("{header}\r\n")), "{lines:?}");
        }
        Self { stream, buffer: String::new() }
    }

    /// Reads up to the next empty line, which ends an event or a comment. Returns `None` at the end
    /// of the stream.
    async fn read_block(&mut self) -> Option<String> {
        loop {
            if let Some(offset) = self.buffer.find("\n\n") {
                let rest = self.buffer.split_off(offset + 2);
                return Some(std::mem::replace(&mut self.buffer, rest));
            }

            // Chunked encoding: a length line, the data, and a CRLF.
            let mut length = String::new();
            self.stream.read_line(&mut length).await.expect("a length");
            let length = usize::from_str_radix(length.trim(), 16).expect("hexadecimal digits");
            let mut chunk = vec![0; length + 2];
            self.stream.read_exact(&mut chunk).await.expect("a chunk");
            if length == 0 {
                return None;
            }
            self.buffer += std::str::from_utf8(&chunk[..length]).expect("text");
        }
    }

    /// Reads the next event, skipping comments. Returns `None` at the end of the stream.
    async fn try_next(&mut self) -> Option<Event> {
        loop {
            let block = timeout(TEST_TIMEOUT, self.read_block()).await.expect("in time")?;
            let mut event = Event::default();
            for line in block.lines() {
                match line.split_once(": ").or(line.split_once(':')) {
                    Some(("id", id)) => event.id = Some(id.to_owned()),
                    Some(("event", kind)) => event.event = kind.to_owned(),
                    Some(("data", data)) => event.data = serde_json::from_str(data).expect("JSON"),
                    Some(("retry" | "", _)) | None => {}
                    other => panic!("unknown: {other:?}"),
                }
            }
            if !event.event.is_empty() {
                return Some(event);
            }
        }
    }

    async fn next(&mut self) -> Event {
        self.try_next().await.expect("not ended")
    }

    /// Reads the next event, skipping `fresh` events.
    async fn next_skipping_fresh(&mut self) -> Event {
        loop {
            let event = self.next().await;
            if event.event != "fresh" {
                return event;
            }
        }
    }
}

async fn revoke_subject(server: &TestServer, subject: &str, number: u8) -> u64 {
    let revocation = v1::RevokeWhereRequest {
        tenant: TENANT.to_owned(),
        request: name(number),
        subject: subject.to_owned(),
        ..v1::RevokeWhereRequest::default()
    };
    let response =
        server.revocations().revoke_where(with_deadline(revocation)).await.expect("a response");
    response.into_inner().position
}

/// Asserts that the event is a cutoff of `subject` at `position`.
fn assert_cutoff(event: &Event, subject: &str, position: u64) {
    assert_eq!(event.event, "revocation", "{event:?}");
    assert_eq!(event.data["changes"][0]["cutoff"]["subject"], subject, "{event:?}");
    assert_eq!(event.data["at"]["position"], position.to_string(), "{event:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reconnecting_client_resumes_after_its_last_event_id() {
    let server = TestServer::start().await;
    let mut source = EventSource::open(&server, "tenant=acme", None).await;
    let start_event = source.next().await;
    assert_eq!(start_event.event, "started");

    let first_revocation = revoke_subject(&server, "alice", 20).await;
    let alice_event = source.next_skipping_fresh().await;
    assert_cutoff(&alice_event, "alice", first_revocation);

    // The node periodically sends a `fresh` event with its position. A client can resume from that
    // event's id, as from any other.
    let freshness_event = source.next().await;
    assert_eq!(freshness_event.event, "fresh");
    let position: u64 =
        freshness_event.data["position"].as_str().expect("text").parse().expect("a number");
    assert!(position >= first_revocation && freshness_event.id.is_some());
    let age_ms = freshness_event.data["ageMs"].as_str().expect("text").parse::<u64>();
    assert!(age_ms.is_ok(), "the event must report its age: {freshness_event:?}");

    // Bob is revoked while no client is connected.
    drop(source);
    let second_revocation = revoke_subject(&server, "bob", 21).await;

    let mut resumed_stream =
        EventSource::open(&server, "tenant=acme&snapshot=true", alice_event.id.as_deref()).await;
    assert_eq!(resumed_stream.next().await.event, "started", "a resumed stream has no snapshot");
    assert_cutoff(&resumed_stream.next_skipping_fresh().await, "bob", second_revocation);

    // The cursor can also be passed in the URL.
    let from = format!("tenant=acme&from={}", start_event.id.expect("an id"));
    let mut third_stream = EventSource::open(&server, &from, None).await;
    assert_eq!(third_stream.next().await.event, "started");
    assert_cutoff(&third_stream.next_skipping_fresh().await, "alice", first_revocation);
    assert_cutoff(&third_stream.next_skipping_fresh().await, "bob", second_revocation);
    server.stop().await;
}

/// Follows the recipe in `docs/reference/http.md`: a read returns a position that covers all
/// acknowledged writes, and the client waits until the stream reaches it.
#[tokio::test(flavor = "multi_thread")]
async fn event_stream_catches_up_to_the_position_that_a_read_returned() {
    let server = TestServer::start().await;
    let mut source = EventSource::open(&server, "tenant=acme", None).await;
    let revocation_position = revoke_subject(&server, "alice", 20).await;

    let body = json!({ "tenant": TENANT, "tokens": [{ "subject": "bob", "client": "web" }] });
    let response = call(server.addr, "/v1/RevocationService/CheckAccess", &body).await;
    assert_eq!(response.status, 200, "{response:?}");
    let response: Value = serde_json::from_str(&response.body).expect("JSON");
    let text = response["read"]["position"].as_str().expect("a position");
    let read_position = text.parse::<u64>().expect("a number");
    assert!(
        read_position >= revocation_position,
        "the read must cover the acknowledged revocation"
    );

    let mut positions = Vec::new();
    loop {
        let event = source.next().await;
        let position = event.data["at"]["position"].as_str().or(event.data["position"].as_str());
        positions
            .push(position.expect("each event has a position").parse::<u64>().expect("a number"));
        if positions.last() >= Some(&read_position) {
            break;
        }
    }
    assert!(
        positions.contains(&revocation_position),
        "the stream skipped the revocation: {positions:?}"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_can_start_with_a_snapshot() {
    let server = TestServer::start().await;
    let mut positions = Vec::new();
    for number in 0..130_u8 {
        positions.push(revoke_subject(&server, &format!("subject {number}"), number + 10).await);
    }

    let mut source = EventSource::open(&server, "tenant=acme&snapshot=true", None).await;
    assert_eq!(source.next().await.event, "snapshot");
    for (number, position) in positions.iter().enumerate() {
        let event = source.next().await;
        assert_cutoff(&event, &format!("subject {number}"), *position);
        assert_eq!(event.id, None, "a snapshot can't be resumed halfway");
    }
    let snapshot_complete_event = source.next().await;
    assert_eq!(snapshot_complete_event.event, "complete");

    // Later revocations follow the snapshot, and a client can resume from its end.
    let later_revocation = revoke_subject(&server, "later", 200).await;
    assert_cutoff(&source.next_skipping_fresh().await, "later", later_revocation);
    let mut resumed_stream = EventSource::open(
        &server,
        "tenant=acme&snapshot=true",
        snapshot_complete_event.id.as_deref(),
    )
    .await;
    assert_eq!(resumed_stream.next().await.event, "started");
    assert_cutoff(&resumed_stream.next_skipping_fresh().await, "later", later_revocation);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_cursor_resets_the_last_event_id() {
    let server = TestServer::start().await;
    let mut source = EventSource::open(&server, "tenant=acme", None).await;
    let id = source.next().await.id.expect("an id");

    // Derive two unusable cursors from a valid one: a day old, and from another cluster.
    let mut cursor_fields = id.split('.').map(str::to_owned);
    let mut next_cursor_field = || cursor_fields.next().expect("three parts");
    let cluster = next_cursor_field();
    let position = next_cursor_field();
    let timestamp = next_cursor_field();
    let long_ago = timestamp.parse::<u64>().expect("a number") - 24 * 60 * 60 * 1_000;
    let expired_cursor = format!("{cluster}.{position}.{long_ago}");
    let other_cluster = format!("{}.{position}.{timestamp}", "09".repeat(16));

    for (cursor, reason) in [(expired_cursor, "COMPACTED"), (other_cluster, "WRONG_CLUSTER")] {
        let mut source =
            EventSource::open(&server, "tenant=acme&snapshot=true", Some(&cursor)).await;
        let event = source.next().await;
        assert_eq!((event.event.as_str(), event.id.as_deref()), ("compacted", Some("")));
        assert_eq!(event.data["reason"], reason);
        assert_eq!(source.try_next().await, None, "the stream must end");
    }

    // An invalid query gets an HTTP error, which doesn't quote the query.
    for (query, status) in [
        ("", 400),
        ("tenant=acme&tenant=acme", 400),
        ("tenant=acme&from=1.2.3", 400),
        ("tenant=acme&nonsense=jrt_secret", 400),
        ("tenant=nobody", 404),
        ("tenant=nobody&snapshot=true", 404),
    ] {
        let response = get(server.addr, &format!("{PATH}?{query}")).await;
        assert_eq!(response.status, status, "{query}: {response:?}");
        assert!(!response.body.contains("secret"), "{response:?}");
    }

    let response = request(server.addr, "POST", PATH, &[], b"").await;
    assert_eq!(
        (response.status, response.header("allow")),
        (405, Some("GET,HEAD")),
        "{response:?}"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn last_event_id_overrides_a_stale_cursor_in_the_url() {
    let server = TestServer::start().await;
    let position = revoke_subject(&server, "alice", 20).await;
    let query = format!("tenant=acme&from={}.1.1", "09".repeat(16));

    let mut source = EventSource::open(&server, &query, None).await;
    assert_eq!(source.next().await.event, "compacted");
    assert_eq!(source.next().await.event, "snapshot", "a snapshot must follow");
    assert_cutoff(&source.next().await, "alice", position);
    let snapshot_complete_event = source.next().await;
    assert_eq!(snapshot_complete_event.event, "complete");

    // A browser reconnects with the same URL, and adds `Last-Event-ID`.
    let mut resumed_stream =
        EventSource::open(&server, &query, snapshot_complete_event.id.as_deref()).await;
    assert_eq!(resumed_stream.next().await.event, "started", "the header overrides the URL");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn event_stream_sends_an_end_event_if_the_cluster_has_no_majority() {
    let mut servers = crate::clusters::start_cluster_with(|config| config).await;
    servers[0].create_tenant().await;

    // Stop two of the three nodes, so that the cluster loses its quorum.
    let survivor = servers.pop().expect("three nodes");
    for server in servers {
        server.stop().await;
    }

    let mut source = EventSource::open(&survivor, "tenant=acme&snapshot=true", None).await;
    let end_event = source.next().await;
    assert_eq!(end_event.event, "end", "{end_event:?}");
    assert_eq!(source.try_next().await, None);

    let http_response = get(survivor.addr, &format!("{PATH}?tenant=acme&snapshot=true")).await;
    assert!(
        [503, 504].contains(&http_response.status),
        "other clients get a status: {http_response:?}"
    );
    survivor.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_sends_an_end_event() {
    let mut server = TestServer::start().await;
    let mut source = EventSource::open(&server, "tenant=acme", None).await;
    assert_eq!(source.next().await.event, "started");
    server.request_stop();
    let end_event = source.next_skipping_fresh().await;
    assert_eq!(
        (end_event.event.as_str(), &end_event.data["reason"]),
        ("end", &"SHUTTING_DOWN".into())
    );
    assert_eq!(source.try_next().await, None);
    server.stop().await;
}
