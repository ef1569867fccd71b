//! A load generator. Each *caller* is a task that has one request in flight, and sends the next
//! either immediately or on a schedule.

use std::future::Future;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use hdrhistogram::Histogram;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::meter::{Nodes, ResourceUsage, UsageMeter};
use super::report::{SIGNIFICANT_DIGITS, as_f64, micros};
use jeton_cli_base::runtime::progress::with_timer_bar;

/// The requests that one caller of a benchmark sends, one after another.
pub trait Workload: Send + 'static {
    /// Sends one request, and verifies the response.
    fn send_request(&mut self) -> impl Future<Output = Result<()>> + Send;
}

/// The results of a measurement.
#[derive(Debug)]
pub struct Measurement {
    /// Latencies as the callers measured them, in microseconds.
    pub latencies: Histogram<u64>,
    /// The resources that the nodes used.
    pub usage: ResourceUsage,
}

/// A set of running callers, which are aborted on drop.
#[derive(Debug)]
pub struct LoadGenerator<W> {
    callers: JoinSet<Result<CallerResult<W>>>,
    stage: watch::Sender<Stage>,
}

/// The current stage of the load, shared by all callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Callers send requests, but don't record latencies.
    Unmeasured,
    /// Callers send requests, and record latencies.
    Measured,
    /// Callers send no more requests.
    Stopped,
}

/// A stopped caller's workload, and the latencies that it has recorded.
#[derive(Debug)]
struct CallerResult<W> {
    workload: W,
    /// Latencies during the measurement, in microseconds.
    latencies: Vec<u32>,
}

impl<W: Workload> LoadGenerator<W> {
    /// Starts the callers. `rate` is their combined number of requests per second. With `None`,
    /// they send as fast as they can.
    pub fn start(callers: Vec<W>, rate: Option<u32>) -> Self {
        let stage = watch::Sender::new(Stage::Unmeasured);
        let count = callers.len();
        let started_at = Instant::now();

        let mut tasks = JoinSet::new();
        for (caller_index, work) in callers.into_iter().enumerate() {
            let schedule = rate.map(|rate| Schedule::new(caller_index, count, rate, started_at));
            tasks.spawn(run_caller(work, schedule, stage.subscribe()));
        }
        Self { callers: tasks, stage }
    }

    /// Awaits `future` while the callers keep running. Returns an error at once if a caller fails.
    pub async fn run_during<T>(&mut self, future: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            result = future => result,
            Some(joined) = self.callers.join_next() => match joined.context("a caller panicked")? {
                Ok(_) => bail!("a caller of the benchmark stopped early"),
                Err(error) => Err(error),
            },
        }
    }

    /// Lets the callers run for `duration`. Returns an error at once if a caller fails.
    async fn keep_running(&mut self, duration: Duration) -> Result<()> {
        let delay = async {
            sleep(duration).await;
            Ok(())
        };
        self.run_during(delay).await
    }

    /// Starts or stops recording latencies.
    fn set_recording(&self, is_recording: bool) {
        self.stage.send_replace(if is_recording { Stage::Measured } else { Stage::Unmeasured });
    }

    /// Stops the callers after their current request. Returns each caller's [`Workload`], and the
    /// measured latencies.
    pub async fn stop(mut self) -> Result<(Vec<W>, Histogram<u64>)> {
        self.stage.send_replace(Stage::Stopped);

        let mut callers = Vec::new();
        let mut latencies = Histogram::new(SIGNIFICANT_DIGITS)?;
        while let Some(caller) = self.callers.join_next().await {
            let caller = caller.context("a caller panicked")??;
            for latency in caller.latencies {
                latencies.record(latency.into())?;
            }
            callers.push(caller.workload);
        }
        Ok((callers, latencies))
    }
}

async fn run_caller<W: Workload>(
    mut workload: W,
    mut schedule: Option<Schedule>,
    mut stage: watch::Receiver<Stage>,
) -> Result<CallerResult<W>> {
    let mut latencies = Vec::new();
    while *stage.borrow() != Stage::Stopped {
        let due_at = match &mut schedule {
            None => Instant::now(),
            Some(schedule) => tokio::select! {
                due = schedule.wait_until_due() => due,
                _ = stage.wait_for(|stage| *stage == Stage::Stopped) => break,
            },
        };

        workload.send_request().await?;
        let latency = due_at.elapsed();
        if *stage.borrow() == Stage::Measured {
            latencies.push(u32::try_from(micros(latency)).unwrap_or(u32::MAX));
        }
    }
    Ok(CallerResult { workload, latencies })
}

/// A caller's fixed send schedule, independent of response times. The callers' schedules are evenly
/// staggered. For example, with 4 callers at 100 requests per second, each sends every 40 ms, and
/// they start at 0, 10, 20 and 30 ms.
#[derive(Debug)]
struct Schedule {
    next_due: Instant,
    interval: Duration,
}

impl Schedule {
    /// Creates the schedule for the caller with index `caller_index`, out of `callers` callers that
    /// together send `rate` requests per second.
    fn new(caller_index: usize, callers: usize, rate: u32, started_at: Instant) -> Self {
        let time_for_requests =
            |count: usize| Duration::from_secs_f64(as_f64(count as u64) / f64::from(rate));
        Self {
            next_due: started_at + time_for_requests(caller_index),
            interval: time_for_requests(callers),
        }
    }

    /// Waits until the next request is due, and returns the instant from which its latency is
    /// measured.
    ///
    /// An overdue request is measured from its scheduled time. This avoids coordinated omission: a
    /// stall then shows in every request that it delays. If the caller had to sleep, the request is
    /// measured from the wake-up, so that the timer's inaccuracy is not included.
    async fn wait_until_due(&mut self) -> Instant {
        let mut due_at = self.next_due;
        if due_at > Instant::now() {
            sleep_until(due_at).await;
            due_at = Instant::now();
        }
        self.next_due += self.interval;
        due_at
    }
}

/// Runs the callers for `warmup`, and then measures them for `duration`. They send `rate` requests
/// per second, or as many as they can if `rate` is `None`. Returns the callers, so that they can be
/// reused, and the measurement.
pub async fn measure<W: Workload>(
    nodes: &impl Nodes,
    callers: Vec<W>,
    warmup: Duration,
    duration: Duration,
    rate: Option<u32>,
) -> Result<(Vec<W>, Measurement)> {
    let mut load = LoadGenerator::start(callers, rate);
    load.keep_running(warmup).await?;

    let meter = UsageMeter::start(nodes).await?;
    load.set_recording(true);
    with_timer_bar("measuring", duration, load.keep_running(duration)).await?;
    load.set_recording(false);
    let usage = meter.stop(nodes).await?;

    let (callers, latencies) = load.stop().await?;
    Ok((callers, Measurement { latencies, usage }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake workload whose requests take the given durations.
    struct FakeWorkload(Vec<Duration>);

    impl Workload for FakeWorkload {
        async fn send_request(&mut self) -> Result<()> {
            sleep(self.0.pop().unwrap_or(Duration::from_millis(1))).await;
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stall_increases_latency_of_every_request_that_it_delays() {
        // A hundred requests per second, and the first response takes 50 ms instead of one.
        let workloads = vec![FakeWorkload(vec![Duration::from_millis(50)])];
        let mut load = LoadGenerator::start(workloads, Some(100));
        load.set_recording(true);
        load.keep_running(Duration::from_millis(995)).await.unwrap();
        let (_, latencies) = load.stop().await.unwrap();

        assert_eq!(latencies.len(), 100);
        let delayed_request_count = latencies.count_between(2_000, 1_000_000);
        assert_eq!(
            delayed_request_count, 6,
            "the requests due at 0, 10, 20, 30, 40 and 50 ms must be late"
        );
        assert!(latencies.max() >= 50_000);
    }

    #[tokio::test(start_paused = true)]
    async fn request_rate_is_shared_by_all_callers() {
        let mut load =
            LoadGenerator::start((0..500).map(|_| FakeWorkload(Vec::new())).collect(), Some(10));
        load.set_recording(true);
        load.keep_running(Duration::from_millis(1_950)).await.unwrap();

        // Each caller sleeps 50 s between requests, but stopping must not wait for that.
        let stopped_at = Instant::now();
        let (callers, latencies) = load.stop().await.unwrap();
        assert!(stopped_at.elapsed() < Duration::from_millis(10));
        assert_eq!((callers.len(), latencies.len()), (500, 20));
    }
}
