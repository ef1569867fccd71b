//! Notifies other systems of revocations by public standards.
//!
//! ```text
//!  feed (replicated) ─▶ events ─▶ outbox ─┬─▶ a receiver polls any node    http/signals.rs
//!    what happened      as JSON  progress │
//!                                         └─▶ the leader calls it          delivery.rs
//! ```
//!
//! There is no queue. Pending events are made from the feed each time they are sent, and only the
//! progress of each receiver is stored. So a slow or unreachable receiver costs one row, and a new
//! leader continues where the old one stopped. An event always has the same `jti`, whichever node
//! sends it. `crate::refusals` has those that a receiver did not accept.

pub(crate) mod delivery;
pub(crate) mod events;
pub(crate) mod outbox;
pub(crate) mod report;
pub(crate) mod signing;
pub(crate) mod status_list;

use std::fmt::Display;

use jeton_wire::{Failure, reply};
use tracing::error;

/// The failure for an answer that could not be made. The reason is written to the log.
pub(crate) fn unmade(why: &dyn Display) -> Failure {
    error!(%why, "an event for receivers could not be created");
    reply::bug("the response could not be created: see the log of this node")
}
