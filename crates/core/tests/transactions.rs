//! Tests that transactions are atomic: either all operations take effect, or only the side effects
//! of the refusal do.

use std::sync::Arc;

use bytes::Bytes;
use jeton_core::codec;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::limits;
use jeton_core::machine::Machine;
use jeton_core::reply::*;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;

use crate::world::{self, Step, World, part_steps, record_steps, steps};

/// Counts the outcomes of random transactions.
#[derive(Debug, Default)]
struct Tally {
    through: usize,
    stopped_alike: usize,
    stopped_by_itself: usize,
    unmet: usize,
    whole: usize,
}

/// Returns two worlds with the same history: one runs a transaction, and the other runs its
/// operations individually.
fn worlds(history: &[Step]) -> (World, World) {
    let mut one = World::default();
    let mut other = World::default();
    for step in history {
        one.step(step);
        other.step(step);
    }
    assert_eq!(one.machine.meta(), other.machine.meta());
    (one, other)
}

/// Compares the effect of a transaction with the effect of its individual operations.
fn check(history: &[Step], compared: &[Step], parts: &[Step], tally: &mut Tally) {
    let (mut one, mut other) = worlds(history);
    let compare = one.comparisons(compared);
    let parts = one.parts(parts);
    let _ = (other.comparisons(compared), other.parts(&[]));
    if parts.is_empty() {
        return;
    }
    let command = one.transaction(compare, parts.clone());
    let before = one.rows_without_replies();
    let (replies, events) = one.apply(vec![command.clone()]);
    let reply = &replies[0];
    match &reply.outcome {
        Ok(Done::Transacted(done)) => {
            let branch = if done.unmet.is_none() { &parts[..] } else { &parts[..1] };
            tally.unmet += usize::from(done.unmet.is_some());
            match &done.ran {
                TransactionRun::Through(answers) => {
                    tally.through += 1;
                    assert_eq!(answers.len(), branch.len());
                    let alone = branch.iter().map(|part| other.named_alone(part)).collect();
                    let (singly, other_events) = other.apply(alone);
                    let kinds =
                        |replies: &[Reply]| -> Vec<_> { replies.iter().map(world::kind).collect() };
                    assert_eq!(kinds(answers), kinds(&singly), "{branch:?}");
                    let what = |events: &[Event]| -> Vec<_> {
                        events.iter().map(|event| format!("{:?}", event.kind)).collect()
                    };
                    assert_eq!(what(&events), what(&other_events));
                    assert_eq!(one.shown(), other.shown());
                }
                TransactionRun::Stopped { operation, answer } => {
                    let part = &branch[*operation as usize];
                    let (alone, other_events) = other.apply(vec![World::alone(&command, part)]);
                    if alone[0] == **answer {
                        tally.stopped_alike += 1;
                        assert_eq!(one.rows_without_replies(), other.rows_without_replies());
                        assert_eq!(events, other_events);
                    } else {
                        tally.stopped_by_itself += 1;
                        assert_eq!(one.rows_without_replies(), before, "nothing is left of it");
                        assert_eq!(events, []);
                    }
                }
            }
        }
        Err(_) => {
            tally.whole += 1;
            assert_eq!(one.rows_without_replies(), before, "nothing is left of it");
            assert_eq!(events, []);
        }
        Ok(other) => panic!("{other:?}"),
    }
    // A retry changes nothing, emits no events and gets the same reply. A rate-limited request is
    // evaluated again, and is still rate-limited.
    let after = one.tables.clone();
    let (again, events) = one.apply(vec![command]);
    assert_eq!(one.tables, after, "a retry changes nothing");
    assert_eq!(events, []);
    if !matches!(reply.outcome, Err(Refusal::RateLimited { .. })) {
        assert_eq!(again, replies);
    }
}

proptest! {
    #![proptest_config(crate::properties::config())]

    #[test]
    fn a_transaction_is_its_operations_or_nothing(
        history in prop_oneof![steps(30), record_steps(50), part_steps(30)],
        compared in part_steps(2),
        parts in part_steps(6),
        compares in any::<bool>(),
    ) {
        let compared = if compares { &compared[..] } else { &[] };
        check(&history, compared, &parts, &mut Tally::default());
    }
}

/// Guards against generators whose transactions are too trivial to test anything.
#[test]
fn random_transactions_come_to_every_end() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut tally = Tally::default();
    for round in 0..400 {
        let mut some = |max| part_steps(max).new_tree(&mut runner).unwrap().current();
        let history = some(40);
        let compared = some(3);
        let parts = some(5);
        let compared = if round % 3 == 0 { &compared[..] } else { &[] };
        check(&history, compared, &parts, &mut tally);
    }
    let Tally { through, stopped_alike, stopped_by_itself, unmet, whole } = tally;
    let all = [through, stopped_alike, stopped_by_itself, unmet, whole];
    assert!(all.iter().all(|count| *count > 3), "{tally:?}");
}

fn put(name: u8, value: usize) -> Part {
    Part::PutRecord(Box::new(PutRecord {
        kind: RecordKind::new("code").unwrap(),
        key: KeyDigest([name; 16]),
        when: PutWhen::Always,
        value: Bytes::from(vec![name; value]),
        lifetime: Some(DurationMs::from_secs(600)),
        index: Vec::new(),
        roots: RecordRoots::default(),
        family: None,
        preconditions: Vec::new(),
        authenticated_at: None,
        ends_at: None,
        idle: None,
        made_from: None,
        created: None,
    }))
}

fn consume(name: u8) -> Part {
    Part::Consume(Box::new(Consume {
        kind: RecordKind::new("code").unwrap(),
        key: KeyDigest([name; 16]),
        preconditions: Vec::new(),
        guesser: None,
        family: None,
        revoke_on_replay: false,
        keep_value: false,
    }))
}

fn transact(world: &mut World, compare: Vec<Comparison>, then: Vec<Part>) -> Reply {
    let command = world.transaction(compare, then);
    world.apply(vec![command]).0.remove(0)
}

#[test]
fn a_branch_has_as_many_operations_as_its_limit_and_not_one_more() {
    let mut world = World::default();
    let max = limits::TRANSACTION_OPERATIONS_MAX;
    let parts = |count: usize| (0..count).map(|at| put(at as u8, 1)).collect::<Vec<_>>();
    let reply = transact(&mut world, Vec::new(), parts(max));
    let Ok(Done::Transacted(done)) = reply.outcome else { panic!("{reply:?}") };
    assert!(matches!(done.ran, TransactionRun::Through(answers) if answers.len() == max));
    let reply = transact(&mut world, Vec::new(), parts(max + 1));
    assert!(matches!(reply.outcome, Err(Refusal::Invalid { field, .. }) if &*field == "then"));
}

#[test]
fn there_are_as_many_comparisons_as_their_limit_and_not_one_more() {
    let mut world = World::default();
    let max = limits::TRANSACTION_COMPARISONS_MAX;
    let absent = |at: usize| {
        let kind = RecordKind::new("none").unwrap();
        let key = KeyDigest([at as u8; 16]);
        Comparison::RecordAbsent { kind, key }
    };
    let compare = |count: usize| (0..count).map(absent).collect::<Vec<_>>();
    let reply = transact(&mut world, compare(max), vec![put(1, 1)]);
    assert!(matches!(reply.outcome, Ok(Done::Transacted(done)) if done.unmet.is_none()));
    let reply = transact(&mut world, compare(max + 1), vec![put(1, 1)]);
    assert!(matches!(reply.outcome, Err(Refusal::Invalid { field, .. }) if &*field == "compare"));
}

/// The replies are cached in one row. Replies of exactly the size limit fit, and one more byte
/// causes a refusal before anything is consumed.
#[test]
fn answers_are_as_long_as_their_limit_and_not_one_byte_longer() {
    // Test the limit of earlier releases, and the limit after the level is raised.
    answers_are_as_long_as(192 * 1024, None);
    answers_are_as_long_as(limits::TRANSACTION_REPLY_BYTES_MAX, Some(Level::OF_GRANTS));
}

fn answers_are_as_long_as(max: usize, level: Option<Level>) {
    let third = max / 3;
    let run = |last: usize| {
        let mut world = World::default();
        if let Some(level) = level {
            let operation = Operation::RaiseLevel(level);
            world.apply(vec![Arc::new(Command { tenant: None, request: None, operation })]);
        }
        for (name, len) in [(1, third), (2, third), (3, last)] {
            transact(&mut world, Vec::new(), vec![put(name, len)]);
        }
        let consumed = transact(&mut world, Vec::new(), vec![consume(1), consume(2), consume(3)]);
        let again = transact(&mut world, Vec::new(), vec![consume(3)]);
        (consumed.outcome, again.outcome)
    };
    let len = |outcome: &Result<Done, Refusal>| match outcome {
        Ok(Done::Transacted(done)) => match &done.ran {
            TransactionRun::Through(answers) => codec::encode(answers).len(),
            TransactionRun::Stopped { .. } => panic!("nothing is in its way"),
        },
        other => panic!("{other:?}"),
    };
    let below = third - 4 * 1024;
    let fits = below + (max - len(&run(below).0));
    let (consumed, again) = run(fits);
    assert_eq!(len(&consumed), max);
    let Ok(Done::Transacted(done)) = again else { panic!("{again:?}") };
    assert!(matches!(done.ran, TransactionRun::Stopped { .. }));
    let (refused, again) = run(fits + 1);
    let limit = "TRANSACTION_REPLY_BYTES_MAX";
    assert!(matches!(refused, Err(Refusal::LimitReached { limit: name, .. }) if &*name == limit));
    let Ok(Done::Transacted(done)) = again else { panic!("{again:?}") };
    assert!(matches!(done.ran, TransactionRun::Through(_)));
}

/// The cached reply of a transaction is read back from its row after a restart.
#[test]
fn the_longest_answer_is_remembered() {
    let mut world = World::default();
    for name in 1..4 {
        transact(&mut world, Vec::new(), vec![put(name, 63 * 1024)]);
    }
    let command = world.transaction(Vec::new(), vec![consume(1), consume(2), consume(3)]);
    let (first, _) = world.apply(vec![command.clone()]);
    world.machine = Machine::restore(world.machine.meta());
    let (again, _) = world.apply(vec![command]);
    assert_eq!(first, again);
}
