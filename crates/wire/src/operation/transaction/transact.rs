//! Encodes and decodes the messages of `Transact`.
//!
//! A transaction runs its `then` branch if all its comparisons hold, and its `otherwise` branch if
//! not. Each operation in a branch is called a *part*, and its result is called an *answer*.

use std::sync::LazyLock;

use jeton_types::command::{Comparison, Operation, Part, RecordKey, Transact};
use jeton_types::ids::{Fence, Mac, Position};
use jeton_types::reply::{self, Success};

use super::part::{self, DecodedPartResponse};
use crate::answer::WriteOutcome;
use crate::check::{self, Violation};
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert, decode_field, decode_list, prefix_path};
use crate::operation::OperationKind;
use crate::pb::v1;
use crate::pb::v1::refusal::Code;
use crate::pb::v1::transact_response::Outcome;
use crate::reply::internal_error;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<Transacted>;

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct Transacted {
    /// The index of the first comparison that failed, in which case the `otherwise` branch ran.
    /// `None` if all comparisons held.
    pub unmet: Option<u32>,
    /// The result of the branch that ran.
    pub ran: BranchResult,
}

/// The result of the branch that a transaction ran.
#[derive(Debug, Clone, PartialEq)]
pub enum BranchResult {
    /// All operations took effect. Contains their responses, in order.
    Committed(Vec<DecodedPartResponse>),
    /// None of the transaction's operations took effect, because one operation was refused, or
    /// tried to rotate a superseded token.
    Aborted {
        /// The operation's index in its branch.
        operation: u32,
        /// The operation's response.
        answer: Box<DecodedPartResponse>,
    },
}

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, transact: &Transact) -> v1::TransactRequest {
    // The header has one optional token MAC per operation. The entries for the `then` branch come
    // first, followed by the entries for the `otherwise` branch.
    let mut macs = header.macs_of_parts().iter();
    let mut encode_branch = |parts: &[Part]| {
        let parts = parts
            .iter()
            .map(|operation| part::encode_request(operation, macs.next().and_then(Option::as_ref)));
        parts.collect()
    };

    let then = encode_branch(&transact.then);
    let otherwise = encode_branch(&transact.otherwise);

    v1::TransactRequest {
        tenant: header.tenant(),
        request: header.request(),
        compare: transact.compare.iter().map(ProtoConvert::to_wire).collect(),
        then,
        otherwise,
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::TransactRequest) -> Result<WriteRequest, Violation> {
    let compare =
        decode_list(request.compare).map_err(|violation| prefix_path("compare", violation))?;

    let mut part_macs = Vec::with_capacity(request.then.len() + request.otherwise.len());
    let mut decode_branch = |name: &str, parts: Vec<v1::TransactOperation>| {
        let parts = parts.into_iter().enumerate();
        let parts = parts.map(|(index, pb)| {
            let (part, mac) = decode_part(pb)
                .map_err(|violation| prefix_path(&format!("{name}[{index}]"), violation))?;
            part_macs.push(mac);
            Ok(part)
        });
        parts.collect::<Result<Vec<_>, Violation>>()
    };

    let then = decode_branch("then", request.then)?;
    let otherwise = decode_branch("otherwise", request.otherwise)?;

    let command = Transact { compare, then, otherwise };
    let write = WriteRequest::new(Operation::Transact(Box::new(command)));
    Ok(WriteRequest { part_macs, ..write })
}

impl ProtoConvert<v1::Comparison> for Comparison {
    fn to_wire(&self) -> v1::Comparison {
        use v1::comparison::Holds;
        let holds = match self {
            Self::RecordVersion { kind, key, version, created } => {
                let kind = kind.to_wire();
                let key = key.to_wire();
                let version = *version;
                let created_position = created.to_wire();
                Holds::RecordVersion(v1::RecordAtVersion { kind, key, version, created_position })
            }
            Self::RecordExists { kind, key } => {
                Holds::RecordExists(v1::RecordKey { kind: kind.to_wire(), key: key.to_wire() })
            }
            Self::RecordAbsent { kind, key } => {
                Holds::RecordAbsent(v1::RecordKey { kind: kind.to_wire(), key: key.to_wire() })
            }
            Self::FamilyAlive { family } => Holds::FamilyAlive(family.to_wire()),
            Self::LockHeld { lock, fence } => {
                Holds::LockHeld(v1::HeldLock { lock: lock.to_wire(), fence: fence.0 })
            }
        };
        v1::Comparison { holds: Some(holds) }
    }

    fn from_wire(pb: v1::Comparison) -> Result<Self, Violation> {
        use v1::comparison::Holds;
        Ok(match check::required("holds", pb.holds)? {
            Holds::RecordVersion(pb) => Self::RecordVersion {
                kind: decode_field("record_version.kind", pb.kind)?,
                key: decode_field("record_version.key", pb.key)?,
                version: pb.version,
                created: pb.created_position.map(Position),
            },
            Holds::RecordExists(pb) => {
                let RecordKey { kind, key } = decode_field("record_exists", pb)?;
                Self::RecordExists { kind, key }
            }
            Holds::RecordAbsent(pb) => {
                let RecordKey { kind, key } = decode_field("record_absent", pb)?;
                Self::RecordAbsent { kind, key }
            }
            Holds::FamilyAlive(pb) => {
                Self::FamilyAlive { family: decode_field("family_alive", pb)? }
            }
            Holds::LockHeld(pb) => Self::LockHeld {
                lock: decode_field("lock_held.lock", pb.lock)?,
                fence: Fence(pb.fence),
            },
        })
    }
}

fn decode_part(pb: v1::TransactOperation) -> Result<(Part, Option<Mac>), Violation> {
    let (field, write) = part::decode_request(check::required("operation", pb.operation)?);
    let result = write.and_then(|WriteRequest { command, mac, .. }| {
        command.operation.check()?;
        let part = Part::try_from(command.operation);
        Ok((part.map_err(|error| Violation::new("operation", error.to_string()))?, mac))
    });
    result.map_err(|violation| prefix_path(field, violation))
}

/// Always returns an internal error. A transaction's response can't be encoded without its list of
/// operations, so call [`encode_response_with_parts`] instead. This function exists because the
/// table of operations requires it for every write.
pub(crate) fn encode_response(
    _: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::TransactResponse, Failure> {
    Err(internal_error("cannot encode a transaction's response without its operations"))
}

/// Builds the response to a transaction. `kinds` lists the operations of the branch that ran. For
/// each operation, `macs` contains the MAC of the token that it issued, if any.
///
/// # Errors
/// Returns a [`Failure`] if the replies don't match `kinds`, which is a bug.
pub fn encode_response_with_parts(
    position: Position,
    done: reply::Transacted,
    kinds: &[OperationKind],
    macs: &[Option<Mac>],
) -> Result<v1::TransactResponse, Failure> {
    let encode_part = |index: usize, answer, mac: Option<&Mac>| {
        let kind =
            kinds.get(index).ok_or_else(|| internal_error("more replies than operations"))?;
        part::encode_response(*kind, answer, mac)
    };

    // An aborted (`Stopped`) transaction issues no token, so its response needs no MAC.
    let outcome = match done.ran {
        reply::TransactionRun::Completed(answers) => {
            let answers = answers.into_iter().enumerate();
            let answers = answers.map(|(index, answer)| {
                encode_part(index, answer, macs.get(index).and_then(Option::as_ref))
            });
            Outcome::Done(v1::Transacted { answers: answers.collect::<Result<_, _>>()? })
        }
        reply::TransactionRun::Stopped { operation, answer } => {
            let answer = Some(encode_part(operation as usize, *answer, None)?);
            Outcome::Stopped(v1::TransactionStopped { operation, answer })
        }
    };

    let position = position.0;
    let unmet = done.unmet;
    let outcome = Some(outcome);
    Ok(v1::TransactResponse { position, unmet, outcome })
}

/// Returns the refusal of the whole transaction, or of the operation that aborted it. Returns
/// `None` if the transaction committed.
pub(crate) fn refusal(response: &v1::TransactResponse) -> Option<&v1::Refusal> {
    /// The refusal to report if a transaction was aborted because it tried to rotate a superseded
    /// token. That outcome has no refusal code of its own, so it is reported as `SPENT`.
    static SUPERSEDED: LazyLock<v1::Refusal> =
        LazyLock::new(|| v1::Refusal { code: Code::Spent.into(), ..v1::Refusal::default() });

    match response.outcome.as_ref()? {
        Outcome::Done(_) => None,
        Outcome::Refusal(refusal) => Some(refusal),
        Outcome::Stopped(stopped) => {
            let answer = stopped.answer.as_ref().and_then(|pb| pb.answer.as_ref());
            answer.and_then(part::refusal).or(Some(&SUPERSEDED))
        }
    }
}

/// Decodes the response.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::TransactResponse) -> Result<DecodedResponse, Violation> {
    let decode_part_response = |answer: Option<v1::TransactAnswer>| {
        part::decode_response(check::required("answer", answer.and_then(|pb| pb.answer))?)
    };

    let branch_result = match check::required("outcome", response.outcome)? {
        Outcome::Done(done) => {
            let answers = done.answers.into_iter().map(|pb| decode_part_response(Some(pb)));
            Ok(BranchResult::Committed(answers.collect::<Result<_, _>>()?))
        }
        Outcome::Stopped(stopped) => Ok(BranchResult::Aborted {
            operation: stopped.operation,
            answer: Box::new(decode_part_response(stopped.answer)?),
        }),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };

    WriteOutcome::new(
        response.position,
        branch_result.map(|ran| Transacted { unmet: response.unmet, ran }),
    )
}
