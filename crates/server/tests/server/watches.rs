//! A watcher receives every event once and in order, and can check that it is up to date.
//!
//! For that check it sends a `Probe` (a heartbeat request). The node responds with an `Echo`, after
//! it has sent the events that happened before the probe.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use jeton_wire::Failure;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::watch_service_client::WatchServiceClient;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use v1::watch_response::Response;

use crate::test_server::{TENANT, TEST_TIMEOUT, TestServer, name, with_deadline};
use crate::web::{call, get};

/// The client side of an open `Watch` stream.
struct Watcher {
    requests: mpsc::Sender<v1::WatchRequest>,
    responses: Streaming<v1::WatchResponse>,
    /// The feed position at which the stream started.
    started: v1::FeedPosition,
}

async fn try_watch(server: &TestServer, from: Option<v1::FeedPosition>) -> Result<Watcher, Status> {
    try_watch_over(server.channel.clone(), TENANT, from).await
}

async fn try_watch_over(
    channel: Channel,
    tenant: &str,
    from: Option<v1::FeedPosition>,
) -> Result<Watcher, Status> {
    let mut client = WatchServiceClient::new(channel);
    let (requests, outgoing) = mpsc::channel(64);
    let start = v1::WatchStart { tenant: tenant.to_owned(), from };
    let start = v1::watch_request::Request::Start(start);
    requests.send(v1::WatchRequest { request: Some(start) }).await.expect("an open stream");

    let mut responses = client.watch(ReceiverStream::new(outgoing)).await?.into_inner();
    let first = timeout(TEST_TIMEOUT, responses.message()).await.expect("in time")?;
    match first.and_then(|message| message.response) {
        Some(Response::Started(started)) => Ok(Watcher { requests, responses, started }),
        other => panic!("not started: {other:?}"),
    }
}

impl Watcher {
    async fn next(&mut self) -> Response {
        let message = timeout(TEST_TIMEOUT, self.responses.message()).await.expect("in time");
        message.expect("no error").expect("not ended").response.expect("a response")
    }

    async fn next_event(&mut self) -> v1::RevocationEvent {
        match self.next().await {
            Response::Event(event) => event,
            other => panic!("not an event: {other:?}"),
        }
    }

    /// Sends a heartbeat request. The node responds with an `Echo` that carries `nonce`.
    async fn send_probe(&mut self, nonce: u64) {
        let heartbeat_request = v1::watch_request::Request::Probe(v1::WatchProbe { nonce });
        self.requests
            .send(v1::WatchRequest { request: Some(heartbeat_request) })
            .await
            .expect("an open stream");
    }
}

/// Revokes `subject` with request id `number`, and returns the position of the revocation.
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

fn position(event: &v1::RevocationEvent) -> u64 {
    event.at.as_ref().expect("a position").position
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_gets_each_event_immediately_and_before_the_next_heartbeat_response() {
    let server = TestServer::start().await;
    let mut watcher = try_watch(&server, None).await.expect("watching");
    let mut other_watcher = try_watch(&server, None).await.expect("watching");

    let first = revoke_subject(&server, "alice", 20).await;
    assert_eq!(position(&watcher.next_event().await), first, "pushed without a probe");

    // An event that happened before a heartbeat request must arrive before the heartbeat response.
    let second = revoke_subject(&server, "bob", 21).await;
    watcher.send_probe(7).await;
    assert_eq!(position(&watcher.next_event().await), second);
    let Response::Echo(echo) = watcher.next().await else { panic!("not an echo") };
    assert!(echo.nonce == 7 && echo.at.expect("a position").position >= second);

    for expected in [first, second] {
        assert_eq!(
            position(&other_watcher.next_event().await),
            expected,
            "every watcher receives every event"
        );
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeat_reports_that_events_are_still_pending() {
    let server = TestServer::start().await;
    let mut watcher = try_watch(&server, None).await.expect("watching");

    // A revocation by region is a predicate, so the node finds its matches in the background.
    let attributes = json!({ "region": "eu" });
    let session =
        json!({ "tenant": TENANT, "session": "s", "subject": "a", "attributes": attributes });
    assert_eq!(call(server.addr, "/v1/SessionService/CreateSession", &session).await.status, 200);
    let revocation = json!({ "tenant": TENANT, "region": "eu" });
    assert_eq!(
        call(server.addr, "/v1/RevocationService/RevokeWhere", &revocation).await.status,
        200
    );

    // Send heartbeat requests until a response reports that no events are missing. The session's
    // revocation event must have arrived by then.
    let mut event_count = 0;
    watcher.send_probe(1).await;
    let heartbeat_response = loop {
        match watcher.next().await {
            Response::Echo(echo) if echo.incomplete => watcher.send_probe(echo.nonce + 1).await,
            Response::Echo(echo) => break echo,
            _ => event_count += 1,
        }
    };
    assert_eq!(event_count, 1);

    // The heartbeat response reports when the retained event history begins. That time must be
    // nonzero and in the past.
    assert!(
        (1..heartbeat_response.at.expect("a position").at_unix_ms)
            .contains(&heartbeat_response.horizon_unix_ms)
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_resumes_from_a_valid_position_and_refuses_invalid_ones() {
    let server = TestServer::start().await;
    let watcher = try_watch(&server, None).await.expect("watching");
    let cursor = watcher.started.clone();
    drop(watcher);

    let mut positions = Vec::new();
    for (number, subject) in (20..).zip(["a", "b", "c"]) {
        positions.push(revoke_subject(&server, subject, number).await);
    }

    let mut resumed_watcher =
        try_watch(&server, Some(cursor.clone())).await.expect("a valid position");
    let first_event = resumed_watcher.next_event().await;
    assert_eq!(position(&first_event), positions[0]);
    let mut later_watcher = try_watch(&server, first_event.at).await.expect("a valid position");
    assert_eq!(
        position(&later_watcher.next_event().await),
        positions[1],
        "received events are not sent again"
    );

    // A position is refused if it belongs to another cluster, is too old, or lies in the future.
    let reason = |status: Status| Failure::from(&status).reason.into_owned();
    let expect_watch_error = |from| {
        let server = &server;
        async move { try_watch(server, Some(from)).await.err().expect("refused") }
    };
    let other_cluster = v1::FeedPosition { cluster_id: Bytes::from(vec![9; 16]), ..cursor.clone() };
    assert_eq!(reason(expect_watch_error(other_cluster).await), "WRONG_CLUSTER");
    let too_old =
        v1::FeedPosition { at_unix_ms: cursor.at_unix_ms - 24 * 60 * 60 * 1_000, ..cursor };
    assert_eq!(reason(expect_watch_error(too_old.clone()).await), "COMPACTED");
    let in_future = v1::FeedPosition { position: u64::MAX, at_unix_ms: u64::MAX / 2, ..too_old };
    assert_eq!(reason(expect_watch_error(in_future).await), "INVALID_REQUEST");
    server.stop().await;
}

/// Starts with a request that is invalid in every way, and fixes one error at a time.
#[tokio::test(flavor = "multi_thread")]
async fn watch_request_with_several_errors_reports_them_in_the_documented_order() {
    let server = TestServer::start().await;
    let cursor = try_watch(&server, None).await.expect("watching").started;
    let other_cluster = v1::FeedPosition {
        cluster_id: Bytes::from(vec![9; 16]),
        position: u64::MAX,
        at_unix_ms: 1,
    };
    let this_cluster =
        v1::FeedPosition { cluster_id: cursor.cluster_id.clone(), ..other_cluster.clone() };
    let too_old = v1::FeedPosition { position: cursor.position, ..this_cluster.clone() };
    let cases = [
        ("", other_cluster.clone(), "INVALID_REQUEST"),
        ("nobody", other_cluster, "WRONG_CLUSTER"),
        ("nobody", this_cluster.clone(), "NOT_FOUND"),
        (TENANT, this_cluster, "INVALID_REQUEST"),
        (TENANT, too_old, "COMPACTED"),
    ];

    for (tenant, from, reason) in cases {
        let watch_result = try_watch_over(server.channel.clone(), tenant, Some(from)).await;
        let failure = Failure::from(&watch_result.err().expect(reason));
        assert_eq!(failure.reason, reason, "{tenant:?}: {failure}");
    }
    assert!(try_watch(&server, Some(cursor)).await.is_ok());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_returns_active_revocations_and_a_resume_position() {
    let server = TestServer::start().await;

    // Write more revocations than fit into one snapshot part.
    let mut revoked = Vec::new();
    for number in 0..130_u8 {
        revoked.push(revoke_subject(&server, &format!("subject {number}"), number + 10).await);
    }

    let mut client = WatchServiceClient::new(server.channel.clone());
    let request = v1::SnapshotRevocationsRequest { tenant: TENANT.to_owned() };
    let mut parts = client.snapshot_revocations(request).await.expect("a response").into_inner();
    let mut received = Vec::new();
    let mut resume_position = None;
    while let Some(part) = parts.message().await.expect("no error") {
        assert!(resume_position.is_none(), "only the last part has `complete_at`");
        received.extend(part.events.iter().map(position));
        resume_position = part.complete_at;
    }
    assert_eq!(received, revoked);

    // A watch from the snapshot's position begins with the next revocation.
    let mut watcher = try_watch(&server, resume_position).await.expect("a valid position");
    let next = revoke_subject(&server, "later", 200).await;
    assert_eq!(position(&watcher.next_event().await), next);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_stops_notifies_its_watchers() {
    let mut server = TestServer::start().await;
    let mut watcher = try_watch(&server, None).await.expect("watching");
    server.request_stop();
    let last_message = timeout(TEST_TIMEOUT, watcher.responses.message()).await.expect("in time");
    let failure = Failure::from(&last_message.expect_err("the stream ends with an error"));
    assert_eq!(failure.reason, "SHUTTING_DOWN");
    drop(watcher);
    server.stop().await;
}

/// Runs `count` concurrent revocations with maximum-length names, and returns their sorted
/// positions.
async fn revoke_many(server: &TestServer, count: usize) -> Vec<u64> {
    let revocations = (0..count).map(|number| async move {
        let mut id = [7; 16];
        id[..8].copy_from_slice(&(number as u64).to_be_bytes());
        let request = v1::RequestName { id: Bytes::copy_from_slice(&id), age_ms: 0 };
        let revocation = v1::RevokeWhereRequest {
            tenant: TENANT.to_owned(),
            request: Some(request),
            subject: format!("{number:0>256}"),
            client: format!("{number:0>256}"),
            ..v1::RevokeWhereRequest::default()
        };
        let response =
            server.revocations().revoke_where(with_deadline(revocation)).await.expect("a response");
        response.into_inner().position
    });
    let mut positions: Vec<u64> = stream::iter(revocations).buffer_unordered(256).collect().await;
    positions.sort_unstable();
    positions
}

/// Returns the value of a metric that has no labels.
async fn metric(server: &TestServer, name: &str) -> u64 {
    let page = get(server.addr, "/metrics").await.body;
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("there is no {name}")).parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_watcher_is_disconnected_and_can_resume_without_loss() {
    let server = TestServer::start().await;
    // The idle watcher gets its own connection, so that its unread messages delay no other stream.
    let channel = server.connect().await;
    let mut idle_watcher = try_watch_over(channel, TENANT, None).await.expect("watching");
    let cursor = idle_watcher.started.clone();
    let mut reading_watcher = try_watch(&server, None).await.expect("watching");

    // Far more events than the buffers between the node and the idle watcher can hold.
    const REVOCATIONS: usize = 6_000;

    // The fast watcher must read while the revocations are being written. Otherwise, on a slow
    // machine, it would fall behind and be disconnected like the idle watcher.
    let read_all = async {
        let mut positions = Vec::new();
        for _ in 0..REVOCATIONS {
            positions.push(position(&reading_watcher.next_event().await));
        }
        positions
    };
    let (revoked, read) = tokio::join!(revoke_many(&server, REVOCATIONS), read_all);
    assert_eq!(read, revoked, "the idle watcher doesn't block the eager one");

    let deadline = Instant::now() + 2 * TEST_TIMEOUT;
    while metric(&server, "jeton_watchers_cut_off_total").await == 0 {
        assert!(Instant::now() < deadline, "the idle watcher was never disconnected");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(metric(&server, "jeton_watchers").await, 1);

    // The watcher that has not been reading now receives its buffered events, in order and without
    // gaps. They are followed by the error that disconnected it.
    let mut received = Vec::new();
    let mut last_position = cursor;
    let failure = loop {
        match timeout(TEST_TIMEOUT, idle_watcher.responses.message()).await.expect("in time") {
            Ok(Some(message)) => match message.response {
                Some(Response::Event(event)) => {
                    received.push(position(&event));
                    last_position = event.at.expect("a position");
                }
                other => panic!("not an event: {other:?}"),
            },
            Ok(None) => panic!("the stream ended without an error status"),
            Err(status) => break Failure::from(&status),
        }
    };

    assert_eq!(failure.reason, "SLOW_CONSUMER");
    assert!(
        !received.is_empty() && received.len() < revoked.len(),
        "{} of {}",
        received.len(),
        revoked.len()
    );
    assert_eq!(received[..], revoked[..received.len()]);

    // Resuming from the last received position yields the remaining events.
    let mut resumed_watcher =
        try_watch(&server, Some(last_position)).await.expect("a valid position");
    for expected in &revoked[received.len()..] {
        assert_eq!(position(&resumed_watcher.next_event().await), *expected);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_reads_a_revocation_once_to_send_it_to_a_thousand_watchers() {
    const WATCHERS: usize = 1_000;
    let server = TestServer::start().await;
    let mut watchers = Vec::new();
    for _ in 0..10 {
        let channel = server.connect().await;
        let batch = (0..WATCHERS / 10).map(|_| try_watch_over(channel.clone(), TENANT, None));
        for watcher in futures::future::join_all(batch).await {
            watchers.push(watcher.expect("watching"));
        }
    }
    assert_eq!(metric(&server, "jeton_watchers").await, WATCHERS as u64);

    let feed_reads_before = metric(&server, "jeton_feed_reads_total").await;
    let event_position = |event: v1::RevocationEvent| position(&event);
    let expected = revoke_subject(&server, "alice", 20).await;
    for watcher in &mut watchers {
        assert_eq!(event_position(watcher.next_event().await), expected);
    }

    // The node reads the revocation feed once for all watchers. It may read twice if a read races
    // with the revocation.
    let feed_reads = metric(&server, "jeton_feed_reads_total").await - feed_reads_before;
    assert!((1..=2).contains(&feed_reads), "{feed_reads} feed reads");

    // The node forgets watchers that have disconnected.
    drop(watchers);
    let deadline = Instant::now() + TEST_TIMEOUT;
    while metric(&server, "jeton_watchers").await > 0 {
        assert!(Instant::now() < deadline, "disconnected watchers are still counted");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    server.stop().await;
}
