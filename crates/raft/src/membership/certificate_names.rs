//! Stores the members' certificate names in the replicated state.
//! [`crate::peer::member_names`] describes how a name is chosen and checked.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::command::Operation;
use jeton_core::level::Level;
use jeton_core::member_name::member_names;
use jeton_storage::data_dir::DataDir;
use tokio::time::sleep;

use crate::host::worker;
use crate::peer::member_names::MemberNames;
use crate::replica::Replica;
use crate::types::NodeId;
use crate::types::errors::{StartError, boxed};
use crate::write::WriteCoordinator;

/// The interval at which a node reloads the members' certificate names, and the leader stores
/// missing ones.
const NAME_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Periodically loads the members' certificate names from the state. On the leader, also stores the
/// names that are missing.
pub(crate) async fn run(replica: &Replica, writes: &WriteCoordinator, names: &MemberNames) {
    loop {
        if let Ok(Ok(stored_names)) = replica.with_view(|rows, _| member_names(rows)) {
            names.set_stored(stored_names, replica.id());
        }
        if let Some(own_names) = names.local_names() {
            names.record_presented(replica.id(), own_names);
            store_missing_names(replica, writes, names).await;
        }
        sleep(NAME_REFRESH_INTERVAL).await;
    }
}

/// Copies this node's registered name to the data directory, where `jeton config check` reads it.
pub(crate) async fn record_own_name(node: NodeId, names: Arc<MemberNames>, dir: Arc<DataDir>) {
    let mut recorded_name: Option<Arc<str>> = None;
    loop {
        let current_name = names.get(node);
        if current_name != recorded_name
            && let Some(name) = current_name.clone()
        {
            let dir = Arc::clone(&dir);
            let record = move || dir.record_certificate_name(&name).is_ok();
            if worker::run("jeton-tls", record).await.unwrap_or(false) {
                recorded_name = current_name;
            }
        }
        sleep(NAME_REFRESH_INTERVAL).await;
    }
}

/// On the leader, registers the names of members that have presented a certificate but have no
/// stored name.
async fn store_missing_names(replica: &Replica, writes: &WriteCoordinator, names: &MemberNames) {
    let leadership = replica.leadership();
    let cluster_supports_names = replica.progress().levels.in_force() >= Level::OF_IDENTITIES;
    if !leadership.is_leader() {
        // Forget the certificates that members have presented. Only the leader needs them, and each
        // new leader collects them again from the members' health reports.
        names.forget_presented();
        return;
    }
    if !cluster_supports_names || replica.not_serving_reason().is_some() {
        return;
    }

    for registration in names.pending_assignments(&leadership.members) {
        let node = registration.member;
        let name = registration.name.clone();
        match writes.propose_internal(Operation::NameMember(registration)).await {
            Ok(_) => match name {
                Some(name) => {
                    tracing::info!(node, %name, "the name of a member was registered")
                }
                None => tracing::info!(node, "the name of a former member is free"),
            },
            Err(error) => tracing::debug!(%error, node, "a member's name could not be \
                                                         registered"),
        }
    }
}

/// Checks at startup that this node's peer TLS settings are usable, and records in the data
/// directory whether the node requires TLS.
///
/// Fails if an existing member starts to require TLS before all other members have presented a
/// certificate, because it would lock those members out. A new node, and a node that already
/// required TLS, are exempt from that check.
pub(crate) async fn check_required_tls(
    replica: &Replica,
    names: &MemberNames,
    dir: &Arc<DataDir>,
) -> Result<(), StartError> {
    let is_tls_required = names.is_certificate_required();
    if let Ok(Ok(stored_names)) = replica.with_view(|rows, _| member_names(rows)) {
        names.set_stored(stored_names, replica.id());
    }
    if let Err(message) = names.check_own_name() {
        return Err(StartError::Config(message));
    }

    // Look for a member that has no stored certificate name. That member would be locked out once
    // TLS is required.
    let membership_result =
        replica.raft().with_raft_state(|state| state.membership_state.effective().clone());
    let effective_membership =
        membership_result.await.map_err(|fatal| StartError::Consensus(fatal.to_string()))?;
    let others =
        effective_membership.membership().nodes().filter(|(node, _)| **node != replica.id());
    let member_without_name = others.into_iter().find(|(node, _)| names.get(**node).is_none());
    let dir = Arc::clone(dir);
    let refusal = member_without_name.map(|(node, member)| {
        format!(
            "peer_tls = \"require\" would cut off node {node} at {}, which has not presented a \
             certificate of its own yet: start all nodes with \"prefer\", wait until \
             `jeton cluster status` names all members, and then change to \"require\"",
            member.peer_addr
        )
    });

    // A member without a certificate prevents this node's start only if this node is newly
    // requiring TLS. If it already required TLS before this restart, it may start.
    let persist = move || {
        if is_tls_required
            && let Some(refusal) = refusal
            && !dir.requires_tls().map_err(boxed(StartError::DataDir))?
        {
            return Err(StartError::Config(refusal));
        }
        dir.require_tls(is_tls_required).map_err(boxed(StartError::DataDir))
    };
    worker::run("jeton-tls", persist).await.map_err(boxed(StartError::DataDir))?
}
