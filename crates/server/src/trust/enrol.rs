//! `Enrol`: makes an invited node a member. The node repeats the call until it has an id:
//!
//! 1. It claims the invitation for its key. Once all members trust that key, it receives the shared
//!    keys and the settings.
//! 2. It starts, and calls again. The leader adds it as a learner, and binds the key to its id.
//!
//! The caller is anonymous. Nothing may be written before its secret has been checked, and only the
//! holder of the open claim may receive secrets.
//!
//! A claim belongs to a key and a retry secret. So its holder may correct a mistyped address, while
//! the row keeps the first one.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::command::{ChangeTrust, InvitationClaim};
use jeton_core::limits::PEER_ADDRESS_BYTES_MAX;
use jeton_core::trust::TrustRow;
use jeton_raft::{Member, MembershipError, NodeId};
use jeton_server_api::grpc::admin::address::address_problem;
use jeton_server_api::grpc::method_table::{Call, MethodResult};
use jeton_server_base::access::permission_denied;
use jeton_server_base::admission::Action;
use jeton_server_base::calls::failures::{from_members_error, leader_address, not_possible_now};
use jeton_server_base::calls::local_state::catch_up;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::rpc::client::UnaryRequest as _;
use jeton_wire::{Failure, Violation};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use tracing::info;

use super::reconcile::reconcile;
use super::sync::{SyncRequest, peer_address};
use super::{Trust, check_32_bytes, read_row, try_change};

/// How long one call waits for the members, before it reports which one is missing.
const SYNC_TIMEOUT: Duration = Duration::from_secs(4);

impl Trust {
    pub(super) async fn enrol(
        self: Arc<Self>,
        call: Call<pb::EnrolRequest>,
    ) -> MethodResult<pb::EnrolResponse> {
        let digest = Sha256::digest(check_32_bytes("secret", &call.request.secret)?).into();
        let claim = decode_claim(&call.request)?;
        self.require_store()?;
        Enrolment { trust: self, call, digest, claim }.advance().await
    }
}

/// One call of a joining node.
struct Enrolment {
    trust: Arc<Trust>,
    call: Call<pb::EnrolRequest>,
    /// The digest of the secret that the caller has presented.
    digest: [u8; 32],
    /// The claim that the caller makes, which the row may not have yet.
    claim: InvitationClaim,
}

impl Enrolment {
    async fn advance(&self) -> MethodResult<pb::EnrolResponse> {
        self.authenticate().await?;
        // If a member has just been removed, this cancels the invitation.
        reconcile(self.trust.node(), self.call.deadline).await?;
        let mut row = self.authenticate().await?;
        // Any member confirms a join, because the invitation may not pin the leader that follows.
        if let Some(node_id) = row.node_of(&self.claim.key) {
            return Ok(self.joined(node_id, &row));
        }
        if self.trust.node().leader_term().is_none() {
            let leader = leader_address(self.trust.node());
            return Err(from_members_error(MembershipError::NotLeader { leader }));
        }

        if !self.holds_open_claim(&row) {
            // A claim that is cancelled counts as a leak of the keys, and removing a dead member
            // cancels it. So don't make one that can't succeed.
            if row.open_claim().is_none() {
                self.check_address_is_free(&row)?;
                if let Err(failure) = self.sync_members(&row).await {
                    return Ok(waiting_for(failure.message));
                }
            }
            self.try_to_claim(&row).await?;
            row = self.authenticate().await?;
        }
        if !self.holds_open_claim(&row) {
            return Ok(waiting_for_turn(&row));
        }
        self.check_address_is_free(&row)?;

        match self.sync_members(&row).await {
            Err(failure) => Ok(waiting_for(failure.message)),
            Ok(()) if self.call.request.started => self.add_member().await,
            Ok(()) => self.hand_over_keys().await,
        }
    }

    /// Has all members store `row`. Fails with the name of one that doesn't.
    async fn sync_members(&self, row: &TrustRow) -> Result<(), Failure> {
        let request = SyncRequest::new(row.version);
        let deadline = self.call.deadline.min(Instant::now() + SYNC_TIMEOUT);
        self.trust.sync_all(request, Some(&self.claim.peer_address), deadline).await.map(drop)
    }

    /// Returns the current row if the invitation is valid, and no other node has claimed it.
    async fn authenticate(&self) -> Result<TrustRow, Failure> {
        let now = catch_up(self.trust.node(), self.call.deadline).await?;
        let row = read_row(self.trust.node())?;
        let mut valid = row.invitations.iter().filter(|invitation| now < invitation.expires_at);
        let Some(invitation) = valid.find(|invitation| invitation.digest == self.digest) else {
            let message = "the invitation is unknown, expired or cancelled: get a new one with \
                           jeton invite";
            return Err(self.refuse(message).await);
        };

        if let Some(other) = invitation.claim.as_ref().filter(|claim| !self.is_own(claim)) {
            let member = row.node_of(&other.key);
            let address = member.and_then(|id| peer_address(self.trust.node(), id));
            let message = format!(
                "the invitation was used by {}: get a new one with jeton invite. If that wasn't \
                 you, remove that node, and run jeton cluster rekey",
                address.as_ref().unwrap_or(&other.peer_address)
            );
            return Err(self.refuse(&message).await);
        }
        Ok(row)
    }

    /// Audits and throttles a refusal, like that of a wrong API key.
    async fn refuse(&self, message: &str) -> Failure {
        let Call { services, caller, .. } = &self.call;
        let failure = permission_denied(message);
        let failure = services.access.audit_refusal(pb::EnrolRequest::PATH, caller, None, failure);
        services.access.throttle_failed_login(caller).await;
        failure
    }

    /// Returns whether the caller has made `claim`, at any address.
    fn is_own(&self, claim: &InvitationClaim) -> bool {
        claim.key == self.claim.key && claim.retry_digest == self.claim.retry_digest
    }

    /// Returns whether the caller is the node that is joining, with this very invitation.
    fn holds_open_claim(&self, row: &TrustRow) -> bool {
        let mut claimed = row.invitations.iter().filter(|invitation| invitation.claim.is_some());
        row.open_claim().is_some_and(|claim| self.is_own(claim))
            && claimed.any(|invitation| invitation.digest == self.digest)
    }

    /// Claims the invitation, unless another node is joining.
    async fn try_to_claim(&self, row: &TrustRow) -> Result<(), Failure> {
        let Call { services, caller, deadline, .. } = &self.call;
        let address = self.claim.peer_address.as_str();
        if row.open_claim().is_some_and(|open| !self.is_own(open)) {
            return Ok(());
        }
        self.check_address_is_free(row)?;

        let action = Action::method(pb::EnrolRequest::PATH).audited_as(Some("Enrol"));
        let permit =
            services.admission.admit_after_catch_up(caller, None, action, *deadline).await?;
        permit.describe([("peerAddress", address)].into_iter().collect());

        let claim = ChangeTrust::Claim { digest: self.digest, claim: Box::new(self.claim.clone()) };
        if try_change(&services.node, &permit, claim, *deadline).await? {
            info!(address, "a node has used an invitation");
        }
        Ok(())
    }

    fn check_address_is_free(&self, row: &TrustRow) -> Result<(), Failure> {
        let address = &self.claim.peer_address;
        let mut members = self.trust.node().status().members;
        if row.open_claim().is_some_and(|open| self.is_own(open)) {
            // An interrupted call may have added the caller, without binding its key.
            members.retain(|status| row.members.iter().any(|bound| bound.node == status.id));
        }
        match members.iter().find(|status| status.member.peer_addr == *address) {
            Some(member) => Err(not_possible_now(format!(
                "node {id} has the address {address}: choose another --address, or get an \
                 invitation with jeton invite --replace {id}",
                id = member.id
            ))),
            None => Ok(()),
        }
    }

    async fn hand_over_keys(&self) -> MethodResult<pb::EnrolResponse> {
        // A rekey begins by cancelling the claim. So if the claim still stands after the keys were
        // taken, they are not those of a rekey that was meant to shut this node out.
        let shared = self.trust.require_store()?.shared();
        let row = self.authenticate().await?;
        if !self.holds_open_claim(&row) {
            return Ok(waiting_for_turn(&row));
        }
        Ok(pb::EnrolResponse {
            shared_keys: shared.encode().into(),
            node_keys: row.trusted_keys().iter().map(|key| key.to_vec().into()).collect(),
            trust_version: row.version,
            settings: self.trust.join_settings.clone(),
            ..pb::EnrolResponse::default()
        })
    }

    async fn add_member(&self) -> MethodResult<pb::EnrolResponse> {
        let Call { services, permit, deadline, .. } = &self.call;
        let member = Member { peer_addr: self.claim.peer_address.clone(), ..Member::default() };
        let node_id = match services.node.add_learner(member, *deadline).await {
            Ok(node_id) => node_id,
            Err(error) => {
                return Ok(waiting_for(format!(
                    "{error}. If {} is the wrong address, stop the new node, and join with the \
                     same invitation and the right --address",
                    self.claim.peer_address
                )));
            }
        };

        let bind = ChangeTrust::Bind { node: node_id, key: self.claim.key };
        if !try_change(&services.node, permit, bind, *deadline).await? {
            return Err(not_possible_now(format!(
                "the invitation ended while node {node_id} was added: run jeton cluster remove \
                 {node_id}, delete that node's data and keys, and join again"
            )));
        }
        catch_up(&services.node, *deadline).await?;
        Ok(self.joined(node_id, &read_row(&services.node)?))
    }

    fn joined(&self, node_id: NodeId, row: &TrustRow) -> pb::EnrolResponse {
        let members = self.trust.node().status().members;
        let learners = members.iter().filter(|member| !member.voter).map(|member| member.id);
        pb::EnrolResponse {
            node_id,
            members: members.len() as u32,
            voters: members.iter().filter(|member| member.voter).count() as u32,
            lasting_learners: learners.filter(|learner| row.stays_learner(*learner)).collect(),
            ..pb::EnrolResponse::default()
        }
    }
}

fn decode_claim(request: &pb::EnrolRequest) -> Result<InvitationClaim, Violation> {
    let retry_secret = check_32_bytes("retry_secret", &request.retry_secret)?;
    let key = check_32_bytes("node_key", &request.node_key)?;
    let peer_address = request.peer_address.clone();
    if peer_address.len() > PEER_ADDRESS_BYTES_MAX {
        let problem = format!("has more than {PEER_ADDRESS_BYTES_MAX} bytes");
        return Err(Violation::new("peer_address", problem));
    }
    if let Some(problem) = address_problem(&peer_address) {
        return Err(Violation::new("peer_address", problem));
    }
    Ok(InvitationClaim { key, retry_digest: Sha256::digest(retry_secret).into(), peer_address })
}

fn waiting_for_turn(row: &TrustRow) -> pb::EnrolResponse {
    match row.open_claim() {
        Some(other) => waiting_for(format!(
            "the node at {} is still joining. If it has given up, run jeton invite --cancel",
            other.peer_address
        )),
        None => waiting_for("the cluster's members are changing"),
    }
}

fn waiting_for(reason: impl Into<String>) -> pb::EnrolResponse {
    pb::EnrolResponse { waiting_for: reason.into(), ..pb::EnrolResponse::default() }
}
