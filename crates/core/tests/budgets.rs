//! Tests that budgets limit the work of commands and log entries, and that all replicas count the
//! same work.
//!
//! In the Redis command lines, `x*30` stands for the text `x` repeated 30 times.

use bytes::Bytes;
use jeton_core::budget::{Budget, Work};
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::machine::Machine;
use jeton_core::read::{self, FamilyQuery, MatchCounter, MatchScope};
use jeton_core::reply::*;
use jeton_core::tables::MeteredTables;
use jeton_core::{clock, limits, redis};

use crate::fixture::{State, acme, family, number};
use crate::story::redis::parse;

/// The outcomes, work and events of applying one log entry.
#[derive(Default)]
struct EntryReport {
    outcomes: Vec<Result<Success, Refusal>>,
    work: Work,
    events: Vec<Event>,
}

impl ApplyObserver for EntryReport {
    fn wants_replies(&self) -> bool {
        true
    }
    fn reply(&mut self, _: usize, reply: Reply) {
        self.outcomes.push(reply.outcome);
    }
    fn report_work(&mut self, _: usize, work: Work) {
        self.work += work;
    }
    fn event(&mut self, event: Event) {
        self.events.push(event);
    }
}

fn state_with_budgets() -> State {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::OF_BUDGETS)).unwrap();
    state
}

/// Applies `operations` as one log entry, and returns the results. Also applies the entry to a
/// freshly restarted replica, and asserts that it counts the same work and reaches the same state.
fn apply(state: &mut State, operations: Vec<Operation>) -> EntryReport {
    let commands =
        operations.into_iter().map(|operation| state.command("acme", operation, DurationMs(0)));
    let commands = commands.collect();
    let entry = Entry::new(state.now, DurationMs(0), commands);
    state.index += 1;
    let index = LogIndex(state.index);

    let mut restarted_machine = Machine::restore(state.machine.meta());
    let mut restarted_tables = state.tables.clone();
    let mut report = EntryReport::default();
    let mut restarted_report = EntryReport::default();

    state.machine.apply(&mut state.tables, index, &entry, &mut report).unwrap();
    restarted_machine.apply(&mut restarted_tables, index, &entry, &mut restarted_report).unwrap();

    assert_eq!(
        (report.work, state.machine.meta().digest()),
        (restarted_report.work, restarted_machine.meta().digest())
    );
    report
}

/// Applies one command, and returns its outcome. Asserts that its work exceeds its budget by at
/// most [`Work::STEP`].
fn apply_within_budget(state: &mut State, operation: Operation) -> Result<Success, Refusal> {
    let work_limit = operation.budget();
    let mut report = apply(state, vec![operation]);
    assert!(
        report.work <= work_limit + Work::STEP,
        "{:?} exceeds the budget {work_limit:?}",
        report.work
    );
    report.outcomes.remove(0)
}

fn too_costly() -> Result<Success, Refusal> {
    Err(Refusal::LimitReached { limit: "WORK_MAX".into(), max: limits::WORK_MAX as u64 })
}

/// Parses `count` Redis commands, whose text `line` builds from each index.
fn parse_commands(count: usize, line: impl Fn(usize) -> String) -> Vec<RedisCommand> {
    (0..count).map(|index| parse(&line(index), 7).0.unwrap()).collect()
}

fn transaction(steps: Vec<RedisCommand>) -> Operation {
    let run = RunKeys { db: 0, guards: Vec::new(), steps, whole: true, ..RunKeys::default() };
    Operation::RunKeys(Box::new(run))
}

fn assert_succeeds(state: &mut State, steps: Vec<RedisCommand>) {
    let count = steps.len();
    let first_command = format!("{:.80}", format!("{:?}", steps[0]));
    let Ok(Success::KeysRan(ran)) = apply_within_budget(state, transaction(steps)) else {
        panic!("{count} times {first_command} was refused")
    };

    let replies = ran.answers.unwrap();
    assert_eq!(replies.len(), count, "{first_command}");
    assert!(!replies.iter().any(|reply| matches!(reply, RedisReply::Error(_))), "{first_command}");
}

fn join_arguments(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(" ")
}

/// Returns a state with a near-maximum value of each Redis type.
fn state_with_large_keys() -> State {
    let mut state = state_with_budgets();
    for line in [
        "SET text 1*250000".to_owned(),
        "SADD long a*250000".to_owned(),
        format!("SADD set {}", join_arguments(18_000, |index| format!("m{index}"))),
        format!(
            "ZADD sorted {}",
            join_arguments(10_000, |index| format!("{} m{index}", index * 7_919 % 10_007))
        ),
        format!("HSET hash {}", join_arguments(10_000, |index| format!("f{index} 1"))),
        format!("RPUSH list {}", join_arguments(28_000, |_| "e".to_owned())),
    ] {
        assert_succeeds(&mut state, parse_commands(1, |_| line.clone()));
    }
    state
}

#[test]
fn transaction_over_budget_is_refused_and_changes_nothing() {
    let mut state = state_with_large_keys();
    // This pattern makes glob matching backtrack at every byte of the long member.
    let pattern = format!("*{}b", "a".repeat(125_000));
    for (count, line) in [
        (9_000, "COPY text {}"),
        (9_000, "COPY list {}"),
        (9_000, "SETRANGE {} 250000 x"),
        (9_000, "APPEND text 1"),
        (9_000, "INCRBYFLOAT text 1"),
        (9_000, "SUNIONSTORE {} set"),
        (9_000, "SINTERCARD 2 set long"),
        (9_000, "HSCAN hash 0 MATCH nothing"),
        (9_000, "ZUNIONSTORE {} 2 sorted set"),
        (9_000, "COPY sorted {}"),
        (9_000, "ZLEXCOUNT sorted - +"),
        (9_000, "PUBLISH news x*100000"),
        (9_000, "LPOS list none"),
        (9_000, "LREM list 0 none"),
        (9_000, "LINSERT list BEFORE none e"),
        (9_000, "SADD set x*100000"),
        (1, &format!("SSCAN long 0 MATCH {pattern}")),
    ] {
        // The transaction sets a marker first, which must be rolled back with the rest.
        let mut commands = parse_commands(1, |_| "SET marker 1".to_owned());
        if line.contains("{}") {
            commands.extend(parse_commands(count, |index| line.replace("{}", &format!("k{index}"))))
        } else {
            commands.extend(vec![parse(line, 7).0.unwrap(); count])
        }

        assert_eq!(
            apply_within_budget(&mut state, transaction(commands)),
            too_costly(),
            "{line:.40}"
        );
        let marker = redis::find(&state.tables, state.now, &acme(), 0, b"marker").unwrap();
        assert!(marker.is_none(), "{line:.40}");
    }
}

#[test]
fn longest_transactions_of_ordinary_commands_fit_the_budget() {
    let mut state = state_with_budgets();
    for (count, line) in [
        (10_000, "SET session:{} x*30 EX 100"),
        (10_000, "EXPIRE session:{} 200"),
        (10_000, "SADD set member{}"),
        (10_000, "SREM set member{}"),
        (10_000, "ZADD sorted {} m{}"),
        (10_000, "RPUSH list element{}"),
        (10_000, "HINCRBY hash field 1"),
        (10_000, "HINCRBYFLOAT hash sum 0.25"),
        (10_000, "HSET hash f{} v"),
        (10_000, "EXPIRE hash 1{}"),
        (3_000, "ZREMRANGEBYSCORE sorted -inf {}"),
        (3_000, "ZRANK sorted m5000"),
        (3_000, "ZRANGE sorted 0 0"),
        (3_000, "ZPOPMIN sorted"),
    ] {
        assert_succeeds(
            &mut state,
            parse_commands(count, |index| line.replace("{}", &index.to_string())),
        );
    }

    // Write 10,000 sessions of 4 kB, and delete all but one with a single command.
    for part in 0..10 {
        assert_succeeds(
            &mut state,
            parse_commands(1_000, |index| format!("SET s{part}:{index} x*4000 EX 100")),
        );
    }
    let key_names = join_arguments(9_999, |index| format!("s{}:{}", index / 1_000, index % 1_000));
    assert_succeeds(&mut state, parse_commands(1, |_| format!("DEL {key_names}")));
}

#[test]
fn read_over_budget_is_refused() {
    let state = state_with_large_keys();
    // `whole` is `true` for a transaction, and `false` for a pipeline.
    let read = |steps: &[RedisCommand], whole| {
        redis::run_reads(&state.tables, state.now, &acme(), 0, steps, whole).map_err(drop)
    };

    let scan = parse_commands(1, |_| format!("SSCAN long 0 MATCH *{}b", "a".repeat(125_000)));
    assert_eq!(read(&scan, false), Ok(vec![RedisError::TooCostly.into()]));

    // Each search fits the budget, but all together don't. A transaction is refused, whereas a
    // pipeline returns its first replies.
    let searches = parse_commands(9_000, |_| "LPOS list none".to_owned());
    assert_eq!(read(&searches, true), Err(()));
    assert!((1..100).contains(&read(&searches, false).unwrap().len()), "a pipeline stops early");
}

#[test]
fn commands_have_no_work_limit_until_the_cluster_level_enables_budgets() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::OF_LASTING_REVOCATIONS)).unwrap();
    state.execute(transaction(parse_commands(1, |_| "SET text x*250000".to_owned()))).unwrap();

    // Each transaction writes 10 MB, which would exceed the budget at a newer level.
    let copy_transaction =
        transaction(parse_commands(40, |index| format!("COPY text {index} REPLACE")));
    let report = apply(&mut state, vec![copy_transaction.clone(), copy_transaction]);
    assert!(report.outcomes.len() == 2 && report.outcomes.iter().all(Result::is_ok));
}

#[test]
fn log_entry_budget_limits_large_writes_but_not_logins() {
    let mut state = state_with_budgets();

    // Only the first few of these large writes are applied.
    let build_large_write =
        |index| transaction(parse_commands(1, |_| format!("SETRANGE k{index} 250000 x")));
    let report = apply(&mut state, (0..1_000).map(build_large_write).collect());
    let applied_count = report.outcomes.len();
    assert!((2..20).contains(&applied_count), "{applied_count}");

    let key_exists = |index: usize| {
        let name = format!("k{index}");
        redis::find(&state.tables, state.now, &acme(), 0, name.as_bytes()).unwrap().is_some()
    };
    assert!(key_exists(applied_count - 1) && !key_exists(applied_count));

    // Ordinary logins are so cheap that a full batch is applied, and no work is reported.
    let logins = (0..limits::BATCH_COMMANDS_MAX as u64).map(|index| {
        family(|new| (new.family, new.payload) = (FamilyId(number(index)), vec![0; 500].into()))
    });
    let report = apply(&mut state, logins.collect());
    assert_eq!((report.outcomes.len(), report.work), (limits::BATCH_COMMANDS_MAX, Work::NONE));
}

const LARGE_FAMILIES: u64 = 300;

fn grant() -> GrantId {
    GrantId::new("grant").unwrap()
}

/// Returns a state in which alice has many families of one grant, each with the largest payload.
fn state_with_large_families() -> State {
    let mut state = state_with_budgets();
    for index in 0..LARGE_FAMILIES {
        let new = family(|new| {
            (new.family, new.grant) = (FamilyId(number(index)), Some(grant()));
            new.payload = vec![0; limits::PAYLOAD_BYTES_MAX].into();
        });
        state.execute(new).unwrap();
    }
    state
}

fn count_active_families(state: &State) -> u64 {
    let read_family =
        |index| read::family(&state.tables, state.now, &acme(), FamilyId(number(index)));
    (0..LARGE_FAMILIES)
        .filter(|index| read_family(*index).is_ok_and(|found| found.dead.is_none()))
        .count() as u64
}

/// Applies a sweep command repeatedly until it reports no more work. Returns how often it ran.
fn run_to_completion(state: &mut State, step: &Operation) -> usize {
    for steps in 1..1_000 {
        state.now = state.now.plus(DurationMs(1));
        match apply_within_budget(state, step.clone()).unwrap() {
            Success::Swept { more: true, .. } | Success::Collected { more: true, .. } => {}
            _ => return steps,
        }
    }
    panic!("{step:?} makes no progress");
}

#[test]
fn login_is_refused_if_evicting_old_families_exceeds_the_budget() {
    let mut state = state_with_large_families();
    // A cap of 1 would have to evict all of the existing families.
    let cap = FamilyCap { max: 1, scope: CapScope::Subject, policy: CapPolicy::EvictOldest };
    assert_eq!(apply_within_budget(&mut state, family(|new| new.cap = Some(cap))), too_costly());
    assert_eq!(count_active_families(&state), LARGE_FAMILIES);
}

#[test]
fn revoking_a_grant_with_many_large_families_revokes_each_and_emits_its_event() {
    let mut state = state_with_large_families();
    let report = apply(
        &mut state,
        vec![Operation::RevokeGrant(RevokeGrant { grant: grant(), reason: None })],
    );

    assert!(report.outcomes[0].is_ok() && report.work <= Work::COMMAND + Work::STEP);
    let is_revocation = |event: &&Event| matches!(event.kind, EventKind::FamilyRevoked { .. });
    assert_eq!(report.events.iter().filter(is_revocation).count() as u64, LARGE_FAMILIES);
    assert_eq!(count_active_families(&state), 0);
}

#[test]
fn sweeps_process_all_large_families_in_several_steps() {
    let mut state = state_with_large_families();

    // Revoke all families with a predicate. Its sweep needs many steps despite the high row limit.
    state.now = state.now.plus(DurationMs(1));
    let matching = Criteria { created_before: Some(state.now), ..Criteria::default() };
    state
        .execute(Operation::RevokeWhere(RevokeWhere { matching, ..RevokeWhere::default() }.into()))
        .unwrap();

    let revocation = state.machine.meta().position;
    let step = SweepRevocation { tenant: acme(), revocation, rows_max: 1_000 };
    assert!(run_to_completion(&mut state, &Operation::SweepRevocation(step)) > 10);
    assert_eq!(count_active_families(&state), 0);

    // Advance past the retention, so that the expiry sweep removes the families.
    state.now = state.now.plus(DurationMs(3 * limits::FAMILY_LIFETIME_MAX.0));
    // The sweep removes nothing while a clock jump may be undone, so let that period pass.
    for _ in 0..=clock::JUMP_DOUBT_PERIOD.0 / 30_000 {
        state.execute(Operation::DigestAt).unwrap();
        state.now = state.now.plus(DurationMs(30_000));
    }

    assert!(run_to_completion(&mut state, &Operation::Sweep(Sweep { rows_max: 1_000 })) > 1);
    assert!(state.tables.rows().all(|(_, row)| row.len() < limits::PAYLOAD_BYTES_MAX));
}

#[test]
fn listing_and_counting_families_completes_even_with_a_budget_of_zero_per_step() {
    let state = state_with_large_families();
    let subject = Some(SubjectId::new("alice").unwrap());
    let query = FamilyQuery { subject: subject.clone(), ..FamilyQuery::default() };

    // With a budget of zero, each call still makes progress, by at most one family.
    let mut listed_count = 0;
    let mut after = None;
    loop {
        let budget = Budget::new(Work::NONE);
        let rows = MeteredTables::new(&state.tables, &budget);
        let page = read::families(&rows, state.now, &acme(), &query, after, 32).unwrap();
        assert!(page.families.len() <= 1);
        (listed_count, after) = (listed_count + page.families.len() as u64, page.next);
        if after.is_none() {
            break;
        }
    }

    // Counting also completes with a budget of zero for each step.
    let matching = Criteria { subject, ..Criteria::default() };
    let mut counter = MatchCounter::new(matching, MatchScope::Proposed(Except::default()));
    let mut count_steps = std::iter::repeat_with(|| {
        let budget = Budget::new(Work::NONE);
        counter
            .count_more(&MeteredTables::new(&state.tables, &budget), state.now, &acme(), 32)
            .unwrap()
    });
    let count = count_steps.by_ref().take(1_000).flatten().next().unwrap();
    assert_eq!((listed_count, count.families, count.exact), (LARGE_FAMILIES, LARGE_FAMILIES, true));
}

const LARGE_RECORDS: u64 = 600;

fn kind() -> RecordKind {
    RecordKind::new("large").unwrap()
}

fn key(index: u64) -> KeyDigest {
    KeyDigest(number(index))
}

/// Returns a state with many records of the largest size under one index key.
fn state_with_large_records() -> State {
    let mut state = state_with_budgets();
    let value = Bytes::from(vec![0; limits::RECORD_VALUE_BYTES_MAX]);
    for index in 0..LARGE_RECORDS {
        let new = PutRecord {
            kind: kind(),
            key: key(index),
            when: PutCondition::Absent,
            value: value.clone(),
            lifetime: None,
            index: vec![key(0)],
            roots: RecordRoots::default(),
            family: None,
            preconditions: Vec::new(),
            authenticated_at: None,
            ends_at: None,
            idle: None,
            made_from: None,
            created: None,
            login: None,
        };
        state.execute(new.into()).unwrap();
    }
    state
}

#[test]
fn reading_or_updating_many_large_records_is_refused_but_deleting_them_succeeds() {
    let mut state = state_with_large_records();

    // Finding the newest record would have to read all records with the index key.
    let budget = Budget::new(Work::COMMAND);
    let rows = MeteredTables::new(&state.tables, &budget);
    let newest_record = read::newest_record(&rows, state.now, &acme(), &kind(), &key(0));
    assert_eq!(newest_record.unwrap_err().refusal().unwrap(), too_costly().unwrap_err());

    // A transaction that rewrites many large records is refused, and changes none of them.
    let update = |index| {
        let touch = UpdateRecord::touch(kind(), key(index));
        Part::UpdateRecord(UpdateRecord { lifetime: Some(DurationMs(60_000)), ..touch }.into())
    };
    let then = (0..limits::TRANSACTION_OPERATIONS_MAX as u64).map(update).collect();
    let update_all = Transact { compare: Vec::new(), then, otherwise: Vec::new() };
    assert_eq!(
        apply_within_budget(&mut state, Operation::Transact(update_all.into())),
        too_costly()
    );
    let first_record = read::record(&state.tables, state.now, &acme(), &kind(), &key(0)).unwrap();
    assert_eq!(first_record.version, 1);

    // A bulk deletion succeeds, because the sweep removes the records in several steps.
    state.execute(DeleteRecords { kind: kind(), index: key(0) }.into()).unwrap();
    assert!(run_to_completion(&mut state, &Operation::Sweep(Sweep { rows_max: 1_000 })) > 5);
    assert!(state.tables.rows().all(|(_, row)| row.len() < limits::RECORD_VALUE_BYTES_MAX));
}

#[test]
fn large_redis_keys_can_be_watched_and_flushed_within_budget() {
    let mut state = state_with_large_keys();
    for part in 0..20 {
        assert_succeeds(
            &mut state,
            parse_commands(10, |index| format!("COPY text {part}:{index}")),
        );
    }

    // Watching a paged collection is cheap, because only its metadata is read.
    let budget = Budget::new(Work::COMMAND);
    let rows = MeteredTables::new(&state.tables, &budget);
    let guard = redis::guard(&rows, state.now, &acme(), 0, b"list").unwrap();
    assert!(guard.changed.is_some() && budget.spent() < Work::ORDINARY);

    // Checking the version of a watched string reads its whole row, so 1,000 such checks of a large
    // string exceed the budget.
    let guard = redis::guard(&rows, state.now, &acme(), 0, b"text").unwrap();
    let guards = vec![guard; 1_000];
    let run = RunKeys { db: 0, guards, steps: Vec::new(), whole: true, ..RunKeys::default() };
    assert_eq!(apply_within_budget(&mut state, Operation::RunKeys(Box::new(run))), too_costly());

    // After a flush, the sweep removes the large rows in a few steps.
    assert_succeeds(&mut state, parse_commands(1, |_| "FLUSHDB".to_owned()));
    let step_count = run_to_completion(&mut state, &Operation::Sweep(Sweep { rows_max: 1_000 }));
    assert!(
        (3..15).contains(&step_count),
        "{step_count}: each step removes the keys that it reads"
    );
    assert!(state.tables.rows().all(|(_, row)| row.len() < 50_000));
}
