//! The headers of every call between members: cluster, sender, the sender's address, and receiver.

use jeton_core::ids::ClusterId;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Status};

use crate::types::NodeId;

const CLUSTER_HEADER: &str = "jeton-cluster";
const SENDER_HEADER: &str = "jeton-from";
/// The peer address that the sender advertises. Releases up to 0.3.0 don't send it.
const SENDER_ADDRESS_HEADER: &str = "jeton-from-address";
const RECEIVER_HEADER: &str = "jeton-to";
/// Present if the caller of `Append` accepts receipts, the empty responses that keep a slow
/// connection alive. Releases up to 0.3.0 don't.
pub(super) const RECEIPTS_HEADER: &str = "jeton-receipts";

/// Wraps a message in a request whose headers identify the cluster, the sender and the receiver.
pub(super) fn request_with_headers<T>(
    message: T,
    cluster: ClusterId,
    from: NodeId,
    to: NodeId,
) -> Request<T> {
    let mut request = Request::new(message);
    let headers = request.metadata_mut();
    for (name, value) in [
        (CLUSTER_HEADER, cluster.to_string()),
        (SENDER_HEADER, from.to_string()),
        (RECEIVER_HEADER, to.to_string()),
    ] {
        // Hexadecimal and decimal digits are always valid in a header.
        if let Ok(value) = MetadataValue::try_from(value) {
            headers.insert(name, value);
        }
    }
    request
}

/// Adds the peer address that the sender advertises.
pub(super) fn add_sender_address(headers: &mut MetadataMap, address: &str) {
    if let Ok(value) = MetadataValue::try_from(address) {
        headers.insert(SENDER_ADDRESS_HEADER, value);
    }
}

/// Checks that the sender advertises `known_address`, at which this node knows that member.
///
/// A process at another address may run on a copy of the member's data directory. Copies of a
/// majority can elect a leader, whose log would overwrite acknowledged entries. So a member that
/// has moved is refused until this node has accepted its introduction.
pub(super) fn check_sender_address(
    headers: &MetadataMap,
    sender: NodeId,
    known_address: &str,
) -> Result<(), Status> {
    if headers.get(SENDER_ADDRESS_HEADER).is_some_and(|address| address != known_address) {
        return Err(Status::unavailable(format!(
            "it knows node {sender} at {known_address}, and has not accepted another address"
        )));
    }
    Ok(())
}

/// Checks that a call is addressed to this cluster and this node, and returns the sender's node id.
///
/// # Errors
/// `FAILED_PRECONDITION` with a message for the operator of the other node.
pub(super) fn check_headers(
    headers: &MetadataMap,
    cluster: ClusterId,
    node: NodeId,
) -> Result<NodeId, Status> {
    let target_cluster = text_header(headers, CLUSTER_HEADER)?;
    if target_cluster != cluster.to_string() {
        return Err(Status::failed_precondition(format!(
            "this node belongs to cluster {cluster}, but the call was for cluster \
             {target_cluster}: two clusters are mixed up, so check the peer addresses"
        )));
    }

    let receiver_id = node_id_header(headers, RECEIVER_HEADER)?;
    if receiver_id != node {
        return Err(Status::failed_precondition(format!(
            "this is node {node}, but the call was for node {receiver_id}: another node listens at \
             its address now"
        )));
    }

    node_id_header(headers, SENDER_HEADER)
}

fn text_header<'a>(headers: &'a MetadataMap, name: &str) -> Result<&'a str, Status> {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .ok_or_else(|| Status::failed_precondition(format!("the header {name} is missing")))
}

fn node_id_header(headers: &MetadataMap, name: &str) -> Result<NodeId, Status> {
    text_header(headers, name)?
        .parse()
        .map_err(|_| Status::failed_precondition(format!("the header {name} is not a number")))
}
