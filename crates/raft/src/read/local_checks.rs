//! Local checks: a node reports a token or session as active from its own rows, without a quorum.
//!
//! It may do so for [`LOCAL_CHECK_WINDOW`] after it has *sent* a read-index round whose index it
//! has applied. In return, the reply to a revocation (here: any write that invalidates a token,
//! session or record) [waits](ends) until each member has applied it, or until that window has
//! passed:
//!
//! ```text
//!  a member    round sent ├───────── answers locally, 1 s ─────────┤
//!  the leader       commits write ├──────────── waits, at most 1.1 s ────────────┤ replies
//! ```
//!
//! A round that is sent after the commit includes the revocation, and the windows of all earlier
//! rounds have expired before the reply. So no node has to grant or store a lease, and a new leader
//! has nothing to wait for.

mod ends;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use jeton_core::ids::{DurationMs, Position, RecordKind, UnixMs};
use jeton_core::local_checks::LocalCheckSetting;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::read::{ReadPoint, Reads};
use crate::replica::Replica;
use crate::types::NodeId;

/// How long after sending a read-index round a node may serve checks locally.
const LOCAL_CHECK_WINDOW: Duration = Duration::from_secs(1);
/// Interval of the read-index rounds that renew [`LOCAL_CHECK_WINDOW`]. It is short enough that
/// several rounds may be late or lost before the window expires.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

/// Decides when this node may serve checks locally, and how long revocations wait for other nodes.
pub struct LocalChecks {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    /// The newest read-index round whose index this node has applied: the host's uptime when the
    /// round was sent, and the cluster's time that it returned.
    latest_round: Mutex<Option<(Duration, UnixMs)>>,
    /// The highest position that a revocation has waited for.
    awaited_position: watch::Sender<Position>,
    /// The highest position that the local checks of all nodes are guaranteed to see.
    visible_position: watch::Sender<Position>,
    answered_locally: AtomicU64,
    answered_by_round: AtomicU64,
    waits: Mutex<MemberWaits>,
}

/// The local check setting, and this node's statistics since startup.
#[derive(Debug, Clone, Default)]
pub struct LocalCheckStatus {
    /// The setting that this node has applied.
    pub setting: LocalCheckSetting,
    /// Checks that this node has answered from its own rows.
    pub answered_locally: u64,
    /// Checks that the setting allows to be served locally, but that still needed a read index from
    /// a quorum.
    pub answered_by_round: u64,
    /// The members that revocations have waited for.
    pub waits: MemberWaits,
}

/// Statistics on how long revocations have waited for the members to apply them. Each wait is
/// attributed to the slowest member. Concurrent revocations share one wait.
#[derive(Debug, Clone, Default)]
pub struct MemberWaits {
    /// The number and the total time of the waits for each member.
    pub by_member: BTreeMap<NodeId, (u64, Duration)>,
    /// The slowest member and the duration of the latest wait.
    pub latest: Option<(NodeId, Duration)>,
}

impl LocalChecks {
    /// A token, session or record that expires within this margin is not checked locally. It needs
    /// a read-index round, because the cluster's time may be ahead of the time that this node
    /// knows.
    pub const EXPIRY_MARGIN: DurationMs = DurationMs::from_secs(2);

    pub(crate) fn new(replica: &Arc<Replica>, reads: &Arc<Reads>) -> Arc<Self> {
        Arc::new(Self {
            replica: Arc::clone(replica),
            reads: Arc::clone(reads),
            latest_round: Mutex::default(),
            awaited_position: watch::Sender::default(),
            visible_position: watch::Sender::default(),
            answered_locally: AtomicU64::default(),
            answered_by_round: AtomicU64::default(),
            waits: Mutex::default(),
        })
    }

    /// Calls `read` with the setting that this node has applied.
    pub fn setting<T>(&self, read: impl FnOnce(&LocalCheckSetting) -> T) -> T {
        read(&self.replica.progress().checks.borrow().setting)
    }

    /// Returns a read point if this node may currently report something as active without
    /// contacting a quorum. `kind` is the kind of the checked record, or `None` for an access token
    /// or a session.
    #[must_use]
    pub fn local_read_point(&self, kind: Option<&RecordKind>) -> Option<ReadPoint> {
        // Read the round first, so that the setting and the membership below are at least as new as
        // the round.
        let (sent_at, stamp) = (*self.latest_round.lock())?;
        let age = self.replica.uptime().saturating_sub(sent_at);

        let may_serve = age < LOCAL_CHECK_WINDOW
            && self.setting(|setting| setting.covers(kind))
            && self
                .replica
                .progress()
                .members()
                .membership()
                .get_node(&self.replica.id())
                .is_some()
            && self.replica.not_serving_reason().is_none();
        may_serve.then(|| self.reads.current_read_point(stamp, Some(age)))
    }

    /// Counts a check that was eligible to be served locally. `is_local` is whether it actually
    /// was.
    pub fn record_check(&self, is_local: bool) {
        let count = if is_local { &self.answered_locally } else { &self.answered_by_round };
        count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn status(&self) -> LocalCheckStatus {
        LocalCheckStatus {
            setting: self.setting(Clone::clone),
            answered_locally: self.answered_locally.load(Ordering::Relaxed),
            answered_by_round: self.answered_by_round.load(Ordering::Relaxed),
            waits: self.waits.lock().clone(),
        }
    }

    /// Runs read-index rounds periodically while local checks are enabled, so that even the first
    /// check after an idle period can be served locally.
    pub(crate) async fn run_rounds(&self) {
        let mut checks = self.replica.progress().checks.subscribe();
        while checks.wait_for(|checks| checks.setting.is_on).await.is_ok() {
            let mut rounds = FuturesUnordered::new();
            let mut next = Instant::now();
            while self.setting(|setting| setting.is_on) {
                tokio::select! {
                    biased;
                    Some(()) = rounds.next() => {}
                    () = sleep_until(next) => {
                        rounds.push(self.refresh());
                        next = Instant::now() + ROUND_INTERVAL;
                    }
                }
            }
        }
    }

    /// Runs one read-index round. On success, this renews the window for local checks.
    async fn refresh(&self) {
        // Unlike `Instant`, the uptime includes a suspension of the machine.
        let sent_at = self.replica.uptime();
        if let Ok(round) = self.reads.confirmed_round(Instant::now() + LOCAL_CHECK_WINDOW).await {
            let mut newest = self.latest_round.lock();
            *newest = (*newest).max(Some((sent_at, round.index.stamp)));
        }
    }
}
