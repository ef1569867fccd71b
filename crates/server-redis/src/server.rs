//! State shared by all Redis connections.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use jeton_core::command::RedisError;
use jeton_core::ids::TenantId;
use jeton_raft::bootstrap::StartProgress;
use jeton_raft::{EventSink, Supervisor};
use jeton_server_base::access::AccessControl;
use jeton_server_base::resources::memory;
use jeton_server_base::resources::shares::PerOwnerSemaphores;
use jeton_server_base::services::Services;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::channels::{CensusQuery, Channels};
use crate::errors::failure_to_error;
use crate::master::{AppointmentQuery, MasterChoice, MasterQuery};
use crate::members::{MemberQuery as _, OtherMembers};
use crate::pinned_memory::PinnedMemory;
use crate::scripts::{Scripts, relay};
use crate::session_subjects::SessionSubjects;

/// The maximum number of concurrent scans of all keys or channels per tenant and node. All of a
/// tenant's reads are throttled together, so further scans would only slow each other down.
pub(crate) const FULL_SCANS_MAX: u32 = 2;

/// The Redis server of one node.
pub struct RedisServer {
    progress: Arc<StartProgress>,
    pub(crate) access: Arc<AccessControl>,
    /// The node's services. Unset until the node has started.
    pub(crate) services: OnceLock<Arc<Services>>,
    /// Becomes `true` when the server shuts down and all connections must close.
    pub(crate) closing: watch::Receiver<bool>,
    pub(crate) subjects: Arc<SessionSubjects>,
    pub(crate) scripts: Arc<Scripts>,
    pub(crate) channels: Arc<Channels>,
    pub(crate) members: OtherMembers,
    pub(crate) master: MasterChoice,
    /// The master names for which each tenant has recently asked, the latest last.
    pub(crate) master_names: Mutex<BTreeMap<TenantId, Vec<String>>>,
    pub(crate) pinned_memory: Arc<PinnedMemory>,
    /// Permits for commands that scan a whole database, or all channels.
    pub(crate) full_scans: PerOwnerSemaphores<TenantId>,
    /// The cached `INFO keyspace` section of each large tenant, and the time when it was computed.
    pub(crate) keyspaces: Mutex<BTreeMap<TenantId, (Instant, String)>>,
    last_connection_id: AtomicU64,
}

impl RedisServer {
    /// Creates the server. `subjects` holds the entries of the setting `redis_subjects`.
    pub fn new(
        progress: Arc<StartProgress>,
        access: Arc<AccessControl>,
        closing: watch::Receiver<bool>,
        subjects: &[String],
        supervisor: Supervisor,
    ) -> Arc<Self> {
        let pinned_memory = PinnedMemory::new(memory::state_budget());
        let subjects = Arc::new(SessionSubjects::new(subjects));
        let channels = Arc::new(Channels::new(supervisor));
        let members = OtherMembers::default();

        Arc::new(Self {
            progress,
            access,
            services: OnceLock::new(),
            closing,
            scripts: Scripts::new(
                Arc::clone(&pinned_memory),
                Arc::clone(&subjects),
                Arc::clone(&channels),
            ),
            channels,
            master: MasterChoice::new(members.clone()),
            master_names: Mutex::default(),
            members,
            subjects,
            pinned_memory,
            full_scans: PerOwnerSemaphores::new(FULL_SCANS_MAX),
            keyspaces: Mutex::default(),
            last_connection_id: AtomicU64::new(0),
        })
    }

    /// Returns the sink through which the node delivers messages to subscribers.
    pub fn subscribers(&self) -> Arc<dyn EventSink> {
        self.channels.clone()
    }

    /// Provides the services of the started node, so that commands on keys can be served.
    pub fn open(&self, services: Arc<Services>) {
        // No other code sets `services`, so `set` can't fail.
        let _ = self.services.set(services);
    }

    /// Returns whether another node's call is meant for [`Self::run_relayed`].
    pub fn is_relayed_call(call: &[u8]) -> bool {
        let query_headers = [CensusQuery::HEADER, MasterQuery::HEADER, AppointmentQuery::HEADER];
        relay::is_call(call) || query_headers.iter().any(|header| call.starts_with(header))
    }

    /// Runs another node's query or scripts, and returns the encoded response. Returns `None` if
    /// nothing was run.
    pub fn run_relayed<'a>(&'a self, call: &'a [u8]) -> BoxFuture<'a, Option<Bytes>> {
        Box::pin(async move {
            let services = self.services.get()?;
            if let Some(query) = CensusQuery::decode(call) {
                Some(CensusQuery::encode_response(&query.serve(&self.channels)))
            } else if MasterQuery::decode(call).is_some() {
                Some(MasterQuery::encode_response(&self.master.decide(services).await?))
            } else if AppointmentQuery::decode(call).is_some() {
                Some(AppointmentQuery::encode_response(&self.master.appointment(services).await?))
            } else {
                relay::handle_call(&self.scripts, services, call).await
            }
        })
    }

    /// Returns the node's services, or a `LOADING` error until the node has started.
    pub(crate) fn services(&self) -> Result<&Arc<Services>, RedisError> {
        self.services.get().ok_or_else(|| {
            RedisError::new(&format!(
                "LOADING this node has not started: {}",
                self.progress.not_ready_reason()
            ))
        })
    }

    /// Returns the node's services, or an error if the node is starting or draining. Commands that
    /// bypass admission control use this check instead.
    pub(crate) fn services_if_serving(&self) -> Result<&Arc<Services>, RedisError> {
        let services = self.services()?;
        services.admission.check_not_draining().map_err(failure_to_error)?;
        Ok(services)
    }

    /// Allocates an id for a new connection.
    pub(crate) fn next_connection_id(&self) -> u64 {
        self.last_connection_id.fetch_add(1, Ordering::Relaxed) + 1
    }
}
