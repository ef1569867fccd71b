//! A workload: callers that use a cluster as authorization servers do, including failures and
//! thefts, and record what they saw.
//!
//! The setup creates the tenants, users and families of a plan. Then these parts run concurrently,
//! and one recorder collects their calls:
//!
//! - Many callers rotate tokens, and simulate lost responses and thefts.
//! - The revoker logs users out, and a resource server checks its local view.
//! - Several clients, and sometimes a thief, try to redeem the same authorization code.
//! - Contenders compete for locks, and sometimes hold them for longer than one lease.
//!
//! Meanwhile, [`Drill`] kills the leader with SIGKILL and restarts it.
//!
//! Each family (the refresh tokens of one login) is owned by one caller task, which knows the
//! correct responses. That caller also simulates thefts of the family's tokens, and stampedes: many
//! concurrent refreshes with the same token.

mod caller;
mod calls;
mod codes;
mod drill;
mod family;
mod locks;
mod plan;
mod resource;
mod revoker;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use futures::StreamExt;
use jeton_client::{Client, RefreshToken};
use jeton_core::ids::{ClientId, DeviceId, SubjectId, TenantId};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::Semaphore;

use crate::history::{FamilyKey, Roots};
use crate::recorder::Recorder;

pub use drill::{Drill, DrillProgress};
pub use plan::{Kill, Plan, SHORT_GRACE, TENANTS, TenantPlan};

use caller::Caller;
use family::OwnedFamily;
use resource::ResourceServer;

/// Number of families that are created concurrently during setup.
const SETUP_CONCURRENCY: usize = 64;
/// The maximum number of stampedes (bursts of refreshes with one token) that run at the same time.
const CONCURRENT_STAMPEDES_MAX: usize = 2;

/// A user of the workload.
#[derive(Debug, Clone)]
pub(crate) struct User {
    /// Index into [`TENANTS`].
    tenant: usize,
    subject: SubjectId,
}

/// The state that all tasks of a running workload share.
pub struct Workload {
    plan: Plan,
    /// Clients that use all nodes.
    clients: Vec<Client>,
    /// One client per node, which calls only that node. A burst of concurrent refreshes is spread
    /// over all of them.
    pinned_clients: Vec<Client>,
    tenants: Vec<TenantId>,
    users: Vec<User>,
    recorder: Recorder,
    stop: AtomicBool,
    stampede_permits: Semaphore,
}

impl Workload {
    /// Creates a workload. Ordinary calls use `clients`. Bursts of concurrent calls use
    /// `pinned_clients`, each of which calls only one node.
    pub fn new(
        plan: Plan,
        clients: Vec<Client>,
        pinned_clients: Vec<Client>,
        recorder: Recorder,
    ) -> Result<Arc<Self>> {
        let tenants = TENANTS.iter().map(|tenant| TenantId::new(tenant.name));
        let tenants = tenants.collect::<Result<_, _>>()?;
        let users = (0..plan.users)
            .map(|n| {
                let subject = SubjectId::new(&format!("user-{n:04}"))?;
                Ok(User { tenant: n % TENANTS.len(), subject })
            })
            .collect::<Result<Vec<_>>>()?;

        let stampede_permits = Semaphore::new(CONCURRENT_STAMPEDES_MAX);
        let stop = AtomicBool::new(false);
        Ok(Arc::new(Self {
            plan,
            clients,
            pinned_clients,
            tenants,
            users,
            recorder,
            stop,
            stampede_permits,
        }))
    }

    /// Creates the tenants and the families. Returns the families of each caller.
    pub async fn setup(self: &Arc<Self>) -> Result<Vec<Vec<OwnedFamily>>> {
        for tenant in &TENANTS {
            calls::create_tenant(&self.clients[0], tenant).await?;
        }

        let mut rng = StdRng::seed_from_u64(self.plan.seed);
        let specs: Vec<(usize, Roots)> = (0..self.plan.families)
            .map(|n| self.random_roots(&self.users[n % self.users.len()], &mut rng))
            .collect::<Result<_>>()?;

        let create_family = |(index, (tenant, roots)): (usize, (usize, Roots))| async move {
            let client = &self.clients[index % self.clients.len()];
            let family = self.create_family(client, tenant, roots).await;
            family.with_context(|| format!("family {index} could not be created"))
        };
        let creation_results: Vec<Result<OwnedFamily>> =
            futures::stream::iter(specs.into_iter().enumerate())
                .map(create_family)
                .buffer_unordered(SETUP_CONCURRENCY)
                .collect()
                .await;

        let mut families_by_caller: Vec<Vec<OwnedFamily>> =
            (0..self.plan.callers).map(|_| Vec::new()).collect();
        for (index, family) in creation_results.into_iter().enumerate() {
            families_by_caller[index % self.plan.callers].push(family?);
        }
        Ok(families_by_caller)
    }

    /// Runs callers and all other parts until [`Workload::stop`]. Returns the newest token of each
    /// family that its owner considers active.
    pub async fn run(
        self: Arc<Self>,
        families_by_caller: Vec<Vec<OwnedFamily>>,
    ) -> Result<HashMap<FamilyKey, RefreshToken>> {
        let resource_server = ResourceServer::new(&self)?;
        let background_tasks = [
            tokio::spawn(revoker::run(Arc::clone(&self), resource_server)),
            tokio::spawn(codes::run(Arc::clone(&self))),
            tokio::spawn(locks::run(Arc::clone(&self))),
        ];

        let spawn_caller = |(number, owned_families)| {
            tokio::spawn(Caller::new(Arc::clone(&self), number, owned_families).run())
        };
        let callers: Vec<_> =
            families_by_caller.into_iter().enumerate().map(spawn_caller).collect();

        let mut newest_tokens = HashMap::new();
        for caller in callers {
            let families = caller.await.context("a caller panicked")?;
            newest_tokens.extend(families.into_iter().map(|family| (family.key, family.token)));
        }
        for task in background_tasks {
            task.await.context("revoker, codes or locks panicked")?;
        }
        Ok(newest_tokens)
    }

    /// Ends the run. Callers finish their current scenario.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Picks a random client and device for a new family of `user`. Returns the index of the user's
    /// tenant, and the family's subject, client and device.
    fn random_roots(&self, user: &User, rng: &mut StdRng) -> Result<(usize, Roots)> {
        let client = ClientId::new(["web", "mobile", "tv"][rng.random_range(0..3)])?;
        let device = DeviceId::new(["phone", "laptop"][rng.random_range(0..2)])?;
        Ok((user.tenant, Roots { subject: user.subject.clone(), client, device: Some(device) }))
    }

    /// Creates a family and records it. After an error, it is unknown whether the family exists.
    async fn create_family(
        &self,
        client: &Client,
        tenant: usize,
        roots: Roots,
    ) -> Result<OwnedFamily> {
        let invoked_at = self.recorder.invoke();
        let tenant_id = &self.tenants[tenant];
        let (token, position) = calls::create_family(client, tenant_id, &roots).await?;

        let key = FamilyKey { tenant: tenant_id.clone(), family: token.family() };
        self.recorder.record_creation(invoked_at, key.clone(), roots.clone(), position);
        Ok(OwnedFamily {
            tenant,
            key,
            roots,
            token,
            spent_tokens: VecDeque::new(),
            may_be_undelivered: false,
        })
    }
}
