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

/// The client switches to another endpoint only if that lowers the latency by more than this
/// amount.
const LATENCY_TOLERANCE: Duration = Duration::from_millis(5);
/// The number of calls per measurement. The fastest call gives the latency.
const SAMPLE_COUNT: u32 = 3;
/// The interval between measurements of a ready node.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(60);
/// The delay before an unavailable node is measured again.
const MEASUREMENT_RETRY_DELAY: Duration = Duration::from_secs(2);

struct Measurement {
    /// The endpoint's latency, or `None` if the endpoint is unavailable.
    latency: Option<Duration>,
    next_measurement_at: Instant,
}

/// The latest latency measurement of each endpoint, by URI.
#[derive(Default)]
pub(super) struct Latencies(Mutex<BTreeMap<Arc<str>, Measurement>>);

impl Latencies {
    /// Measures the latency of every configured endpoint whose next measurement is due.
    pub async fn update(&self, config: &Config) {
        let is_due = |uri: &&String| {
            self.0
                .lock()
                .get(uri.as_str())
                .is_none_or(|entry| entry.next_measurement_at <= Instant::now())
        };

        let measurements = config.endpoints.iter().filter(is_due).map(async |uri| {
            let latency =
                timeout(config.connect_timeout * SAMPLE_COUNT, measure(uri, config)).await;
            self.record(uri, latency.ok().flatten());
        });
        join_all(measurements).await;
    }

    /// Records an endpoint's latency. `None` marks the endpoint as unavailable.
    pub fn record(&self, uri: &str, latency: Option<Duration>) {
        let next_measurement_at = Instant::now()
            + if latency.is_some() { MEASUREMENT_INTERVAL } else { MEASUREMENT_RETRY_DELAY };
        self.0.lock().insert(uri.into(), Measurement { latency, next_measurement_at });
    }

    /// Returns the endpoint with the lowest latency, or `None` if `current` is within
    /// [`LATENCY_TOLERANCE`] of that latency.
    pub fn nearer_than(&self, current: &str) -> Option<Arc<str>> {
        let measurements = self.0.lock();
        let (nearest_latency, nearest) =
            measurements.iter().filter_map(|(uri, entry)| Some((entry.latency?, uri))).min()?;

        let current_latency = measurements.get(current).and_then(|entry| entry.latency);
        if current_latency.is_some_and(|latency| latency <= nearest_latency + LATENCY_TOLERANCE) {
            return None;
        }
        Some(Arc::clone(nearest))
    }
}

/// Returns the fastest round trip of several status requests, or `None` if the node is unreachable
/// or not ready.
async fn measure(uri: &str, config: &Config) -> Option<Duration> {
    let mut cluster = ClusterServiceClient::new(node::channel(uri, config).await.ok()?);

    let mut lowest_latency = Duration::MAX;
    for _ in 0..SAMPLE_COUNT {
        let sent_at = Instant::now();
        let response = cluster.get_status(GetStatusRequest {}).await.ok()?;
        if !response.get_ref().ready {
            return None;
        }
        lowest_latency = lowest_latency.min(sent_at.elapsed());
    }
    Some(lowest_latency)
}
