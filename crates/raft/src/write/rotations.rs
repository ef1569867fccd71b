//! Serves refresh token rotations that don't change the state with a linearizable read (a
//! *confirmed read*) instead of a log entry. These are replays, and duplicates of a rotation that
//! was just applied.
//!
//! After this process has stalled, every rotation takes this path first. The request may have
//! waited in a socket while its caller retried at another node. If that node served the retry with
//! a read, the state has no record of the request id, and the delayed original can look like the
//! reuse of a stolen token.
//!
//! If a rotation would count as reuse only because of the stall, the node declines it, as if the
//! connection had been lost, and issues no token. A caller that is still waiting retries, and real
//! reuse then revokes the whole token family. Checking the request's deadline is not enough,
//! because the token's grace period can expire long before that deadline.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use jeton_core::command::{Command, Operation};
use jeton_core::ids::{DurationMs, UnixMs};
use jeton_core::machine::StateMeta;
use jeton_core::read::{self, RotationDryRun};
use jeton_core::reply::Refusal;
use jeton_core::tables::{ReadTables, TablesError};
use jeton_storage::state::RowsError;
use tokio::time::Instant;

use super::WriteCoordinator;
use super::command_queue::PendingCommand;
use crate::read::ConfirmedRound;
use crate::time::stalls::SOCKET_DRAIN_WINDOW;
use crate::types::errors::ProposeError;

/// Interval at which the rotations that wait for a read index are checked for expired deadlines.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl WriteCoordinator {
    /// Queues a new rotation for the log or for a confirmed read. Never reads the disk.
    ///
    /// This node's state may be stale, so it only decides the route. The exception is a refusal by
    /// the rate limit, which is returned at once: a stale state can underestimate a rate, but never
    /// overestimate it.
    pub(super) fn route_rotation(&self, mut pending: PendingCommand) {
        let now = self.replica.timestamp_source().estimate_cluster_time().unwrap_or_default();
        // The log decides by the same rules as a read, but only a read works on a full disk.
        let is_disk_full = self.disk_space.full_disk_node().is_some();
        let dry_run = self.replica.with_view(|view, meta| {
            view.try_in_memory(|rows| {
                let now = now.max(meta.clock);
                if !is_disk_full && self.is_rotation_likely(rows, &pending.command, now)? {
                    return Ok(RotationDryRun::NeedsEntry);
                }
                self.evaluate_rotation(rows, meta, &pending.command, now)
            })
        });
        let may_be_read = match dry_run.flatten() {
            Ok(Some(RotationDryRun::Settled(reply)))
                if matches!(reply.outcome, Err(Refusal::RateLimited { .. })) =>
            {
                return self.reply(pending, Ok(reply));
            }
            // `Settled` means that the rotation has a reply without changing the state.
            Ok(Some(dry_run)) => matches!(dry_run, RotationDryRun::Settled(_)),
            // The rows are not in memory, so this is hardly a replay.
            Ok(None) => is_disk_full,
            Err(error) => return self.fail_read(pending, &error),
        };

        // If this process has just stalled, a delayed rotation could be mistaken for reuse.
        pending.stall_delay = self.replica.stall_detector().poll();
        if may_be_read || pending.stall_delay.0 > 0 {
            self.queue_for_read([pending]);
        } else {
            self.enqueue(pending);
        }
    }

    /// Queues a follower's command. A follower forwards even a replay if its rows are not in
    /// memory, and on a full disk only a read can serve that.
    pub(crate) fn route_forwarded(&self, pending: PendingCommand) {
        let is_rotation = matches!(pending.command.operation, Operation::Rotate(_));
        if is_rotation && self.disk_space.disk_full_error(&pending).is_some() {
            self.route_rotation(pending);
        } else {
            self.enqueue(pending);
        }
    }

    /// Queues rotations to be evaluated against this node's state, once the node has applied a
    /// newly confirmed read index.
    pub(super) fn queue_for_read(&self, rotations: impl IntoIterator<Item = PendingCommand>) {
        self.pending_rotations.lock().extend(rotations);
        self.rotation_notify.notify_one();
    }

    /// Runs the loop that decides waiting rotations. One confirmed read serves all rotations that
    /// arrived before the read was requested.
    pub(crate) async fn run_rotation_reads(&self) {
        let mut reads_in_flight = FuturesUnordered::new();
        let mut last_started = Instant::now();
        loop {
            let capacity_available = self
                .replica
                .peer_table()
                .pipeline_window(1)
                .wait_for_capacity(reads_in_flight.len(), last_started);
            tokio::select! {
                biased;
                Some(()) = reads_in_flight.next() => {}
                () = async { capacity_available.await; self.rotation_notify.notified().await } => {
                    reads_in_flight.push(
                        self.decide_rotations(std::mem::take(&mut *self.pending_rotations.lock()))
                    );
                    last_started = Instant::now();
                }
            }
        }
    }

    /// Waits for one confirmed read, and then decides the rotations. A rotation whose deadline
    /// passes during the wait fails without waiting for the read.
    async fn decide_rotations(&self, mut rotations: Vec<PendingCommand>) {
        let Some(latest_deadline) = rotations.iter().map(|pending| pending.deadline).max() else {
            return;
        };

        let mut leadership_confirmation =
            std::pin::pin!(self.reads.confirmed_round(latest_deadline));
        let confirmation_result = loop {
            tokio::select! {
                biased;
                confirmed = &mut leadership_confirmation => break confirmed,
                () = tokio::time::sleep(EXPIRY_CHECK_INTERVAL) => {
                    self.fail_expired_rotations(&mut rotations);
                    let mut queued_rotations = std::mem::take(&mut *self.pending_rotations.lock());
                    self.fail_expired_rotations(&mut queued_rotations);
                    self.pending_rotations.lock().extend(queued_rotations);
                }
            }
        };

        match confirmation_result {
            Ok(round) => {
                rotations.into_iter().for_each(|rotation| self.decide_rotation(rotation, round))
            }
            Err(error) => self.fail_all(rotations, (&error).into()),
        }
    }

    /// Fails the rotations whose deadline has passed. None of them was proposed.
    fn fail_expired_rotations(&self, rotations: &mut Vec<PendingCommand>) {
        let now = Instant::now();
        let expired_rotations = rotations.extract_if(.., |pending| pending.deadline <= now);
        self.fail_all(expired_rotations, ProposeError::DeadlineExceeded { sent: false });
    }

    /// Replies to a rotation from this node's state after a confirmed read, or queues it if it
    /// changes the state.
    ///
    /// The time since the confirmation is added both to the read's timestamp and to the request's
    /// age. If it were added only to the age, the token would seem to have been presented earlier
    /// than it was, and this node's lag would extend the grace period.
    pub(crate) fn decide_rotation(&self, mut pending: PendingCommand, confirmed: ConfirmedRound) {
        let now = Instant::now();
        if pending.deadline <= now {
            self.reply(pending, Err(ProposeError::DeadlineExceeded { sent: false }));
            return;
        }

        pending.update_age(now);
        let timestamp = confirmed.stamp_at(now);
        let stall_delay = std::mem::take(&mut pending.stall_delay);
        match self.check_rotation(&pending.command, timestamp) {
            Ok(RotationDryRun::Settled(reply)) => self.reply(pending, Ok(reply)),
            Ok(RotationDryRun::Reuse) if stall_delay.0 > 0 => {
                self.decide_reuse(pending, stall_delay, timestamp);
            }
            Ok(_) => self.enqueue(pending),
            Err(error) => self.fail_read(pending, &error),
        }
    }

    /// Handles a rotation that looks like token reuse, but may have waited for `stall_delay` while
    /// this process was stalled. Queues the rotation if it would have been reuse even without that
    /// delay. Otherwise fails it with an error that the caller can retry.
    fn decide_reuse(&self, pending: PendingCommand, stall_delay: DurationMs, now: UnixMs) {
        let mut aged_command = Command::clone(&pending.command);
        aged_command.add_age(stall_delay);
        match self.check_rotation(&aged_command, now) {
            Ok(RotationDryRun::Reuse) => self.enqueue(pending),
            Ok(_) => {
                let retry_after = SOCKET_DRAIN_WINDOW;
                self.reply(pending, Err(ProposeError::NotProposed { retry_after }));
            }
            Err(error) => self.fail_read(pending, &error),
        }
    }

    /// Evaluates a rotation against this node's state without changing it.
    fn check_rotation(
        &self,
        command: &Command,
        now: UnixMs,
    ) -> Result<RotationDryRun, TablesError> {
        self.replica.with_view(|view, meta| self.evaluate_rotation(view, meta, command, now))?
    }

    fn is_rotation_likely(
        &self,
        rows: &dyn ReadTables,
        command: &Command,
        now: UnixMs,
    ) -> Result<bool, TablesError> {
        let (Operation::Rotate(rotate), Some(tenant)) = (&command.operation, &command.tenant)
        else {
            return Ok(false);
        };
        let tenant = self.tenants.lock().get(rows, tenant)?;
        tenant.map_or(Ok(false), |tenant| read::is_rotation_likely(rows, now, &tenant, rotate))
    }

    fn evaluate_rotation(
        &self,
        rows: &dyn ReadTables,
        meta: &StateMeta,
        command: &Command,
        now: UnixMs,
    ) -> Result<RotationDryRun, TablesError> {
        let (Operation::Rotate(rotate), Some(tenant), Some(request)) =
            (&command.operation, &command.tenant, &command.request)
        else {
            // The state machine refuses an incomplete command.
            return Ok(RotationDryRun::NeedsEntry);
        };

        let tenant = self.tenants.lock().get(rows, tenant)?;
        read::try_rotation(rows, meta, now.max(meta.clock), tenant.as_ref(), request, rotate)
    }

    /// Fails a command whose rows can't be read. Also marks this node as failed, unless the read
    /// has only taken too long.
    pub(crate) fn fail_read(&self, pending: PendingCommand, error: &TablesError) {
        if let Some(RowsError::ViewTooOld) = error.0.downcast_ref() {
            let retry_after = Duration::ZERO;
            return self.reply(pending, Err(ProposeError::NotProposed { retry_after }));
        }
        tracing::error!(%error, "the state can't be read");
        let why = "its state can't be read";
        self.replica.fail(why);
        self.reply(pending, Err(ProposeError::NotServing { why: why.into() }));
    }
}
