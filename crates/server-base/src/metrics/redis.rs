//! Metrics of the Redis protocol. Labels are static names or tenants, so their cardinality is low.

use std::collections::BTreeMap;
use std::time::Duration;

use jeton_core::ids::TenantId;
use jeton_core::reply::KeysRan;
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
    pub(super) took: Durations,
    /// Values whose user could not be read, and late saves.
    sessions: Mutex<BTreeMap<TenantId, (u64, u64)>>,
}

impl RedisCommands {
    /// Counts a command that was answered.
    pub fn count(&self, command: &'static str, took: Duration) {
        *self.answered.lock().entry(command).or_default() += 1;
        self.took.add(took);
    }

    /// Number of all commands that were answered.
    pub fn total(&self) -> u64 {
        self.answered.lock().values().sum()
    }

    /// Counts an unsupported command.
    pub fn refuse(&self, command: &'static str, library: &'static str) {
        *self.refused.lock().entry((command, library)).or_default() += 1;
    }

    /// Adds a command's unreadable sessions and late saves to its tenant's counts.
    pub fn count_sessions(&self, tenant: &TenantId, ran: &KeysRan) {
        if ran.unreadable > 0 || ran.late > 0 {
            let mut sessions = self.sessions.lock();
            let (unreadable, late) = sessions.entry(tenant.clone()).or_default();
            *unreadable += u64::from(ran.unreadable);
            *late += u64::from(ran.late);
        }
    }

    pub(super) fn show(&self, page: &mut Page) {
        page.by(&list::REDIS_COMMANDS, self.answered.lock().iter());
        page.begin(&list::REDIS_TIME);
        page.histogram(&list::REDIS_TIME, &[], &self.took);
        page.begin(&list::REDIS_REFUSED);
        for ((command, library), count) in &*self.refused.lock() {
            page.sample(&list::REDIS_REFUSED, &[command, library], count);
        }
        let sessions = self.sessions.lock();
        page.by(&list::REDIS_UNREADABLE, sessions.iter().map(|(id, it)| (id.as_str(), it.0)));
        page.by(&list::REDIS_LATE, sessions.iter().map(|(id, it)| (id.as_str(), it.1)));
    }
}
