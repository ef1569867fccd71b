//! The callers of a simulated cluster. They run concurrent workloads, change the membership, and
//! check the invariants during and after the faults.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::{join_all, try_join3};
use jeton_client::admin::{ClusterStatus, SettingsChange};
use jeton_client::{Client, Config, Reach, Tenant};
use jeton_core::level::Level;
use jeton_harness::plays::{KINDS, Setup, play_with};
use rand::Rng;
use tokio::time::sleep;

use crate::invariants;
use crate::network::Simulated;
use crate::node::{Cluster, client_address, peer_address};
use crate::stage::Stage;
use crate::world::{choose, now};

pub const TENANT: &str = "acme";
/// The timeout of one call, long enough to span an election.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// The maximum delay between a caller's calls, which leaves time for faults.
pub const REST: Duration = Duration::from_millis(700);
/// How often the simulation checks which node leads.
const LOOK_EVERY: Duration = Duration::from_millis(300);

/// Clients of a simulated cluster.
pub struct Callers {
    pub stage: Rc<Stage>,
    pub cluster: Cluster,
    /// One client per voter, pinned to that voter.
    pub clients: Vec<Client>,
    /// A client that can use any voter.
    pub any: Client,
}

fn config(nodes: impl IntoIterator<Item = usize>) -> Config {
    let nodes = nodes.into_iter().map(|node| client_address(node).to_string());
    Config::new(nodes).network(std::sync::Arc::new(Simulated)).reach(Reach::Configured)
}

/// Connects a client, retrying until one of `nodes` responds.
pub async fn connect(nodes: impl IntoIterator<Item = usize> + Clone) -> Result<Client> {
    let until = now() + PATIENCE;
    loop {
        match Client::connect(config(nodes.clone())).await {
            Ok(client) => return Ok(client),
            Err(error) if now() > until => return Err(error).context("no node answers"),
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

impl Callers {
    pub async fn connect(stage: Rc<Stage>, cluster: Cluster) -> Result<Self> {
        let any = connect(1..=cluster.voters).await?;
        let no_limit = SettingsChange::new().rotations_per_s(0);
        any.admin().create_tenant(TENANT, no_limit, PATIENCE).await.context("no tenant")?;
        let mut clients = Vec::new();
        for node in 1..=cluster.voters {
            clients.push(connect([node]).await?);
        }
        Ok(Self { stage, cluster, clients, any })
    }

    pub fn tenant(&self) -> Result<Tenant> {
        Ok(self.any.tenant(TENANT)?)
    }

    /// Returns a tenant handle that is pinned to `node`.
    pub fn tenant_on(&self, node: usize) -> Result<Tenant> {
        Ok(self.clients[node - 1].tenant(TENANT)?)
    }

    /// Returns the initial voters that have not been removed.
    pub fn founders(&self) -> Vec<usize> {
        let removed = self.stage.removed.borrow();
        (1..=self.cluster.voters).filter(|node| !removed.contains(node)).collect()
    }

    /// Runs all workloads and invariant checks of this seed.
    pub async fn perform(&self) -> Result<()> {
        if self.cluster.only_outages {
            return invariants::outages::holds(self).await;
        }
        if self.cluster.local_checks {
            return tokio::select! {
                biased;
                done = invariants::local_checks::holds(self) => done,
                never = self.follow_leader() => match never {},
            };
        }
        let players = (0..KINDS).map(|kind| self.play(kind));
        let players = async { join_all(players).await.into_iter().collect::<Result<Vec<()>>>() };
        let meanwhile = try_join3(
            invariants::times::holds(self),
            invariants::listings::holds(self),
            invariants::keys::holds(self),
        );
        tokio::select! {
            biased;
            done = try_join3(players, self.change_members(), meanwhile) => drop(done?),
            never = self.follow_leader() => match never {},
        }
        invariants::liveness::holds(self).await?;
        invariants::late_copies::holds(self).await?;
        invariants::latency::holds(self).await?;
        invariants::acknowledged::holds(self).await?;
        let is_long = self.cluster.operations > 0;
        if is_long && self.of_leader().await?.1.level >= Level::OF_INTERRUPTED_GRACE.0 {
            invariants::outages::holds(self).await?;
        }
        invariants::replicas::holds(self).await
    }

    /// Runs the workload `kind` on one object after another, until enough operations are done.
    async fn play(&self, kind: usize) -> Result<()> {
        let mut tenants = vec![self.tenant()?];
        for node in 1..=self.cluster.voters {
            tenants.push(self.tenant_on(node)?);
        }
        for round in 0.. {
            // Skip removed nodes, whose calls would time out. The handle at index 0 uses all nodes.
            let used = self.founders();
            let serving = std::iter::once(0).chain(used.iter().copied());
            let serving: Vec<Tenant> = serving.map(|node| tenants[node].clone()).collect();
            self.stage.used.borrow_mut().insert(kind, used.into_iter().collect());
            let object = (round * KINDS + kind) as u64;
            let setup = Setup { tenants: &serving, rest: REST };
            let calls = play_with(kind, setup, object).await;
            self.stage.used.borrow_mut().remove(&kind);
            self.stage.count(calls.with_context(|| format!("at {} ms", now().as_millis()))?);
            if self.stage.operations.get() >= self.cluster.operations {
                break;
            }
        }
        Ok(())
    }

    /// Tracks the current leader, so that faults can target it.
    async fn follow_leader(&self) -> Infallible {
        loop {
            let founders = self.founders();
            let node = choose(|rng| founders[rng.random_range(0..founders.len())]);
            if let Ok(status) = self.clients[node - 1].admin().status(LOOK_EVERY).await {
                let leader = status.members.iter().find(|member| member.leader);
                let leader = leader.and_then(|leader| self.number(&leader.peer_address));
                self.stage.leader.set(leader.or(self.stage.leader.get()));
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Returns the leader and the most recent cluster status.
    pub async fn of_leader(&self) -> Result<(usize, ClusterStatus)> {
        let until = now() + PATIENCE;
        loop {
            let mut all = Vec::new();
            for node in self.founders() {
                let admin = self.clients[node - 1].admin();
                all.extend(admin.status(Duration::from_millis(500)).await.ok());
            }
            all.retain(|status| status.not_ready.is_none());
            let newest = all.into_iter().max_by_key(|it| (it.term, it.leader_id, it.position));
            if let Some(status) = newest
                && let Some(leader) = status.members.iter().find(|member| member.leader)
                && let Some(node) = self.number(&leader.peer_address)
            {
                return Ok((node, status));
            }
            ensure!(now() < until, "nobody leads");
            sleep(Duration::from_millis(20)).await;
        }
    }

    fn number(&self, peer: &str) -> Option<usize> {
        (1..=self.cluster.voters + 1).find(|node| peer_address(*node).to_string() == peer)
    }

    /// Adds the spare node, if the seed has one, transfers leadership to it, and removes another
    /// node.
    pub async fn change_members(&self) -> Result<()> {
        if !self.cluster.changes {
            return Ok(());
        }
        let spare = self.cluster.voters + 1;
        let address = peer_address(spare).to_string();
        let until = now() + PATIENCE * 4;
        let id = loop {
            ensure!(now() < until, "the node is not added");
            let (_, status) = self.of_leader().await?;
            let known = status.members.iter().find(|member| member.peer_address == address);
            match known {
                Some(member) if member.voter => break member.node_id,
                Some(_) => sleep(Duration::from_millis(50)).await,
                // After a failure, the next status shows whether the node was added.
                None => drop(self.any.admin().add_member(&address, true, PATIENCE / 10).await),
            }
        };
        // Another node may have become leader meanwhile.
        let _ = self.any.admin().transfer_leader(Some(id), PATIENCE / 10).await;
        self.stage.changes.set(1);
        let (_, status) = self.of_leader().await?;
        let leaves = status.members.iter().find(|member| !member.leader && member.node_id != id);
        let leaves = leaves.context("a node follows")?;
        self.stage.release(self.number(&leaves.peer_address).context("a founder")?).await;
        loop {
            ensure!(now() < until, "the member is not removed");
            let _ = self.any.admin().remove_member(leaves.node_id, PATIENCE / 10).await;
            let (_, status) = self.of_leader().await?;
            if status.members.iter().all(|member| member.node_id != leaves.node_id) {
                self.stage.changes.set(2);
                return Ok(());
            }
        }
    }
}
