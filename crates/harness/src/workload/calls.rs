//! Makes client calls and converts their responses for the history.
//!
//! Calls are repeated with the same request id until the outcome is known, or the retries are used
//! up.

use std::time::Duration;

use anyhow::{Context, Result};
use jeton_client::admin::SettingsChange;
use jeton_client::{
    Client, CodeRefusal, Consumption, Error, Issued, NewFamily, NewRecord, RefreshToken, Refusal,
    RotateContext, Rotation, digest,
};
use jeton_core::ids::{Position, RequestId, TenantId};
use jeton_core::token::NativeToken;

use super::plan::{CALL_TIMEOUT, TenantPlan};
use crate::history::{FamilyKey, ObservedRotation, RedemptionOutcome, Roots, Successor};

/// Timeout for a rotation, including retries. It may exceed the token's grace period: each retry
/// carries the time of the first attempt, so the cluster doesn't treat a late retry as reuse.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(120);

/// Creates a tenant without a limit on rotations, unless it exists already.
pub(crate) async fn create_tenant(client: &Client, plan: &TenantPlan) -> Result<()> {
    let settings = SettingsChange::new().grace_default(plan.grace).rotations_per_s(0);
    match client.admin().create_tenant(plan.name, settings, CALL_TIMEOUT).await {
        Ok(_) | Err(Error::Failed { code: "ALREADY_EXISTS", .. }) => Ok(()),
        Err(error) => Err(error).with_context(|| format!("can't make tenant {}", plan.name)),
    }
}

/// Creates a family. Returns its first token and the log position of its creation.
pub(crate) async fn create_family(
    client: &Client,
    tenant: &TenantId,
    roots: &Roots,
) -> Result<(RefreshToken, Position)> {
    let mut request = NewFamily::new(&roots.subject, &roots.client);
    if let Some(device) = &roots.device {
        request = request.device(device);
    }
    let issued = client.tenant(tenant)?.create_family(request, CALL_TIMEOUT).await?;
    Ok((issued.token, issued.position))
}

/// The kind of the records that store codes.
const CODE_KIND: &str = "code";
/// The name of the precondition that binds an authorization code to its OAuth client.
const CLIENT_PRECONDITION: &str = "client_id";
/// How long a code may be redeemed.
const CODE_LIFETIME: Duration = Duration::from_secs(120);

/// Stores an authorization code for the subject and OAuth client in `roots`. Returns the position
/// of the write, or `None` if its outcome is unknown.
pub(crate) async fn put_code(
    client: &Client,
    tenant: &TenantId,
    code: &str,
    roots: &Roots,
) -> Option<Position> {
    let request = NewRecord::new(CODE_KIND, digest(code))
        .create_only()
        .lifetime(CODE_LIFETIME)
        .subject(&roots.subject)
        .client(&roots.client)
        .precondition(CLIENT_PRECONDITION, roots.client.as_str());
    let put_result = client.tenant(tenant).ok()?.put_record(request, CALL_TIMEOUT).await;
    put_result.ok().map(|put| put.position)
}

/// Redeems an authorization code as the OAuth client `as_client`. Returns the outcome, and the log
/// position of the new family (0 unless the call succeeded). With `revoke_on_replay`, presenting an
/// already redeemed code revokes the family created from it.
pub(crate) async fn redeem_code(
    client: &Client,
    tenant: &TenantId,
    code: &str,
    roots: &Roots,
    as_client: &str,
    revoke_on_replay: bool,
) -> (RedemptionOutcome, Position) {
    let mut consumption =
        Consumption::new(CODE_KIND, digest(code)).precondition(CLIENT_PRECONDITION, as_client);
    if revoke_on_replay {
        consumption = consumption.revoke_on_replay();
    }
    let mut request = NewFamily::new(&roots.subject, as_client).code(consumption);
    if let Some(device) = &roots.device {
        request = request.device(device);
    }

    let response = match client.tenant(tenant) {
        Ok(tenant_client) => tenant_client.create_family(request, CALL_TIMEOUT).await,
        Err(error) => Err(error),
    };

    let observed_outcome = match response {
        Ok(issued) => {
            let key = FamilyKey { tenant: tenant.clone(), family: issued.family };
            return (RedemptionOutcome::First(key), issued.position);
        }
        Err(Error::Refused(Refusal::Code(CodeRefusal::Already { .. }))) => {
            RedemptionOutcome::Already
        }
        Err(Error::Refused(Refusal::Code(CodeRefusal::PreconditionFailed))) => {
            RedemptionOutcome::Mismatch
        }
        Err(Error::Refused(Refusal::Revoked(_) | Refusal::Code(CodeRefusal::NotFound))) => {
            RedemptionOutcome::Gone
        }
        Err(Error::Refused(refusal)) => RedemptionOutcome::Refused(format!("{refusal:?}")),
        Err(Error::InvalidArgument { violations }) => {
            RedemptionOutcome::Refused(format!("invalid: {violations:?}"))
        }
        Err(_) => RedemptionOutcome::Unknown,
    };
    (observed_outcome, Position::default())
}

/// Refreshes with `token`, retrying for up to [`ROTATION_TIMEOUT`]. Returns the outcome, and the
/// successor if there is one.
pub(crate) async fn rotate(
    client: &Client,
    tenant: &TenantId,
    token: &RefreshToken,
    roots: &Roots,
    request: RequestId,
) -> (ObservedRotation, Option<RefreshToken>) {
    let tenant = match client.tenant(tenant) {
        Ok(tenant) => tenant,
        Err(error) => return (ObservedRotation::Refused(error.to_string()), None),
    };

    let context = RotateContext::new(&roots.client).request_id(request);
    match tenant.rotate(token, context, ROTATION_TIMEOUT).await {
        Ok(rotation) => classify_rotation(rotation),
        Err(Error::InvalidArgument { violations }) => {
            (ObservedRotation::Refused(format!("invalid: {violations:?}")), None)
        }
        Err(_) => (ObservedRotation::Unknown, None),
    }
}

fn classify_rotation(rotation: Rotation) -> (ObservedRotation, Option<RefreshToken>) {
    match rotation {
        Rotation::Rotated(issued) => observe_successor(ObservedRotation::Rotated, issued),
        Rotation::Replayed(issued) => observe_successor(ObservedRotation::Replayed, issued),
        Rotation::Superseded { head, .. } => (ObservedRotation::Superseded { head }, None),
        Rotation::Refused(Refusal::Reused(reuse)) => {
            (ObservedRotation::Reused { revoked: reuse.revoked }, None)
        }
        Rotation::Refused(Refusal::Revoked(by)) => {
            (ObservedRotation::Revoked { cause: by.cause, position: by.position }, None)
        }
        Rotation::Refused(refusal) => (ObservedRotation::Refused(format!("{refusal:?}")), None),
    }
}

/// Converts an issued token for the history, which stores its digest instead of its secret.
fn observe_successor(
    to_observation: fn(Successor) -> ObservedRotation,
    issued: Issued,
) -> (ObservedRotation, Option<RefreshToken>) {
    let text = issued.token.expose();
    let Ok(native) = NativeToken::parse(text.expose()) else {
        return (ObservedRotation::Refused("the successor is not a native token".into()), None);
    };

    let (presented, _) = native.presented();
    let successor = Successor {
        generation: issued.generation,
        digest: presented.digest,
        position: issued.position,
    };
    (to_observation(successor), Some(issued.token))
}

/// Revokes one family, by `token` if given and otherwise by its id. Returns the position of the
/// revocation, or `None` if its outcome is unknown.
pub(crate) async fn revoke_family(
    client: &Client,
    key: &FamilyKey,
    token: Option<&RefreshToken>,
    roots: &Roots,
) -> Option<Position> {
    let tenant = client.tenant(&key.tenant).ok()?;
    let revoked = match token {
        Some(token) => tenant.revoke_token(token, &roots.client, CALL_TIMEOUT).await,
        None => tenant.revoke_family(key.family, Some("logged out"), CALL_TIMEOUT).await,
    };
    revoked.ok().map(|revoked| revoked.position)
}
