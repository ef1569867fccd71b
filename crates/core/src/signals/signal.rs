//! `SendSignal`: sends stream receivers an event other than a revocation, such as a password
//! change. The event is written to the feed, so it is ordered with the revocations. It is not sent
//! to watchers.

use crate::context::Context;
use crate::error::Outcome;
use crate::ids::TenantId;
use crate::reply::{Done, EventKind};

pub use crate::command::signals::signal::{
    Signal, event_type, event_types, short_name, short_names,
};

pub(crate) fn send(ctx: &mut Context<'_>, id: &TenantId, signal: &Signal) -> Outcome {
    signal.check()?;
    let no_family = None;
    ctx.event(id, no_family, EventKind::Signal(Box::new(signal.clone())));
    Ok(Done::SignalSent)
}
