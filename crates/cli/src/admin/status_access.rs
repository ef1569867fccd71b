//! Chooses the connection of the commands that show the cluster's health.
//!
//! On a node's host, these commands need no profile: whoever can read the node's keys can derive
//! its status key. A working profile still comes first, because it reaches all members.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use jeton_client::Error;

use crate::admin::local_node::LocalNode;
use crate::admin::operator_profile;
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{ConnectionFlags, NodeCredentials};

/// Timeout for trying a connection to this host's node.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns this host's node, unless the user has chosen a connection, or has a default profile for
/// another cluster.
pub fn implied_node(connection: &ConnectionFlags) -> Option<LocalNode> {
    let node = connection.origin.is_implicit.then(LocalNode::find_any)??;
    (!connection.origin.has_saved_endpoints || is_profile_for(&node, connection)).then_some(node)
}

/// Returns the connection to use instead of `given`.
pub async fn choose(given: &ConnectionFlags) -> Result<ConnectionFlags> {
    let Some(node) = implied_node(given) else { return Ok(given.clone()) };
    let has_profile = given.origin.has_saved_endpoints;
    let address = node.advertised_address();
    if has_profile && try_status(&given.with_endpoint(&address)).await.is_ok() {
        let mut connection = given.clone();
        if !connection.endpoints.contains(&address) {
            connection.endpoints.push(address);
        }
        return Ok(connection);
    }

    let mut local = with_status_key(&node, given).await;
    if let Ok(connection) = &local {
        match try_status(connection).await {
            Ok(()) => return local,
            Err(error) if matches!(error.downcast_ref(), Some(Error::Denied { .. })) => {
                local = Err(anyhow!(
                    "this host's node shows its status only with a profile, as release 0.4.0 does: \
                     run jeton profile login"
                ));
            }
            Err(_) => {}
        }
    }
    if has_profile || try_status(given).await.is_ok() { Ok(given.clone()) } else { local }
}

/// Returns the connection to `node` that its keys allow.
pub async fn with_status_key(node: &LocalNode, given: &ConnectionFlags) -> Result<ConnectionFlags> {
    let keys = node.read_keys().await.context(
        "this user can't read the keys of this host's node (run the command as root or as the \
         node's user, or run jeton profile login)",
    )?;
    let node_credentials = Some(NodeCredentials::from_keys(&keys)?);
    Ok(ConnectionFlags { node_credentials, ..given.with_endpoint(&node.listen_address()) })
}

/// Returns whether `connection` is the profile `operator` for the cluster of `node`.
fn is_profile_for(node: &LocalNode, connection: &ConnectionFlags) -> bool {
    // The node may have moved since the profile was saved.
    let has_same_authorities = || {
        let own = fs::read_to_string(connection.tls_ca.as_ref()?).ok()?;
        Some(own == fs::read_to_string(node.authorities_file()).ok()?)
    };
    connection.tls_cert.as_deref().is_some_and(operator_profile::owns)
        && (connection.endpoints.contains(&node.advertised_address())
            || has_same_authorities() == Some(true))
}

async fn try_status(connection: &ConnectionFlags) -> Result<()> {
    let timeout = connection.timeout.min(TRIAL_TIMEOUT);
    tokio::time::timeout(timeout, connect::status(connection)).await?.map(drop)
}
