//! Validates the request id, age and tenant of every mutation before the mutation is applied.
//! Checks of a command's own fields are in `command/check.rs`.

use crate::command::{Command, RequestName, TenantSettings};
use crate::ids::{DurationMs, Position, TenantId};
use crate::limits;
use crate::reply::Refusal;

/// Returns a request's id and age. Refuses a request without an id, and a request that is so old
/// that the reply to an earlier attempt may no longer be stored.
pub(crate) fn request(request: Option<&RequestName>) -> Result<RequestName, Refusal> {
    let Some(request) = request else {
        return Err(Refusal::invalid("request_id", "missing: give 16 random bytes"));
    };
    if request.age > limits::REQUEST_TTL {
        return Err(Refusal::StaleRequest);
    }
    Ok(*request)
}

/// Returns the request id and tenant of a mutation, and refuses it if either is missing.
pub(crate) fn check_mutation(command: &Command) -> Result<(RequestName, &TenantId), Refusal> {
    Ok((request(command.request.as_ref())?, tenant(command)?))
}

/// Returns the tenant of a command, and refuses the command if it has none.
pub(crate) fn tenant(command: &Command) -> Result<&TenantId, Refusal> {
    command.tenant.as_ref().ok_or_else(|| Refusal::invalid("tenant", "missing: name one"))
}

/// Refuses an `authenticated_at` that the log has not reached yet. Callers read this log position
/// when the user authenticates. A future position would let the login escape revocations.
pub(crate) fn check_authenticated_at(
    authenticated_at: Option<Position>,
    current_position: Position,
) -> Result<(), Refusal> {
    if authenticated_at.is_some_and(|auth_position| auth_position > current_position) {
        let problem = "beyond the present: give the position that was read at authentication";
        return Err(Refusal::invalid("authenticated_at", problem));
    }
    Ok(())
}

/// Refuses a lifetime above the tenant's limit, which may be lower than the global limit. The
/// refusal's text is stored in the replicated state, so it must be identical on all nodes.
pub(crate) fn check_lifetime(
    lifetime: Option<DurationMs>,
    settings: &TenantSettings,
) -> Result<(), Refusal> {
    if lifetime.is_some_and(|span| span > settings.family_lifetime_max) {
        let problem = "give 1 ms up to the tenant's family_lifetime_max";
        return Err(Refusal::invalid("lifetime", problem));
    }
    Ok(())
}
