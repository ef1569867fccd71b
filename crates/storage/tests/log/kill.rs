//! Kills a process with SIGKILL while it writes to the log. Every write that the log acknowledged
//! as durable must survive.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use jeton_core::ids::ClusterId;
use jeton_storage::data_dir::{DataDir, ExpectedOwner};
use jeton_storage::disk::RealDisk;
use jeton_storage::log::{LogError, LogOptions, RaftLog};

use super::{entry, read_all};

const DIR_ENV_VAR: &str = "JETON_TEST_KILL_DIR";
const ROUND_ENV_VAR: &str = "JETON_TEST_KILL_ROUND";

fn open(dir: &Path) -> (DataDir, RaftLog) {
    let data_dir = DataDir::open(Arc::new(RealDisk), dir, ExpectedOwner::default()).unwrap();
    data_dir.stamp(ClusterId([1; 16]), 1).unwrap();
    let options =
        LogOptions { segment_bytes: 32 << 10, cache_bytes: 4096, ..LogOptions::default() };
    let (log, _) = RaftLog::open(Arc::new(RealDisk), &dir.join("log"), options).unwrap();
    (data_dir, log)
}

/// Writes to the log until the parent kills the process. Reports each acknowledged write to the
/// parent as a line on stdout.
#[test]
#[ignore = "not a test: the process that another test starts and kills"]
fn child_process() {
    let dir = std::env::var(DIR_ENV_VAR).unwrap();
    let round: u64 = std::env::var(ROUND_ENV_VAR).unwrap().parse().unwrap();
    let (_data, log) = open(&PathBuf::from(dir));

    let print_line = |line: String| {
        // One write per line, so that a kill can tear only the last line.
        std::io::stdout().write_all(line.as_bytes()).unwrap();
    };

    let pending_write_count = Arc::new(AtomicU64::new(0));
    let on_durable = |line: String| {
        let pending_write_count = Arc::clone(&pending_write_count);
        pending_write_count.fetch_add(1, Ordering::SeqCst);
        Box::new(move |outcome: Result<(), LogError>| {
            outcome.unwrap();
            std::io::stdout().write_all(line.as_bytes()).unwrap();
            pending_write_count.fetch_sub(1, Ordering::SeqCst);
        })
    };

    let state = log.state();
    let mut next_index =
        state.last.or(state.purged.map(|(index, _)| index)).map_or(0, |last| last + 1);
    for step in 0u64.. {
        // Steps 11 and 31 of every 37 remove log entries. Report a removal to the parent before it
        // runs, because the process may be killed before the removal's callback. First wait until
        // all earlier writes have been reported, so that the parent sees the events in order.
        let removes_entries = matches!(step % 37, 11 | 31);
        while pending_write_count.load(Ordering::SeqCst) > if removes_entries { 0 } else { 20 } {
            std::thread::yield_now();
        }

        // A number that is unique to this write, and that grows across rounds.
        let version = round << 32 | step;
        match step % 37 {
            5 => log.save_vote(
                Bytes::from(version.to_string()),
                on_durable(format!("\nvote {version}\n")),
            ),
            11 => {
                let from =
                    next_index.saturating_sub(3).max(log.state().first.unwrap_or(next_index));
                print_line(format!("\ncut {from}\n"));
                log.truncate_from(from, on_durable(String::new()));
                next_index = from;
            }
            31 if next_index > 100 => {
                print_line(format!("\npurge {}\n", next_index - 100));
                log.purge(next_index - 100, Bytes::from("id"), on_durable(String::new()));
            }
            cycle_step => {
                let count = cycle_step % 5 + 1;
                let entries =
                    (next_index..next_index + count).map(|index| entry(index, version, 150));
                let line = format!("\nentries {next_index} {count} {version}\n");
                log.append(next_index, entries.collect(), on_durable(line));
                next_index += count;
            }
        }
    }
}

/// The writes that the log has reported to the child as durable.
#[derive(Default)]
struct AcknowledgedWrites {
    /// The version of the entry at each log index.
    entries: BTreeMap<u64, u64>,
    vote: u64,
}

impl AcknowledgedWrites {
    /// Applies one line of the child's output. Returns whether the line was a valid report.
    fn record_line(&mut self, line: &str) -> bool {
        let words: Vec<_> = line.split(' ').collect();
        let numbers: Option<Vec<u64>> =
            words.iter().skip(1).map(|word| word.parse().ok()).collect();

        match (words.first(), numbers.as_deref()) {
            (Some(&"entries"), Some(&[first, count, version])) => {
                self.entries.extend((first..first + count).map(|index| (index, version)));
            }
            (Some(&"vote"), Some(&[version])) => self.vote = version,
            (Some(&"cut"), Some(&[from])) => drop(self.entries.split_off(&from)),
            (Some(&"purge"), Some(&[upto])) => {
                self.entries = self.entries.split_off(&(upto + 1));
            }
            _ => return false,
        }
        true
    }
}

#[test]
fn kill_9_loses_nothing_that_was_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let mut acknowledged_writes = AcknowledgedWrites::default();
    let mut total = 0;

    for round in 1..=12u64 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "log::kill::child_process", "--ignored", "--nocapture"])
            .env(DIR_ENV_VAR, dir.path())
            .env(ROUND_ENV_VAR, round.to_string())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();

        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut received_count = 0;
        // Kill the child after a different number of reports in each round. The exact moment
        // depends on the scheduler.
        while received_count < 17 * round * round % 401 + round {
            let line = lines.next().expect("the child writes until it is killed").unwrap();
            received_count += u64::from(acknowledged_writes.record_line(&line));
        }
        child.kill().unwrap();
        child.wait().unwrap();

        // Read the reports that are still in the pipe.
        for line in lines {
            received_count += u64::from(acknowledged_writes.record_line(&line.unwrap()));
        }
        total += received_count;

        let (_data, log) = open(dir.path());
        let recovered_entries: BTreeMap<_, _> = read_all(&log).into_iter().collect();
        for (index, version) in &acknowledged_writes.entries {
            assert_eq!(
                recovered_entries.get(index),
                Some(&entry(*index, *version, 150)),
                "round {round}"
            );
        }

        let vote = log.state().vote.map(|vote| String::from_utf8(vote.to_vec()).unwrap());
        let vote: u64 = vote.map_or(0, |vote| vote.parse().unwrap());
        assert!(
            vote >= acknowledged_writes.vote,
            "round {round}: vote {vote}, not {}",
            acknowledged_writes.vote
        );
    }

    assert!(total > 1000, "only {total} acknowledgements");
}
