//! Revokes logins in random ways, and checks that up-to-date views agree with `CheckAccess`. The
//! access tokens have no device claim, and are still checked after `access_ttl_max` has passed.
//!
//! For a longer run: `JETON_VIEW_SEEDS=5000 cargo test --lib view::tests::agreement`.

use std::collections::BTreeMap;

use jeton_core::access::{self, Access, AccessClaims};
use jeton_core::command::*;
use jeton_core::feed::{self, FeedClock, FeedSnapshotCursor, HorizonCursor};
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::read;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::history::{Action, History, Token, tenant};
use super::{RevocationIndex, wire_round_trip};

/// The number of times that each comparison outcome has occurred.
type OutcomeCounts = BTreeMap<&'static str, usize>;

struct Scenario {
    seed: u64,
    random_draw_count: u64,
    history: History,
    access_ttl: DurationMs,
}

impl Scenario {
    fn random_below(&mut self, bound: u64) -> u64 {
        self.random_draw_count += 1;
        xxh3_64_with_seed(&self.random_draw_count.to_le_bytes(), self.seed) % bound
    }

    fn apply(&mut self, operation: Operation) {
        let previous_token_count = self.history.tokens.len();
        let reply = self.history.commit(vec![operation.clone()]).remove(0);
        self.history.record_reply(operation, &reply);

        // Remove the device claim from the newly issued access tokens, and make them expire after
        // the scenario's `access_ttl`.
        for token in &mut self.history.tokens[previous_token_count..] {
            token.claims.device = None;
            token.expires_at = reply.at.plus(self.access_ttl);
        }
    }

    /// Generates a random operation of `kind`, as numbered in [`History::operation`].
    fn operation(&mut self, kind: u8) -> Operation {
        let act = Action {
            kind,
            flags: self.random_below(256) as u8,
            target: self.random_below(256) as u8,
        };
        self.history.operation(act)
    }

    fn recent_family(&mut self) -> Option<FamilyId> {
        let offset_from_newest = self.random_below(4) as usize;
        self.history
            .tokens
            .iter()
            .rev()
            .filter_map(|token| token.claims.family)
            .nth(offset_from_newest)
    }

    fn grant(&mut self) -> GrantId {
        GrantId::new(&self.random_below(6).to_string()).unwrap()
    }

    fn login(&mut self, parent: Option<FamilyId>) {
        let Operation::CreateFamily(mut login) = self.operation(2) else { unreachable!() };
        login.parent = parent;
        login.grant = (self.random_below(3) == 0).then(|| self.grant());
        login.idle = (self.random_below(6) == 0).then_some(DurationMs::from_secs(60));
        login.attributes = vec![("region".into(), self.random_below(4).to_string().into())];
        if self.random_below(6) == 0 {
            login.device = DeviceId::new("desk").ok();
        }
        self.apply(Operation::CreateFamily(login));
    }

    /// Creates so many child families that revoking their parent produces more events than one
    /// command can write.
    fn exchange_many(&mut self) {
        let parent = self.recent_family();
        for number in 0..270 {
            let Operation::CreateFamily(login) = self.operation(2) else { unreachable!() };
            let login = CreateFamily { parent, cap: None, session: None, ..*login }.into();
            // Only every 30th child family gets an access token that the test checks later.
            if number % 30 == 29 {
                self.apply(login);
            } else {
                self.history.commit(vec![login]);
            }
        }
    }

    /// Runs one batch of a revocation's sweep. Returns `false` if no sweep was due.
    fn sweep(&mut self) -> bool {
        let due_sweep = read::next_revocation_sweep(&self.history.tables, None).unwrap();
        let Some(read::DueSweep { tenant, revocation, .. }) = due_sweep else { return false };
        let rows_max = 1 + self.random_below(80) as u32;
        self.apply(Operation::SweepRevocation(SweepRevocation { tenant, revocation, rows_max }));
        true
    }

    fn step(&mut self, suspended: &mut Vec<Suspendable>) {
        self.history.elapsed.0 += self.random_below(10_000);
        let operation = match self.random_below(32) {
            0..=3 => return self.login(None),
            4..=10 => {
                let parent = self.recent_family();
                return self.login(parent);
            }
            11 => Operation::RevokeGrant(RevokeGrant { grant: self.grant(), reason: None }),
            12 => {
                let Operation::RevokeWhere(mut revocation) = self.operation(12) else {
                    unreachable!()
                };
                let region = Some(self.random_below(4).to_string().into());
                revocation.matching = Criteria { region, ..Criteria::default() };
                Operation::RevokeWhere(revocation)
            }
            13 => {
                self.access_ttl = DurationMs::from_secs(20 + self.random_below(300));
                self.ttl_change()
            }
            14 | 15 => match self.recent_family() {
                Some(id) => {
                    Operation::Suspend(Suspend { what: Suspendable::Family(id), reason: None })
                }
                None => return,
            },
            16..=19 if !suspended.is_empty() => {
                let index = self.random_below(suspended.len() as u64) as usize;
                Operation::Resume(Resume { what: suspended.swap_remove(index) })
            }
            _ => {
                // Each number selects a type of operation in `History::operation`. Numbers that are
                // listed several times are chosen more often.
                let kinds = [0, 0, 0, 7, 9, 10, 11, 12, 12, 12, 14, 15, 17, 17, 19];
                let kind = kinds[self.random_below(kinds.len() as u64) as usize];
                self.operation(kind)
            }
        };

        if let Operation::Suspend(suspend) = &operation {
            suspended.push(suspend.what.clone());
        }
        self.apply(operation);
    }

    fn ttl_change(&self) -> Operation {
        let mut change = SetTenant { version: None, changes: Default::default() };
        change.changes.access_ttl_max = Some(self.access_ttl);
        Operation::SetTenant(change)
    }
}

/// A view that reads the revocation feed directly from the state machine, as a node would send it.
struct SimulatedView {
    revocation_index: RevocationIndex,
    position: Position,
    history_start_cursor: HorizonCursor,
}

impl SimulatedView {
    fn load(history: &History) -> Self {
        let meta = history.machine.meta();
        let mut snapshot = FeedSnapshotCursor::default();
        let mut entries = Vec::new();
        loop {
            let (part, is_last) = snapshot.next_part(&history.tables, meta, &tenant(), 64).unwrap();
            entries.extend(part.into_iter().map(wire_round_trip));
            if is_last {
                let revocation_index = RevocationIndex::from_snapshot(7, &entries);
                return Self {
                    revocation_index,
                    position: meta.position,
                    history_start_cursor: HorizonCursor::default(),
                };
            }
        }
    }

    /// Applies all new events, and then simulates a heartbeat response.
    fn receive_heartbeat(&mut self, history: &History) {
        let meta = history.machine.meta();
        for entry in feed::entries(&history.tables, &tenant(), self.position, 10_000).unwrap() {
            if let Some(grown) = self.revocation_index.apply(&wire_round_trip(entry)) {
                self.revocation_index = grown;
            }
        }
        self.position = meta.position;

        let now = FeedClock::load(&history.tables, meta).unwrap().confirmed_now();
        let history_start =
            self.history_start_cursor.advance(&history.tables, meta, &tenant(), now).unwrap();
        self.revocation_index.set_horizon(history_start, UnixMs(0));
        if let Some(pruned) = self.revocation_index.prune(now) {
            self.revocation_index = pruned;
        }
    }

    /// Checks a token in both the view and the cluster, and panics if they disagree. Returns a
    /// label for the outcome, for the coverage counts.
    fn compare(&self, scenario: &Scenario, token: &Token, claims: AccessClaims) -> &'static str {
        let Scenario { seed, history, .. } = scenario;
        let now = history.machine.meta().clock;
        let claims = [claims];
        let cluster = read::check_access(&history.tables, now, &tenant(), &claims).unwrap()[0];
        let claims = claims[0].as_claims();
        let Ok(view_verdict) = access::check_claims(&self.revocation_index, &claims);

        match (view_verdict, cluster) {
            (Access::Denied(_), Access::Denied(_)) => "denied",
            (Access::Denied(_), Access::Active) if token.expires_at <= now => "expired",
            // If one ancestor family has expired, the cluster may overlook the suspension of
            // another ancestor, whereas the view still denies the token.
            (Access::Denied(_), Access::Active) if has_ended(history, claims.family) => "expired",
            (Access::Active, _) if !self.revocation_index.covers(&claims) => {
                assert!(token.expires_at <= now, "seed {seed}: {claims:?} predates the history");
                if cluster == Access::Active { "expired" } else { "revoked, then pruned" }
            }
            (Access::Active, Access::Active) => "active",
            _ => panic!(
                "seed {seed}: {claims:?}: the view has {view_verdict:?}, the cluster {cluster:?}"
            ),
        }
    }
}

fn has_ended(history: &History, family: Option<FamilyId>) -> bool {
    let now = history.machine.meta().clock;
    family
        .is_some_and(|id| read::family(&history.tables, now, &tenant(), id).unwrap().dead.is_some())
}

fn run(seed: u64, coverage: &mut OutcomeCounts) {
    let access_ttl = DurationMs::from_secs(120);
    let mut scenario = Scenario { seed, random_draw_count: 0, history: History::new(), access_ttl };
    let mut suspended_targets = Vec::new();
    scenario.apply(scenario.ttl_change());
    scenario.apply(Operation::RaiseLevel(Level::RELEASE_0_3));
    let mut view = SimulatedView::load(&scenario.history);

    // For some seeds, write part of the history before the upgrade to the newest level.
    if seed % 3 == 1 {
        (0..20).for_each(|_| scenario.step(&mut suspended_targets));
    }
    scenario.apply(Operation::RaiseLevel(Level::KNOWN));
    while scenario.sweep() {}

    for step in 0..80 {
        if seed % 8 == 2 && step == 12 {
            scenario.exchange_many();
        }
        scenario.step(&mut suspended_targets);
        while scenario.random_below(2) == 0 && scenario.sweep() {}
        view.receive_heartbeat(&scenario.history);

        // The view doesn't count as fresh while a sweep still has events to write.
        if feed::is_incomplete(&scenario.history.tables, &tenant()).unwrap() {
            *coverage.entry("incomplete").or_default() += 1;
            continue;
        }

        // Occasionally replace the view with a new one that starts from a snapshot.
        if scenario.random_below(20) == 0 {
            view = SimulatedView::load(&scenario.history);
            view.receive_heartbeat(&scenario.history);
        }

        for (number, token) in scenario.history.tokens.iter().enumerate() {
            // Every fourth token has no `iat` claim.
            let issued_at = token.claims.issued_at.filter(|_| number % 4 != 3);
            let claims = AccessClaims { issued_at, ..token.claims.clone() };
            *coverage.entry(view.compare(&scenario, token, claims)).or_default() += 1;
        }
    }
}

#[test]
fn fresh_view_accepts_exactly_the_tokens_that_the_cluster_accepts() {
    let seeds = std::env::var("JETON_VIEW_SEEDS").map_or(32, |seeds| seeds.parse().unwrap());
    let mut coverage = OutcomeCounts::new();
    (0..seeds).for_each(|seed| run(seed, &mut coverage));

    for situation in ["active", "denied", "incomplete", "revoked, then pruned"] {
        assert!(coverage.get(situation) > Some(&20), "too few of {situation}: {coverage:?}");
    }
}
