//! Delays the reply to an end, such as a revocation, until the local checks of all nodes see it.
//!
//! Only a node that has applied an end may wait for it, because only then does it know the setting
//! and the members at that position. Usually that is the leader.

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use jeton_core::command::Operation;
use jeton_core::ids::{Position, RecordKind};
use jeton_core::local_checks::end_of;
use jeton_core::planted::Fault;
use jeton_core::reply::Reply;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::{FRESH_FOR, LocalChecks};

/// Longest wait for the members. A clock that runs 5 % slow takes 1.053 s for
/// [`LOCAL_CHECK_WINDOW`].
const WAIT_MAX: Duration = Duration::from_millis(1_100);
/// Delay per query in flight before the next query, which limits the load on an unresponsive
/// member.
const QUESTION_PAUSE: Duration = Duration::from_millis(2);

fn wait_max() -> Duration {
    if Fault::ShortWait.is_planted() { FRESH_FOR } else { WAIT_MAX }
}

fn raise(known: &watch::Sender<Position>, to: Position) {
    known.send_if_modified(|known| std::mem::replace(known, to.max(*known)) < to);
}

impl LocalChecks {
    /// The position that a reply from this node's own state must [wait](Self::wait) for, if any.
    pub(crate) fn awaited_by(&self, operation: &Operation, reply: &Reply) -> Option<Position> {
        self.awaited(|is_local| end_of(operation, reply, is_local))
    }

    /// Waits until all local checks see `position`. Call this before reporting that there was
    /// nothing left to revoke.
    pub async fn wait_for_end(&self, position: Position) {
        if let Some(position) = self.awaited(|_| Some(position)) {
            self.wait(position).await;
        }
    }

    /// Returns the position to wait for, if any. `end` returns the position of the revocation,
    /// given a predicate for the record kinds that are checked locally.
    fn awaited(
        &self,
        end: impl Fn(&dyn Fn(&RecordKind) -> bool) -> Option<Position>,
    ) -> Option<Position> {
        let checks = self.replica.progress().checks.borrow();
        let setting = &checks.setting;
        let by_this = setting.is_on.then(|| end(&|kind| setting.covers(Some(kind)))).flatten();
        // Until other nodes apply this setting, they use an earlier one that may cover any kind.
        let is_new = checks.changed_at.is_some_and(|at| at.elapsed() < wait_max())
            && !Fault::ForgottenSetting.is_planted();
        let by_earlier = (is_new && end(&|_| true).is_some()).then_some(setting.changed);
        by_this.max(by_earlier).filter(|position| *position > *self.everywhere.borrow())
    }

    /// Waits until the local checks of all nodes see `position`, which this node has applied.
    pub(crate) async fn wait(&self, position: Position) {
        raise(&self.wanted, position);
        let mut everywhere = self.everywhere.subscribe();
        // After the timeout, all earlier rounds have expired.
        let _ = timeout(wait_max(), everywhere.wait_for(|known| *known >= position)).await;
    }

    /// Queries the members on behalf of all waiting revocations. Queries outlive cancelled callers,
    /// so that a retry doesn't restart the wait.
    pub(crate) async fn run_questions(&self) {
        let mut wanted = self.wanted.subscribe();
        let mut open = FuturesUnordered::new();
        let mut asked = Position(0);
        let mut last = Instant::now();
        loop {
            let pause = QUESTION_PAUSE * open.len() as u32;
            let next = async {
                if last.elapsed() < pause {
                    sleep_until(last + pause).await;
                }
                wanted.wait_for(|wanted| *wanted > asked).await.map(|wanted| *wanted)
            };
            tokio::select! {
                biased;
                Some(()) = open.next() => {}
                Ok(position) = next => {
                    open.push(self.ask_members(position));
                    (asked, last) = (position, Instant::now());
                }
            }
        }
    }

    /// Waits for all members to apply `position`. A member that joins later needs no query: it
    /// serves checks only after applying its own membership entry.
    async fn ask_members(&self, position: Position) {
        let progress = self.replica.progress();
        let begun = Instant::now();
        let members = progress.members();
        let until = begun + wait_max();
        let removed_at = progress.checks.borrow().removed_at;
        let others = members.nodes().filter(|(node, _)| **node != self.replica.id());
        let times = others.map(|(node, member)| async move {
            // Only a confirmation shortens the wait: an unreachable member may still have callers.
            if !self.reads.applied_at(*node, member, position, until).await {
                sleep_until(until).await;
            }
            (begun.elapsed().min(wait_max()), *node)
        });
        if let Some((took, slowest)) = join_all(times).await.into_iter().max() {
            let mut waits = self.waits.lock();
            let (count, time) = waits.by_member.entry(slowest).or_default();
            (*count, *time) = (*count + 1, *time + took);
            waits.latest = Some((slowest, took));
        }
        // A removed member serves checks until its last round before the removal has expired.
        if let Some(removed_at) = removed_at.filter(|at| at.elapsed() < wait_max())
            && !Fault::ForgottenMember.is_planted()
        {
            sleep_until(removed_at + wait_max()).await;
        }
        raise(&self.everywhere, position);
    }
}
