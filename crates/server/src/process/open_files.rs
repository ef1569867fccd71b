//! How many files this process may have open, and how many of them client connections may use.
//!
//! Each connection is a file. Clients never get all of them: some are kept for the node's own
//! files, its peers, and health checks. In many shells and containers the process's limit has not
//! been raised, so it allows fewer connections than `connections_max`.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Kept for the log, base files, peers, calls to receivers, and connections beyond the limit.
const KEPT: usize = 384;

/// Raises the soft limit to the hard one. Returns how many files may be open.
pub(crate) fn raise() -> usize {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // If that isn't allowed, the old limit remains.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let now = getrlimit(Resource::Nofile).current;
    now.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX))
}

/// How many connections clients may use at once: `wanted`, or fewer if too few `files` may be open.
pub(crate) fn connections(wanted: usize, files: usize) -> usize {
    // With very few files, a quarter of them is better than none.
    wanted.min(files.saturating_sub(KEPT).max(files / 4)).max(1)
}

/// How many connections are kept beyond those, for probes and for callers that have yet to identify
/// themselves. As many again may be closing.
pub(crate) fn excess(files: usize) -> usize {
    (files / 16).clamp(4, 64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_never_get_all_files() {
        assert_eq!(connections(4_096, 1 << 20), 4_096);
        assert_eq!(connections(4_096, 1_024), 640);
        assert_eq!(connections(4_096, 256), 64);
        assert_eq!(connections(100, 1_024), 100);
        for files in [128, 256, 512, 1_024, 1 << 20] {
            assert!(connections(4_096, files) + 2 * excess(files) <= files - files / 4, "{files}");
        }
    }

    #[test]
    fn the_soft_limit_is_raised_to_the_hard_one() {
        let files = raise();
        let hard = getrlimit(Resource::Nofile).maximum;
        assert_eq!(hard.map_or(usize::MAX, |hard| hard as usize), files);
    }
}
