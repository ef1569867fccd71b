//! Measures the round-trip latency to the configured endpoints.
//!
//! Each measurement uses a separate connection, so it never delays a call.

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

/// An endpoint within this margin of the lowest latency counts as equally near.
const NEAR: Duration = Duration::from_millis(5);
/// The number of calls per measurement. The fastest call gives the latency.
const CALLS: u32 = 3;
/// The interval between measurements of a ready node.
const KNOWN_FOR: Duration = Duration::from_secs(60);
/// The delay before an unavailable node is measured again.
const UNKNOWN_FOR: Duration = Duration::from_secs(2);

/// An endpoint's latency, or `None` if it is unavailable, and the time of the next measurement.
type Measured = (Option<Duration>, Instant);

/// The latest latency measurement of each endpoint.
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

    /// Records an endpoint's latency. `None` marks the endpoint as unavailable.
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
