//! Property tests that apply random command sequences to state machines that must agree.
//!
//! For a longer run, use `PROPTEST_CASES=20000 cargo test --test rules properties`.

use std::sync::Arc;

use jeton_core::backup::{self, Header, Plan, Survey};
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

use crate::login_counter::Counting;
use crate::world::{self, Answers, Lists, Step, World, lock_steps, record_steps, steps};

pub fn restored_goes_on(world: &World, keep: bool) {
    let mut survey = Survey::default();
    let mut tables = MemTables::new();
    for (key, value) in world.tables.rows() {
        let shown: serde_json::Value = serde_json::from_str(&inspect::json(key, value)).unwrap();
        assert!(shown.get("damaged").is_none(), "{shown}");
        let Some(value) = backup::strip(key, value).unwrap() else { continue };
        assert_eq!(backup::strip(key, &value).unwrap().as_ref(), Some(&value), "it is left alone");
        survey.add(key, &value).unwrap();
        tables.put(key.to_vec(), value.to_vec());
    }
    assert!(!survey.kinds.contains_key("other"), "every kind has a name: {:?}", survey.kinds);
    let meta = world.machine.meta().clone();
    let cluster = ClusterId([1; 16]);
    let now = meta.clock;
    let release = String::new();
    let header = Header { cluster, node: 1, meta, made_at: now, rows: survey.rows, release };
    let keep = survey.tenants.iter().filter(|_| keep).cloned().collect();
    let base = 1 << 50;
    let index = LogIndex(2);
    let plan = Plan { base, index, now, proofs_until: now, keep, ends_credentials: true };
    let meta = backup::restore(&mut tables, &header, &survey, &plan).unwrap();
    assert_eq!(world::digest(&tables), meta.rows, "the digest follows");
    let mut machine = Machine::restore(&meta);
    let stamp = UnixMs(now.0 + 3_000 * 86_400_000);
    for index in 3.. {
        let operation = Operation::Sweep(Sweep { rows_max: 1_000 });
        let command = Arc::new(Command { tenant: None, request: None, operation });
        let lease_advance = DurationMs(1);
        let entry = Entry { stamp, lease_advance, commands: vec![command] };
        let mut answers = Answers::default();
        machine.apply(&mut tables, LogIndex(index), &entry, &mut answers).unwrap();
        assert_eq!(world::digest(&tables), machine.meta().rows);
        match &answers.replies[0].outcome {
            Ok(Done::Swept { more: true, .. }) => assert!(index < 1_000, "it comes to an end"),
            other => return assert!(other.is_ok(), "{other:?}"),
        }
    }
}

/// Returns the proptest configuration: 64 cases, unless `PROPTEST_CASES` is set.
pub fn config() -> ProptestConfig {
    let asked = std::env::var("PROPTEST_CASES").is_ok();
    let default = ProptestConfig::default();
    let cases = if asked { default.cases } else { 64 };
    // With PROPTEST_CASES, each run uses a new seed.
    let rng_seed = if asked { default.rng_seed } else { proptest::test_runner::RngSeed::Fixed(1) };
    ProptestConfig { cases, rng_seed, failure_persistence: None, ..default }
}

proptest! {
    #![proptest_config(config())]

    /// A status list agrees with `CheckAccess` on every token, regardless of its cached state.
    #[test]
    fn a_status_list_agrees_with_every_check(steps in steps(60), raised in 0_usize..60) {
        let mut world = World::default();
        let mut lists = Lists::new(&mut world);
        for (number, step) in steps.iter().enumerate() {
            if number == raised {
                world.maintain(Operation::RaiseLevel(Level::KNOWN));
            }
            // Avoid clock jumps: at higher levels, any entry records a jump in a row.
            world.step(&Step { again: None, pause: step.pause.min(30_000), ..step.clone() });
            lists.track(&mut world);
            lists.check(&world);
        }
    }

    /// Each generation has one successor, nothing succeeds after a revocation, retries are
    /// idempotent, reads agree with writes, and the digest matches the rows. See
    /// `World::check_entry`.
    #[test]
    fn every_history_keeps_its_promises(steps in steps(80)) {
        let mut world = World::default();
        for step in &steps {
            world.step(step);
            world.check_listings();
        }
    }

    /// The incremental counts of active logins agree with a full scan after each write.
    #[test]
    fn active_logins_are_counted_beside_every_history(steps in steps(80)) {
        let mut world = World::default();
        let mut counting = Counting::default();
        for step in &steps {
            world.step(step);
            counting.follow(&world.tables, world.now);
        }
        counting.check_anew(&world.tables, world.now);
    }

    /// Fences increase, leases never overlap, and waiters are served in order. See
    /// `Locks::check_entry`.
    #[test]
    fn every_history_of_locks_keeps_its_promises(steps in lock_steps(120)) {
        let mut world = World::default();
        for step in &steps {
            world.step(step);
        }
    }

    /// A value is consumed only once, each change increments the version, and deleted records stay
    /// deleted. See `World::check_record`.
    #[test]
    fn every_history_of_records_keeps_its_promises(steps in record_steps(120)) {
        let mut world = World::default();
        for step in &steps {
            world.step(step);
        }
    }

    /// Every row can be backed up and read back, the backup contains no value that could be issued
    /// again, and the restored state can be swept to completion.
    #[test]
    fn every_history_can_be_backed_up_and_restored(
        steps in steps(60),
        records in record_steps(40),
        locks in lock_steps(40),
        keep in any::<bool>(),
    ) {
        let mut world = World::default();
        for step in steps.iter().chain(&records).chain(&locks) {
            world.step(step);
        }
        restored_goes_on(&world, keep);
    }

    /// The sweep reclaims records without any effect that callers can observe.
    #[test]
    fn a_sweep_of_records_changes_no_answer(
        steps in record_steps(80),
        often in 1_usize..6,
        rows in 1_u32..40,
    ) {
        let mut swept = World::default();
        let mut unswept = World::default();
        for (at, step) in steps.iter().enumerate() {
            if at % often == 0 {
                swept.maintain(Operation::Sweep(Sweep { rows_max: rows }));
                unswept.maintain(Operation::DigestAt);
            }
            prop_assert_eq!(swept.step(step), unswept.step(step), "step {:?}", step);
            prop_assert_eq!(swept.records(), unswept.records());
        }
    }

    /// The sweep reclaims space without any effect that callers can observe.
    #[test]
    fn a_sweep_changes_no_answer(steps in steps(60), often in 1_usize..6, rows in 1_u32..40) {
        let mut swept = World::default();
        let mut unswept = World::default();
        for (at, step) in steps.iter().enumerate() {
            if at % often == 0 {
                swept.maintain(Operation::Sweep(Sweep { rows_max: rows }));
                unswept.maintain(Operation::DigestAt);
            }
            let with = swept.step(step);
            let without = unswept.step(step);
            prop_assert_eq!(with, without, "step {:?}", step);
            prop_assert_eq!(swept.views(), unswept.views());
            prop_assert_eq!(swept.listings(), unswept.listings());
            prop_assert_eq!(swept.session_views(), unswept.session_views());
            prop_assert_eq!(swept.accesses(), unswept.accesses());
        }
    }

    /// Native and opaque tokens follow the same rules, so a script gets the same replies with both.
    #[test]
    fn native_and_opaque_families_agree(steps in steps(80)) {
        let mut native = World::of_kind(false);
        let mut opaque = World::of_kind(true);
        for step in steps.iter().filter(|step| step.is_of_both_kinds()) {
            let one = native.step(step);
            let other = opaque.step(step);
            let plain = |replies: Vec<Reply>| replies.into_iter().map(world::kindless).collect();
            let one: Vec<_> = plain(one);
            let other: Vec<_> = plain(other);
            prop_assert_eq!(one, other, "step {:?}", step);
            prop_assert_eq!(native.listings(), opaque.listings());
        }
        prop_assert_eq!(&native.said.events, &opaque.said.events);
        let views = |world: &World| {
            let views = world.views().into_iter();
            views.map(|view| view.map(|view| FamilyView { opaque: false, ..view })).collect()
        };
        let one: Vec<_> = views(&native);
        let other: Vec<_> = views(&opaque);
        prop_assert_eq!(one, other);
    }

    /// Replaying the encoded log gives the same rows and digest, even if the state machine restarts
    /// at an arbitrary entry.
    #[test]
    fn replay_is_replay(steps in steps(60), away in 0_usize..60) {
        let mut world = World::default();
        for step in &steps {
            world.step(step);
        }
        let mut machine = Machine::new();
        let mut tables = MemTables::new();
        let mut answers = Answers::default();
        for (at, (index, bytes)) in world.log.iter().enumerate() {
            if at == away {
                let meta = codec::encode(machine.meta());
                machine = Machine::restore(&codec::decode(&meta, 1_024).unwrap());
            }
            let entry = codec::decode_entry(bytes).unwrap();
            machine.apply(&mut tables, LogIndex(*index), &entry, &mut answers).unwrap();
        }
        prop_assert_eq!(&answers.replies, &world.said.replies);
        prop_assert_eq!(&answers.events, &world.said.events);
        prop_assert_eq!(machine.meta(), world.machine.meta());
        prop_assert_eq!(machine.meta().digest(), world.machine.meta().digest());
        prop_assert_eq!(tables, world.tables);
    }

    /// Commands in one entry are evaluated as if each had its own entry.
    #[test]
    fn an_entry_is_its_commands_in_order(steps in steps(40), size in 2_usize..9) {
        let mut world = World::default();
        steps.iter().for_each(|step| drop(world.step(step)));
        let commands: Vec<_> = world.log.iter()
            .flat_map(|(_, bytes)| codec::decode_entry(bytes).unwrap().commands)
            // Fences are log positions, which depend on the batching.
            .filter(|command| !names_a_fence(&command.operation)).collect();
        let run = |size: usize| {
            let mut machine = Machine::new();
            let mut tables = MemTables::new();
            let mut answers = Answers::default();
            for (at, commands) in commands.chunks(size).enumerate() {
                let commands = commands.to_vec();
                let entry = Entry { stamp: world::T0, lease_advance: DurationMs(0), commands };
                let index = LogIndex(at as u64 + 1);
                machine.apply(&mut tables, index, &entry, &mut answers).unwrap();
            }
            answers.replies.into_iter().map(|reply| world::kind(&reply)).collect::<Vec<_>>()
        };
        prop_assert_eq!(run(1), run(size));
    }

    /// Corrupted bytes either fail to decode, or give an entry that is applied or refused.
    #[test]
    fn hostile_bytes_never_panic(
        steps in steps(30),
        at in 0_usize..1_000,
        garbage in prop::collection::vec(any::<u8>(), 1..8),
        cut in 0_usize..400,
    ) {
        let mut world = World::default();
        steps.iter().for_each(|step| drop(world.step(step)));
        let compare = world.comparisons(&steps);
        let parts = world.parts(&steps);
        let transaction = world.transaction(compare, parts);
        world.apply(vec![transaction]);
        let mut machine = Machine::new();
        let mut tables = MemTables::new();
        for (index, bytes) in &world.log {
            let mut bytes = bytes.to_vec();
            if index % 3 == 0 {
                let at = at % bytes.len();
                for (place, byte) in bytes.iter_mut().skip(at).zip(&garbage) {
                    *place = *byte;
                }
                bytes.truncate(cut.max(1));
            } else if index % 3 == 1 {
                let at = at % bytes.len();
                bytes[at] = bytes[at].wrapping_add(garbage[0]);
            }
            let Ok(entry) = codec::decode_entry(&bytes) else { continue };
            let mut answers = Answers::default();
            match machine.apply(&mut tables, LogIndex(*index), &entry, &mut answers) {
                // A node stops at a level that it doesn't know.
                Err(ApplyError::Beyond(_)) => break,
                applied => applied.unwrap(),
            }
            prop_assert_eq!(answers.replies.len(), entry.commands.len());
        }
        prop_assert_eq!(machine.meta().rows, world::digest(&tables));
    }

    /// Uses extreme timestamps, request ages and generations.
    #[test]
    fn hostile_numbers_never_panic(
        stamps in prop::collection::vec(prop_oneof![Just(u64::MAX), Just(0), any::<u64>()], 1..12),
        ages in prop::collection::vec(prop_oneof![Just(u64::MAX), 0_u64..700_000], 12),
        generations in prop::collection::vec(prop_oneof![Just(u64::MAX), 0_u64..4], 12),
        steps in steps(12),
    ) {
        let mut world = World::default();
        steps.iter().for_each(|step| drop(world.step(step)));
        let first = world.log.last().map_or(0, |(index, _)| *index);
        for (at, stamp) in stamps.iter().enumerate() {
            let mut commands = world.everything(generations[at]);
            let operations = commands.iter().map(|command| command.operation.clone());
            let parts = operations.filter_map(|it| Part::try_from(it).ok()).collect();
            let compare = world.comparisons(&steps);
            commands.push(world.transaction(compare, parts));
            for command in &mut commands {
                if let Some(request) = &mut Arc::make_mut(command).request {
                    request.age = DurationMs(ages[at]);
                }
            }
            let lease_advance = DurationMs(*stamp);
            let stamp = UnixMs(*stamp);
            let entry = Entry { stamp, lease_advance, commands };
            let entry = codec::decode_entry(&codec::encode_entry(&entry)).unwrap();
            let index = LogIndex(first + 1 + at as u64);
            let mut answers = Answers::default();
            world.machine.apply(&mut world.tables, index, &entry, &mut answers).unwrap();
            prop_assert_eq!(world.machine.meta().rows, world::digest(&world.tables));
        }
    }
}

fn names_a_fence(operation: &Operation) -> bool {
    matches!(operation, Operation::Renew(_) | Operation::Release(_) | Operation::Publish(_))
}

/// Guards against generators whose histories are too trivial to test anything.
#[test]
fn random_histories_reach_every_answer() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut seen = std::collections::BTreeMap::new();
    for round in 0..460 {
        let steps = match round {
            0..300 => steps(80).new_tree(&mut runner).unwrap().current(),
            300..360 => lock_steps(120).new_tree(&mut runner).unwrap().current(),
            _ => record_steps(120).new_tree(&mut runner).unwrap().current(),
        };
        let mut world = World::default();
        steps.iter().for_each(|step| drop(world.step(step)));
        for reply in &world.said.replies {
            *seen.entry(world::kind(reply)).or_insert(0) += 1;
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
    let missing: Vec<_> = expected.iter().filter(|kind| !seen.contains_key(**kind)).collect();
    assert!(seen["Ok Rotated"] > 500, "{seen:?}");
    assert!(missing.is_empty(), "never answered: {missing:?} of {seen:?}");
}

/// The state has the same size after 10 and after 165,000 rotations. A grant with that many
/// rotations once caused an outage of another server.
#[test]
fn a_family_does_not_grow() {
    let mut world = World::default();
    world.step(&Step::calm());
    let size = |world: &World| world.tables.rows().map(|(k, v)| k.len() + v.len()).sum::<usize>();
    let mut rotate = |times: usize| {
        for _ in 0..times {
            world.rotate_head(0);
        }
        size(&world)
    };
    let ten = rotate(10);
    let many = rotate(164_990);
    assert_eq!(ten, many);
}

/// Each command beyond an entry's capacity gets a refusal, and none is silently dropped.
#[test]
fn an_entry_that_is_too_long_is_refused() {
    let command =
        |request| Arc::new(Command { tenant: None, request, operation: Operation::DigestAt });
    let commands = vec![command(None); 3_000];
    let entry = Entry { stamp: world::T0, lease_advance: DurationMs(0), commands };
    assert!(codec::decode_entry(&codec::encode_entry(&entry)).is_err());
    let mut answers = Answers::default();
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    machine.apply(&mut tables, LogIndex(1), &entry, &mut answers).unwrap();
    assert_eq!(answers.replies.iter().filter(|reply| reply.outcome.is_ok()).count(), 1_024);
    assert_eq!(answers.replies.len(), 3_000);
}

/// A lock's queue accepts waiters up to its limit and refuses the next. All waiters are served in
/// order, and no rows remain afterwards.
#[test]
fn ten_thousand_wait_for_a_lock_and_no_more() {
    let mut world = World::default();
    let rows = world.tables.rows().filter(|(key, _)| key[0] >= 0x4b).count();
    let max = jeton_core::limits::LOCK_WAITERS_MAX as usize;
    world.queue_up(max + 1);
    let queued = |reply: &&jeton_core::reply::Reply| world::kind(reply) == "Ok Queued";
    assert_eq!(world.said.replies.iter().filter(queued).count(), max);
    assert_eq!(world::kind(world.said.replies.last().unwrap()), "Err LimitReached");
    world.work_off(max + 1);
    let left = world.tables.rows().filter(|(key, _)| key[0] >= 0x4b).count();
    assert_eq!(left, rows, "a lock that nobody wants has no rows");
}
