//! Replaces the keys that all members share.
//!
//! Every member first stages the new keys in its file, and one command then commits them. A crash
//! before that command leaves the old keys in use. After the command, each node switches by itself.

use std::sync::Arc;

use jeton_core::command::{ChangeTrust, Operation};
use jeton_server_api::grpc::method_table::{Call, MethodResult};
use jeton_server_base::calls::failures::not_possible_now;
use jeton_wire::Violation;
use jeton_wire::pb::admin_v1 as pb;

use super::reconcile::reconcile;
use super::sync::SyncRequest;
use super::{Trust, try_change};
use crate::backups::merge_bucket_variables;
use crate::keys::SharedKeys;

impl Trust {
    pub(super) async fn rekey(
        self: Arc<Self>,
        call: Call<pb::RekeyRequest>,
    ) -> MethodResult<pb::RekeyResponse> {
        let requested = decode_keys(&call.request)?;
        let store = self.require_store()?;
        let sync_all = |request| self.sync_all(request, None, call.deadline);

        // Removed and joining nodes must be shut out everywhere before the new keys travel.
        reconcile(self.node(), call.deadline).await?;
        let version = call.change(Operation::ChangeTrust(ChangeTrust::CancelInvitations)).await?;
        sync_all(SyncRequest::new(version)).await?;

        let Some(next) = next_keys(store.shared(), requested) else {
            return Ok(pb::RekeyResponse {});
        };
        sync_all(SyncRequest { staged: Some(next.encode()), ..SyncRequest::new(version) }).await?;

        let commit = ChangeTrust::Rekey { version };
        if !try_change(self.node(), &call.permit, commit, call.deadline).await? {
            return Err(not_possible_now(
                "members or invitations have changed meanwhile, so the old keys stay: repeat the \
                 rekey",
            ));
        }
        sync_all(SyncRequest::new(version + 1)).await?;
        Ok(pb::RekeyResponse {})
    }
}

/// Returns the request's keys, or `None` if it finishes an earlier rekey.
fn decode_keys(request: &pb::RekeyRequest) -> Result<Option<SharedKeys>, Violation> {
    let violation = |problem: &str| Violation::new("shared_keys", problem);
    if !request.finish {
        let keys = SharedKeys::decode(&request.shared_keys);
        keys.map(Some).map_err(|_| violation("can't be used: run jeton cluster rekey"))
    } else if request.shared_keys.is_empty() {
        Ok(None)
    } else {
        Err(violation("must be empty with finish"))
    }
}

/// Returns the keys that follow `current`, or `None` if the request has taken effect already. The
/// issuing CA changes only at the finish, because applications must learn of it first.
fn next_keys(mut current: SharedKeys, requested: Option<SharedKeys>) -> Option<SharedKeys> {
    let Some(new) = requested else {
        current.issuing = current.next_issuing.take()?;
        return Some(current);
    };
    if new.backup_passphrase == current.backup_passphrase {
        return None;
    }
    Some(SharedKeys {
        operators_ca: new.operators_ca,
        issuing: current.issuing,
        next_issuing: Some(new.issuing),
        backup_passphrase: new.backup_passphrase,
        bucket_variables: merge_bucket_variables(new.bucket_variables, &current.bucket_variables),
        former_clusters: current.former_clusters,
    })
}
