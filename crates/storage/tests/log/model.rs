//! An in-memory model of the log, and steps to run against both the model and the real log.

use std::collections::BTreeMap;

use bytes::Bytes;
use jeton_storage::log::{LogError, RaftLog};
use proptest::prelude::*;

use super::{append, entry, read_all, wait};

/// One operation on the log. Its numbers are relative to the log's current entries instead of being
/// log indexes, so every operation is valid in any state.
#[derive(Debug, Clone)]
pub enum Step {
    /// Appends entries, given their count and their length in bytes.
    Append(u64, usize),
    Vote,
    Committed,
    /// Truncates up to this number of uncommitted entries.
    Truncate(u64),
    /// Purges the first entry of the log, and this number of further entries.
    Purge(u64),
}

pub fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1..8u64, 0..700usize).prop_map(|(count, len)| Step::Append(count, len)),
        2 => Just(Step::Vote),
        2 => Just(Step::Committed),
        1 => (0..12u64).prop_map(Step::Truncate),
        1 => (0..40u64).prop_map(Step::Purge),
    ]
}

/// The expected contents of a log. It excludes the committed index, because a crash may lose the
/// latest updates of that index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Model {
    entries: BTreeMap<u64, Bytes>,
    next_index: u64,
    purged: Option<(u64, Bytes)>,
    vote: Option<Bytes>,
}

/// The model of a log, and all states to which the log may validly recover after a crash.
#[derive(Debug, Default)]
pub struct History {
    current_model: Model,
    /// The states that the log may validly have after a crash: the state after the last
    /// acknowledged write, and the state after each later record. Empty if all writes were
    /// acknowledged.
    crash_states: Vec<Model>,
    committed: u64,
    step_count: u64,
}

impl History {
    /// Applies `step` to the model and the log. An error means that the log's disk has stopped.
    pub fn step(&mut self, log: &RaftLog, step: &Step) -> Result<(), LogError> {
        self.step_count += 1;
        if self.crash_states.is_empty() {
            self.crash_states.push(self.current_model.clone());
        }

        let outcome = match *step {
            Step::Append(count, len) => {
                let first = self.current_model.next_index;
                let new_entries: Vec<_> = (first..first + count)
                    .map(|index| entry(index, self.step_count, len))
                    .collect();
                for (index, entry) in (first..).zip(&new_entries) {
                    self.current_model.entries.insert(index, entry.clone());
                    self.current_model.next_index = index + 1;
                    self.crash_states.push(self.current_model.clone());
                }
                append(log, first, &new_entries)
            }
            Step::Vote => {
                let vote = Bytes::from(format!("vote {}", self.step_count));
                self.current_model.vote = Some(vote.clone());
                wait(|done| log.save_vote(vote, done))
            }
            Step::Committed => {
                self.committed = self.current_model.next_index;
                log.save_committed(Bytes::copy_from_slice(&self.committed.to_le_bytes()));
                return Ok(());
            }
            Step::Truncate(count) => {
                let from = self.current_model.next_index.saturating_sub(count).max(self.committed);
                self.current_model.entries.split_off(&from);
                self.current_model.next_index = from;
                wait(|done| log.truncate_from(from, done))
            }
            Step::Purge(count) => {
                let purge_index = self
                    .current_model
                    .entries
                    .keys()
                    .next()
                    .map_or(self.current_model.next_index, |first| first + count);
                let id = Bytes::from(format!("id {purge_index}"));
                self.current_model.entries =
                    self.current_model.entries.split_off(&(purge_index + 1));
                self.current_model.next_index = self.current_model.next_index.max(purge_index + 1);
                self.current_model.purged = Some((purge_index, id.clone()));
                self.committed = self.committed.max(purge_index + 1);
                wait(|done| log.purge(purge_index, id, done))
            }
        };

        // Once the log has acknowledged the step, only the current state is valid after a crash.
        self.crash_states.push(self.current_model.clone());
        outcome.inspect(|()| self.crash_states.clear())
    }

    /// Asserts that the recovered log is in one of the states that are valid after the crash, and
    /// sets the model to that state.
    pub fn check_recovered(&mut self, log: &RaftLog) {
        let recovered_model = observe(log);
        let current = [self.current_model.clone()];
        let possible_states =
            if self.crash_states.is_empty() { &current[..] } else { &self.crash_states };
        assert!(
            possible_states.contains(&recovered_model),
            "{recovered_model:#?}\nis none of\n{possible_states:#?}"
        );

        if let Some(committed) = log.state().committed {
            let committed = u64::from_le_bytes(committed[..].try_into().unwrap());
            assert!(committed <= self.committed);
            assert!(
                committed <= recovered_model.next_index,
                "committed before {committed}: {recovered_model:?}"
            );
        }

        self.committed = self.committed.min(recovered_model.next_index);
        self.current_model = recovered_model;
        self.crash_states.clear();
    }

    /// Asserts that the running log matches the model.
    pub fn check(&self, log: &RaftLog) {
        assert_eq!(observe(log), self.current_model);
    }
}

fn observe(log: &RaftLog) -> Model {
    let state = log.state();
    let entries = read_all(log);
    assert_eq!(state.first, entries.first().map(|(index, _)| *index));
    assert_eq!(state.last, entries.last().map(|(index, _)| *index));

    let after_purge = state.purged.as_ref().map_or(0, |(index, _)| index + 1);
    Model {
        next_index: state.last.map_or(after_purge, |last| last + 1),
        entries: entries.into_iter().collect(),
        purged: state.purged,
        vote: state.vote,
    }
}
