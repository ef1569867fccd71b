//! Injects faults in an order that the seed determines. Faults may overlap, and hit the leader more
//! often than other nodes.
//!
//! The safety invariants must hold under all faults. Only one clock is skewed at a time, but by any
//! amount.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use jeton_harness::uphold;
use jeton_storage::disk::CrashLoss;
use rand::Rng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use turmoil::Sim;

use crate::callers::CALL_TIMEOUT;
use crate::control::{FaultControl, FaultRequest};
use crate::held_messages::HeldMessages;
use crate::invariants::liveness;
use crate::node::{CALLERS_HOST, ClusterConfig, Machine, address};
use crate::plan::Feature;
use crate::work;
use crate::world::{chance, choose, now, trace};

/// The range of the interval between two faults.
const FAULT_INTERVAL_MS: std::ops::Range<u64> = 200..1_600;
/// The range of a fault's duration.
const FAULT_DURATION_MS: std::ops::Range<u64> = 100..4_000;
/// An upper bound on a fault's duration, including the restart after it.
const FAULT_DURATION_MAX: Duration = Duration::from_secs(5);
/// The time in which a node stops after its disk has failed.
const STOP_DURATION_MAX: Duration = Duration::from_secs(1);
/// The restart delay of crashed nodes that restart quickly.
const QUICK_RESTART_DELAY_MS: std::ops::Range<u64> = 0..100;
/// The free space that remains on a full disk.
const FULL_DISK_FREE_BYTES: std::ops::Range<u64> = 0..600_000;
/// How long nodes keep using the time that a peer last reported, plus a margin. After correcting
/// one node's clock, the fault injector waits this long before it skews another clock. Otherwise
/// the nodes would still use the old report, and see two skewed clocks at once.
const CLOCK_REPORT_TTL: Duration = Duration::from_millis(3_500);
/// The possible limits for an injected clock skew. Each clock fault picks one limit, and then a
/// random skew within it.
const CLOCK_SKEW_BOUNDS_MS: [i64; 3] = [5_000, 3_600_000, 86_400_000];
/// The percentage of random faults that are combined with freezing a node.
const FREEZE_PERCENT: u32 = 10;

/// The kinds of injected faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultKind {
    Crash,
    /// The disk stops after a few more operations, and the node then crashes. This simulates a
    /// power failure between a write and its fsync.
    StoppedDisk,
    PowerFailure,
    Partition,
    SlowSyncs,
    FailingSyncs,
    FullDisk,
    Clock,
}

/// The faults that the injector cycles through. It injects all of them in random order, and then
/// starts again.
const FAULT_ROUND: [FaultKind; 13] = [
    FaultKind::Crash,
    FaultKind::Crash,
    FaultKind::StoppedDisk,
    FaultKind::PowerFailure,
    FaultKind::Partition,
    FaultKind::Partition,
    FaultKind::Partition,
    FaultKind::Partition,
    FaultKind::SlowSyncs,
    FaultKind::FailingSyncs,
    FaultKind::FullDisk,
    FaultKind::Clock,
    FaultKind::Clock,
];

/// The number of injected faults of each kind.
#[derive(Debug, Default, Clone, Copy)]
pub struct FaultCounts {
    pub crashes: usize,
    pub partitions: usize,
    pub disks: usize,
    pub clocks: usize,
    /// The number of nodes that restarted with a newer release.
    pub upgrades: usize,
}

/// A scheduled action that continues or ends a fault.
#[derive(Debug, Clone, PartialEq)]
enum ScheduledAction {
    /// Crashes a machine whose disk has already stopped.
    Crash(usize),
    Start(usize),
    /// Skews a node's clock by the given number of milliseconds. This action runs
    /// [`CLOCK_REPORT_TTL`] after the previously skewed clock was corrected, when the nodes no
    /// longer use that clock's incorrect reports.
    Clock(usize, i64),
    HealPartition,
    RepairDisk(usize),
    Unfreeze(usize),
}

/// A blocked network link.
#[derive(Debug, Clone, Copy)]
enum BlockedLink {
    Both(usize, usize),
    OneWay(usize, usize),
}

pub struct FaultInjector {
    machines: Vec<Rc<Machine>>,
    control: Rc<FaultControl>,
    next_fault_at: Duration,
    /// The length of the regular pauses in fault injection, in which a majority of the nodes can
    /// recover.
    recovery_window: Duration,
    /// The time at which fault injection next pauses, so that the cluster can recover.
    next_recovery_at: Duration,
    scheduled_actions: Vec<(Duration, ScheduledAction)>,
    blocked_links: Vec<BlockedLink>,
    held_messages: HeldMessages,
    /// The kinds of faults that are still to be injected before the list of all faults is shuffled
    /// and used again.
    remaining_fault_kinds: Vec<FaultKind>,
    /// Whether faults are injected at random. A node that a fault stops then restarts by itself.
    has_random_faults: bool,
    /// Until then, a node may still be stopping because of the last random faults.
    aftermath_ends_at: Duration,
    upgrade_percent: u32,
    pub counts: FaultCounts,
}

fn random_duration(range: std::ops::Range<u64>) -> Duration {
    Duration::from_millis(choose(|rng| rng.random_range(range)))
}

impl FaultInjector {
    /// Creates an injector that acts only on request.
    pub fn new(
        machines: Vec<Rc<Machine>>,
        control: Rc<FaultControl>,
        cluster: ClusterConfig,
    ) -> Self {
        let injector = Self {
            machines,
            control,
            next_fault_at: Duration::ZERO,
            recovery_window: liveness::recovery_timeout(cluster.timing),
            next_recovery_at: Duration::ZERO,
            scheduled_actions: Vec::new(),
            blocked_links: Vec::new(),
            held_messages: HeldMessages::new(cluster.regions),
            remaining_fault_kinds: Vec::new(),
            has_random_faults: false,
            aftermath_ends_at: Duration::ZERO,
            upgrade_percent: cluster.upgrade_percent,
            counts: FaultCounts::default(),
        };
        injector.record_releases();
        injector
    }

    /// Records whether a member still has an older release.
    fn record_releases(&self) {
        let mut members =
            self.machines.iter().filter(|machine| !self.control.is_removed(machine.number));
        let is_mixed = members.any(|machine| machine.has_older_release());
        self.control.features.set(Feature::OlderReleases, is_mixed);
    }

    /// Schedules the next random fault, and the next pause after it.
    fn resume_faults_at(&mut self, start: Duration) {
        self.next_fault_at = start;
        self.next_recovery_at = start + CALL_TIMEOUT - self.recovery_window - FAULT_DURATION_MAX;
    }

    fn record_event(&self, event: fmt::Arguments<'_>) {
        let message = event.to_string();
        trace(&message, message.as_bytes());
        println!("{:>7} {message}", now().as_millis());
    }

    /// Runs the scheduled actions that are due, and injects the next requested or random fault.
    pub fn step(&mut self, sim: &mut Sim<'_>) -> Result<()> {
        self.held_messages.step(sim);
        self.record_releases();
        self.restart_stopped_nodes(sim)?;
        while let Some(index) = self.scheduled_actions.iter().position(|(due, _)| *due <= now()) {
            let (_, action) = self.scheduled_actions.remove(index);
            self.run_action(sim, action);
        }

        match self.control.pending_request() {
            None if !self.has_random_faults || now() < self.next_fault_at => {}
            // Regularly stop injecting faults for a while, so that every call can succeed within
            // `CALL_TIMEOUT`. The pause is counted from the time at which all current faults have
            // ended.
            None if now() >= self.next_recovery_at => {
                if self.scheduled_actions.is_empty() {
                    self.record_event(format_args!("a majority can recover"));
                    self.resume_faults_at(now() + self.recovery_window);
                }
            }
            None => self.inject_fault(sim),
            Some(FaultRequest::StartRandomFaults) => {
                self.has_random_faults = true;
                self.resume_faults_at(now() + random_duration(FAULT_INTERVAL_MS));
            }
            Some(FaultRequest::HealAll) => {
                if std::mem::take(&mut self.has_random_faults) {
                    self.aftermath_ends_at = now() + STOP_DURATION_MAX;
                }
                self.run_all_actions(sim);
                self.heal_partitions(sim);
                self.machines.iter().for_each(|machine| machine.set_clock(0));
                self.machines.iter().for_each(|machine| machine.set_fsync_delay(0));
                self.record_event(format_args!("calm"));
            }
            Some(FaultRequest::Isolate(node)) => self.isolate(sim, &[node]),
            Some(FaultRequest::IsolatePair(one, other)) => self.isolate(sim, &[one, other]),
            Some(FaultRequest::DropAllPackets) => {
                let nodes = 1..=self.machines.len();
                let pairs = nodes.clone().flat_map(|from| nodes.clone().map(move |to| (from, to)));
                let links = pairs.filter(|(from, to)| from != to);
                self.block_links(
                    sim,
                    links.map(|(from, to)| BlockedLink::OneWay(from, to)).collect(),
                );
            }
            Some(FaultRequest::Delay(node)) => {
                self.block_links(sim, vec![BlockedLink::Both(CALLERS_HOST, node)])
            }
            Some(FaultRequest::Freeze(node)) => self.freeze(sim, node, Duration::MAX),
            Some(FaultRequest::StallDisk(node)) => {
                self.machine(node).set_fsync_delay(work::STALLED_FSYNC_MS)
            }
            Some(FaultRequest::PowerCycleExcept(spared)) => {
                self.cut_power(sim, Some(spared), now())
            }
            Some(FaultRequest::OutageExcept(spared)) => self.cut_power(sim, spared, Duration::MAX),
            Some(FaultRequest::RestorePower) => self.run_all_actions(sim),
            Some(FaultRequest::RebootAll) => {
                for node in 1..=self.machines.len() {
                    self.crash_with_loss(sim, node, CrashLoss::Nothing);
                    self.machine(node).replace_disk(self.machine(node).disk().fork());
                    self.run_action(sim, ScheduledAction::Start(node));
                }
            }
            Some(FaultRequest::CutLink(one, other)) => {
                self.block_links(sim, vec![BlockedLink::Both(one, other)]);
                self.counts.partitions += 1;
            }
            Some(FaultRequest::Stop(node)) => self.crash_with_loss(sim, node, CrashLoss::Unsynced),
            Some(FaultRequest::Start(node)) => self.run_action(sim, ScheduledAction::Start(node)),
        }

        self.control.complete_request();
        Ok(())
    }

    /// Runs all scheduled actions now, including the restarts that their crashes schedule.
    fn run_all_actions(&mut self, sim: &mut Sim<'_>) {
        while !self.scheduled_actions.is_empty() {
            let (_, action) = self.scheduled_actions.remove(0);
            self.run_action(sim, action);
        }
    }

    /// Cuts the power of all running nodes except `spared`, until `ends_at`.
    fn cut_power(&mut self, sim: &mut Sim<'_>, spared: Option<usize>, ends_at: Duration) {
        for node in 1..=self.machines.len() {
            if Some(node) != spared && !self.machine(node).is_down.get() {
                self.crash_with_loss(sim, node, CrashLoss::Unsynced);
                self.scheduled_actions.push((ends_at, ScheduledAction::Start(node)));
            }
        }
    }

    /// Partitions `nodes` from the other nodes.
    fn isolate(&mut self, sim: &mut Sim<'_>, nodes: &[usize]) {
        let others = (1..=self.machines.len()).filter(|other| !nodes.contains(other));
        let links =
            others.flat_map(|other| nodes.iter().map(move |node| BlockedLink::Both(*node, other)));
        self.block_links(sim, links.collect());
    }

    /// Schedules a restart for nodes that a disk fault has stopped. Fails if a node stopped
    /// unexpectedly.
    fn restart_stopped_nodes(&mut self, sim: &mut Sim<'_>) -> Result<()> {
        for machine in &self.machines {
            let number = machine.number;
            if machine.is_down.get() || sim.is_host_running(address(number)) {
                continue;
            }

            let reason = machine.stop_reason.borrow();
            let may_stop =
                machine.may_stop.get() || self.control.removed.borrow().contains(&number);
            uphold!(
                IntactNodes,
                may_stop,
                "node {number} stopped at {} ms: {reason:?}",
                now().as_millis()
            );

            machine.is_down.set(true);
            if self.has_random_faults || now() < self.aftermath_ends_at {
                self.scheduled_actions
                    .push((now() + Duration::from_millis(200), ScheduledAction::Start(number)));
            }
        }
        Ok(())
    }

    fn machine(&self, number: usize) -> &Machine {
        &self.machines[number - 1]
    }

    fn next_kind(&mut self) -> FaultKind {
        if self.remaining_fault_kinds.is_empty() {
            self.remaining_fault_kinds.extend(FAULT_ROUND);
            choose(|rng| self.remaining_fault_kinds.shuffle(rng));
        }
        self.remaining_fault_kinds.pop().expect("an empty round was refilled above")
    }

    /// Picks a running node at random, with a bias towards the leader.
    fn pick_victim(&self, running_nodes: &[usize]) -> Option<usize> {
        let prefers_leader = chance(60);
        let random_node = choose(|rng| running_nodes.choose(rng).copied());
        self.control
            .leader
            .get()
            .filter(|leader| prefers_leader && running_nodes.contains(leader))
            .or(random_node)
    }

    fn inject_fault(&mut self, sim: &mut Sim<'_>) {
        self.next_fault_at = now() + random_duration(FAULT_INTERVAL_MS);
        let running_nodes: Vec<usize> = self
            .machines
            .iter()
            .filter(|machine| !machine.is_down.get())
            .map(|machine| machine.number)
            .collect();
        let Some(node) = self.pick_victim(&running_nodes) else { return };
        let ends_at = now() + random_duration(FAULT_DURATION_MS);

        match self.next_kind() {
            FaultKind::Crash => self.crash(sim, node),
            FaultKind::StoppedDisk => {
                let machine = self.machine(node);
                machine.disk().stop_after(choose(|rng| rng.random_range(0..40)));
                machine.may_stop.set(true);
                self.record_event(format_args!("the disk of node {node} stops soon"));
                self.scheduled_actions
                    .push((now() + random_duration(50..400), ScheduledAction::Crash(node)));
            }
            FaultKind::PowerFailure => {
                self.record_event(format_args!("power fails everywhere"));
                running_nodes.into_iter().for_each(|node| self.crash(sim, node));
            }
            FaultKind::Partition => {
                self.heal_partitions(sim);
                self.scheduled_actions
                    .retain(|(_, action)| *action != ScheduledAction::HealPartition);
                let links = self.pick_partition(node);
                self.block_links(sim, links);
                self.counts.partitions += 1;
                self.scheduled_actions.push((ends_at, ScheduledAction::HealPartition));
            }
            FaultKind::SlowSyncs => {
                let delay_ms = choose(|rng| *[20, 100, 600, 1_500].choose(rng).unwrap_or(&20));
                self.record_event(format_args!("syncs of node {node} take up to {delay_ms} ms"));
                self.machine(node).set_fsync_delay(delay_ms);
                self.counts.disks += 1;
                self.scheduled_actions.push((ends_at, ScheduledAction::RepairDisk(node)));
            }
            FaultKind::FailingSyncs => {
                self.record_event(format_args!("syncs of node {node} fail"));
                let machine = self.machine(node);
                machine.disk().fail_syncs(true);
                machine.may_stop.set(true);
                self.counts.disks += 1;
                self.scheduled_actions.push((ends_at, ScheduledAction::RepairDisk(node)));
            }
            FaultKind::FullDisk => {
                let machine = self.machine(node);
                let free_bytes = choose(|rng| rng.random_range(FULL_DISK_FREE_BYTES));
                machine.disk().limit(Some(machine.disk().used() + free_bytes));
                machine.may_stop.set(true);
                self.record_event(format_args!(
                    "the disk of node {node} has {free_bytes} bytes left"
                ));
                self.counts.disks += 1;
                self.scheduled_actions.push((ends_at, ScheduledAction::RepairDisk(node)));
            }
            FaultKind::Clock => {
                let clock_skew_ms = choose(|rng| {
                    let bound = *CLOCK_SKEW_BOUNDS_MS.choose(rng).unwrap_or(&0);
                    rng.random_range(-bound..bound)
                });
                self.machines.iter().for_each(|machine| machine.set_clock(0));
                self.scheduled_actions
                    .retain(|(_, action)| !matches!(action, ScheduledAction::Clock(..)));
                self.scheduled_actions
                    .push((now() + CLOCK_REPORT_TTL, ScheduledAction::Clock(node, clock_skew_ms)));
            }
        }

        let is_any_frozen = self
            .scheduled_actions
            .iter()
            .any(|(_, action)| matches!(action, ScheduledAction::Unfreeze(_)));
        if !is_any_frozen && chance(FREEZE_PERCENT) {
            self.freeze(sim, node, ends_at);
        }
    }

    /// Freezes a node's network traffic and clocks until `ends_at`. Its timers still fire.
    fn freeze(&mut self, sim: &mut Sim<'_>, node: usize, ends_at: Duration) {
        self.record_event(format_args!("node {node} stands still"));
        self.machine(node).set_frozen(true);
        self.other_hosts(node).for_each(|other| self.held_messages.hold(sim, node, other));
        self.scheduled_actions.push((ends_at, ScheduledAction::Unfreeze(node)));
    }

    fn other_hosts(&self, node: usize) -> impl Iterator<Item = usize> + use<> {
        (1..=self.machines.len()).chain([CALLERS_HOST]).filter(move |other| *other != node)
    }

    /// Picks the network links to block for a partition that involves node `first`. In half of the
    /// partitions, links of the host that runs the callers can be blocked, too.
    fn pick_partition(&self, first: usize) -> Vec<BlockedLink> {
        let mut nodes: Vec<usize> = self.machines.iter().map(|machine| machine.number).collect();
        nodes.extend(chance(50).then_some(CALLERS_HOST));
        choose(|rng| nodes.shuffle(rng));
        // Move `first` to the front, and keep the random order of the other nodes.
        nodes.sort_by_key(|node| *node != first);
        let target = nodes[0];
        let others = &nodes[1..];
        let minority = choose(|rng| rng.random_range(1..=nodes.len() / 2));

        match choose(|rng| rng.random_range(0..6)) {
            // Block a single link, in both directions or in one.
            0 => vec![BlockedLink::Both(target, others[0])],
            1 => vec![BlockedLink::OneWay(target, others[0])],
            // Block all messages from the target, or all messages to it.
            2 => others.iter().map(|other| BlockedLink::OneWay(target, *other)).collect(),
            3 => others.iter().map(|other| BlockedLink::OneWay(*other, target)).collect(),
            // Arrange the nodes in a ring, and let only neighbours communicate.
            4 if nodes.len() > 3 => {
                let are_not_neighbours =
                    |a: usize, b: usize| b - a != 1 && b - a != nodes.len() - 1;
                let pairs =
                    (0..nodes.len()).flat_map(|a| (a + 1..nodes.len()).map(move |b| (a, b)));
                let pairs = pairs.filter(|(a, b)| are_not_neighbours(*a, *b));
                pairs.map(|(a, b)| BlockedLink::Both(nodes[a], nodes[b])).collect()
            }
            // Split the nodes into two groups.
            _ => {
                let (few, many) = nodes.split_at(minority);
                let pairs =
                    few.iter().flat_map(|a| many.iter().map(move |b| BlockedLink::Both(*a, *b)));
                pairs.collect()
            }
        }
    }

    fn block_links(&mut self, sim: &mut Sim<'_>, links: Vec<BlockedLink>) {
        self.record_event(format_args!("{links:?}"));
        for link in &links {
            match *link {
                // As with TCP, the held messages arrive after the partition heals.
                BlockedLink::Both(a, b) => self.held_messages.hold(sim, a, b),
                // The messages are lost, which breaks their connections.
                BlockedLink::OneWay(from, to) => {
                    self.held_messages.flush(sim, from, to);
                    sim.partition_oneway(address(from), address(to));
                }
            }
        }
        self.blocked_links.extend(links);
    }

    /// Heals all partitions, except for the links of a frozen node. Otherwise that node would
    /// process messages while its clocks are stopped, which no real node does.
    fn heal_partitions(&mut self, sim: &mut Sim<'_>) {
        for link in std::mem::take(&mut self.blocked_links) {
            let (BlockedLink::Both(a, b) | BlockedLink::OneWay(a, b)) = link;
            let has_frozen_node = self
                .machines
                .iter()
                .any(|machine| [a, b].contains(&machine.number) && machine.is_frozen());
            match link {
                _ if has_frozen_node => self.held_messages.hold(sim, a, b),
                BlockedLink::Both(..) => self.held_messages.release(sim, a, b),
                BlockedLink::OneWay(..) => sim.repair_oneway(address(a), address(b)),
            }
        }
    }

    /// Kills a process or cuts its machine's power, and schedules a restart.
    fn crash(&mut self, sim: &mut Sim<'_>, node: usize) {
        // A killed process loses no written data. A power cut loses a random part of the unsynced
        // data.
        let loss = if chance(30) {
            CrashLoss::Nothing
        } else {
            CrashLoss::RandomSubset(choose(Rng::random))
        };
        self.crash_with_loss(sim, node, loss);

        let delay = if chance(30) {
            random_duration(QUICK_RESTART_DELAY_MS)
        } else {
            random_duration(FAULT_DURATION_MS)
        };
        self.scheduled_actions.push((now() + delay, ScheduledAction::Start(node)));
    }

    fn crash_with_loss(&mut self, sim: &mut Sim<'_>, node: usize, loss: CrashLoss) {
        self.record_event(format_args!("node {node} crashes: {loss:?}"));
        let machine = self.machine(node);
        // Crash the disk first, so that nothing is written while the process is dropped.
        machine.disk().crash(loss);
        machine.is_down.set(true);
        sim.crash(address(node));
        self.counts.crashes += 1;
    }

    fn run_action(&mut self, sim: &mut Sim<'_>, action: ScheduledAction) {
        match action {
            ScheduledAction::Crash(node) if self.machine(node).is_down.get() => {}
            ScheduledAction::Crash(node) => self.crash(sim, node),
            ScheduledAction::Start(node) => {
                let machine = self.machine(node);
                if machine.is_down.replace(false) && !self.control.is_removed(node) {
                    machine.repair_disk();
                    machine.may_stop.set(false);
                    machine.disk().crash(CrashLoss::Nothing);
                    self.counts.upgrades +=
                        usize::from(chance(self.upgrade_percent) && machine.upgrade());
                    self.record_event(format_args!("node {node} starts"));
                    sim.bounce(address(node));
                } else {
                    machine.is_down.set(true);
                }
            }
            ScheduledAction::Clock(node, ahead) => {
                self.machine(node).set_clock(ahead);
                self.control.clock_was_skewed.set(true);
                self.record_event(format_args!("the clock of node {node} is {ahead} ms ahead"));
                self.counts.clocks += 1;
            }
            ScheduledAction::HealPartition => {
                self.heal_partitions(sim);
                self.record_event(format_args!("joined"));
            }
            ScheduledAction::Unfreeze(node) => {
                self.machine(node).set_frozen(false);
                self.other_hosts(node)
                    .for_each(|other| self.held_messages.release(sim, node, other));
                self.record_event(format_args!("node {node} goes on"));
            }
            ScheduledAction::RepairDisk(node) => {
                self.machine(node).repair_disk();
                self.record_event(format_args!("the disk of node {node} is well"));
            }
        }
    }
}
