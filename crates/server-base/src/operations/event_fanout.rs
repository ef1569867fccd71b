//! Distributes the events of a node: to the log, to callers that wait for locks, to watchers of
//! revocations, and to the history of logins.

use std::sync::Arc;

use jeton_core::ids::{SubjectId, TenantId};
use jeton_core::reply::{Event, EventKind, LeaseNotice, LoginEvent};
use jeton_raft::EventSink;

use crate::audit::security_events::EventLog;
use crate::logins::history::History;
use crate::operations::lock_waiters::LockWaiters;
use crate::services::feed::Feeds;

/// Passes each event of the node to all that need it.
#[derive(Default)]
pub struct EventFanout {
    pub log: EventLog,
    pub lock_waiters: Arc<LockWaiters>,
    pub feeds: Arc<Feeds>,
    /// `None`: this node keeps none.
    pub history: Option<Arc<History>>,
}

impl EventSink for EventFanout {
    fn event(&self, event: Event) {
        self.feeds.touch(&event);
        self.log.write(&event);
        if let (true, Some(history)) = (event.erases, &self.history)
            && let EventKind::Cutoff { subject: Some(subject), .. } = &event.kind
        {
            history.erase(&event.tenant, subject, event.position);
        }
    }

    fn login(&self, tenant: &TenantId, subject: &SubjectId, event: LoginEvent) {
        if let Some(history) = &self.history {
            history.note(tenant, subject, event);
        }
    }

    fn visible(&self) {
        self.feeds.wake_touched();
    }

    fn lease(&self, notice: LeaseNotice) {
        self.lock_waiters.notice(notice);
    }

    fn jumped(&self) {
        self.feeds.wake_all();
        self.lock_waiters.look_at_all();
        if let Some(history) = &self.history {
            history.void();
        }
    }
}
