//! Transactions: several operations that one command applies atomically.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::check::check_count;
use super::{
    Consume, CreateFamily, CreateSession, DeleteRecord, DeleteRecords, EndSession, Operation,
    PresentedRefreshToken, PutRecord, RevokeFamily, Rotate, SeenOnce, Touch, TouchSession,
    UpdateFamily, UpdateRecord, Violation,
};
use crate::ids::{FamilyId, Fence, KeyDigest, LockName, Position, RecordKind};
use crate::limits;

/// The arguments of [`Operation::Transact`]: conditions, and two branches of which one runs
/// atomically.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Transact {
    /// The conditions, at most [`limits::TRANSACTION_COMPARISONS_MAX`]. They are evaluated in order
    /// before any operation runs. An empty list counts as true.
    pub compare: Vec<Comparison>,
    /// Operations to perform if all comparisons hold, in order; at most
    /// [`limits::TRANSACTION_OPERATIONS_MAX`].
    pub then: Vec<Part>,
    /// Operations to perform if any comparison fails, in order; at most
    /// [`limits::TRANSACTION_OPERATIONS_MAX`].
    pub otherwise: Vec<Part>,
}

/// A condition of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    /// Holds if a read would return the record, and the record has the given version.
    #[serde(rename = "RecordVersion")]
    RecordVersion {
        /// The record's kind.
        kind: RecordKind,
        /// The record's key.
        key: KeyDigest,
        /// The version that the record must have, usually taken from an earlier read.
        version: u64,
        /// Position of the record's creation. A record that was created later under the same key
        /// does not match.
        created: Option<Position>,
    },
    /// Holds if a read would return the record.
    RecordExists {
        /// The record's kind.
        kind: RecordKind,
        /// The record's key.
        key: KeyDigest,
    },
    /// Holds if a read would not find the record, for example because it doesn't exist or is
    /// revoked.
    RecordAbsent {
        /// The record's kind.
        kind: RecordKind,
        /// The record's key.
        key: KeyDigest,
    },
    /// The family is active: neither revoked nor suspended, and not expired when the request was
    /// made.
    FamilyAlive {
        /// The family that must be active.
        family: FamilyId,
    },
    /// The lock is still held with this fence, and its lease has not expired.
    LockHeld {
        /// The lock's name.
        lock: LockName,
        /// The fencing token that the holder received when it acquired the lock.
        fence: Fence,
    },
}

/// One operation of a transaction. It shares the transaction's request id and request age.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Part")]
pub enum Part {
    /// See [`Operation::PutRecord`].
    PutRecord(Box<PutRecord>),
    /// See [`Operation::DeleteRecord`].
    DeleteRecord(DeleteRecord),
    /// See [`Operation::DeleteRecords`].
    DeleteRecords(DeleteRecords),
    /// See [`Operation::Consume`].
    Consume(Box<Consume>),
    /// See [`Operation::SeenOnce`].
    SeenOnce(SeenOnce),
    /// See [`Operation::CreateFamily`].
    CreateFamily(Box<CreateFamily>),
    /// See [`Operation::Rotate`]. A branch may rotate each family at most once.
    Rotate(Box<Rotate>),
    /// See [`Operation::Touch`].
    Touch(Touch),
    /// See [`Operation::UpdateFamily`].
    UpdateFamily(Box<UpdateFamily>),
    /// See [`Operation::RevokeFamily`].
    RevokeFamily(RevokeFamily),
    /// See [`Operation::CreateSession`].
    CreateSession(Box<CreateSession>),
    /// See [`Operation::TouchSession`].
    TouchSession(Box<TouchSession>),
    /// See [`Operation::EndSession`].
    EndSession(EndSession),
    /// See [`Operation::UpdateRecord`].
    UpdateRecord(Box<UpdateRecord>),
}

impl Transact {
    /// Returns the operations to run: `then` if all comparisons held, else `otherwise`.
    #[inline]
    #[must_use]
    pub fn branch(&self, comparisons_hold: bool) -> &[Part] {
        if comparisons_hold { &self.then } else { &self.otherwise }
    }

    /// Returns the operations of `then`, followed by the operations of `otherwise`.
    #[inline]
    pub fn parts(&self) -> impl Iterator<Item = &Part> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Validates the transaction without reading any row. A node calls this before it proposes the
    /// command, and the state machine calls it again.
    ///
    /// # Errors
    /// Returns a [`Violation`] if there are no operations or too many, if a branch rotates a family
    /// twice, deletes by the same index key twice, or writes a record and later deletes by one of
    /// that record's index keys.
    pub fn check(&self) -> Result<(), Violation> {
        check_count("compare", self.compare.len(), limits::TRANSACTION_COMPARISONS_MAX)?;
        if self.then.is_empty() && self.otherwise.is_empty() {
            return Err(Violation::new("then", "is empty, like otherwise: name an operation"));
        }

        for (name, parts) in [(THEN, &self.then), (OTHERWISE, &self.otherwise)] {
            check_count(name, parts.len(), limits::TRANSACTION_OPERATIONS_MAX)?;
            check_branch(name, parts)?;
        }
        Ok(())
    }
}

/// Name of the branch that runs if all comparisons hold, as in the API.
const THEN: &str = "then";
/// Name of the branch that runs if a comparison fails.
const OTHERWISE: &str = "otherwise";

/// How an operation of a transaction uses a record index key.
enum IndexKeyUse {
    Put,
    Delete,
}

fn check_branch(branch: &str, parts: &[Part]) -> Result<(), Violation> {
    let mut rotated_families = BTreeSet::new();
    // The record index keys that earlier operations of this branch have used.
    let mut used_index_keys: BTreeMap<(&RecordKind, KeyDigest), IndexKeyUse> = BTreeMap::new();

    for (part_index, part) in parts.iter().enumerate() {
        match part {
            Part::Rotate(command) => {
                // Only a native token contains its family id. An opaque token would need a lookup,
                // so it can't be checked here.
                if let PresentedRefreshToken::Native(token) = &command.token
                    && !rotated_families.insert(token.family)
                {
                    return Err(part.branch_violation(branch, part_index, "token", ROTATED_TWICE));
                }
            }
            Part::PutRecord(command) => {
                for key in &command.index {
                    used_index_keys.insert((&command.kind, *key), IndexKeyUse::Put);
                }
            }
            Part::UpdateRecord(command) => {
                for key in command.index.iter().flatten() {
                    used_index_keys.insert((&command.kind, *key), IndexKeyUse::Put);
                }
            }
            Part::DeleteRecords(command) => {
                let earlier_use =
                    used_index_keys.insert((&command.kind, command.index), IndexKeyUse::Delete);
                let problem = match earlier_use {
                    None => continue,
                    Some(IndexKeyUse::Put) => {
                        "is a key of a record that is put before: delete first, then put"
                    }
                    Some(IndexKeyUse::Delete) => "was named before: name it once",
                };
                return Err(part.branch_violation(branch, part_index, "index_key", problem));
            }
            _ => {}
        }
    }

    Ok(())
}

/// The error message for rotating a family twice in one transaction. This is not allowed because a
/// family identifies its recent rotations by request id, and both rotations would have the same id.
pub const ROTATED_TWICE: &str =
    "is of a family that is rotated before in the same transaction: rotate it once";

impl Comparison {
    /// Returns the comparison's name in the API.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::RecordVersion { .. } => "record_version",
            Self::RecordExists { .. } => "record_exists",
            Self::RecordAbsent { .. } => "record_absent",
            Self::FamilyAlive { .. } => "family_alive",
            Self::LockHeld { .. } => "lock_held",
        }
    }
}

impl Part {
    /// Creates a violation for a field of the operation at `part_index` in `branch`.
    fn branch_violation(
        &self,
        branch: &str,
        part_index: usize,
        field: &str,
        problem: &str,
    ) -> Violation {
        Violation::new(&format!("{branch}[{part_index}].{}.{field}", self.name()), problem)
    }

    /// Creates a validation error for a field of this operation. The error names the field by its
    /// full path in the transaction, including the branch and `part_index`.
    pub fn violation(
        &self,
        comparisons_hold: bool,
        part_index: usize,
        field: &str,
        problem: &str,
    ) -> Violation {
        self.branch_violation(
            if comparisons_hold { THEN } else { OTHERWISE },
            part_index,
            field,
            problem,
        )
    }
}

/// Implements `From<T> for Part` for each listed type, whose variant holds a `Box<T>`.
macro_rules! impl_from_boxed {
    ($($command:ident),*) => {$(
        impl From<$command> for Part {
            #[inline]
            fn from(command: $command) -> Self {
                Self::$command(Box::new(command))
            }
        }
    )*};
}

impl_from_boxed!(Consume, CreateFamily, CreateSession, PutRecord, TouchSession);

/// The error for an operation that can't be part of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("can't be part of a transaction: send it as a command of its own")]
pub struct NotTransactional;

/// Implements [`Part::name`] and the conversions between [`Part`] and [`Operation`], from a list of
/// variants with their names in the API.
macro_rules! parts {
    ($($part:ident $name:literal)*) => {
        impl Part {
            /// Returns the operation's name in the API.
            #[inline]
            #[must_use]
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$part(_) => $name,)*
                }
            }
        }

        impl From<Part> for Operation {
            #[inline]
            fn from(part: Part) -> Self {
                match part {
                    $(Part::$part(command) => Self::$part(command),)*
                }
            }
        }

        impl TryFrom<Operation> for Part {
            type Error = NotTransactional;

            fn try_from(operation: Operation) -> Result<Self, NotTransactional> {
                match operation {
                    $(Operation::$part(command) => Ok(Self::$part(command)),)*
                    _ => Err(NotTransactional),
                }
            }
        }
    };
}

parts! {
    PutRecord "put_record"
    UpdateRecord "update_record"
    DeleteRecord "delete_record"
    DeleteRecords "delete_records"
    Consume "consume"
    SeenOnce "seen_once"
    CreateFamily "create_family"
    Rotate "rotate"
    Touch "touch"
    UpdateFamily "update_family"
    RevokeFamily "revoke_family"
    CreateSession "create_session"
    TouchSession "touch_session"
    EndSession "end_session"
}
