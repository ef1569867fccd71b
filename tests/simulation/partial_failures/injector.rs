//! Injects slow and partial failures, and repairs them as an operator would.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join;
use jeton_client::admin::{ClusterStatus, SettingsChange};
use jeton_client::{Access, Claims, Consistency, NewFamily, NewRecord, digest};
use jeton_harness::availability::{TimeLimits, Topology};
use jeton_harness::invariant::Invariant;
use jeton_harness::uphold;
use jeton_storage::disk::{Disk as _, MemDisk};
use rand::seq::IteratorRandom as _;
use rand::{Rng as _, RngCore as _};
use tokio::time::{sleep, timeout};

use super::scenario::{FaultKind, PartialFault, Scenario, Target};
use super::{RECOVERY_TIMEOUT, wait_until};
use crate::callers::{CALL_TIMEOUT, Callers, TENANT, connect};
use crate::control::FaultRequest;
use crate::node::{DATA_DIR, FOREIGN_HOST, Machine, peer_address};
use crate::world::{choose, now};
use crate::{links, network};

/// The largest packet that passes a tunnel with a wrong MTU.
const PACKET_BYTES_MAX: usize = 1_380;
/// The rate of a slow link.
const SLOW_LINK_BYTES_PER_S: Range<u32> = 50_000..100_000;
/// The number and the size of the records that grow the log. Together they trigger a base file.
const BULK_RECORDS: usize = 16;
const BULK_RECORD_BYTES: usize = 30_000;
/// The time for those records to pass the slowest link twice.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
/// A leader whose disk hung must not get the leadership back within this time.
const RETURN_DELAY_MIN: Duration = Duration::from_secs(60);
/// The time in which a node writes a base file, receives a part of one, or notices a broken link.
const TRANSFER_STEP_TIME: Duration = Duration::from_secs(4);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The time in which a follower acknowledges a committed entry.
const REPLICATION_DELAY: Duration = Duration::from_secs(1);

/// The faults of a cluster. Nodes are given by their number, which starts at 1.
pub struct PartialFaultInjector<'c> {
    callers: &'c Callers,
    limits: TimeLimits,
    election_timeout: Duration,
    pub topology: Topology,
    nodes_to_restart: BTreeSet<usize>,
    /// The node that has an older disk, and must be replaced.
    outdated_member: Option<OutdatedMember>,
}

struct OutdatedMember {
    node: usize,
    id: u64,
}

impl<'c> PartialFaultInjector<'c> {
    pub fn new(callers: &'c Callers, scenario: &Scenario) -> Self {
        Self {
            callers,
            limits: scenario.time_limits(&callers.cluster),
            election_timeout: callers.cluster.timing.timers().election_min,
            topology: Topology::new(callers.cluster.voters),
            nodes_to_restart: BTreeSet::new(),
            outdated_member: None,
        }
    }

    pub async fn inject(&mut self, fault: PartialFault) -> Result<()> {
        let (leader, _) = self.callers.leader_status().await?;
        let node = match fault.target {
            Target::Leader => leader,
            Target::Follower => self.choose_node_except(&[leader]),
        };
        println!("{:>7} {:?}: node {node}; node {leader} leads", now().as_millis(), fault.kind);

        match fault.kind {
            FaultKind::HungDisk => {
                self.machine(node).is_disk_hung.set(true);
                self.mark_broken(node);
            }
            FaultKind::FailingDisk => {
                self.machine(node).disk().fail_syncs(true);
                self.machine(node).may_stop.set(true);
                self.nodes_to_restart.insert(node);
                self.mark_broken(node);
            }
            FaultKind::SlowPeerDisks(percent) => self.slow_down_peer_disks(node, percent).await?,
            FaultKind::LargePacketsFrom => {
                self.peers(node).for_each(|peer| lose_large_packets(node, peer));
                self.mark_broken(node);
            }
            FaultKind::LargePacketsTo => {
                self.peers(node).for_each(|peer| lose_large_packets(peer, node));
                self.mark_broken(node);
            }
            FaultKind::BlockedPort => self.block_peer_port(node),
            FaultKind::SlowLinks => self.slow_down_links(node),
            FaultKind::PacketLoss => self.lose_random_packets(),
            FaultKind::LossyLink => self.lose_many_packets(leader, node).await?,
            FaultKind::CutLink => {
                let peer = self.choose_node_except(&[leader, node]);
                self.request(FaultRequest::CutLink(node, peer)).await;
                self.topology.cut_links.push([node - 1, peer - 1]);
            }
            FaultKind::Stopped => self.stop(node).await,
            FaultKind::SlowCatchUp => self.catch_up_slowly(node).await?,
            FaultKind::InterruptedTransfer => self.replace_slowly(leader, node).await?,
            FaultKind::BriefHang => self.hang_briefly(node).await?,
            FaultKind::OlderDisk => self.set_disk_back(node).await?,
            FaultKind::OlderDiskInElection => self.elect_with_older_disk(leader, node).await?,
            FaultKind::UnreadableSector => self.break_sector(node).await?,
            FaultKind::ForeignCluster => self.reuse_address(node).await?,
        }
        Ok(())
    }

    /// Returns the nodes that are broken, followed by the ends of the links that are cut.
    pub fn suspect_nodes(&self) -> Vec<usize> {
        let Topology { broken_nodes, cut_links, .. } = &self.topology;
        broken_nodes.iter().chain(cut_links.as_flattened()).map(|index| index + 1).collect()
    }

    /// Stops the nodes that need an operator, so that an outage doesn't restart them.
    pub async fn stop_failed_nodes(&self) {
        let outdated_node = self.outdated_member.as_ref().map(|member| &member.node);
        for &node in self.nodes_to_restart.iter().chain(outdated_node) {
            self.request(FaultRequest::Stop(node)).await;
        }
    }

    /// Ends all faults, restarts the nodes that have stopped, and replaces an outdated node.
    pub async fn repair(self) -> Result<()> {
        links::repair_all();
        network::reuse_address_of(None);
        self.callers.machines.iter().for_each(|machine| machine.is_disk_hung.set(false));
        self.request(FaultRequest::HealAll).await;

        let outdated_node = self.outdated_member.as_ref().map(|member| member.node);
        for &node in self.nodes_to_restart.iter().filter(|node| Some(**node) != outdated_node) {
            self.request(FaultRequest::Stop(node)).await;
            self.request(FaultRequest::Start(node)).await;
        }
        match &self.outdated_member {
            Some(member) if !self.callers.control.is_removed(member.node) => {
                self.replace(member).await
            }
            _ => Ok(()),
        }
    }

    async fn stop(&mut self, node: usize) {
        self.request(FaultRequest::Stop(node)).await;
        self.nodes_to_restart.insert(node);
        self.mark_broken(node);
    }

    /// Slows down the followers' disks for a while. If the check then says OK, they must be able to
    /// elect another leader.
    async fn slow_down_peer_disks(&self, leader: usize, percent: u32) -> Result<()> {
        let set_fsync_time = |time| {
            self.peers(leader).for_each(|peer| self.machine(peer).extra_fsync_time.set(time));
        };
        set_fsync_time(self.election_timeout * percent / 100);
        sleep(self.limits.notice).await;

        let status = self.status(leader).await.context("the leader doesn't respond")?;
        println!("{:>7} the check reports {:?}", now().as_millis(), status.problems);
        if status.is_healthy() {
            self.request(FaultRequest::Stop(leader)).await;
            let write = timeout(self.limits.write_gap, self.write_records(1)).await;
            let evidence = "the check said OK, but slow disks prevent an election";
            write.context(Invariant::HonestCheck.violation(evidence))??;
            self.request(FaultRequest::Start(leader)).await;
        }
        set_fsync_time(Duration::ZERO);
        Ok(())
    }

    fn block_peer_port(&mut self, node: usize) {
        for peer in self.peers(node) {
            links::impair(peer, node, |link| link.blocked_port = Some(peer_address(node).port()));
        }
        self.mark_broken(node);
    }

    fn slow_down_links(&self, node: usize) {
        let rate = choose(|rng| rng.random_range(SLOW_LINK_BYTES_PER_S));
        for peer in self.peers(node) {
            links::impair(node, peer, |link| link.bytes_per_s = Some(rate));
            links::impair(peer, node, |link| link.bytes_per_s = Some(rate));
        }
    }

    fn lose_random_packets(&self) {
        for node in 1..=self.callers.cluster.nodes() {
            for peer in self.peers(node) {
                links::impair(node, peer, |link| link.loss_percent = 1);
            }
        }
    }

    /// Makes a link between followers lossy for a while, and checks that it stays reported.
    async fn lose_many_packets(&self, leader: usize, node: usize) -> Result<()> {
        let peer = self.choose_node_except(&[leader, node]);
        links::impair(node, peer, |link| link.loss_percent = 28);
        links::impair(peer, node, |link| link.loss_percent = 28);
        sleep(TimeLimits::REGIONS.notice).await;

        let says_ok = async || self.status(leader).await.is_some_and(|status| status.is_healthy());
        uphold!(
            HonestCheck,
            !wait_until(self.limits.notice, says_ok).await,
            "the check misses a lossy link"
        );
        links::repair_all();
        Ok(())
    }

    async fn catch_up_slowly(&self, node: usize) -> Result<()> {
        self.request(FaultRequest::Stop(node)).await;
        self.write_records(BULK_RECORDS).await?;
        self.slow_down_links(node);
        self.request(FaultRequest::Start(node)).await;

        let has_caught_up = wait_until(CATCH_UP_TIMEOUT, async || self.is_ready(node).await).await;
        uphold!(CatchUp, has_caught_up, "node {node} doesn't catch up over a slow link");
        Ok(())
    }

    /// Replaces a follower behind slow links, so that it needs the leader's base file.
    async fn replace_slowly(&self, leader: usize, node: usize) -> Result<()> {
        self.write_records(BULK_RECORDS * 2).await?;
        sleep(TRANSFER_STEP_TIME).await;
        let id = self.status(node).await.context("the follower doesn't respond")?.node_id;
        let member = OutdatedMember { node, id };
        self.slow_down_links(node);
        try_join(self.replace(&member), self.interrupt_transfer(leader, node)).await.map(drop)
    }

    /// Interrupts the transfer of a base file until the leader has a newer one, and checks that the
    /// transfer then continues with the same file.
    async fn interrupt_transfer(&self, leader: usize, node: usize) -> Result<()> {
        let partial_file =
            || self.state_files(node).into_iter().find(|name| name.ends_with(".part"));
        let has_begun = wait_until(CATCH_UP_TIMEOUT, async || partial_file().is_some()).await;
        ensure!(has_begun, "node {node} receives no base file");
        let first_file = partial_file();
        let first_base = self.newest_base(leader)?;
        sleep(TRANSFER_STEP_TIME).await;

        lose_large_packets(leader, node);
        self.write_records(BULK_RECORDS * 3).await?;
        sleep(TRANSFER_STEP_TIME).await;
        ensure!(self.newest_base(leader)? != first_base, "the leader writes no new base file");
        links::impair(leader, node, |link| link.packet_bytes_max = None);

        wait_until(CATCH_UP_TIMEOUT, async || partial_file() != first_file).await;
        uphold!(
            CatchUp,
            partial_file().is_none(),
            "node {node} doesn't finish its first base file"
        );
        links::repair_all();
        Ok(())
    }

    /// Makes the leader hand over, and checks that the leadership doesn't swing back.
    async fn hang_briefly(&self, node: usize) -> Result<()> {
        let leads = async || {
            self.status(node).await.is_some_and(|status| status.leader_id == Some(status.node_id))
        };
        self.machine(node).is_disk_hung.set(true);
        let has_successor =
            async || self.callers.leader_status().await.is_ok_and(|(leader, _)| leader != node);
        let has_handed_over = wait_until(self.limits.notice, has_successor).await;
        uphold!(Availability, has_handed_over, "node {node} leads although its disk hangs");

        self.machine(node).is_disk_hung.set(false);
        sleep(REPLICATION_DELAY).await;
        let has_returned = wait_until(RETURN_DELAY_MIN, leads).await;
        uphold!(
            HandOvers,
            !has_returned,
            "a hand-over returns to node {node} soon after its disk hung"
        );
        Ok(())
    }

    /// Restores a snapshot of a running follower's disk, and checks that the follower is fenced.
    async fn set_disk_back(&mut self, node: usize) -> Result<()> {
        let machine = self.machine(node);
        let id = self.status(node).await.context("the follower doesn't respond")?.node_id;
        let older_disk = machine.disk().fork();
        self.write_records(1).await?;
        sleep(REPLICATION_DELAY).await;

        self.request(FaultRequest::Stop(node)).await;
        machine.replace_disk(older_disk);
        self.request(FaultRequest::Start(node)).await;
        machine.may_stop.set(true);

        let is_fenced = async || {
            let reason = match self.status(node).await {
                Some(status) => status.not_ready,
                None => machine.stop_reason.borrow().clone(),
            };
            reason.is_some_and(|reason| reason.contains("old copy"))
        };
        uphold!(
            OldCopies,
            wait_until(self.limits.notice, is_fenced).await,
            "node {node} has lost acknowledged entries, but is not fenced"
        );
        self.outdated_member = Some(OutdatedMember { node, id });
        self.mark_broken(node);
        Ok(())
    }

    /// Leaves the election to an old copy of `node`, and to a follower that lacks a revocation.
    /// Checks that the revocation holds once the leader is back.
    async fn elect_with_older_disk(&mut self, leader: usize, node: usize) -> Result<()> {
        let machine = self.machine(node);
        let lagging = self.choose_node_except(&[leader, node]);
        let id = self.status(node).await.context("the follower doesn't respond")?.node_id;
        self.request(FaultRequest::Stop(node)).await;
        let older_disk = machine.disk().fork();
        self.request(FaultRequest::Start(node)).await;
        sleep(TRANSFER_STEP_TIME).await;

        self.request(FaultRequest::Stop(lagging)).await;
        let tenant = self.callers.tenant()?;
        tenant.revoke_access_token("stolen", "web", None, CALL_TIMEOUT).await?;
        self.request(FaultRequest::Stop(leader)).await;
        self.request(FaultRequest::Stop(node)).await;

        // The blocked port keeps the copy from introducing itself, which would stop it.
        links::impair(node, lagging, |link| link.blocked_port = Some(peer_address(node).port()));
        machine.replace_disk(older_disk);
        self.request(FaultRequest::Start(node)).await;
        machine.may_stop.set(true);
        self.request(FaultRequest::Start(lagging)).await;
        sleep(TRANSFER_STEP_TIME * 2).await;
        links::repair_all();
        self.request(FaultRequest::Start(leader)).await;

        let claims = [Claims { client: Some("web"), jti: Some("stolen"), ..Claims::default() }];
        let verdicts = tenant.check_access(&claims, Consistency::default(), CALL_TIMEOUT).await;
        // The former leader stops serving if it sees that the cluster lacks one of its entries.
        let reason =
            self.status(leader).await.and_then(|status| status.not_ready).unwrap_or_default();
        uphold!(OldCopies, !reason.contains("lacks entry"), "an old copy has voted: {reason}");
        let verdicts = verdicts?;
        uphold!(
            OldCopies,
            !verdicts.value.contains(&Access::Active),
            "an old copy has undone a revocation"
        );
        self.outdated_member = Some(OutdatedMember { node, id });
        self.mark_broken(node);
        Ok(())
    }

    /// Damages the newest base file of a node, and checks that the node starts nevertheless.
    async fn break_sector(&self, node: usize) -> Result<()> {
        self.write_records(BULK_RECORDS).await?;
        let has_base =
            async || self.status(node).await.is_some_and(|status| status.base_index.is_some());
        ensure!(wait_until(CALL_TIMEOUT, has_base).await, "node {node} writes no base file");
        self.request(FaultRequest::Stop(node)).await;

        // A start reads the header even if the file has an index.
        self.machine(node).disk().break_sector(&self.newest_base(node)?, 0);

        self.request(FaultRequest::Start(node)).await;
        let is_repaired = wait_until(self.limits.notice, async || self.is_ready(node).await).await;
        uphold!(CatchUp, is_repaired, "node {node} doesn't recover from an unreadable sector");
        Ok(())
    }

    async fn reuse_address(&mut self, node: usize) -> Result<()> {
        // Only a cluster with logins could make another cluster yield.
        let foreigner = connect([FOREIGN_HOST]).await?;
        foreigner.admin().create_tenant(TENANT, SettingsChange::new(), CALL_TIMEOUT).await?;
        for tenant in [foreigner.tenant(TENANT)?, self.callers.tenant()?] {
            tenant.create_family(NewFamily::new("erin", "web"), CALL_TIMEOUT).await?;
        }

        self.stop(node).await;
        network::reuse_address_of(Some(node));
        Ok(())
    }

    /// Removes a member, and adds its machine again with an empty disk.
    async fn replace(&self, member: &OutdatedMember) -> Result<()> {
        let OutdatedMember { node, id } = *member;
        self.request(FaultRequest::Stop(node)).await;

        // A call may take effect although it fails, so the status decides.
        let is_removed = async || {
            let Ok(admin) = self.callers.leader_admin().await else { return false };
            let _ = admin.remove_member(id, CALL_TIMEOUT).await;
            let Ok((_, status)) = self.callers.leader_status().await else { return false };
            status.members.iter().all(|member| member.node_id != id)
        };
        ensure!(wait_until(CALL_TIMEOUT, is_removed).await, "node {node} can't be removed");

        self.machine(node).replace_disk(MemDisk::new());
        self.request(FaultRequest::Start(node)).await;
        let address = self.callers.cluster.advertised_address(node);
        let is_voter = true;
        let is_added = async || {
            let Ok(admin) = self.callers.leader_admin().await else { return false };
            let _ = admin.add_member(&address, is_voter, CALL_TIMEOUT).await;
            self.is_ready(node).await
        };
        ensure!(wait_until(RECOVERY_TIMEOUT, is_added).await, "node {node} can't be added again");
        self.callers.control.add_member_changes(2);
        Ok(())
    }

    async fn write_records(&self, count: usize) -> Result<()> {
        let tenant = self.callers.tenant()?;
        // Concurrent records would form a batch that exceeds the small log segments.
        for number in 0..count {
            let mut value = vec![0; BULK_RECORD_BYTES];
            choose(|rng| rng.fill_bytes(&mut value));
            let record = NewRecord::new("bulk", digest(number.to_string())).value(value);
            tenant.put_record(record, CALL_TIMEOUT).await.context("can't write a large record")?;
        }
        Ok(())
    }

    fn state_files(&self, node: usize) -> Vec<String> {
        self.machine(node).disk().list(&state_dir()).unwrap_or_default()
    }

    fn newest_base(&self, node: usize) -> Result<PathBuf> {
        let mut names = self.state_files(node);
        names.retain(|name| name.starts_with("base-") && !name.contains('.'));
        Ok(state_dir().join(names.iter().max().context("there is no base file")?))
    }

    async fn status(&self, node: usize) -> Option<ClusterStatus> {
        self.callers.client(node).admin().status(STATUS_TIMEOUT).await.ok()
    }

    async fn is_ready(&self, node: usize) -> bool {
        self.status(node).await.is_some_and(|status| status.not_ready.is_none())
    }

    async fn request(&self, request: FaultRequest) {
        self.callers.control.request(request).await;
    }

    fn mark_broken(&mut self, node: usize) {
        self.topology.broken_nodes.insert(node - 1);
    }

    fn machine(&self, node: usize) -> &'c Machine {
        self.callers.machine(node)
    }

    fn peers(&self, node: usize) -> impl Iterator<Item = usize> {
        (1..=self.callers.cluster.nodes()).filter(move |peer| *peer != node)
    }

    fn choose_node_except(&self, excluded: &[usize]) -> usize {
        let nodes = (1..=self.callers.cluster.voters).filter(|node| !excluded.contains(node));
        choose(|rng| nodes.choose(rng)).expect("a cluster has at least three nodes")
    }
}

fn state_dir() -> PathBuf {
    Path::new(DATA_DIR).join("state")
}

fn lose_large_packets(from: usize, to: usize) {
    links::impair(from, to, |link| link.packet_bytes_max = Some(PACKET_BYTES_MAX));
}
