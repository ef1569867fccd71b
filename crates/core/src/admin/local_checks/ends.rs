//! The list of all replies that report an end. It names every operation, so a new one doesn't
//! compile until it has its place here.
//!
//! A repeated end counts, although it changes nothing: its caller relies on it as on the first.

use crate::command::{Consume, Operation, Part, Transact};
use crate::ids::{Position, RecordKind};
use crate::planted::Fault;
use crate::reply::{CodeRefusal, Done, Refusal, Reply, TransactionRun};

/// Whether nodes check the records of a kind locally.
type IsLocal<'a> = &'a dyn Fn(&RecordKind) -> bool;

/// If a reply reports an end, returns the position that no local check may miss from then on.
#[must_use]
pub fn end_of(operation: &Operation, reply: &Reply, is_local: IsLocal<'_>) -> Option<Position> {
    let outcome = reply.outcome.as_ref();
    let consumes = |code: &Consume| {
        let is_replay = matches!(
            outcome,
            Err(Refusal::Already { .. } | Refusal::Code(CodeRefusal::Already { .. }))
        );
        is_local(&code.kind) || is_replay && code.revoke_on_replay
    };
    let ends = match operation {
        Operation::RevokeFamily(_)
        | Operation::RevokeToken(_)
        | Operation::RevokeWhere(_)
        | Operation::RevokeGrant(_)
        | Operation::RevokeAccessToken(_)
        | Operation::RequireReauthentication(_)
        | Operation::EndSession(_)
        | Operation::Suspend(_)
        | Operation::EraseSubject(_)
        | Operation::DeleteTenant(_)
        // These change who may check, or by which rules and keys.
        | Operation::MarkKeyCompromised(_)
        | Operation::SetTenant(_)
        | Operation::SetRecordKind(_)
        | Operation::SetIdentity(_)
        | Operation::SetOauthClient(_)
        | Operation::SetIssuer(_)
        | Operation::SetLocalChecks(_) => true,

        Operation::Rotate(_) => match outcome {
            // This is also what the retry of a reuse gets.
            Err(Refusal::Revoked(by)) => return Some(by.position),
            Err(Refusal::Reused(reuse)) => reuse.revoked,
            _ => false,
        },
        Operation::CreateFamily(create) => {
            let evicts = matches!(outcome, Ok(Done::FamilyCreated(it)) if !it.evicted.is_empty());
            evicts && !Fault::UnlistedEnd.is_planted()
                || create.code.as_deref().is_some_and(consumes)
        }
        Operation::Consume(code) => consumes(code),
        Operation::Transact(transact) => return of_transaction(transact, reply, is_local),

        // New data ends the old: apps log a user out, or take a right away, by saving a session.
        Operation::TouchSession(touch) => {
            touch.attributes.is_some() || touch.payload.is_some() || touch.proof.is_some()
        }
        Operation::PutRecord(put) => {
            is_local(&put.kind) && !matches!(outcome, Ok(Done::RecordPut { version: 1 }))
        }
        Operation::UpdateRecord(update) => is_local(&update.kind) && update.changes(),
        Operation::DeleteRecord(delete) => is_local(&delete.kind),
        Operation::DeleteRecords(delete) => is_local(&delete.kind),

        // These only add, or give something back.
        Operation::CreateTenant(_)
        | Operation::RotateTenantKey(_)
        | Operation::CreateSession(_)
        | Operation::Resume(_)
        | Operation::TrackAccessToken(_)
        | Operation::SetClockBack(_)
        // No local answer depends on what these change.
        | Operation::Touch(_)
        | Operation::UpdateFamily(_)
        | Operation::LookUpRecord(_)
        | Operation::SeenOnce(_)
        | Operation::CollectExpired(_)
        | Operation::RunKeys(_)
        | Operation::Acquire(_)
        | Operation::Renew(_)
        | Operation::Release(_)
        | Operation::Publish(_)
        | Operation::Withdraw(_)
        | Operation::ExpireLeases(_)
        | Operation::SetStream(_)
        | Operation::SendSignal(_)
        | Operation::AcknowledgeEvents(_)
        | Operation::Sweep(_)
        | Operation::SweepRevocation(_)
        | Operation::DigestAt
        | Operation::RaiseLevel(_)
        | Operation::NameMember(_)
        | Operation::NoteAudit(_) => false,
    };
    ends.then_some(reply.position)
}

fn of_transaction(transact: &Transact, reply: &Reply, is_local: IsLocal<'_>) -> Option<Position> {
    let Ok(Done::Transacted(done)) = &reply.outcome else { return None };
    let of_part = |(part, reply): (&Part, &Reply)| end_of(&part.clone().into(), reply, is_local);
    let branch = transact.branch(done.unmet.is_none());
    let (ran, is_whole) = match &done.ran {
        TransactionRun::Through(replies) => {
            (branch.iter().zip(replies).filter_map(of_part).max(), done.unmet.is_none())
        }
        TransactionRun::Stopped { operation, answer } => {
            (branch.get(*operation as usize).and_then(|part| of_part((part, answer))), false)
        }
    };
    // It may have failed because another caller has just ended the same thing.
    let intended = transact.then.iter().filter(|_| !is_whole);
    intended.filter_map(|part| of_part((part, reply))).chain(ran).max()
}
