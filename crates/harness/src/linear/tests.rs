//! Tests the checker with linearizable and non-linearizable histories.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::family::{Exchange, Family};
use super::lock::{Acquired, Lock};
use super::record::{Record, Refused, Register, When};
use super::session::{Session, Sign};
use super::subject::Subject;
use super::watch::Watch;
use super::*;
use jeton_core::ids::SecretDigest;

/// Builds a history with one caller for each call: start, end, operation. An end of 0 means an
/// unknown outcome.
fn history<O: Operation>(calls: impl IntoIterator<Item = (u64, u64, O)>) -> History<O> {
    let call = |(caller, (invoked, returned, operation))| {
        let returned = (returned > 0).then_some(returned);
        Call { caller, invoked, returned, operation }
    };
    History(calls.into_iter().enumerate().map(call).collect())
}

#[track_caller]
fn holds<O: Operation>(calls: impl IntoIterator<Item = (u64, u64, O)>) {
    if let Linearizability::Contradiction(history) = check(&history(calls)) {
        panic!("{history}");
    }
}

/// Returns the number of calls in the shortest counterexample. Panics if there is none.
#[track_caller]
fn breaks<O: Operation>(calls: impl IntoIterator<Item = (u64, u64, O)>) -> usize {
    match check(&history(calls)) {
        Linearizability::Contradiction(shortest) => shortest.0.len(),
        _ => panic!("expected a counterexample"),
    }
}

const A: SecretDigest = SecretDigest([1; 16]);
const B: SecretDigest = SecretDigest([2; 16]);

#[test]
fn one_token_has_one_successor() {
    let rotate = |presented, answer| Family::Rotate { presented, answer: Some(answer) };
    let rotated = Exchange::Rotated;
    let replayed = Exchange::Replayed;
    holds([(0, 5, rotate(0, replayed(A))), (1, 6, rotate(0, rotated(A)))]);
    assert_eq!(breaks([(0, 5, rotate(0, rotated(A))), (1, 6, rotate(0, rotated(B)))]), 2);
    assert_eq!(breaks([(0, 5, rotate(0, rotated(A))), (1, 6, rotate(0, replayed(B)))]), 2);
    // A rotation with an unknown outcome.
    let lost = Family::Rotate { presented: 0, answer: None };
    holds([(0, 0, lost.clone()), (1, 2, rotate(0, replayed(B))), (3, 4, rotate(1, rotated(A)))]);
    let early = Family::Validate { presented: 0, valid: true };
    holds([(0, 0, lost.clone()), (1, 2, early.clone())]);
    assert_eq!(breaks([(0, 0, lost), (1, 2, rotate(0, replayed(B))), (3, 4, early)]), 3);
    let late = [(0, 1, Family::Revoke), (2, 3, rotate(0, rotated(A)))];
    assert_eq!(breaks(late), 2);
    let superseded = Exchange::Superseded { newest: 2 };
    let three = [rotate(0, rotated(A)), rotate(1, rotated(B)), rotate(0, superseded)];
    holds((0..).step_by(2).zip(three).map(|(at, it)| (at, at + 1, it)));
}

#[test]
fn a_lock_has_one_holder_and_fences_grow() {
    let take = |holder, fence| Lock::Acquire { holder, answer: Some(Acquired::Granted(fence)) };
    let give = |holder, held| Lock::Release { holder, held };
    holds([(0, 1, take(1, 5)), (2, 3, give(1, Some(true))), (4, 5, take(2, 9))]);
    assert_eq!(breaks([(0, 1, take(1, 5)), (2, 3, take(2, 9))]), 2);
    assert_eq!(breaks([(0, 1, take(1, 5)), (2, 3, give(1, Some(true))), (4, 5, take(2, 4))]), 3);
    // The outcome of the release is unknown, so it may have happened.
    holds([(0, 1, take(1, 5)), (2, 0, give(1, None)), (4, 5, take(2, 9))]);
    let unseen = Lock::Acquire { holder: 3, answer: None };
    let refused = Lock::Acquire { holder: 4, answer: Some(Acquired::HeldBy(3)) };
    holds([(0, 0, unseen.clone()), (1, 2, refused), (3, 4, Lock::Look { held: Some((3, 7)) })]);
    let look = Lock::Look { held: None };
    assert_eq!(breaks([(0, 1, take(1, 5)), (2, 0, unseen), (3, 4, look)]), 3);
}

#[test]
fn a_value_is_consumed_once_and_reads_are_never_old() {
    let put = |value, when, answer| Record::Put { value, when, answer: Some(answer) };
    let consume = |answer| Record::Consume { answer: Some(answer) };
    let new = || put(7, When::Absent, Ok(1));
    holds([(0, 1, new()), (2, 5, consume(Err(Refused::Consumed))), (3, 6, consume(Ok(7)))]);
    assert_eq!(breaks([(0, 1, new()), (2, 5, consume(Ok(7))), (3, 6, consume(Ok(7)))]), 3);
    let old = Record::Get { found: None };
    let new_and_old = [(0, 1, new()), (2, 3, put(8, When::Version(1), Ok(2))), (4, 5, old.clone())];
    assert_eq!(breaks(new_and_old), 3);
    holds([(0, 4, new()), (1, 5, old)]);
}

#[test]
fn a_session_ends_once_and_a_logout_hits_what_was_there() {
    let end = |before| Session::End { before: Some(before) };
    let create = || Session::Create { made: Some(true) };
    holds([(0, 1, create()), (2, 5, end(Sign::Ended)), (3, 6, end(Sign::Active))]);
    let alive = Session::Look { found: Sign::Active };
    assert_eq!(breaks([(0, 1, create()), (2, 3, end(Sign::Active)), (4, 5, alive)]), 3);
    let look = |login, active| Subject::Look { login, active };
    let log_in = |login| Subject::LogIn { login };
    let cut = || Subject::LogOutEverywhere;
    holds([(0, 1, log_in(1)), (2, 5, cut()), (3, 4, log_in(2)), (6, 7, look(2, true))]);
    assert_eq!(breaks([(0, 1, log_in(1)), (2, 3, cut()), (4, 5, look(1, true))]), 3);
}

#[test]
fn watchers_receive_everything_in_one_order() {
    let revoke = |subject| Watch::Revoke { subject };
    let receive = |place, subject| Watch::Receive { place, subject: Some(subject) };
    let both = || [(0, 4, revoke(1)), (1, 5, revoke(2))];
    holds(both().into_iter().chain([(6, 7, receive(0, 2)), (8, 9, receive(1, 1))]));
    let others = [(6, 7, receive(0, 2)), (8, 9, receive(0, 1))];
    assert_eq!(breaks(both().into_iter().chain(others)), 4);
    let nothing = [(6, 7, Watch::Receive { place: 1, subject: None })];
    assert_eq!(breaks(both().into_iter().chain(nothing)), 3);
}

/// Simulates concurrent callers of a correct register, with random request and response delays.
fn random_history(rng: &mut StdRng, calls: u64) -> Vec<(u64, u64, Record)> {
    let mut register = Register::default();
    let mut history = Vec::new();
    for nth in 0..calls {
        let at = 10 * (nth + 1);
        let value = u32::try_from(nth).unwrap() + 1;
        let when = [When::Always, When::Absent, When::Version(rng.random_range(1..4))];
        let asked = match rng.random_range(0..10) {
            0..4 => Record::Get { found: None },
            4..8 => Record::Put { when: when[rng.random_range(0..3)], value, answer: None },
            8 => Record::Delete { existed: None },
            _ => Record::Consume { answer: None },
        };
        let answered = answer(&asked, &register);
        register = answered.apply(&register).remove(0);
        let before = rng.random_range(0..25);
        let after = rng.random_range(1..25);
        let lost = rng.random_bool(0.05) && asked.unanswered().is_some();
        let seen = if lost { (0, asked) } else { (at + after, answered) };
        history.push((at.saturating_sub(before), seen.0, seen.1));
    }
    history.sort_by_key(|(invoked, ..)| *invoked);
    history
}

/// Completes `request` with the only response that is possible in this state.
fn answer(asked: &Record, register: &Register) -> Record {
    let versions = 0..60;
    let refused = [Refused::Exists, Refused::Missing, Refused::Consumed].into_iter();
    let refused = refused.chain(versions.clone().map(Refused::Changed));
    let possible: Vec<Record> = match *asked {
        Record::Get { .. } => {
            let all = versions.flat_map(|version| (0..60).map(move |value| Some((version, value))));
            all.chain([None]).map(|found| Record::Get { found }).collect()
        }
        Record::Put { when, value, .. } => {
            let all = versions.map(Ok).chain(refused.map(Err));
            all.map(|it| Record::Put { when, value, answer: Some(it) }).collect()
        }
        Record::Delete { .. } => {
            [true, false].map(|it| Record::Delete { existed: Some(it) }).into()
        }
        Record::Consume { .. } => {
            let all = (0..60).map(Ok).chain(refused.map(Err));
            all.map(|it| Record::Consume { answer: Some(it) }).collect()
        }
    };
    let mut fitting = possible.into_iter().filter(|it| !it.apply(register).is_empty());
    fitting.next().expect("each operation has an answer")
}

#[test]
fn what_a_register_answers_is_explained_and_one_lie_is_found() {
    let mut found = 0;
    for seed in 0..60 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut honest = random_history(&mut rng, 40);
        holds(honest.clone());
        // A read of a value that was never written.
        let lie = Record::Get { found: Some((1, 999)) };
        let place = rng.random_range(0..honest.len());
        let (invoked, returned, _) = honest[place].clone();
        honest[place] = (invoked, returned.max(invoked + 1), lie);
        found += usize::from(breaks(honest) > 0);
    }
    assert_eq!(found, 60);
}
