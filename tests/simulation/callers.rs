//! The callers of a simulated cluster: applications and operators, with a client for each node.

pub mod members;
pub mod workloads;

use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jeton_client::admin::{Admin, ClusterStatus, SettingsChange};
use jeton_client::{Client, Config, Reach, Tenant};
use tokio::time::sleep;

use crate::control::FaultControl;
use crate::network::SimulatedNetwork;
use crate::node::{ClusterConfig, Machine, client_address};
use crate::world::now;

pub const TENANT: &str = "acme";
/// The timeout of one call, long enough to span an election.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum delay between two calls of a caller. The delays stretch a workload, so that faults
/// occur while it runs.
pub const CALL_DELAY_MAX: Duration = Duration::from_millis(700);

/// Clients of a simulated cluster.
pub struct Callers {
    pub control: Rc<FaultControl>,
    pub cluster: ClusterConfig,
    pub machines: Vec<Rc<Machine>>,
    /// One client for each initial voter. Each client sends its calls only to that voter.
    clients: Vec<Client>,
    /// The client of the spare node, once that node is a voter.
    spare_client: OnceCell<Client>,
    /// A client that can use any initial voter.
    pub cluster_client: Client,
}

fn config(nodes: impl IntoIterator<Item = usize>) -> Config {
    let nodes = nodes.into_iter().map(|node| client_address(node).to_string());
    Config::new(nodes)
        .network(std::sync::Arc::new(SimulatedNetwork))
        .reach(Reach::Configured)
        // With the real clock, a lease would take a slow simulation for a suspended machine.
        .clock(|| Duration::ZERO)
}

/// Connects a client, retrying until one of `nodes` responds.
pub async fn connect(nodes: impl IntoIterator<Item = usize> + Clone) -> Result<Client> {
    let deadline = now() + CALL_TIMEOUT;
    loop {
        match Client::connect(config(nodes.clone())).await {
            Ok(client) => return Ok(client),
            Err(error) if now() > deadline => return Err(error).context("no node responds"),
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

impl Callers {
    pub async fn connect(
        control: Rc<FaultControl>,
        cluster: ClusterConfig,
        machines: Vec<Rc<Machine>>,
    ) -> Result<Self> {
        let cluster_client = connect(1..=cluster.voters).await?;
        let no_limit = SettingsChange::new().rotations_per_s(0);
        cluster_client
            .admin()
            .create_tenant(TENANT, no_limit, CALL_TIMEOUT)
            .await
            .context("can't create the tenant")?;

        let mut clients = Vec::new();
        for node in 1..=cluster.voters {
            clients.push(connect([node]).await?);
        }
        Ok(Self {
            control,
            cluster,
            machines,
            clients,
            spare_client: OnceCell::new(),
            cluster_client,
        })
    }

    pub fn tenant(&self) -> Result<Tenant> {
        Ok(self.cluster_client.tenant(TENANT)?)
    }

    /// Returns a tenant handle that sends its calls only to `node`.
    pub fn tenant_on(&self, node: usize) -> Result<Tenant> {
        Ok(self.client(node).tenant(TENANT)?)
    }

    /// Returns the client that sends its calls only to `node`.
    pub fn client(&self, node: usize) -> &Client {
        let client = self.clients.get(node - 1).or(self.spare_client.get());
        client.expect("the spare node is called only once it is a voter")
    }

    /// Returns one client for each node that is or was a voter.
    pub fn all_clients(&self) -> Vec<Client> {
        self.clients.iter().chain(self.spare_client.get()).cloned().collect()
    }

    pub fn machine(&self, node: usize) -> &Machine {
        &self.machines[node - 1]
    }

    /// Returns the voters, except those that are being removed.
    pub fn voters(&self) -> Vec<usize> {
        let last_voter = self.cluster.voters + usize::from(self.spare_client.get().is_some());
        let removed_nodes = self.control.removed.borrow();
        (1..=last_voter).filter(|node| !removed_nodes.contains(node)).collect()
    }

    /// Returns an admin client for the leader, which alone can change the members. It may be the
    /// spare node, which `cluster_client` doesn't know.
    pub async fn leader_admin(&self) -> Result<Admin> {
        Ok(self.client(self.leader_status().await?.0).admin())
    }

    /// Returns the leader and the other voters.
    pub async fn leader_and_followers(&self) -> Result<(usize, Vec<usize>)> {
        let (leader, _) = self.leader_status().await?;
        Ok((leader, self.voters().into_iter().filter(|node| *node != leader).collect()))
    }

    /// Returns the leader's node number, and the most up-to-date status that any ready voter
    /// reports.
    pub async fn leader_status(&self) -> Result<(usize, ClusterStatus)> {
        let deadline = now() + CALL_TIMEOUT;
        loop {
            let mut statuses = Vec::new();
            for node in self.voters() {
                let admin = self.client(node).admin();
                statuses.extend(admin.status(Duration::from_millis(500)).await.ok());
            }

            statuses.retain(|status| status.not_ready.is_none());
            let newest_status = statuses
                .into_iter()
                .max_by_key(|status| (status.term, status.leader_id, status.position));
            if let Some(status) = newest_status
                && let Some(leader) = status.members.iter().find(|member| member.leader)
                && let Some(node) = self.node_number(&leader.peer_address)
            {
                return Ok((node, status));
            }

            ensure!(now() < deadline, "the cluster has no leader");
            sleep(Duration::from_millis(20)).await;
        }
    }

    fn node_number(&self, peer: &str) -> Option<usize> {
        (1..=self.cluster.nodes()).find(|node| self.cluster.advertised_address(*node) == peer)
    }
}
