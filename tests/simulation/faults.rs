//! Injects faults in an order that the seed determines. Faults may overlap, and prefer the leader.
//!
//! Safety must hold under all of them. One clock at a time may be skewed by any amount.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};
use jeton_server::config::Timing;
use jeton_storage::disk::Loss;
use rand::Rng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use turmoil::Sim;

use crate::callers::PATIENCE;
use crate::invariants::liveness;
use crate::node::{CALLERS, Machine, address};
use crate::stage::{Order, Stage};
use crate::work;
use crate::world::{chance, choose, choose_apart, now, trace};

/// The interval between faults, and the duration of a fault.
const PAUSE_MS: std::ops::Range<u64> = 200..1_600;
const LAST_MS: std::ops::Range<u64> = 100..4_000;
/// An upper bound on a fault's duration, including the restart after it.
const LAST_MAX: Duration = Duration::from_secs(5);
/// The restart delay of crashed nodes that restart quickly.
const RESTART_MS: std::ops::Range<u64> = 0..100;
/// The free space that remains on a full disk.
const LEFT_BYTES: std::ops::Range<u64> = 0..600_000;
/// How long nodes rely on a peer's last clock report, plus a margin. A corrected clock counts as
/// skewed until then, so no other clock may be skewed.
const CLOCK_REPORTED: Duration = Duration::from_millis(3_500);
/// The bounds from which a clock fault picks its maximum skew.
const WRONG_MS: [i64; 3] = [5_000, 3_600_000, 86_400_000];
/// The percentage of faults that also freeze a node, in long seeds.
const STANDSTILL_PERCENT: u32 = 10;

/// The kinds of injected faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Crash,
    /// Power fails between a write and its fsync.
    StoppedDisk,
    PowerFailure,
    Partition,
    SlowSyncs,
    FailingSyncs,
    FullDisk,
    Clock,
}

/// The faults of one round. All are injected, in random order, before the next round starts.
const ROUND: [Kind; 13] = [
    Kind::Crash,
    Kind::Crash,
    Kind::StoppedDisk,
    Kind::PowerFailure,
    Kind::Partition,
    Kind::Partition,
    Kind::Partition,
    Kind::Partition,
    Kind::SlowSyncs,
    Kind::FailingSyncs,
    Kind::FullDisk,
    Kind::Clock,
    Kind::Clock,
];

/// The number of injected faults of each kind.
#[derive(Debug, Default, Clone, Copy)]
pub struct Counts {
    pub crashes: usize,
    pub partitions: usize,
    pub disks: usize,
    pub clocks: usize,
    /// Nodes that started again with a newer release.
    pub upgrades: usize,
}

/// A scheduled action that continues or ends a fault.
#[derive(Debug, Clone, PartialEq)]
enum End {
    /// Crashes a machine whose disk has already stopped.
    Crash(usize),
    Start(usize),
    /// Skews a node's clock by the given milliseconds, once the previous skew has been forgotten.
    Clock(usize, i64),
    Join,
    Mend(usize),
    GoOn(usize),
}

/// A blocked network link.
#[derive(Debug, Clone, Copy)]
enum Cut {
    Both(usize, usize),
    OneWay(usize, usize),
}

pub struct Faults {
    machines: Vec<Rc<Machine>>,
    stage: Rc<Stage>,
    next: Duration,
    /// The length of the fault-free window in which a majority can recover.
    recovery: Duration,
    /// The time at which the next recovery window is due.
    rest: Duration,
    ends: Vec<(Duration, End)>,
    cuts: Vec<Cut>,
    /// The number of faults injected so far.
    begun: u64,
    /// The faults that remain in this round.
    round: Vec<Kind>,
    calm: bool,
    /// Whether nodes are also frozen at random, and not only on request.
    pub has_standstills: bool,
    pub counts: Counts,
}

fn some(range: std::ops::Range<u64>) -> Duration {
    Duration::from_millis(choose(|rng| rng.random_range(range)))
}

impl Faults {
    pub fn new(
        machines: Vec<Rc<Machine>>,
        stage: Rc<Stage>,
        begin: Duration,
        timing: Timing,
    ) -> Self {
        let ends = Vec::new();
        let cuts = Vec::new();
        let round = Vec::new();
        let counts = Counts::default();
        let recovery = liveness::recovery(timing);
        let rest = begin + PATIENCE - recovery - LAST_MAX;
        let next = begin;
        let begun = 0;
        let calm = false;
        let has_standstills = false;
        Self {
            machines,
            stage,
            next,
            recovery,
            rest,
            ends,
            cuts,
            begun,
            round,
            calm,
            has_standstills,
            counts,
        }
    }

    fn note(&self, what: fmt::Arguments<'_>) {
        let words = what.to_string();
        trace(&words, words.as_bytes());
        println!("{:>7} {words}", now().as_millis());
    }

    /// Runs the scheduled actions that are due, and injects the next requested or random fault.
    pub fn turn(&mut self, sim: &mut Sim<'_>) -> Result<()> {
        self.look(sim)?;
        while let Some(at) = self.ends.iter().position(|(due, _)| *due <= now()) {
            let (_, end) = self.ends.remove(at);
            self.end(sim, end);
        }
        match self.stage.ordered() {
            None if self.calm || now() < self.next => {}
            // Every call that lasts for `CALL_TIMEOUT` spans a complete recovery window.
            None if now() >= self.rest => {
                if self.ends.is_empty() {
                    self.note(format_args!("a majority can recover"));
                    self.next = now() + self.recovery;
                    self.rest = self.next + PATIENCE - self.recovery - LAST_MAX;
                }
            }
            None => {
                self.begun += 1;
                choose_apart(self.begun, || self.begin(sim));
            }
            Some(Order::Calm) => {
                self.calm = true;
                for (_, end) in std::mem::take(&mut self.ends) {
                    self.end(sim, end);
                }
                // A scheduled crash in the loop above has scheduled a restart.
                for (_, end) in std::mem::take(&mut self.ends) {
                    self.end(sim, end);
                }
                self.join(sim);
                self.machines.iter().for_each(|machine| machine.set_clock(0));
                self.machines.iter().for_each(|machine| machine.set_slowness(0));
                self.note(format_args!("calm"));
            }
            Some(Order::CutOff(node)) => self.cut_off(sim, &[node]),
            Some(Order::CutOffBoth(one, other)) => self.cut_off(sim, &[one, other]),
            Some(Order::Delay(node)) => self.cut(sim, vec![Cut::Both(CALLERS, node)]),
            Some(Order::StandStill(node)) => self.stand_still(sim, node, Duration::MAX),
            Some(Order::Stall(node)) => self.machine(node).set_slowness(work::STALLED_MS),
            Some(Order::PowerFailsBeside(spared)) => self.cut_power(sim, Some(spared), now()),
            Some(Order::OutageBeside(spared)) => self.cut_power(sim, spared, Duration::MAX),
        }
        self.stage.done();
        Ok(())
    }

    /// Cuts the power of all running nodes except `spared`, until `ends_at`.
    fn cut_power(&mut self, sim: &mut Sim<'_>, spared: Option<usize>, until: Duration) {
        for node in 1..=self.machines.len() {
            if Some(node) != spared && !self.machine(node).is_down.get() {
                self.lose(sim, node, Loss::Unsynced);
                self.ends.push((until, End::Start(node)));
            }
        }
    }

    /// Partitions `nodes` from the other nodes.
    fn cut_off(&mut self, sim: &mut Sim<'_>, nodes: &[usize]) {
        let others = (1..=self.machines.len()).filter(|other| !nodes.contains(other));
        let cuts = others.flat_map(|other| nodes.iter().map(move |node| Cut::Both(*node, other)));
        self.cut(sim, cuts.collect());
    }

    /// Schedules a restart for nodes that a disk fault has stopped. Fails if a node stopped
    /// unexpectedly.
    fn look(&mut self, sim: &mut Sim<'_>) -> Result<()> {
        for machine in &self.machines {
            let number = machine.number;
            if machine.is_down.get() || sim.is_host_running(address(number)) {
                continue;
            }
            let why = machine.why.borrow_mut().take();
            let excused = machine.is_excused.get() || self.stage.removed.borrow().contains(&number);
            ensure!(excused, "node {number} stopped at {} ms: {why:?}", now().as_millis());
            machine.is_down.set(true);
            self.ends.push((now() + Duration::from_millis(200), End::Start(number)));
        }
        Ok(())
    }

    fn machine(&self, number: usize) -> &Machine {
        &self.machines[number - 1]
    }

    fn next_kind(&mut self) -> Kind {
        if self.round.is_empty() {
            self.round.extend(ROUND);
            choose(|rng| self.round.shuffle(rng));
        }
        self.round.pop().expect("it was filled")
    }

    /// Picks a running node at random, with a bias towards the leader.
    fn victim(&self, up: &[usize]) -> Option<usize> {
        let prefers = chance(60);
        let any = choose(|rng| up.choose(rng).copied());
        self.stage.leader.get().filter(|leader| prefers && up.contains(leader)).or(any)
    }

    fn begin(&mut self, sim: &mut Sim<'_>) {
        self.next = now() + some(PAUSE_MS);
        let up: Vec<usize> =
            self.machines.iter().filter(|it| !it.is_down.get()).map(|it| it.number).collect();
        let Some(node) = self.victim(&up) else { return };
        let until = now() + some(LAST_MS);
        match self.next_kind() {
            Kind::Crash => self.crash(sim, node),
            Kind::StoppedDisk => {
                let machine = self.machine(node);
                machine.disk.stop_after(choose(|rng| rng.random_range(0..40)));
                machine.is_excused.set(true);
                self.note(format_args!("the disk of node {node} stops soon"));
                self.ends.push((now() + some(50..400), End::Crash(node)));
            }
            Kind::PowerFailure => {
                self.note(format_args!("power fails everywhere"));
                up.into_iter().for_each(|node| self.crash(sim, node));
            }
            Kind::Partition => {
                self.join(sim);
                self.ends.retain(|(_, end)| *end != End::Join);
                let cuts = self.partition(node);
                self.cut(sim, cuts);
                self.counts.partitions += 1;
                self.ends.push((until, End::Join));
            }
            Kind::SlowSyncs => {
                let slow = choose(|rng| *[20, 100, 600, 1_500].choose(rng).unwrap_or(&20));
                self.note(format_args!("syncs of node {node} take up to {slow} ms"));
                self.machine(node).set_slowness(slow);
                self.counts.disks += 1;
                self.ends.push((until, End::Mend(node)));
            }
            Kind::FailingSyncs => {
                self.note(format_args!("syncs of node {node} fail"));
                let machine = self.machine(node);
                machine.disk.fail_syncs(true);
                machine.is_excused.set(true);
                self.counts.disks += 1;
                self.ends.push((until, End::Mend(node)));
            }
            Kind::FullDisk => {
                let machine = self.machine(node);
                let left = choose(|rng| rng.random_range(LEFT_BYTES));
                machine.disk.limit(Some(machine.disk.used() + left));
                machine.is_excused.set(true);
                self.note(format_args!("the disk of node {node} has {left} bytes left"));
                self.counts.disks += 1;
                self.ends.push((until, End::Mend(node)));
            }
            Kind::Clock => {
                let ahead = choose(|rng| {
                    let most = *WRONG_MS.choose(rng).unwrap_or(&0);
                    rng.random_range(-most..most)
                });
                self.machines.iter().for_each(|machine| machine.set_clock(0));
                self.ends.retain(|(_, end)| !matches!(end, End::Clock(..)));
                self.ends.push((now() + CLOCK_REPORTED, End::Clock(node, ahead)));
            }
        }
        let is_any_still = self.ends.iter().any(|(_, end)| matches!(end, End::GoOn(_)));
        if self.has_standstills && !is_any_still && chance(STANDSTILL_PERCENT) {
            self.stand_still(sim, node, until);
        }
    }

    /// Freezes a node's network traffic and clocks until `ends_at`. Its timers still fire.
    fn stand_still(&mut self, sim: &mut Sim<'_>, node: usize, until: Duration) {
        self.note(format_args!("node {node} stands still"));
        self.machine(node).set_still(true);
        self.hosts_beside(node).for_each(|other| sim.hold(address(node), address(other)));
        self.ends.push((until, End::GoOn(node)));
    }

    fn hosts_beside(&self, node: usize) -> impl Iterator<Item = usize> {
        (1..=self.machines.len()).chain([CALLERS]).filter(move |other| *other != node)
    }

    /// Picks the links to block: one pair, one node, a minority, one direction only, or all except
    /// neighbours in a ring. The callers' host may count as a node.
    fn partition(&self, first: usize) -> Vec<Cut> {
        let mut nodes: Vec<usize> = self.machines.iter().map(|it| it.number).collect();
        nodes.extend(chance(50).then_some(CALLERS));
        choose(|rng| nodes.shuffle(rng));
        nodes.sort_by_key(|node| *node != first);
        let one = nodes[0];
        let others = &nodes[1..];
        let minority = choose(|rng| rng.random_range(1..=nodes.len() / 2));
        match choose(|rng| rng.random_range(0..6)) {
            0 => vec![Cut::Both(one, others[0])],
            1 => vec![Cut::OneWay(one, others[0])],
            2 => others.iter().map(|other| Cut::OneWay(one, *other)).collect(),
            3 => others.iter().map(|other| Cut::OneWay(*other, one)).collect(),
            4 if nodes.len() > 3 => {
                let far = |a: usize, b: usize| b - a != 1 && b - a != nodes.len() - 1;
                let pairs =
                    (0..nodes.len()).flat_map(|a| (a + 1..nodes.len()).map(move |b| (a, b)));
                let pairs = pairs.filter(|(a, b)| far(*a, *b));
                pairs.map(|(a, b)| Cut::Both(nodes[a], nodes[b])).collect()
            }
            _ => {
                let (few, many) = nodes.split_at(minority);
                let pairs = few.iter().flat_map(|a| many.iter().map(move |b| Cut::Both(*a, *b)));
                pairs.collect()
            }
        }
    }

    fn cut(&mut self, sim: &mut Sim<'_>, cuts: Vec<Cut>) {
        self.note(format_args!("{cuts:?}"));
        for cut in &cuts {
            match *cut {
                // As with TCP, the held messages arrive after the partition heals.
                Cut::Both(a, b) => sim.hold(address(a), address(b)),
                // The messages are lost, which breaks their connections.
                Cut::OneWay(from, to) => sim.partition_oneway(address(from), address(to)),
            }
        }
        self.cuts.extend(cuts);
    }

    /// Heals all partitions. A frozen node's links stay blocked, because no real node runs with
    /// stopped clocks.
    fn join(&mut self, sim: &mut Sim<'_>) {
        for cut in std::mem::take(&mut self.cuts) {
            let (Cut::Both(a, b) | Cut::OneWay(a, b)) = cut;
            let is_held =
                self.machines.iter().any(|it| [a, b].contains(&it.number) && it.is_still());
            match cut {
                _ if is_held => sim.hold(address(a), address(b)),
                Cut::Both(..) => sim.release(address(a), address(b)),
                Cut::OneWay(..) => sim.repair_oneway(address(a), address(b)),
            }
        }
    }

    /// Kills a process or cuts its machine's power, and schedules a restart.
    fn crash(&mut self, sim: &mut Sim<'_>, node: usize) {
        let loss = if chance(30) { Loss::Nothing } else { Loss::Some(choose(Rng::random)) };
        self.lose(sim, node, loss);
        let pause = if chance(30) { some(RESTART_MS) } else { some(LAST_MS) };
        self.ends.push((now() + pause, End::Start(node)));
    }

    fn lose(&mut self, sim: &mut Sim<'_>, node: usize, loss: Loss) {
        self.note(format_args!("node {node} crashes: {loss:?}"));
        let machine = self.machine(node);
        // Crash the disk first, so that nothing is written while the process is dropped.
        machine.disk.crash(loss);
        machine.is_down.set(true);
        sim.crash(address(node));
        self.counts.crashes += 1;
    }

    fn end(&mut self, sim: &mut Sim<'_>, action: End) {
        match action {
            End::Crash(node) if self.machine(node).is_down.get() => {}
            End::Crash(node) => self.crash(sim, node),
            End::Start(node) => {
                let machine = self.machine(node);
                if machine.is_down.replace(false) && !self.stage.is_removed(node) {
                    machine.mend();
                    machine.is_excused.set(false);
                    machine.disk.crash(Loss::Nothing);
                    self.counts.upgrades += usize::from(chance(50) && machine.upgrade());
                    self.note(format_args!("node {node} starts"));
                    sim.bounce(address(node));
                } else {
                    machine.is_down.set(true);
                }
            }
            End::Clock(node, ahead) => {
                self.machine(node).set_clock(ahead);
                self.stage.clock_was_wrong.set(true);
                self.note(format_args!("the clock of node {node} is {ahead} ms ahead"));
                self.counts.clocks += 1;
            }
            End::Join => {
                self.join(sim);
                self.note(format_args!("joined"));
            }
            End::GoOn(node) => {
                self.machine(node).set_still(false);
                self.hosts_beside(node)
                    .for_each(|other| sim.release(address(node), address(other)));
                self.note(format_args!("node {node} goes on"));
            }
            End::Mend(node) => {
                self.machine(node).mend();
                self.note(format_args!("the disk of node {node} is well"));
            }
        }
    }
}
