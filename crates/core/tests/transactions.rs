//! Tests that transactions are atomic. Either all operations take effect, or one is refused and the
//! others are rolled back. Only the side effects of that refusal remain, such as a revocation for
//! token reuse.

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
struct OutcomeCounts {
    committed: usize,
    /// The number of transactions that were aborted by an operation which fails in the same way
    /// outside a transaction.
    aborted_as_standalone: usize,
    /// The number of transactions that were aborted by an operation which failed because of earlier
    /// writes in the same transaction.
    aborted_by_own_writes: usize,
    /// The number of transactions in which a comparison failed, so that the `otherwise` branch ran.
    unmet: usize,
    /// The number of transactions that were refused as a whole.
    refused: usize,
}

/// Returns two state machines that have both applied `history`. The caller runs a transaction on
/// the first, and the same operations as separate commands on the second.
fn identical_worlds(history: &[Step]) -> (World, World) {
    let mut transactional_world = World::default();
    let mut standalone_world = World::default();
    for step in history {
        transactional_world.step(step);
        standalone_world.step(step);
    }
    assert_eq!(transactional_world.machine.meta(), standalone_world.machine.meta());
    (transactional_world, standalone_world)
}

/// Compares the effect of a transaction with the effect of its individual operations.
fn assert_atomic(history: &[Step], compared: &[Step], parts: &[Step], counts: &mut OutcomeCounts) {
    let (mut transactional, mut standalone) = identical_worlds(history);
    let comparisons = transactional.comparisons(compared);
    let parts = transactional.parts(parts);

    // Building the comparisons can change the test model. Build them in `standalone_world` too, and
    // discard the result, so that its model stays equal to that of `transactional_world`.
    let _ = (standalone.comparisons(compared), standalone.parts(&[]));
    if parts.is_empty() {
        return;
    }

    let command = transactional.transaction(comparisons, parts.clone());
    let rows_before = transactional.rows_without_replies();
    let (replies, events) = transactional.apply(vec![command.clone()]);
    let reply = &replies[0];

    match &reply.outcome {
        Ok(Success::Transacted(done)) => {
            // Select the operations that the transaction ran. In this test, the `then` branch holds
            // all of `parts`, and the `otherwise` branch holds only the first operation.
            let branch = if done.unmet.is_none() { &parts[..] } else { &parts[..1] };
            counts.unmet += usize::from(done.unmet.is_some());
            match &done.ran {
                TransactionRun::Completed(part_replies) => {
                    counts.committed += 1;
                    assert_eq!(part_replies.len(), branch.len());

                    // The same operations as separate commands must have the same effects.
                    let commands =
                        branch.iter().map(|part| standalone.standalone_with_new_id(part)).collect();
                    let (standalone_replies, standalone_events) = standalone.apply(commands);

                    let kinds = |replies: &[Reply]| -> Vec<_> {
                        replies.iter().map(world::outcome_name).collect()
                    };
                    assert_eq!(kinds(part_replies), kinds(&standalone_replies), "{branch:?}");

                    let event_kinds = |events: &[Event]| -> Vec<_> {
                        events.iter().map(|event| format!("{:?}", event.kind)).collect()
                    };
                    assert_eq!(event_kinds(&events), event_kinds(&standalone_events));
                    assert_eq!(transactional.observable_state(), standalone.observable_state());
                }
                TransactionRun::Stopped { operation, answer } => {
                    // Run the operation that aborted the transaction as a separate command. If it
                    // gets the same reply there, both state machines must have the same rows,
                    // because the transaction's other operations were rolled back.
                    let part = &branch[*operation as usize];
                    let (standalone_replies, standalone_events) =
                        standalone.apply(vec![World::standalone_with_same_id(&command, part)]);
                    if standalone_replies[0] == **answer {
                        counts.aborted_as_standalone += 1;
                        assert_eq!(
                            transactional.rows_without_replies(),
                            standalone.rows_without_replies()
                        );
                        assert_eq!(events, standalone_events);
                    } else {
                        counts.aborted_by_own_writes += 1;
                        assert_eq!(
                            transactional.rows_without_replies(),
                            rows_before,
                            "rows must not change"
                        );
                        assert_eq!(events, []);
                    }
                }
            }
        }
        Err(_) => {
            counts.refused += 1;
            assert_eq!(transactional.rows_without_replies(), rows_before, "rows must not change");
            assert_eq!(events, []);
        }
        Ok(other) => panic!("{other:?}"),
    }

    // Retrying the transaction must change no rows, emit no events and return the same reply. The
    // replies are not compared for a rate-limited transaction, whose retry is evaluated and
    // rate-limited anew.
    let tables_after = transactional.tables.clone();
    let (repeated, events) = transactional.apply(vec![command]);
    assert_eq!(transactional.tables, tables_after, "a retry changes nothing");
    assert_eq!(events, []);
    if !matches!(reply.outcome, Err(Refusal::RateLimited { .. })) {
        assert_eq!(repeated, replies);
    }
}

proptest! {
    #![proptest_config(crate::properties::config())]

    #[test]
    fn transaction_is_atomic(
        history in prop_oneof![steps(30), record_steps(50), part_steps(30)],
        compared in part_steps(2),
        parts in part_steps(6),
        compares in any::<bool>(),
    ) {
        let comparison_steps = if compares { &compared[..] } else { &[] };
        assert_atomic(&history, comparison_steps, &parts, &mut OutcomeCounts::default());
    }
}

/// Checks that the random transactions reach every outcome. Otherwise `transaction_is_atomic` could
/// pass without testing a rollback.
#[test]
fn random_transactions_cover_every_outcome() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut counts = OutcomeCounts::default();
    for round in 0..400 {
        let mut generate = |max| part_steps(max).new_tree(&mut runner).unwrap().current();
        let history = generate(40);
        let comparison_steps = generate(3);
        let operation_steps = generate(5);
        let comparison_steps = if round % 3 == 0 { &comparison_steps[..] } else { &[] };
        assert_atomic(&history, comparison_steps, &operation_steps, &mut counts);
    }

    let OutcomeCounts { committed, aborted_as_standalone, aborted_by_own_writes, unmet, refused } =
        counts;
    let outcome_counts = [committed, aborted_as_standalone, aborted_by_own_writes, unmet, refused];
    assert!(outcome_counts.iter().all(|count| *count > 3), "{counts:?}");
}

fn put(name: u8, value_len: usize) -> Part {
    Part::PutRecord(Box::new(PutRecord {
        kind: RecordKind::new("code").unwrap(),
        key: KeyDigest([name; 16]),
        when: PutCondition::Always,
        value: Bytes::from(vec![name; value_len]),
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
        login: None,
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
fn transaction_with_too_many_operations_in_a_branch_is_refused() {
    let mut world = World::default();
    let max = limits::TRANSACTION_OPERATIONS_MAX;
    let build_puts = |count: usize| (0..count).map(|index| put(index as u8, 1)).collect::<Vec<_>>();
    let reply = transact(&mut world, Vec::new(), build_puts(max));
    let Ok(Success::Transacted(done)) = reply.outcome else { panic!("{reply:?}") };
    assert!(
        matches!(done.ran, TransactionRun::Completed(part_replies) if part_replies.len() == max)
    );

    let reply = transact(&mut world, Vec::new(), build_puts(max + 1));
    assert!(matches!(reply.outcome, Err(Refusal::Invalid { field, .. }) if &*field == "then"));
}

#[test]
fn comparisons_per_transaction_are_limited() {
    let mut world = World::default();
    let max = limits::TRANSACTION_COMPARISONS_MAX;
    let absence_comparison = |index: usize| {
        let kind = RecordKind::new("none").unwrap();
        let key = KeyDigest([index as u8; 16]);
        Comparison::RecordAbsent { kind, key }
    };
    let build_comparisons = |count: usize| (0..count).map(absence_comparison).collect::<Vec<_>>();

    let reply = transact(&mut world, build_comparisons(max), vec![put(1, 1)]);
    assert!(matches!(reply.outcome, Ok(Success::Transacted(done)) if done.unmet.is_none()));

    let reply = transact(&mut world, build_comparisons(max + 1), vec![put(1, 1)]);
    assert!(matches!(reply.outcome, Err(Refusal::Invalid { field, .. }) if &*field == "compare"));
}

/// The replies of a transaction are cached in one row, which limits their total size. Replies of
/// exactly that size are accepted. With one more byte, the transaction is refused and consumes no
/// record.
#[test]
fn transaction_reply_size_is_limited() {
    // The maximum reply size depends on the cluster's level. Test the 192 KiB of earlier releases,
    // and the limit that applies from `Level::OF_GRANTS` on.
    assert_reply_size_limit(192 * 1024, None);
    assert_reply_size_limit(limits::TRANSACTION_REPLY_BYTES_MAX, Some(Level::OF_GRANTS));
}

fn assert_reply_size_limit(max: usize, level: Option<Level>) {
    let third_of_limit = max / 3;

    // Consumes three records in one transaction, and then tries to consume the third record in a
    // second transaction. Returns the outcomes of both transactions. `last_len` is the size of the
    // third record.
    let run = |last_len: usize| {
        let mut world = World::default();
        if let Some(level) = level {
            let operation = Operation::RaiseLevel(level);
            world.apply(vec![Arc::new(Command {
                tenant: None,
                request: None,
                operation,
                caller: None,
            })]);
        }

        for (name, len) in [(1, third_of_limit), (2, third_of_limit), (3, last_len)] {
            transact(&mut world, Vec::new(), vec![put(name, len)]);
        }
        let consume_reply =
            transact(&mut world, Vec::new(), vec![consume(1), consume(2), consume(3)]);
        let second_consume_reply = transact(&mut world, Vec::new(), vec![consume(3)]);
        (consume_reply.outcome, second_consume_reply.outcome)
    };

    let encoded_len = |outcome: &Result<Success, Refusal>| match outcome {
        Ok(Success::Transacted(done)) => match &done.ran {
            TransactionRun::Completed(part_replies) => codec::encode(part_replies).len(),
            TransactionRun::Stopped { .. } => panic!("the transaction was aborted"),
        },
        other => panic!("{other:?}"),
    };

    // Do a trial run whose reply is below the size limit. From its size, compute the record size at
    // which the reply is exactly `max` bytes.
    let trial_len = third_of_limit - 4 * 1024;
    let exact_len = trial_len + (max - encoded_len(&run(trial_len).0));
    let (consumed, repeated) = run(exact_len);
    assert_eq!(encoded_len(&consumed), max);
    let Ok(Success::Transacted(done)) = repeated else { panic!("{repeated:?}") };
    assert!(matches!(done.ran, TransactionRun::Stopped { .. }));

    // With one more byte in its reply, the transaction is refused and consumes nothing. A second
    // transaction can therefore still consume the third record.
    let (refused, repeated) = run(exact_len + 1);
    let limit = "TRANSACTION_REPLY_BYTES_MAX";
    assert!(matches!(refused, Err(Refusal::LimitReached { limit: name, .. }) if &*name == limit));
    let Ok(Success::Transacted(done)) = repeated else { panic!("{repeated:?}") };
    assert!(matches!(done.ran, TransactionRun::Completed(_)));
}

/// The cached reply of a transaction is read back from its row after a restart.
#[test]
fn large_transaction_reply_is_cached_across_a_restart() {
    let mut world = World::default();
    for name in 1..4 {
        transact(&mut world, Vec::new(), vec![put(name, 63 * 1024)]);
    }

    let command = world.transaction(Vec::new(), vec![consume(1), consume(2), consume(3)]);
    let (first, _) = world.apply(vec![command.clone()]);

    world.machine = Machine::restore(world.machine.meta());
    let (repeated, _) = world.apply(vec![command]);
    assert_eq!(first, repeated);
}
