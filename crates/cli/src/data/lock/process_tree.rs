//! Finds a process's descendants in `/proc`. Finds none on systems without `/proc`.

use std::collections::BTreeMap;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

/// Sends a signal to all descendants of `root_pid`, and returns their number.
pub fn signal_descendants(root_pid: u32, signal: Signal) -> usize {
    let pids = descendants(root_pid, &read_process_table());
    for pid in pids.iter().filter_map(|pid| Pid::from_raw(pid.cast_signed())) {
        // Errors are ignored, because the process may have just exited.
        let _ = kill_process(pid, signal);
    }
    pids.len()
}

/// Reaps this process's zombie children, except `awaited_child`, which the caller waits for.
pub fn reap_orphans(awaited_child: Option<u32>) {
    let current_pid = std::process::id();
    for (pid, process) in read_process_table() {
        if process.is_zombie && process.parent_pid == current_pid && Some(pid) != awaited_child {
            let _ = waitpid(Pid::from_raw(pid.cast_signed()), WaitOptions::NOHANG);
        }
    }
}

/// A process according to `/proc`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    parent_pid: u32,
    /// Whether the process has exited and is waiting to be reaped.
    is_zombie: bool,
}

fn read_process_table() -> BTreeMap<u32, Process> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return BTreeMap::new() };
    // Skip entries that are not processes, and processes that have just exited.
    let processes = entries.flatten().filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        Some((pid, parse_stat(&stat)?))
    });
    processes.collect()
}

/// Parses the state and the parent's pid, which are fields 3 and 4 of proc_pid_stat(5). Field 2 is
/// the program's name in parentheses and may contain any character, so parsing starts after the
/// last `)`.
fn parse_stat(stat: &str) -> Option<Process> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace();
    let state = fields.next()?;
    Some(Process {
        parent_pid: fields.next()?.parse().ok()?,
        // "Z" is a zombie, and "X" a dead process that is being removed.
        is_zombie: state == "Z" || state == "X",
    })
}

/// Returns the descendants of the process `root_pid`, with each parent before its children. Killing
/// them in this order keeps a parent from restarting a killed child.
fn descendants(root_pid: u32, processes: &BTreeMap<u32, Process>) -> Vec<u32> {
    let mut queue = vec![root_pid];
    let mut next_index = 0;
    while let Some(parent) = queue.get(next_index).copied() {
        let children =
            processes.iter().filter(|(_, info)| info.parent_pid == parent && !info.is_zombie);
        queue.extend(children.map(|(pid, _)| *pid));
        next_index += 1;
    }

    // Leave out `root_pid` itself.
    queue.split_off(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendant_processes_are_listed_with_parents_before_their_children() {
        let lines = [
            (2, "2 (sh) S 1 2 2 0"),
            (3, "3 (a) b) R 2 2 2 0"),
            (4, "4 (sleep) S 3 2 2 0"),
            (5, "5 (gone) Z 2 2 2 0"),
            (6, "6 (other) S 1 6 6 0"),
        ];
        let processes = BTreeMap::from(lines.map(|(pid, stat)| (pid, parse_stat(stat).unwrap())));

        assert_eq!(descendants(2, &processes), [3, 4]);
        assert_eq!(descendants(1, &processes), [2, 6, 3, 4]);
        assert!(descendants(4, &processes).is_empty());
        assert_eq!(parse_stat("nonsense"), None);
    }
}
