//! Tests contended locks on three nodes while leaders are killed or paused, lock holders are
//! paused, and clocks are skewed. The test checks that:
//!
//! - each new holder gets a higher fence;
//! - a holder considers its lease expired before the cluster grants the lock to another holder;
//! - no two callers hold a lock at the same time;
//! - the record that a lock protects refuses writes with an outdated fence.
//!
//! For a longer run with another seed (see `CONTRIBUTING.md`), set `JETON_LOCK_GRANTS=10000
//! JETON_LOCK_SEED=7`.

mod holder;
mod reports;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jeton_client::{Consistency, Entropy, SeededEntropy, digest};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::world::{CALL_TIMEOUT, STARTUP_TIMEOUT, TestWorld};
use holder::LockHolderProcess;
use reports::{HolderReport, LockHistory};

const PROCESSES: usize = 3;
const LOCKS: usize = 6;
const LEASE_TTL: Duration = Duration::from_millis(800);
/// A lock holder treats its lease as expired at least this long before the cluster does. The margin
/// is 4 % of the TTL, which is twice the tolerated clock drift. One millisecond is subtracted,
/// because lease times are rounded to milliseconds.
const DRIFT_MARGIN: Duration = Duration::from_millis(LEASE_TTL.as_millis() as u64 * 4 / 100 - 1);
/// The kind of the records that the locks protect.
const KIND: &str = "guarded";
/// The amounts by which the test sets a node's clock ahead, in milliseconds. Each exceeds the TTL
/// of a lock's lease. Only the first is within the tolerated clock skew, so that the node keeps
/// serving.
const CLOCK_OFFSETS_MS: [i64; 4] = [1_000, 60_000, 600_000, 86_400_000];
/// The default of `clock_skew_max_ms`. A node whose clock skew exceeds it stops serving.
const SKEW_MAX_MS: i64 = 2_000;
/// The interval between two checks of whether the cluster has detected a clock skew.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The minimum number of faults of each kind in a run.
const KILLS_MIN: u64 = 2;
const PAUSES_MIN: u64 = 3;
const CLOCK_FAULTS_MIN: u64 = 2;

/// Returns the name of a lock, which is also the key of the record that it guards.
fn lock_name(lock: usize) -> String {
    format!("guard-{lock}")
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Returns a random integer below `bound`.
fn random_below(entropy: &SeededEntropy, bound: u64) -> Result<u64> {
    let mut bytes = [0; 8];
    entropy.fill(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes) % bound)
}

/// The state of a run: the cluster, the lock holders and the injected faults.
struct LockTest {
    world: TestWorld,
    rng: SeededEntropy,
    holders: Vec<LockHolderProcess>,
    reports: mpsc::UnboundedReceiver<HolderReport>,
    histories: Vec<LockHistory>,
    /// The node whose clock is ahead now, and by how many milliseconds.
    skewed_node: Option<(usize, i64)>,
    faults: FaultCounts,
}

#[derive(Debug, Default)]
struct FaultCounts {
    leaders_killed: u64,
    leaders_paused: u64,
    holders_paused: u64,
    clocks_set: u64,
    leaders_clocks_set: u64,
}

impl LockTest {
    async fn new(seed: u64) -> Result<Self> {
        let world = TestWorld::with_adjustable_clocks().await?;

        let (sender, reports) = mpsc::unbounded_channel();
        let endpoints = world.cluster.endpoints().join(",");
        let holders = (0..PROCESSES as u64)
            .map(|index| {
                LockHolderProcess::start(&endpoints, seed ^ (index + 1) << 32, sender.clone())
            })
            .collect::<Result<_>>()?;

        Ok(Self {
            world,
            rng: SeededEntropy::new(seed),
            holders,
            reports,
            histories: (0..LOCKS).map(|_| LockHistory::default()).collect(),
            skewed_node: None,
            faults: FaultCounts::default(),
        })
    }

    fn grant_count(&self) -> u64 {
        self.histories.iter().map(LockHistory::grants).sum()
    }

    /// Returns whether the locks have been acquired at least `grants_min` times, and enough faults
    /// of each kind have been injected.
    fn is_complete(&self, grants_min: u64) -> bool {
        self.grant_count() >= grants_min
            && self.faults.leaders_killed >= KILLS_MIN
            && self.faults.holders_paused >= PAUSES_MIN
            && self.faults.clocks_set >= CLOCK_FAULTS_MIN
            && self.faults.leaders_clocks_set > 0
    }

    /// Alternates between waiting for locks to be acquired and injecting a fault. Stops after at
    /// least `grants_min` acquisitions and enough faults of each kind.
    async fn run(&mut self, grants_min: u64) -> Result<()> {
        while !self.is_complete(grants_min) {
            self.wait_for_grants(10 + random_below(&self.rng, 20)?).await?;
            match random_below(&self.rng, 6)? {
                0 => self.kill_the_leader().await?,
                1 => self.pause_the_leader().await?,
                2 | 3 => self.pause_a_holder().await?,
                // At most one clock is skewed at a time.
                _ => match self.skewed_node.take() {
                    None => self.set_a_clock_ahead().await?,
                    Some((node, _)) => self.reset_clock(node).await?,
                },
            }
        }
        Ok(())
    }

    /// Waits until the holder processes have reported `count` more lock acquisitions.
    async fn wait_for_grants(&mut self, count: u64) -> Result<()> {
        // First process the reports that have already arrived, so that only later lock acquisitions
        // are counted.
        while let Ok(report) = self.reports.try_recv() {
            self.record_report(report)?;
        }

        let target = self.grant_count() + count;
        while self.grant_count() < target {
            let report = timeout(CALL_TIMEOUT * 2, self.reports.recv()).await;
            self.record_report(
                report.context("no report for a minute")?.context("all holders have exited")?,
            )?;
        }
        Ok(())
    }

    fn record_report(&mut self, report: HolderReport) -> Result<()> {
        self.histories[report.lock()].add(report).with_context(|| lock_name(report.lock()))
    }

    async fn kill_the_leader(&mut self) -> Result<()> {
        let cluster = &mut self.world.cluster;
        let leader = cluster.leader(CALL_TIMEOUT).await?;
        cluster.kill(leader).await?;
        cluster.restart(leader)?;

        match self.skewed_node {
            // If the killed leader's clock is skewed beyond the limit, the node can't become ready
            // after its restart. Wait only until the cluster has detected the skew.
            Some((node, offset_ms)) if node == leader && offset_ms > SKEW_MAX_MS => {
                self.wait_for_skew_detection(node, offset_ms).await?;
            }
            _ => cluster.wait_node_ready(leader, Instant::now() + STARTUP_TIMEOUT).await?,
        }

        self.faults.leaders_killed += 1;
        Ok(())
    }

    async fn pause_the_leader(&mut self) -> Result<()> {
        let leader = self.world.cluster.leader(CALL_TIMEOUT).await?;
        // Pause the leader for a random time. Some pauses are long enough for the other nodes to
        // elect a new leader, and some are not.
        let pause_duration = LEASE_TTL / 20 * (1 + random_below(&self.rng, 30)? as u32);

        let process = self.world.cluster.process(leader);
        process.freeze()?;
        tokio::time::sleep(pause_duration).await;
        process.thaw()?;

        self.faults.leaders_paused += 1;
        Ok(())
    }

    async fn pause_a_holder(&mut self) -> Result<()> {
        let holder = &self.holders[random_below(&self.rng, PROCESSES as u64)? as usize];
        // Pause the holder for between half and twice the lease's TTL, so that its leases sometimes
        // expire during the pause.
        let pause_in_ttl_twentieths = 10 + random_below(&self.rng, 31)? as u32;
        holder.pause(LEASE_TTL / 20 * pause_in_ttl_twentieths).await?;
        self.faults.holders_paused += 1;
        Ok(())
    }

    async fn set_a_clock_ahead(&mut self) -> Result<()> {
        let leader = self.world.cluster.leader(CALL_TIMEOUT).await?;
        // Three of the four random values select a node by its index, and the fourth selects the
        // leader. So the leader's clock is skewed more often than a follower's.
        let node = match random_below(&self.rng, 4)? as usize {
            node @ 0..3 => node,
            _ => leader,
        };
        let offset_ms =
            CLOCK_OFFSETS_MS[random_below(&self.rng, CLOCK_OFFSETS_MS.len() as u64)? as usize];

        self.world.cluster.set_clock(node, offset_ms)?;
        self.skewed_node = Some((node, offset_ms));
        self.wait_for_skew_detection(node, offset_ms).await?;

        self.faults.clocks_set += 1;
        self.faults.leaders_clocks_set += u64::from(node == leader);
        Ok(())
    }

    /// Waits until the cluster has measured the node's clock skew. If the skew exceeds the limit,
    /// also waits until another node is the leader.
    async fn wait_for_skew_detection(&self, node: usize, offset_ms: i64) -> Result<()> {
        let cluster = &self.world.cluster;
        let deadline = Instant::now() + CALL_TIMEOUT;
        loop {
            let is_detected =
                cluster.clock_skew_ms(node).await.is_some_and(|skew| skew > offset_ms / 2);
            if is_detected
                && (offset_ms <= SKEW_MAX_MS || cluster.leader(CALL_TIMEOUT).await? != node)
            {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "node {node} has {offset_ms} ms of undetected skew");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn reset_clock(&mut self, node: usize) -> Result<()> {
        self.world.cluster.set_clock(node, 0)?;
        self.world.cluster.wait_node_ready(node, Instant::now() + STARTUP_TIMEOUT).await
    }

    /// Kills the holders and checks their reports.
    async fn check_reports(&mut self) -> Result<()> {
        if let Some((node, _)) = self.skewed_node.take() {
            self.reset_clock(node).await?;
        }

        // Dropping the holders kills them, which closes the channel after their last reports.
        self.holders.clear();
        while let Some(report) = self.reports.recv().await {
            self.record_report(report)?;
        }

        let tenant = self.world.tenant()?;
        let mut min_margin = None;
        for (lock, history) in self.histories.iter().enumerate() {
            let name = lock_name(lock);
            let record = tenant
                .get_record(KIND, digest(&name), Consistency::Linearizable, CALL_TIMEOUT)
                .await?;
            let version = record.value.version;
            let value = record.value.value.to_vec();

            let result = async {
                history.check_versions()?;
                history.check_final_version(version, &String::from_utf8(value)?)?;
                history.check_holds()
            };
            min_margin = min_margin.into_iter().chain(result.await.context(name)?).min();
        }

        self.print_summary(min_margin);
        // A holder stops using its lease `DRIFT_MARGIN` early, to allow for clock drift. In this
        // test no clock drifts, so more than that margin must pass before the next holder gets the
        // lock.
        let min_margin = min_margin.context("no lease expired")?;
        ensure!(
            min_margin > DRIFT_MARGIN.as_nanos(),
            "only {min_margin} ns between a deadline and a grant"
        );

        self.check_coverage()?;
        self.world.cluster.stop_all(CALL_TIMEOUT).await
    }

    fn sum(&self, counter: impl Fn(&LockHistory) -> u64) -> u64 {
        self.histories.iter().map(counter).sum()
    }

    fn print_summary(&self, min_margin: Option<u128>) {
        println!("{} grants, {:?}", self.grant_count(), self.faults);
        println!(
            "{} leases ran out; the holder's own deadline came first by {} ms or more",
            self.sum(|history| history.ran_out),
            min_margin.unwrap_or_default() / 1_000_000
        );
        println!(
            "{} guarded writes; refused: {} of reckless holders, {} of paused ones, {} under \
             spent fences",
            self.sum(LockHistory::writes),
            self.sum(|history| history.refused_reckless),
            self.sum(|history| history.refused_careful),
            self.sum(|history| history.refused_spent)
        );
    }

    /// Fails if any lock was never acquired, or if no holder tried to write with an outdated fence.
    /// Such a run would pass without having tested the locks.
    fn check_coverage(&self) -> Result<()> {
        ensure!(
            self.histories.iter().all(|history| history.grants() > 0 && history.writes() > 0),
            "a lock had no grant or no write"
        );
        ensure!(self.sum(|history| history.refused_reckless) > 0, "no late write was refused");
        ensure!(self.sum(|history| history.refused_spent) > 0, "no spent fence was tried");
        Ok(())
    }
}

#[tokio::test]
async fn contended_locks_stay_exclusive_under_kills_pauses_and_clock_skew() -> Result<()> {
    let grants = env_number("JETON_LOCK_GRANTS", 200);
    let seed = env_number("JETON_LOCK_SEED", 12);
    println!("JETON_LOCK_GRANTS={grants} JETON_LOCK_SEED={seed}");

    let started_at = Instant::now();
    let mut test = LockTest::new(seed).await?;
    let result = match test.run(grants).await {
        Ok(()) => test.check_reports().await,
        Err(error) => Err(error),
    };

    if result.is_err() {
        test.world.cluster.keep().expect("the cluster's directory can be kept");
        println!("data and logs stay in {}", test.world.cluster.dir().display());
    }
    println!("{} s", started_at.elapsed().as_secs());
    result.with_context(|| format!("JETON_LOCK_GRANTS={grants} JETON_LOCK_SEED={seed}"))
}
