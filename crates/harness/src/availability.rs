//! Checks that a cluster stays available during slow and partial failures. The simulation and
//! `jeton chaos` share these three invariants:
//!
//! 1. If a majority has working disks and links, writes succeed.
//! 2. If `jeton cluster check` says OK, any one node can be stopped or restarted, and a revocation
//!    still succeeds.
//! 3. No automatic hand-over of the leadership leaves fewer nodes serving.
//!
//! [`AvailabilityProbe::observe`] checks the first and the third. For the second, the test then
//! stops one of [`Observation::nodes_to_stop`], and calls [`AvailabilityProbe::expect_write`].

mod observation;
mod topology;

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::{FutureExt as _, select_all};
use jeton_client::{Access, Claims, Client, Consistency, Error, NewRecord, Tenant, digest};
use jeton_core::limits::ACCESS_CHECKS_MAX;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngCore as _, SeedableRng as _};
use tokio::time::{Instant, sleep, timeout};

pub use observation::Observation;
pub use topology::Topology;

use crate::uphold;

/// The time after which the leadership of a new cluster has moved to the best node.
pub const PLACEMENT_TIME: Duration = Duration::from_secs(45);
/// The pause between two successful writes at one node, and between two requests for its status.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed write, and between two checks of the invariants.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// With local checks, a revocation waits this long for a member that doesn't confirm it.
const REVOCATION_WAIT: Duration = Duration::from_millis(1_100);
/// The size of the record that the probe writes before each revocation. It exceeds the MTU, so that
/// the probe detects links that drop full-size packets.
const RECORD_BYTES: usize = 2_000;
/// The kind and the key of that record, and the OAuth client of the revoked tokens.
const PROBE_NAME: &str = "probe";

/// The time that a cluster gets to react to a fault.
#[derive(Debug, Clone, Copy)]
pub struct TimeLimits {
    /// The longest time for which writes may fail at all nodes.
    pub write_gap: Duration,
    /// The detection timeout: after this time, the cluster's status must reflect a fault. Writes
    /// must also resume within this time after a leadership hand-over, or after a second fault.
    pub notice: Duration,
}

impl TimeLimits {
    /// The limits in one data centre.
    pub const LOCAL: Self =
        Self { write_gap: Duration::from_secs(5), notice: Duration::from_secs(20) };
    /// The limits across regions.
    pub const REGIONS: Self =
        Self { write_gap: Duration::from_secs(15), notice: Duration::from_secs(30) };

    /// Allows writes to fail for the whole detection timeout. For example, two faults at once may
    /// need several elections.
    #[must_use]
    pub fn with_slow_failover(self) -> Self {
        Self { write_gap: self.notice, ..self }
    }

    /// Allows for the time that a revocation waits for a broken member, if local checks are on.
    #[must_use]
    pub fn with_local_checks(self, are_on: bool) -> Self {
        let wait = if are_on { REVOCATION_WAIT } else { Duration::ZERO };
        Self { write_gap: self.write_gap + wait, ..self }
    }

    /// Returns how long an observation must last to poll each node after the detection timeout.
    fn observation_min(self) -> Duration {
        self.notice + PROBE_INTERVAL * 2
    }
}

/// Writes at each node, and reads each node's status. A *write* is a record of 2 kB, followed by
/// the revocation of an access token.
pub struct AvailabilityProbe {
    clients: Vec<Client>,
    tenants: Vec<Tenant>,
    limits: TimeLimits,
    next_token: AtomicU64,
    /// The ids of the tokens whose revocation was acknowledged.
    revoked_tokens: Mutex<Vec<String>>,
}

impl AvailabilityProbe {
    /// Creates a probe from one client for each voter. Each client must call only its own node.
    /// The revoked tokens are numbered from `first_token`.
    pub fn new(
        clients: Vec<Client>,
        tenant: &str,
        limits: TimeLimits,
        first_token: u32,
    ) -> Result<Self> {
        let tenants = clients.iter().map(|client| client.tenant(tenant));
        let tenants = tenants.collect::<Result<_, _>>()?;
        let next_token = AtomicU64::new(first_token.into());
        Ok(Self { clients, tenants, limits, next_token, revoked_tokens: Mutex::default() })
    }

    /// Watches the cluster for `duration`, during which the injected faults must not change.
    /// Returns early if `jeton cluster check` reports OK although `topology` has no node to spare,
    /// so that the caller can test that claim.
    ///
    /// # Errors
    /// Fails as soon as the first or the third invariant is violated.
    pub async fn observe(&self, topology: &Topology, duration: Duration) -> Result<Observation> {
        let duration = duration.max(self.limits.observation_min());
        let observation = Mutex::new(Observation::new(topology.clone(), self.limits));

        let mut probes = Vec::new();
        for node in 0..self.clients.len() {
            probes.push(self.poll_status(node, &observation).boxed_local());
        }
        for node in topology.working_nodes() {
            probes.push(self.keep_writing(node, &observation).boxed_local());
        }
        let check_until_complete = async {
            while !observation.lock().is_complete(duration) {
                sleep(POLL_INTERVAL).await;
                observation.lock().check_invariants()?;
            }
            anyhow::Ok(())
        };

        tokio::select! {
            biased;
            (Err(violation), ..) = select_all(probes) => return Err(violation),
            verdict = check_until_complete => verdict?,
        }
        Ok(observation.into_inner())
    }

    /// Fails unless a write succeeds at some node within the detection timeout.
    pub async fn expect_write(&self) -> Result<()> {
        let retry_at = async |node| {
            while self.write(node).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let attempts = (0..self.tenants.len()).map(|node| retry_at(node).boxed_local());
        let limit = self.limits.notice;
        let has_succeeded = timeout(limit, select_all(attempts)).await.is_ok();
        uphold!(Availability, has_succeeded, "no write succeeds for {limit:?}");
        Ok(())
    }

    /// Checks that all acknowledged revocations are in force at each of `nodes`. Returns their
    /// number.
    pub async fn verify_revocations(&self, nodes: &[Tenant]) -> Result<usize> {
        let tokens = self.revoked_tokens.lock().clone();
        let mut claims = Vec::new();
        for token in &tokens {
            claims.push(Claims { client: Some(PROBE_NAME), jti: Some(token), ..Claims::default() });
        }

        for (number, tenant) in (1..).zip(nodes) {
            for batch in claims.chunks(ACCESS_CHECKS_MAX) {
                let check = tenant.check_access(batch, Consistency::default(), self.limits.notice);
                let verdicts = check.await.context("can't check the revoked tokens")?.value;
                uphold!(
                    Durability,
                    !verdicts.contains(&Access::Active),
                    "node {number} lacks a revocation"
                );
            }
        }
        Ok(tokens.len())
    }

    async fn poll_status(
        &self,
        node: usize,
        observation: &Mutex<Observation>,
    ) -> Result<Infallible> {
        loop {
            if let Ok(status) = self.clients[node].admin().status(CALL_TIMEOUT).await {
                observation.lock().record_status(node, &status)?;
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn keep_writing(
        &self,
        node: usize,
        observation: &Mutex<Observation>,
    ) -> Result<Infallible> {
        loop {
            let started_at = Instant::now();
            observation.lock().record_attempt();
            if self.write(node).await.is_ok() {
                observation.lock().record_write(node, started_at);
                sleep(PROBE_INTERVAL).await;
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn write(&self, node: usize) -> Result<(), Error> {
        let tenant = &self.tenants[node];
        let number = self.next_token.fetch_add(1, Ordering::Relaxed);
        // Random bytes stay large if they are compressed.
        let mut value = vec![0; RECORD_BYTES];
        StdRng::seed_from_u64(number).fill_bytes(&mut value);
        let record = NewRecord::new(PROBE_NAME, digest(PROBE_NAME)).value(value);
        tenant.put_record(record, CALL_TIMEOUT).await?;

        let token = format!("token-{number}");
        tenant.revoke_access_token(token.as_str(), PROBE_NAME, None, CALL_TIMEOUT).await?;
        self.revoked_tokens.lock().push(token);
        Ok(())
    }
}
