//! Creates the families for a benchmark, as fast as the nodes allow.

use std::time::Duration;

use anyhow::Result;
use hdrhistogram::Histogram;
use jeton_client::{Issued, NewFamily, Tenant};
use tokio::time::Instant;

use super::nodes::{CLIENT, PATIENCE};
use super::report::{as_f64, micros, per};
use jeton_cli_base::output::numbers::grouped;
use jeton_cli_base::output::say;
use jeton_cli_base::runtime::parallel;

/// A created family.
#[derive(Debug)]
pub struct CreatedFamily {
    /// The family's number, which is part of its subject's name.
    pub number: u32,
    /// The family's first token.
    pub issued: Issued,
    /// When the response arrived, relative to the first request.
    at: Duration,
    took: Duration,
}

/// The families that were created for a benchmark.
#[derive(Debug)]
pub struct FillResult {
    /// The families, in no particular order.
    pub families: Vec<CreatedFamily>,
    /// Duration of the whole creation.
    pub took: Duration,
}

/// Returns the default family for `number`, with a unique subject and one device.
pub fn plain(number: u32) -> NewFamily {
    NewFamily::new(format!("user-{number}"), CLIENT).device("bench")
}

/// Creates `families` families with `callers` concurrent callers. Stops early at `deadline`.
pub async fn fill(
    tenants: &[Tenant],
    families: u32,
    callers: u32,
    until: Option<Instant>,
    family: fn(u32) -> NewFamily,
) -> Result<FillResult> {
    let tenants = tenants.to_vec();
    let began = Instant::now();
    let create = move |number| {
        let tenant = tenants[number as usize % tenants.len()].clone();
        async move {
            let asked = Instant::now();
            let issued = tenant.create_family(family(number), PATIENCE).await?;
            let answered = Instant::now();
            Ok(CreatedFamily { number, issued, at: answered - began, took: answered - asked })
        }
    };
    let families = parallel::each("creating families", families, callers, until, create).await?;
    let filled = FillResult { families, took: began.elapsed() };
    let made = grouped(filled.families.len() as u64);
    let seconds = filled.took.as_secs_f64();
    say(&format!("{made} families in {seconds:.1} s"));
    Ok(filled)
}

impl FillResult {
    /// Returns the families per second during the first tenth and during the last tenth.
    pub fn first_and_last_tenth_per_s(&self) -> (f64, f64) {
        tenths(self.families.iter().map(|family| family.at).collect())
    }

    /// Returns the latencies in microseconds.
    pub fn latencies(&self) -> Result<Histogram<u64>> {
        let mut latencies = Histogram::new(3)?;
        for family in &self.families {
            latencies.record(micros(family.took))?;
        }
        Ok(latencies)
    }
}

/// Returns the throughput of the first and the last tenth of the responses.
fn tenths(mut answers: Vec<Duration>) -> (f64, f64) {
    answers.sort_unstable();
    let tenth = answers.len().div_ceil(10);
    let at = |count: usize| match count {
        0 => Duration::ZERO,
        count => answers[count - 1],
    };
    let speed = |from, to| per(as_f64(tenth as u64), (at(to) - at(from)).as_secs_f64());
    (speed(0, tenth), speed(answers.len() - tenth, answers.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_speed_is_reported_for_the_beginning_and_the_end() {
        // First ten per second, then one per second for the second half, in no particular order.
        let mut answers: Vec<_> =
            (1..=50).map(|tenth| Duration::from_millis(tenth * 100)).collect();
        answers.extend((1..=50).map(|second| Duration::from_secs(5 + second)));
        answers.reverse();
        assert_eq!(tenths(answers), (10.0, 1.0));
        assert_eq!(tenths(vec![Duration::from_secs(2)]), (0.5, 0.5));
        assert_eq!(tenths(Vec::new()), (0.0, 0.0));
    }
}
