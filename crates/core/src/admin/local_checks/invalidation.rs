//! Decides which replies report that a token or session was invalidated.
//!
//! A *local check* validates a token from one node's rows alone, and that node may lag behind. A
//! reply that reports an invalidation is therefore delayed until all nodes have seen it.
//!
//! [`Operation::classify`] sorts operations into four groups: those that never invalidate anything,
//! those that always do, those that affect only records of one kind, and those where the reply
//! decides. Revoking something that is already revoked counts, too, although it changes nothing.
//! Its caller also expects that no node accepts the token once the reply has arrived.

use crate::command::invalidation::LocalImpact;
use crate::command::{Consume, Operation, Part, Transact};
use crate::ids::{Position, RecordKind};
use crate::planted::PlantedFault;
use crate::reply::{CodeRefusal, Refusal, Reply, Success, TransactionRun};

/// A callback that returns whether nodes check the records of a kind locally.
type IsKindCheckedLocally<'a> = &'a dyn Fn(&RecordKind) -> bool;

/// If `reply` reports that a token or session was invalidated, returns the log position of that
/// invalidation. After the reply, a node must have applied that position before it checks tokens
/// against its local state. Returns `None` for all other replies.
#[must_use]
pub fn invalidation_position(
    operation: &Operation,
    reply: &Reply,
    is_checked_locally: IsKindCheckedLocally<'_>,
) -> Option<Position> {
    let (_, local_impact) = operation.classify();
    let reports_invalidation = match local_impact {
        LocalImpact::Never => false,
        LocalImpact::Always => true,
        LocalImpact::Records(kind) => {
            // Only a change to an existing record can invalidate it. Version 1 is a new record.
            let is_new_record = matches!(operation, Operation::PutRecord(_))
                && matches!(reply.outcome, Ok(Success::RecordPut { version: 1 }));
            is_checked_locally(kind) && !is_new_record
        }
        LocalImpact::ByReply => return position_from_reply(operation, reply, is_checked_locally),
    };
    reports_invalidation.then_some(reply.position)
}

/// Implements [`invalidation_position`] for operations whose effect depends on their outcome.
fn position_from_reply(
    operation: &Operation,
    reply: &Reply,
    is_checked_locally: IsKindCheckedLocally<'_>,
) -> Option<Position> {
    let outcome = reply.outcome.as_ref();
    // Consuming a record invalidates that record. With `revoke_on_replay`, a second attempt also
    // revokes the family that was created from the record.
    let consume_invalidates = |consume: &Consume| {
        // `Already` means that the record had been consumed before.
        let is_replay = matches!(
            outcome,
            Err(Refusal::Already { .. } | Refusal::Code(CodeRefusal::Already { .. }))
        );
        is_checked_locally(&consume.kind) || (is_replay && consume.revoke_on_replay)
    };

    let reports_invalidation = match operation {
        Operation::Rotate(_) => match outcome {
            // An earlier attempt of this request may have revoked the family because of token
            // reuse. So delay this reply, too, until all nodes have applied the revocation.
            Err(Refusal::Revoked(revocation)) => return Some(revocation.position),
            Err(Refusal::Reused(reuse)) => reuse.revoked,
            _ => false,
        },
        Operation::CreateFamily(create) => {
            let evicts = matches!(
                outcome,
                Ok(Success::FamilyCreated(created)) if !created.evicted.is_empty()
            );
            // Evicting families to stay within a cap revokes them. `PlantedFault::UnlistedEnd` is a
            // deliberate bug, which only tests enable: it ignores evictions.
            let revokes_families = evicts && !PlantedFault::UnlistedEnd.is_planted();
            // `code` is the authorization code, a record, that the creation consumes.
            revokes_families || create.code.as_deref().is_some_and(consume_invalidates)
        }
        Operation::Consume(consume) => consume_invalidates(consume),
        Operation::Transact(transact) => {
            return position_from_transaction(transact, reply, is_checked_locally);
        }
        // For any other operation, conservatively treat every reply as an invalidation.
        _ => true,
    };
    reports_invalidation.then_some(reply.position)
}

/// Returns the highest invalidation position among the operations of a transaction.
fn position_from_transaction(
    transact: &Transact,
    reply: &Reply,
    is_checked_locally: IsKindCheckedLocally<'_>,
) -> Option<Position> {
    let Ok(Success::Transacted(transacted)) = &reply.outcome else { return None };
    // `Part` is the type of an operation within a transaction.
    let position_of = |operation: &Part, reply: &Reply| {
        invalidation_position(&operation.clone().into(), reply, is_checked_locally)
    };

    // `unmet` is the first condition that failed. Without one, the `then` branch runs.
    let conditions_met = transacted.unmet.is_none();
    let branch = transact.branch(conditions_met);
    let executed_position = match &transacted.ran {
        // All operations of the branch took effect.
        TransactionRun::Completed(replies) => branch
            .iter()
            .zip(replies)
            .filter_map(|(operation, reply)| position_of(operation, reply))
            .max(),
        // One operation was refused, so none took effect. The refusal may still have revoked a
        // family.
        TransactionRun::Stopped { operation: refused_index, answer: refused_reply } => branch
            .get(*refused_index as usize)
            .and_then(|operation| position_of(operation, refused_reply)),
    };
    if conditions_met && matches!(transacted.ran, TransactionRun::Completed(_)) {
        return executed_position;
    }

    // Also consider the operations of the `then` branch, which didn't take effect. The transaction
    // may have failed because another caller has just invalidated the same token or record, and the
    // reply must then wait for that invalidation.
    let intended_positions =
        transact.then.iter().filter_map(|operation| position_of(operation, reply));
    intended_positions.chain(executed_position).max()
}
