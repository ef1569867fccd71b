//! Asks several nodes for their statuses, each over a connection of its own.

use std::time::Duration;

use futures::future::join_all;
use jeton_client::Error;
use jeton_client::admin::ClusterStatus;

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ConnectionFlags;

/// Timeout for each node's status. Most monitoring systems give up after ten seconds.
pub const STATUS_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// What the error of a connection says if a node has responded, but this caller lacks the right
/// certificate, CA or TLS settings.
const ACCESS_FAILURES: [&str; 4] = [
    "refuses the caller's certificate",
    "an authority that is not trusted here",
    "speaks TLS only",
    "the API key was not sent",
];

/// An endpoint with its node's status, or the reason why there is none.
pub type EndpointStatus = (String, Result<ClusterStatus, StatusError>);

/// A failure to fetch a node's status.
pub struct StatusError {
    pub reason: String,
    /// Whether the cause lies with this caller, so that the failure says nothing about the node.
    pub is_access_denied: bool,
}

impl From<anyhow::Error> for StatusError {
    fn from(error: anyhow::Error) -> Self {
        let (reason, is_callers_fault) = match error.downcast_ref() {
            // Report only the error's cause. Its full message would claim that no node is
            // reachable, although only one node was queried.
            Some(Error::Unavailable { why }) => (why.clone(), false),
            Some(Error::Denied { .. } | Error::InvalidArgument { .. }) | None => {
                (format!("{error:#}"), true)
            }
            Some(_) => (format!("{error:#}"), false),
        };
        let is_refused = ACCESS_FAILURES.iter().any(|text| reason.contains(text));
        Self { reason, is_access_denied: is_callers_fault || is_refused }
    }
}

/// Ranks a status by how reliable it is: ready nodes, then nodes whose release measures the
/// tolerance, then the leader, then nodes that know a leader, then the latest term.
pub fn authority(status: &ClusterStatus) -> impl Ord + use<> {
    let is_leader = status.leader_id == Some(status.node_id);
    let knows_leader = status.leader_id.is_some();
    let is_ready = status.not_ready.is_none();
    let knows_tolerance = status.failure_tolerance.is_some();
    (is_ready, knows_tolerance, is_leader, knows_leader, status.term)
}

/// Queries all endpoints concurrently. A profile's endpoints only lead to the cluster, so for them
/// the result is about the current members.
pub async fn fetch_statuses(connection: &ConnectionFlags) -> Vec<EndpointStatus> {
    let mut responses = fetch_all(connection, &connection.endpoints).await;
    if !connection.origin.has_saved_endpoints {
        return responses;
    }

    if let Some(status) = best_status(&responses).filter(|status| status.not_ready.is_some()) {
        let addresses = status.members.iter().map(|member| member.client_address.clone());
        let others: Vec<_> =
            addresses.filter(|other| !connection.endpoints.contains(other)).collect();
        // This machine may have no route to the addresses that the members advertise.
        let further = fetch_all(connection, &others).await;
        responses.extend(further.into_iter().filter(|(_, response)| response.is_ok()));
    }
    if let Some(best) = best_status(&responses).filter(|status| status.not_ready.is_none()).cloned()
    {
        responses.retain(|response| !is_former_member(response, &best));
    }
    responses
}

fn best_status(responses: &[EndpointStatus]) -> Option<&ClusterStatus> {
    let statuses = responses.iter().filter_map(|(_, response)| response.as_ref().ok());
    statuses.max_by_key(|status| authority(status))
}

/// Returns whether an endpoint has no member of the cluster behind it, and no other cluster either.
fn is_former_member((endpoint, response): &EndpointStatus, best: &ClusterStatus) -> bool {
    let mut members = best.members.iter();
    match response {
        Ok(status) => {
            let is_same_cluster = status.cluster.is_none() || status.cluster == best.cluster;
            is_same_cluster && members.all(|member| member.node_id != status.node_id)
        }
        Err(_) => members.all(|member| member.client_address != *endpoint),
    }
}

async fn fetch_all(connection: &ConnectionFlags, endpoints: &[String]) -> Vec<EndpointStatus> {
    join_all(endpoints.iter().map(|endpoint| fetch_status(connection, endpoint))).await
}

async fn fetch_status(connection: &ConnectionFlags, endpoint: &str) -> EndpointStatus {
    let timeout = connection.timeout.min(STATUS_TIMEOUT_MAX);
    let node_connection = ConnectionFlags { timeout, ..connection.with_endpoint(endpoint) };
    let result = match tokio::time::timeout(timeout, connect::status(&node_connection)).await {
        Ok(result) => result.map_err(StatusError::from),
        Err(_) => {
            let reason = format!("no answer within {} s", timeout.as_secs_f32());
            Err(StatusError { reason, is_access_denied: false })
        }
    };
    (endpoint.to_owned(), result)
}
