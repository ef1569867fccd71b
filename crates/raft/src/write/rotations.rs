//! Decides rotations that change nothing by a confirmed read instead of a log entry: replays, and
//! duplicates of a rotation that was just applied.
//!
//! After a stall, every rotation takes this path first. It may be a copy that waited in a socket
//! while another node served its retry by a read, which leaves no trace. If only the stall would
//! make it count as theft, the node declines it, as if the connection had been lost, and issues no
//! token. A caller that still waits retries, and then real reuse revokes the family. The deadline
//! check doesn't replace this: a grace can end long before the deadline.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use jeton_core::command::{Command, Operation};
use jeton_core::ids::{DurationMs, UnixMs};
use jeton_core::read::{self, RotationRead};
use jeton_core::tables::TablesError;
use tokio::time::Instant;

use super::Writes;
use super::command_queue::PendingCommand;
use crate::read::ConfirmedRound;
use crate::time::stalls::SOCKET_DRAIN_WINDOW;
use crate::types::errors::ProposeError;

/// How often deadlines are checked while rotations wait for a confirmed read.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Writes {
    /// Queues rotations to be decided by a confirmed read.
    pub(super) fn queue_for_read(&self, rotations: impl IntoIterator<Item = PendingCommand>) {
        self.pending_rotations.lock().extend(rotations);
        self.rotation_notify.notify_one();
    }

    /// Decides waiting rotations: one confirmed read serves all that came before it was requested.
    pub(crate) async fn run_rotation_reads(&self) {
        let mut groups = FuturesUnordered::new();
        let mut last_started = Instant::now();
        loop {
            let capacity =
                self.replica.distances().window(1).wait_for_capacity(groups.len(), last_started);
            tokio::select! {
                biased;
                Some(()) = groups.next() => {}
                () = async { capacity.await; self.rotation_notify.notified().await } => {
                    groups.push(
                        self.decide_rotations(std::mem::take(&mut *self.pending_rotations.lock()))
                    );
                    last_started = Instant::now();
                }
            }
        }
    }

    /// Decides rotations after one confirmed read. Meanwhile each still expires at its own
    /// deadline.
    async fn decide_rotations(&self, mut rotations: Vec<PendingCommand>) {
        let Some(latest_deadline) = rotations.iter().map(|pending| pending.deadline).max() else {
            return;
        };
        let mut confirmed = std::pin::pin!(self.reads.confirmed_round(latest_deadline));
        let confirmed = loop {
            tokio::select! {
                biased;
                confirmed = &mut confirmed => break confirmed,
                () = tokio::time::sleep(EXPIRY_CHECK_INTERVAL) => {
                    self.fail_expired_rotations(&mut rotations);
                    let mut queued = std::mem::take(&mut *self.pending_rotations.lock());
                    self.fail_expired_rotations(&mut queued);
                    self.pending_rotations.lock().extend(queued);
                }
            }
        };
        match confirmed {
            Ok(round) => {
                rotations.into_iter().for_each(|rotation| self.decide_rotation(rotation, round))
            }
            Err(error) => self.fail_all(rotations, (&error).into()),
        }
    }

    /// Fails the rotations whose deadline has passed. None of them was proposed.
    fn fail_expired_rotations(&self, rotations: &mut Vec<PendingCommand>) {
        let now = Instant::now();
        let late = rotations.extract_if(.., |pending| pending.deadline <= now);
        self.fail_all(late, ProposeError::DeadlineExceeded { sent: false });
    }

    /// Decides a rotation after a confirmed round. The time since the round is added to both its
    /// stamp and the rotation's age. Added only to the age, it would make the token seem to have
    /// been presented earlier than it was, and grace would last longer by this node's lag.
    pub(crate) fn decide_rotation(&self, mut pending: PendingCommand, confirmed: ConfirmedRound) {
        let now = Instant::now();
        if pending.deadline <= now {
            self.reply(pending, Err(ProposeError::DeadlineExceeded { sent: false }));
            return;
        }
        pending.update_age(now);
        let stamp = confirmed.stamp_at(now);
        let stall_delay = std::mem::take(&mut pending.stall_delay);
        match self.check_rotation(&pending.command, stamp) {
            Ok(Some(RotationRead::Settled(reply))) => self.reply(pending, Ok(reply)),
            Ok(Some(RotationRead::Reuse)) if stall_delay.0 > 0 => {
                self.decide_reuse(pending, stall_delay, stamp);
            }
            Ok(_) if stall_delay.0 > 0 => self.enqueue(pending),
            // The rotation changes the state. Queue it without collapsing: its duplicates went
            // through the same check.
            Ok(_) => self.queue.push(pending, false),
            Err(error) => self.fail_read(pending, &error),
        }
    }

    /// Queues an apparent reuse only if it is still a reuse after allowing for the stall delay.
    fn decide_reuse(&self, pending: PendingCommand, stall_delay: DurationMs, now: UnixMs) {
        let mut oldest = Command::clone(&pending.command);
        oldest.add_age(stall_delay);
        match self.check_rotation(&oldest, now) {
            Ok(Some(RotationRead::Reuse)) => self.enqueue(pending),
            Ok(_) => {
                let retry_after = SOCKET_DRAIN_WINDOW;
                self.reply(pending, Err(ProposeError::NotProposed { retry_after }));
            }
            Err(error) => self.fail_read(pending, &error),
        }
    }

    /// Checks a rotation against the local state; `None` for any other command.
    pub(super) fn check_rotation(
        &self,
        command: &Command,
        now: UnixMs,
    ) -> Result<Option<RotationRead>, TablesError> {
        let (Operation::Rotate(rotate), Some(tenant), Some(request)) =
            (&command.operation, &command.tenant, &command.request)
        else {
            return Ok(None);
        };
        self.replica.with_view(|view, meta| {
            let cached_tenant = self.tenants.lock().get(view, tenant)?;
            let tenant = cached_tenant.as_ref();
            read::try_rotation(view, meta, now.max(meta.clock), tenant, request, rotate).map(Some)
        })?
    }

    pub(super) fn fail_read(&self, pending: PendingCommand, error: &TablesError) {
        tracing::error!(%error, "the state can't be read");
        let why = "its state can't be read";
        self.replica.fail(why);
        self.reply(pending, Err(ProposeError::NotServing { why: why.into() }));
    }
}
