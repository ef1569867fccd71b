//! Reports of token theft, for servers that rotate refresh tokens and detect their reuse
//! themselves. The cluster logs, counts and lists such a theft like one that it has detected.

use jeton_types::command::{DeleteRecord, Origin, RevokeFamily};
use jeton_types::ids::{DeviceId, FamilyId, KeyDigest, RecordKind};

use crate::builder::Validator;
use crate::error::Error;
use crate::id::{IntoId, validate_id};

/// The device and address from which an already rotated refresh token was presented again. Pass it
/// to [`crate::Tenant::revoke_family_reused_from`] or [`crate::Tenant::delete_record_reused_from`].
#[derive(Debug, Clone, Default)]
pub struct ReuseOrigin {
    validator: Validator,
    origin: Origin,
}

impl ReuseOrigin {
    /// Creates an origin whose device and address are unknown.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the device that presented the token.
    #[must_use]
    pub fn device(mut self, device: impl IntoId<DeviceId>) -> Self {
        self.origin.device = self.validator.id("reused_from.device", device);
        self
    }

    /// Sets the IP address from which the token was presented; at most 64 bytes.
    #[must_use]
    pub fn ip(mut self, ip: &str) -> Self {
        self.origin.ip = Some(ip.into());
        self
    }

    /// Builds the command that deletes a record and reports the reuse from this origin.
    pub(crate) fn into_deletion(
        self,
        kind: impl IntoId<RecordKind>,
        key: KeyDigest,
    ) -> Result<DeleteRecord, Error> {
        self.validator.finish()?;
        let kind = validate_id("kind", kind)?;
        let reused_from = Some(Box::new(self.origin));
        Ok(DeleteRecord { kind, key, version: None, created: None, reused_from })
    }

    /// Builds the command that revokes a token family and reports the reuse from this origin.
    pub(crate) fn into_revocation(
        self,
        family: FamilyId,
        reason: Option<&str>,
    ) -> Result<RevokeFamily, Error> {
        self.validator.finish()?;
        let reused_from = Some(Box::new(self.origin));
        Ok(RevokeFamily { family, reason: reason.map(Into::into), reused_from })
    }
}
