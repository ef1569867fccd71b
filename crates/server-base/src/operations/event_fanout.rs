//! Distributes the events of a node: to the log, to callers that wait for locks, to watchers of
//! revocations, to subscribers, and to the history of logins.

use std::sync::{Arc, OnceLock};

use jeton_core::ids::{SubjectId, TenantId};
use jeton_core::reply::{Event, EventKind, KeyNotice, LeaseNotice, LoginEvent};
use jeton_raft::EventSink;

use crate::audit::security_events::EventLog;
use crate::logins::history::History;
use crate::operations::lock_waiters::LockWaiters;
use crate::services::feed::Feeds;

/// Forwards each of the node's events to all consumers.
#[derive(Default)]
pub struct EventFanout {
    pub log: EventLog,
    pub lock_waiters: Arc<LockWaiters>,
    pub feeds: Arc<Feeds>,
    /// The history of logins, if it is enabled.
    pub history: Option<Arc<History>>,
    /// Notifies the Redis clients that have subscribed to key events. Set once the port is open.
    pub subscribers: OnceLock<Arc<dyn EventSink>>,
}

impl EventSink for EventFanout {
    fn event(&self, event: Event) {
        self.feeds.mark_tenant_changed(&event);
        self.log.write(&event);

        // The erasure of a subject's personal data arrives as a cutoff event with `erases` set.
        if event.erases
            && let Some(history) = &self.history
            && let EventKind::Cutoff { subject: Some(subject), .. } = &event.kind
        {
            history.erase(&event.tenant, subject, event.position);
        }
    }

    fn login(&self, tenant: &TenantId, subject: &SubjectId, event: LoginEvent) {
        if let Some(history) = &self.history {
            history.record(tenant, subject, event);
        }
    }

    /// Called once readers can see the effects of the applied commands.
    fn visible(&self) {
        self.feeds.wake_touched();
    }

    /// Passes on a notice that a lock has changed, or that a queued request for it was decided.
    fn lease(&self, notice: LeaseNotice) {
        self.lock_waiters.handle_notice(notice);
    }

    fn key_notice(&self, tenant: &TenantId, db: u8, notice: KeyNotice) {
        if let Some(subscribers) = self.subscribers.get() {
            subscribers.key_notice(tenant, db, notice);
        }
    }

    fn snapshot_installed(&self) {
        if let Some(subscribers) = self.subscribers.get() {
            subscribers.snapshot_installed();
        }
        self.feeds.wake_all();
        self.lock_waiters.recheck_all();
        if let Some(history) = &self.history {
            // The commands that the snapshot replaces may have included erasures.
            history.invalidate();
        }
    }
}
