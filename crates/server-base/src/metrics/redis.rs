//! Commands of the Redis protocol. All names come from the program itself, so there are few.

use std::collections::BTreeMap;
use std::time::Duration;

use jeton_raft::Durations;
use parking_lot::Mutex;

use super::list;
use super::page::Page;

/// Counts and durations of Redis commands, by their name.
#[derive(Default)]
pub struct RedisCommands {
    answered: Mutex<BTreeMap<&'static str, u64>>,
    /// By command and library.
    refused: Mutex<BTreeMap<(&'static str, &'static str), u64>>,
    took: Durations,
}

impl RedisCommands {
    /// Counts a command that was answered.
    pub fn count(&self, command: &'static str, took: Duration) {
        *self.answered.lock().entry(command).or_default() += 1;
        self.took.add(took);
    }

    /// Counts a command that Jeton doesn't have.
    pub fn refuse(&self, command: &'static str, library: &'static str) {
        *self.refused.lock().entry((command, library)).or_default() += 1;
    }

    pub(super) fn show(&self, page: &mut Page) {
        page.by(&list::REDIS_COMMANDS, self.answered.lock().iter());
        page.begin(&list::REDIS_TIME);
        page.histogram(&list::REDIS_TIME, &[], &self.took);
        page.begin(&list::REDIS_REFUSED);
        for ((command, library), count) in &*self.refused.lock() {
            page.sample(&list::REDIS_REFUSED, &[command, library], count);
        }
    }
}
