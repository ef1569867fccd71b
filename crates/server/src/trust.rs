//! `TrustService`: admits nodes by invitation, replaces the shared keys, and keeps the policy of
//! access control.
//!
//! ```text
//!  invitations, enrol, rekey, policy ──┐
//!                                      ├─▶ trust row ── sync ─▶ each node's keys file and ports
//!  Raft's members ──── reconcile ──────┘
//! ```
//!
//! The replicated row decides, and each node follows it by itself. So a call that a crash has
//! interrupted can be repeated. Secrets pass only through TLS connections, never through the row.

mod enrol;
mod invitations;
pub(crate) mod policy;
mod reconcile;
mod rekey;
pub(crate) mod sync;

use std::sync::Arc;
use std::time::Duration;

use jeton_core::command::{ChangeTrust, Command, Operation};
use jeton_core::trust::{self, TrustRow};
use jeton_raft::Node;
use jeton_server_api::grpc::method_table::MethodTable;
use jeton_server_base::admission::Permit;
use jeton_server_base::calls::failures::not_possible_now;
use jeton_server_base::calls::local_state::read_state;
use jeton_server_base::services::Services;
use jeton_wire::{Failure, Violation};
use tokio::time::Instant;

use crate::keys::KeyStore;
use crate::process::tasks::Tasks;

/// The size limit of the service's requests. It is low, because anonymous callers can send some.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 << 10;
/// How often the background tasks read the row.
const ROW_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What the service needs of a started node.
pub(crate) struct Trust {
    pub(crate) services: Arc<Services>,
    /// `None` without `keys_dir`.
    pub(crate) store: Option<Arc<KeyStore>>,
    /// The settings that a joining node takes from this one, as TOML.
    pub(crate) join_settings: String,
}

impl Trust {
    /// Adds the methods of this service.
    pub(crate) fn methods(self: &Arc<Self>, table: MethodTable) -> MethodTable {
        table
            .method(invitations::get_trust)
            .method(self.handler(Self::invite))
            .method(self.handler(Self::cancel_invitations))
            .method(self.handler(Self::enrol))
            .method(self.handler(Self::rekey))
            .method(self.handler(Self::set_access_policy))
    }

    /// Spawns the background tasks of a node with `keys_dir`.
    pub(crate) fn start_tasks(&self, tasks: &mut Tasks) {
        let Some(store) = &self.store else { return };
        let state = (self.node().clone(), Arc::clone(store));
        tasks.spawn("members' keys", state.clone(), |(node, store)| {
            Box::pin(sync::run(node.clone(), Arc::clone(store)))
        });
        tasks.spawn("key reconciliation", state, |(node, store)| {
            Box::pin(reconcile::run(node.clone(), store.key_hash()))
        });
    }

    /// Binds `method` to this service.
    fn handler<C, A>(
        self: &Arc<Self>,
        method: fn(Arc<Self>, C) -> A,
    ) -> impl Fn(C) -> A + Clone + use<C, A> {
        let trust = Arc::clone(self);
        move |call| method(Arc::clone(&trust), call)
    }

    fn node(&self) -> &Node {
        &self.services.node
    }

    fn require_store(&self) -> Result<&Arc<KeyStore>, Failure> {
        self.store.as_ref().ok_or_else(|| {
            not_possible_now("this node has no keys_dir: the call needs a cluster from jeton init")
        })
    }
}

/// Reads the row as this node has applied it.
fn read_row(node: &Node) -> Result<TrustRow, Failure> {
    read_state(node, |rows, _| trust::read(rows))
}

/// Proposes a change of the row. Returns `false` if it is refused, because another one came first.
async fn try_change(
    node: &Node,
    permit: &Permit,
    change: ChangeTrust,
    deadline: Instant,
) -> Result<bool, Failure> {
    let operation = Operation::ChangeTrust(change);
    let command = Command { tenant: None, request: None, operation, caller: None };
    Ok(permit.propose(node, command, deadline).await?.outcome.is_ok())
}

/// Checks the length of a request's secret or hash.
fn check_32_bytes(field: &str, bytes: &[u8]) -> Result<[u8; 32], Violation> {
    let problem = || format!("has {} bytes: it must have 32", bytes.len());
    bytes.try_into().map_err(|_| Violation::new(field, problem()))
}
