//! The entries of the revocation feed, which nodes store and watchers receive.

use serde::{Deserialize, Serialize};

use crate::command::{Except, Signal, Suspendable};
use crate::ids::{ClientId, DeviceId, FamilyId, Jti, Position, SessionId, SubjectId, UnixMs};
use crate::limits;
use crate::reply::{EventKind, RevocationCause};

/// An entry of the revocation feed: all changes that one command caused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedEntry {
    /// The command's position. Entries are sorted by position, without duplicates.
    pub position: Position,
    /// When the command was applied.
    pub at: UnixMs,
    /// The time by which every access token that this entry could affect will have expired.
    pub until: UnixMs,
    /// The changes, in order.
    pub changes: Vec<Change>,
}

/// One change in a [`FeedEntry`], such as a revocation, a suspension or a resumption.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Change {
    /// A family was revoked.
    FamilyRevoked {
        /// The family that was revoked.
        family: FamilyId,
        /// Why it is revoked.
        cause: RevocationCause,
    },
    /// A session was ended.
    SessionEnded {
        /// The session that was ended.
        session: SessionId,
    },
    /// All matching logins that began before the entry's position were revoked.
    Cutoff {
        /// The subject that logins must match; `None` matches any subject.
        subject: Option<SubjectId>,
        /// The client that logins must match; `None` matches any client.
        client: Option<ClientId>,
        /// The device that logins must match; `None` matches any device.
        device: Option<DeviceId>,
        /// The session that logins must match; `None` matches any session.
        session: Option<SessionId>,
        /// The families and sessions that the cutoff spares.
        except: Except,
    },
    /// A subject must authenticate again.
    Reauthentication {
        /// The subject concerned.
        subject: SubjectId,
    },
    /// An access token was revoked.
    AccessTokenRevoked {
        /// The token's `jti`.
        jti: Jti,
        /// The client that the token was issued to.
        client: ClientId,
    },
    /// A root was suspended.
    Suspended {
        /// The suspended root.
        what: Suspendable,
    },
    /// A root is no longer suspended.
    Resumed {
        /// The resumed root.
        what: Suspendable,
    },
    /// An event other than a revocation, such as a password change. Only Shared Signals receivers
    /// get it.
    Signal(Box<Signal>),
    /// The list of sessions and families that an earlier cutoff revoked. Only Shared Signals
    /// receivers get it.
    Ended(Box<Ended>),
    /// A marker that applies to the next change in the entry. The login that the next change
    /// revokes had already ended for another reason, and receivers were notified at that time.
    WasOver {
        /// Whether OAuth clients with back-channel logout were notified, too.
        clients_know: bool,
    },
}

impl FeedEntry {
    /// Returns whether the entry contains a revocation.
    #[inline]
    #[must_use]
    pub fn is_of_revocations(&self) -> bool {
        self.changes.iter().any(Change::is_revocation)
    }

    /// Returns when the entry can be removed.
    #[inline]
    #[doc(hidden)] // Not part of the client's API.
    pub fn ends_at(&self) -> UnixMs {
        retention_end(self.at, self.until)
    }
}

/// Returns when a feed entry can be removed. `at` is the entry's creation time, and `until` is the
/// time by which all affected access tokens have expired.
#[inline]
pub fn retention_end(at: UnixMs, until: UnixMs) -> UnixMs {
    until.max(at.plus(limits::FEED_RETENTION))
}

impl Change {
    /// Converts an event to a change. Returns `None` if the event has no matching change.
    #[doc(hidden)] // Not part of the client's API.
    pub fn from_event(family: Option<FamilyId>, kind: &EventKind) -> Option<Self> {
        Some(match kind {
            EventKind::FamilyRevoked { cause } => {
                Self::FamilyRevoked { family: family?, cause: *cause }
            }
            EventKind::SessionEnded { session, .. } => {
                Self::SessionEnded { session: session.clone() }
            }
            EventKind::Cutoff { subject, client, device, session, except } => Self::Cutoff {
                subject: subject.clone(),
                client: client.clone(),
                device: device.clone(),
                session: session.clone(),
                except: except.clone(),
            },
            EventKind::Reauthentication { subject } => {
                Self::Reauthentication { subject: subject.clone() }
            }
            EventKind::AccessTokenRevoked { jti, client, .. } => {
                Self::AccessTokenRevoked { jti: jti.clone(), client: client.clone() }
            }
            EventKind::Suspended { what } => Self::Suspended { what: what.clone() },
            EventKind::Resumed { what } => Self::Resumed { what: what.clone() },
            EventKind::Signal(signal) => Self::Signal(signal.clone()),
            _ => return None,
        })
    }

    /// Returns whether the change affects checks of access tokens. Watchers receive only such
    /// changes.
    #[inline]
    #[must_use]
    pub fn is_revocation(&self) -> bool {
        !matches!(self, Self::Signal(_) | Self::Ended(_) | Self::WasOver { .. })
    }

    /// Returns the subject that the change names, if any.
    #[must_use]
    pub fn subject(&self) -> Option<&SubjectId> {
        match self {
            Self::Cutoff { subject, .. } => subject.as_ref(),
            Self::Signal(signal) => signal.subject.as_ref(),
            Self::Ended(ended) => ended.subject.as_ref(),
            Self::Reauthentication { subject }
            | Self::Suspended { what: Suspendable::Subject(subject) }
            | Self::Resumed { what: Suspendable::Subject(subject) } => Some(subject),
            _ => None,
        }
    }

    /// Returns whether an event of this kind appears in the feed.
    #[inline]
    #[must_use]
    pub fn is_in(family: Option<FamilyId>, kind: &EventKind) -> bool {
        matches!(kind, EventKind::EndsReported) || Self::from_event(family, kind).is_some()
    }
}

/// The sessions and families that a cutoff ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// The revoked sessions: those of the cutoff's subject, or the single session that it targets.
    pub sessions: Vec<SessionId>,
    /// The revoked families. They are listed only if the cutoff had exceptions, because otherwise
    /// the cutoff's criteria are enough to identify them.
    pub families: Vec<FamilyId>,
    /// Whether the cutoff spared some families or sessions.
    pub but_for_some: bool,
    /// Whether the cutoff ended more logins than are listed here.
    pub more: bool,
    /// The subject of the cutoff, if the subject has more sessions than are listed here.
    pub subject: Option<SubjectId>,
}

/// The start of the revocation history that a view retains. The view cannot check access tokens
/// that are older.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Horizon {
    /// The earliest issue time (`iat`) of a token that the view can check.
    pub issued_at: UnixMs,
    /// The lowest position (`jpos`) that the view can check. Used for tokens without `iat`.
    pub position: Position,
}
