//! Measures how far away the configured endpoints are.
//!
//! A measurement has a connection of its own, so no call ever waits for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jeton_wire::pb::admin_v1::GetStatusRequest;
use jeton_wire::pb::admin_v1::cluster_service_client::ClusterServiceClient;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::node;
use crate::config::Config;

/// An endpoint that is at most this much further away than the nearest one is near, too.
const NEAR: Duration = Duration::from_millis(5);
/// The shortest of this many calls counts.
const CALLS: u32 = 3;
/// How long a distance is kept.
const KNOWN_FOR: Duration = Duration::from_secs(60);
/// Pause before a node that doesn't serve is measured again.
const UNKNOWN_FOR: Duration = Duration::from_secs(2);

/// An endpoint's distance if it serves, and when to measure again.
type Measured = (Option<Duration>, Instant);

/// What is known of each endpoint.
#[derive(Default)]
pub(super) struct Distances(Mutex<BTreeMap<Arc<str>, Measured>>);

impl Distances {
    /// Measures the endpoints that are due.
    pub async fn update(&self, config: &Config) {
        let is_due =
            |uri: &&String| self.0.lock().get(uri.as_str()).is_none_or(|it| it.1 <= Instant::now());
        let measured = config.endpoints.iter().filter(is_due).map(async |uri| {
            let distance = timeout(config.connect_timeout * CALLS, measure(uri, config)).await;
            self.note(uri, distance.ok().flatten());
        });
        join_all(measured).await;
    }

    /// Notes an endpoint's distance, or that it doesn't serve.
    pub fn note(&self, uri: &str, distance: Option<Duration>) {
        let due = Instant::now() + if distance.is_some() { KNOWN_FOR } else { UNKNOWN_FOR };
        self.0.lock().insert(uri.into(), (distance, due));
    }

    /// Returns the nearest endpoint, unless `current` is about as near.
    pub fn nearer_than(&self, current: &str) -> Option<Arc<str>> {
        let all = self.0.lock();
        let (least, nearest) = all.iter().filter_map(|(uri, it)| Some((it.0?, uri))).min()?;
        let now = all.get(current).and_then(|it| it.0);
        now.is_none_or(|now| now > least + NEAR).then(|| Arc::clone(nearest))
    }
}

async fn measure(uri: &str, config: &Config) -> Option<Duration> {
    let mut cluster = ClusterServiceClient::new(node::channel(uri, config).await.ok()?);
    let mut least = Duration::MAX;
    for _ in 0..CALLS {
        let sent = Instant::now();
        cluster.get_status(GetStatusRequest {}).await.ok().filter(|it| it.get_ref().ready)?;
        least = least.min(sent.elapsed());
    }
    Some(least)
}
