//! Finds missing and damaged files of the log and the state while the node runs, and has them
//! repaired. A node works from open handles and memory, so nothing else would notice such files
//! before a restart or another member needs them.

use std::io;
use std::time::Duration;

use jeton_core::text::error_chain;
use jeton_storage::background;
use jeton_storage::state::UnrepairedDamage;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::compaction::Compaction;
use crate::host::worker;
use crate::replica::Replica;
use crate::types::trouble::{Trouble, TroubleKind};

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
/// How long further refusals of a base file that was found intact cause no verification.
const INTACT_BASE_TRUST_DURATION: Duration = Duration::from_secs(3600);

const REPLACEMENT_ADVICE: &str = "don't restart the node. Free space if its disk is full; \
                                  otherwise check the disk, and replace the node";

/// Fails the node once the log segment that it writes was deleted or moved, because a restart would
/// lose every write that it acknowledges from then on.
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
    fn covers(self, index: Option<u64>, now: Instant) -> bool {
        self.index == index && now < self.verified_at + INTACT_BASE_TRUST_DURATION
    }
}

/// Verifies the files, and keeps the problems that remain after the repairs.
#[derive(Default)]
pub(crate) struct FileChecks {
    troubles: Mutex<Vec<Trouble>>,
}

impl FileChecks {
    pub(crate) fn troubles(&self) -> Vec<Trouble> {
        self.troubles.lock().clone()
    }

    /// Verifies the files once a day, when one is missing, and when a member has refused the base
    /// file. Calls `hand_over` if that member needs a leader with an intact base file.
    pub(crate) async fn run<F: Future<Output = ()>>(
        &self,
        replica: &Replica,
        compaction: &Compaction,
        hand_over: impl Fn() -> F,
    ) {
        let mut verify_at = Instant::now() + FIRST_VERIFICATION_DELAY;
        let mut log_repair_at = Instant::now();
        let mut intact_base: Option<IntactBase> = None;
        let mut has_damage = false;
        loop {
            sleep(PRESENCE_CHECK_INTERVAL).await;
            let refusal = replica.peers().take_snapshot_refusal();
            let refusal = refusal.map(|reason| {
                let advice = "if this lasts, check the disk and the log of the receiving node";
                Trouble::new(TroubleKind::SnapshotRefused, reason, advice)
            });
            let index = replica.state().base().map(|base| base.marker.index);
            let now = Instant::now();
            let is_base_intact = intact_base.is_some_and(|base| base.covers(index, now));
            let is_due = (refusal.is_some() && !is_base_intact) || now >= verify_at || has_damage;
            if !is_due && has_all_files(replica).await {
                *self.troubles.lock() = Vec::from_iter(refusal);
                continue;
            }

            let started_at = Instant::now();
            let result = verify_and_repair(replica, compaction, &mut log_repair_at).await;
            // If no thread can be started, try again at the next check.
            let Ok(damage) = result else { continue };
            verify_at = Instant::now() + VERIFICATION_INTERVAL;
            let pause = started_at.elapsed() * VERIFICATION_PAUSE_FACTOR;
            has_damage = damage.is_some();
            intact_base = (refusal.is_some() && !has_damage)
                .then(|| IntactBase { index, verified_at: Instant::now() });

            let is_beyond_repair =
                damage.as_ref().is_some_and(|damage| damage.kind == TroubleKind::RestartFails);
            if refusal.is_some() && is_beyond_repair && replica.leads() {
                hand_over().await;
            }

            *self.troubles.lock() = damage.into_iter().chain(refusal).collect();
            sleep(pause.min(VERIFICATION_PAUSE_MAX)).await;
        }
    }
}

async fn has_all_files(replica: &Replica) -> bool {
    let state = replica.state().clone();
    let log = replica.log().clone();
    let check = worker::run("jeton-files", move || state.has_all_files() && log.has_all_files());
    check.await.unwrap_or(true)
}

/// Reads all files, repairs what it can, and returns the problem that remains. `log_repair_at` is
/// the earliest time of the next attempt to repair the log.
async fn verify_and_repair(
    replica: &Replica,
    compaction: &Compaction,
    log_repair_at: &mut Instant,
) -> io::Result<Option<Trouble>> {
    let state = replica.state().clone();
    let log = replica.log().clone();
    let verify = move || {
        background::lower_priority();
        (state.verify_and_repair(), log.verify())
    };
    let (state_result, log_result) = worker::run("jeton-verify", verify).await?;

    let restart_fails = |error: &dyn std::error::Error, advice| {
        let description = format!("its next start would fail: {}", error_chain(error));
        Some(Trouble::new(TroubleKind::RestartFails, description, advice))
    };
    Ok(match (state_result, log_result) {
        (Ok(()), Ok(())) => None,
        (Err(UnrepairedDamage::Base(error)), _) => restart_fails(&error, REPLACEMENT_ADVICE),
        (Err(UnrepairedDamage::Redo(_)), Err(error)) => restart_fails(&error, REPLACEMENT_ADVICE),
        (Err(UnrepairedDamage::Redo(error)), Ok(())) => {
            let advice =
                "check its disk, and restart the node, which repairs the file from its log";
            Some(Trouble::new(TroubleKind::FileDamaged, error_chain(&error), advice))
        }
        (Ok(()), Err(error)) => {
            // The state is intact, so a new base file makes the damaged segment unnecessary.
            if Instant::now() >= *log_repair_at {
                *log_repair_at = Instant::now() + LOG_REPAIR_INTERVAL;
                if let Err(error) = compaction.purge_damaged_log().await {
                    tracing::warn!(%error, "the damaged part of the log can't be purged yet");
                }
            }
            let advice = "don't restart the node while it purges that file; if this problem lasts, \
                          replace the node";
            restart_fails(&error, advice)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_base_is_verified_again_only_if_it_changed_or_much_later() {
        let now = Instant::now();
        let base = IntactBase { index: Some(7), verified_at: now };
        assert!(base.covers(Some(7), now + VERIFICATION_PAUSE_MAX));
        assert!(!base.covers(Some(8), now));
        assert!(!base.covers(Some(7), now + INTACT_BASE_TRUST_DURATION));
    }
}
