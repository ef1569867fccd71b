//! Finds missing and damaged files of the log and the state while the node runs, and has them
//! repaired. A node works from open handles and memory, so nothing else would notice such files
//! before a restart or another member needs them.

use std::io;
use std::time::Duration;

use jeton_core::health::ProblemKind;
use jeton_core::text::error_chain;
use jeton_storage::background;
use jeton_storage::state::UnrepairedDamage;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::compaction::Compaction;
use crate::host::worker;
use crate::replica::Replica;
use crate::types::alarm::Alarm;

/// The interval at which a node checks that its files still exist.
const PRESENCE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time from the start to the first verification, which reads all files.
const FIRST_VERIFICATION_DELAY: Duration = Duration::from_secs(3600);
const VERIFICATION_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// While a problem lasts, the pause between verifications is this many times their duration.
const VERIFICATION_PAUSE_FACTOR: u32 = 20;
const VERIFICATION_PAUSE_MAX: Duration = Duration::from_secs(300);
/// The minimum time between attempts to purge a damaged log, each of which begins a new segment.
const LOG_REPAIR_INTERVAL: Duration = Duration::from_secs(3600);
/// When a member refuses this node's snapshot (base) file, the file is verified. If it is intact,
/// further refusals of the same file trigger no verification for this long.
const INTACT_BASE_TRUST_DURATION: Duration = Duration::from_secs(3600);

const BASE_ADVICE: &str = "don't restart the node. It repairs the file once its disk has space \
                           and another member can send a copy; if this lasts, replace the node";
const LOG_ADVICE: &str =
    "don't restart the node while it purges that file; if this problem lasts, replace the node";
const REPLACEMENT_ADVICE: &str = "don't restart the node. Free space if its disk is full; \
                                  otherwise check the disk, and replace the node";

/// Stops the node if the log segment that it is writing is deleted or moved, because a restart
/// would lose every write that it acknowledges from then on.
pub(crate) async fn watch_live_segment(replica: &Replica) {
    let path = loop {
        sleep(PRESENCE_CHECK_INTERVAL).await;
        let log = replica.log().clone();
        let check = worker::run("jeton-files", move || log.missing_live_segment());
        if let Ok(Some(path)) = check.await {
            break path;
        }
    };

    replica.fail(format!("its log file {} was deleted or moved while it ran", path.display()));
    if let Err(error) = replica.raft().shutdown().await {
        tracing::error!(%error, "consensus did not stop cleanly");
    }
}

/// A base file that was found intact after a refusal, so the cause lies with the receiver.
#[derive(Clone, Copy)]
struct IntactBase {
    index: Option<u64>,
    verified_at: Instant,
}

impl IntactBase {
    /// Returns whether the verification still holds for the base file at the log index `index`.
    fn covers(self, index: Option<u64>, now: Instant) -> bool {
        self.index == index && now < self.verified_at + INTACT_BASE_TRUST_DURATION
    }
}

/// Verifies the files, and keeps the problems that remain after the repairs.
pub(crate) struct FileChecks {
    alarms: Mutex<Vec<Alarm>>,
    /// Locked for the whole of a check, so that an older result can't replace a newer one.
    schedule: tokio::sync::Mutex<VerificationSchedule>,
}

impl FileChecks {
    pub(crate) fn new() -> Self {
        Self { alarms: Mutex::default(), schedule: VerificationSchedule::new().into() }
    }

    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        self.alarms.lock().clone()
    }

    /// Verifies and repairs the files now. Fails if no thread can be started.
    pub(crate) async fn verify_now(
        &self,
        replica: &Replica,
        compaction: &Compaction,
    ) -> io::Result<()> {
        let mut schedule = self.schedule.lock().await;
        let damage = verify_and_repair(replica, compaction, &mut schedule).await?;
        *self.alarms.lock() = Vec::from_iter(damage);
        Ok(())
    }

    /// Verifies the files once a day, when one is missing, and when a member has refused the base
    /// file. Calls `transfer_leadership` if that member needs a leader with an intact base file.
    pub(crate) async fn run<F: Future<Output = ()>>(
        &self,
        replica: &Replica,
        compaction: &Compaction,
        transfer_leadership: impl Fn() -> F,
    ) {
        loop {
            sleep(PRESENCE_CHECK_INTERVAL).await;
            let mut schedule = self.schedule.lock().await;
            let refusal = take_snapshot_refusal(replica);
            let was_refused = refusal.is_some();
            let base_index = replica.state().base().map(|base| base.marker.index);
            if !schedule.is_due(base_index, was_refused) && has_all_files(replica).await {
                *self.alarms.lock() = Vec::from_iter(refusal);
                continue;
            }

            let started_at = Instant::now();
            let result = verify_and_repair(replica, compaction, &mut schedule).await;
            // If no thread can be started, try again at the next check.
            let Ok(damage) = result else { continue };
            let pause = started_at.elapsed() * VERIFICATION_PAUSE_FACTOR;
            if was_refused && damage.is_none() {
                let verified_at = Instant::now();
                schedule.intact_base = Some(IntactBase { index: base_index, verified_at });
            }

            let is_beyond_repair =
                damage.as_ref().is_some_and(|damage| damage.kind == ProblemKind::RestartFails);
            if was_refused && is_beyond_repair && replica.is_leader() {
                transfer_leadership().await;
            }

            *self.alarms.lock() = damage.into_iter().chain(refusal).collect();
            drop(schedule);
            sleep(pause.min(VERIFICATION_PAUSE_MAX)).await;
        }
    }
}

/// Decides when all files are read again.
struct VerificationSchedule {
    due_at: Instant,
    intact_base: Option<IntactBase>,
    /// The earliest time of the next attempt to repair the log.
    log_repair_at: Instant,
}

impl VerificationSchedule {
    fn new() -> Self {
        let now = Instant::now();
        Self { due_at: now + FIRST_VERIFICATION_DELAY, intact_base: None, log_repair_at: now }
    }

    /// `was_refused` means that a member has just refused the base file at `base_index`.
    fn is_due(&self, base_index: Option<u64>, was_refused: bool) -> bool {
        let now = Instant::now();
        let is_base_intact = self.intact_base.is_some_and(|base| base.covers(base_index, now));
        now >= self.due_at || (was_refused && !is_base_intact)
    }

    /// Schedules the next verification, at once if the last one has found damage.
    fn record_result(&mut self, has_damage: bool) {
        let delay = if has_damage { Duration::ZERO } else { VERIFICATION_INTERVAL };
        self.due_at = Instant::now() + delay;
        self.intact_base = None;
    }
}

fn take_snapshot_refusal(replica: &Replica) -> Option<Alarm> {
    let reason = replica.peers().take_snapshot_refusal()?;
    Some(Alarm::new(ProblemKind::SnapshotRefused, reason))
}

async fn has_all_files(replica: &Replica) -> bool {
    let state = replica.state().clone();
    let log = replica.log().clone();
    let check = worker::run("jeton-files", move || state.has_all_files() && log.has_all_files());
    check.await.unwrap_or(true)
}

/// Reads all files, repairs what it can, and returns the problem that remains.
async fn verify_and_repair(
    replica: &Replica,
    compaction: &Compaction,
    schedule: &mut VerificationSchedule,
) -> io::Result<Option<Alarm>> {
    let state_damage = compaction.repair_state().await?;
    let log = replica.log().clone();
    let verify_log = move || {
        background::lower_priority();
        log.verify().err()
    };
    let log_damage = worker::run("jeton-verify", verify_log).await?;
    schedule.record_result(state_damage.is_some() || log_damage.is_some());

    // If the state is intact, a new base file makes a damaged log segment unnecessary.
    let can_repair_log = log_damage.is_some() && state_damage.is_none();
    if can_repair_log && Instant::now() >= schedule.log_repair_at {
        schedule.log_repair_at = Instant::now() + LOG_REPAIR_INTERVAL;
        if let Err(error) = compaction.purge_damaged_log().await {
            tracing::warn!(%error, "the damaged part of the log can't be purged yet");
        }
    }

    let alarm = match (state_damage, log_damage) {
        (None, None) => return Ok(None),
        (None, Some(error)) => restart_would_fail(&error, LOG_ADVICE),
        (Some(UnrepairedDamage::Base(error)), _) => restart_would_fail(&error, BASE_ADVICE),
        (Some(UnrepairedDamage::Redo(_)), Some(error)) => {
            restart_would_fail(&error, REPLACEMENT_ADVICE)
        }
        (Some(UnrepairedDamage::Redo(error)), None) => {
            Alarm::new(ProblemKind::FileDamaged, error_chain(&error))
        }
    };
    Ok(Some(alarm))
}

fn restart_would_fail(error: &dyn std::error::Error, advice: &'static str) -> Alarm {
    let description = format!("its next start would fail: {}", error_chain(error));
    Alarm::new(ProblemKind::RestartFails, description).with_advice(advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intact_base_file_is_verified_again_only_if_it_changed_or_its_last_check_is_old() {
        let now = Instant::now();
        let base = IntactBase { index: Some(7), verified_at: now };
        assert!(base.covers(Some(7), now + VERIFICATION_PAUSE_MAX));
        assert!(!base.covers(Some(8), now));
        assert!(!base.covers(Some(7), now + INTACT_BASE_TRUST_DURATION));
    }
}
