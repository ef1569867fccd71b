//! Changes to a tenant's settings.

use std::time::Duration;

use jeton_wire::pb::admin_v1::TenantSettings;

use crate::builder::millis;

/// A change to a tenant's settings. Omitted settings get their default in a new tenant, and are
/// unchanged in an existing tenant.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SettingsChange(TenantSettings);

impl SettingsChange {
    /// Creates an empty change.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub(super) fn encode(&self) -> TenantSettings {
        self.0
    }

    /// Sets the default grace period of refresh token families: how long a spent (already rotated)
    /// token still returns its successor instead of counting as reuse. Default 30 s, at most one
    /// hour.
    #[must_use]
    pub fn grace_default(mut self, grace: Duration) -> Self {
        self.0.grace_default_ms = Some(millis(grace).0);
        self
    }

    /// Sets the default for new families: whether a spent token can be replayed even after the
    /// grace period, as long as its successor is unused. Initially off. Nodes before release 0.4.0
    /// ignore this setting, so check the returned settings.
    #[must_use]
    pub fn grace_until_used(mut self, until_used: bool) -> Self {
        self.0.grace_until_used = Some(until_used);
        self
    }

    /// Sets the maximum absolute lifetime of a family. The default and the upper limit are 400
    /// days.
    #[must_use]
    pub fn family_lifetime_max(mut self, lifetime: Duration) -> Self {
        self.0.family_lifetime_max_ms = Some(millis(lifetime).0);
        self
    }

    /// Sets the default idle lifetime, after which a family that wasn't rotated expires. Default 30
    /// days.
    #[must_use]
    pub fn idle_default(mut self, idle: Duration) -> Self {
        self.0.idle_default_ms = Some(millis(idle).0);
        self
    }

    /// Sets the longest lifetime of the tenant's access tokens. Default 24 h, at most 30 days.
    #[must_use]
    pub fn access_ttl_max(mut self, ttl: Duration) -> Self {
        self.0.access_ttl_max_ms = Some(millis(ttl).0);
        self
    }

    /// Sets the burst size of the rotation rate limit per family. Default 16, at least 1.
    #[must_use]
    pub fn rotation_burst(mut self, burst: u32) -> Self {
        self.0.rotation_burst = Some(burst);
        self
    }

    /// Sets the sustained rate limit, in rotations per family and second. Default 1; 0 means no
    /// limit.
    #[must_use]
    pub fn rotations_per_s(mut self, rotations: u32) -> Self {
        self.0.rotations_per_s = Some(rotations);
        self
    }

    /// Turns shadow mode on or off. In shadow mode, a reused token is refused and reported in an
    /// event, but its family is not revoked. Default off.
    #[must_use]
    pub fn shadow(mut self, shadow: bool) -> Self {
        self.0.shadow = Some(shadow);
        self
    }

    /// Sets a soft quota on the number of stored families. Above the quota, families are still
    /// created, but the response reports the excess. The default, 0, means no quota.
    #[must_use]
    pub fn families_max_soft(mut self, families: u64) -> Self {
        self.0.families_max_soft = Some(families);
        self
    }

    /// Sets how many generations of spent tokens a new family of opaque tokens remembers, in order
    /// to detect their reuse. The default is 4,096, and the range is 16 to 65,536.
    #[must_use]
    pub fn ancestors_max(mut self, generations: u32) -> Self {
        self.0.ancestors_max = Some(generations);
        self
    }
}
