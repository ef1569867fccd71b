//! The audit log, which records who did what. It consists of JSON lines in dedicated files. A chain
//! of MACs makes it possible to detect lines that were changed or removed.
//!
//! Events come from operators' calls, from refusals by access control, and from admitted actions.
//! The module `line` formats each event, and the thread in `writer` passes the lines to `files`,
//! which adds a sequence number and a MAC. Once a second, the node stores the last line's sequence
//! number and MAC in the cluster, so that a truncated log can be detected.
//!
//! The log always records operators' calls, whatever their outcome; calls that fail authentication
//! or lack a permission; and operations that revoke or suspend logins. Rotations and token checks
//! are only counted in metrics.
//!
//! No line contains a token, a digest or a key, because requests are logged without their `bytes`
//! fields.

pub mod files;
mod line;
mod operator_calls;
mod quota;
mod request_json;
pub mod sealed;
pub mod security_events;
mod writer;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jeton_core::audit::{NoteAudit, chain};
use jeton_core::command::{Command, KeyMaterial, Operation};
use jeton_raft::{Alarm, Clock, Node, ProblemKind};
use jeton_storage::data_dir::files::AUDIT;
use jeton_storage::disk::{Disk, RealDisk};
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tonic::Code;
use tracing::{debug, error};

use self::files::AuditFiles;
pub use self::files::{AuditFileSettings, files};
pub use self::line::{AuditEvent, AuditOutcome};
pub(crate) use self::operator_calls::{failure_outcome, is_audited, is_refusal};
use self::quota::LineQuota;
pub use self::request_json::{message_to_json, operation_to_json};
use self::writer::{AuditWriter, Job, WriterEvent};
use crate::metrics::AuditCounters;
use crate::traces::context::Trace;

/// The interval at which the node stores the sequence number and MAC of its last audit line in the
/// cluster.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The audit log of this node, which may be off.
pub struct AuditLog {
    writer: Option<AuditWriter>,
    clock: Arc<dyn Clock>,
    /// Whether audited calls are refused while the log can't be written.
    is_required: bool,
    node_id: OnceLock<u64>,
    refusal_quota: Mutex<LineQuota>,
    logout_quota: Mutex<LineQuota>,
}

/// Returns the failure for audited calls while the log can't be written.
fn unwritable_failure() -> Failure {
    let message = "the audit log can't be written, and audit_log_required is true: check the disk, \
                 and the node's own log";
    Failure::new(Code::Unavailable, reason::STORAGE_FAILED, message).not_executed()
}

/// Formats a line about the audit log itself.
fn format_writer_event(writer_event: WriterEvent, clock: &dyn Clock) -> String {
    let no_actor = Actor::default();
    let event = match writer_event {
        WriterEvent::Gap(count) => {
            let message = "this many lines before this one could not be written";
            let outcome = AuditOutcome::Failure { reason: "LINES_LOST", message };
            AuditEvent { count, ..AuditEvent::new(&no_actor, "AuditLogResumed", outcome) }
        }
        WriterEvent::Removed(count) => {
            // Lines are numbered from 1, so the last removed sequence number is also a count.
            AuditEvent {
                count,
                ..AuditEvent::new(&no_actor, "RemoveAuditLines", AuditOutcome::Success)
            }
        }
    };
    line::format_line(&event, clock.wall(), None)
}

/// A caller in the audit log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Actor {
    /// The caller's identity, or `None` if it is unknown or access control is off.
    pub name: Option<Arc<str>>,
    /// The caller's address.
    pub from: Option<SocketAddr>,
    /// The trace that the call belongs to.
    pub trace: Option<Trace>,
}

impl AuditLog {
    /// Creates a disabled audit log.
    pub fn disabled(clock: Arc<dyn Clock>) -> Arc<Self> {
        let is_required = false;
        Self::new(None, clock, is_required)
    }

    /// Opens the audit log at `file`, and starts its writer thread. The log's MAC key is stored in
    /// `data_dir`.
    pub fn open(
        file: &Path,
        data_disk: &dyn Disk,
        data_dir: &Path,
        settings: AuditFileSettings,
        is_required: bool,
        counters: Arc<AuditCounters>,
        clock: Arc<dyn Clock>,
    ) -> std::io::Result<Arc<Self>> {
        let key_path = data_dir.join(AUDIT);
        let log = AuditFiles::open(Arc::new(RealDisk), file, data_disk, &key_path, settings)?;

        let writer_clock = Arc::clone(&clock);
        let format_event = move |event| format_writer_event(event, writer_clock.as_ref());

        let audit =
            Self::new(Some(AuditWriter::start(log, counters, format_event)?), clock, is_required);

        // Log the node's start. This first write also reveals at once if the log is not writable.
        audit.record(&AuditEvent::new(&Actor::default(), "StartNode", AuditOutcome::Success));
        Ok(audit)
    }

    fn new(writer: Option<AuditWriter>, clock: Arc<dyn Clock>, is_required: bool) -> Arc<Self> {
        let node_id = OnceLock::new();
        let refusal_quota = Mutex::default();
        let logout_quota = Mutex::default();
        Arc::new(Self { writer, clock, is_required, node_id, refusal_quota, logout_quota })
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.writer.is_some()
    }

    /// Returns the log's path, if the log is enabled.
    pub fn file(&self) -> Option<&Path> {
        self.writer.as_ref().map(|writer| &*writer.file)
    }

    /// Returns the log's MAC key, if the log is enabled.
    pub fn key(&self) -> Option<KeyMaterial> {
        self.writer.as_ref().map(AuditWriter::key)
    }

    /// Returns a problem while the node refuses calls because it can't write the log.
    #[must_use]
    pub fn alarm(&self) -> Option<Alarm> {
        if !self.is_required || !self.writer.as_ref()?.has_failed() {
            return None;
        }
        let description = "it can't write its audit log, so it refuses logouts".to_owned();
        Some(Alarm::new(ProblemKind::AuditFails, description))
    }

    /// Fails if the log is required but currently can't be written.
    pub(crate) fn check_writable(&self) -> Result<(), Failure> {
        let is_failing =
            self.is_required && self.writer.as_ref().is_some_and(AuditWriter::is_failing);
        if is_failing { Err(unwritable_failure()) } else { Ok(()) }
    }

    /// Writes an audit line, and returns whether the line has reached the disk.
    ///
    /// Until the node belongs to a cluster, lines are only buffered in memory, and this function
    /// returns `true` at once. If it waited, the call that forms the cluster would deadlock on its
    /// own audit line.
    async fn write(&self, event: &AuditEvent<'_>) -> bool {
        match &self.writer {
            Some(writer) if self.node_id.get().is_some() => {
                writer.write(self.format_line(event)).await
            }
            _ => {
                self.record(event);
                true
            }
        }
    }

    /// Queues a line without waiting for it.
    pub fn record(&self, event: &AuditEvent<'_>) {
        if let Some(writer) = &self.writer {
            writer.send(Job::Line(self.format_line(event), None));
        }
    }

    /// Queues a line for a single logout. Beyond the quota, identical events are aggregated.
    pub(crate) fn record_logout(&self, event: &AuditEvent<'_>) {
        if self.logout_quota.lock().try_acquire(event) {
            self.record(event);
        }
    }

    /// Logs that a caller was refused for lack of authentication or permission.
    pub(crate) fn record_refusal(&self, event: &AuditEvent<'_>) {
        if self.refusal_quota.lock().try_acquire(event) {
            self.record(event);
        }
    }

    fn format_line(&self, event: &AuditEvent<'_>) -> String {
        line::format_line(event, self.clock.wall(), self.node_id.get().copied())
    }

    /// Queues the aggregated lines for events beyond the quotas, and resets the quotas.
    fn flush_aggregated(&self) {
        for quota in [&self.refusal_quota, &self.logout_quota] {
            let previous_quota = std::mem::take(&mut *quota.lock());
            previous_quota.for_each_aggregate(|event| self.record(event));
        }
    }

    /// Stores the sequence number and MAC of the log's last line in the cluster once a second, for
    /// as long as the node runs.
    pub async fn run_reporter(self: Arc<Self>, node: Node) {
        // Setting the node id can't fail, because no other code sets it.
        let _ = self.node_id.set(node.id());

        let Some(writer) = &self.writer else { return };

        // Start the writer, and pass it the last line that the cluster has recorded for this log.
        let cluster_head = match node.view(|rows, _| chain(rows, writer.chain())) {
            Ok(head) => head.map(|head| (head.sequence, head.code)),
            Err(error) => {
                error!(%error, "the state can't be read");
                None
            }
        };
        writer.send(Job::Begin(cluster_head));

        let mut reported_sequence = 0;
        loop {
            sleep(REPORT_INTERVAL).await;

            // `is_failing` is called for its side effect: after a write error, it makes the writer
            // thread retry. The node thus stops refusing audited calls once the disk works again.
            writer.is_failing();
            self.flush_aggregated();
            reported_sequence = self.report_last_line(&node, reported_sequence).await;
        }
    }

    /// Flushes pending lines at shutdown, and stores the last line's sequence number and MAC in the
    /// cluster.
    pub async fn close(&self, node: &Node) {
        let Some(writer) = &self.writer else { return };
        self.flush_aggregated();
        writer.flush().await;
        // No line has the sequence number 0, so this always reports the last line.
        self.report_last_line(node, 0).await;
    }

    /// Stores the last line's sequence number and MAC in the cluster, unless that line has already
    /// been reported. Returns the highest sequence number that has been reported successfully.
    async fn report_last_line(&self, node: &Node, reported_sequence: u64) -> u64 {
        let Some(head) = self.writer.as_ref().and_then(AuditWriter::head) else {
            return reported_sequence;
        };
        if head.sequence == reported_sequence {
            return reported_sequence;
        }

        let sequence = head.sequence;
        let line_mac = head.mac;
        let report = NoteAudit { node: node.id(), key: head.key, sequence, code: line_mac };
        let operation = Operation::NoteAudit(report);
        let command = Command { tenant: None, request: None, operation, caller: None };

        match node.propose(command, Instant::now() + REPORT_INTERVAL).await {
            Ok(reply) if reply.outcome.is_ok() => sequence,
            // The cluster may refuse to record the last audit line while some members still run an
            // older release. The next interval tries again.
            Ok(reply) => {
                debug!(outcome = ?reply.outcome, "the last audit line is not recorded in the \
                                                  cluster yet");
                reported_sequence
            }
            Err(error) => {
                debug!(%error, "the last audit line is not recorded in the cluster yet");
                reported_sequence
            }
        }
    }
}
