//! The basic values: identifiers, positions, instants, durations.
//!
//! Each one is a newtype, so that a generation can't be passed as an index. Text identifiers are
//! shared (`Arc<str>`): a clone only increments a reference count.

pub mod ip;

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::text::hex;

/// Maximum length of a text identifier, in bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 256;

/// Why a text identifier was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IdError {
    /// Identifiers must not be empty.
    #[error("{what} is empty: give 1 to {TEXT_BYTES_MAX} bytes of UTF-8")]
    Empty {
        /// The kind of identifier, for example `subject`.
        what: &'static str,
    },
    /// The identifier is longer than [`crate::limits::ID_BYTES_MAX`].
    #[error("{what} has {len} bytes: the limit is {TEXT_BYTES_MAX}")]
    TooLong {
        /// The kind of identifier.
        what: &'static str,
        /// The actual length in bytes.
        len: usize,
    },
    /// Control characters are refused, because they make log lines and tables ambiguous.
    #[error(
        "{what} contains a control character at byte {at}: remove it, unless that makes two \
         different names equal"
    )]
    Control {
        /// The kind of identifier.
        what: &'static str,
        /// The byte offset of the control character within the identifier.
        at: usize,
    },
    /// A fixed-size identifier has the wrong length.
    #[error("{what} has {len} bytes: it must have exactly {want}")]
    WrongLength {
        /// The kind of identifier.
        what: &'static str,
        /// The actual length in bytes.
        len: usize,
        /// The required length in bytes.
        want: usize,
    },
}

macro_rules! debug_as_display {
    ($($name:ident),*) => {$(
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    )*};
}

/// Defines a validated string type for each `TypeName "name in error messages"` entry.
macro_rules! text_ids {
    ($($(#[$doc:meta])* $name:ident $what:literal)*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(Arc<str>);

        impl $name {
            #[doc = concat!("Checks and wraps a ", $what, ": 1 to 256 bytes of UTF-8 without")]
            /// control characters.
            ///
            /// # Errors
            /// Returns an [`IdError`] if the text is empty, is too long or contains a control
            /// character.
            #[inline]
            pub fn new(text: &str) -> Result<Self, IdError> {
                check_text($what, text)?;
                Ok(Self(Arc::from(text)))
            }

            /// Returns the identifier as a string.
            #[inline]
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl AsRef<str> for $name {
            #[inline]
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            /// Checks the text as [`Self::new`] does, so that input can't contain an invalid
            /// identifier.
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct IdVisitor;
                impl de::Visitor<'_> for IdVisitor {
                    type Value = $name;
                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str(concat!("a ", $what))
                    }
                    fn visit_str<E: de::Error>(self, text: &str) -> Result<$name, E> {
                        $name::new(text).map_err(E::custom)
                    }
                }
                deserializer.deserialize_str(IdVisitor)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        debug_as_display!($name);
    )*};
}

fn check_text(what: &'static str, text: &str) -> Result<(), IdError> {
    if text.is_empty() {
        return Err(IdError::Empty { what });
    }
    if text.len() > TEXT_BYTES_MAX {
        return Err(IdError::TooLong { what, len: text.len() });
    }

    // Fast path: printable ASCII contains no control characters.
    if text.bytes().all(|b| (b' '..=b'~').contains(&b)) {
        return Ok(());
    }

    match text.char_indices().find(|(_, c)| c.is_control()) {
        Some((at, _)) => Err(IdError::Control { what, at }),
        None => Ok(()),
    }
}

text_ids! {
    /// A tenant's name. Tenants are isolated from each other: the keys of their rows start with it.
    TenantId "tenant"
    /// The user (`sub`, OpenID Connect Core §2) that a family belongs to.
    SubjectId "subject"
    /// A stream of events to one receiver.
    StreamId "stream"
    /// The OAuth client (`client_id`, RFC 6749 §2.2).
    ClientId "client"
    /// The device that a family was issued to, named by the authorization server.
    DeviceId "device"
    /// A caller of this store: an authorization server, a resource server, an operator.
    IdentityName "identity"
    /// A single sign-on session at the authorization server (`sid`, OpenID Connect Front-Channel
    /// Logout §3).
    SessionId "session"
    /// The name of a grant, which groups records and families. The grant itself is not stored.
    GrantId "grant"
    /// The name of a lock. Callers that use the same name compete for the same lock.
    LockName "lock"
    /// The name of a caller that holds a lock or waits for it. Several callers may use the same
    /// name, because their leases still have different fences.
    HolderId "holder"
    /// An access token, by its `jti` claim (RFC 7519 §4.1.7).
    Jti "jti"
    /// A kind of records: authorization codes, pushed requests, clients, …
    RecordKind "record kind"
    /// The issuer (`iss`, RFC 7519 §4.1.1) of a single-use proof that `SeenOnce` checks.
    IssuerId "issuer"
}

/// Returns subject, client, device and session as strings, in the order of the bits in
/// [`crate::mask`].
#[inline]
pub fn cutoff_keys<'a>(
    subject: Option<&'a SubjectId>,
    client: Option<&'a ClientId>,
    device: Option<&'a DeviceId>,
    session: Option<&'a SessionId>,
) -> [Option<&'a str>; 4] {
    let subject = subject.map(SubjectId::as_str);
    let client = client.map(ClientId::as_str);
    [subject, client, device.map(DeviceId::as_str), session.map(SessionId::as_str)]
}

/// A serde visitor for exactly `N` bytes, raw or hexadecimal. It copies all bytes at once, whereas
/// a derived implementation would deserialize them one by one.
struct FixedBytesVisitor<const N: usize>;

impl<const N: usize> de::Visitor<'_> for FixedBytesVisitor<N> {
    type Value = [u8; N];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{N} bytes")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<[u8; N], E> {
        <[u8; N]>::try_from(bytes).map_err(|_| E::invalid_length(bytes.len(), &self))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<[u8; N], E> {
        hex::decode_array(text).ok_or_else(|| E::invalid_length(text.len(), &self))
    }
}

/// Defines a 16-byte id type for each `TypeName "name in error messages"` entry.
macro_rules! byte_ids {
    ($($(#[$doc:meta])* $name:ident $what:literal)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(pub [u8; 16]);

        impl $name {
            #[doc = concat!("Wraps a ", $what, " given as a byte string.")]
            ///
            /// # Errors
            /// Returns [`IdError::WrongLength`] unless the slice has exactly 16 bytes.
            #[inline]
            pub fn from_slice(bytes: &[u8]) -> Result<Self, IdError> {
                <[u8; 16]>::try_from(bytes).map(Self).map_err(|_| IdError::WrongLength {
                    what: $what,
                    len: bytes.len(),
                    want: 16,
                })
            }
        }

        impl Serialize for $name {
            /// Raw bytes; hexadecimal in human-readable formats.
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    return serializer.collect_str(self);
                }
                serializer.serialize_bytes(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    return deserializer.deserialize_str(FixedBytesVisitor::<16>).map(Self);
                }
                deserializer.deserialize_bytes(FixedBytesVisitor::<16>).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex::encode(&self.0))
            }
        }

        debug_as_display!($name);
    )*};
}

byte_ids! {
    /// A family of refresh tokens: 16 bytes chosen by the caller, never reused.
    FamilyId "family id"
    /// The idempotency key of a write: 16 random bytes that every retry repeats.
    RequestId "request id"
    /// The permanent id of a cluster. A restore creates a cluster with a new id.
    ClusterId "cluster id"
}

/// The digest of a record's key, or of a precondition's value. It is the first 16 bytes of a
/// SHA-256, or of an HMAC if the plain text could be guessed.
///
/// `Debug` hides the bytes, because the digest of an authorization code is enough to look up its
/// record.
#[derive(Clone, Copy, Eq, PartialOrd, Ord)]
pub struct KeyDigest(pub [u8; 16]);

/// The first 16 bytes of the SHA-256 of a token's secret. `Debug` hides the bytes, to keep them out
/// of logs.
#[derive(Clone, Copy, Eq)]
pub struct SecretDigest(pub [u8; 16]);

/// Message authentication code of a native token, made with its tenant's key. It can't be printed.
#[derive(Clone, Copy, Eq)]
pub struct Mac(pub [u8; 16]);

/// Implements constant-time equality, hashing, serde and a redacted `Debug` for 16-byte secrets.
macro_rules! secret_bytes {
    ($($name:ident),*) => {$(
        impl PartialEq for $name {
            /// Compares in constant time.
            #[inline]
            fn eq(&self, other: &Self) -> bool {
                let difference = u128::from_ne_bytes(self.0) ^ u128::from_ne_bytes(other.0);
                let folded = difference as u64 | (difference >> 64) as u64;
                subtle::ConstantTimeEq::ct_eq(&folded, &0).into()
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_bytes(FixedBytesVisitor::<16>).map(Self)
            }
        }

        impl std::hash::Hash for $name {
            fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
                self.0.hash(state);
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(concat!(stringify!($name), "(…)"))
            }
        }
    )*};
}
secret_bytes!(SecretDigest, Mac, KeyDigest);

/// The id of one of a tenant's MAC keys. Keys are only added, never removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Kid(pub u16);

/// Number of a token in its family: 0 for the first one. Each rotation adds one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Generation(pub u64);

impl Generation {
    /// Returns the next generation.
    #[inline]
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

macro_rules! display_as_number {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        debug_as_display!($name);
    )*};
}

display_as_number!(Position, Fence);

/// Implements serialization with a fixed size of eight bytes for counter types. With a
/// variable-length encoding, a family's row would grow as rotations increase its counters.
macro_rules! fixed_counter {
    ($($name:ident),*) => {$(
        impl Serialize for $name {
            /// Writes eight little-endian bytes. Human-readable formats get a string, because JSON
            /// numbers can't represent every `u64` exactly.
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    return serializer.collect_str(&self.0);
                }
                serializer.serialize_bytes(&self.0.to_le_bytes())
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    let text = String::deserialize(deserializer)?;
                    return text.parse().map(Self).map_err(de::Error::custom);
                }
                let bytes = deserializer.deserialize_bytes(FixedBytesVisitor::<8>)?;
                Ok(Self(u64::from_le_bytes(bytes)))
            }
        }
    )*};
}
fixed_counter!(Generation, Position, Fence);

/// Index of an entry in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogIndex(pub u64);

/// A log position: a number that orders all commands of the cluster. In JSON it is a string.
///
/// One Raft log entry holds a batch of commands, so a position combines the entry's index with the
/// command's offset in the batch: `(base + log index) × 2¹¹ + offset`. For example, with base 0,
/// the third command of entry 5 has position 5 × 2048 + 2.
///
/// `base` is 0 until a restore from a backup raises it, so that positions keep increasing.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Position(pub u64);

impl Position {
    /// The number of low bits that hold a command's offset in its log entry.
    pub const PLACE_BITS: u32 = 11;

    /// Returns the position of the command at `offset` in the log entry at `index`.
    #[inline]
    #[must_use]
    pub fn new(base: u64, index: LogIndex, offset: usize) -> Self {
        debug_assert!(offset < 1 << Self::PLACE_BITS);
        Self((base.saturating_add(index.0) << Self::PLACE_BITS) | offset as u64)
    }
}

/// The fencing token of a lock: the position of the command that granted the lock. Every later
/// holder gets a larger fence, even after a restore from a backup.
///
/// The protected resource must remember the largest fence that it has seen, and refuse requests
/// with a smaller fence.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Fence(pub u64);

impl From<Position> for Fence {
    #[inline]
    fn from(position: Position) -> Self {
        Self(position.0)
    }
}

/// An instant of wall time in Unix milliseconds.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize,
)]
pub struct UnixMs(pub u64);

/// An instant on a caller's clock, such as a token's `iat` or `exp`, in Unix milliseconds.
///
/// After the hosts' clocks were stepped, callers disagree with the cluster's clock for a while. So
/// this type can't be compared with [`UnixMs`]: `CallerClock` in `jeton-core` does that safely.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize,
)]
pub struct CallerMs(pub u64);

impl From<UnixMs> for CallerMs {
    /// Converts a time that a caller has read from its own clock.
    #[inline]
    fn from(time: UnixMs) -> Self {
        Self(time.0)
    }
}

impl CallerMs {
    /// Returns the same number as a [`UnixMs`], for a reply, an event or the index of expiries.
    #[inline]
    #[must_use]
    pub fn to_unix(self) -> UnixMs {
        UnixMs(self.0)
    }
}

/// A length of time in milliseconds.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize,
)]
pub struct DurationMs(pub u64);

impl DurationMs {
    /// Creates a duration from seconds.
    #[inline]
    #[must_use]
    pub const fn from_secs(secs: u64) -> Self {
        Self(secs * 1_000)
    }
}

/// Returns the whole milliseconds of a duration, saturating at `u64::MAX`.
#[inline]
#[must_use]
pub fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// An instant of lease time, the clock by which locks expire. It counts the milliseconds that have
/// passed on the leaders' monotonic clocks since the cluster was created. It never runs faster than
/// real time, and stops while there is no leader.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize,
)]
pub struct LeaseMs(pub u64);

/// Implements saturating arithmetic for instants in milliseconds.
macro_rules! instants {
    ($($name:ident),*) => {$(
        impl $name {
            /// Returns this instant plus `by`, saturating on overflow.
            #[inline]
            #[must_use]
            pub fn plus(self, by: DurationMs) -> Self {
                Self(self.0.saturating_add(by.0))
            }

            /// Returns the time since `earlier`, or zero if `earlier` is later.
            #[inline]
            #[must_use]
            pub fn since(self, earlier: Self) -> DurationMs {
                DurationMs(self.0.saturating_sub(earlier.0))
            }
        }
    )*};
}

instants!(UnixMs, CallerMs, LeaseMs);

impl UnixMs {
    /// Returns whether `now` is at least `span` after this instant.
    #[inline]
    #[must_use]
    pub fn passed(self, span: DurationMs, now: Self) -> bool {
        now >= self.plus(span)
    }

    /// Returns this instant minus `by`, saturating at the Unix epoch.
    #[inline]
    #[must_use]
    pub fn minus(self, by: DurationMs) -> Self {
        Self(self.0.saturating_sub(by.0))
    }
}

/// Returns the first `N` bytes of a slice. Panics if the slice is shorter.
pub fn first_bytes<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&bytes[..N]);
    out
}
