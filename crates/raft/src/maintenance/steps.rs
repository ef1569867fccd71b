//! Repeats the steps of a sweep, with pauses that leave the log to the clients.
//!
//! A pause follows from the work that a step causes, not from the time that it waits for the
//! network. So a leader with a distant majority has several steps under way, and sweeps as fast as
//! one in a single data centre.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use crate::replica::Replica;
use crate::replica::distances::{APART_MIN, FAR};

/// What should follow a step.
pub(super) enum Next<T> {
    /// Another step, after a pause of this many times its work.
    Rest(u32),
    /// Nothing: the sweep has this result.
    Done(T),
}

/// Runs steps until one is the last. Steps that are under way by then must be harmless.
pub(super) async fn repeat<T, F>(replica: &Replica, mut step: impl FnMut() -> F) -> T
where
    F: Future<Output = Next<T>>,
{
    let mut under_way = FuturesUnordered::new();
    // The second step waits for the first, since most sweeps need only one.
    let mut last = Instant::now();
    let mut apart = None::<Duration>;
    loop {
        let most = if apart.is_some() { replica.distances().window(1).most } else { 1 };
        tokio::select! {
            biased;
            Some((next, took)) = under_way.next() => match next {
                Next::Rest(factor) => apart = Some(work_in(took, replica) * (1 + factor)),
                Next::Done(result) => return result,
            },
            () = sleep_until(last + apart.unwrap_or_default()), if under_way.len() < most => {
                last = Instant::now();
                let step = step();
                under_way.push(async move { (step.await, last.elapsed()) });
            }
        }
    }
}

/// The part of a step's time in which the nodes have worked.
fn work_in(took: Duration, replica: &Replica) -> Duration {
    match replica.distances().of_calls() {
        near if near < FAR => took,
        // A step also waits for its batch to start.
        far => took.saturating_sub(far + APART_MIN).max(APART_MIN),
    }
}
