//! Converts replies of the node into responses, and adds the MACs of the tokens that were issued. A
//! transaction may issue several.

use std::sync::Arc;

use jeton_core::ids::Mac;
use jeton_core::reply::{Done, Reply, Transacted, TransactionRun};
use jeton_raft::Consistency;
use jeton_wire::operation::{self, Kind};
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::transaction::transact;
use jeton_wire::{Failure, reply};

use crate::audit::security_events;
use crate::calls::failures;
use crate::operations::mac_keys::MacKeys;
use crate::operations::pending::{Followup, IssuedSecret, Parts, Pending};

/// Converts the node's replies into responses, with the MACs of new tokens.
#[derive(Clone)]
pub(crate) struct ResponseWriter {
    pub(crate) keys: Arc<MacKeys>,
}

/// A response, or the unchanged reply if this node doesn't know the key for its MAC.
#[expect(clippy::large_enum_variant, reason = "a box would cost every answer an allocation")]
pub(crate) enum WriteResult {
    Response(Response),
    KeyUnknown(Reply),
}

/// The MAC of the token that a reply issues. `Some(None)` if the reply needs no MAC, and `None` if
/// this node doesn't know the key yet.
type IssuedMac = Option<Option<Mac>>;

impl ResponseWriter {
    /// Converts a reply with the keys that this node has now.
    pub(crate) fn write(&self, pending: &Pending, reply: Reply) -> Result<WriteResult, Failure> {
        let mac = match &pending.needs {
            Followup::Macs(parts) => return self.write_transaction(parts, reply),
            Followup::Mac(minted) => match self.mac_for(minted, &reply)? {
                Some(mac) => mac,
                None => return Ok(WriteResult::KeyUnknown(reply)),
            },
            Followup::Nothing | Followup::Count(_) => None,
        };
        let mut response = operation::reply(pending.kind, reply, mac.as_ref())?;
        if let Some(minted) = &pending.minted {
            response = minted.add_token(response)?;
        }
        Ok(WriteResult::Response(response))
    }

    /// Converts a reply after this node has caught up: the token's key was created at a position
    /// that this node has yet to apply.
    pub(crate) async fn write_later(
        &self,
        pending: &Pending,
        reply: Reply,
    ) -> Result<Response, Failure> {
        let seen = Consistency::AtLeast(reply.position);
        if self.keys.node.read_point(seen, pending.deadline).await.is_err() {
            return Err(failures::overdue());
        }
        match self.write(pending, reply)? {
            WriteResult::Response(response) => Ok(response),
            WriteResult::KeyUnknown(_) => {
                Err(reply::bug("a token was issued under a key that does not exist"))
            }
        }
    }

    fn write_transaction(&self, parts: &Parts, reply: Reply) -> Result<WriteResult, Failure> {
        let position = reply.position;
        let at = reply.at;
        let done = match reply.outcome {
            Ok(Done::Transacted(done)) => *done,
            outcome => {
                let reply = Reply { position, at, outcome };
                return operation::reply(Kind::Transact, reply, None).map(WriteResult::Response);
            }
        };
        let Some(macs) = self.macs_for(parts, &done)? else {
            let outcome = Ok(Done::Transacted(Box::new(done)));
            return Ok(WriteResult::KeyUnknown(Reply { position, at, outcome }));
        };
        let ran = parts.branch(done.unmet.is_none());
        let kinds: Vec<Kind> = ran.iter().map(|part| part.kind).collect();
        let response = transact::reply_with(position, done, &kinds, &macs)?;
        Ok(WriteResult::Response(Response::Transact(response)))
    }

    /// Computes the MACs of a transaction's tokens, with one entry per operation. Returns `None` if
    /// this node doesn't know one of the keys yet.
    fn macs_for(
        &self,
        parts: &Parts,
        done: &Transacted,
    ) -> Result<Option<Vec<Option<Mac>>>, Failure> {
        let TransactionRun::Through(answers) = &done.ran else { return Ok(Some(Vec::new())) };
        let mut macs = Vec::with_capacity(answers.len());
        for (part, answer) in parts.branch(done.unmet.is_none()).iter().zip(answers) {
            let Some(digest) = part.minted else {
                macs.push(None);
                continue;
            };
            let minted = IssuedSecret { tenant: parts.tenant.clone(), digest };
            let Some(mac) = self.mac_for(&minted, answer)? else { return Ok(None) };
            macs.push(mac);
        }
        Ok(Some(macs))
    }

    fn mac_for(&self, minted: &IssuedSecret, reply: &Reply) -> Result<IssuedMac, Failure> {
        let (digest, token) = match &reply.outcome {
            Ok(Done::FamilyCreated(it)) => (minted.digest, &it.first),
            Ok(Done::Rotated(it)) => (minted.digest, it),
            Ok(Done::Replayed(it)) => (it.successor, &it.rotated),
            _ => return Ok(Some(None)),
        };
        let Some(kid) = token.kid else { return Ok(Some(None)) };
        let mac = self.keys.mac(&minted.tenant, digest, kid, token);
        Ok(mac.map_err(|why| failures::unshown(&why))?.map(Some))
    }
}

/// Logs the security events of a reply, including those of a transaction's operations.
pub(crate) fn audit(pending: &Pending, reply: &Reply) {
    match (&pending.needs, &reply.outcome) {
        (Followup::Mac(minted), _) => security_events::answered(&minted.tenant, reply),
        (Followup::Macs(parts), Ok(Done::Transacted(done))) => {
            if let TransactionRun::Through(answers) = &done.ran {
                answers.iter().for_each(|answer| security_events::answered(&parts.tenant, answer));
            }
        }
        _ => {}
    }
}
