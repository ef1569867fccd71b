//! `SendSignal`: sends stream receivers an event other than a revocation, such as a password
//! change. The event is written to the revocation feed, so it is ordered with the revocations.
//! Clients that watch the feed directly don't receive it.

use crate::context::Context;
use crate::error::ApplyResult;
use crate::ids::TenantId;
use crate::reply::{EventKind, Success};

pub use crate::command::signals::signal::{
    Signal, event_type, event_types, short_name, short_names,
};

pub(crate) fn send(ctx: &mut Context<'_>, tenant_id: &TenantId, signal: &Signal) -> ApplyResult {
    signal.check()?;
    let no_family = None;
    ctx.event(tenant_id, no_family, EventKind::Signal(Box::new(signal.clone())));
    Ok(Success::SignalSent)
}
