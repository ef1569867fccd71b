//! What an operator must know about a command that is skipped: whether something stays valid that
//! its caller wanted to end.

use super::{Ending, Operation};

impl Operation {
    /// Whether a caller may have sent it to revoke, delete or use up something.
    #[must_use]
    pub fn may_revoke(&self) -> bool {
        self.ending() > Ending::Nothing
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
