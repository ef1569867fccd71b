//! Answers to commands of the Redis protocol.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::{ChannelMessage, RedisError};

/// The result of [`crate::command::Operation::RunKeys`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename = "KeysRan")]
pub struct KeysRan {
    /// One answer for each step. The steps after the last answer were not run, because there was no
    /// room for their answers. `None`: a guard failed, and nothing was done.
    pub answers: Option<Vec<RedisAnswer>>,
    /// How many of the written values may be sessions, and could not be read.
    pub unreadable: u32,
    /// How many writes were dropped, because they continued a session that has ended.
    pub late: u32,
    /// Why none of the steps of a `whole` command was run. `answers` is empty then.
    pub refused: Option<RedisError>,
}

/// What subscribers get. No row keeps it.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyNotice {
    /// A command has published this.
    Published(ChannelMessage),
    /// The key with this name was deleted.
    Deleted(Bytes),
    /// The key with this name has expired.
    Expired(Bytes),
}

/// The answer to one command, which a node encodes for its client's version of the protocol.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RedisAnswer {
    /// `OK`.
    Ok,
    /// There is no such value.
    Nil,
    /// There is no such list.
    NilList,
    /// A number.
    Int(i64),
    /// Any bytes.
    Text(Bytes),
    /// A word without line ends.
    Word(Arc<str>),
    /// A number with a fraction.
    Float(f64),
    /// Several answers.
    List(Vec<Self>),
    /// Fields and their values.
    Map(Vec<(Self, Self)>),
    /// Members of a set.
    Set(Vec<Self>),
    /// Pairs, such as members and their scores.
    Pairs(Vec<(Self, Self)>),
    /// The command was refused.
    Error(RedisError),
}

impl RedisAnswer {
    /// A number of things.
    #[inline]
    #[must_use]
    pub fn count(count: usize) -> Self {
        Self::Int(count as i64)
    }

    /// A value, or none.
    #[inline]
    #[must_use]
    pub fn text(text: Option<&Bytes>) -> Self {
        text.map_or(Self::Nil, |text| Self::Text(text.clone()))
    }

    /// Several values.
    #[inline]
    pub fn texts<'a>(texts: impl IntoIterator<Item = &'a Bytes>) -> Self {
        Self::List(texts.into_iter().map(|text| Self::Text(text.clone())).collect())
    }

    /// About as many bytes as it takes in a row, or more.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let all = |answers: &[Self]| answers.iter().map(Self::bytes).sum::<usize>();
        8 + match self {
            Self::Text(text) => text.len(),
            Self::Word(words)
            | Self::Error(RedisError::Said(words) | RedisError::OverLimit { words, .. }) => {
                words.len()
            }
            Self::List(answers) | Self::Set(answers) => all(answers),
            Self::Map(pairs) | Self::Pairs(pairs) => {
                pairs.iter().map(|(key, value)| key.bytes() + value.bytes()).sum()
            }
            _ => 0,
        }
    }
}

/// A number with a fraction as text: with the fewest digits that name it.
#[must_use]
pub fn float_text(number: f64) -> String {
    let size = number.abs();
    if number.is_finite() && size != 0.0 && !(1e-7..1e21).contains(&size) {
        return format!("{number:e}");
    }
    number.to_string()
}

impl From<bool> for RedisAnswer {
    /// 1 or 0.
    #[inline]
    fn from(yes: bool) -> Self {
        Self::Int(yes.into())
    }
}

impl From<RedisError> for RedisAnswer {
    #[inline]
    fn from(error: RedisError) -> Self {
        Self::Error(error)
    }
}
