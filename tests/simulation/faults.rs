//! Faults, one after the other and some at the same time, as the seed chooses them. They prefer the
//! leader.
//!
//! Safety holds whatever they are. A single clock may be wrong by any time; the others agree.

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

/// Pauses between faults, and how long they last.
const PAUSE_MS: std::ops::Range<u64> = 200..1_600;
const LAST_MS: std::ops::Range<u64> = 100..4_000;
/// Longer than any fault lasts, with the restart after it.
const LAST_MAX: Duration = Duration::from_secs(5);
/// Some crashed processes start again at once.
const RESTART_MS: std::ops::Range<u64> = 0..100;
/// A full disk has this much left.
const LEFT_BYTES: std::ops::Range<u64> = 0..600_000;
/// How long nodes go by the last report of another one's clock, and a little more. Until then, a
/// corrected clock counts as wrong, so no other one may be.
const CLOCK_REPORTED: Duration = Duration::from_millis(3_500);
/// How wrong a clock is at most.
const WRONG_MS: [i64; 3] = [5_000, 3_600_000, 86_400_000];
/// With so many of 100 faults, a node also stands still, if the seed is a long one.
const STANDSTILL_PERCENT: u32 = 10;

/// What can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Crash,
    /// Power fails between a write and its sync.
    StoppedDisk,
    PowerFailure,
    Partition,
    SlowSyncs,
    FailingSyncs,
    FullDisk,
    Clock,
}

/// All these occur, in random order, before any occurs again.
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

/// How many of each kind there were.
#[derive(Debug, Default, Clone, Copy)]
pub struct Counts {
    pub crashes: usize,
    pub partitions: usize,
    pub disks: usize,
    pub clocks: usize,
    /// Nodes that started again with a newer release.
    pub upgrades: usize,
}

/// The end of a fault.
#[derive(Debug, Clone, PartialEq)]
enum End {
    /// The machine stops: its disk has stopped before.
    Crash(usize),
    Start(usize),
    /// The last wrong clock is forgotten: this one is now so many milliseconds ahead.
    Clock(usize, i64),
    Join,
    Mend(usize),
    GoOn(usize),
}

/// Messages that no longer arrive.
#[derive(Debug, Clone, Copy)]
enum Cut {
    Both(usize, usize),
    OneWay(usize, usize),
}

pub struct Faults {
    machines: Vec<Rc<Machine>>,
    stage: Rc<Stage>,
    next: Duration,
    /// How long a majority gets to recover before faults go on.
    recovery: Duration,
    /// When it gets this time.
    rest: Duration,
    ends: Vec<(Duration, End)>,
    cuts: Vec<Cut>,
    /// Faults so far.
    begun: u64,
    /// The rest of this round.
    round: Vec<Kind>,
    calm: bool,
    /// Whether nodes stand still without an order.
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
        let (ends, cuts, round, counts) = Default::default();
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

    /// Ends and begins what is due.
    pub fn turn(&mut self, sim: &mut Sim<'_>) -> Result<()> {
        self.look(sim)?;
        while let Some(at) = self.ends.iter().position(|(due, _)| *due <= now()) {
            let (_, end) = self.ends.remove(at);
            self.end(sim, end);
        }
        match self.stage.ordered() {
            None if self.calm || now() < self.next => {}
            // Each call that is open for as long as `PATIENCE` sees such a time from begin to end.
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
                // A crash that was due has left a machine to start.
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

    /// All running nodes but the spared one lose their power until then.
    fn cut_power(&mut self, sim: &mut Sim<'_>, spared: Option<usize>, until: Duration) {
        for node in 1..=self.machines.len() {
            if Some(node) != spared && !self.machine(node).is_down.get() {
                self.lose(sim, node, Loss::Unsynced);
                self.ends.push((until, End::Start(node)));
            }
        }
    }

    /// These nodes can't talk to the others.
    fn cut_off(&mut self, sim: &mut Sim<'_>, nodes: &[usize]) {
        let others = (1..=self.machines.len()).filter(|other| !nodes.contains(other));
        let cuts = others.flat_map(|other| nodes.iter().map(move |node| Cut::Both(*node, other)));
        self.cut(sim, cuts.collect());
    }

    /// Starts nodes again that stopped because of their disks. No other node may stop.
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

    /// The leader, or any of these nodes.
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

    /// The process reads and sends nothing, and sees no time pass. Its timers still fire.
    fn stand_still(&mut self, sim: &mut Sim<'_>, node: usize, until: Duration) {
        self.note(format_args!("node {node} stands still"));
        self.machine(node).set_still(true);
        self.hosts_beside(node).for_each(|other| sim.hold(address(node), address(other)));
        self.ends.push((until, End::GoOn(node)));
    }

    fn hosts_beside(&self, node: usize) -> impl Iterator<Item = usize> {
        (1..=self.machines.len()).chain([CALLERS]).filter(move |other| *other != node)
    }

    /// Which messages don't arrive: of two nodes, of one node, of a minority, in one direction
    /// only, or all but those of neighbours in a ring. The host of all callers may count as a node.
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
                // As with TCP, what was sent arrives later.
                Cut::Both(a, b) => sim.hold(address(a), address(b)),
                // What was sent is lost, and its connection with it.
                Cut::OneWay(from, to) => sim.partition_oneway(address(from), address(to)),
            }
        }
        self.cuts.extend(cuts);
    }

    /// Ends all cuts. A node that stands still stays silent: no real one runs without its clocks.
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

    /// Kills a process, or the power of its machine.
    fn crash(&mut self, sim: &mut Sim<'_>, node: usize) {
        let loss = if chance(30) { Loss::Nothing } else { Loss::Some(choose(Rng::random)) };
        self.lose(sim, node, loss);
        let pause = if chance(30) { some(RESTART_MS) } else { some(LAST_MS) };
        self.ends.push((now() + pause, End::Start(node)));
    }

    fn lose(&mut self, sim: &mut Sim<'_>, node: usize, loss: Loss) {
        self.note(format_args!("node {node} crashes: {loss:?}"));
        let machine = self.machine(node);
        // First: what ends with the process must not reach the disk.
        machine.disk.crash(loss);
        machine.is_down.set(true);
        sim.crash(address(node));
        self.counts.crashes += 1;
    }

    fn end(&mut self, sim: &mut Sim<'_>, end: End) {
        match end {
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
