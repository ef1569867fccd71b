//! `SignalService`: the admin methods that manage tenants' issuers and event streams.
//!
//! An *issuer* holds the URL and the keys with which a tenant's events are signed. A *stream* is
//! one receiver's subscription to a tenant's security events. An update contains the `version` that
//! was read, or 0 if nothing was stored, so it fails after a concurrent update.

use std::sync::Arc;

use bytes::Bytes;
use jeton_core::command::{Operation, SetIssuer, SetStream};
use jeton_core::ids::{DurationMs, StreamId, TenantId, UnixMs};
use jeton_core::issuer::{self, Issuer, SigningKey, StoredIssuer};
use jeton_core::reply::Refusal;
use jeton_core::stream::{self, Delivery, Stream};
use jeton_core::{identity, read, release};
use jeton_raft::Node;
use jeton_server_api::grpc::method_table::{Call, MethodResult, MethodTable};
use jeton_server_base::access::stream_owners::has_owner_lost_access;
use jeton_server_base::calls::failures::{
    not_executed_failure, not_found_failure, storage_failure,
};
use jeton_server_base::calls::local_state::{catch_up, read_state};
use jeton_server_base::http_client::is_insecure_url;
use jeton_server_base::services::Services;
use jeton_wire::failure::reason;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::{Failure, Violation, check, refusal, signals as wire};
use jsonwebtoken::Algorithm;
use tonic::Code;

use super::Transmitter;
use crate::jwt::sign;
use crate::signals::events::{self, STREAM_UPDATED};
use crate::signals::outbox::{Outbox, ReadLimit};
use crate::signals::retry_schedule::delivery_problem;

/// The default time between publishing a key and signing with it.
const PUBLISH_AHEAD_DEFAULT: DurationMs = DurationMs::from_secs(60 * 60);
/// The longest time for which a new signing key may be published before it starts signing
/// (`publish_ahead_ms`).
const PUBLISH_AHEAD_MAX: DurationMs = DurationMs::from_secs(7 * 24 * 60 * 60);
/// How long an issuer's public key stays published after a new signing key has replaced it.
const REPLACED_KEY_RETENTION: DurationMs = DurationMs::from_secs(24 * 60 * 60);

/// Limits how much of the revocation feed is read to check whether a stream has undelivered events.
/// Without a low limit, a stream that subscribes only to rare events would need a long scan, which
/// would delay the admin call.
const BACKLOG_READ_LIMIT: ReadLimit = ReadLimit { feed_entries_max: 128, ..ReadLimit::items(1) };
/// The reason that a receiver gets if an operator has paused, disabled or enabled its stream.
const OPERATOR_CHANGE_REASON: &str = "changed by an operator";

/// Adds the methods of this service.
pub fn methods(table: MethodTable, transmitter: Arc<Transmitter>) -> MethodTable {
    let table = table.method(set_issuer).method(remove_issuer).method(list_issuers);
    let table = table.method(move |call| set_stream(call, Arc::clone(&transmitter)));
    table.method(remove_stream).method_in_tenant(|request| Some(&request.tenant), list_streams)
}

/// Creates or updates a tenant's issuer, and adds a signing key if one is needed or requested.
async fn set_issuer(call: Call<pb::SetIssuerRequest>) -> MethodResult<pb::SetIssuerResponse> {
    let tenant = check::tenant(&call.request.tenant)?;
    let KeyOptions { publish_ahead, algorithm } = parse_key_options(&call.request)?;

    let state_read = call.read_rows(|rows, meta| {
        Ok((issuer::load(rows, &tenant)?, read::tenant(rows, &tenant)?.is_some(), meta.clock))
    });
    let (existing_issuer, tenant_exists, now) = state_read.await?;
    if !tenant_exists {
        return Err(refusal::failure(Refusal::TenantUnknown));
    }

    let version = existing_issuer.as_ref().map_or(0, |stored| stored.version);
    let mut keys =
        existing_issuer.as_ref().map(|stored| stored.issuer.keys.clone()).unwrap_or_default();
    keys.retain(|key| key.ends_at.is_none_or(|at| now < at));

    // Add a key. An issuer's first key signs immediately. A later key is published in advance, so
    // that receivers can fetch it before it is used.
    if keys.is_empty() || call.request.new_key || !call.request.private_key.is_empty() {
        let signs_from = if keys.is_empty() { now } else { now.plus(publish_ahead) };
        let pem = call.request.private_key.clone();
        let key =
            import_or_generate_key(&call.services, &tenant, pem, algorithm, signs_from).await?;
        add_key(&call.services, &mut keys, key, call.request.key_id.trim())?;
    } else if algorithm.is_some() {
        let problem = "is only for a new key: set new_key, too";
        return Err(Violation::new("algorithm", problem).into());
    }

    let previous_issuer = existing_issuer.as_ref().map(|stored| &stored.issuer);
    let issuer = updated_issuer(&call.request, previous_issuer, keys)?;
    let set_command = SetIssuer { tenant: tenant.clone(), issuer: Some(issuer.clone()), version };
    let operation = Operation::SetIssuer(Box::new(set_command));
    let new_version = call.change(operation).await?;

    let issuer = wire::issuer_to_pb(&tenant, &StoredIssuer { issuer, version: new_version });
    Ok(pb::SetIssuerResponse { issuer: Some(issuer) })
}

/// How a `SetIssuer` request wants a new signing key to be set up.
struct KeyOptions {
    /// The time between publishing the key and signing with it.
    publish_ahead: DurationMs,
    algorithm: Option<Algorithm>,
}

fn parse_key_options(request: &pb::SetIssuerRequest) -> Result<KeyOptions, Failure> {
    let publish_ahead = request.publish_ahead_ms.map_or(PUBLISH_AHEAD_DEFAULT, DurationMs);
    if publish_ahead > PUBLISH_AHEAD_MAX {
        let problem = format!("is {}: at most {} (7 days)", publish_ahead.0, PUBLISH_AHEAD_MAX.0);
        return Err(Violation::new("publish_ahead_ms", problem).into());
    }

    if !request.key_id.trim().is_empty() && request.private_key.is_empty() {
        let problem = "names a key that is missing: send private_key with it";
        return Err(Violation::new("key_id", problem).into());
    }

    let algorithm = match request.algorithm.trim() {
        "" => None,
        name => Some(sign::parse_algorithm(name).ok_or_else(|| {
            let problem = "must be RS256, PS256, ES256, ES384 or EdDSA";
            Violation::new("algorithm", problem)
        })?),
    };

    Ok(KeyOptions { publish_ahead, algorithm })
}

/// Builds the issuer to store. A URL that is empty in the request keeps its previous value.
fn updated_issuer(
    request: &pb::SetIssuerRequest,
    previous: Option<&Issuer>,
    keys: Vec<SigningKey>,
) -> Result<Issuer, Violation> {
    let url: &str = match (request.url.trim(), previous) {
        ("", Some(previous)) => &previous.url,
        ("", None) => {
            return Err(Violation::new("url", "is missing: this tenant has no issuer yet"));
        }
        (requested, _) => requested,
    };
    let endpoints: &str = match (request.endpoints.trim(), previous) {
        ("", Some(previous)) => &previous.endpoints,
        ("", None) => url,
        (requested, _) => requested,
    };

    // The issuer URL keeps a trailing slash, because receivers compare it literally. The endpoint
    // URL is only a prefix for paths, so its trailing slash is removed.
    Ok(Issuer { url: url.into(), endpoints: endpoints.trim_end_matches('/').into(), keys })
}

/// Adds `key` to an issuer's keys, and schedules the removal of the keys that it replaces. A
/// `key_id` that isn't empty overrides the key's own id.
fn add_key(
    services: &Services,
    keys: &mut Vec<SigningKey>,
    mut key: SigningKey,
    key_id: &str,
) -> Result<(), Failure> {
    if !sign::is_backward_compatible(&key.private.0) && !all_members_run_this_release(services) {
        let message = "older members can't sign with such a key: upgrade all of them first";
        return Err(not_executed_failure(
            Code::FailedPrecondition,
            reason::NOT_POSSIBLE_NOW,
            message,
        ));
    }

    if !key_id.is_empty() {
        key.id = key_id.into();
    }
    if keys.iter().any(|existing| existing.id == key.id) {
        let field = if key_id.is_empty() { "private_key" } else { "key_id" };
        return Err(Violation::new(field, "is already registered for this issuer").into());
    }

    for old in keys.iter_mut() {
        old.ends_at.get_or_insert(key.signs_from.plus(REPLACED_KEY_RETENTION));
    }
    keys.push(key);
    Ok(())
}

async fn remove_issuer(
    call: Call<pb::RemoveIssuerRequest>,
) -> MethodResult<pb::RemoveIssuerResponse> {
    let tenant = check::tenant(&call.request.tenant)?;
    let stored_issuer = call.read_rows(|rows, _| issuer::load(rows, &tenant)).await?;
    let version = stored_issuer.map_or(0, |stored| stored.version);
    let operation = Operation::SetIssuer(Box::new(SetIssuer { tenant, issuer: None, version }));
    call.change(operation).await?;
    Ok(pb::RemoveIssuerResponse {})
}

async fn list_issuers(call: Call<pb::ListIssuersRequest>) -> MethodResult<pb::ListIssuersResponse> {
    let mut stored_issuers = call.read_rows(|rows, _| issuer::load_all(rows)).await?;
    stored_issuers.retain(|(tenant, _)| {
        call.request.tenant.is_empty() || tenant.as_str() == call.request.tenant
    });
    let issuers =
        stored_issuers.iter().map(|(tenant, stored)| wire::issuer_to_pb(tenant, stored)).collect();
    Ok(pb::ListIssuersResponse { issuers })
}

async fn set_stream(
    call: Call<pb::SetStreamRequest>,
    transmitter: Arc<Transmitter>,
) -> MethodResult<pb::SetStreamResponse> {
    let (tenant, id, update) = wire::decode_stream_change(call.request.clone())?;
    let services = &call.services;
    let deadline = call.deadline;

    let stream_with_progress = call.read_rows(|rows, _| stream::load(rows, &tenant, &id)).await?;
    let stored_stream = stream_with_progress.map(|(stored_stream, _)| stored_stream);
    let version = stored_stream.as_ref().map_or(0, |stored| stored.version);
    let previous_stream = stored_stream.map(|stored| stored.stream);

    let mut stream = update.apply_to(previous_stream.clone())?;
    check_stream(&transmitter, &tenant, previous_stream.as_ref(), &mut stream)?;
    let status = stream.status;
    let has_status_changed = previous_stream.is_some_and(|before| before.status != status);

    let set_command =
        SetStream { tenant: tenant.clone(), id: id.clone(), stream: Some(stream), version };
    call.change(Operation::SetStream(Box::new(set_command))).await?;

    // Notify the receiver of the new status with a `stream-updated` event.
    if has_status_changed {
        let details =
            serde_json::json!({ "status": status.name(), "reason": OPERATOR_CHANGE_REASON });
        let command = events::stream_event_command(&tenant, &id, STREAM_UPDATED, &details)?;
        call.permit.execute(&services.node, command, deadline).await?;
    }

    // Catch up before reading the stream back, because this node may not have applied the change
    // yet.
    catch_up(&services.node, deadline).await?;
    Ok(pb::SetStreamResponse { stream: Some(describe_stream(&services.node, &tenant, &id).await?) })
}

/// Validates an operator's change to a stream, and expands short event names.
fn check_stream(
    transmitter: &Transmitter,
    tenant: &TenantId,
    previous_stream: Option<&Stream>,
    stream: &mut Stream,
) -> Result<(), Failure> {
    let services = &transmitter.services;
    let reject_field = |field: &str, problem: &str| Err(Violation::new(field, problem).into());
    if previous_stream.is_none_or(|before| before.events != stream.events) {
        let invalid_events = |problem: String| Violation::new("stream.events", problem);
        let event_types = events::expand_type_names(&stream.events).map_err(invalid_events)?;
        events::check_types(&event_types).map_err(invalid_events)?;
        stream.events = event_types;
    }

    // Skip the remaining checks, so that an operator can always pause or disable a broken stream.
    if previous_stream.is_some() && stream.status != stream::Status::Enabled {
        return Ok(());
    }

    if let Delivery::Push { url, authorization: Some(_) } = &stream.delivery
        && previous_stream.is_none_or(|before| before.delivery != stream.delivery)
        && is_insecure_url(url)
    {
        return reject_field("authorization", "would be sent without TLS: use https");
    }

    if let Some(reason) =
        stream.delivery.url().and_then(|url| transmitter.http_client.refusal_reason(url))
    {
        return reject_field("stream.delivery", &reason);
    }

    if read_state(&services.node, |rows, _| issuer::load(rows, tenant))?.is_none() {
        let problem = "has no issuer that could sign events: create one with `jeton issuer set`";
        return reject_field("stream.tenant", problem);
    }

    let is_polled = stream.delivery == Delivery::Poll;
    if services.access.is_enabled() && is_polled && stream.owner.is_empty() {
        let problem = "is missing: name the identity that may poll the stream";
        return reject_field("stream.owner", problem);
    }

    let is_new_owner = previous_stream.is_none_or(|before| before.owner != stream.owner);
    let names_identity =
        !stream.owner.is_empty() && !stream.owner.starts_with(Stream::CLIENT_OWNER_PREFIX);
    if is_new_owner && names_identity {
        let existing_identities = read_state(&services.node, |rows, _| identity::identities(rows))?;
        if existing_identities.iter().all(|(name, _)| name.as_str() != &*stream.owner) {
            return reject_field(
                "stream.owner",
                "is not an identity: `jeton access list` shows them",
            );
        }
    }
    Ok(())
}

async fn remove_stream(
    call: Call<pb::RemoveStreamRequest>,
) -> MethodResult<pb::RemoveStreamResponse> {
    let (tenant, id) = wire::decode_stream_ids(&call.request.tenant, &call.request.id, "")?;
    let stored_stream = call.read_rows(|rows, _| stream::load(rows, &tenant, &id)).await?;
    let version = stored_stream.map_or(0, |(stored, _)| stored.version);
    let operation = Operation::SetStream(Box::new(SetStream { tenant, id, stream: None, version }));
    call.change(operation).await?;
    Ok(pb::RemoveStreamResponse {})
}

async fn list_streams(call: Call<pb::ListStreamsRequest>) -> MethodResult<pb::ListStreamsResponse> {
    let tenant = check::tenant(&call.request.tenant)?;
    let mut streams = Vec::new();
    for (id, _) in call.read_rows(|rows, _| stream::list_for_tenant(rows, &tenant)).await? {
        streams.push(describe_stream(&call.services.node, &tenant, &id).await?);
    }
    Ok(pb::ListStreamsResponse { streams })
}

/// Returns a stream for the admin API, with its progress, its lag and any delivery problem.
async fn describe_stream(
    node: &Node,
    tenant: &TenantId,
    id: &StreamId,
) -> Result<pb::Stream, Failure> {
    let stored_stream = read_state(node, |rows, _| stream::load(rows, tenant, id))?;
    let (stored, acknowledged) =
        stored_stream.ok_or_else(|| not_found_failure("there is no such stream"))?;

    let outbox = Outbox::read(node, tenant, id, BACKLOG_READ_LIMIT, None).await;
    let behind_since =
        outbox.map_err(|error| storage_failure(&error))?.and_then(|outbox| outbox.behind_since());

    let access_problem = read_state(node, |rows, meta| {
        Ok(has_owner_lost_access(rows, tenant, id, &stored.stream)?.then(|| pb::DeliveryProblem {
            all_wait: true,
            reason: "its owner is removed or suspended, or has no role that may receive".to_owned(),
            at_unix_ms: meta.clock.0,
            ..pb::DeliveryProblem::default()
        }))
    })?;
    let problem = access_problem.or_else(|| delivery_problem(&node.status(), tenant, id));
    Ok(wire::stream_to_pb(tenant, id, &stored, &acknowledged, behind_since, problem))
}

/// Returns whether all members run the same release as this node.
fn all_members_run_this_release(services: &Services) -> bool {
    let status = services.node.status();
    let mut other_members = status.members.iter().filter(|member| member.id != status.node);
    other_members.all(|member| member.health.release == release::name())
}

/// Imports the key in `pem`, or generates a key if `pem` is empty.
async fn import_or_generate_key(
    services: &Services,
    tenant: &TenantId,
    pem: Bytes,
    algorithm: Option<Algorithm>,
    signs_from: UnixMs,
) -> Result<SigningKey, Failure> {
    let task = services.threads.run(tenant, move || {
        let private_key = if pem.is_empty() {
            sign::generate_key(algorithm.unwrap_or(Algorithm::RS256))
        } else {
            sign::from_pem(&String::from_utf8_lossy(&pem), algorithm)
        };
        private_key.and_then(|private| sign::signing_key(&private, signs_from))
    });
    task.await?.map_err(|error| Violation::new("private_key", error.to_string()).into())
}
