//! A record: a register with versions, whose value only one caller may consume.

use std::fmt;

use serde::Serialize;

use super::Operation;

/// Operations on a record. Each value is written only once; 0 means no value.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "do")]
pub enum Record {
    /// Writes a value.
    Put {
        /// The condition.
        when: When,
        /// The value.
        value: u32,
        /// The version that it created, or the reason for the refusal.
        answer: Option<Result<u64, Refused>>,
    },
    /// Consumes the value. Only one caller receives it.
    Consume {
        /// The value, or the reason for the refusal.
        answer: Option<Result<u32, Refused>>,
    },
    /// Deletes the record.
    Delete {
        /// Whether there was a record.
        #[serde(rename = "answer")]
        existed: Option<bool>,
    },
    /// Reads the record.
    Get {
        /// Its version and value.
        #[serde(rename = "answer")]
        found: Option<(u64, u32)>,
    },
}

/// The condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(tag = "is", content = "of")]
pub enum When {
    /// No condition.
    Always,
    /// There is no record.
    Absent,
    /// The record has this version.
    Version(u64),
}

/// Why an operation changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(tag = "is", content = "of")]
pub enum Refused {
    /// A record exists.
    Exists,
    /// There is no record.
    Missing,
    /// The record has a different version, given here.
    Changed(u64),
    /// The value was already consumed.
    Consumed,
}

/// State of a record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Register {
    /// The record's version and value, if it exists.
    kept: Option<(u64, u32)>,
    consumed: bool,
}

impl Register {
    /// The version that a write would create.
    fn put(&self, when: When) -> Result<u64, Refused> {
        match (when, self.kept) {
            _ if self.consumed => Err(Refused::Consumed),
            (When::Always | When::Absent, None) => Ok(1),
            (When::Always, Some((version, _))) => Ok(version + 1),
            (When::Absent, Some(_)) => Err(Refused::Exists),
            (When::Version(_), None) => Err(Refused::Missing),
            (When::Version(asked), Some((version, _))) if asked == version => Ok(version + 1),
            (When::Version(_), Some((version, _))) => Err(Refused::Changed(version)),
        }
    }
}

impl Operation for Record {
    type Object = Register;

    fn apply(&self, record: &Register) -> Vec<Register> {
        // Whether the response is possible, and the state afterwards.
        let (as_answered, after) = match self {
            Self::Put { when, value, answer } => {
                let made = record.put(*when);
                let kept = made.ok().map(|version| (version, *value)).or(record.kept);
                (answer.is_none_or(|it| it == made), Register { kept, ..record.clone() })
            }
            Self::Consume { answer } => {
                let got = match record.kept {
                    _ if record.consumed => Err(Refused::Consumed),
                    None => Err(Refused::Missing),
                    Some((_, value)) => Ok(value),
                };
                let after = match record.kept {
                    Some((version, _)) if got.is_ok() => {
                        Register { kept: Some((version + 1, 0)), consumed: true }
                    }
                    _ => record.clone(),
                };
                (answer.is_none_or(|it| it == got), after)
            }
            Self::Delete { existed } => {
                let same = existed.is_none_or(|it| it == record.kept.is_some());
                (same, Register { kept: None, ..record.clone() })
            }
            Self::Get { found } => (*found == record.kept, record.clone()),
        };
        if as_answered { vec![after] } else { Vec::new() }
    }

    fn unanswered(&self) -> Option<Self> {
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
