//! Runs the steps of a sweep, throttled so that client writes keep their throughput.
//!
//! The delay between steps depends on a step's work, not on network latency. So a leader with a
//! distant quorum has several steps in flight, and sweeps as fast as a leader in a single data
//! centre.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use crate::replica::Replica;
use crate::replica::distances::{APART_MIN, FAR};

/// The outcome of a sweep step.
pub(super) enum Next<T> {
    /// Run another step, after a delay of this multiple of the step's work time.
    Rest(u32),
    /// The sweep has finished with this result.
    Done(T),
}

/// Runs steps until one returns `Done`. Steps that are still in flight then must be harmless.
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

/// Estimates a step's work time: its duration without network latency.
fn work_in(took: Duration, replica: &Replica) -> Duration {
    match replica.distances().of_calls() {
        near if near < FAR => took,
        // A step also waits for its batch to start.
        far => took.saturating_sub(far + APART_MIN).max(APART_MIN),
    }
}
