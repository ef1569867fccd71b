//! Injects slow and partial failures, and checks the invariants of [`crate::availability`] while
//! they last. A majority of the nodes always keeps working.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jeton_nodes::cluster::Cluster;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use tokio::time::{Instant, sleep};

use super::{InjectedFault, Injector, RECOVERY_TIMEOUT, freeze, kill};
use crate::availability::{AvailabilityProbe, PLACEMENT_TIME, TimeLimits, Topology};
use crate::chaos::disk::HungDisk;
use crate::chaos::fault::Fault;
use crate::chaos::network::Network;
use crate::chaos::tool::ToolError;
use crate::chaos::traffic::TrafficRule;
use crate::workload::TENANTS;

/// The share of the run for which one fault lasts, and for which two faults last together.
const SINGLE_FAULT_PERCENT: u32 = 10;
const DOUBLE_FAULT_PERCENT: u32 = 40;
const FAULT_DURATION_MAX: Duration = Duration::from_secs(180);

/// A partial failure, and the nodes that it hits.
#[derive(Clone, Copy)]
enum Impairment {
    HungDisk(usize),
    DiskError(usize),
    LargePackets(usize),
    SlowLink(usize),
    CutLink([usize; 2]),
    PacketLoss,
}

/// An [`Impairment`] in progress, with the state needed to undo it and to verify its effect.
enum ActiveImpairment {
    HungDisk(HungDisk),
    DiskError(usize),
    Traffic { rules: Vec<TrafficRule>, effect: &'static str },
    CutLink { lost_before: u64 },
}

impl Injector<'_> {
    /// Begins a fault, checks the invariants while it lasts, and repairs the cluster.
    pub(super) async fn inject_partial_failure(
        &mut self,
        fault: Fault,
        cluster: &mut Cluster,
    ) -> Result<InjectedFault> {
        if self.expects_no_alarm() && self.plan.round_trips.is_some() {
            // Let the leadership reach the best region first, or that move would be a false alarm.
            sleep(PLACEMENT_TIME).await;
        }
        let leader = cluster.leader(RECOVERY_TIMEOUT).await?;
        let impairments = self.choose_impairments(fault, leader);
        let topology = topology(&impairments, cluster.len());

        // Keep the workloads away from impaired nodes, where their calls would only time out.
        let mut nodes = topology.broken_nodes.clone();
        nodes.extend(topology.cut_links.iter().flatten());
        self.avoided_nodes.send_replace(nodes.clone());

        let clients = cluster.pinned_clients()?;
        let limits = self.time_limits(fault);
        let probe = AvailabilityProbe::new(clients, TENANTS[0].name, limits, self.rng.random())?;
        let started_at = Instant::now();
        let mut active_impairments = Vec::new();
        for impairment in impairments {
            active_impairments.push(self.begin_impairment(impairment, cluster).await?);
        }
        let availability_summary =
            self.check_availability(&probe, &topology, self.fault_duration(fault), cluster).await;

        // Repair the cluster even after a violation, so that the workloads can finish.
        let mut effects = vec![format!("{} s", started_at.elapsed().as_secs())];
        for impairment in active_impairments {
            effects.push(self.end_impairment(impairment, cluster).await?);
        }
        let effects = effects.join(", ");
        let availability_summary = availability_summary.with_context(|| effects.clone())?;

        self.recorder.start_gap_measurement();
        self.wait_all_ready(cluster).await?;
        self.avoided_nodes.send_replace(BTreeSet::new());
        // A fault that singles out no node, such as packet loss, is reported for all nodes.
        if nodes.is_empty() {
            nodes.extend(0..cluster.len());
        }
        Ok(InjectedFault::new(
            nodes.into_iter().collect(),
            format!("{effects}; {availability_summary}"),
        ))
    }

    /// Checks the invariants for `duration`. Returns a description of what the cluster did.
    async fn check_availability(
        &mut self,
        probe: &AvailabilityProbe,
        topology: &Topology,
        duration: Duration,
        cluster: &mut Cluster,
    ) -> Result<String> {
        let ends_at = Instant::now() + duration;
        let mut events = Vec::new();
        loop {
            let observation = probe.observe(topology, ends_at - Instant::now()).await?;
            events.push(observation.to_string());

            if self.expects_no_alarm() {
                observation.expect_no_alarm()?;
            } else if let Some(&node) = observation.nodes_to_stop().choose(&mut self.rng) {
                // Writes must survive the loss of this node in addition to the fault.
                kill(cluster, &[node]).await?;
                let write_result = probe.expect_write().await;
                cluster.restart(node)?;
                write_result.with_context(|| observation.describe_failed_stop(node))?;
                probe.expect_write().await.context("writes fail after a restart")?;
                events.push(format!("{} was restarted", cluster.name(node)));
            }
            if Instant::now() >= ends_at {
                return Ok(events.join("; "));
            }
        }
    }

    /// Returns whether the run has only harmless faults. After any other fault, the leadership may
    /// rightly move minutes later.
    fn expects_no_alarm(&self) -> bool {
        self.plan.faults.iter().all(|fault| fault.is_harmless())
    }

    fn time_limits(&self, fault: Fault) -> TimeLimits {
        let has_regions = self.plan.round_trips.is_some();
        let limits = if has_regions { TimeLimits::REGIONS } else { TimeLimits::LOCAL };
        let limits = if fault == Fault::Double { limits.with_slow_failover() } else { limits };
        limits.with_local_checks(self.plan.local_checks)
    }

    fn fault_duration(&self, fault: Fault) -> Duration {
        let percent_of_run =
            |percent: u32| FAULT_DURATION_MAX.min(self.plan.duration * percent / 100);
        match fault {
            _ if self.expects_no_alarm() => self.plan.duration,
            Fault::Double => percent_of_run(DOUBLE_FAULT_PERCENT),
            Fault::CutLink => percent_of_run(SINGLE_FAULT_PERCENT).max(PLACEMENT_TIME),
            _ => percent_of_run(SINGLE_FAULT_PERCENT),
        }
    }

    fn choose_impairments(&mut self, fault: Fault, leader: usize) -> Vec<Impairment> {
        let follower = self.choose_peer(leader);
        match fault {
            Fault::HungDisk => vec![Impairment::HungDisk(leader)],
            Fault::DiskError => vec![Impairment::DiskError(leader)],
            Fault::LargePackets => vec![Impairment::LargePackets(leader)],
            Fault::SlowLink => vec![Impairment::SlowLink(follower)],
            Fault::CutLink => vec![Impairment::CutLink([follower, self.choose_peer(follower)])],
            Fault::PacketLoss => vec![Impairment::PacketLoss],
            Fault::Double => self.choose_double_fault(leader, follower),
            _ => Vec::new(),
        }
    }

    /// Chooses a hung disk and a network fault that together leave a majority working.
    fn choose_double_fault(&mut self, leader: usize, follower: usize) -> Vec<Impairment> {
        let node = if self.rng.random() { leader } else { follower };
        let peer = self.choose_peer(node);
        let mut network_faults = vec![Impairment::PacketLoss, Impairment::CutLink([node, peer])];
        // Five nodes keep a majority without two of them.
        if self.plan.nodes >= 5 {
            network_faults.push(Impairment::LargePackets(peer));
            network_faults.push(Impairment::SlowLink(peer));
        }
        let network_fault = network_faults[self.rng.random_range(0..network_faults.len())];
        vec![network_fault, Impairment::HungDisk(node)]
    }

    /// Returns a random node other than `node`.
    fn choose_peer(&mut self, node: usize) -> usize {
        (node + self.rng.random_range(1..self.plan.nodes)) % self.plan.nodes
    }

    fn network(&self) -> Result<&Network> {
        self.resources.network.as_ref().context("no network to cut")
    }

    async fn begin_impairment(
        &self,
        impairment: Impairment,
        cluster: &mut Cluster,
    ) -> Result<ActiveImpairment> {
        let disks = &self.resources.disks;
        Ok(match impairment {
            Impairment::HungDisk(node) => ActiveImpairment::HungDisk(disks[node].hang().await?),
            Impairment::DiskError(node) => {
                // A file system that was shut down returns `EIO`. Keep the node running on it.
                freeze(cluster, &[node]).await?;
                disks[node].cut_power()?;
                cluster.process(node).thaw()?;
                ensure!(disks[node].returns_io_errors(), ToolError::new("a disk returns no EIO"));
                ActiveImpairment::DiskError(node)
            }
            Impairment::LargePackets(node) => {
                let rules = vec![TrafficRule::lose_large_packets(node)?];
                ActiveImpairment::Traffic { rules, effect: "large packets lost" }
            }
            Impairment::SlowLink(node) => {
                let rules = vec![TrafficRule::limit_rate(node)?];
                ActiveImpairment::Traffic { rules, effect: "packets delayed" }
            }
            Impairment::PacketLoss => {
                let rules = (0..cluster.len()).map(TrafficRule::lose_random_packets);
                let rules = rules.collect::<Result<_, _>>()?;
                ActiveImpairment::Traffic { rules, effect: "random packets lost" }
            }
            Impairment::CutLink(ends) => {
                let lost_before = self.network()?.lost_packet_count()?;
                self.network()?.cut(|from, to| ends.contains(&from) && ends.contains(&to))?;
                ActiveImpairment::CutLink { lost_before }
            }
        })
    }

    /// Ends an impairment, and returns the proof of its effect.
    async fn end_impairment(
        &self,
        impairment: ActiveImpairment,
        cluster: &mut Cluster,
    ) -> Result<String> {
        match impairment {
            ActiveImpairment::HungDisk(disk) => {
                disk.resume().await?;
                Ok("the disk was frozen".to_owned())
            }
            ActiveImpairment::DiskError(node) => {
                if cluster.process(node).is_running() {
                    cluster.kill(node).await?;
                }
                self.resources.disks[node].restore_power()?;
                cluster.restart(node)?;
                Ok("the disk returned EIO".to_owned())
            }
            ActiveImpairment::Traffic { rules, effect } => {
                let mut packets = 0;
                for rule in rules {
                    packets += rule.remove()?;
                }
                ensure!(packets > 0, ToolError::new("no packet was lost or delayed"));
                Ok(format!("{packets} {effect}"))
            }
            ActiveImpairment::CutLink { lost_before } => {
                self.network()?.cut(|_, _| false)?;
                let packets = self.network()?.lost_packet_count()? - lost_before;
                ensure!(packets > 0, ToolError::new("no packet was lost on the cut link"));
                Ok(format!("{packets} packets lost on a cut link"))
            }
        }
    }
}

fn topology(impairments: &[Impairment], nodes: usize) -> Topology {
    let mut topology = Topology::new(nodes);
    for impairment in impairments {
        match *impairment {
            // A slow link counts as broken, because the workloads may write more than it carries.
            Impairment::HungDisk(node)
            | Impairment::DiskError(node)
            | Impairment::LargePackets(node)
            | Impairment::SlowLink(node) => {
                topology.broken_nodes.insert(node);
            }
            Impairment::CutLink(ends) => topology.cut_links.push(ends),
            Impairment::PacketLoss => {}
        }
    }
    topology
}
