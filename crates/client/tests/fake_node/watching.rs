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

use super::node::{Act, FakeNode, config};

/// Sends a snapshot, but never begins a watch. Refuses watches of the tenants `unknown` and
/// `foreign`, and echoes the first probe of the tenant `brief`.
pub struct Stuck;

static REFUSED: AtomicU32 = AtomicU32::new(0);

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn place() -> v1::FeedPosition {
    v1::FeedPosition { cluster_id: vec![7; 16].into(), position: 9, at_unix_ms: 1 }
}

#[tonic::async_trait]
impl WatchService for Stuck {
    type WatchStream = Answers<v1::WatchResponse>;
    type SnapshotRevocationsStream = Answers<v1::SnapshotRevocationsResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<v1::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let first = request.into_inner().message().await?.and_then(|first| first.request);
        match first {
            Some(v1::watch_request::Request::Start(start)) if start.tenant == "unknown" => {
                REFUSED.fetch_add(1, Ordering::Relaxed);
                Err(Status::not_found("there is no such tenant"))
            }
            Some(v1::watch_request::Request::Start(start)) if start.tenant == "foreign" => {
                Err(Status::unauthenticated("this key is unknown"))
            }
            Some(v1::watch_request::Request::Start(start)) if start.tenant.starts_with("brief") => {
                let started = v1::watch_response::Response::Started(place());
                let echo = v1::WatchEcho {
                    nonce: 1,
                    at: Some(v1::FeedPosition { position: 10, ..place() }),
                    horizon_unix_ms: 500,
                    formed_unix_ms: 1_000,
                    horizon_position: 5,
                    incomplete: start.tenant == "brief-sweeping",
                };
                let answers = [started, v1::watch_response::Response::Echo(echo)];
                let answers = answers.map(|it| Ok(v1::WatchResponse { response: Some(it) }));
                Ok(Response::new(stream::iter(answers).chain(stream::pending()).boxed()))
            }
            _ => std::future::pending().await,
        }
    }

    async fn snapshot_revocations(
        &self,
        _: Request<v1::SnapshotRevocationsRequest>,
    ) -> Result<Response<Self::SnapshotRevocationsStream>, Status> {
        let complete_at = Some(place());
        let all = v1::SnapshotRevocationsResponse { complete_at, events: Vec::new() };
        Ok(Response::new(stream::iter([Ok(all)]).boxed()))
    }
}

#[tokio::test]
async fn a_snapshot_is_returned_although_the_watch_does_not_begin() {
    let tenant = FakeNode::start(|_| Act::Swallow).await.acme().await;
    let probe_every = Duration::from_millis(10);
    let silence_max = Duration::from_millis(50);
    let mut watcher = tenant.watch(Begin::Snapshot, probe_every, silence_max);
    let first = tokio::time::timeout(Duration::from_secs(30), watcher.next()).await;
    assert!(matches!(first, Ok(Notice::Snapshot { .. })), "{first:?}");
}

#[tokio::test]
async fn a_refused_watch_names_the_reason_and_keeps_no_node_busy() {
    let node = FakeNode::start(|_| Act::Swallow).await;
    let tenant = node.client().await.tenant("unknown").unwrap();
    let probe_every = Duration::from_millis(10);
    let silence_max = Duration::from_secs(10);
    let mut watcher = tenant.watch(Begin::Now, probe_every, silence_max);
    // The watcher backs off for at least 25, 50, 100, 200 and then 400 ms.
    let notice = tokio::time::timeout(Duration::from_secs(1), watcher.next()).await;
    assert!(notice.is_err(), "{notice:?}");
    assert!((1..10).contains(&REFUSED.load(Ordering::Relaxed)), "{REFUSED:?}");
    let why = watcher.why_left().expect("it was refused");
    assert!(why.contains("no such tenant"), "{why}");
}

#[tokio::test]
async fn a_rejected_key_is_an_error_of_the_first_load() {
    let node = FakeNode::start(|_| Act::Swallow).await;
    let view = node.client().await.tenant("foreign").unwrap().view(ViewOptions::default()).unwrap();
    let loaded = view.fresh(Position(0), Duration::from_secs(30)).await;
    assert!(matches!(loaded, Err(Error::Denied { .. })), "{loaded:?}");
}

#[tokio::test]
async fn a_view_that_allows_stale_data_must_load_and_obeys_the_horizon() {
    let node = FakeNode::start(|_| Act::Swallow).await;
    let tenant = node.client().await.tenant("brief-sweeping").unwrap();
    let view = tenant.view(ViewOptions { on_stale: OnStale::Allow, ..Default::default() }).unwrap();
    assert_eq!(view.check(&Claims::default()), Verdict::Stale(None));
    let echoed = async {
        while view.position() < Position(10) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), echoed).await.unwrap();
    assert_eq!(view.staleness(), None, "an incomplete echo makes no view fresh");
    let allows = |issued_at: Option<u64>, position| {
        let issued_at = issued_at.map(UnixMs);
        let claims = Claims { issued_at, position: Some(Position(position)), ..Claims::default() };
        view.check(&claims).allows()
    };
    assert!(allows(Some(1_000), 4) && allows(None, 5));
    assert!(!allows(Some(999), 5) && !allows(None, 4));
    let only_iat = |at| Claims { issued_at: Some(UnixMs(at)), ..Claims::default() };
    assert!(view.check(&only_iat(500)).allows() && !view.check(&only_iat(499)).allows());
}

#[tokio::test]
async fn a_view_ages_while_the_machine_is_suspended() {
    static SLEPT_S: AtomicU64 = AtomicU64::new(0);
    let node = FakeNode::start(|_| Act::Swallow).await;
    let config = config([&node]).clock(|| Duration::from_secs(SLEPT_S.load(Ordering::Relaxed)));
    let tenant = Client::connect(config).await.unwrap().tenant("brief").unwrap();
    let view = tenant.view(ViewOptions::default()).unwrap();
    view.fresh(Position(0), Duration::from_secs(30)).await.unwrap();
    assert_eq!(view.check(&Claims::default()), Verdict::Active);
    SLEPT_S.store(60, Ordering::Relaxed);
    assert_eq!(view.check(&Claims::default()), Verdict::Stale(Some(Duration::from_secs(60))));
}
