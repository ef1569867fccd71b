//! The row of a key, and whether it exists for callers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::context::subject_index::NameDigest;
use crate::ids::{Position, SubjectId, UnixMs};
use crate::limits::KEY_ELEMENT_BYTES;
use crate::revocation::roots::{Roots, RootsOwner};

/// The fields of a hash.
pub(super) type Hash = BTreeMap<Bytes, Bytes>;
pub(super) type List = VecDeque<Bytes>;
pub(super) type Set = BTreeSet<Bytes>;
/// The members of a sorted set, with their scores.
pub(super) type Sorted = BTreeMap<Bytes, f64>;

/// The value of a key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum KeyValue {
    /// A string.
    Text(Bytes),
    /// A hash.
    Hash(#[serde(with = "pairs")] BTreeMap<Bytes, Bytes>),
    /// A list.
    List(VecDeque<Bytes>),
    /// A set.
    Set(BTreeSet<Bytes>),
    /// A sorted set: members and their scores.
    Sorted(#[serde(with = "pairs")] BTreeMap<Bytes, f64>),
}

/// Maps are stored as lists of pairs.
mod pairs {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<K: Serialize, V: Serialize, S: Serializer>(
        map: &BTreeMap<K, V>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_seq(map)
    }

    pub(super) fn deserialize<'de, K, V, D>(from: D) -> Result<BTreeMap<K, V>, D::Error>
    where
        K: Deserialize<'de> + Ord,
        V: Deserialize<'de>,
        D: Deserializer<'de>,
    {
        Vec::<(K, V)>::deserialize(from).map(|pairs| pairs.into_iter().collect())
    }
}

/// The type of a key's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyType {
    /// A string.
    Text,
    /// A hash.
    Hash,
    /// A list.
    List,
    /// A set.
    Set,
    /// A sorted set.
    Sorted,
}

impl KeyType {
    /// Its name in Redis.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Text => "string",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::Sorted => "zset",
        }
    }
}

impl KeyValue {
    /// Its type.
    #[must_use]
    pub fn kind(&self) -> KeyType {
        match self {
            Self::Text(_) => KeyType::Text,
            Self::Hash(_) => KeyType::Hash,
            Self::List(_) => KeyType::List,
            Self::Set(_) => KeyType::Set,
            Self::Sorted(_) => KeyType::Sorted,
        }
    }

    /// Its size as limits count it. Each element counts with some more bytes than it has.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let all = |texts: &mut dyn Iterator<Item = &Bytes>| {
            texts.map(|text| text.len() + KEY_ELEMENT_BYTES).sum()
        };
        match self {
            Self::Text(text) => text.len(),
            Self::Hash(hash) => all(&mut hash.iter().flat_map(|(field, value)| [field, value])),
            Self::List(list) => all(&mut list.iter()),
            Self::Set(set) => all(&mut set.iter()),
            Self::Sorted(sorted) => all(&mut sorted.keys()) + sorted.len() * size_of::<f64>(),
        }
    }

    /// The number of its elements. A field of a hash and its value are two.
    pub(super) fn elements(&self) -> usize {
        match self {
            Self::Text(_) => 0,
            Self::Hash(hash) => 2 * hash.len(),
            Self::List(list) => list.len(),
            Self::Set(set) => set.len(),
            Self::Sorted(sorted) => sorted.len(),
        }
    }

    /// Whether it has no element. Redis has no such keys: they are deleted.
    pub(super) fn is_empty(&self) -> bool {
        !matches!(self, Self::Text(_)) && self.elements() == 0
    }
}

/// A type of value that commands can change.
pub(super) trait Typed: Default + Into<KeyValue> {
    fn of(value: &KeyValue) -> Option<&Self>;
    fn of_mut(value: &mut KeyValue) -> Option<&mut Self>;
}

macro_rules! typed {
    ($($variant:ident $type:ty),*) => {$(
        impl From<$type> for KeyValue {
            fn from(value: $type) -> Self {
                Self::$variant(value)
            }
        }

        impl Typed for $type {
            fn of(value: &KeyValue) -> Option<&Self> {
                if let KeyValue::$variant(value) = value { Some(value) } else { None }
            }

            fn of_mut(value: &mut KeyValue) -> Option<&mut Self> {
                if let KeyValue::$variant(value) = value { Some(value) } else { None }
            }
        }
    )*};
}
typed!(Text Bytes, Hash Hash, List List, Set Set, Sorted Sorted);

/// The row of a key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StoredKey {
    /// Its value.
    pub value: KeyValue,
    /// When it ends; `None`: never by itself.
    pub end: Option<KeyEnd>,
    /// Position of the last change.
    pub changed: Position,
    /// The subject to which it belongs.
    pub owner: Option<KeyOwner>,
    /// When the sweep visits it: the time in its entry of the expiry index.
    pub(crate) due: Option<UnixMs>,
}

/// The end of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEnd {
    /// The first instant at which it doesn't exist.
    pub at: UnixMs,
    /// Position of the command that set it, if that named a lifetime. 0: the client named the time
    /// by its own clock.
    pub set: Position,
}

/// The subject of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "KeyOwner")]
pub struct KeyOwner {
    /// The subject.
    pub subject: SubjectId,
    /// The position since which the key belongs to it. Cutoffs are compared with it.
    pub since: Position,
    /// Whether no later login uses the key's name.
    pub has_unique_name: bool,
}

impl KeyOwner {
    /// The name under which the index by subject lists the key.
    pub(crate) fn name(&self) -> NameDigest {
        NameDigest::of_subject(&self.subject)
    }

    /// What the key depends on.
    pub(crate) fn roots(&self) -> Roots<'_> {
        Roots {
            itself: RootsOwner::Record,
            subject: Some(&self.subject),
            client: None,
            device: None,
            session: None,
            family: None,
            grant: None,
            origin: self.since,
            created: self.since,
            authenticated_at: Some(self.since),
            cut_by_restore: false,
        }
    }
}

/// A key's row, and whether the key exists.
#[derive(Debug, Clone)]
pub struct FoundKey {
    pub(super) key: StoredKey,
    pub(super) state: KeyState,
}

/// Whether a key that has a row exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyState {
    Exists,
    /// It has ended, or its database was flushed.
    Over,
    /// Its subject is suspended.
    Suspended,
    /// Its subject was revoked at this time.
    Revoked(UnixMs),
}

impl FoundKey {
    /// The key, if it exists.
    #[must_use]
    pub fn key(&self) -> Option<&StoredKey> {
        (self.state == KeyState::Exists).then_some(&self.key)
    }
}
