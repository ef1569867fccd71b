//! Classifies operations by whether they can take access away: revoke, remove, overwrite or use up
//! a login, a credential or a permission. The match is exhaustive, so a new operation doesn't
//! compile until it is classified. Other modules use these classes instead of keeping their own
//! lists of operations:
//!
//! | this class and stronger ones | consequence |
//! |---|---|
//! | [`Ending::Use`] | an operator who skips the command is warned |
//! | [`Ending::Removal`] | no success is reported while an older cluster is detected, too |
//! | [`Ending::Revocation`] | the command comes first in every queue, also on a full disk |
//!
//! If a command invalidates something that nodes check locally, its reply is delayed until no local
//! check can miss the change.

use super::{Operation, Part};
use crate::ids::RecordKind;

/// The way in which an operation can invalidate a login, a credential or a permission. The variants
/// are ordered from weakest to strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ending {
    /// The operation takes no access away: it only adds or restores something, or it is maintenance
    /// that the nodes repeat automatically.
    Nothing,
    /// The operation uses something up, such as a token or a code, or may revoke something as a
    /// side effect.
    Use,
    /// The operation replaces data or rules. An app may log a user out that way, but usually
    /// doesn't.
    Overwrite,
    /// The operation removes something, such as a record or an identity, and the caller relies on
    /// it being gone.
    Removal,
    /// The operation only revokes, and is cheap.
    Revocation,
}

/// Whether an operation can change the result of local checks, which nodes serve from their own
/// state without a quorum.
#[derive(Clone, Copy)]
pub enum LocalImpact<'a> {
    /// The operation never affects local checks.
    Never,
    /// The operation always affects local checks.
    Always,
    /// The operation affects local checks only if they cover this record kind.
    Records(&'a RecordKind),
    /// The effect depends on the outcome, so the operation's reply must be inspected. For example,
    /// a rotation revokes its family only if it detects reuse.
    ByReply,
}

impl Operation {
    /// Returns the way in which the operation can invalidate a login, a credential or a permission.
    #[must_use]
    pub fn ending(&self) -> Ending {
        self.classify().0
    }

    /// Returns whether the operation's class is [`Ending::Revocation`]. A transaction never has
    /// that class, so this method skips the cloning of parts that classifying a transaction needs.
    #[must_use]
    pub fn is_revocation(&self) -> bool {
        !matches!(self, Self::Transact(_)) && self.ending() == Ending::Revocation
    }

    /// Returns the operation's [`Ending`] class, and its effect on local checks.
    pub fn classify(&self) -> (Ending, LocalImpact<'_>) {
        use Ending::{Nothing, Overwrite, Removal, Revocation, Use};
        use LocalImpact::{Always, ByReply, Never, Records};

        match self {
            Self::RevokeFamily(_)
            | Self::RevokeToken(_)
            | Self::RevokeWhere(_)
            | Self::RevokeGrant(_)
            | Self::RevokeAccessToken(_)
            | Self::RequireReauthentication(_)
            | Self::EndSession(_)
            | Self::Suspend(_) => (Revocation, Always),
            Self::RunKeys(run) if run.only_deletes() => (Revocation, Never),

            Self::EraseSubject(_)
            | Self::DeleteTenant(_)
            | Self::MarkKeyCompromised(_)
            | Self::SetIdentity(_)
            | Self::SetOauthClient(_) => (Removal, Always),
            Self::SetStream(_) => (Removal, Never),
            Self::DeleteRecord(delete) => (Removal, Records(&delete.kind)),
            Self::DeleteRecords(delete) => (Removal, Records(&delete.kind)),

            // Reusing a name writes a cutoff that revokes the tokens of the deleted tenant.
            Self::CreateTenant(create) if create.reuse_name => (Overwrite, Always),
            Self::SetTenant(_)
            | Self::SetRecordKind(_)
            | Self::SetIssuer(_)
            | Self::SetLocalChecks(_) => (Overwrite, Always),
            Self::TouchSession(touch) => match (&touch.attributes, &touch.payload, &touch.proof) {
                (None, None, None) => (Nothing, Never),
                _ => (Overwrite, Always),
            },
            Self::PutRecord(put) => (Overwrite, Records(&put.kind)),
            Self::UpdateRecord(update) if update.has_changes() => {
                (Overwrite, Records(&update.kind))
            }
            Self::UpdateFamily(_) | Self::RunKeys(_) => (Overwrite, Never),

            Self::Rotate(_) | Self::CreateFamily(_) | Self::Consume(_) => (Use, ByReply),
            Self::LookUpRecord(_)
            | Self::SeenOnce(_)
            | Self::CollectExpired(_)
            | Self::Release(_)
            | Self::Publish(_)
            | Self::Withdraw(_)
            | Self::SendSignal(_) => (Use, Never),

            Self::Transact(transact) => {
                let strongest = transact.parts().map(Part::ending).max().unwrap_or(Nothing);
                let has_rotation = transact.parts().any(|part| matches!(part, Part::Rotate(_)));

                // A transaction takes the class of its strongest part, but at most `Removal`. A
                // deletion next to a rotation only removes the access token that the refresh
                // replaces, so it counts as `Overwrite`.
                let ceiling =
                    if has_rotation && strongest < Revocation { Overwrite } else { Removal };
                (strongest.min(ceiling), ByReply)
            }

            Self::CreateTenant(_)
            | Self::RotateTenantKey(_)
            | Self::CreateSession(_)
            | Self::Resume(_)
            | Self::TrackAccessToken(_)
            | Self::SetClockBack(_)
            | Self::Touch(_)
            | Self::UpdateRecord(_)
            | Self::Acquire(_)
            | Self::Renew(_)
            | Self::ExpireLeases(_)
            | Self::AcknowledgeEvents(_)
            | Self::Sweep(_)
            | Self::SweepRevocation(_)
            | Self::DigestAt
            | Self::RaiseLevel(_)
            | Self::NameMember(_)
            | Self::NoteAudit(_) => (Nothing, Never),
        }
    }
}

impl Part {
    fn ending(&self) -> Ending {
        Operation::from(self.clone()).ending()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::{RevokeFamily, TouchSession, Transact};
    use crate::ids::{FamilyId, SessionId};

    fn touch(payload: Option<Bytes>) -> Part {
        Part::from(TouchSession {
            session: SessionId::new("browser").unwrap(),
            version: Some(1),
            attributes: None,
            payload,
            client: None,
            proof: None,
        })
    }

    #[test]
    fn session_touch_counts_as_possibly_revoking_only_if_it_changes_data() {
        assert!(Operation::from(touch(Some(Bytes::new()))).may_revoke());
        assert!(!Operation::from(touch(None)).may_revoke());
    }

    #[test]
    fn transaction_with_a_revocation_is_classified_as_removal() {
        let ending = |otherwise| {
            let transact = Transact { compare: Vec::new(), then: vec![touch(None)], otherwise };
            Operation::Transact(Box::new(transact)).ending()
        };
        let revoke = RevokeFamily { family: FamilyId([1; 16]), reason: None };

        assert_eq!(ending(vec![Part::RevokeFamily(revoke)]), Ending::Removal);
        assert_eq!(ending(Vec::new()), Ending::Nothing);
    }
}
