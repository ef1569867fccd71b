//! Runs the steps of a sweep, throttled so that client writes keep their throughput. A *sweep*
//! visits many rows, to remove or revoke them. Each *step* is one command that the leader proposes.
//!
//! The delay between steps depends on a step's work, not on network latency. So a leader with a
//! distant quorum has several steps in flight, and sweeps as fast as a leader in a single data
//! centre.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use crate::replica::Replica;
use crate::replica::distances::{PACING_INTERVAL_MIN, REMOTE_ROUND_TRIP_MIN};

/// The outcome of a sweep step.
pub(super) enum StepOutcome<T> {
    /// The sweep has more work to do. The next step follows after a delay, which is the work time
    /// of the finished step multiplied by `delay_factor`.
    Continue { delay_factor: u32 },
    /// The sweep has finished with this result.
    Done(T),
}

/// Runs `step` repeatedly until one call returns `Done`, and returns its result. Other steps may
/// still be in flight at that point. They are abandoned but may still be applied, so an extra step
/// must be safe.
pub(super) async fn repeat<T, F>(replica: &Replica, mut step: impl FnMut() -> F) -> T
where
    F: Future<Output = StepOutcome<T>>,
{
    let mut in_flight = FuturesUnordered::new();
    // Run the first step alone, because most sweeps need only one step. Several steps may be in
    // flight only after the first step has finished and `interval` is set.
    let mut last_start = Instant::now();
    let mut interval = None::<Duration>;

    loop {
        let in_flight_max =
            if interval.is_some() { replica.peer_table().pipeline_window(1).capacity } else { 1 };
        tokio::select! {
            biased;
            Some((outcome, elapsed)) = in_flight.next() => match outcome {
                StepOutcome::Continue { delay_factor } => {
                    // The interval runs from start to start, so it includes the work itself.
                    interval = Some(work_time(elapsed, replica) * (1 + delay_factor));
                }
                StepOutcome::Done(result) => return result,
            },
            () = sleep_until(last_start + interval.unwrap_or_default()),
                if in_flight.len() < in_flight_max =>
            {
                last_start = Instant::now();
                let step = step();
                in_flight.push(async move { (step.await, last_start.elapsed()) });
            }
        }
    }
}

/// Estimates a step's work time: its duration without network latency.
fn work_time(elapsed: Duration, replica: &Replica) -> Duration {
    match replica.peer_table().call_latency() {
        latency if latency < REMOTE_ROUND_TRIP_MIN => elapsed,
        // If the quorum is in another region, subtract both the network latency and the time that
        // the step's command waited for its batch to be sent.
        latency => elapsed.saturating_sub(latency + PACING_INTERVAL_MIN).max(PACING_INTERVAL_MIN),
    }
}
