//! Changes to a tenant's settings.

use std::time::Duration;

use jeton_wire::pb::admin_v1::TenantSettings;

use crate::builder::{millis, setters};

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
}

setters!(self: SettingsChange {
    /// Sets the default grace of families. Default 30 s, at most one hour.
    pub fn grace_default(grace: Duration) => self.0.grace_default_ms = Some(millis(grace).0);

    /// Sets the default for new families: whether a spent token can be replayed even after the
    /// grace period, as long as its successor is unused. Initially off. Nodes before release 0.4.0
    /// ignore this setting, so check the returned settings.
    pub fn grace_until_used(until_used: bool) => self.0.grace_until_used = Some(until_used);

    /// Sets the maximum absolute lifetime of a family. The default and the upper limit are 400
    /// days.
    pub fn family_lifetime_max(lifetime: Duration) =>
        self.0.family_lifetime_max_ms = Some(millis(lifetime).0);

    /// Sets the default idle lifetime of families. Default 30 days.
    pub fn idle_default(idle: Duration) => self.0.idle_default_ms = Some(millis(idle).0);

    /// Sets the longest lifetime of the tenant's access tokens. Default 24 h, at most 30 days.
    pub fn access_ttl_max(ttl: Duration) => self.0.access_ttl_max_ms = Some(millis(ttl).0);

    /// Sets the burst size of the rotation rate limit per family. Default 16, at least 1.
    pub fn rotation_burst(burst: u32) => self.0.rotation_burst = Some(burst);

    /// Sets the sustained rate limit, in rotations per family and second. Default 1; 0 means no
    /// limit.
    pub fn rotations_per_s(rotations: u32) => self.0.rotations_per_s = Some(rotations);

    /// Turns shadow mode on or off. In shadow mode, a reused token is refused and reported in an
    /// event, but its family is not revoked. Default off.
    pub fn shadow(shadow: bool) => self.0.shadow = Some(shadow);

    /// Sets a soft quota on the number of stored families. Above the quota, families are still
    /// created, but the response reports the excess. The default, 0, means no quota.
    pub fn families_max_soft(families: u64) => self.0.families_max_soft = Some(families);

    /// Sets how many generations of spent tokens a new family of opaque tokens remembers, in order
    /// to detect their reuse. The default is 4,096, and the range is 16 to 65,536.
    pub fn ancestors_max(generations: u32) => self.0.ancestors_max = Some(generations);
});
