//! Describes the impact of skipping a command, so that an operator can see whether a revocation was
//! lost.

use super::{Ending, Operation};

impl Operation {
    /// Returns whether the operation may revoke, delete or consume something.
    #[must_use]
    pub fn may_revoke(&self) -> bool {
        self.ending() > Ending::Nothing
    }

    /// Returns the target of a revocation as JSON, including personal data. Returns `None` for
    /// other operations, and for targets that a secret identifies.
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
