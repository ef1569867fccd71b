//! The age of a cluster. If two clusters exist at the same addresses, the younger cluster stops
//! accepting logins.
//!
//! The id of a newly formed cluster contains its creation time, so all members know that time, and
//! it never changes. The id's parts, with their sizes in bytes:
//!
//! ```text
//!  random 4 ‖ Unix milliseconds 8, big endian ‖ digest of the first members 4
//! ```
//!
//! Ids of release 0.2.0 and earlier have random bytes instead of the time. One in four million of
//! those ids is mistaken for an id with a timestamp.

use std::ops::Range;

use jeton_core::ids::{ClusterId, UnixMs};

const TIME_BYTES: Range<usize> = 4..12;
/// Upper bound of the timestamp in a cluster id (the year 2109). Larger values are random bytes.
const TIME_MS_MAX: u64 = 1 << 42;

/// Orders clusters by age, the oldest first. Clusters with the same creation time are ordered by
/// id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClusterAge {
    /// The creation time, or `None` if an older release formed the cluster.
    created_at: Option<UnixMs>,
    cluster: ClusterId,
}

impl ClusterAge {
    /// Determines a cluster's age. `position_base` is the offset from which the cluster counts its
    /// log positions: the time of its restore in Unix microseconds, or 0 if it was never restored.
    pub(crate) fn new(cluster: ClusterId, position_base: u64) -> Self {
        let created_at = match position_base {
            0 => formed_at(cluster),
            restored_at_micros => Some(UnixMs(restored_at_micros / 1_000)),
        };
        Self { created_at, cluster }
    }

    /// Returns when the cluster was formed, restored or recovered, if that is known.
    pub(crate) fn created_at(self) -> Option<UnixMs> {
        self.created_at
    }

    /// Whether this cluster was created after `other`. Returns false if this cluster's age is
    /// unknown, so that an upgrade from an older release never makes a cluster refuse logins.
    pub(crate) fn is_younger_than(self, other: Self) -> bool {
        self.created_at.is_some() && self > other
    }
}

/// Returns the time in a cluster's id, if it contains one.
pub(crate) fn formed_at(cluster: ClusterId) -> Option<UnixMs> {
    let timestamp_ms = cluster.0[TIME_BYTES].try_into().ok().map(u64::from_be_bytes);
    timestamp_ms.filter(|ms| *ms < TIME_MS_MAX).map(UnixMs)
}

/// Embeds the creation time in the id of a new cluster.
pub(crate) fn with_creation_time(mut cluster: ClusterId, now: UnixMs) -> ClusterId {
    cluster.0[TIME_BYTES].copy_from_slice(&now.0.min(TIME_MS_MAX - 1).to_be_bytes());
    cluster
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_are_ordered_by_creation_time() {
        let id = |byte| ClusterId([byte; 16]);
        let new_cluster_age =
            |byte, ms| ClusterAge::new(with_creation_time(id(byte), UnixMs(ms)), 0);
        let restored_cluster_age = |byte, ms: u64| ClusterAge::new(id(byte), ms * 1_000);
        let undated_cluster_age = |byte| ClusterAge::new(id(byte), 0);

        let by_age = [
            undated_cluster_age(9),
            new_cluster_age(8, 5),
            restored_cluster_age(6, 6),
            restored_cluster_age(7, 6),
            new_cluster_age(1, 7),
        ];
        for (index, age) in by_age.into_iter().enumerate() {
            for (other_index, other) in by_age.into_iter().enumerate() {
                assert_eq!(age.is_younger_than(other), index > other_index, "{age:?}, {other:?}");
            }
        }

        assert!(!undated_cluster_age(2).is_younger_than(undated_cluster_age(1)));
    }
}
