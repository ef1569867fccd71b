//! How much memory this process may use.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

/// The amount of memory that is assumed if the system reports neither its size nor a limit.
const FALLBACK_MEMORY_BYTES: u64 = 2 << 30;

/// The threshold for low memory, 1.5 GiB. If the process may use less than this, the state gets
/// only a third of the memory, so that enough remains for requests and responses.
const LOW_MEMORY_BYTES: u64 = 1_536 << 20;

/// Returns the state's memory budget: half of what this process may use, or a third if memory is
/// low. The rest is for the log's cache, requests and responses, and the page cache.
pub fn state_budget() -> usize {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits =
        [physical_memory(), cgroup_limit(&groups, Path::new("/sys/fs/cgroup")), resource_limit()];
    let available_bytes = limits.into_iter().flatten().min().unwrap_or(FALLBACK_MEMORY_BYTES);
    let divisor = if available_bytes < LOW_MEMORY_BYTES { 3 } else { 2 };
    usize::try_from(available_bytes / divisor).unwrap_or(usize::MAX)
}

/// Returns the resident set size of this process.
pub fn resident_bytes() -> Option<usize> {
    let statm_text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let resident_pages: usize = statm_text.split(' ').nth(1)?.parse().ok()?;
    Some(resident_pages * rustix::param::page_size())
}

/// Estimates the usable memory as 40 % of the lower of `ulimit -d` and `ulimit -v`. These limits
/// also count memory that the allocator has reserved or freed, which can exceed the memory in use.
fn resource_limit() -> Option<u64> {
    let limits = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    limits.into_iter().flatten().min().map(|bytes| bytes / 5 * 2)
}

fn physical_memory() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the lowest memory limit of the process's cgroups and their ancestors. `groups` is the
/// content of `/proc/self/cgroup`, and `root` is where cgroups are mounted.
fn cgroup_limit(groups: &str, root: &Path) -> Option<u64> {
    groups.lines().filter_map(|line| hierarchy_limit(line, root)).min()
}

/// Returns the lowest memory limit of one cgroup and its ancestors. `line` names the cgroup, in the
/// form `hierarchy:controllers:/path`.
fn hierarchy_limit(line: &str, root: &Path) -> Option<u64> {
    let (_, group) = line.split_once(':')?;
    let (controllers, group_path) = group.split_once(":/")?;

    // cgroup v2 has one tree and lists no controllers. cgroup v1 has a separate tree for
    // memory.
    let (tree, file) = match controllers {
        "" => (root.to_owned(), "memory.max"),
        _ if controllers.split(',').any(|controller| controller == "memory") => {
            (root.join("memory"), "memory.limit_in_bytes")
        }
        _ => return None,
    };

    Path::new(group_path)
        .ancestors()
        .filter_map(|group| read_limit(&tree.join(group).join(file)))
        .min()
}

fn read_limit(file: &Path) -> Option<u64> {
    // The file contains `max` if there is no limit.
    std::fs::read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods)] // the files are the test's own
    fn memory_limit_is_the_lowest_of_the_cgroup_and_its_ancestors_in_v1_and_v2() {
        let root = tempfile::tempdir().expect("a directory");
        let write_limit_file = |file: &str, limit: &str| {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().expect("a folder"))
                .expect("the folder is created");
            std::fs::write(file, limit).expect("written");
        };

        write_limit_file("memory.max", "max\n");
        write_limit_file("a/memory.max", "1000\n");
        write_limit_file("a/b/memory.max", "2000\n");
        assert_eq!(cgroup_limit("0::/a/b\n", root.path()), Some(1_000));

        write_limit_file("memory/c/memory.limit_in_bytes", "900\n");
        let v1_and_v2_cgroups = "9:cpu,cpuacct:/a\n4:memory:/c/d\n0::/\n";
        assert_eq!(cgroup_limit(v1_and_v2_cgroups, root.path()), Some(900));
        assert_eq!(cgroup_limit("", root.path()), None);
    }

    #[test]
    fn state_budget_is_at_most_half_of_physical_memory() {
        let total = physical_memory().unwrap_or(FALLBACK_MEMORY_BYTES);
        let state = state_budget() as u64;
        assert!(state > 16 << 20 && state <= total / 2, "{state} of {total}");
    }
}
