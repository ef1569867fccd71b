//! Tests the checker with linearizable and non-linearizable histories.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::family::{Family, RotateOutcome};
use super::lock::{AcquireOutcome, Lock};
use super::record::{PutCondition, Record, RecordRefusal, Register};
use super::session::{Session, SessionState};
use super::subject::Subject;
use super::watch::Watch;
use super::*;
use jeton_core::ids::SecretDigest;

/// Builds a history from tuples of start tick, end tick and operation. Each call gets its own
/// caller. An end tick of 0 means that the outcome is unknown.
fn history<O: Operation>(calls: impl IntoIterator<Item = (u64, u64, O)>) -> History<O> {
    let call = |(caller, (invoked, returned, operation))| {
        let returned = (returned > 0).then_some(returned);
        Call { caller, invoked, returned, operation }
    };
    History(calls.into_iter().enumerate().map(call).collect())
}

#[track_caller]
fn assert_linearizable<O: Operation>(calls: impl IntoIterator<Item = (u64, u64, O)>) {
    if let Linearizability::Contradiction(history) = check(&history(calls)) {
        panic!("{history}");
    }
}

/// Returns the number of calls in the shortest counterexample. Panics if there is none.
#[track_caller]
fn counterexample_len<O: Operation>(calls: impl IntoIterator<Item = (u64, u64, O)>) -> usize {
    match check(&history(calls)) {
        Linearizability::Contradiction(shortest) => shortest.0.len(),
        _ => panic!("expected a counterexample"),
    }
}

const DIGEST_A: SecretDigest = SecretDigest([1; 16]);
const DIGEST_B: SecretDigest = SecretDigest([2; 16]);

#[test]
fn history_in_which_a_token_has_two_successors_is_not_linearizable() {
    let rotate = |presented, answer| Family::Rotate { presented, answer: Some(answer) };
    let rotated = RotateOutcome::Rotated;
    let replayed = RotateOutcome::Replayed;

    // Concurrent rotations of one token must return the same successor.
    assert_linearizable([
        (0, 5, rotate(0, replayed(DIGEST_A))),
        (1, 6, rotate(0, rotated(DIGEST_A))),
    ]);
    assert_eq!(
        counterexample_len([
            (0, 5, rotate(0, rotated(DIGEST_A))),
            (1, 6, rotate(0, rotated(DIGEST_B)))
        ]),
        2
    );
    assert_eq!(
        counterexample_len([
            (0, 5, rotate(0, rotated(DIGEST_A))),
            (1, 6, rotate(0, replayed(DIGEST_B)))
        ]),
        2
    );

    // A rotation with an unknown outcome may or may not have happened. Once a replay has proved
    // that the rotation happened, the token of generation 0 must no longer be reported as valid.
    let unknown_rotation = Family::Rotate { presented: 0, answer: None };
    assert_linearizable([
        (0, 0, unknown_rotation.clone()),
        (1, 2, rotate(0, replayed(DIGEST_B))),
        (3, 4, rotate(1, rotated(DIGEST_A))),
    ]);
    let first_token_valid = Family::Validate { presented: 0, valid: true };
    assert_linearizable([(0, 0, unknown_rotation.clone()), (1, 2, first_token_valid.clone())]);
    assert_eq!(
        counterexample_len([
            (0, 0, unknown_rotation),
            (1, 2, rotate(0, replayed(DIGEST_B))),
            (3, 4, first_token_valid)
        ]),
        3
    );

    let rotation_after_revocation = [(0, 1, Family::Revoke), (2, 3, rotate(0, rotated(DIGEST_A)))];
    assert_eq!(counterexample_len(rotation_after_revocation), 2);

    // After two rotations, the first token is superseded.
    let superseded = RotateOutcome::Superseded { newest: 2 };
    let rotations =
        [rotate(0, rotated(DIGEST_A)), rotate(1, rotated(DIGEST_B)), rotate(0, superseded)];
    assert_linearizable(
        (0..).step_by(2).zip(rotations).map(|(tick, operation)| (tick, tick + 1, operation)),
    );
}

#[test]
fn lock_history_with_two_holders_or_a_decreasing_fence_is_not_linearizable() {
    let acquire =
        |holder, fence| Lock::Acquire { holder, answer: Some(AcquireOutcome::Granted(fence)) };
    let release = |holder, held| Lock::Release { holder, held };

    assert_linearizable([
        (0, 1, acquire(1, 5)),
        (2, 3, release(1, Some(true))),
        (4, 5, acquire(2, 9)),
    ]);

    // Neither a second holder nor a decreasing fence is linearizable.
    assert_eq!(counterexample_len([(0, 1, acquire(1, 5)), (2, 3, acquire(2, 9))]), 2);
    assert_eq!(
        counterexample_len([
            (0, 1, acquire(1, 5)),
            (2, 3, release(1, Some(true))),
            (4, 5, acquire(2, 4))
        ]),
        3
    );

    // The outcome of the release is unknown, so it may have happened.
    assert_linearizable([(0, 1, acquire(1, 5)), (2, 0, release(1, None)), (4, 5, acquire(2, 9))]);

    // An `Acquire` with an unknown outcome can explain why later calls find the lock held. It can't
    // explain why a lock that another holder has acquired is found free.
    let unknown_acquire = Lock::Acquire { holder: 3, answer: None };
    let refused_acquire = Lock::Acquire { holder: 4, answer: Some(AcquireOutcome::HeldBy(3)) };
    assert_linearizable([
        (0, 0, unknown_acquire.clone()),
        (1, 2, refused_acquire),
        (3, 4, Lock::Look { held: Some((3, 7)) }),
    ]);
    let read = Lock::Look { held: None };
    assert_eq!(
        counterexample_len([(0, 1, acquire(1, 5)), (2, 0, unknown_acquire), (3, 4, read)]),
        3
    );
}

#[test]
fn record_history_with_a_double_consume_or_a_stale_read_is_not_linearizable() {
    let put = |value, when, answer| Record::Put { value, when, answer: Some(answer) };
    let consume = |answer| Record::Consume { answer: Some(answer) };
    let create = || put(7, PutCondition::Absent, Ok(1));

    assert_linearizable([
        (0, 1, create()),
        (2, 5, consume(Err(RecordRefusal::Consumed))),
        (3, 6, consume(Ok(7))),
    ]);
    assert_eq!(
        counterexample_len([(0, 1, create()), (2, 5, consume(Ok(7))), (3, 6, consume(Ok(7)))]),
        3
    );

    // A read may miss the record only if it is concurrent with the record's creation.
    let read_missing = Record::Get { found: None };
    let stale_read_history = [
        (0, 1, create()),
        (2, 3, put(8, PutCondition::Version(1), Ok(2))),
        (4, 5, read_missing.clone()),
    ];
    assert_eq!(counterexample_len(stale_read_history), 3);
    assert_linearizable([(0, 4, create()), (1, 5, read_missing)]);
}

#[test]
fn history_with_a_session_or_login_active_after_its_logout_is_not_linearizable() {
    let end = |before| Session::End { before: Some(before) };
    let create = || Session::Create { made: Some(true) };

    assert_linearizable([
        (0, 1, create()),
        (2, 5, end(SessionState::Ended)),
        (3, 6, end(SessionState::Active)),
    ]);
    let read_active = Session::Look { found: SessionState::Active };
    assert_eq!(
        counterexample_len([
            (0, 1, create()),
            (2, 3, end(SessionState::Active)),
            (4, 5, read_active)
        ]),
        3
    );

    // A login that overlaps the call "log out everywhere" may stay active. A login that completed
    // before that call must be revoked.
    let read = |login, active| Subject::Look { login, active };
    let log_in = |login| Subject::LogIn { login };
    let log_out = || Subject::LogOutEverywhere;
    assert_linearizable([
        (0, 1, log_in(1)),
        (2, 5, log_out()),
        (3, 4, log_in(2)),
        (6, 7, read(2, true)),
    ]);
    assert_eq!(
        counterexample_len([(0, 1, log_in(1)), (2, 3, log_out()), (4, 5, read(1, true))]),
        3
    );
}

#[test]
fn watchers_receive_all_revocations_in_the_same_order() {
    let revoke = |subject| Watch::Revoke { subject };
    let receive = |place, subject| Watch::Receive { place, subject: Some(subject) };
    let concurrent_revocations = || [(0, 4, revoke(1)), (1, 5, revoke(2))];

    assert_linearizable(
        concurrent_revocations().into_iter().chain([(6, 7, receive(0, 2)), (8, 9, receive(1, 1))]),
    );

    let conflicting_orders = [(6, 7, receive(0, 2)), (8, 9, receive(0, 1))];
    assert_eq!(
        counterexample_len(concurrent_revocations().into_iter().chain(conflicting_orders)),
        4
    );

    let missed_revocation = [(6, 7, Watch::Receive { place: 1, subject: None })];
    assert_eq!(
        counterexample_len(concurrent_revocations().into_iter().chain(missed_revocation)),
        3
    );
}

/// Simulates concurrent callers of a correct register, with random request and response delays.
fn random_history(rng: &mut StdRng, calls: u64) -> Vec<(u64, u64, Record)> {
    let mut register = Register::default();
    let mut history = Vec::new();
    for nth in 0..calls {
        let tick = 10 * (nth + 1);
        let value = u32::try_from(nth).unwrap() + 1;
        let when = [
            PutCondition::Always,
            PutCondition::Absent,
            PutCondition::Version(rng.random_range(1..4)),
        ];
        let request = match rng.random_range(0..10) {
            0..4 => Record::Get { found: None },
            4..8 => Record::Put { when: when[rng.random_range(0..3)], value, answer: None },
            8 => Record::Delete { existed: None },
            _ => Record::Consume { answer: None },
        };

        let completed_operation = with_response(&request, &register);
        register = completed_operation.apply(&register).remove(0);

        // The operation takes effect at `tick`. Let the call start a random time before `tick`, and
        // return a random time after it. Simulate a lost response for 5 % of the writes.
        let request_delay = rng.random_range(0..25);
        let response_delay = rng.random_range(1..25);
        let is_response_lost = rng.random_bool(0.05) && request.without_response().is_some();
        let end_and_operation = if is_response_lost {
            (0, request)
        } else {
            (tick + response_delay, completed_operation)
        };
        history.push((
            tick.saturating_sub(request_delay),
            end_and_operation.0,
            end_and_operation.1,
        ));
    }

    history.sort_by_key(|(invoked, ..)| *invoked);
    history
}

/// Completes `request` with the only response that is possible in this state.
fn with_response(request: &Record, register: &Register) -> Record {
    // List all candidate responses. Versions and values stay below 60 in these short histories.
    let versions = 0..60;
    let refusals =
        [RecordRefusal::Exists, RecordRefusal::Missing, RecordRefusal::Consumed].into_iter();
    let refusals = refusals.chain(versions.clone().map(RecordRefusal::Changed));
    let candidates: Vec<Record> = match *request {
        Record::Get { .. } => {
            let possible_responses =
                versions.flat_map(|version| (0..60).map(move |value| Some((version, value))));
            possible_responses
                .chain([None])
                .map(|counterexample_count| Record::Get { found: counterexample_count })
                .collect()
        }
        Record::Put { when, value, .. } => {
            let possible_responses = versions.map(Ok).chain(refusals.map(Err));
            possible_responses
                .map(|response| Record::Put { when, value, answer: Some(response) })
                .collect()
        }
        Record::Delete { .. } => {
            [true, false].map(|response| Record::Delete { existed: Some(response) }).into()
        }
        Record::Consume { .. } => {
            let possible_responses = (0..60).map(Ok).chain(refusals.map(Err));
            possible_responses.map(|response| Record::Consume { answer: Some(response) }).collect()
        }
    };

    let mut valid_candidates =
        candidates.into_iter().filter(|operation| !operation.apply(register).is_empty());
    valid_candidates.next().expect("the model allows a response to every operation")
}

#[test]
fn random_record_history_is_linearizable_unless_a_read_returns_an_unwritten_value() {
    let mut counterexample_count = 0;
    for seed in 0..60 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut calls = random_history(&mut rng, 40);
        assert_linearizable(calls.clone());

        // Replace a random call by a read of a value that was never written.
        let impossible_read = Record::Get { found: Some((1, 999)) };
        let index = rng.random_range(0..calls.len());
        let (invoked, returned, _) = calls[index].clone();
        calls[index] = (invoked, returned.max(invoked + 1), impossible_read);
        counterexample_count += usize::from(counterexample_len(calls) > 0);
    }
    assert_eq!(counterexample_count, 60);
}
