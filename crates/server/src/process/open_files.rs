//! Derives the connection limits from the process's file descriptor limit.
//!
//! Each connection needs a descriptor. Some descriptors are reserved for the node's files, its
//! peers and health checks. Many shells and containers have a default limit that allows fewer
//! connections than `connections_max`.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The number of file descriptors that regular client connections may not use. They are reserved
/// for the log, base files, peers, calls to receivers, and the few connections that are accepted
/// beyond the connection limit.
const RESERVED_DESCRIPTORS: usize = 384;

/// Raises the soft limit on open files to the hard limit, and returns the resulting limit.
pub(crate) fn raise_limit() -> usize {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // Ignore a failure: the old limit then remains, and is returned below.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let soft_limit = getrlimit(Resource::Nofile).current;
    soft_limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

/// Returns `wanted`, the configured connection limit, capped to fit `descriptor_limit`.
pub(crate) fn connections_max(wanted: usize, descriptor_limit: usize) -> usize {
    // Even if the file descriptor limit is very low, client connections may use a quarter of the
    // descriptors.
    let unreserved = descriptor_limit.saturating_sub(RESERVED_DESCRIPTORS);
    let available = unreserved.max(descriptor_limit / 4);
    wanted.min(available).max(1)
}

/// Returns how many connections the node accepts beyond its connection limit, for health checks and
/// unauthenticated callers. In addition, up to the same number of connections may still be closing.
pub(crate) fn excess_connections_max(descriptor_limit: usize) -> usize {
    (descriptor_limit / 16).clamp(4, 64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_leaves_descriptors_in_reserve() {
        assert_eq!(connections_max(4_096, 1 << 20), 4_096);
        assert_eq!(connections_max(4_096, 1_024), 640);
        assert_eq!(connections_max(4_096, 256), 64);
        assert_eq!(connections_max(100, 1_024), 100);

        // A quarter of the file descriptors must stay free, even counting the connections that are
        // accepted beyond the limit and those that are still closing.
        for descriptor_limit in [128, 256, 512, 1_024, 1 << 20] {
            assert!(
                connections_max(4_096, descriptor_limit)
                    + 2 * excess_connections_max(descriptor_limit)
                    <= descriptor_limit - descriptor_limit / 4,
                "{descriptor_limit}"
            );
        }
    }

    #[test]
    fn open_file_limit_is_raised_to_the_hard_limit() {
        let open_file_limit = raise_limit();
        let hard_limit = getrlimit(Resource::Nofile).maximum;
        assert_eq!(hard_limit.map_or(usize::MAX, |hard| hard as usize), open_file_limit);
    }
}
