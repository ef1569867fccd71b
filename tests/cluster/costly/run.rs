//! Runs all phases of expensive requests in a seeded random order. Then restarts the nodes, and
//! checks that their states are equal.
//!
//! If a phase makes a node crash or hang, the test continues with a new cluster. So a single run
//! finds every kind of request that is harmful.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::Options;
use super::bystander::BystanderTenant;
use super::input_rng::InputRng;
use super::kinds::Kind;
use super::nodes::{NODES, Nodes};
use super::phase::{self, Setup, TargetCluster};
use super::report::{PeriodMeasurements, Report};

/// The number of kinds of expensive requests that form a group. The test first sends each kind of a
/// group alone, and then all of them together.
const KINDS_PER_MIX: usize = 4;
/// The name under which the report lists the time spent deleting test data after a phase.
const CLEANUP_PERIOD_NAME: &str = "(cleaning up)";

/// Determines which kinds of expensive requests are sent in each phase of the test, and when the
/// test ends.
struct PhaseSchedule<'a> {
    options: &'a Options,
    rng: InputRng,
    deadline: Instant,
    /// The phases that remain until every kind of expensive request has run. Each phase is the list
    /// of the kinds that it sends.
    remaining_phases: VecDeque<Vec<Kind>>,
    rounds: usize,
}

impl PhaseSchedule<'_> {
    /// Returns whether the test should run another phase. If `remaining_phases` has no phases left
    /// and the test continues, plans the next round of phases.
    fn has_next(&mut self) -> bool {
        let is_single_round = self.options.duration.is_zero();
        if self.remaining_phases.is_empty() && !(is_single_round && self.rounds > 0) {
            let mut kinds = self.options.kinds.clone();
            self.rng.shuffle(&mut kinds);
            for group in kinds.chunks(KINDS_PER_MIX) {
                self.remaining_phases.extend(group.iter().map(|kind| vec![*kind]));
                self.remaining_phases
                    .extend((!is_single_round && group.len() > 1).then(|| group.to_vec()));
            }
            self.rounds += 1;
        }

        !self.remaining_phases.is_empty() && (is_single_round || Instant::now() < self.deadline)
    }

    fn next(&mut self) -> Option<Vec<Kind>> {
        self.has_next().then(|| self.remaining_phases.pop_front())?
    }
}

pub async fn run(options: &Options) -> Result<Report> {
    let rng = InputRng::new(options.seed, options.is_short_run());
    let started_at = Instant::now();
    let deadline = started_at + options.duration;
    let remaining_phases = VecDeque::new();
    let mut schedule = PhaseSchedule { options, rng, deadline, remaining_phases, rounds: 0 };
    let report = RefCell::new(Report::default());

    // Each iteration starts a new cluster, and runs phases of expensive requests against it until a
    // phase fails or no phases remain.
    while schedule.has_next() {
        let faults_before = report.borrow().faults().len();
        let mut nodes = Nodes::start(options).await?;
        let addresses = nodes.cluster.endpoints();
        let bystander = BystanderTenant::start(addresses.clone(), options).await?;
        let target =
            TargetCluster { options, addresses, report: &report, fixtures: RefCell::default() };

        let mut last_phase = String::new();
        let mut is_healthy = true;
        while let Some(kinds) = schedule.next() {
            last_phase = kinds.iter().map(|kind| kind.name).collect::<Vec<_>>().join("+");
            if let Err(error) =
                run_phase(&mut nodes, &target, &last_phase, &kinds, &schedule.rng).await
            {
                report.borrow_mut().record_fault(format!("{last_phase}: {error:#}"));
                is_healthy = false;
                break;
            }
        }

        let samples = bystander.stop()?;
        report.borrow_mut().record_bystander(samples);

        match check_restart(&mut nodes, is_healthy, options.response_timeout).await {
            Ok(()) => report.borrow_mut().restarts += 1,
            Err(error) => {
                report.borrow_mut().record_fault(format!("after {last_phase}: {error:#}"))
            }
        }

        if report.borrow().faults().len() > faults_before {
            println!("The nodes' logs stay in {}.", nodes.keep_logs()?);
        }
    }
    Ok(report.into_inner().finish(started_at.elapsed()))
}

async fn run_phase(
    nodes: &mut Nodes,
    target: &TargetCluster<'_>,
    name: &str,
    kinds: &[Kind],
    rng: &InputRng,
) -> Result<()> {
    let setups = kinds.iter().enumerate();
    let setups: Vec<_> =
        setups.map(|(index, kind)| Setup::new(target, *kind, index, rng.split())).collect();
    measure_period(nodes, target, name, phase::run(&setups)).await?;

    let cleanup = async { try_join_all(setups.iter().map(Setup::clean)).await.map(drop) };
    measure_period(nodes, target, CLEANUP_PERIOD_NAME, cleanup).await.context("while cleaning up")
}

/// Runs `work` and records its time, memory and disk usage. Then waits until the nodes have caught
/// up, so that no backlog affects the next phase. Fails if a node exits or hangs.
async fn measure_period(
    nodes: &mut Nodes,
    target: &TargetCluster<'_>,
    name: &str,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let started_at = Instant::now();
    let response_timeout = target.options.response_timeout;
    let cpu_before = nodes.cluster.cpu_time();
    let mut peak_bytes = [0; NODES];

    let node_exit = async {
        while nodes.describe_exits().is_empty() {
            nodes.update_memory_peaks(&mut peak_bytes);
            sleep(Duration::from_millis(100)).await;
        }
    };
    let work_result = tokio::select! {
        work_result = work => Some(work_result),
        () = node_exit => None,
    };

    // If a node has exited, it will never catch up, so wait only briefly.
    let catch_up_result = nodes
        .wait_for_catch_up(if work_result.is_some() {
            response_timeout
        } else {
            response_timeout / 10
        })
        .await;

    nodes.update_memory_peaks(&mut peak_bytes);
    let period = PeriodMeasurements {
        name: name.into(),
        started_at,
        elapsed: started_at.elapsed(),
        cpu: nodes.cluster.cpu_time().saturating_sub(cpu_before),
        peak_bytes: peak_bytes.into(),
        disk_bytes: nodes.cluster.disk_bytes()?,
        term: catch_up_result.as_ref().ok().map(|(_, term)| *term),
    };
    if name != CLEANUP_PERIOD_NAME {
        println!("{period}");
    }

    let mut report = target.report.borrow_mut();
    report.periods.push(period);
    if let Some(Err(error)) = work_result {
        report.record_fault(format!(
            "{name}: a request that prepares or cleans up failed: {error:#}"
        ));
    }

    match &nodes.describe_exits()[..] {
        [] => catch_up_result.map(drop).context("the nodes are stuck"),
        exits => bail!("{}", exits.join("; ")),
    }
}

/// Checks that the nodes' digests match before and after a SIGKILL and restart.
async fn check_restart(
    nodes: &mut Nodes,
    is_healthy: bool,
    response_timeout: Duration,
) -> Result<()> {
    // Use a shorter timeout if the run has already failed.
    let timeout = if is_healthy { response_timeout * 6 } else { response_timeout };
    if is_healthy {
        nodes.compare_digests(timeout).await?;
    }

    let restart_result = match nodes.restart(timeout).await {
        Ok(()) => nodes.compare_digests(timeout).await,
        failed => failed,
    };

    match &nodes.describe_exits()[..] {
        [] => restart_result.context("the nodes don't start again"),
        exits => bail!("at the next start, {}", exits.join("; ")),
    }
}
