//! The Redis protocol on the client port, for sessions, tokens, locks and counters.
//!
//! ```text
//!  connections ─▶ opened ─┬─ `*` ─▶ session ─┬─ connecting: HELLO, AUTH, CLIENT, INFO …
//!                         │                  ├─ steps, transaction ─▶ one read, or one `RunKeys`
//!                         │                  ├─ scan: pages of names
//!                         │                  └─ scripts ─▶ lua ─▶ one `RunKeys` for all that wait
//!                         └─ else ─▶ gate: gRPC and HTTP
//! ```
//!
//! No HTTP request begins with `*`, so no web page can send commands here. What keys are, and what
//! commands do, is defined in `jeton_core::keyspace`. This module never changes a key itself.

mod connecting;
mod divert;
mod lua;
mod members;
mod pinned;
mod refused;
mod scan;
mod scripts;
mod session;
mod steps;
mod subjects;
mod time;
mod transaction;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use jeton_core::ids::TenantId;
use jeton_core::reply::KeyError;
use jeton_raft::bootstrap::Lobby;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use tokio::sync::watch;
use tonic::Code;

use crate::access::Access;
use crate::metrics::REQUEST_SIZE;
use crate::services::Services;

use crate::shares::Shares;
pub(crate) use divert::{HttpConnection, divert};
use pinned::Pinned;
use scripts::Scripts;
use subjects::Subjects;

/// What all connections share.
pub(crate) struct Door {
    lobby: Arc<Lobby>,
    access: Arc<Access>,
    /// Set when the node has started.
    services: OnceLock<Arc<Services>>,
    /// Turns true when connections must end.
    closing: watch::Receiver<bool>,
    subjects: Subjects,
    scripts: Scripts,
    pinned: Arc<Pinned>,
    /// Commands that read all keys of a database.
    walks: Shares<TenantId>,
    connections: AtomicU64,
}

impl Door {
    /// `subjects` are the places in a session's value that name its subject.
    pub(crate) fn new(
        lobby: Arc<Lobby>,
        access: Arc<Access>,
        closing: watch::Receiver<bool>,
        subjects: &[String],
    ) -> Arc<Self> {
        Arc::new(Self {
            lobby,
            access,
            services: OnceLock::new(),
            closing,
            subjects: Subjects::new(subjects),
            scripts: Scripts::default(),
            pinned: Pinned::beside_state(crate::memory::for_state()),
            walks: Shares::new(scan::WALKS_MAX),
            connections: AtomicU64::new(0),
        })
    }

    /// From now on commands on keys are answered.
    pub(crate) fn open(&self, services: Arc<Services>) {
        // Set only here.
        let _ = self.services.set(services);
    }

    /// Counts an error, if it is a refusal for size or cost.
    fn count_refusal(&self, tenant: Option<&TenantId>, error: &KeyError) {
        if let (Some(limit), Some(services)) = (error.limit(), self.services.get()) {
            services.metrics.over_limit.count(tenant.map_or("", TenantId::as_str), limit, error);
        }
    }

    /// The started node.
    fn services(&self) -> Result<&Arc<Services>, KeyError> {
        self.services.get().ok_or_else(|| {
            KeyError::new(&format!("LOADING this node has not started: {}", self.lobby.why()))
        })
    }

    /// The same, unless it is stopping. This is for commands that need no admission.
    fn serving(&self) -> Result<&Arc<Services>, KeyError> {
        let services = self.services()?;
        services.admission.check_not_draining().map_err(|failure| error_of(&failure))?;
        Ok(services)
    }

    /// A number for a new connection.
    fn number(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// A failure as clients of Redis recognize it. Only what was certainly not executed gets a code
/// that they repeat by themselves.
fn error_of(failure: &Failure) -> KeyError {
    let code = match (failure.code, &*failure.reason) {
        (_, reason::SHUTTING_DOWN) if failure.not_executed => "LOADING",
        (Code::Unauthenticated, _) => "WRONGPASS",
        (Code::PermissionDenied, _) => "NOPERM",
        (_, reason::DISK_FULL) => "OOM command not allowed:",
        (Code::Unavailable | Code::DeadlineExceeded, _) if failure.not_executed => "CLUSTERDOWN",
        (Code::Unavailable | Code::DeadlineExceeded, _) => "ERR outcome unknown:",
        _ => "ERR",
    };
    let words = format!("{code} {}", failure.message);
    match &*failure.reason {
        reason::OVERLOADED => KeyError::over_limit(reason::OVERLOADED, &words),
        reason::TOO_LARGE => KeyError::over_limit(REQUEST_SIZE, &words),
        _ => KeyError::new(&words),
    }
}
