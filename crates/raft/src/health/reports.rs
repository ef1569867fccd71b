//! The regular work of a node: clock reports, digests and sweeps. [`crate::maintenance::compaction`] takes care of
//! the disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jeton_core::command::{Command, Operation, Sweep};
use jeton_core::reply::{Done, Reply};
use jeton_core::{limits, release};
use tokio::time::Instant;

use crate::config::millis;
use crate::leader::heartbeats::RoundTrips;
use crate::node::ReplyWaiter;
use crate::peer::handler::{ClockReport, ClockVerdict, PeerLinks};
use crate::replica::digests::differs;
use crate::types::NodeId;
use crate::types::errors::ProposeError;
use crate::types::leadership::{Health, Role};
use crate::write::Engine;

/// Interval of a member's reports to the leader.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Pause after a failed report: a new leader needs the reports to know the time.
const REPORT_RETRY: Duration = Duration::from_millis(50);
/// A member that has not reported for this long is logged as gone.
const ABSENT_AFTER: Duration = Duration::from_secs(3);
/// Digests in one report.
const DIGESTS_SENT: usize = 16;
/// After a sweep that found nothing, the next one waits this many times longer.
const SWEEP_IDLE_FACTOR: u32 = 10;
/// For this many periods, a sweep waits for a moment without clients. Then it runs anyway: space
/// must come back even if the load never ends.
const SWEEP_PUT_OFF_MAX: u32 = 5;
/// Under load, a sweep is followed by a pause of this many times its duration.
const SWEEP_REST_FACTOR: u32 = 3;
/// Timeout of the node's own proposals.
const OWN_DEADLINE: Duration = Duration::from_secs(5);

/// Members that don't report to the leader.
#[derive(Default)]
struct AbsentMembers {
    /// Since when this node has been leading.
    since: Option<Instant>,
    nodes: BTreeSet<NodeId>,
}

/// Whether a step of a sweep has ended before its `rows_max`, because its rows were large.
pub(crate) fn has_spent_budget(reply: &Reply, rows_max: u32) -> bool {
    matches!(reply.outcome, Ok(Done::Swept { visited, more: true, .. }) if visited < rows_max)
}

impl Engine {
    /// Reports this node's clock once a second, and whenever the leader changes or the disk fills
    /// up.
    pub(crate) async fn run_reports(self: Arc<Self>) {
        let mut leadership = self.leadership.subscribe();
        let mut log_full = self.space.log_full.subscribe();
        let mut absent = AbsentMembers::default();
        let mut round_trips = RoundTrips::default();
        loop {
            let role = leadership.borrow_and_update().role.clone();
            if role != Role::Leader {
                absent = AbsentMembers::default();
            }
            let reported = match role {
                Role::Leader => {
                    self.judge_report(self.own_report());
                    self.look_for_absent(&mut absent);
                    true
                }
                Role::Follower { leader, member } => {
                    let sent = Instant::now();
                    let report = self.peers.report(leader, &member, self.own_report());
                    let verdict = tokio::select! {
                        biased;
                        // A new leader doesn't know the time before a majority has reported, and
                        // the old one may never answer.
                        changed = leadership.changed() => {
                            if changed.is_ok() { continue } else { return }
                        }
                        verdict = report => verdict,
                    };
                    match &verdict {
                        Ok(verdict) => {
                            if let Some(median) = verdict.median {
                                self.stamps.learn(median, verdict.clock);
                            }
                            round_trips.note(sent, &self.config.timers);
                            let cluster = verdict.cluster.clone();
                            self.liveness.note_leader(leader, cluster, Instant::now());
                            self.compare_with_majority(verdict);
                        }
                        Err(error) => {
                            tracing::debug!(%error, "the leader did not accept this node's report")
                        }
                    }
                    self.note_report(&verdict);
                    verdict.is_ok()
                }
                Role::Nobody => true,
            };
            let pause = if reported { REPORT_EVERY } else { REPORT_RETRY };
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                // The leader has to stop commands that add data before the rest of the log is used
                // up.
                changed = log_full.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Logs once for each member that it is gone, and once that it is back.
    fn look_for_absent(&self, absent: &mut AbsentMembers) {
        let now = Instant::now();
        let since = *absent.since.get_or_insert(now);
        let members = Arc::clone(&self.leadership.borrow().members);
        absent.nodes.retain(|node| members.iter().any(|(id, _)| id == node));
        for (node, member) in members.iter().filter(|(node, _)| *node != self.id) {
            let reported = self.stamps.reported_at(*node).map_or(since, |at| at.max(since));
            let peer = member.peer_addr.as_str();
            if now.saturating_duration_since(reported) >= ABSENT_AFTER {
                if absent.nodes.insert(*node) {
                    tracing::warn!(node, peer, "a member does not answer: it is down or cut off");
                }
            } else if absent.nodes.remove(node) {
                tracing::info!(node, peer, "a member answers again");
            }
        }
    }

    pub(crate) fn own_report(&self) -> ClockReport {
        // Before the digests are locked: a caller that asks for the status must not wait for a
        // clock, nor hold one of these locks while it waits for the other.
        let own = self.status().members.into_iter().find(|member| member.id == self.id);
        let report = own.map(|own| own.health.report).unwrap_or_default();
        let wall = self.clock.wall();
        let troubles = self.own_troubles();
        let applied = *self.progress.applied.borrow();
        let digests = self.progress.digests.lock();
        let skipped = digests.len().saturating_sub(DIGESTS_SENT);
        ClockReport {
            node: self.id,
            wall,
            clock: self.stamps.to_send(),
            applied,
            digests: digests.iter().skip(skipped).copied().collect(),
            level: self.progress.levels.known,
            disk_full: self.short_of_own_space(),
            wants_vote: self.unfinished.wants_vote.load(Ordering::Acquire),
            incarnation: Some(self.whereabouts.incarnation),
            certificate: None,
            release: release::name().to_owned(),
            troubles,
            report,
        }
    }

    /// As leader, evaluates a member's report.
    pub(crate) fn judge_report(&self, report: ClockReport) -> ClockVerdict {
        let (now, node) = (Instant::now(), report.node);
        let leadership = self.leadership();
        let configs = Arc::clone(&leadership.configs);
        self.stamps.report_all(node, report.wall, report.clock, now);
        if let (Some(incarnation), Some(names)) = (report.incarnation, &report.certificate)
            && self.whereabouts.believes(node, incarnation)
        {
            self.names.note(node, names.clone());
        }
        let (agreed, dispute) = {
            let mut book = self.digests.lock();
            book.note(node, &report.digests);
            (book.agreed(&configs), book.dispute(&configs))
        };
        self.liveness.note(report, now);
        self.space
            .note_reports(&self.liveness.recent_reports(now, |report| report.disk_full), &configs);
        self.progress.levels.reported.notify_one();
        // The cluster's clock has to advance also while there are no writes and reads.
        self.stamp(now);
        let median = self.stamps.median(&configs);
        let known_address = self.peers.addresses().of(node).map(|member| member.peer_addr);
        let cluster = (node != self.id).then(|| self.cluster_health(&leadership));
        let clock = self.stamps.to_send();
        let verdict = ClockVerdict { median, clock, agreed, known_address, cluster };
        if let Some(position) = dispute {
            self.fence(format!("no majority agrees on the state at position {position}"));
        }
        self.compare_with_majority(&verdict);
        // Batches may have been waiting for the clocks of a majority.
        self.queue.more.notify_one();
        verdict
    }

    /// Compares this node's clock and digests with those of the majority.
    fn compare_with_majority(&self, verdict: &ClockVerdict) {
        if verdict.median.is_some()
            && let Some(skew_ms) = self.stamps.own_skew()
        {
            self.judge_own_clock(skew_ms);
        }
        let ours: Vec<_> = self.progress.digests.lock().iter().copied().collect();
        if let Some(position) = differs(ours, &verdict.agreed) {
            self.fence(format!("its state at position {position} differs from a majority's"));
        }
    }

    fn judge_own_clock(&self, skew_ms: i64) {
        let skewed = skew_ms.unsigned_abs() > millis(self.config.clock_skew_max);
        self.health.send_if_modified(|health| {
            let new = match (&*health, skewed) {
                (Health::Serving | Health::ClockSkewed { .. }, true) => {
                    Health::ClockSkewed { skew_ms }
                }
                (Health::ClockSkewed { .. }, false) => Health::Serving,
                _ => return false,
            };
            let changed = *health != new;
            *health = new;
            changed
        });
    }

    fn fence(&self, why: String) {
        self.health.send_if_modified(|health| {
            if !matches!(health, Health::Serving | Health::ClockSkewed { .. }) {
                return false;
            }
            tracing::error!(%why, "this node has stopped serving");
            *health = Health::Fenced(why.into());
            true
        });
    }

    /// Hands leadership over if this node may not lead (clock skewed, fenced), or can't do a
    /// leader's work: its disk is full, or it can't apply committed entries in time.
    pub(crate) async fn run_stepping_down(self: Arc<Self>) {
        let mut leadership = self.leadership.subscribe();
        let mut health = self.health.subscribe();
        // The latest term that this node leads in, and since when.
        let mut led = (0, Instant::now());
        loop {
            let (leads, term) = {
                let now = leadership.borrow_and_update();
                (now.leads(), now.term)
            };
            if leads && led.0 != term {
                led = (term, Instant::now());
            }
            // What a node found out before its election doesn't count: no node could serve, and
            // another leader judged its clock.
            let leads_for = led.1.elapsed();
            let unfit = match *health.borrow_and_update() {
                Health::Fenced(_) => true,
                Health::ClockSkewed { .. } => leads_for >= REPORT_EVERY,
                _ => leads_for >= self.config.timers.patience() && self.serves_no_more(),
            };
            if leads && (unfit || self.space.is_full()) {
                self.hand_over().await;
            }
            tokio::select! {
                biased;
                changed = health.changed() => if changed.is_err() { return },
                changed = leadership.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(REPORT_EVERY) => {}
            }
        }
    }

    /// As leader, proposes digests and sweeps.
    pub(crate) async fn run_proposals(self: Arc<Self>) {
        let (digest_every, sweep_every) = (self.config.digest_every, self.config.sweep_every);
        // Zero turns it off.
        let after = |every: Duration| (!every.is_zero()).then(|| Instant::now() + every);
        let (mut digest_due, mut sweep_due) = (after(digest_every), after(sweep_every));
        let (mut digested, mut put_off) = (0, 0);
        while let Some(due) = digest_due.into_iter().chain(sweep_due).min() {
            tokio::time::sleep_until(due).await;
            let now = Instant::now();
            let leads = self.leadership.borrow().leads() && self.not_serving().is_none();
            if digest_due.is_some_and(|due| now >= due) {
                digest_due = after(digest_every);
                let applied = *self.progress.applied.borrow();
                // An idle cluster needs no new digest.
                if leads && applied > digested {
                    let done = self.propose_own(Operation::DigestAt).await;
                    digested = applied + u64::from(done.is_ok());
                }
            }
            if sweep_due.is_some_and(|due| now >= due) {
                let pause = if leads { self.sweep(&mut put_off).await } else { sweep_every };
                sweep_due = Some(Instant::now() + pause);
            }
        }
    }

    /// Runs one sweep, unless clients need the log. Returns how long the next one may wait.
    /// `put_off` counts how often clients had priority.
    async fn sweep(&self, put_off: &mut u32) -> Duration {
        let period = self.config.sweep_every;
        let busy = self.clients_write();
        if busy && *put_off < SWEEP_PUT_OFF_MAX {
            *put_off += 1;
            return period;
        }
        let began = Instant::now();
        let sweep = Sweep { rows_max: limits::SWEEP_ROWS_MAX };
        let swept = self.propose_own(Operation::Sweep(sweep)).await;
        let is_costly = swept.as_ref().is_ok_and(|it| has_spent_budget(it, limits::SWEEP_ROWS_MAX));
        let pause = match swept.map(|reply| reply.outcome) {
            // A sweep that was put off has to finish before the next one can be put off.
            Ok(Ok(Done::Swept { more: true, .. })) if busy || is_costly => {
                return began.elapsed() * SWEEP_REST_FACTOR;
            }
            Ok(Ok(Done::Swept { more: true, .. })) => return Duration::ZERO,
            Ok(Ok(Done::Swept { reclaimed: 0, .. })) => period * SWEEP_IDLE_FACTOR,
            _ => period,
        };
        *put_off = 0;
        pause
    }

    pub(crate) async fn propose_own(&self, operation: Operation) -> Result<Reply, ProposeError> {
        let command = Command { tenant: None, request: None, operation };
        ReplyWaiter::submit(self, command, Instant::now() + OWN_DEADLINE).await
    }
}
