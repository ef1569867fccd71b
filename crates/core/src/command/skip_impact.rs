//! What an operator must know about a command that is skipped: whether something stays valid that
//! its caller wanted to end.

use super::Operation;

impl Operation {
    /// Whether a caller may have sent it to revoke, delete or use up something. An operation that
    /// is not listed here counts as one.
    #[must_use]
    pub fn may_revoke(&self) -> bool {
        !matches!(
            self,
            Self::CreateTenant(_)
                | Self::RotateTenantKey(_)
                | Self::Touch(_)
                | Self::CreateSession(_)
                | Self::TouchSession(_)
                | Self::Resume(_)
                | Self::Acquire(_)
                | Self::Renew(_)
                | Self::TrackAccessToken(_)
                // The nodes propose the following ones again by themselves.
                | Self::Sweep(_)
                | Self::SweepRevocation(_)
                | Self::ExpireLeases(_)
                | Self::DigestAt
                | Self::RaiseLevel(_)
                | Self::NameMember(_)
                | Self::NoteAudit(_)
                | Self::AcknowledgeEvents(_)
        )
    }

    /// What a revocation names, as JSON with personal data; `None` for other operations, and for
    /// those that name their target by a secret.
    #[must_use]
    pub fn revoked_in_json(&self) -> Option<String> {
        let json = match self {
            Self::RevokeWhere(it) => serde_json::to_string(it),
            Self::RevokeFamily(it) => serde_json::to_string(it),
            Self::RevokeGrant(it) => serde_json::to_string(it),
            Self::RevokeAccessToken(it) => serde_json::to_string(it),
            Self::RequireReauthentication(it) => serde_json::to_string(it),
            Self::EndSession(it) => serde_json::to_string(it),
            Self::Suspend(it) => serde_json::to_string(it),
            Self::EraseSubject(it) => Ok(serde_json::json!({ "subject": it.subject }).to_string()),
            _ => return None,
        };
        json.ok()
    }
}
