//! Delays the reply to a revocation, or to any other write that invalidates something, until the
//! local checks of all nodes see that write.
//!
//! Only a node that has applied the write may do the waiting, because only such a node knows the
//! local check setting and the members at the write's position. Usually that is the leader.

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use jeton_core::command::Operation;
use jeton_core::ids::{Position, RecordKind};
use jeton_core::local_checks::invalidation_position;
use jeton_core::planted::PlantedFault;
use jeton_core::reply::Reply;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::{LOCAL_CHECK_WINDOW, LocalChecks};

/// The longest time that a revocation waits for the members to apply it. It exceeds
/// [`LOCAL_CHECK_WINDOW`] to allow for clock drift: if a member's clock runs 5 % slow, its window
/// lasts 1.053 s.
const PROPAGATION_TIMEOUT: Duration = Duration::from_millis(1_100);
/// Extra delay before the members are asked again whether they have applied a revocation. It is
/// added once for each query that is still in flight, to limit the load on an unresponsive member.
const QUERY_BACKOFF_STEP: Duration = Duration::from_millis(2);

/// Returns [`PROPAGATION_TIMEOUT`]. Each `PlantedFault` in this file is a deliberate bug that only
/// tests enable.
fn propagation_timeout() -> Duration {
    if PlantedFault::ShortWait.is_planted() { LOCAL_CHECK_WINDOW } else { PROPAGATION_TIMEOUT }
}

/// Raises the watched position to `to`, and notifies the receivers only if it has increased.
fn advance_position(known: &watch::Sender<Position>, to: Position) {
    known.send_if_modified(|known| {
        if to <= *known {
            return false;
        }
        *known = to;
        true
    });
}

impl LocalChecks {
    /// Returns the position that must be visible on all nodes before `reply` is sent, so that no
    /// node's local check accepts a token that `operation` has revoked. Returns `None` if there is
    /// no need to [wait](Self::wait). This node must have computed `reply` from its own state.
    pub(crate) fn position_awaited_by(
        &self,
        operation: &Operation,
        reply: &Reply,
    ) -> Option<Position> {
        self.position_to_await(|is_local| invalidation_position(operation, reply, is_local))
    }

    /// Waits until no node can serve a local check from a state older than `position`. Call this
    /// before reporting that there was nothing left to revoke, because an earlier revocation may
    /// not have reached all nodes yet.
    pub async fn wait_for_revocation(&self, position: Position) {
        if let Some(position) = self.position_to_await(|_| Some(position)) {
            self.wait_until_visible(position).await;
        }
    }

    /// Returns the position that the local checks of all nodes must see before a revocation is
    /// acknowledged, or `None` if no wait is needed.
    ///
    /// The closure `revocation_position` must return the revocation's position if the revocation
    /// affects anything that nodes check locally. Its argument reports whether a given record kind
    /// is checked locally.
    fn position_to_await(
        &self,
        revocation_position: impl Fn(&dyn Fn(&RecordKind) -> bool) -> Option<Position>,
    ) -> Option<Position> {
        let checks = self.replica.progress().checks.borrow();
        let setting = &checks.setting;
        let mut position = if setting.is_on {
            revocation_position(&|kind| setting.covers(Some(kind)))
        } else {
            None
        };

        // If the setting for local checks has just changed, other nodes may still use the earlier
        // setting, under which any record kind may be checked locally. So wait until those nodes
        // have applied the new setting.
        let has_just_changed =
            checks.changed_at.is_some_and(|at| at.elapsed() < propagation_timeout())
                && !PlantedFault::ForgottenSetting.is_planted();
        if has_just_changed
            && revocation_position(&|_| true).is_some()
            && position.is_none_or(|position| position < setting.changed)
        {
            // `changed` is the log position at which the setting last changed.
            position = Some(setting.changed);
        }

        position.filter(|position| *position > *self.visible_position.borrow())
    }

    /// Waits until no node can serve a local check from a state older than `position`. This node
    /// must already have applied `position`.
    pub(crate) async fn wait_until_visible(&self, position: Position) {
        advance_position(&self.awaited_position, position);
        let mut visible_position = self.visible_position.subscribe();
        // It is safe to continue after the timeout, too. By then, a node that has not applied the
        // revocation has stopped checking tokens locally, because its read index is too old.
        let _ =
            timeout(propagation_timeout(), visible_position.wait_for(|known| *known >= position))
                .await;
    }

    /// Runs the task that asks the members whether they have applied the revocations whose replies
    /// are being delayed. One query serves all waiting revocations. The query continues if a
    /// revocation's call is cancelled, so that a retry of that call doesn't have to wait from the
    /// start.
    pub(crate) async fn run_member_queries(&self) {
        let mut awaited_position = self.awaited_position.subscribe();
        let mut in_flight = FuturesUnordered::new();
        let mut queried_position = Position(0);
        let mut last_sent = Instant::now();

        loop {
            let delay = QUERY_BACKOFF_STEP * in_flight.len() as u32;
            let next_position_to_query = async {
                if last_sent.elapsed() < delay {
                    sleep_until(last_sent + delay).await;
                }
                awaited_position
                    .wait_for(|wanted| *wanted > queried_position)
                    .await
                    .map(|wanted| *wanted)
            };

            tokio::select! {
                biased;
                Some(()) = in_flight.next() => {}
                Ok(position) = next_position_to_query => {
                    in_flight.push(self.query_members(position));
                    queried_position = position;
                    last_sent = Instant::now();
                }
            }
        }
    }

    /// Waits for all members to apply `position`. A member that joins later need not be asked:
    /// before it checks any token, it applies the entry that added it, which comes after
    /// `position`.
    async fn query_members(&self, position: Position) {
        let progress = self.replica.progress();
        let start = Instant::now();
        let members = progress.members();
        let deadline = start + propagation_timeout();
        let removed_at = progress.checks.borrow().removed_at;

        let others = members.nodes().filter(|(node, _)| **node != self.replica.id());
        let member_waits = others.map(|(node, member)| async move {
            // If the member doesn't confirm that it has applied the position, wait for the full
            // timeout. Until then, the member may still check tokens against its older state.
            if !self.reads.wait_for_member(*node, member, position, deadline).await {
                sleep_until(deadline).await;
            }
            (start.elapsed().min(propagation_timeout()), *node)
        });

        // In the statistics, count the whole waiting time against the member that took longest.
        if let Some((elapsed, slowest)) = join_all(member_waits).await.into_iter().max() {
            let mut waits = self.member_waits.lock();
            let (count, time) = waits.by_member.entry(slowest).or_default();
            *count += 1;
            *time += elapsed;
            waits.latest = Some((slowest, elapsed));
        }

        // A member that was just removed is not queried, but it may keep checking tokens locally
        // until its last read index is too old. Wait until that time has passed.
        if let Some(removed_at) = removed_at.filter(|at| at.elapsed() < propagation_timeout())
            && !PlantedFault::ForgottenMember.is_planted()
        {
            sleep_until(removed_at + propagation_timeout()).await;
        }

        advance_position(&self.visible_position, position);
    }
}
