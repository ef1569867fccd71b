//! Lets a lagging node, whose rows are stale, look up a caller's identity at the leader. The node
//! sends the caller's credentials as an `Identity`, and checks the returned permissions itself.

use std::time::Duration;

use bytes::Bytes;
use jeton_core::identity::KeyHash;
use jeton_raft::Node;
use jeton_tls::{Certificate, Names};
use jeton_wire::codec::decode_message;
use jeton_wire::pb::admin_v1::{ApiKey, Identity, WhoAmIRequest, WhoAmIResponse};
use jeton_wire::rpc::client::Asks as _;
use jeton_wire::{Failure, identity};
use prost::Message as _;
use tokio::time::Instant;
use tonic::Code;

use super::Access;
use super::directory::{CallerIdentity, LeaderAnswer, Proof};
use crate::calls::relay;

/// Timeout for the leader's response, after which this node falls back to its own rows.
const PATIENCE: Duration = Duration::from_secs(1);

/// Requests a caller's identity from the leader. Returns `None` without a usable response.
pub(super) async fn ask(node: &Node, proof: &Proof<'_>) -> Option<LeaderAnswer> {
    let key =
        |hash: KeyHash| ApiKey { sha256: Bytes::copy_from_slice(&hash.0), ..Default::default() };
    let names = proof.certificate.iter().flat_map(|it| it.names.all());
    let shown = Identity {
        certificates: names.map(Into::into).collect(),
        keys: proof.key.map(key).into_iter().collect(),
        ..Default::default()
    };
    // Ignore the call's deadline: the caller could choose a short one to abort the lookup.
    let until = Instant::now() + PATIENCE;
    match relay::ask(node, WhoAmIRequest::PATH, &shown.encode_to_vec(), until).await? {
        Ok(known) => {
            let known: WhoAmIResponse = decode_message(known).ok()?;
            // Without a name, access control is off at the leader.
            let name = Some(known.name).filter(|name| !name.is_empty())?;
            let grants = identity::grants(&known.grants).ok()?;
            Some(Some(CallerIdentity { name: name.into(), grants: grants.into() }))
        }
        Err(failure) => (failure.code == Code::Unauthenticated).then_some(None),
    }
}

/// Runs on the leader, and returns the identity for credentials presented to another node.
pub async fn answer(access: &Access, shown: Bytes, until: Instant) -> Result<Bytes, Failure> {
    let shown: Identity = decode_message(shown)?;
    // URIs contain colons, DNS names don't.
    let (uris, dns) = shown.certificates.into_iter().partition(|name| name.contains(':'));
    let certificate = Certificate {
        names: Names { uris, dns, ips: Vec::new() },
        begins_at: 0,
        // The other node has checked the expiry.
        ends_at: u64::MAX,
        is_servers: false,
        fingerprint: String::new(),
        ids: Vec::new(),
    };
    let hash = shown.keys.first().and_then(|key| key.sha256[..].try_into().ok());
    let proof = Proof { certificate: Some(&certificate), key: hash.map(KeyHash), open_key: false };
    Ok(response(access.find(&proof, until).await?).encode_to_vec().into())
}

/// Converts an identity into a `WhoAmI` response.
pub fn response(known: Option<CallerIdentity>) -> WhoAmIResponse {
    known.map_or_else(WhoAmIResponse::default, |known| WhoAmIResponse {
        name: known.name.to_string(),
        grants: identity::grants_to_pb(&known.grants),
    })
}
