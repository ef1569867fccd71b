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

use super::marks::Marks;
use history::{Act, History, Replica, Token, tenant};

const CLUSTER: ClusterId = ClusterId([5; 16]);
/// Number of nodes that can be watched.
const NODES: usize = 3;

/// One test step: operations in the cluster, followed by an action of each watcher.
#[derive(Debug, Clone)]
struct Step {
    acts: Vec<Act>,
    pause_ms: u64,
    /// Each watcher's action, with a random argument.
    watchers: Vec<(Action, u8)>,
}

#[derive(Debug, Clone, Copy)]
enum Action {
    /// The watcher loses its connection, and resumes at a random node.
    CutOff,
    /// The watcher's node applies a few more entries, and sends a few rows.
    Receive,
    /// The watcher receives a probe's echo, after all committed events.
    Echo,
    /// The watcher prunes expired marks.
    Forget,
    /// The watcher restarts with an empty state.
    Anew,
}

fn act() -> impl Strategy<Value = Act> {
    (any::<u8>(), any::<u8>(), any::<u8>()).prop_map(|(what, who, pick)| Act { what, who, pick })
}

fn step() -> impl Strategy<Value = Step> {
    let doing = prop_oneof![
        3 => Just(Action::CutOff),
        6 => Just(Action::Receive),
        3 => Just(Action::Echo),
        2 => Just(Action::Forget),
        1 => Just(Action::Anew),
    ];
    let pause_ms = prop_oneof![
        20 => 0_u64..2_000,
        4 => 0_u64..1_800_000,
        // Longer than the feed's retention period.
        1 => 80_000_000_u64..100_000_000,
    ];
    let acts = prop::collection::vec(act(), 1..4);
    let watchers = prop::collection::vec((doing, any::<u8>()), 3);
    (acts, pause_ms, watchers).prop_map(|(acts, pause_ms, watchers)| Step {
        acts,
        pause_ms,
        watchers,
    })
}

fn steps(len: usize) -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(step(), len / 2..len)
}

/// A resource server. It watches one node after the other, with the server's feed and the resume
/// rules of [`crate::Watcher`], and updates its marks from that.
#[derive(Default)]
struct Viewer {
    node: usize,
    /// The cursor from which to resume, or `None` if a snapshot is needed.
    place: Option<(Position, UnixMs)>,
    taking: Option<PartialSnapshot>,
    marks: Option<Marks>,
    /// The position after which the viewer must receive every event.
    from: Position,
    received: Vec<(Position, Change)>,
    snapshots: usize,
}

/// A snapshot that is being received in parts, while other things happen.
struct PartialSnapshot {
    snapshot: feed::Snapshot,
    since: UnixMs,
    entries: Vec<FeedEntry>,
}

/// Encodes an entry for the wire, and decodes it again.
fn sent(entry: FeedEntry) -> FeedEntry {
    wire::event_from(wire::event(CLUSTER, &entry)).unwrap().1
}

impl Viewer {
    fn does(&mut self, what: Action, pick: u8, nodes: &mut [Replica], history: &History) {
        let rows_max = usize::from(pick % 3) + 1;
        match what {
            Action::CutOff => {
                self.node = usize::from(pick) % NODES;
                self.taking = None;
                // A new stream starts with a read barrier, so the node catches up.
                nodes[self.node].apply(&history.committed, usize::MAX);
                let clock = nodes[self.node].machine.meta().clock;
                if !self.place.is_some_and(|(_, at)| feed::reaches_back_to(at, clock)) {
                    self.place = None;
                }
            }
            Action::Receive => {
                nodes[self.node].apply(&history.committed, usize::from(pick % 3));
                self.receive(&nodes[self.node], rows_max);
            }
            Action::Echo => {
                nodes[self.node].apply(&history.committed, usize::MAX);
                while !self.receive(&nodes[self.node], rows_max) {}
                let missing = history.expected.last().map(|(last, _)| *last);
                assert!(missing <= self.place.map(|(position, _)| position));
            }
            Action::Forget => {
                if let (Some(marks), Some((_, at))) = (&self.marks, self.place) {
                    let fewer = marks.forget(at);
                    self.marks = fewer.or_else(|| self.marks.take());
                }
            }
            Action::Anew => {
                let node = self.node;
                let snapshots = self.snapshots;
                *self = Self { node, snapshots, ..Self::default() };
            }
        }
    }

    /// Receives a part of the feed. Returns `true` if the node had no more.
    fn receive(&mut self, node: &Replica, rows_max: usize) -> bool {
        let meta = node.machine.meta();
        let Some((position, at)) = self.place else {
            return self.take_part(node, rows_max);
        };
        let found = feed::entries(&node.tables, &tenant(), position, rows_max).unwrap();
        if !feed::reaches_back_to(at, meta.clock) {
            self.place = None;
            return false;
        }
        let all = found.len() < rows_max;
        for entry in found {
            let entry = sent(entry);
            self.place = Some((entry.position, entry.at));
            self.received.extend(entry.changes.iter().map(|it| (entry.position, it.clone())));
            let grown = self.marks.as_ref().unwrap().take(&entry);
            self.marks = grown.or_else(|| self.marks.take());
        }
        if all {
            self.place = Some((meta.position.max(position), meta.clock.max(at)));
        }
        all
    }

    /// Receives the next part of a snapshot.
    fn take_part(&mut self, node: &Replica, rows_max: usize) -> bool {
        let meta = node.machine.meta();
        // Abandon a snapshot that has taken longer than the feed's retention period.
        self.taking = self.taking.take().filter(|it| feed::reaches_back_to(it.since, meta.clock));
        let taking = self.taking.get_or_insert_with(|| PartialSnapshot {
            snapshot: feed::Snapshot::default(),
            since: meta.clock,
            entries: Vec::new(),
        });
        let part = taking.snapshot.part(&node.tables, meta, &tenant(), rows_max);
        let (found, last) = part.unwrap();
        taking.entries.extend(found.into_iter().map(sent));
        if last {
            let entries = std::mem::take(&mut taking.entries);
            self.taking = None;
            self.marks = Some(Marks::of(rows_max as u64, &entries));
            self.place = Some((meta.position, meta.clock));
            self.from = meta.position;
            self.received = Vec::new();
            self.snapshots += 1;
        }
        last
    }

    /// Returns whether the viewer received exactly the events between its start and its cursor.
    fn received_all(&self, history: &History) -> bool {
        let Some((place, _)) = self.place else { return true };
        let expected = history.expected.iter();
        expected
            .filter(|(position, _)| self.from < *position && *position <= place)
            .eq(&self.received)
    }

    /// Returns whether the viewer has caught up with `node`.
    fn is_level(&self, node: &Replica) -> bool {
        self.place.is_some_and(|(place, _)| place == node.machine.meta().position)
    }
}

/// Returns the cluster's and the view's verdict on every issued, unexpired access token, at the
/// same position.
fn both(viewer: &Viewer, node: &Replica, tokens: &[Token]) -> Vec<(AccessClaims, Access, Access)> {
    let Some(marks) = &viewer.marks else { return Vec::new() };
    if !viewer.is_level(node) {
        return Vec::new();
    }
    let meta = node.machine.meta();
    let clock = meta.clock;
    let alive = tokens.iter().filter(|it| it.made_at <= meta.position && clock < it.ends_at);
    let asked = alive.map(|Token { claims, .. }| {
        let of_core =
            read::check_access(&node.tables, clock, &tenant(), std::slice::from_ref(claims));
        let Ok(of_view) = access::check_claims(marks, &claims.as_claims());
        (claims.clone(), of_core.unwrap()[0], of_view)
    });
    asked.collect()
}

/// Returns only the claims whose bit is set in `mask`.
fn lacking(claims: &AccessClaims, kept: u8) -> AccessClaims {
    fn keep<T: Clone>(claim: &Option<T>, kept: u8, bit: u8) -> Option<T> {
        claim.clone().filter(|_| kept & (1 << bit) != 0)
    }
    let client = keep(&claims.client, kept, 0);
    AccessClaims {
        // A `jti` is always checked together with its client.
        jti: keep(&claims.jti, kept, 1).filter(|_| client.is_some()),
        subject: keep(&claims.subject, kept, 2),
        client,
        device: keep(&claims.device, kept, 3),
        session: keep(&claims.session, kept, 4),
        family: keep(&claims.family, kept, 5),
        position: keep(&claims.position, kept, 6),
        // Keep `issued_at` if the position is dropped. Tokens with neither are not tested here.
        issued_at: keep(&claims.issued_at, kept, 7).or(claims.issued_at.filter(|_| kept & 64 == 0)),
    }
}

struct Run {
    history: History,
    nodes: Vec<Replica>,
    viewers: Vec<Viewer>,
}

impl Run {
    fn new() -> Self {
        let history = History::new();
        let mut nodes: Vec<_> = (0..NODES).map(|_| Replica::default()).collect();
        nodes.iter_mut().for_each(|node| node.apply(&history.committed, usize::MAX));
        let viewers = (0..NODES).map(|node| Viewer { node, ..Viewer::default() }).collect();
        Self { history, nodes, viewers }
    }

    /// Applies a step to the cluster and to every viewer.
    fn step(&mut self, step: &Step) {
        self.history.step(&step.acts, DurationMs(step.pause_ms));
        for (viewer, (doing, pick)) in self.viewers.iter_mut().zip(&step.watchers) {
            viewer.does(*doing, *pick, &mut self.nodes, &self.history);
        }
    }

    fn answers(&self, tokens: &[Token]) -> Vec<(AccessClaims, Access, Access)> {
        let viewers = self.viewers.iter();
        viewers.flat_map(|viewer| both(viewer, &self.nodes[viewer.node], tokens)).collect()
    }
}

fn config() -> ProptestConfig {
    let asked = std::env::var("PROPTEST_CASES").is_ok();
    let default = ProptestConfig::default();
    let cases = if asked { default.cases } else { 64 };
    ProptestConfig { cases, failure_persistence: None, ..default }
}

proptest! {
    #![proptest_config(config())]

    /// For access tokens with all claims, a view decides as `CheckAccess` does at the same
    /// position: the same basis, cause, position and time.
    #[test]
    fn a_view_answers_as_the_cluster_does(steps in steps(60)) {
        let mut run = Run::new();
        for step in &steps {
            run.step(step);
            for (claims, of_core, of_view) in run.answers(&run.history.tokens) {
                prop_assert_eq!(of_core, of_view, "{:?}", claims);
            }
        }
    }

    /// For tokens with missing claims, a view differs from `CheckAccess` only where the cluster
    /// uses the rows of families and sessions.
    #[test]
    fn claims_that_are_missing_cost_what_the_documents_say(
        steps in steps(60),
        kept in prop::collection::vec(any::<u8>(), 40),
    ) {
        let mut run = Run::new();
        for step in &steps {
            run.step(step);
            let full = run.history.tokens.iter().zip(kept.iter().cycle());
            let lacking = full.map(|(token, kept)| {
                let claims = lacking(&token.claims, *kept);
                Token { claims, ..token.clone() }
            });
            let tokens: Vec<_> = lacking.collect();
            for (claims, of_core, of_view) in run.answers(&tokens) {
                let basis = |access| match access {
                    Access::Denied(denied) => Some(denied.basis),
                    Access::Active => None,
                };
                let by_roots = matches!(basis(of_core), Some(Basis::Family | Basis::Session))
                    && matches!(basis(of_view), None | Some(Basis::IssuedAt));
                let by_seconds = claims.position.is_none()
                    && of_core == Access::Active
                    && basis(of_view) == Some(Basis::IssuedAt);
                let rows = claims.family.is_some() || claims.session.is_some();
                prop_assert!(
                    of_core == of_view || (rows && (by_roots || by_seconds)),
                    "{:?}: {:?}, and the view says {:?}", claims, of_core, of_view
                );
            }
        }
    }

    /// A watcher that is cut off at random, and continues at another node, receives every event
    /// once and in order.
    #[test]
    fn a_watcher_receives_every_event_once(steps in steps(120)) {
        let mut run = Run::new();
        for step in &steps {
            run.step(step);
            prop_assert!(run.viewers.iter().all(|viewer| viewer.received_all(&run.history)));
        }
        for viewer in &mut run.viewers {
            viewer.does(Action::Echo, 2, &mut run.nodes, &run.history);
            prop_assert!(viewer.received_all(&run.history));
        }
    }
}

/// Guards against vacuous property tests, in which nothing is denied or no watcher reconnects.
#[test]
fn random_histories_reach_every_answer() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let mut snapshots = 0;
    let mut received = 0;
    for _ in 0..150 {
        let mut run = Run::new();
        for step in steps(60).new_tree(&mut runner).unwrap().current() {
            run.step(&step);
            for (_, _, answer) in run.answers(&run.history.tokens) {
                let answer = match answer {
                    Access::Active => "active".to_owned(),
                    Access::Denied(denied) => format!("{:?} {:?}", denied.basis, denied.cause),
                };
                *seen.entry(answer).or_default() += 1;
            }
        }
        snapshots += run.viewers.iter().map(|viewer| viewer.snapshots).sum::<usize>();
        received += run.viewers.iter().map(|viewer| viewer.received.len()).sum::<usize>();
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
    let missing: Vec<_> = expected.iter().filter(|answer| !seen.contains_key(**answer)).collect();
    assert!(missing.is_empty(), "never answered: {missing:?} of {seen:?}");
    assert!(
        seen["active"] > 1_000 && snapshots > 300 && received > 1_000,
        "{snapshots} snapshots, {received} events, {seen:?}"
    );
}
