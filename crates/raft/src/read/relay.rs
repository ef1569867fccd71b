//! Relays requests to other members: the reads of a lagging member to the leader, and operators'
//! requests for reports to all members.
//!
//! A lagging member is still connected but has not applied the latest entries, because its disk is
//! full or it was down. It knows the leader, so it forwards linearizable reads instead of letting
//! them time out. The relayed requests are opaque to this crate: `jeton_server` encodes and decodes
//! them, and the receiving node passes them to its [`RelayHandler`](crate::RelayHandler).

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::peer::handler::CallError;
use crate::replica::Replica;
use crate::types::NodeId;
use crate::types::errors::ProposeError;
use crate::types::leadership::Role;

/// Relays a read to the leader. Returns `None` if there is no leader, or it can't serve the read.
pub(crate) async fn query_leader(
    replica: &Replica,
    encoded_request: Bytes,
    deadline: Instant,
) -> Option<Bytes> {
    let Role::Follower { leader, member } = replica.leadership().role else { return None };
    let response = replica.peers().relay_read(leader, &member, encoded_request, deadline).await;
    let response = response.inspect_err(|error| tracing::debug!(%error, "a relayed read failed"));
    response.ok().filter(|result| !result.is_empty())
}

/// Relays a call to the leader. Unlike a read, the call may change the state. Returns `None` if the
/// call certainly did not run, and fails if its outcome is unknown.
pub(crate) async fn run_at_leader(
    replica: &Replica,
    encoded_request: Bytes,
    deadline: Instant,
) -> Result<Option<Bytes>, ProposeError> {
    let Role::Follower { leader, member } = replica.leadership().role else { return Ok(None) };
    match replica.peers().relay_read(leader, &member, encoded_request, deadline).await {
        // The leader sends an empty response if it did not run the call.
        Ok(response) if response.is_empty() => Ok(None),
        Ok(response) => Ok(Some(response)),
        Err(CallError::Closed { .. } | CallError::Refused { .. }) => Ok(None),
        Err(_) => Err(ProposeError::Unknown { why: "the leader did not answer" }),
    }
}

/// Sends a read to all other members concurrently. Returns each member's response, if any.
pub(crate) async fn query_peers(
    replica: &Replica,
    encoded_request: Bytes,
    deadline: Instant,
) -> Vec<(NodeId, Option<Bytes>)> {
    let membership = replica.progress().members();
    let others = membership.membership().nodes().filter(|(node, _)| **node != replica.id());
    join_all(others.map(async |(node, member)| {
        let response = timeout_at(
            deadline,
            replica.peers().relay_read(*node, member, encoded_request.clone(), deadline),
        );
        match response.await {
            Ok(Ok(bytes)) if !bytes.is_empty() => (*node, Some(bytes)),
            _ => (*node, None),
        }
    }))
    .await
}
