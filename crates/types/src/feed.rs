//! The entries of the revocation feed, which nodes store and watchers receive.
//!
//! A *watcher* is a resource server that follows the feed to keep a local *view* of revocations. A
//! *family* is the chain of refresh tokens of one login. A *cutoff* revokes all earlier logins that
//! match its subject, client, device or session.

use serde::{Deserialize, Serialize};

use crate::command::{Except, Signal, Suspendable};
use crate::ids::{ClientId, DeviceId, FamilyId, Jti, Position, SessionId, SubjectId, UnixMs};
use crate::limits;
use crate::reply::{EventKind, RevocationCause};

/// An entry of the revocation feed: all changes that one command caused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedEntry {
    /// The command's log position. Entries are sorted by position, without duplicates.
    pub position: Position,
    /// When the command that caused this feed entry was applied.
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
        /// Why the family was revoked.
        cause: RevocationCause,
    },
    /// A session was ended.
    SessionEnded {
        /// The session that was ended.
        session: SessionId,
    },
    /// A cutoff has revoked all logins that match these fields and began before this feed entry's
    /// position.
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
    /// A subject, client, family or tenant was suspended.
    Suspended {
        /// The target of the suspension.
        what: Suspendable,
    },
    /// A subject, client, family or tenant is no longer suspended.
    Resumed {
        /// The target of the lifted suspension.
        what: Suspendable,
    },
    /// An event other than a revocation, such as a password change. The event is sent only to
    /// Shared Signals receivers, and not to watchers.
    Signal(Box<Signal>),
    /// Lists the sessions and families that a cutoff earlier in the feed has revoked. The list is
    /// sent only to Shared Signals receivers, and not to watchers.
    Ended(Box<Ended>),
    /// Annotates the next `Change` in the same feed entry. That change revokes a login which had
    /// already ended for another reason, so receivers have already been notified that the login
    /// ended.
    WasOver {
        /// Whether OAuth clients were also notified, by back-channel logout, when the login first
        /// ended.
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

    /// Returns the time at which this entry can be removed from the revocation feed.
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
    /// Converts a state machine event to the `Change` that the revocation feed reports for it.
    /// Returns `None` if no `Change` corresponds to the event.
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

    /// Returns whether this change can affect whether an access token is accepted. Watchers receive
    /// only the changes for which this is true.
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

    /// Returns whether a state machine event of this `kind` appears in the revocation feed.
    #[inline]
    #[must_use]
    pub fn is_in(family: Option<FamilyId>, kind: &EventKind) -> bool {
        // `EndsReported` converts to no `Change`: it announces a list of revoked logins that a
        // sweep has added to the feed itself.
        matches!(kind, EventKind::EndsReported) || Self::from_event(family, kind).is_some()
    }
}

/// The sessions and families that a cutoff ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// The sessions that the cutoff has revoked. They are either the sessions of the cutoff's
    /// subject, or the one session that the cutoff names.
    pub sessions: Vec<SessionId>,
    /// The families that the cutoff has revoked. The list is filled only if the cutoff spared some
    /// logins. Otherwise the cutoff's criteria are enough to identify the revoked families.
    pub families: Vec<FamilyId>,
    /// Whether the cutoff spared some families or sessions.
    pub but_for_some: bool,
    /// Whether the cutoff ended more logins than are listed here.
    pub more: bool,
    /// The subject that the cutoff names. Set only if that subject has more sessions than
    /// `sessions` lists.
    pub subject: Option<SubjectId>,
}

/// The start of the revocation history that a view retains. The view cannot check access tokens
/// that are older.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Horizon {
    /// The earliest issue time (`iat`) of a token that the view can check.
    pub issued_at: UnixMs,
    /// The view can check an access token without `iat` only if the token's position claim (`jpos`)
    /// is at least this position.
    pub position: Position,
}
