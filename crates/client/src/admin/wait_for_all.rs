//! Waits until every member of the cluster has applied the log up to a given position.

use std::time::Duration;

use jeton_types::ids::Position;
use jeton_wire::pb::v1;
use tokio::time::Instant;

use super::Admin;
use crate::client::Deadline;
use crate::error::Error;
use crate::transport::call::AttemptTiming;
use crate::transport::retry::RetryPolicy;

/// The part of an attempt's timeout that is reserved for the response to arrive.
const RESPONSE_MARGIN: Duration = Duration::from_millis(250);
/// `wait_for_all` sends another request only if at least this much time remains until its deadline.
const RETRY_TIME_MIN: Duration = Duration::from_millis(500);
/// The maximum server-side wait of one request, in milliseconds.
const WAIT_MAX_MS: u64 = 60_000;

/// Members that did not confirm in time that they have applied a position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// The node id and client address of each member that has not confirmed the log position.
    pub nodes: Vec<(u64, String)>,
    /// How long after this response the lagging members may still serve stale data. Until then, a
    /// read with bounded staleness at such a member may miss the write at the awaited position.
    pub bounded_reads_safe_after: Duration,
}

impl Admin {
    /// Waits until every member, including learners, has applied `position`. Returns `None` on
    /// success, or the lagging members if the deadline passes first. In both cases, the write at
    /// that position has taken effect.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn wait_for_all(
        &self,
        position: Position,
        deadline: impl Into<Deadline>,
    ) -> Result<Option<Pending>, Error> {
        let deadline = deadline.into();
        loop {
            // Have the node wait for less than the attempt's timeout. Otherwise the attempt would
            // time out before the response with the list of lagging members arrives. If time is
            // short, the margin takes at most half of it.
            let build_request = |timing: AttemptTiming| {
                let wait = timing
                    .remaining
                    .saturating_sub(RESPONSE_MARGIN)
                    .max(timing.remaining / 2)
                    .as_millis();
                let wait_ms = u64::try_from(wait).unwrap_or(u64::MAX).clamp(1, WAIT_MAX_MS);
                v1::WaitForAllRequest { position: position.0, wait_ms }
            };

            let response =
                self.call_with_timing(RetryPolicy::Read, deadline, build_request).await?;
            if response.pending.is_empty() {
                return Ok(None);
            }

            if Instant::now() + RETRY_TIME_MIN >= deadline.at() {
                let pending_nodes = response.pending.into_iter();
                let safe_after = Duration::from_millis(response.bounded_reads_safe_after_ms);
                return Ok(Some(Pending {
                    nodes: pending_nodes.map(|member| (member.node, member.client_addr)).collect(),
                    bounded_reads_safe_after: safe_after,
                }));
            }
        }
    }
}
