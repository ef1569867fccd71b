//! Describes what is lost if an operator makes the cluster skip a command in the Raft log, in
//! particular whether the command would have revoked anything.

use super::{InvalidationKind, Operation};

impl Operation {
    /// Returns whether the operation may revoke, delete or consume something.
    #[must_use]
    pub fn may_revoke(&self) -> bool {
        // `InvalidationKind` ranks how an operation can take access away, and `Nothing` is the
        // lowest rank.
        self.invalidation_kind() > InvalidationKind::Nothing
    }

    /// Returns the target of a revocation as JSON, which may contain personal data. Returns `None`
    /// if the operation is not a revocation, or if it identifies its target by a secret, such as a
    /// token.
    #[must_use]
    pub fn revocation_target_json(&self) -> Option<String> {
        let json = match self {
            Self::RevokeWhere(command) => serde_json::to_string(command),
            Self::RevokeFamily(command) => serde_json::to_string(command),
            Self::RevokeGrant(command) => serde_json::to_string(command),
            Self::RevokeAccessToken(command) => serde_json::to_string(command),
            Self::RequireReauthentication(command) => serde_json::to_string(command),
            Self::EndSession(command) => serde_json::to_string(command),
            Self::Suspend(command) => serde_json::to_string(command),
            Self::EraseSubject(command) => {
                Ok(serde_json::json!({ "subject": command.subject }).to_string())
            }
            _ => return None,
        };
        json.ok()
    }
}
