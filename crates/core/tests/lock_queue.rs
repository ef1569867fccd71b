//! Tests long queues for a lock, in which every third waiter has died.

use jeton_core::budget::{Budget, Work};
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::limits::{ROLL_CALL_DELAY, ROLL_CALL_DURATION, WAITERS_PER_CONFIRMATION};
use jeton_core::reply::*;
use jeton_core::tables::MeteredTables;
use jeton_core::text::hex;
use jeton_core::{codec, inspect};

use crate::fixture::State;
use crate::golden::golden;

#[derive(Default)]
struct Notices(Vec<LeaseNotice>);

impl ApplyObserver for Notices {
    fn wants_replies(&self) -> bool {
        false
    }
    fn reply(&mut self, _: usize, _: Reply) {}
    fn event(&mut self, _: Event) {}
    fn lease(&mut self, notice: LeaseNotice) {
        self.0.push(notice);
    }
}

/// What applying one command has caused.
struct Applied {
    entry: Entry,
    position: Position,
    notices: Vec<LeaseNotice>,
    work: Work,
}

impl Applied {
    /// Returns the place of the waiter that got the lock.
    fn granted_place(&self) -> Option<Position> {
        self.notices.iter().find_map(|notice| match notice {
            LeaseNotice::Settled { place, reply } if reply.outcome.is_ok() => Some(*place),
            _ => None,
        })
    }

    /// Returns the lease that the command has granted.
    fn lease(&self) -> LeaseName {
        let Acquire { lock, holder, .. } = acquire();
        LeaseName { lock, holder, fence: self.position.into() }
    }
}

fn acquire() -> Acquire {
    let lock = LockName::new("l").unwrap();
    let holder = HolderId::new("worker").unwrap();
    Acquire { lock, holder, ttl: DurationMs::from_secs(60), wait: DurationMs::from_secs(600) }
}

fn apply(state: &mut State, operation: impl Into<Operation>) -> Applied {
    apply_after(state, DurationMs(0), operation.into())
}

fn apply_after(state: &mut State, lease_advance: DurationMs, operation: Operation) -> Applied {
    let commands = vec![state.command("acme", operation, DurationMs(0))];
    let entry = Entry::new(state.now, lease_advance, commands);
    state.index += 1;

    let budget = Budget::new(Work::UNLIMITED);
    let mut tables = MeteredTables::new(&mut state.tables, &budget);
    let mut notices = Notices::default();
    state.machine.apply(&mut tables, LogIndex(state.index), &entry, &mut notices).unwrap();
    let position = state.machine.meta().position;
    Applied { entry, position, notices: notices.0, work: budget.spent() }
}

fn confirm(places: &[Position]) -> Operation {
    Operation::ConfirmWaiters(ConfirmWaiters { lock: acquire().lock, places: places.to_vec() })
}

/// Queues `count` waiters, and runs the roll call that the first of them causes. Returns the places
/// of the live waiters, and the command that has ended the roll call.
fn run_roll_call(state: &mut State, count: usize) -> (Vec<Position>, Applied) {
    apply(state, Operation::RaiseLevel(Level::OF_ROLL_CALLS));
    let lease = apply(state, acquire()).lease();
    let places: Vec<_> = (0..count).map(|_| apply(state, acquire()).position).collect();
    let live_places: Vec<_> = places.chunks(3).flat_map(|three| &three[1..]).copied().collect();

    let expire = || Operation::ExpireLeases(Sweep { rows_max: 100 });
    apply(state, Release { lease });
    apply_after(state, ROLL_CALL_DELAY, expire());
    for group in live_places.chunks(WAITERS_PER_CONFIRMATION) {
        apply(state, confirm(group));
    }
    (live_places, apply_after(state, ROLL_CALL_DURATION, expire()))
}

/// Asserts that the live waiters get the lock in order while no further time passes. Returns the
/// most work that a hand-over took.
fn serve_live_waiters(count: usize) -> Work {
    let mut state = State::new();
    let (live_places, mut grant) = run_roll_call(&mut state, count);
    let mut work_max = Work::NONE;
    for place in live_places {
        assert_eq!(grant.granted_place(), Some(place));
        assert!(grant.notices.len() <= 3, "other waiters were woken: {:?}", grant.notices);

        let mut work = apply(&mut state, Renew { leases: vec![grant.lease()] }).work;
        grant = apply(&mut state, Release { lease: grant.lease() });
        work += grant.work;
        work_max = work_max.max(work);
    }
    assert_eq!(grant.granted_place(), None);
    work_max
}

#[test]
fn hand_over_among_2000_waiters_takes_no_more_work_than_among_ten() {
    let among_ten = serve_live_waiters(10);
    let among_2000 = serve_live_waiters(2_000);
    // Larger numbers may take a few more bytes.
    assert!(among_2000.0 < among_ten.0 + Work::rows(1).0, "{among_2000:?}, {among_ten:?}");
    assert!(among_2000 <= Work::ORDINARY, "a hand-over would be paced");
}

#[test]
fn roll_call_encodings_are_stable() {
    let mut state = State::new();
    let (live_places, _) = run_roll_call(&mut state, 3);
    let entry = apply(&mut state, confirm(&live_places)).entry;

    let mut lines = vec![("confirm".to_owned(), hex::encode(&codec::encode_entry(&entry)))];
    let rows = state.tables.rows().filter(|(key, _)| inspect::kind_name(key).starts_with("lock"));
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    golden("roll-call.txt", &lines);
}
