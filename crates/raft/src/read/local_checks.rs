//! Local checks: a node reports a token or session as active from its own rows, without a quorum.
//!
//! It may do so for [`LOCAL_CHECK_WINDOW`] (1 s) after it has *sent* a request for a read index (a
//! *round*), once it has applied that index. In return, the reply to a revocation
//! [waits](revocation_wait) until each member has applied the revocation, but at most 1.1 s, by
//! which time that window has passed. A revocation is here any write that invalidates a token,
//! session or record.
//!
//! A round that is sent after the commit includes the revocation, and the windows of all earlier
//! rounds have expired before the reply. So no node has to grant or store a lease, and a new leader
//! has nothing to wait for.

mod revocation_wait;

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

use crate::read::{ReadCoordinator, ReadPoint};
use crate::replica::Replica;
use crate::types::NodeId;

/// How long a node may check tokens against its own rows, without a quorum, after it has requested
/// a read index that it has since applied.
const LOCAL_CHECK_WINDOW: Duration = Duration::from_secs(1);
/// Interval of the read-index rounds that renew [`LOCAL_CHECK_WINDOW`]. It is short enough that
/// several rounds may be late or lost before the window expires.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

/// Manages local checks, in which a node reports a token as active without contacting a quorum.
/// Decides when this node may do so, and delays the reply to a revocation until no node can miss
/// the revocation.
pub struct LocalChecks {
    replica: Arc<Replica>,
    reads: Arc<ReadCoordinator>,
    /// The newest read-index round whose index this node has applied: the host's uptime when the
    /// round was sent, and the cluster's time that it returned.
    latest_round: Mutex<Option<(Duration, UnixMs)>>,
    /// The highest log position for which a revocation has had to wait until all members apply it.
    awaited_position: watch::Sender<Position>,
    /// All writes up to this position are visible on every node that still checks tokens locally,
    /// without a quorum.
    visible_position: watch::Sender<Position>,
    answered_locally: AtomicU64,
    answered_by_round: AtomicU64,
    member_waits: Mutex<MemberWaits>,
}

/// The setting for local checks (token checks without a quorum), and this node's statistics on
/// those checks since startup.
#[derive(Debug, Clone, Default)]
pub struct LocalCheckStatus {
    /// The cluster's setting for local checks, as of the last entry that this node has applied.
    pub setting: LocalCheckSetting,
    /// Checks that this node has answered from its own rows.
    pub answered_locally: u64,
    /// Checks that the setting allows to be served locally, but that still needed a read index from
    /// a quorum.
    pub answered_by_round: u64,
    /// How long replies to revocations were delayed until all members had applied them, and by
    /// which members.
    pub waits: MemberWaits,
}

/// Statistics on how long revocations have waited for the members to apply them. Each wait is
/// attributed to the slowest member. Concurrent revocations share one wait.
#[derive(Debug, Clone, Default)]
pub struct MemberWaits {
    /// For each member, how often revocations had to wait for it as the slowest member, and how
    /// long those waits took in total.
    pub by_member: BTreeMap<NodeId, (u64, Duration)>,
    /// The member that was the slowest to apply the latest revocation, and how long the revocation
    /// waited for that member.
    pub latest: Option<(NodeId, Duration)>,
}

impl LocalChecks {
    /// A token, session or record that expires within this margin is not checked locally. It needs
    /// a read-index round, because the cluster's time may be ahead of the time that this node
    /// knows.
    pub const EXPIRY_MARGIN: DurationMs = DurationMs::from_secs(2);

    pub(crate) fn new(replica: &Arc<Replica>, reads: &Arc<ReadCoordinator>) -> Arc<Self> {
        Arc::new(Self {
            replica: Arc::clone(replica),
            reads: Arc::clone(reads),
            latest_round: Mutex::default(),
            awaited_position: watch::Sender::default(),
            visible_position: watch::Sender::default(),
            answered_locally: AtomicU64::default(),
            answered_by_round: AtomicU64::default(),
            member_waits: Mutex::default(),
        })
    }

    /// Calls `read` with the cluster's setting for local checks, as of the last entry that this
    /// node has applied.
    pub fn setting<T>(&self, read: impl FnOnce(&LocalCheckSetting) -> T) -> T {
        read(&self.replica.progress().checks.borrow().setting)
    }

    /// Returns a read point if this node may currently report something as active without
    /// contacting a quorum. `kind` is the kind of the checked record, or `None` for an access token
    /// or a session.
    #[must_use]
    pub fn local_read_point(&self, kind: Option<&RecordKind>) -> Option<ReadPoint> {
        // Load `latest_round` before the setting and the membership. Both then reflect at least the
        // entries up to that round's read index.
        let (sent_at, cluster_time) = (*self.latest_round.lock())?;
        let age = self.replica.uptime().saturating_sub(sent_at);

        let may_serve = age < LOCAL_CHECK_WINDOW
            && self.setting(|setting| setting.covers(kind))
            && self.is_member()
            && self.replica.not_serving_reason().is_none();
        if !may_serve {
            return None;
        }
        Some(self.reads.current_read_point(cluster_time, Some(age)))
    }

    fn is_member(&self) -> bool {
        let members = self.replica.progress().members();
        members.membership().get_node(&self.replica.id()).is_some()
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
            waits: self.member_waits.lock().clone(),
        }
    }

    /// Runs read-index rounds periodically while local checks are enabled, so that even the first
    /// check after an idle period can be served locally.
    pub(crate) async fn run_rounds(&self) {
        let mut checks = self.replica.progress().checks.subscribe();
        while checks.wait_for(|checks| checks.setting.is_on).await.is_ok() {
            let mut rounds = FuturesUnordered::new();
            let mut next_round_at = Instant::now();
            while self.setting(|setting| setting.is_on) {
                tokio::select! {
                    biased;
                    Some(()) = rounds.next() => {}
                    () = sleep_until(next_round_at) => {
                        rounds.push(self.renew_local_check_window());
                        next_round_at = Instant::now() + ROUND_INTERVAL;
                    }
                }
            }
        }
    }

    /// Fetches a confirmed read index, and waits until it is applied. On success, this node may
    /// check tokens locally for [`LOCAL_CHECK_WINDOW`], counted from the start of this call.
    async fn renew_local_check_window(&self) {
        // Unlike `Instant`, the uptime includes a suspension of the machine.
        let sent_at = self.replica.uptime();
        if let Ok(round) = self.reads.confirmed_round(Instant::now() + LOCAL_CHECK_WINDOW).await {
            let mut latest_round = self.latest_round.lock();
            *latest_round = (*latest_round).max(Some((sent_at, round.index.stamp)));
        }
    }
}
