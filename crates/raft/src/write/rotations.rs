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
use crate::time::standstills::SOCKETS_READ_WITHIN;
use crate::types::errors::ProposeError;

/// How often deadlines are checked while rotations wait for a confirmed read.
const SETTLE_TICK: Duration = Duration::from_millis(50);

impl Writes {
    /// Queues rotations to be decided by a confirmed read.
    pub(super) fn settle(&self, rotations: impl IntoIterator<Item = PendingCommand>) {
        self.settling.lock().extend(rotations);
        self.to_settle.notify_one();
    }

    /// Decides waiting rotations: one confirmed read serves all that came before it was requested.
    pub(crate) async fn run_settling(&self) {
        let mut groups = FuturesUnordered::new();
        let mut last = Instant::now();
        loop {
            let room = self.replica.distances().window(1).room(groups.len(), last);
            tokio::select! {
                biased;
                Some(()) = groups.next() => {}
                () = async { room.await; self.to_settle.notified().await } => {
                    groups.push(self.settle_group(std::mem::take(&mut *self.settling.lock())));
                    last = Instant::now();
                }
            }
        }
    }

    /// Decides rotations after one confirmed read. Meanwhile each still expires at its own
    /// deadline.
    async fn settle_group(&self, mut rotations: Vec<PendingCommand>) {
        let Some(latest) = rotations.iter().map(|waiting| waiting.deadline).max() else { return };
        let mut confirmed = std::pin::pin!(self.reads.confirmed_round(latest));
        let confirmed = loop {
            tokio::select! {
                biased;
                confirmed = &mut confirmed => break confirmed,
                () = tokio::time::sleep(SETTLE_TICK) => {
                    self.answer_late(&mut rotations);
                    let mut behind = std::mem::take(&mut *self.settling.lock());
                    self.answer_late(&mut behind);
                    self.settling.lock().extend(behind);
                }
            }
        };
        match confirmed {
            Ok(round) => rotations.into_iter().for_each(|it| self.settle_one(it, round)),
            Err(error) => self.answer_all(rotations, (&error).into()),
        }
    }

    /// Fails the rotations whose deadline has passed. None of them was proposed.
    fn answer_late(&self, rotations: &mut Vec<PendingCommand>) {
        let now = Instant::now();
        let late = rotations.extract_if(.., |waiting| waiting.deadline <= now);
        self.answer_all(late, ProposeError::DeadlineExceeded { sent: false });
    }

    /// Decides a rotation after a confirmed round. The time since the round is added to both its
    /// stamp and the rotation's age. Added only to the age, it would make the token seem to have
    /// been presented earlier than it was, and grace would last longer by this node's lag.
    pub(crate) fn settle_one(&self, mut waiting: PendingCommand, confirmed: ConfirmedRound) {
        let now = Instant::now();
        if waiting.deadline <= now {
            self.answer(waiting, Err(ProposeError::DeadlineExceeded { sent: false }));
            return;
        }
        waiting.age(now);
        let stamp = confirmed.stamp_at(now);
        let uncounted = std::mem::take(&mut waiting.uncounted);
        match self.check_rotation(&waiting.command, stamp) {
            Ok(Some(RotationRead::Settled(reply))) => self.answer(waiting, Ok(reply)),
            Ok(Some(RotationRead::Reuse)) if uncounted.0 > 0 => {
                self.settle_reuse(waiting, uncounted, stamp);
            }
            Ok(_) if uncounted.0 > 0 => self.enqueue(waiting),
            // The rotation changes the state. Queue it without collapsing: its duplicates went
            // through the same check.
            Ok(_) => self.queue.push(waiting, false),
            Err(error) => self.fail_read(waiting, &error),
        }
    }

    /// Queues an apparent reuse only if it is still a reuse after allowing for the stall delay.
    fn settle_reuse(&self, waiting: PendingCommand, uncounted: DurationMs, now: UnixMs) {
        let mut oldest = Command::clone(&waiting.command);
        oldest.grow_older(uncounted);
        match self.check_rotation(&oldest, now) {
            Ok(Some(RotationRead::Reuse)) => self.enqueue(waiting),
            Ok(_) => {
                let retry_after = SOCKETS_READ_WITHIN;
                self.answer(waiting, Err(ProposeError::NotProposed { retry_after }));
            }
            Err(error) => self.fail_read(waiting, &error),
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
            let known = self.tenants.lock().get(view, tenant)?;
            let tenant = known.as_ref();
            read::try_rotation(view, meta, now.max(meta.clock), tenant, request, rotate).map(Some)
        })?
    }

    pub(super) fn fail_read(&self, waiting: PendingCommand, error: &TablesError) {
        tracing::error!(%error, "the state can't be read");
        let why = "its state can't be read";
        self.replica.fail(why);
        self.answer(waiting, Err(ProposeError::NotServing { why: why.into() }));
    }
}
