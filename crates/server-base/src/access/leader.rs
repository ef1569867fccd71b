//! Lets a lagging node, whose replicated state is stale, look up a caller's identity at the leader.
//! The node sends the caller's credentials as an `Identity`, and checks the returned permissions
//! itself.

use std::time::Duration;

use bytes::Bytes;
use jeton_core::identity::KeyHash;
use jeton_raft::Node;
use jeton_tls::{Certificate, SubjectAltNames};
use jeton_wire::codec::decode_message;
use jeton_wire::pb::admin_v1::{ApiKey, Identity, WhoAmIRequest, WhoAmIResponse};
use jeton_wire::rpc::client::UnaryRequest as _;
use jeton_wire::{Failure, identity};
use prost::Message as _;
use tokio::time::Instant;
use tonic::Code;

use super::AccessControl;
use super::directory::{CallerIdentity, Credentials, LeaderResponse};
use crate::calls::relay;

/// Timeout for the leader's response, after which this node falls back to its own state.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Requests a caller's identity from the leader. Returns `None` if there is no usable response.
pub(super) async fn request_identity(
    node: &Node,
    credentials: &Credentials<'_>,
) -> Option<LeaderResponse> {
    let to_api_key =
        |hash: KeyHash| ApiKey { sha256: Bytes::copy_from_slice(&hash.0), ..Default::default() };
    let names = credentials.certificate.iter().flat_map(|certificate| certificate.names.all());
    let request = Identity {
        certificates: names.map(Into::into).collect(),
        keys: credentials.key.map(to_api_key).into_iter().collect(),
        ..Default::default()
    };

    // Use a fixed timeout instead of the call's deadline. Otherwise a caller could abort the lookup
    // at the leader by choosing a short deadline.
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    match relay::call_leader(node, WhoAmIRequest::PATH, &request.encode_to_vec(), deadline).await? {
        Ok(encoded_response) => {
            let caller: WhoAmIResponse = decode_message(encoded_response).ok()?;
            // An empty name means that access control is off at the leader.
            if caller.name.is_empty() {
                return None;
            }
            let grants = identity::grants(&caller.grants).ok()?;
            let identity = CallerIdentity { name: caller.name.into(), grants: grants.into() };
            Some(LeaderResponse::Identified(identity))
        }
        // Only `Unauthenticated` proves that the credentials are unknown.
        Err(failure) if failure.code == Code::Unauthenticated => {
            Some(LeaderResponse::UnknownCredentials)
        }
        Err(_) => None,
    }
}

/// Runs on the leader, and returns the identity for credentials presented to another node.
pub async fn handle_identity_request(
    access: &AccessControl,
    request: Bytes,
    deadline: Instant,
) -> Result<Bytes, Failure> {
    let request: Identity = decode_message(request)?;

    // Rebuild the certificate from its list of names. URIs contain a colon, and DNS names don't.
    let (uris, dns) = request.certificates.into_iter().partition(|name| name.contains(':'));
    let certificate = Certificate {
        names: SubjectAltNames { uris, dns, ips: Vec::new() },
        not_before: 0,
        // The requesting node has already checked that the certificate has not expired.
        not_after: u64::MAX,
        allows_server_auth: false,
        fingerprint: String::new(),
        ids: Vec::new(),
    };

    let hash = request.keys.first().and_then(|key| key.sha256[..].try_into().ok());
    let credentials = Credentials {
        certificate: Some(&certificate),
        key: hash.map(KeyHash),
        has_unencrypted_key: false,
    };

    let identity = access.find_identity(&credentials, deadline).await?;
    Ok(who_am_i_response(identity).encode_to_vec().into())
}

/// Converts an identity into a `WhoAmI` response. `None` means that access control is off, and
/// yields an empty response.
pub fn who_am_i_response(caller: Option<CallerIdentity>) -> WhoAmIResponse {
    let Some(caller) = caller else { return WhoAmIResponse::default() };
    WhoAmIResponse { name: caller.name.to_string(), grants: identity::grants_to_pb(&caller.grants) }
}
