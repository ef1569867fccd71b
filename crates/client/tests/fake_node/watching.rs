//! Tests of watches and views when a watch fails to start, or the client's host is suspended.

use std::pin::Pin;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use jeton_client::{
    Begin, Claims, Client, Error, Notice, OnStale, Position, UnixMs, Verdict, ViewOptions,
};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::watch_service_server::WatchService;
use tonic::{Request, Response, Status, Streaming};

use super::node::{Action, FakeNode, config};

/// A watch service that sends snapshots, but normally never responds to a watch request.
///
/// It refuses watches of the tenants `unknown` and `foreign`. For tenants whose name starts with
/// `brief`, it starts the watch, responds to the first heartbeat, and then sends nothing more.
pub struct StalledWatchService;

static REFUSED_WATCHES: AtomicU32 = AtomicU32::new(0);

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn feed_position() -> v1::FeedPosition {
    v1::FeedPosition { cluster_id: vec![7; 16].into(), position: 9, at_unix_ms: 1 }
}

#[tonic::async_trait]
impl WatchService for StalledWatchService {
    type WatchStream = ResponseStream<v1::WatchResponse>;
    type SnapshotRevocationsStream = ResponseStream<v1::SnapshotRevocationsResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<v1::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let first_request =
            request.into_inner().message().await?.and_then(|first_request| first_request.request);
        match first_request {
            Some(v1::watch_request::Request::Start(start)) if start.tenant == "unknown" => {
                REFUSED_WATCHES.fetch_add(1, Ordering::Relaxed);
                Err(Status::not_found("there is no such tenant"))
            }
            Some(v1::watch_request::Request::Start(start)) if start.tenant == "foreign" => {
                Err(Status::unauthenticated("this key is unknown"))
            }
            Some(v1::watch_request::Request::Start(start)) if start.tenant.starts_with("brief") => {
                let started_response = v1::watch_response::Response::Started(feed_position());
                let heartbeat_response = v1::WatchEcho {
                    nonce: 1,
                    at: Some(v1::FeedPosition { position: 10, ..feed_position() }),
                    horizon_unix_ms: 500,
                    formed_unix_ms: 1_000,
                    horizon_position: 5,
                    incomplete: start.tenant == "brief-sweeping",
                };
                let responses =
                    [started_response, v1::watch_response::Response::Echo(heartbeat_response)];
                let responses =
                    responses.map(|message| Ok(v1::WatchResponse { response: Some(message) }));
                Ok(Response::new(stream::iter(responses).chain(stream::pending()).boxed()))
            }
            _ => std::future::pending().await,
        }
    }

    async fn snapshot_revocations(
        &self,
        _: Request<v1::SnapshotRevocationsRequest>,
    ) -> Result<Response<Self::SnapshotRevocationsStream>, Status> {
        let complete_at = Some(feed_position());
        let snapshot = v1::SnapshotRevocationsResponse { complete_at, events: Vec::new() };
        Ok(Response::new(stream::iter([Ok(snapshot)]).boxed()))
    }
}

#[tokio::test]
async fn watcher_returns_the_snapshot_even_if_the_event_stream_never_starts() {
    let tenant = FakeNode::start(|_| Action::Ignore).await.acme().await;
    let probe_interval = Duration::from_millis(10);
    let idle_timeout = Duration::from_millis(50);
    let mut watcher = tenant.watch(Begin::Snapshot, probe_interval, idle_timeout);
    let first_notice = tokio::time::timeout(Duration::from_secs(30), watcher.next()).await;
    assert!(matches!(first_notice, Ok(Notice::Snapshot { .. })), "{first_notice:?}");
}

#[tokio::test]
async fn refused_watch_reports_reason_and_backs_off() {
    let node = FakeNode::start(|_| Action::Ignore).await;
    let tenant = node.client().await.tenant("unknown").unwrap();
    let probe_interval = Duration::from_millis(10);
    let idle_timeout = Duration::from_secs(10);
    let mut watcher = tenant.watch(Begin::Now, probe_interval, idle_timeout);

    // The watcher backs off for at least 25, 50, 100, 200 and then 400 ms.
    let notice = tokio::time::timeout(Duration::from_secs(1), watcher.next()).await;
    assert!(notice.is_err(), "{notice:?}");
    assert!((1..10).contains(&REFUSED_WATCHES.load(Ordering::Relaxed)), "{REFUSED_WATCHES:?}");

    let reason = watcher.why_left().expect("the watcher must report the refusal");
    assert!(reason.contains("no such tenant"), "{reason}");
}

#[tokio::test]
async fn rejected_api_key_fails_initial_view_load() {
    let node = FakeNode::start(|_| Action::Ignore).await;
    let view = node.client().await.tenant("foreign").unwrap().view(ViewOptions::default()).unwrap();
    let result = view.fresh(Position(0), Duration::from_secs(30)).await;
    assert!(matches!(result, Err(Error::Denied { .. })), "{result:?}");
}

#[tokio::test]
async fn view_that_tolerates_staleness_still_rejects_tokens_it_cannot_check() {
    let node = FakeNode::start(|_| Action::Ignore).await;
    let tenant = node.client().await.tenant("brief-sweeping").unwrap();
    let view = tenant.view(ViewOptions { on_stale: OnStale::Allow, ..Default::default() }).unwrap();

    // Before its initial load, the view allows no token.
    assert_eq!(view.check(&Claims::default()), Verdict::Stale(None));

    // The heartbeat response carries position 10.
    let wait_for_heartbeat = async {
        while view.position() < Position(10) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), wait_for_heartbeat).await.unwrap();
    assert_eq!(view.staleness(), None, "an incomplete heartbeat must leave the view stale");

    // The node reported that the cluster was formed at 1,000 ms, and that its retained history
    // starts at 500 ms and position 5. The view can't vouch for older tokens.
    let allows_token = |issued_at: Option<u64>, position| {
        let issued_at = issued_at.map(UnixMs);
        let claims = Claims { issued_at, position: Some(Position(position)), ..Claims::default() };
        view.check(&claims).allows()
    };
    assert!(allows_token(Some(1_000), 4) && allows_token(None, 5));
    assert!(!allows_token(Some(999), 5) && !allows_token(None, 4));

    let only_iat = |at| Claims { issued_at: Some(UnixMs(at)), ..Claims::default() };
    assert!(view.check(&only_iat(500)).allows() && !view.check(&only_iat(499)).allows());
}

#[tokio::test]
async fn view_staleness_includes_time_that_the_computer_was_asleep() {
    static SUSPENDED_SECS: AtomicU64 = AtomicU64::new(0);
    let node = FakeNode::start(|_| Action::Ignore).await;
    let config =
        config([&node]).clock(|| Duration::from_secs(SUSPENDED_SECS.load(Ordering::Relaxed)));
    let tenant = Client::connect(config).await.unwrap().tenant("brief").unwrap();
    let view = tenant.view(ViewOptions::default()).unwrap();

    view.fresh(Position(0), Duration::from_secs(30)).await.unwrap();
    assert_eq!(view.check(&Claims::default()), Verdict::Active);

    // Simulate that the host sleeps for one minute, during which no heartbeat response arrives.
    SUSPENDED_SECS.store(60, Ordering::Relaxed);
    assert_eq!(view.check(&Claims::default()), Verdict::Stale(Some(Duration::from_secs(60))));
}
