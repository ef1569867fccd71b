//! Converts replies of the node into responses, and adds the MACs of the tokens that were issued. A
//! transaction may issue several.
//!
//! A *reply* comes from the state machine, and a *response* goes to the caller. A *part* is one
//! operation of a transaction.

use std::sync::Arc;

use jeton_core::ids::Mac;
use jeton_core::reply::{Reply, Success, Transacted, TransactionRun};
use jeton_raft::Consistency;
use jeton_wire::operation::{self, OperationKind};
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::transaction::transact;
use jeton_wire::{Failure, reply};

use crate::audit::security_events;
use crate::calls::failures;
use crate::operations::mac_keys::MacKeys;
use crate::operations::pending::{Followup, IssuedSecret, PendingOperation, TransactionParts};

/// Converts the node's replies into responses, with the MACs of new tokens.
#[derive(Clone)]
pub(crate) struct ResponseBuilder {
    pub(crate) mac_keys: Arc<MacKeys>,
}

/// The result of converting a reply into a response. Returns the reply unchanged if it issues a
/// token whose MAC key this node doesn't know yet.
#[expect(clippy::large_enum_variant, reason = "a box would cost every response an allocation")]
pub(crate) enum ReplyConversion {
    Response(Response),
    KeyUnknown(Reply),
}

/// The MAC of the token that a reply issues.
enum IssuedMac {
    Computed(Mac),
    /// The reply issues no token that has a MAC.
    NotNeeded,
    /// This node doesn't know the token's key yet.
    KeyUnknown,
}

impl ResponseBuilder {
    /// Converts the state machine's reply into a response. Returns [`ReplyConversion::KeyUnknown`]
    /// if the reply issues a token whose MAC key this node doesn't know yet.
    pub(crate) fn build_response(
        &self,
        pending: &PendingOperation,
        reply: Reply,
    ) -> Result<ReplyConversion, Failure> {
        let mac = match &pending.followup {
            Followup::Macs(parts) => return self.build_transaction_response(parts, reply),
            Followup::Mac(secret) => match self.mac_for(secret, &reply)? {
                IssuedMac::Computed(mac) => Some(mac),
                IssuedMac::NotNeeded => None,
                IssuedMac::KeyUnknown => return Ok(ReplyConversion::KeyUnknown(reply)),
            },
            Followup::Nothing | Followup::Count(_) => None,
        };

        let mut response = operation::reply(pending.kind, reply, mac.as_ref())?;
        if let Some(minted) = &pending.minted_token {
            response = minted.add_token(response)?;
        }
        Ok(ReplyConversion::Response(response))
    }

    /// Waits until this node has applied the reply's position, and then converts the reply into a
    /// response. Used when the token's MAC key was created by a command that this node had not yet
    /// applied.
    pub(crate) async fn build_after_catch_up(
        &self,
        pending: &PendingOperation,
        reply: Reply,
    ) -> Result<Response, Failure> {
        let consistency = Consistency::AtLeast(reply.position);
        if self.mac_keys.node.read_point(consistency, pending.deadline).await.is_err() {
            return Err(failures::timed_out());
        }

        match self.build_response(pending, reply)? {
            ReplyConversion::Response(response) => Ok(response),
            ReplyConversion::KeyUnknown(_) => {
                Err(reply::internal_error("a token was issued under a key that does not exist"))
            }
        }
    }

    fn build_transaction_response(
        &self,
        parts: &TransactionParts,
        reply: Reply,
    ) -> Result<ReplyConversion, Failure> {
        let position = reply.position;
        let at = reply.at;
        let transaction_outcome = match reply.outcome {
            Ok(Success::Transacted(transacted)) => *transacted,
            outcome => {
                let reply = Reply { position, at, outcome };
                return operation::reply(OperationKind::Transact, reply, None)
                    .map(ReplyConversion::Response);
            }
        };

        let Some(macs) = self.macs_for(parts, &transaction_outcome)? else {
            let outcome = Ok(Success::Transacted(Box::new(transaction_outcome)));
            return Ok(ReplyConversion::KeyUnknown(Reply { position, at, outcome }));
        };

        // `unmet` is `None` if all comparisons held, which selects the branch `then`.
        let branch = parts.branch(transaction_outcome.unmet.is_none());
        let kinds: Vec<OperationKind> = branch.iter().map(|part| part.kind).collect();
        let response =
            transact::encode_response_with_parts(position, transaction_outcome, &kinds, &macs)?;
        Ok(ReplyConversion::Response(Response::Transact(response)))
    }

    /// Computes the MACs of a transaction's tokens, with one entry per operation. Returns `None` if
    /// this node doesn't know one of the keys yet.
    fn macs_for(
        &self,
        parts: &TransactionParts,
        transacted: &Transacted,
    ) -> Result<Option<Vec<Option<Mac>>>, Failure> {
        // Only a transaction that ran to its end issues tokens.
        let TransactionRun::Completed(replies) = &transacted.ran else {
            return Ok(Some(Vec::new()));
        };

        let mut macs = Vec::with_capacity(replies.len());
        for (part, part_reply) in parts.branch(transacted.unmet.is_none()).iter().zip(replies) {
            let Some(digest) = part.secret_digest else {
                macs.push(None);
                continue;
            };
            let secret = IssuedSecret { tenant: parts.tenant.clone(), digest };
            match self.mac_for(&secret, part_reply)? {
                IssuedMac::Computed(mac) => macs.push(Some(mac)),
                IssuedMac::NotNeeded => macs.push(None),
                IssuedMac::KeyUnknown => return Ok(None),
            }
        }
        Ok(Some(macs))
    }

    fn mac_for(&self, secret: &IssuedSecret, reply: &Reply) -> Result<IssuedMac, Failure> {
        let (digest, token) = match &reply.outcome {
            Ok(Success::FamilyCreated(created)) => (secret.digest, &created.first),
            Ok(Success::Rotated(rotated)) => (secret.digest, rotated),
            Ok(Success::Replayed(replayed)) => (replayed.successor, &replayed.rotated),
            _ => return Ok(IssuedMac::NotNeeded),
        };

        // An opaque token has no key id, and needs no MAC.
        let Some(kid) = token.kid else { return Ok(IssuedMac::NotNeeded) };
        match self.mac_keys.mac(&secret.tenant, digest, kid, token) {
            Ok(Some(mac)) => Ok(IssuedMac::Computed(mac)),
            Ok(None) => Ok(IssuedMac::KeyUnknown),
            Err(failure) => Err(failures::result_unavailable(&failure)),
        }
    }
}

/// Logs the security events of a reply, including those of a transaction's operations.
pub(crate) fn log_security_events(pending: &PendingOperation, reply: &Reply) {
    match (&pending.followup, &reply.outcome) {
        (Followup::Mac(secret), _) => {
            security_events::log_replay_from_elsewhere(&secret.tenant, reply)
        }
        (Followup::Macs(parts), Ok(Success::Transacted(transacted))) => {
            if let TransactionRun::Completed(replies) = &transacted.ran {
                for part_reply in replies {
                    security_events::log_replay_from_elsewhere(&parts.tenant, part_reply);
                }
            }
        }
        _ => {}
    }
}
