//! Tests that a view agrees with the cluster, however it received its state.
//!
//! For a longer run: `PROPTEST_CASES=20000 cargo test --lib view`.

#![allow(clippy::unwrap_used)]

mod agreement;
mod history;

use std::collections::BTreeMap;

use jeton_core::access::{self, Access, AccessClaims, Basis};
use jeton_core::feed::{self, Change, FeedEntry};
use jeton_core::ids::{ClusterId, DurationMs, Position, UnixMs};
use jeton_core::read;
use jeton_wire::watch as wire;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;

use super::marks::RevocationIndex;
use history::{Action, History, Replica, Token, tenant};

const CLUSTER: ClusterId = ClusterId([5; 16]);
/// Number of nodes that can be watched.
const NODES: usize = 3;

/// One test step: operations in the cluster, followed by an action of each watcher.
#[derive(Debug, Clone)]
struct Step {
    actions: Vec<Action>,
    pause_ms: u64,
    /// Each watcher's action, with a random argument.
    watchers: Vec<(WatcherAction, u8)>,
}

#[derive(Debug, Clone, Copy)]
enum WatcherAction {
    /// The watcher loses its connection, and resumes at a random node.
    Reconnect,
    /// The watcher's node applies a few more entries, and sends a few rows.
    Receive,
    /// The watcher receives all committed events, followed by a heartbeat response.
    Heartbeat,
    /// The watcher prunes expired revocations.
    Prune,
    /// The watcher restarts with an empty state.
    Restart,
}

fn random_action() -> impl Strategy<Value = Action> {
    (any::<u8>(), any::<u8>(), any::<u8>()).prop_map(|(kind, flags, target)| Action {
        kind,
        flags,
        target,
    })
}

fn step_strategy() -> impl Strategy<Value = Step> {
    let action = prop_oneof![
        3 => Just(WatcherAction::Reconnect),
        6 => Just(WatcherAction::Receive),
        3 => Just(WatcherAction::Heartbeat),
        2 => Just(WatcherAction::Prune),
        1 => Just(WatcherAction::Restart),
    ];
    let pause_ms = prop_oneof![
        20 => 0_u64..2_000,
        4 => 0_u64..1_800_000,
        // Longer than the feed's retention period.
        1 => 80_000_000_u64..100_000_000,
    ];
    let acts = prop::collection::vec(random_action(), 1..4);
    let watchers = prop::collection::vec((action, any::<u8>()), 3);
    (acts, pause_ms, watchers).prop_map(|(actions, pause_ms, watchers)| Step {
        actions,
        pause_ms,
        watchers,
    })
}

fn steps_strategy(len: usize) -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(step_strategy(), len / 2..len)
}

/// A simulated resource server. It reads the revocation feed from one node at a time, resumes by
/// the same rules as [`crate::Watcher`], and applies the events to its revocation index.
#[derive(Default)]
struct Viewer {
    node: usize,
    /// The cursor from which to resume, or `None` if a snapshot is needed.
    cursor: Option<(Position, UnixMs)>,
    partial_snapshot: Option<PartialSnapshot>,
    revocation_index: Option<RevocationIndex>,
    /// The position after which the viewer must receive every event.
    from: Position,
    received_changes: Vec<(Position, Change)>,
    snapshot_count: usize,
}

/// A snapshot that is being received in parts, while the cluster continues to apply writes.
struct PartialSnapshot {
    snapshot: feed::FeedSnapshotCursor,
    since: UnixMs,
    entries: Vec<FeedEntry>,
}

/// Encodes an entry for the wire, and decodes it again.
fn wire_round_trip(entry: FeedEntry) -> FeedEntry {
    wire::decode_event(wire::encode_event(CLUSTER, &entry)).unwrap().1
}

impl Viewer {
    fn perform(
        &mut self,
        action: WatcherAction,
        random_byte: u8,
        nodes: &mut [Replica],
        history: &History,
    ) {
        let rows_max = usize::from(random_byte % 3) + 1;
        match action {
            WatcherAction::Reconnect => {
                self.node = usize::from(random_byte) % NODES;
                self.partial_snapshot = None;
                // A real node applies all committed entries before it starts a watch stream, so do
                // that here, too.
                nodes[self.node].apply(&history.committed_entries, usize::MAX);
                let clock = nodes[self.node].machine.meta().clock;
                if !self.cursor.is_some_and(|(_, at)| feed::reaches_back_to(at, clock)) {
                    self.cursor = None;
                }
            }
            WatcherAction::Receive => {
                nodes[self.node].apply(&history.committed_entries, usize::from(random_byte % 3));
                self.receive(&nodes[self.node], rows_max);
            }
            WatcherAction::Heartbeat => {
                nodes[self.node].apply(&history.committed_entries, usize::MAX);
                while !self.receive(&nodes[self.node], rows_max) {}
                let last_event_position = history.expected_events.last().map(|(last, _)| *last);
                assert!(last_event_position <= self.cursor.map(|(position, _)| position));
            }
            WatcherAction::Prune => {
                if let (Some(marks), Some((_, at))) = (&self.revocation_index, self.cursor) {
                    let pruned_index = marks.prune(at);
                    self.revocation_index = pruned_index.or_else(|| self.revocation_index.take());
                }
            }
            WatcherAction::Restart => {
                let node = self.node;
                let snapshot_count = self.snapshot_count;
                *self = Self { node, snapshot_count, ..Self::default() };
            }
        }
    }

    /// Receives up to `rows_max` rows of the feed or of a snapshot. Returns `true` if the node has
    /// no more rows to send.
    fn receive(&mut self, node: &Replica, rows_max: usize) -> bool {
        let meta = node.machine.meta();
        let Some((position, at)) = self.cursor else {
            return self.receive_snapshot_part(node, rows_max);
        };

        let entries = feed::entries(&node.tables, &tenant(), position, rows_max).unwrap();
        // If the cursor is older than the feed's retention period, start over with a snapshot.
        if !feed::reaches_back_to(at, meta.clock) {
            self.cursor = None;
            return false;
        }

        let is_complete = entries.len() < rows_max;
        for entry in entries {
            let entry = wire_round_trip(entry);
            self.cursor = Some((entry.position, entry.at));
            self.received_changes
                .extend(entry.changes.iter().map(|change| (entry.position, change.clone())));
            let enlarged_index = self.revocation_index.as_ref().unwrap().apply(&entry);
            self.revocation_index = enlarged_index.or_else(|| self.revocation_index.take());
        }

        if is_complete {
            self.cursor = Some((meta.position.max(position), meta.clock.max(at)));
        }
        is_complete
    }

    /// Receives the next part of a snapshot. Returns `true` if it was the last part.
    fn receive_snapshot_part(&mut self, node: &Replica, rows_max: usize) -> bool {
        let meta = node.machine.meta();
        // Abandon a snapshot that has taken longer than the feed's retention period.
        self.partial_snapshot = self
            .partial_snapshot
            .take()
            .filter(|snapshot| feed::reaches_back_to(snapshot.since, meta.clock));
        let partial_snapshot = self.partial_snapshot.get_or_insert_with(|| PartialSnapshot {
            snapshot: feed::FeedSnapshotCursor::default(),
            since: meta.clock,
            entries: Vec::new(),
        });

        let part = partial_snapshot.snapshot.next_part(&node.tables, meta, &tenant(), rows_max);
        let (part_entries, is_last) = part.unwrap();
        partial_snapshot.entries.extend(part_entries.into_iter().map(wire_round_trip));

        if is_last {
            let entries = std::mem::take(&mut partial_snapshot.entries);
            self.partial_snapshot = None;
            self.revocation_index = Some(RevocationIndex::from_snapshot(rows_max as u64, &entries));
            self.cursor = Some((meta.position, meta.clock));
            self.from = meta.position;
            self.received_changes = Vec::new();
            self.snapshot_count += 1;
        }
        is_last
    }

    /// Returns whether the viewer received exactly the events between its start and its cursor.
    fn received_all(&self, history: &History) -> bool {
        let Some((cursor, _)) = self.cursor else { return true };
        let expected = history.expected_events.iter();
        expected
            .filter(|(position, _)| self.from < *position && *position <= cursor)
            .eq(&self.received_changes)
    }

    /// Returns whether the viewer has caught up with `node`.
    fn is_caught_up(&self, node: &Replica) -> bool {
        self.cursor.is_some_and(|(cursor, _)| cursor == node.machine.meta().position)
    }
}

/// Returns the cluster's and the view's verdict on every issued, unexpired access token, at the
/// same position.
fn compare_verdicts(
    viewer: &Viewer,
    node: &Replica,
    tokens: &[Token],
) -> Vec<(AccessClaims, Access, Access)> {
    let Some(revocation_index) = &viewer.revocation_index else { return Vec::new() };
    if !viewer.is_caught_up(node) {
        return Vec::new();
    }

    let meta = node.machine.meta();
    let clock = meta.clock;
    let unexpired_tokens = tokens
        .iter()
        .filter(|token| token.issued_position <= meta.position && clock < token.expires_at);

    let verdicts = unexpired_tokens.map(|Token { claims, .. }| {
        let cluster =
            read::check_access(&node.tables, clock, &tenant(), std::slice::from_ref(claims));
        let Ok(view_verdict) = access::check_claims(revocation_index, &claims.as_claims());
        (claims.clone(), cluster.unwrap()[0], view_verdict)
    });
    verdicts.collect()
}

/// Returns only the claims whose bit is set in `mask`.
fn mask_claims(claims: &AccessClaims, mask: u8) -> AccessClaims {
    fn keep_claim_if_bit_set<T: Clone>(claim: &Option<T>, mask: u8, bit: u8) -> Option<T> {
        claim.clone().filter(|_| mask & (1 << bit) != 0)
    }

    let client = keep_claim_if_bit_set(&claims.client, mask, 0);
    AccessClaims {
        // A `jti` is always checked together with its client.
        jti: keep_claim_if_bit_set(&claims.jti, mask, 1).filter(|_| client.is_some()),
        subject: keep_claim_if_bit_set(&claims.subject, mask, 2),
        client,
        device: keep_claim_if_bit_set(&claims.device, mask, 3),
        session: keep_claim_if_bit_set(&claims.session, mask, 4),
        family: keep_claim_if_bit_set(&claims.family, mask, 5),
        position: keep_claim_if_bit_set(&claims.position, mask, 6),
        // If `mask` removes the position claim, always keep `issued_at`. This test doesn't cover
        // tokens that lack both claims.
        issued_at: keep_claim_if_bit_set(&claims.issued_at, mask, 7)
            .or(claims.issued_at.filter(|_| mask & 64 == 0)),
    }
}

struct ViewSimulation {
    history: History,
    nodes: Vec<Replica>,
    viewers: Vec<Viewer>,
}

impl ViewSimulation {
    fn new() -> Self {
        let history = History::new();
        let mut nodes: Vec<_> = (0..NODES).map(|_| Replica::default()).collect();
        nodes.iter_mut().for_each(|node| node.apply(&history.committed_entries, usize::MAX));
        let viewers = (0..NODES).map(|node| Viewer { node, ..Viewer::default() }).collect();
        Self { history, nodes, viewers }
    }

    /// Applies a step to the cluster and to every viewer.
    fn step(&mut self, step: &Step) {
        self.history.step(&step.actions, DurationMs(step.pause_ms));
        for (viewer, (action, pick)) in self.viewers.iter_mut().zip(&step.watchers) {
            viewer.perform(*action, *pick, &mut self.nodes, &self.history);
        }
    }

    fn verdicts(&self, tokens: &[Token]) -> Vec<(AccessClaims, Access, Access)> {
        let viewers = self.viewers.iter();
        viewers
            .flat_map(|viewer| compare_verdicts(viewer, &self.nodes[viewer.node], tokens))
            .collect()
    }
}

fn config() -> ProptestConfig {
    let is_overridden = std::env::var("PROPTEST_CASES").is_ok();
    let default = ProptestConfig::default();
    let cases = if is_overridden { default.cases } else { 64 };
    ProptestConfig { cases, failure_persistence: None, ..default }
}

proptest! {
    #![proptest_config(config())]

    /// For access tokens with all claims, a view decides as `CheckAccess` does at the same
    /// position: the same basis, cause, position and time.
    #[test]
    fn revocation_view_and_cluster_give_the_same_token_check_results(steps in steps_strategy(60)) {
        let mut run = ViewSimulation::new();
        for step in &steps {
            run.step(step);
            for (claims, cluster, view) in run.verdicts(&run.history.tokens) {
                prop_assert_eq!(cluster, view, "{:?}", claims);
            }
        }
    }

    /// If a token lacks some claims, a view may differ from `CheckAccess`. That is allowed only if
    /// the token has a family or session, whose stored row gives the cluster more information.
    #[test]
    fn view_and_cluster_differ_only_as_documented_for_tokens_with_missing_claims(
        steps in steps_strategy(60),
        kept in prop::collection::vec(any::<u8>(), 40),
    ) {
        let mut run = ViewSimulation::new();
        for step in &steps {
            run.step(step);
            let tokens_with_claim_masks = run.history.tokens.iter().zip(kept.iter().cycle());
            let tokens_with_missing_claims = tokens_with_claim_masks.map(|(token, kept)| {
                let claims = mask_claims(&token.claims, *kept);
                Token { claims, ..token.clone() }
            });
            let tokens: Vec<_> = tokens_with_missing_claims.collect();

            for (claims, cluster, view) in run.verdicts(&tokens) {
                let denial_basis = |access| match access {
                    Access::Denied(denied) => Some(denied.basis),
                    Access::Active => None,
                };
                // The cluster found a revocation through the row of the family or session.
                let by_roots = matches!(denial_basis(cluster), Some(Basis::Family | Basis::Session))
                    && matches!(denial_basis(view), None | Some(Basis::IssuedAt));
                // If a token has no position claim, the view compares its less precise `iat` claim
                // with the times of revocations. The view may then deny a token that is active.
                let by_seconds = claims.position.is_none()
                    && cluster == Access::Active
                    && denial_basis(view) == Some(Basis::IssuedAt);

                let rows = claims.family.is_some() || claims.session.is_some();
                prop_assert!(
                    cluster == view || (rows && (by_roots || by_seconds)),
                    "{:?}: {:?}, but the view returns {:?}", claims, cluster, view
                );
            }
        }
    }

    /// A watcher that is disconnected at random, and resumes at another node, receives every event
    /// once and in order.
    #[test]
    fn a_watcher_receives_every_event_once(steps in steps_strategy(120)) {
        let mut run = ViewSimulation::new();
        for step in &steps {
            run.step(step);
            prop_assert!(run.viewers.iter().all(|viewer| viewer.received_all(&run.history)));
        }

        for viewer in &mut run.viewers {
            viewer.perform(WatcherAction::Heartbeat, 2, &mut run.nodes, &run.history);
            prop_assert!(viewer.received_all(&run.history));
        }
    }
}

/// Guards against vacuous property tests, in which nothing is denied or no watcher reconnects.
#[test]
fn random_test_histories_produce_every_possible_result_of_a_token_check() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut verdict_counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut snapshot_count = 0;
    let mut received_event_count = 0;

    for _ in 0..150 {
        let mut run = ViewSimulation::new();
        for step in steps_strategy(60).new_tree(&mut runner).unwrap().current() {
            run.step(&step);
            for (_, _, verdict) in run.verdicts(&run.history.tokens) {
                let verdict = match verdict {
                    Access::Active => "active".to_owned(),
                    Access::Denied(denied) => format!("{:?} {:?}", denied.basis, denied.cause),
                };
                *verdict_counts.entry(verdict).or_default() += 1;
            }
        }
        snapshot_count += run.viewers.iter().map(|viewer| viewer.snapshot_count).sum::<usize>();
        received_event_count +=
            run.viewers.iter().map(|viewer| viewer.received_changes.len()).sum::<usize>();
    }

    let expected = [
        "Family Evicted",
        "Family Family",
        "Family Reuse",
        "Family Suspension",
        "Jti AccessToken",
        "Position Cutoff",
        "Position Reauthentication",
        "Session Session",
        "Suspension Suspension",
        "active",
    ];
    let missing_verdicts: Vec<_> =
        expected.iter().filter(|verdict| !verdict_counts.contains_key(**verdict)).collect();
    assert!(
        missing_verdicts.is_empty(),
        "these verdicts never occurred: {missing_verdicts:?}; counts: {verdict_counts:?}"
    );
    assert!(
        verdict_counts["active"] > 1_000 && snapshot_count > 300 && received_event_count > 1_000,
        "{snapshot_count} snapshots, {received_event_count} events, {verdict_counts:?}"
    );
}
