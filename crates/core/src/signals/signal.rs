//! `SendSignal`: sends an event that is not a revocation to receivers, such as a changed password.
//! The feed contains it, in the same order as the revocations. Watchers of revocations don't
//! receive it.

use crate::context::Context;
use crate::error::Outcome;
use crate::ids::TenantId;
use crate::reply::{Done, EventKind};

pub use crate::command::signals::signal::{
    Signal, event_type, event_types, short_name, short_names,
};

pub(crate) fn send(ctx: &mut Context<'_>, id: &TenantId, signal: &Signal) -> Outcome {
    signal.check()?;
    ctx.event(id, None, EventKind::Signal(Box::new(signal.clone())));
    Ok(Done::SignalSent)
}
