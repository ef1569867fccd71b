//! The linearizability model of a record: a versioned register that only one caller may consume.

use std::fmt;

use serde::Serialize;

use super::Operation;

/// Operations on a record. Every write uses a unique value, and 0 stands for the empty value.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "do")]
pub enum Record {
    /// Writes a value.
    Put {
        /// The condition.
        when: PutCondition,
        /// The value.
        value: u32,
        /// The version that the write created or the reason for its refusal. `None` if the outcome
        /// is unknown.
        answer: Option<Result<u64, RecordRefusal>>,
    },
    /// Consumes the value. Only one caller receives it.
    Consume {
        /// The value, or the reason for the refusal.
        answer: Option<Result<u32, RecordRefusal>>,
    },
    /// Deletes the record.
    Delete {
        /// Whether the record existed before the call, or `None` if the outcome is unknown.
        #[serde(rename = "answer")]
        existed: Option<bool>,
    },
    /// Reads the record.
    Get {
        /// The record's version and value, or `None` if the record didn't exist.
        #[serde(rename = "answer")]
        found: Option<(u64, u32)>,
    },
}

/// The condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(tag = "is", content = "of")]
pub enum PutCondition {
    /// No condition.
    Always,
    /// The write succeeds only if the record doesn't exist.
    Absent,
    /// The write succeeds only if the record has this version.
    Version(u64),
}

/// Why an operation changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(tag = "is", content = "of")]
pub enum RecordRefusal {
    /// A record exists.
    Exists,
    /// There is no record.
    Missing,
    /// The record has a different version, given here.
    Changed(u64),
    /// The value was already consumed.
    Consumed,
}

/// The value that remains after a record is consumed.
const EMPTY_VALUE: u32 = 0;

/// State of a record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Register {
    /// The record's version and value, if it exists.
    version_and_value: Option<(u64, u32)>,
    /// Stays set after a deletion, so a consumed record can't be written again.
    consumed: bool,
}

impl Register {
    /// Returns the version that a write with the condition `when` would create, or the reason why
    /// it would be refused.
    fn evaluate_put(&self, when: PutCondition) -> Result<u64, RecordRefusal> {
        match (when, self.version_and_value) {
            _ if self.consumed => Err(RecordRefusal::Consumed),
            (PutCondition::Always | PutCondition::Absent, None) => Ok(1),
            (PutCondition::Always, Some((version, _))) => Ok(version + 1),
            (PutCondition::Absent, Some(_)) => Err(RecordRefusal::Exists),
            (PutCondition::Version(_), None) => Err(RecordRefusal::Missing),
            (PutCondition::Version(expected), Some((version, _))) if expected == version => {
                Ok(version + 1)
            }
            (PutCondition::Version(_), Some((version, _))) => Err(RecordRefusal::Changed(version)),
        }
    }
}

impl Operation for Record {
    type Object = Register;

    fn apply(&self, record: &Register) -> Vec<Register> {
        // Determine whether the recorded response is possible in the record's current state, and
        // the record's state after the operation.
        let (is_possible, next_state) = match self {
            Self::Put { when, value, answer } => {
                let result = record.evaluate_put(*when);
                let version_and_value = match result {
                    Ok(version) => Some((version, *value)),
                    Err(_) => record.version_and_value,
                };
                (
                    answer.is_none_or(|observed| observed == result),
                    Register { version_and_value, ..record.clone() },
                )
            }
            Self::Consume { answer } => {
                let result = match record.version_and_value {
                    _ if record.consumed => Err(RecordRefusal::Consumed),
                    None => Err(RecordRefusal::Missing),
                    Some((_, value)) => Ok(value),
                };
                let record_after = match record.version_and_value {
                    Some((version, _)) if result.is_ok() => Register {
                        version_and_value: Some((version + 1, EMPTY_VALUE)),
                        consumed: true,
                    },
                    _ => record.clone(),
                };
                (answer.is_none_or(|observed| observed == result), record_after)
            }
            Self::Delete { existed } => {
                let matches_state =
                    existed.is_none_or(|observed| observed == record.version_and_value.is_some());
                (matches_state, Register { version_and_value: None, ..record.clone() })
            }
            Self::Get { found } => (*found == record.version_and_value, record.clone()),
        };

        if is_possible { vec![next_state] } else { Vec::new() }
    }

    fn without_response(&self) -> Option<Self> {
        match *self {
            Self::Put { when, value, .. } => Some(Self::Put { when, value, answer: None }),
            Self::Consume { .. } => Some(Self::Consume { answer: None }),
            Self::Delete { .. } => Some(Self::Delete { existed: None }),
            Self::Get { .. } => None,
        }
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { when, value, answer } => write!(f, "put {value}, {when:?}: {answer:?}"),
            Self::Consume { answer } => write!(f, "consume: {answer:?}"),
            Self::Delete { existed } => write!(f, "delete: {existed:?}"),
            Self::Get { found } => write!(f, "get: {found:?}"),
        }
    }
}
