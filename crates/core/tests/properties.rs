//! Property tests that apply random command sequences to state machines that must agree.
//!
//! For a longer run, use `PROPTEST_CASES=20000 cargo test --test rules properties`.

use std::sync::Arc;

use jeton_core::backup::{self, BackupHeader, BackupSummary, RestorePlan};
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::machine::{ApplyError, Machine};
use jeton_core::read::FamilyView;
use jeton_core::reply::*;
use jeton_core::tables::{MemTables, Tables as _};
use jeton_core::{codec, inspect};
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;

use crate::login_counter::LoginCountChecker;
use crate::world::{
    self, ReplyCollector, StatusListChecker, Step, World, lock_steps, record_steps, steps,
};

/// Backs up and restores the state of `world`, and asserts that the result can be swept to
/// completion. `keep_logins` selects whether the restore keeps or revokes the logins.
pub fn assert_restored_state_works(world: &World, keep_logins: bool) {
    let mut backup_summary = BackupSummary::default();
    let mut tables = MemTables::new();
    for (key, value) in world.tables.rows() {
        let json: serde_json::Value = serde_json::from_str(&inspect::json(key, value)).unwrap();
        assert!(json.get("damaged").is_none(), "{json}");
        let Some(value) = backup::strip(key, value).unwrap() else { continue };

        // `strip` removes the parts of a row that a backup must not contain. Applying `strip` to
        // its own result must change nothing.
        assert_eq!(backup::strip(key, &value).unwrap().as_ref(), Some(&value), "not idempotent");
        backup_summary.add(key, &value).unwrap();
        tables.put(key.to_vec(), value.to_vec());
    }
    assert!(
        !backup_summary.kinds.contains_key("other"),
        "unnamed row kind: {:?}",
        backup_summary.kinds
    );

    let meta = world.machine.meta().clone();
    let cluster = ClusterId([1; 16]);
    let now = meta.clock;
    let release = String::new();
    let header = BackupHeader {
        cluster,
        node: 1,
        meta,
        made_at: now,
        rows: backup_summary.rows,
        release,
        members: Vec::new(),
    };
    let keep = backup_summary.tenants.iter().filter(|_| keep_logins).cloned().collect();
    let base = 1 << 50;
    let index = LogIndex(2);
    let plan = RestorePlan {
        base,
        index,
        now,
        proofs_until: now,
        keep,
        revokes_credentials: true,
        ends_outage: false,
    };
    let meta = backup::restore(&mut tables, &header, &backup_summary, &plan).unwrap();
    assert_eq!(world::digest(&tables), meta.rows, "the digest must match the restored rows");

    // Sweep 3,000 days later, when everything with a lifetime has expired.
    let mut machine = Machine::restore(&meta);
    let stamp = UnixMs(now.0 + 3_000 * 86_400_000);
    for index in 3.. {
        let operation = Operation::Sweep(Sweep { rows_max: 1_000 });
        let command = Arc::new(Command { tenant: None, request: None, operation, caller: None });
        let lease_advance = DurationMs(1);
        let entry = Entry::new(stamp, lease_advance, vec![command]);
        let mut collector = ReplyCollector::default();
        machine.apply(&mut tables, LogIndex(index), &entry, &mut collector).unwrap();
        assert_eq!(world::digest(&tables), machine.meta().rows);
        match &collector.replies[0].outcome {
            Ok(Success::Swept { more: true, .. }) => assert!(index < 1_000, "endless sweep"),
            other => return assert!(other.is_ok(), "{other:?}"),
        }
    }
}

/// Returns the proptest configuration: 64 cases, unless `PROPTEST_CASES` is set.
pub fn config() -> ProptestConfig {
    let is_overridden = std::env::var("PROPTEST_CASES").is_ok();
    let default = ProptestConfig::default();
    let cases = if is_overridden { default.cases } else { 64 };

    // The seed is fixed by default. With `PROPTEST_CASES`, each run uses a new random seed.
    let rng_seed =
        if is_overridden { default.rng_seed } else { proptest::test_runner::RngSeed::Fixed(1) };
    ProptestConfig { cases, rng_seed, failure_persistence: None, ..default }
}

proptest! {
    #![proptest_config(config())]

    /// An incrementally updated status list denies exactly the tokens that `CheckAccess` denies.
    /// The level is raised at a random step.
    #[test]
    fn status_list_denies_exactly_the_tokens_that_check_access_denies(
        steps in steps(60), raised in 0_usize..60,
    ) {
        let mut world = World::default();
        let mut status_list_checker = StatusListChecker::new(&mut world);
        for (number, step) in steps.iter().enumerate() {
            if number == raised {
                world.maintain(Operation::RaiseLevel(Level::KNOWN));
            }
            // Limit the delay between steps, so that it doesn't count as a clock jump. Once the
            // cluster's level is raised, a jump is recorded in a row, even by a log entry that
            // would otherwise write nothing.
            let delay_ms = step.delay_ms.min(30_000);
            world.step(&Step { retry_after_ms: None, delay_ms, ..step.clone() });
            status_list_checker.track(&mut world);
            status_list_checker.check(&world);
        }
    }

    /// Each generation has one successor, nothing succeeds after a revocation, retries are
    /// idempotent, reads agree with writes, and the digest matches the rows. See
    /// `World::check_entry`.
    #[test]
    fn random_command_sequences_preserve_the_rotation_and_revocation_invariants(
        steps in steps(80),
    ) {
        let mut world = World::default();
        for step in &steps {
            world.step(step);
            world.check_listings();
        }
    }

    /// The incremental counts of active logins agree with a full scan after each write.
    #[test]
    fn active_login_counts_match_a_full_scan(steps in steps(80)) {
        let mut world = World::default();
        let mut checker = LoginCountChecker::default();
        for step in &steps {
            world.step(step);
            checker.update_and_check(&world.tables, world.now);
        }
        checker.check_against_rebuild(&world.tables, world.now);
    }

    /// Fences increase, leases never overlap, and waiters are served in order. See
    /// `LockModel::check_entry`.
    #[test]
    fn random_lock_commands_preserve_the_lock_invariants(steps in lock_steps(120)) {
        let mut world = World::default();
        for step in &steps {
            world.step(step);
        }
    }

    /// The level is raised at a random step. Delays are too short to count as jumps of the clock.
    #[test]
    fn roll_calls_preserve_the_lock_invariants(steps in lock_steps(120), raised in 0_usize..20) {
        let mut world = World::default();
        for (number, step) in steps.iter().enumerate() {
            if number == raised {
                world.maintain(Operation::RaiseLevel(Level::OF_ROLL_CALLS));
            }
            let delay_ms = step.delay_ms.min(30_000);
            let is_acquire = matches!(step.action, world::Action::Acquire);
            let retry_after_ms =
                step.retry_after_ms.filter(|_| is_acquire).map(|ms| ms.min(30_000));
            world.step(&Step { delay_ms, retry_after_ms, ..step.clone() });
        }
    }

    /// A value is consumed only once, each change increments the version, and deleted records stay
    /// deleted. See `World::check_record`.
    #[test]
    fn random_record_commands_never_consume_a_value_twice_or_revive_a_deleted_record(
        steps in record_steps(120),
    ) {
        let mut world = World::default();
        for step in &steps {
            world.step(step);
        }
    }

    /// Every row can be backed up and read back. The backup omits values that a restored cluster
    /// could hand out a second time, and the restored state can be swept to completion.
    #[test]
    fn state_after_any_command_sequence_can_be_backed_up_and_restored(
        steps in steps(60),
        records in record_steps(40),
        locks in lock_steps(40),
        keep in any::<bool>(),
    ) {
        let mut world = World::default();
        for step in steps.iter().chain(&records).chain(&locks) {
            world.step(step);
        }
        assert_restored_state_works(&world, keep);
    }

    /// The sweep reclaims records without any effect that callers can observe.
    #[test]
    fn record_sweep_does_not_change_replies(
        steps in record_steps(80),
        sweep_interval in 1_usize..6,
        rows in 1_u32..40,
    ) {
        let mut swept_world = World::default();
        let mut unswept_world = World::default();
        for (step_index, step) in steps.iter().enumerate() {
            if step_index % sweep_interval == 0 {
                swept_world.maintain(Operation::Sweep(Sweep { rows_max: rows }));

                // Apply a no-op in place of the sweep, so that later writes get the same positions
                // in `swept_world` and `unswept_world`.
                unswept_world.maintain(Operation::DigestAt);
            }
            prop_assert_eq!(swept_world.step(step), unswept_world.step(step), "step {:?}", step);
            prop_assert_eq!(swept_world.records(), unswept_world.records());
        }
    }

    /// The sweep reclaims space without any effect that callers can observe.
    #[test]
    fn sweep_does_not_change_replies(
        steps in steps(60), sweep_interval in 1_usize..6, rows in 1_u32..40
    ) {
        let mut swept_world = World::default();
        let mut unswept_world = World::default();
        for (step_index, step) in steps.iter().enumerate() {
            if step_index % sweep_interval == 0 {
                swept_world.maintain(Operation::Sweep(Sweep { rows_max: rows }));

                // Apply a no-op in place of the sweep, so that later writes get the same positions
                // in `swept_world` and `unswept_world`.
                unswept_world.maintain(Operation::DigestAt);
            }
            let swept_replies = swept_world.step(step);
            let unswept_replies = unswept_world.step(step);
            prop_assert_eq!(swept_replies, unswept_replies, "step {:?}", step);
            prop_assert_eq!(swept_world.family_views(), unswept_world.family_views());
            prop_assert_eq!(swept_world.listings(), unswept_world.listings());
            prop_assert_eq!(swept_world.session_views(), unswept_world.session_views());
            prop_assert_eq!(
                swept_world.check_all_access_tokens(),
                unswept_world.check_all_access_tokens()
            );
        }
    }

    /// Native and opaque tokens follow the same rules, so a script gets the same replies with both.
    #[test]
    fn native_and_opaque_tokens_get_the_same_replies_to_the_same_commands(steps in steps(80)) {
        let mut native_token_world = World::with_token_kind(false);
        let mut opaque_token_world = World::with_token_kind(true);
        for step in steps.iter().filter(|step| step.applies_to_both_token_kinds()) {
            let native_raw = native_token_world.step(step);
            let opaque_raw = opaque_token_world.step(step);
            let strip_key_ids =
                |replies: Vec<Reply>| replies.into_iter().map(world::without_key_id).collect();
            let native_replies: Vec<_> = strip_key_ids(native_raw);
            let opaque_replies: Vec<_> = strip_key_ids(opaque_raw);
            prop_assert_eq!(native_replies, opaque_replies, "step {:?}", step);
            prop_assert_eq!(native_token_world.listings(), opaque_token_world.listings());
        }
        prop_assert_eq!(&native_token_world.output.events, &opaque_token_world.output.events);
        let read_family_views = |world: &World| {
            let views = world.family_views().into_iter();
            views.map(|view| view.map(|view| FamilyView { opaque: false, ..view })).collect()
        };

        let native_views: Vec<_> = read_family_views(&native_token_world);
        let opaque_views: Vec<_> = read_family_views(&opaque_token_world);
        prop_assert_eq!(native_views, opaque_views);
    }

    /// Replaying the encoded log gives the same rows and digest, even if the state machine restarts
    /// at an arbitrary entry.
    #[test]
    fn log_replay_is_deterministic(steps in steps(60), restart_index in 0_usize..60) {
        let mut world = World::default();
        for step in &steps {
            world.step(step);
        }

        // Replay the log on a new state machine.
        let mut machine = Machine::new();
        let mut tables = MemTables::new();
        let mut collector = ReplyCollector::default();
        for (entry_index, (index, bytes)) in world.log.iter().enumerate() {
            if entry_index == restart_index {
                let meta = codec::encode(machine.meta());
                machine = Machine::restore(&codec::decode(&meta, 1_024).unwrap());
            }
            let entry = codec::decode_entry(bytes).unwrap();
            machine.apply(&mut tables, LogIndex(*index), &entry, &mut collector).unwrap();
        }

        prop_assert_eq!(&collector.replies, &world.output.replies);
        prop_assert_eq!(&collector.events, &world.output.events);
        prop_assert_eq!(machine.meta(), world.machine.meta());
        prop_assert_eq!(machine.meta().digest(), world.machine.meta().digest());
        prop_assert_eq!(tables, world.tables);
    }

    /// Commands in one entry are evaluated as if each had its own entry.
    #[test]
    fn commands_have_the_same_outcomes_in_one_log_entry_as_in_separate_entries(
        steps in steps(40), size in 2_usize..9,
    ) {
        let mut world = World::default();
        steps.iter().for_each(|step| drop(world.step(step)));
        let commands: Vec<_> = world.log.iter()
            .flat_map(|(_, bytes)| codec::decode_entry(bytes).unwrap().commands)
            // Skip commands that contain a fence. A fence is a position, and batching changes
            // positions.
            .filter(|command| !contains_fence(&command.operation)).collect();

        let run = |size: usize| {
            let mut machine = Machine::new();
            let mut tables = MemTables::new();
            let mut collector = ReplyCollector::default();
            for (batch_index, commands) in commands.chunks(size).enumerate() {
                let commands = commands.to_vec();
                let entry = Entry::new(world::T0, DurationMs(0), commands);
                let index = LogIndex(batch_index as u64 + 1);
                machine.apply(&mut tables, index, &entry, &mut collector).unwrap();
            }
            collector.replies.iter().map(world::outcome_name).collect::<Vec<_>>()
        };

        prop_assert_eq!(run(1), run(size));
    }

    /// Corrupted bytes either fail to decode, or give an entry that is applied or refused.
    #[test]
    fn decoding_and_applying_corrupted_log_entries_never_panics(
        steps in steps(30),
        at in 0_usize..1_000,
        garbage in prop::collection::vec(any::<u8>(), 1..8),
        cut in 0_usize..400,
    ) {
        let mut world = World::default();
        steps.iter().for_each(|step| drop(world.step(step)));
        let comparisons = world.comparisons(&steps);
        let parts = world.parts(&steps);
        let transaction = world.transaction(comparisons, parts);
        world.apply(vec![transaction]);

        // Replay the log with corruption. Of every three entries, one is partly overwritten and
        // truncated, one has a single byte changed, and one stays intact.
        let mut machine = Machine::new();
        let mut tables = MemTables::new();
        for (index, bytes) in &world.log {
            let mut bytes = bytes.to_vec();
            if index % 3 == 0 {
                let byte_offset = at % bytes.len();
                for (target_byte, byte) in bytes.iter_mut().skip(byte_offset).zip(&garbage) {
                    *target_byte = *byte;
                }
                bytes.truncate(cut.max(1));
            } else if index % 3 == 1 {
                let byte_offset = at % bytes.len();
                bytes[byte_offset] = bytes[byte_offset].wrapping_add(garbage[0]);
            }

            let Ok(entry) = codec::decode_entry(&bytes) else { continue };
            let mut collector = ReplyCollector::default();
            match machine.apply(&mut tables, LogIndex(*index), &entry, &mut collector) {
                // The corrupted entry has raised the cluster's level beyond what this release
                // supports. A real node would stop here, so end the replay.
                Err(ApplyError::UnsupportedLevel(_)) => break,
                applied => applied.unwrap(),
            }
            prop_assert_eq!(collector.replies.len(), entry.commands.len());
        }

        prop_assert_eq!(machine.meta().rows, world::digest(&tables));
    }

    /// The state machine applies entries with extreme timestamps, request ages and generations
    /// without panicking, and its digest still matches the rows.
    #[test]
    fn extreme_timestamps_request_ages_and_generations_never_cause_a_panic(
        stamps in prop::collection::vec(prop_oneof![Just(u64::MAX), Just(0), any::<u64>()], 1..12),
        ages in prop::collection::vec(prop_oneof![Just(u64::MAX), 0_u64..700_000], 12),
        generations in prop::collection::vec(prop_oneof![Just(u64::MAX), 0_u64..4], 12),
        steps in steps(12),
    ) {
        let mut world = World::default();
        steps.iter().for_each(|step| drop(world.step(step)));
        let last_log_index = world.log.last().map_or(0, |(index, _)| *index);
        for (round, stamp) in stamps.iter().enumerate() {
            let mut commands = world.all_commands(generations[round]);
            let operations = commands.iter().map(|command| command.operation.clone());
            let parts = operations.filter_map(|operation| Part::try_from(operation).ok()).collect();
            let comparisons = world.comparisons(&steps);
            commands.push(world.transaction(comparisons, parts));

            for command in &mut commands {
                if let Some(request) = &mut Arc::make_mut(command).request {
                    request.age = DurationMs(ages[round]);
                }
            }

            let lease_advance = DurationMs(*stamp);
            let stamp = UnixMs(*stamp);
            let entry = Entry::new(stamp, lease_advance, commands);
            let entry = codec::decode_entry(&codec::encode_entry(&entry)).unwrap();
            let index = LogIndex(last_log_index + 1 + round as u64);
            let mut collector = ReplyCollector::default();
            world.machine.apply(&mut world.tables, index, &entry, &mut collector).unwrap();
            prop_assert_eq!(world.machine.meta().rows, world::digest(&world.tables));
        }
    }
}

fn contains_fence(operation: &Operation) -> bool {
    matches!(operation, Operation::Renew(_) | Operation::Release(_) | Operation::Publish(_))
}

/// Checks that the random histories produce every listed kind of reply. Otherwise the property
/// tests could pass without reaching the cases that they are meant to test.
#[test]
fn random_command_sequences_produce_every_expected_kind_of_reply() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut outcome_counts = std::collections::BTreeMap::new();
    for round in 0..460 {
        let steps = match round {
            0..300 => steps(80).new_tree(&mut runner).unwrap().current(),
            300..360 => lock_steps(120).new_tree(&mut runner).unwrap().current(),
            _ => record_steps(120).new_tree(&mut runner).unwrap().current(),
        };

        let mut world = World::default();
        steps.iter().for_each(|step| drop(world.step(step)));
        for reply in &world.output.replies {
            *outcome_counts.entry(world::outcome_name(reply)).or_insert(0) += 1;
        }
    }

    let expected = [
        "Err Already",
        "Err AlreadyExists",
        "Err AttemptsExceeded",
        "Err BindingMismatch",
        "Err CapReached",
        "Err ClientMismatch",
        "Err Code",
        "Err Expired",
        "Err Held",
        "Err Integrity",
        "Err Invalid",
        "Err Lost",
        "Err NameReused",
        "Err NotFound",
        "Err PreconditionFailed",
        "Err RateLimited",
        "Err Replay",
        "Err Reused",
        "Err Revoked",
        "Err SessionDead",
        "Err StaleRequest",
        "Err Suspended",
        "Err VersionMismatch",
        "Ok Adopted",
        "Ok Collected",
        "Ok Consumed",
        "Ok Cut",
        "Ok FamilyCreated",
        "Ok FamilyUpdated",
        "Ok Fresh",
        "Ok Granted",
        "Ok KeyMarkedCompromised",
        "Ok NothingToRevoke",
        "Ok Published",
        "Ok Queued",
        "Ok RecordDeleted",
        "Ok RecordFound",
        "Ok RecordKindSet",
        "Ok RecordPut",
        "Ok Released",
        "Ok Renewed",
        "Ok Replayed",
        "Ok Resumed",
        "Ok Revoked",
        "Ok Rotated",
        "Ok SessionCreated",
        "Ok SessionEnded",
        "Ok SessionTouched",
        "Ok Superseded",
        "Ok Swept",
        "Ok Suspended",
        "Ok TenantCreated",
        "Ok TenantKeyRotated",
        "Ok TenantSet",
        "Ok Touched",
        "Ok Withdrawn",
    ];

    let missing_replies: Vec<_> =
        expected.iter().filter(|kind| !outcome_counts.contains_key(**kind)).collect();
    assert!(outcome_counts["Ok Rotated"] > 500, "{outcome_counts:?}");
    assert!(
        missing_replies.is_empty(),
        "missing replies: {missing_replies:?} of {outcome_counts:?}"
    );
}

/// The state has the same size after 10 and after 165,000 rotations. In another authorization
/// server, a grant with 165,000 rotations once caused an outage.
#[test]
fn family_size_is_independent_of_rotation_count() {
    let mut world = World::default();
    world.step(&Step::baseline());
    let stored_bytes =
        |world: &World| world.tables.rows().map(|(k, v)| k.len() + v.len()).sum::<usize>();
    let mut rotate = |times: usize| {
        for _ in 0..times {
            world.rotate_head(0);
        }
        stored_bytes(&world)
    };

    let size_after_ten = rotate(10);
    let size_after_many = rotate(164_990);
    assert_eq!(size_after_ten, size_after_many);
}

/// A family with too many aliases forgets the newest, until old generations make room again.
#[test]
fn spent_aliases_are_bounded_and_the_oldest_stay() {
    let mut story = crate::story::Story::over(crate::story::store::Memory::default());
    let mut run = |command: &str| crate::story::run(&format!("> {command}\n"), &mut story);
    for command in ["tenant acme rate=0 ancestors=40", "level 14", "create f opaque=yes"] {
        run(command);
    }

    for spent in 0..45 {
        run(&format!("rotate f.{spent}"));
        for alias in 0..128 {
            let reply = run(&format!("rotate f.{spent} mint={}-{alias} losers=adopt", spent + 1));
            assert!(reply.contains("adopted"), "{reply}");
        }
    }

    let known: Vec<u64> = (1..=43)
        .filter(|number| run(&format!("validate f.{number} secret={number}-0")).contains("SPENT"))
        .collect();
    assert_eq!(known, (5..=32).chain(41..=43).collect::<Vec<_>>());
}

/// Each command beyond an entry's capacity gets a refusal, and none is silently dropped.
#[test]
fn commands_beyond_the_entry_limit_are_refused() {
    let command = |request| {
        Arc::new(Command { tenant: None, request, operation: Operation::DigestAt, caller: None })
    };
    let commands = vec![command(None); 3_000];
    let entry = Entry::new(world::T0, DurationMs(0), commands);
    assert!(codec::decode_entry(&codec::encode_entry(&entry)).is_err());

    // The decoder rejects an entry with too many commands, so pass the entry directly to the state
    // machine.
    let mut collector = ReplyCollector::default();
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    machine.apply(&mut tables, LogIndex(1), &entry, &mut collector).unwrap();
    assert_eq!(collector.replies.iter().filter(|reply| reply.outcome.is_ok()).count(), 1_024);
    assert_eq!(collector.replies.len(), 3_000);
}

/// A lock's queue accepts waiters up to its limit and refuses the next. All waiters are served in
/// order, and no rows remain afterwards.
#[test]
fn lock_queue_serves_10000_waiters_and_refuses_more() {
    let mut world = World::default();

    // Count the rows that may belong to locks. The first byte of a row's key is the row kind, and
    // the row kinds for locks begin at 0x4b.
    let rows_before = world.tables.rows().filter(|(key, _)| key[0] >= 0x4b).count();
    let max = jeton_core::limits::LOCK_WAITERS_MAX as usize;

    world.enqueue_waiters(max + 1);
    let is_queued = |reply: &&jeton_core::reply::Reply| world::outcome_name(reply) == "Ok Queued";
    assert_eq!(world.output.replies.iter().filter(is_queued).count(), max);
    assert_eq!(world::outcome_name(world.output.replies.last().unwrap()), "Err LimitReached");

    world.drain_waiters(max + 1);
    let rows_after = world.tables.rows().filter(|(key, _)| key[0] >= 0x4b).count();
    assert_eq!(rows_after, rows_before, "an unused lock must leave no rows");
}
