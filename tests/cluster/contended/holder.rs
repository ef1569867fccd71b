//! A process that competes for locks, holds them, writes the records that they protect, and reports
//! all of this.
//!
//! The process runs the test binary, with the ignored test [`child_process`] as its entry point.
//! Most holders are *careful*: they check their lease before each write, and some renew it to hold
//! the lock for longer than the TTL. *Reckless* holders write without checking. Occasionally, a
//! holder writes with the *spent* fence of its previous grant.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use jeton_client::{
    Acquisition, Client, Config, Fence, Lease, NewLease, NewRecord, Performed, SeededEntropy, Step,
    Tenant, When, digest,
};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::reports::{HolderReport, WriterBehaviour};
use super::{KIND, LEASE_TTL, LOCKS, lock_name, random_below};
use crate::world::{CALL_TIMEOUT, TENANT};

/// The environment variable that passes the seed and the cluster's endpoints to a holder.
const HOLDER_ENV: &str = "JETON_TEST_HOLDER";
/// The number of tasks in each holder process. They are spread evenly over the locks.
const TASKS: usize = 8;
/// The maximum time that a task waits in a lock's queue.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a holder normally keeps a lock. A holder that keeps the lock for longer waits this long
/// before each write.
const SHORT_HOLD_DURATION: Duration = Duration::from_millis(3);
const WRITE_DELAY: Duration = Duration::from_millis(25);
/// The largest gap between two clock readings that count as simultaneous.
const CLOCK_READ_GAP_MAX: Duration = Duration::from_millis(1);

/// Reads the machine's monotonic clock, on which every process's `Instant` is based.
fn clock_ns() -> u128 {
    let now = clock_gettime(ClockId::Monotonic);
    Duration::try_from(now).map_or(0, |now| now.as_nanos())
}

/// Converts `instant` to nanoseconds on the machine's monotonic clock, as `clock_ns` returns them.
/// The result may be slightly earlier than `instant`.
fn instant_ns(instant: Instant) -> u128 {
    loop {
        let before = Instant::now();
        let clock = clock_ns();
        let after = Instant::now();
        // Use the clock readings only if they were taken almost at the same time. Otherwise the
        // process was paused between them, so read the clocks again.
        if after - before < CLOCK_READ_GAP_MAX {
            let remaining_ns = instant.saturating_duration_since(after).as_nanos();
            return clock + remaining_ns - after.saturating_duration_since(instant).as_nanos();
        }
    }
}

fn report(line: HolderReport) {
    println!("{}", line.to_line());
}

/// Competes for the locks until it is killed.
#[tokio::test]
#[ignore = "not a test: the process that another test starts and kills"]
async fn child_process() -> Result<()> {
    let settings = std::env::var(HOLDER_ENV).context(HOLDER_ENV)?;
    let (seed, endpoints) = settings.split_once(' ').context("expected a seed and endpoints")?;
    let seed: u64 = seed.parse()?;

    // The test framework has printed the test's name without a newline. Add one, so that the first
    // report begins on its own line.
    println!();

    let tenant = Client::connect(Config::new(endpoints.split(','))).await?.tenant(TENANT)?;
    let tasks = (0..TASKS).map(|task| {
        let rng = SeededEntropy::new(seed + task as u64);
        let lock = task % LOCKS;
        let contender = LockContender {
            tenant: tenant.clone(),
            lock,
            rng,
            previous_fence: None,
            write_count: 0,
        };
        tokio::spawn(contender.run())
    });

    for task in join_all(tasks).await {
        task??;
    }
    Ok(())
}

/// A task that repeatedly acquires one lock.
struct LockContender {
    tenant: Tenant,
    lock: usize,
    rng: SeededEntropy,
    /// The fence that this task received when it last acquired the lock.
    previous_fence: Option<Fence>,
    /// Counts the task's writes, so that each value is unique.
    write_count: u64,
}

impl LockContender {
    async fn run(mut self) -> Result<()> {
        loop {
            let request = NewLease::new(lock_name(self.lock)).ttl(LEASE_TTL).wait(ACQUIRE_TIMEOUT);
            // Failures are expected while nodes are killed, so retry.
            let Ok(Acquisition::Granted(lease)) = self.tenant.acquire(request, CALL_TIMEOUT).await
            else {
                continue;
            };

            let lock = self.lock;
            let fence = lease.fence();
            report(HolderReport::Granted { lock, fence: fence.0, at_ns: clock_ns() });

            // After a quarter of the acquisitions, first try a write with the fence from the
            // previous acquisition. The cluster must refuse that write.
            if let Some(previous_fence) = self.previous_fence.replace(fence)
                && random_below(&self.rng, 4)? == 0
            {
                self.write(previous_fence, WriterBehaviour::Spent, || false).await;
            }

            // Choose at random how to use the lock. In 2 of 24 cases, write without checking the
            // lease. In 1 case, hold the lock for so long that the lease must be renewed. Otherwise
            // hold it briefly.
            match random_below(&self.rng, 24)? {
                0 | 1 => self.hold_recklessly(lease).await?,
                2 => self.hold_carefully(lease, LEASE_TTL * 3 / 2).await?,
                _ => self.hold_carefully(lease, SHORT_HOLD_DURATION).await?,
            }
        }
    }

    /// Holds the lock for `duration`, or until the lease is lost.
    async fn hold_carefully(&mut self, lease: Lease, duration: Duration) -> Result<()> {
        let lock = self.lock;
        let fence = lease.fence();
        let deadline = Instant::now() + duration;
        let mut until_ns = 0;

        loop {
            // Read the clock before checking the lease. If the check succeeds, the lease was
            // certainly valid at `now_ns`.
            let now_ns = clock_ns();
            if !lease.is_held() {
                break;
            }
            until_ns = now_ns;
            if Instant::now() >= deadline {
                break;
            }

            // Wait between checking the lease and writing, so that the test sometimes pauses this
            // process between the two.
            tokio::time::sleep(WRITE_DELAY.min(duration)).await;
            self.write(fence, WriterBehaviour::Careful, || lease.is_held()).await;
        }

        let ran_out = !lease.is_held();
        if ran_out {
            until_ns = instant_ns(lease.until());
        }
        report(HolderReport::Held { lock, fence: fence.0, until_ns, ran_out });

        if ran_out {
            // Give up the lease without releasing the lock, so that the test can observe when the
            // cluster lets the lease expire.
            drop(lease.into_name());
        } else if random_below(&self.rng, 3)? > 0 {
            drop(lease.release(CALL_TIMEOUT).await);
        }
        // If neither branch above has consumed the lease, dropping it here releases the lock. That
        // happens for one third of the leases that have not expired.
        Ok(())
    }

    /// Sleeps until around the lease's expiry, then writes without checking the lease.
    async fn hold_recklessly(&mut self, lease: Lease) -> Result<()> {
        let lock = self.lock;
        let fence = lease.fence();
        let until_ns = instant_ns(lease.until());

        // Stop renewing the lease.
        drop(lease.into_name());
        report(HolderReport::Held { lock, fence: fence.0, until_ns, ran_out: true });

        // Sleep for between half the TTL and twice the TTL.
        let delay = LEASE_TTL / 20 * (10 + random_below(&self.rng, 31)? as u32);
        tokio::time::sleep(delay).await;
        self.write(fence, WriterBehaviour::Reckless, || false).await;
        Ok(())
    }

    /// Overwrites the record that the lock protects, on condition that the lock is held with
    /// `fence`, and reports the result. If the write is refused, the report includes the result of
    /// `is_held`: whether this holder still considers its lease valid.
    async fn write(&mut self, fence: Fence, writer: WriterBehaviour, is_held: impl Fn() -> bool) {
        self.write_count += 1;
        let lock = self.lock;
        let name = lock_name(self.lock);
        let value = format!("{}/{}", fence.0, self.write_count);
        let put = NewRecord::new(KIND, digest(&name)).value(value);
        let transaction = self.tenant.transact().when(When::lock_held(&name, fence));

        report(HolderReport::Sent { lock, writer });
        // A failed write may or may not have taken effect, so there is no result to report.
        let Ok(response) = transaction.then(Step::put_record(put)).send(CALL_TIMEOUT).await else {
            return;
        };

        let fence = fence.0;
        let position = response.position.0;
        match response.outcome.as_deref() {
            Ok([Performed::RecordPut { version }]) => {
                report(HolderReport::Wrote { lock, fence, writer, version: *version, position });
            }
            _ => report(HolderReport::Refused { lock, fence, writer, held: is_held() }),
        }
    }
}

/// A handle to a child process that competes for locks.
pub struct LockHolderProcess {
    child: Child,
}

impl LockHolderProcess {
    /// Starts a holder that sends its reports to `reports`.
    pub fn start(
        endpoints: &str,
        seed: u64,
        reports: mpsc::UnboundedSender<HolderReport>,
    ) -> Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .args(["contended::holder::child_process", "--exact", "--ignored"])
            .args(["--nocapture", "--test-threads=1"])
            .env(HOLDER_ENV, format!("{seed} {endpoints}"))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;

        let stdout = child.stdout.take().context("the holder's stdout is not piped")?;
        tokio::spawn(async move {
            let mut lines = BufReader::new(stdout).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                if let Some(line) = HolderReport::parse(&line) {
                    // Sending fails only if the test has ended and dropped the receiver.
                    let _ = reports.send(line);
                }
            }
        });

        Ok(Self { child })
    }

    /// Pauses the process with SIGSTOP for `duration`.
    pub async fn pause(&self, duration: Duration) -> Result<()> {
        self.signal("-STOP").await?;
        tokio::time::sleep(duration).await;
        self.signal("-CONT").await
    }

    /// Sends `signal` to the holder process, but not to its process group.
    async fn signal(&self, signal: &str) -> Result<()> {
        let pid = self.child.id().context("the holder has exited")?.to_string();
        let status = Command::new("kill").args([signal, &pid]).status().await?;
        ensure!(status.success(), "can't signal a holder");
        Ok(())
    }
}
