//! Notifies other systems of revocations through Shared Signals, Back-Channel Logout and Token
//! Status Lists.
//!
//! The revocation *feed* is a tenant's replicated list of changes. `events.rs` converts its entries
//! into JSON events, and `outbox.rs` selects the events that a receiver has not acknowledged yet.
//! Either the receiver polls any node for them (`http/poll.rs`), or the leader sends them to the
//! receiver (`push.rs`).
//!
//! There is no queue. Pending events are made from the feed each time they are sent, and only the
//! progress of each receiver is stored. So a slow or unreachable receiver costs one row, and a new
//! leader continues where the old one stopped. An event always has the same `jti`, whichever node
//! sends it. `retry_schedule.rs` tracks the events that a receiver did not accept.

pub mod admin;
pub(crate) mod events;
pub mod http;
pub(crate) mod outbox;
pub mod push;
mod receiver_auth;
pub(crate) mod report_refusal;
pub(crate) mod retry_schedule;
pub(crate) mod status_list;

use std::sync::Arc;
use std::time::Duration;

use jeton_raft::Alarm;
use jeton_server_base::http_client::HttpClient;
use jeton_server_base::operations::dispatcher::Dispatcher;
use jeton_server_base::services::Services;
use prost::Message as _;

use self::status_list::StatusLists;
use crate::jwt::verify::TokenVerifier;
use crate::signals::retry_schedule::RetrySchedules;

/// A node's shared state for sending events to receivers. "Transmitter" is the Shared Signals term
/// for the sender.
pub struct Transmitter {
    services: Arc<Services>,
    dispatcher: Arc<Dispatcher>,
    /// Keys that verify the access tokens of receivers.
    token_keys: TokenVerifier,
    /// Sends events to push receivers.
    http_client: HttpClient,
    /// The retry schedule for events that receivers did not accept.
    retry_schedules: RetrySchedules,
    /// The cache of recently requested status lists.
    status_lists: StatusLists,
}

impl Transmitter {
    /// Creates a transmitter whose status lists may be cached for `status_list_ttl`.
    pub fn new(
        dispatcher: Arc<Dispatcher>,
        token_keys: TokenVerifier,
        http_client: HttpClient,
        status_list_ttl: Duration,
    ) -> Arc<Self> {
        let services = Arc::clone(dispatcher.services());
        let retry_schedules = RetrySchedules::default();
        let status_lists = StatusLists::new(status_list_ttl);
        Arc::new(Self {
            services,
            dispatcher,
            token_keys,
            http_client,
            retry_schedules,
            status_lists,
        })
    }

    /// Returns a health problem if receivers have not accepted this node's events for a while.
    pub fn alarm(&self) -> Option<Alarm> {
        self.retry_schedules.alarm()
    }

    /// Encodes the receivers' delivery problems as protobuf, for the other members.
    pub fn report(&self) -> Vec<u8> {
        self.retry_schedules.report().encode_to_vec()
    }
}
