//! Slows down elections that keep failing.
//!
//! An election needs the candidate's fsync, a round trip and a voter's fsync, one after the other.
//! If these outlast the election timeout, each election is ended by the next. So after a term
//! without a commit, a node pauses before it campaigns, and each further such term doubles the
//! pause. The node still votes meanwhile, and the nodes need not agree on their pauses.

use std::time::Duration;

use jeton_core::planted::PlantedFault;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::host::random::random;

/// The pause after the first failed term. Chance makes each pause up to twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// The longest pause, before chance. It exceeds any fsync with which a write meets its deadline.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Decides when this node may next campaign.
#[derive(Default)]
pub(crate) struct ElectionBackoff(Mutex<Option<OpenTerm>>);

/// The node's current term, for as long as it has seen no commit in it.
#[derive(Clone, Copy)]
struct OpenTerm {
    term: u64,
    /// The number of terms without a commit that directly precede this one.
    failure_count: u32,
    pause_ends_at: Instant,
}

impl ElectionBackoff {
    /// Records that the node has saved a vote for a new candidate or leader in `term`.
    pub(crate) fn record_vote(&self, term: u64) {
        let mut open_term = self.0.lock();
        let failure_count =
            open_term.map_or(0, |open| open.failure_count + u32::from(open.term != term));
        let pause_ends_at = Instant::now() + random_pause(failure_count);
        *open_term = Some(OpenTerm { term, failure_count, pause_ends_at });
    }

    /// Records that an entry of `term` is committed.
    pub(crate) fn record_commit(&self, term: u64) {
        self.0.lock().take_if(|open| open.term <= term);
    }

    /// Returns how much longer the node must wait before it campaigns.
    pub(crate) fn remaining_pause(&self) -> Duration {
        self.0.lock().map_or(Duration::ZERO, |open| open.pause_ends_at - Instant::now())
    }
}

fn random_pause(failure_count: u32) -> Duration {
    if failure_count == 0 || PlantedFault::EagerCandidate.is_planted() {
        return Duration::ZERO;
    }
    let pause = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(failure_count - 1)).min(PAUSE_MAX);
    let [fraction] = random().unwrap_or_default();
    pause + pause * u32::from(fraction) / 256
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_pause(backoff: &ElectionBackoff, min_ms: u128) {
        let pause_ms = backoff.remaining_pause().as_millis();
        assert!((min_ms..=2 * min_ms).contains(&pause_ms), "{pause_ms} ms instead of {min_ms} ms");
    }

    #[tokio::test(start_paused = true)]
    async fn pause_doubles_with_each_term_that_commits_nothing() {
        let backoff = ElectionBackoff::default();
        for (term, min_ms) in (1..).zip([0, 200, 400, 800, 1_600, 3_200, 5_000, 5_000]) {
            // A second candidate in the same term is no further failure.
            for _ in 0..2 {
                backoff.record_vote(term);
                assert_pause(&backoff, min_ms);
            }
        }
        (9..100).for_each(|term| backoff.record_vote(term));
        assert_pause(&backoff, 5_000);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_commit_in_the_current_term_ends_the_backoff() {
        let backoff = ElectionBackoff::default();
        (1..=3).for_each(|term| backoff.record_vote(term));
        backoff.record_commit(2);
        assert_pause(&backoff, 400);

        backoff.record_commit(3);
        assert_pause(&backoff, 0);
        backoff.record_vote(4);
        assert_pause(&backoff, 0);
    }
}
