//! How long a spent token can still be exchanged for its successor.
//!
//! A refresh spends the presented token. If the response is lost, the client presents that token
//! again. Within the *grace window* this counts as a retry, and afterwards as reuse.

use serde::{Deserialize, Serialize};

use super::TenantSettings;
use crate::ids::DurationMs;

/// The duration of the grace window if a caller sets `until_used` without a duration. It is not
/// zero, because concurrent refreshes may still arrive just after the successor's first use.
const UNTIL_USED_DEFAULT_TIME: DurationMs = DurationMs::from_secs(30);

/// Grace durations are clamped to this value, so that they never overlap [`UNTIL_USED_BIT`]. Every
/// valid duration is far smaller.
const GRACE_MS_MAX: u64 = u64::MAX >> 1;

/// A grace window: a duration from the rotation, optionally extended until the successor is first
/// used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub struct Grace {
    time: DurationMs,
    until_used: bool,
}

impl Grace {
    /// Creates a grace window from a request's fields. Returns `None` if neither field is set.
    #[must_use]
    pub fn from_fields(time: Option<DurationMs>, until_used: bool) -> Option<Self> {
        if until_used {
            Some(Self::until_used(time.unwrap_or(UNTIL_USED_DEFAULT_TIME)))
        } else {
            time.map(Self::from)
        }
    }

    /// Returns the tenant's default grace window.
    #[inline]
    pub fn tenant_default(settings: &TenantSettings) -> Self {
        Self { until_used: settings.grace_until_used, ..Self::from(settings.grace_default) }
    }

    /// Creates a window that lasts for `time`, and then until the successor is first used.
    #[inline]
    #[must_use]
    pub fn until_used(time: DurationMs) -> Self {
        Self { until_used: true, ..Self::from(time) }
    }

    /// Returns the window's duration, counted from the rotation.
    #[inline]
    #[must_use]
    pub fn time(self) -> DurationMs {
        self.time
    }

    /// Returns whether the window lasts until the successor is first used.
    #[inline]
    #[must_use]
    pub fn is_until_used(self) -> bool {
        self.until_used
    }
}

impl From<DurationMs> for Grace {
    #[inline]
    fn from(time: DurationMs) -> Self {
        Self { time: DurationMs(time.0.min(GRACE_MS_MAX)), until_used: false }
    }
}

/// A [`Grace`] is stored as one `u64`. This bit holds `until_used`, and the lower 63 bits hold the
/// duration in milliseconds.
const UNTIL_USED_BIT: u64 = 1 << 63;

impl From<Grace> for u64 {
    #[inline]
    fn from(grace: Grace) -> Self {
        grace.time().0 | if grace.is_until_used() { UNTIL_USED_BIT } else { 0 }
    }
}

impl From<u64> for Grace {
    #[inline]
    fn from(number: u64) -> Self {
        let time = DurationMs(number & !UNTIL_USED_BIT);
        if number & UNTIL_USED_BIT == 0 { time.into() } else { Self::until_used(time) }
    }
}
