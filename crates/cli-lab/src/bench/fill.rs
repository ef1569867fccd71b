//! Creates the families for a benchmark, as fast as the nodes allow.

use std::time::Duration;

use anyhow::Result;
use hdrhistogram::Histogram;
use jeton_client::{Issued, NewFamily, Tenant};
use tokio::time::Instant;

use super::nodes::{CLIENT, STEP_TIMEOUT};
use super::report::{as_f64, micros, rounded_ratio};
use jeton_cli_base::output::numbers::format_number;
use jeton_cli_base::output::print_stderr;
use jeton_cli_base::runtime::parallel;

/// A family that the benchmark has created, with the timing of its request.
#[derive(Debug)]
pub struct CreatedFamily {
    /// The family's number, which is part of its subject's name.
    pub number: u32,
    /// The family's first token.
    pub issued: Issued,
    /// When the response arrived, relative to the first request.
    completed_at: Duration,
    latency: Duration,
}

/// The families that were created for a benchmark, and how long creating them took.
#[derive(Debug)]
pub struct FillResult {
    /// The families, in no particular order.
    pub families: Vec<CreatedFamily>,
    /// The time that it took to create all families.
    pub elapsed: Duration,
}

/// Returns the default family for `number`, with a unique subject and one device.
pub fn default_family(number: u32) -> NewFamily {
    NewFamily::new(format!("user-{number}"), CLIENT).device("bench")
}

/// Creates `family_count` families with `caller_count` concurrent callers. Stops early at
/// `deadline`. `tenants` are handles to one tenant over separate connections, and are used
/// round-robin.
pub async fn create_families(
    tenants: &[Tenant],
    family_count: u32,
    caller_count: u32,
    deadline: Option<Instant>,
    new_family: fn(u32) -> NewFamily,
) -> Result<FillResult> {
    let tenants = tenants.to_vec();
    let started_at = Instant::now();
    let create = move |number| {
        let tenant = tenants[number as usize % tenants.len()].clone();
        async move {
            let sent_at = Instant::now();
            let issued = tenant.create_family(new_family(number), STEP_TIMEOUT).await?;
            let received_at = Instant::now();
            Ok(CreatedFamily {
                number,
                issued,
                completed_at: received_at - started_at,
                latency: received_at - sent_at,
            })
        }
    };

    let families =
        parallel::run_all("creating families", family_count, caller_count, deadline, create)
            .await?;
    let fill_result = FillResult { families, elapsed: started_at.elapsed() };

    let count = format_number(fill_result.families.len() as u64);
    let seconds = fill_result.elapsed.as_secs_f64();
    print_stderr(&format!("{count} families in {seconds:.1} s"));
    Ok(fill_result)
}

impl FillResult {
    /// Returns the creation rate, in families per second, for the first and for the last tenth of
    /// the families.
    pub fn first_and_last_tenth_per_s(&self) -> (f64, f64) {
        first_and_last_tenth_rates(self.families.iter().map(|family| family.completed_at).collect())
    }

    /// Returns the latencies in microseconds.
    pub fn latencies(&self) -> Result<Histogram<u64>> {
        // The histogram keeps three significant digits.
        let mut latencies = Histogram::new(3)?;
        for family in &self.families {
            latencies.record(micros(family.latency))?;
        }
        Ok(latencies)
    }
}

/// Returns two rates in responses per second: for the first 10 % of the responses, and for the last
/// 10 %.
fn first_and_last_tenth_rates(mut completion_times: Vec<Duration>) -> (f64, f64) {
    completion_times.sort_unstable();
    let tenth_of_count = completion_times.len().div_ceil(10);
    // Returns the time at which `count` responses had arrived.
    let time_after = |count: usize| match count {
        0 => Duration::ZERO,
        count => completion_times[count - 1],
    };
    let total_count = completion_times.len();
    let first_tenth_time = time_after(tenth_of_count);
    let last_tenth_time = time_after(total_count) - time_after(total_count - tenth_of_count);

    let responses = as_f64(tenth_of_count as u64);
    let first_rate = rounded_ratio(responses, first_tenth_time.as_secs_f64());
    let last_rate = rounded_ratio(responses, last_tenth_time.as_secs_f64());
    (first_rate, last_rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_is_reported_for_the_start_and_end_of_family_creation() {
        // 50 responses arrive at ten per second, and then 50 at one per second. Reverse them,
        // because the input need not be sorted.
        let mut completion_times: Vec<_> =
            (1..=50).map(|tenth| Duration::from_millis(tenth * 100)).collect();
        completion_times.extend((1..=50).map(|second| Duration::from_secs(5 + second)));
        completion_times.reverse();

        assert_eq!(first_and_last_tenth_rates(completion_times), (10.0, 1.0));
        assert_eq!(first_and_last_tenth_rates(vec![Duration::from_secs(2)]), (0.5, 0.5));
        assert_eq!(first_and_last_tenth_rates(Vec::new()), (0.0, 0.0));
    }
}
