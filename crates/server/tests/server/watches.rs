//! A watcher receives every event once, in order, and knows how fresh its data is.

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

use crate::rig::{PATIENCE, Rig, TENANT, name, soon};
use crate::web::{call, get};

struct Watching {
    requests: mpsc::Sender<v1::WatchRequest>,
    responses: Streaming<v1::WatchResponse>,
    started: v1::FeedPosition,
}

async fn try_watch(rig: &Rig, from: Option<v1::FeedPosition>) -> Result<Watching, Status> {
    try_watch_over(rig.channel.clone(), TENANT, from).await
}

async fn try_watch_over(
    channel: Channel,
    tenant: &str,
    from: Option<v1::FeedPosition>,
) -> Result<Watching, Status> {
    let mut client = WatchServiceClient::new(channel);
    let (requests, outgoing) = mpsc::channel(64);
    let start = v1::WatchStart { tenant: tenant.to_owned(), from };
    let start = v1::watch_request::Request::Start(start);
    requests.send(v1::WatchRequest { request: Some(start) }).await.expect("open");
    let mut responses = client.watch(ReceiverStream::new(outgoing)).await?.into_inner();
    let first = timeout(PATIENCE, responses.message()).await.expect("in time")?;
    match first.and_then(|message| message.response) {
        Some(Response::Started(started)) => Ok(Watching { requests, responses, started }),
        other => panic!("not started: {other:?}"),
    }
}

impl Watching {
    async fn next(&mut self) -> Response {
        let message = timeout(PATIENCE, self.responses.message()).await.expect("in time");
        message.expect("no error").expect("not ended").response.expect("a response")
    }

    async fn event(&mut self) -> v1::RevocationEvent {
        match self.next().await {
            Response::Event(event) => event,
            other => panic!("not an event: {other:?}"),
        }
    }

    async fn probe(&mut self, nonce: u64) {
        let probe = v1::watch_request::Request::Probe(v1::WatchProbe { nonce });
        self.requests.send(v1::WatchRequest { request: Some(probe) }).await.expect("open");
    }
}

async fn cut(rig: &Rig, subject: &str, number: u8) -> u64 {
    let cut = v1::RevokeWhereRequest {
        tenant: TENANT.to_owned(),
        request: name(number),
        subject: subject.to_owned(),
        ..v1::RevokeWhereRequest::default()
    };
    let response = rig.revocations().revoke_where(soon(cut)).await.expect("an answer");
    response.into_inner().position
}

fn position(event: &v1::RevocationEvent) -> u64 {
    event.at.as_ref().expect("a place").position
}

#[tokio::test(flavor = "multi_thread")]
async fn events_come_as_they_happen_and_an_echo_comes_after_them() {
    let rig = Rig::start().await;
    let mut watching = try_watch(&rig, None).await.expect("watching");
    let mut other = try_watch(&rig, None).await.expect("watching");
    let first = cut(&rig, "alice", 20).await;
    assert_eq!(position(&watching.event().await), first, "without being asked");
    let second = cut(&rig, "bob", 21).await;
    watching.probe(7).await;
    assert_eq!(position(&watching.event().await), second);
    let Response::Echo(echo) = watching.next().await else { panic!("not an echo") };
    assert!(echo.nonce == 7 && echo.at.expect("a place").position >= second);
    for want in [first, second] {
        assert_eq!(position(&other.event().await), want, "every watcher receives every event");
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_echo_is_incomplete_until_the_events_of_a_predicate_are_sent() {
    let rig = Rig::start().await;
    let mut watching = try_watch(&rig, None).await.expect("watching");
    let attributes = json!({ "region": "eu" });
    let new = json!({ "tenant": TENANT, "session": "s", "subject": "a", "attributes": attributes });
    assert_eq!(call(rig.addr, "/v1/SessionService/CreateSession", &new).await.status, 200);
    let cut = json!({ "tenant": TENANT, "region": "eu" });
    assert_eq!(call(rig.addr, "/v1/RevocationService/RevokeWhere", &cut).await.status, 200);
    let mut events = 0;
    watching.probe(1).await;
    let echo = loop {
        match watching.next().await {
            Response::Echo(echo) if echo.incomplete => watching.probe(echo.nonce + 1).await,
            Response::Echo(echo) => break echo,
            _ => events += 1,
        }
    };
    assert_eq!(events, 1);
    assert!((1..echo.at.expect("a place").at_unix_ms).contains(&echo.horizon_unix_ms));
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_comes_back_goes_on_where_it_was_and_only_there() {
    let rig = Rig::start().await;
    let watching = try_watch(&rig, None).await.expect("watching");
    let place = watching.started.clone();
    drop(watching);
    let mut positions = Vec::new();
    for (number, subject) in (20..).zip(["a", "b", "c"]) {
        positions.push(cut(&rig, subject, number).await);
    }
    let mut again = try_watch(&rig, Some(place.clone())).await.expect("known");
    let first = again.event().await;
    assert_eq!(position(&first), positions[0]);
    let mut later = try_watch(&rig, first.at).await.expect("known");
    assert_eq!(position(&later.event().await), positions[1], "received events are not sent again");

    let reason = |status: Status| Failure::from(&status).reason.into_owned();
    let refused = |from| {
        let rig = &rig;
        async move { try_watch(rig, Some(from)).await.err().expect("refused") }
    };
    let elsewhere = v1::FeedPosition { cluster_id: Bytes::from(vec![9; 16]), ..place.clone() };
    assert_eq!(reason(refused(elsewhere).await), "WRONG_CLUSTER");
    let old = v1::FeedPosition { at_unix_ms: place.at_unix_ms - 24 * 60 * 60 * 1_000, ..place };
    assert_eq!(reason(refused(old.clone()).await), "COMPACTED");
    let beyond = v1::FeedPosition { position: u64::MAX, at_unix_ms: u64::MAX / 2, ..old };
    assert_eq!(reason(refused(beyond).await), "INVALID_REQUEST");
    rig.stop().await;
}

/// Starts with a request that is invalid in every way, and fixes one error at a time.
#[tokio::test(flavor = "multi_thread")]
async fn of_several_faults_of_a_start_the_first_of_the_page_is_reported() {
    let rig = Rig::start().await;
    let place = try_watch(&rig, None).await.expect("watching").started;
    let elsewhere = v1::FeedPosition {
        cluster_id: Bytes::from(vec![9; 16]),
        position: u64::MAX,
        at_unix_ms: 1,
    };
    let here = v1::FeedPosition { cluster_id: place.cluster_id.clone(), ..elsewhere.clone() };
    let known = v1::FeedPosition { position: place.position, ..here.clone() };
    let faults = [
        ("", elsewhere.clone(), "INVALID_REQUEST"),
        ("nobody", elsewhere, "WRONG_CLUSTER"),
        ("nobody", here.clone(), "NOT_FOUND"),
        (TENANT, here, "INVALID_REQUEST"),
        (TENANT, known, "COMPACTED"),
    ];
    for (tenant, from, reason) in faults {
        let refused = try_watch_over(rig.channel.clone(), tenant, Some(from)).await;
        let failure = Failure::from(&refused.err().expect(reason));
        assert_eq!(failure.reason, reason, "{tenant:?}: {failure}");
    }
    assert!(try_watch(&rig, Some(place)).await.is_ok());
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_what_is_in_force_and_where_to_go_on() {
    let rig = Rig::start().await;
    // Write more revocations than fit into one snapshot part.
    let mut revoked = Vec::new();
    for number in 0..130_u8 {
        revoked.push(cut(&rig, &format!("subject {number}"), number + 10).await);
    }
    let mut client = WatchServiceClient::new(rig.channel.clone());
    let request = v1::SnapshotRevocationsRequest { tenant: TENANT.to_owned() };
    let mut parts = client.snapshot_revocations(request).await.expect("an answer").into_inner();
    let mut received = Vec::new();
    let mut complete = None;
    while let Some(part) = parts.message().await.expect("no error") {
        assert!(complete.is_none(), "the last part is the last");
        received.extend(part.events.iter().map(position));
        complete = part.complete_at;
    }
    assert_eq!(received, revoked);
    let mut watching = try_watch(&rig, complete).await.expect("known");
    let next = cut(&rig, "later", 200).await;
    assert_eq!(position(&watching.event().await), next);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_stops_notifies_its_watchers() {
    let mut rig = Rig::start().await;
    let mut watching = try_watch(&rig, None).await.expect("watching");
    rig.request_stop();
    let ended = timeout(PATIENCE, watching.responses.message()).await.expect("in time");
    let failure = Failure::from(&ended.expect_err("the reason"));
    assert_eq!(failure.reason, "SHUTTING_DOWN");
    drop(watching);
    rig.stop().await;
}

/// Runs `count` concurrent revocations with maximum-length names, and returns their sorted
/// positions.
async fn cut_many(rig: &Rig, many: usize) -> Vec<u64> {
    let cuts = (0..many).map(|number| async move {
        let mut id = [7; 16];
        id[..8].copy_from_slice(&(number as u64).to_be_bytes());
        let request = v1::RequestName { id: Bytes::copy_from_slice(&id), age_ms: 0 };
        let cut = v1::RevokeWhereRequest {
            tenant: TENANT.to_owned(),
            request: Some(request),
            subject: format!("{number:0>256}"),
            client: format!("{number:0>256}"),
            ..v1::RevokeWhereRequest::default()
        };
        let response = rig.revocations().revoke_where(soon(cut)).await.expect("an answer");
        response.into_inner().position
    });
    let mut positions: Vec<u64> = stream::iter(cuts).buffer_unordered(256).collect().await;
    positions.sort_unstable();
    positions
}

/// Returns the value of a metric that has no labels.
async fn metric(rig: &Rig, name: &str) -> u64 {
    let page = get(rig.addr, "/metrics").await.body;
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("there is no {name}")).parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_that_takes_nothing_is_cut_off_and_loses_nothing() {
    let rig = Rig::start().await;
    // A separate connection, so that its unread messages delay no other stream.
    let channel = rig.connect().await;
    let mut idle = try_watch_over(channel, TENANT, None).await.expect("watching");
    let place = idle.started.clone();
    let mut eager = try_watch(&rig, None).await.expect("watching");
    // Far more events than the buffers between the node and the idle watcher can hold.
    const CUTS: usize = 6_000;
    // The eager watcher reads concurrently. Otherwise a slow machine would disconnect it too.
    let read_all = async {
        let mut positions = Vec::new();
        for _ in 0..CUTS {
            positions.push(position(&eager.event().await));
        }
        positions
    };
    let (revoked, read) = tokio::join!(cut_many(&rig, CUTS), read_all);
    assert_eq!(read, revoked, "others are not held up");
    let until = Instant::now() + 2 * PATIENCE;
    while metric(&rig, "jeton_watchers_cut_off_total").await == 0 {
        assert!(Instant::now() < until, "it was never cut off");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(metric(&rig, "jeton_watchers").await, 1);
    // The idle watcher receives the buffered events in order and without gaps, and then the error.
    let mut received = Vec::new();
    let mut last = place;
    let cut_off = loop {
        match timeout(PATIENCE, idle.responses.message()).await.expect("in time") {
            Ok(Some(message)) => match message.response {
                Some(Response::Event(event)) => {
                    received.push(position(&event));
                    last = event.at.expect("a place");
                }
                other => panic!("not an event: {other:?}"),
            },
            Ok(None) => panic!("it ended without a word"),
            Err(status) => break Failure::from(&status),
        }
    };
    assert_eq!(cut_off.reason, "SLOW_CONSUMER");
    assert!(
        !received.is_empty() && received.len() < revoked.len(),
        "{} of {}",
        received.len(),
        revoked.len()
    );
    assert_eq!(received[..], revoked[..received.len()]);
    // Resuming from the last received position yields the remaining events.
    let mut again = try_watch(&rig, Some(last)).await.expect("known");
    for want in &revoked[received.len()..] {
        assert_eq!(position(&again.event().await), *want);
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_watchers_receive_one_revocation_for_one_look() {
    const WATCHERS: usize = 1_000;
    let rig = Rig::start().await;
    let mut watchers = Vec::new();
    for _ in 0..10 {
        let channel = rig.connect().await;
        let hundred = (0..WATCHERS / 10).map(|_| try_watch_over(channel.clone(), TENANT, None));
        for watching in futures::future::join_all(hundred).await {
            watchers.push(watching.expect("watching"));
        }
    }
    assert_eq!(metric(&rig, "jeton_watchers").await, WATCHERS as u64);
    let before = metric(&rig, "jeton_feed_reads_total").await;
    let position_of = |event: v1::RevocationEvent| position(&event);
    let want = cut(&rig, "alice", 20).await;
    for watching in &mut watchers {
        assert_eq!(position_of(watching.event().await), want);
    }
    // One feed read serves all watchers. A race with the revocation can add a second read.
    let looks = metric(&rig, "jeton_feed_reads_total").await - before;
    assert!((1..=2).contains(&looks), "{looks} looks at the rows");
    drop(watchers);
    let until = Instant::now() + PATIENCE;
    while metric(&rig, "jeton_watchers").await > 0 {
        assert!(Instant::now() < until, "watchers that have gone are still there");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    rig.stop().await;
}
