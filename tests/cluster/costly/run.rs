//! A whole run: phases in an order that the seed chooses, and the checks afterwards.
//!
//! If a phase crashes or hangs a node, the run continues with new nodes, so that one run finds
//! every harmful kind.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::Options;
use super::bystander::Bystander;
use super::dice::Dice;
use super::kinds::Kind;
use super::nodes::{NODES, Nodes};
use super::phase::{self, Setup, Target};
use super::report::{Period, Report};

/// The number of kinds in a mix. Each runs in its own phase first, then they all run together.
const MIXED: usize = 4;
/// The name of the period in which a phase's data is deleted.
const CLEANING: &str = "(cleaning up)";

/// The phases of a run.
struct Schedule<'a> {
    options: &'a Options,
    dice: Dice,
    end: Instant,
    round: VecDeque<Vec<Kind>>,
    rounds: usize,
}

impl Schedule<'_> {
    /// Returns whether another phase follows, and refills `round` if necessary.
    fn goes_on(&mut self) -> bool {
        let is_once = self.options.duration.is_zero();
        if self.round.is_empty() && !(is_once && self.rounds > 0) {
            let mut kinds = self.options.kinds.clone();
            self.dice.shuffle(&mut kinds);
            for group in kinds.chunks(MIXED) {
                self.round.extend(group.iter().map(|kind| vec![*kind]));
                self.round.extend((!is_once && group.len() > 1).then(|| group.to_vec()));
            }
            self.rounds += 1;
        }
        !self.round.is_empty() && (is_once || Instant::now() < self.end)
    }

    fn next(&mut self) -> Option<Vec<Kind>> {
        self.goes_on().then(|| self.round.pop_front())?
    }
}

pub async fn run(options: &Options) -> Result<Report> {
    let dice = Dice::new(options.seed, options.is_slice());
    let begun = Instant::now();
    let end = begun + options.duration;
    let round = VecDeque::new();
    let mut schedule = Schedule { options, dice, end, round, rounds: 0 };
    let report = RefCell::new(Report::default());
    while schedule.goes_on() {
        let faults = report.borrow().faults().len();
        let mut nodes = Nodes::start(options).await?;
        let addresses = nodes.cluster.endpoints();
        let bystander = Bystander::start(addresses.clone(), options).await?;
        let target = Target { options, addresses, report: &report, stocks: RefCell::default() };
        let mut last = String::new();
        let mut is_well = true;
        while let Some(kinds) = schedule.next() {
            last = kinds.iter().map(|kind| kind.name).collect::<Vec<_>>().join("+");
            if let Err(error) = phase(&mut nodes, &target, &last, &kinds, &schedule.dice).await {
                report.borrow_mut().note_fault(format!("{last}: {error:#}"));
                is_well = false;
                break;
            }
        }
        let samples = bystander.stop()?;
        report.borrow_mut().note_bystander(samples);
        match check(&mut nodes, is_well, options.patience).await {
            Ok(()) => report.borrow_mut().restarts += 1,
            Err(error) => report.borrow_mut().note_fault(format!("after {last}: {error:#}")),
        }
        if report.borrow().faults().len() > faults {
            println!("The nodes' logs stay in {}.", nodes.keep_logs()?);
        }
    }
    Ok(report.into_inner().finish(begun.elapsed()))
}

async fn phase(
    nodes: &mut Nodes,
    target: &Target<'_>,
    name: &str,
    kinds: &[Kind],
    dice: &Dice,
) -> Result<()> {
    let setups = kinds.iter().enumerate();
    let setups: Vec<_> = setups.map(|(at, it)| Setup::new(target, *it, at, dice.split())).collect();
    observe(nodes, target, name, phase::run(&setups)).await?;
    let clean = async { try_join_all(setups.iter().map(Setup::clean)).await.map(drop) };
    observe(nodes, target, CLEANING, clean).await.context("while cleaning up")
}

/// Runs and measures `work`, then waits until the nodes have caught up, so that it doesn't affect
/// the next kind. Fails if a node exits or hangs.
async fn observe(
    nodes: &mut Nodes,
    target: &Target<'_>,
    name: &str,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let begun = Instant::now();
    let patience = target.options.patience;
    let cpu_before = nodes.cluster.cpu_time();
    let mut peak_bytes = [0; NODES];
    let ending = async {
        while nodes.ended().is_empty() {
            nodes.raise_peaks(&mut peak_bytes);
            sleep(Duration::from_millis(100)).await;
        }
    };
    let worked = tokio::select! {
        worked = work => Some(worked),
        () = ending => None,
    };
    let settled = nodes.settle(if worked.is_some() { patience } else { patience / 10 }).await;
    nodes.raise_peaks(&mut peak_bytes);
    let period = Period {
        name: name.into(),
        begun,
        took: begun.elapsed(),
        cpu: nodes.cluster.cpu_time().saturating_sub(cpu_before),
        peak_bytes: peak_bytes.into(),
        disk_bytes: nodes.cluster.disk_bytes()?,
        term: settled.as_ref().ok().map(|(_, term)| *term),
    };
    if name != CLEANING {
        println!("{period}");
    }
    let mut report = target.report.borrow_mut();
    report.periods.push(period);
    if let Some(Err(error)) = worked {
        report
            .note_fault(format!("{name}: a request that prepares or cleans up failed: {error:#}"));
    }
    match &nodes.ended()[..] {
        [] => settled.map(drop).context("the nodes are stuck"),
        ended => bail!("{}", ended.join("; ")),
    }
}

/// Checks that the nodes' digests match before and after a SIGKILL and restart.
async fn check(nodes: &mut Nodes, is_well: bool, patience: Duration) -> Result<()> {
    // Use a shorter timeout if the run has already failed.
    let within = if is_well { patience * 6 } else { patience };
    if is_well {
        nodes.compare_digests(within).await?;
    }
    let started = match nodes.restart(within).await {
        Ok(()) => nodes.compare_digests(within).await,
        failed => failed,
    };
    match &nodes.ended()[..] {
        [] => started.context("the nodes don't start again"),
        ended => bail!("at the next start, {}", ended.join("; ")),
    }
}
