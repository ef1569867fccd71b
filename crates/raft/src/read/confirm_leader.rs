//! Confirms that this node still leads, which it must know before each linearizable read.
//!
//! A leader can be replaced without noticing. So it asks a majority which vote each has on disk. A
//! later leader needs the vote of one of these members, given after that member had answered. So
//! everything acknowledged before the read began was acknowledged by this leader or an earlier one,
//! and is in its log. This needs no promises and no clocks.
//!
//! The leader asks only as many members as it needs, the quickest first. It asks the others only if
//! those keep the reader waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use super::Reads;
use crate::replica::quorum::LeaderState;
use crate::types::{Member, NodeId, Vote};

/// Pause before a member is asked again after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The others are asked after twice the time that the slowest of the asked members took last, plus
/// this.
const GRACE: Duration = Duration::from_millis(1);
/// Upper limit of a member's recorded time. So a member that was away is tried again when the
/// others are slow.
const SLOWEST: Duration = Duration::from_secs(1);

/// Recent answer times of the members.
#[derive(Default)]
pub(crate) struct AnswerTimes(Mutex<BTreeMap<NodeId, Duration>>);

impl AnswerTimes {
    /// A member that was never asked counts as the quickest, so that its time becomes known.
    fn of(&self, node: NodeId) -> Duration {
        self.0.lock().get(&node).copied().unwrap_or_default()
    }

    /// Records an answer time. A single one changes little, since the member may just have been
    /// busy.
    fn answered(&self, node: NodeId, took: Duration) {
        let mut known = self.0.lock();
        let old = known.entry(node).or_insert(took);
        *old = (*old * 3 + took) / 4;
    }

    /// Records that a member has not answered within this time.
    fn silent(&self, node: NodeId, since: Duration) {
        let mut known = self.0.lock();
        let old = known.entry(node).or_default();
        *old = (*old).max(since).saturating_mul(2).min(SLOWEST);
    }
}

impl Reads {
    /// Returns the index at which to read, and the term. `None` if this node doesn't lead, or no
    /// majority confirms it before the deadline.
    pub(super) async fn confirm_leader(&self, until: Instant) -> Option<LeaderState> {
        let leading = match self.replica.leading_at_rest() {
            Some(leading) => leading,
            None => self.replica.leading().await?,
        };
        if self.is_upheld(&leading, until).await? {
            return Some(leading);
        }
        // Some members run a release that answers only heartbeats. A heartbeat binds the member
        // that answers it, so a leader that has lost its majority must send none.
        let leading = self.replica.leading().await?;
        if !self.replica.has_lease(&leading) {
            return None;
        }
        let led = |answering: &BTreeSet<NodeId>| leading.is_quorum(answering);
        let answering = self.replica.followers(&leading, |node| leading.is_voter(node), until, led);
        led(&answering.await).then_some(leading)
    }

    /// Whether a majority has no newer vote. `None`: no majority has confirmed that. `Some(false)`:
    /// a member's release can't answer the question.
    async fn is_upheld(&self, leading: &LeaderState, until: Instant) -> Option<bool> {
        let mut upholding = BTreeSet::from([self.replica.id()]);
        if leading.is_quorum(&upholding) {
            return Some(true);
        }
        let (first, mut later) = self.whom_to_ask(leading);
        let asked = Instant::now();
        let slowest = first.iter().map(|(node, _)| self.answer_times.of(*node)).max();
        let patience = sleep_until(asked + slowest.unwrap_or_default() * 2 + GRACE);
        tokio::pin!(patience);
        let mut silent: BTreeSet<NodeId> = first.iter().map(|(node, _)| *node).collect();
        let ask = |(node, member)| async move {
            (node, self.ask(&leading.vote, node, member, until).await)
        };
        let mut answers: FuturesUnordered<_> = first.into_iter().map(ask).collect();
        loop {
            let said = tokio::select! {
                biased;
                said = answers.next() => said,
                () = &mut patience, if !later.is_empty() => {
                    silent.iter().for_each(|node| self.answer_times.silent(*node, asked.elapsed()));
                    answers.extend(later.drain(..).map(ask));
                    continue;
                }
            };
            match said {
                Some((node, Some(true))) => {
                    silent.remove(&node);
                    upholding.insert(node);
                    if leading.is_quorum(&upholding) {
                        return Some(true);
                    }
                    continue;
                }
                // The others may be down, and this member's answer is as good as theirs.
                Some((_, None)) => return Some(false),
                Some((_, Some(false))) => {}
                None if later.is_empty() => return None,
                None => {}
            }
            answers.extend(later.drain(..).map(ask));
        }
    }

    /// The other voters in two groups: as few of the quickest as make a majority with this node,
    /// and the rest.
    #[allow(clippy::type_complexity)]
    fn whom_to_ask(&self, leading: &LeaderState) -> (Vec<(NodeId, Member)>, Vec<(NodeId, Member)>) {
        let members = leading.membership.membership().nodes();
        let voters =
            members.filter(|(node, _)| **node != self.replica.id() && leading.is_voter(**node));
        let mut others: Vec<_> = voters.map(|(node, member)| (*node, member.clone())).collect();
        others.sort_by_key(|(node, _)| self.answer_times.of(*node));
        let mut would = BTreeSet::from([self.replica.id()]);
        let needed = others.iter().take_while(|(node, _)| {
            let lacking = !leading.is_quorum(&would);
            would.insert(*node);
            lacking
        });
        let needed = needed.count();
        let later = others.split_off(needed);
        (others, later)
    }

    /// Asks one member until it answers whether it has no newer vote. `None`: its release can't
    /// answer that.
    async fn ask(&self, vote: &Vote, node: NodeId, member: Member, until: Instant) -> Option<bool> {
        loop {
            let sent = Instant::now();
            match self.replica.peers().upholds(node, &member, vote, until).await {
                Ok(upholds) => {
                    self.answer_times.answered(node, sent.elapsed());
                    return upholds;
                }
                Err(error) => {
                    tracing::debug!(%error, "a voter was not asked to confirm the leader")
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
