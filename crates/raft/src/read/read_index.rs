//! Confirms reads in rounds. A follower asks its leader for a read index, and a leader asks the
//! voters whether it still leads ([`super::confirm_leader`]).
//!
//! One round serves all reads that arrived before it was sent. A round that fails is repeated as
//! long as a reader waits for it.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{ConfirmedRound, Reads};
use crate::types::errors::ReadError;
use crate::types::leadership::{ConfirmedIndex, Role};
use crate::types::node_health::Health;

/// Rounds under way at once: the second is sent while the first is being answered.
const ROUNDS_MAX: usize = 2;
/// A round without an answer is abandoned after this long, or after `election_max` if that is
/// longer. Then another one is tried.
const ROUND_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause after a failed round: leaders change in milliseconds, not microseconds.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The pause once rounds have failed for a second: this is no election.
const LONG_RETRY_PAUSE: Duration = Duration::from_millis(100);

impl Reads {
    /// Waits for a round that was confirmed after this call.
    pub(super) async fn new_round(&self, deadline: Instant) -> Result<ConfirmedRound, ReadError> {
        match self.confirmed_alone() {
            Some(confirmed) => Ok(confirmed),
            None => self.round(deadline).await,
        }
    }

    /// The only voter needs no round, unless its log holds entries that it has not applied.
    fn confirmed_alone(&self) -> Option<ConfirmedRound> {
        let sent = Instant::now();
        let leading = self.replica.leading_at_rest()?;
        if !leading.is_quorum(&BTreeSet::from([self.replica.id()])) {
            return None;
        }
        let (index, term) = (leading.index, leading.term());
        let index = ConfirmedIndex { index, term, stamp: self.replica.stamp(sent)? };
        self.confirm(sent);
        Some(ConfirmedRound { index, sent })
    }

    /// Waits for a read index confirmed after this call.
    pub(crate) async fn round(&self, deadline: Instant) -> Result<ConfirmedRound, ReadError> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().push(sender);
        self.more.notify_one();
        match tokio::time::timeout_at(deadline, receiver).await {
            Ok(Ok(confirmed)) => Ok(confirmed),
            Ok(Err(_)) => Err(ReadError::Shutdown),
            Err(_) => Err(ReadError::DeadlineExceeded { why: "no quorum confirmed a leader" }),
        }
    }

    /// Issues rounds for as long as the node runs.
    pub(crate) async fn run_rounds(&self) {
        // Not as separate tasks: each might have to wake another thread.
        let mut rounds = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = self.more.notified(), if rounds.len() < ROUNDS_MAX => {
                    let waiting = std::mem::take(&mut *self.waiting.lock());
                    if !waiting.is_empty() {
                        rounds.push(self.run_round(waiting));
                    }
                }
                Some(()) = rounds.next() => {}
            }
        }
    }

    async fn run_round(&self, mut waiting: Vec<oneshot::Sender<ConfirmedRound>>) {
        let began = Instant::now();
        loop {
            let sent = Instant::now();
            let until = sent + ROUND_TIMEOUT.max(self.replica.config().timers.election_max);
            let asked = tokio::time::timeout_at(until, self.ask_once(sent, until)).await;
            if let Ok(Some(index)) = asked {
                let confirmed = ConfirmedRound { index, sent };
                self.rounds.fetch_add(1, Ordering::Relaxed);
                self.replica.stages().read.add(began.elapsed());
                self.confirm(sent);
                for reader in waiting {
                    // The reader's deadline may have passed meanwhile.
                    let _ = reader.send(confirmed);
                }
                return;
            }
            waiting.retain(|reader| !reader.is_closed());
            if waiting.is_empty() || self.replica.health() == Health::Stopping {
                return;
            }
            let soon = began.elapsed() < Duration::from_secs(1);
            tokio::time::sleep(if soon { RETRY_PAUSE } else { LONG_RETRY_PAUSE }).await;
        }
    }

    /// Tries once to get a confirmed index: as leader from the voters, else from the leader.
    async fn ask_once(&self, sent: Instant, until: Instant) -> Option<ConfirmedIndex> {
        match self.replica.leadership().role {
            Role::Leader => {
                // A new leader must know the time first. Otherwise tokens that expired while there
                // was no leader would look active.
                self.replica.stamp(sent)?;
                let leading = self.confirm_leader(until).await?;
                let (index, term) = (leading.index, leading.term());
                Some(ConfirmedIndex { index, term, stamp: self.replica.stamp(Instant::now())? })
            }
            Role::Follower { leader, member } => {
                let asked = self.replica.peers().read_index(leader, &member, until).await;
                asked.inspect_err(|error| tracing::debug!(%error, "no read index")).ok()
            }
            Role::Nobody => None,
        }
    }

    /// Notes that the round sent at `sent` was confirmed.
    fn confirm(&self, sent: Instant) {
        let mut confirmed = self.confirmed.lock();
        *confirmed = (*confirmed).max(Some(sent));
    }

    /// Number of rounds that confirmed a read index since the start.
    pub(crate) fn rounds(&self) -> u64 {
        self.rounds.load(Ordering::Relaxed)
    }
}
