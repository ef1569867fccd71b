//! Tests the encodings of Redis commands and keys, and their invariants under random histories.

use std::sync::Arc;

use bytes::Bytes;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::reply::*;
use jeton_core::text::hex;
use jeton_core::{codec, inspect, redis};
use proptest::prelude::*;

use crate::fixture::{State, acme};
use crate::golden::{entry, golden};
use crate::story::redis::parse;

/// At least one example of every Redis command that level 10 supports.
const LEVEL_10_COMMANDS: &[&str] = &[
    "EXISTS a b",
    "TOUCH a",
    "DEL a b",
    "UNLINK a",
    "TYPE a",
    "TTL a",
    "PTTL a",
    "EXPIRETIME a",
    "PEXPIRETIME a",
    "EXPIRE a 10 NX",
    "PEXPIRE a 10 XX LT",
    "EXPIREAT a 1800000100 GT",
    "PEXPIREAT a 1800000100000",
    "EXPIRE a -1",
    "EXPIRE a 9 XX",
    "EXPIRE a 9 LT",
    "PERSIST a",
    "RENAME a b",
    "RENAMENX a b",
    "COPY a b REPLACE",
    "FLUSHDB",
    "FLUSHALL ASYNC",
    "GET a",
    "MGET a b",
    "STRLEN a",
    "GETRANGE a 0 -1",
    "SUBSTR a 0 -1",
    "SET a v",
    "SET a v EX 10 NX GET",
    "SET a v XX KEEPTTL",
    "SET a v PXAT 1800000100000",
    "SETNX a v",
    "SETEX a 10 v",
    "PSETEX a 10 v",
    "GETSET a v",
    "MSET a v b w",
    "MSETNX a v",
    "GETDEL a",
    "GETEX a EX 10",
    "GETEX a PERSIST",
    "GETEX a",
    "APPEND a v",
    "SETRANGE a 1 v",
    "INCR a",
    "DECR a",
    "INCRBY a 5",
    "DECRBY a 5",
    "INCRBYFLOAT a 1.5",
    "HGET h f",
    "HMGET h f g",
    "HGETALL h",
    "HKEYS h",
    "HVALS h",
    "HEXISTS h f",
    "HLEN h",
    "HSTRLEN h f",
    "HSCAN h 0 MATCH f*",
    "HRANDFIELD h",
    "HRANDFIELD h -2 WITHVALUES",
    "HSET h f v g w",
    "HMSET h f v",
    "HSETNX h f v",
    "HDEL h f",
    "HINCRBY h n 1",
    "HINCRBYFLOAT h n 1.5",
    "LLEN l",
    "LINDEX l 0",
    "LRANGE l 0 -1",
    "LPOS l v RANK -1 COUNT 2 MAXLEN 9",
    "LPUSH l v w",
    "RPUSH l v",
    "LPUSHX l v",
    "RPUSHX l v",
    "LPOP l",
    "RPOP l 2",
    "LMOVE l m LEFT RIGHT",
    "RPOPLPUSH l m",
    "LSET l 0 v",
    "LINSERT l BEFORE v w",
    "LREM l -1 v",
    "LTRIM l 0 5",
    "SMEMBERS s",
    "SISMEMBER s v",
    "SMISMEMBER s v",
    "SCARD s",
    "SSCAN s 0",
    "SRANDMEMBER s",
    "SRANDMEMBER s 2",
    "SINTER s t",
    "SUNION s t",
    "SDIFF s t",
    "SINTERSTORE u s t",
    "SUNIONSTORE u s t",
    "SDIFFSTORE u s t",
    "SINTERCARD 2 s t LIMIT 5",
    "SADD s v w",
    "SREM s v",
    "SPOP s",
    "SPOP s 2",
    "SMOVE s t w",
    "ZCARD z",
    "ZSCORE z v",
    "ZMSCORE z v",
    "ZRANK z v",
    "ZREVRANK z v",
    "ZCOUNT z -inf (5",
    "ZLEXCOUNT z [a (b",
    "ZRANGE z 0 -1 WITHSCORES",
    "ZRANGE z 5 1 BYSCORE REV LIMIT 1 2",
    "ZREVRANGE z 0 -1",
    "ZRANGEBYSCORE z 0 5",
    "ZREVRANGEBYSCORE z 5 0",
    "ZRANGEBYLEX z - +",
    "ZREVRANGEBYLEX z + -",
    "ZRANGEBYLEX z + -",
    "ZSCAN z 0",
    "ZADD z 1.5 v 2 w",
    "ZADD z GT CH 5 v",
    "ZADD z NX INCR 5 v",
    "ZINCRBY z 1 v",
    "ZREM z v",
    "ZREMRANGEBYRANK z 0 1",
    "ZREMRANGEBYSCORE z 0 1",
    "ZREMRANGEBYLEX z [a [b",
    "ZPOPMIN z",
    "ZPOPMAX z 2",
];

/// Returns an operation that runs the Redis commands `steps`.
fn run_keys(steps: Vec<RedisCommand>) -> Operation {
    Operation::RunKeys(Box::new(RunKeys { steps, ..RunKeys::default() }))
}

#[test]
fn encodings_of_redis_commands_and_stored_redis_keys_are_stable() {
    // Every supported command must have an example in one of the golden tests.
    for spec in RedisCommandSpec::all() {
        let uses_command =
            |line: &&&str| line.split(' ').next().unwrap().to_lowercase() == spec.name;
        let newer_examples =
            crate::collections::LEVEL_13_COMMANDS.iter().chain([&crate::key_owners::ADOPT_COMMAND]);
        let mut examples = LEVEL_10_COMMANDS.iter().chain(newer_examples);
        assert!(examples.any(|line| uses_command(&line)), "{} is not in the list", spec.name);
    }

    let parsed_commands: Vec<_> =
        LEVEL_10_COMMANDS.iter().map(|line| (*line, parse(line, 7).0.unwrap())).collect();
    let mut lines: Vec<_> = parsed_commands
        .iter()
        .map(|(line, command)| ((*line).to_owned(), hex::encode(&codec::encode(command))))
        .collect();

    // Store a key of each type in database 3, with one atomic batch.
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::OF_KEYS)).unwrap();
    let keys = [
        "SET a text EX 10",
        "SET forever 1",
        "HSET h f v g w",
        "RPUSH l a b",
        "SADD s a b",
        "ZADD z 1.5 a -inf b",
        "EXPIREAT l 1900000000",
    ];
    let guard = RedisKeyGuard { name: Bytes::from_static(b"nothing"), changed: None };
    let owner = (Bytes::from_static(b"a"), SubjectId::new("alice").unwrap());
    let atomic_batch = RunKeys {
        db: 3,
        guards: vec![guard, RedisKeyGuard { name: Bytes::new(), changed: None }],
        steps: keys.iter().map(|line| parse(line, 0).0.unwrap()).collect(),
        whole: true,
        owners: vec![owner],
        owner_rules: Vec::new(),
    };
    let atomic_batch = entry(1, Operation::RunKeys(Box::new(atomic_batch)));
    lines.push(("run keys".to_owned(), hex::encode(&codec::encode_entry(&atomic_batch))));
    state.apply_entry(atomic_batch.commands.clone());

    // Store a key in Redis database 0, and flush that database. No sweep runs, so the tables keep
    // both the key's row and the row that records the flush.
    let set_and_flush = ["SET b v", "FLUSHDB"].map(|line| parse(line, 0).0.unwrap());
    state.execute(run_keys(set_and_flush[..1].to_vec())).unwrap();
    state.execute(run_keys(set_and_flush[1..].to_vec())).unwrap();

    let is_redis_row = |key: &[u8]| inspect::kind_name(key).starts_with("redis");
    let redis_rows = state.tables.rows().filter(|(key, _)| is_redis_row(key));
    let hex_rows: Vec<_> =
        redis_rows.map(|(key, row)| (hex::encode(key), hex::encode(row))).collect();
    assert_eq!(hex_rows.len(), keys.len() + 1, "expected seven keys and a flush marker");
    let command_count = lines.len();
    lines.extend(hex_rows);

    let golden_lines = golden("keys-1.txt", &lines);
    for ((_, command), (line, bytes)) in parsed_commands.iter().zip(&golden_lines) {
        let decoded: RedisCommand = codec::decode(&hex::decode(bytes).unwrap(), 1_000).unwrap();
        assert_eq!(decoded, *command, "{line}");
    }
    let bytes = hex::decode(&golden_lines[command_count - 1].1).unwrap();
    assert_eq!(codec::decode_entry(&bytes).unwrap(), atomic_batch);

    // Every row must decode, and its JSON must not reveal the stored value `text`.
    for (key, row) in &golden_lines[command_count..] {
        let key = hex::decode(key).unwrap();
        let row = hex::decode(row).unwrap().into();
        let json = inspect::json(&key, &row);
        assert!(!json.contains("damaged") && !json.contains("text"), "{json}");
    }
}

/// A Redis command that fails to move data to another key must leave that data in the source key.
#[test]
fn refused_redis_command_leaves_the_stored_keys_unchanged() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::OF_KEYS)).unwrap();
    let mut execute_line = |line: &str| {
        unwrap_replies(state.execute(run_keys(vec![parse(line, 0).0.unwrap()]))).swap_remove(0)
    };

    // Under the limits of `Level::OF_KEYS`, a list can hold `large_element` once but not twice, and
    // `long_name` is too long for a key name.
    let large_element = "x".repeat(200_000);
    let long_name = "x".repeat(2_000);
    for line in [
        "SET a v".to_owned(),
        format!("RPUSH l {large_element}"),
        format!("RPUSH m {large_element}"),
    ] {
        assert!(!matches!(execute_line(&line), RedisReply::Error(_)));
    }

    let rename = format!("RENAME a {long_name}");
    let set = format!("MSET a w {long_name} w");
    for line in [rename, set, "LMOVE l m LEFT LEFT".to_owned()] {
        assert!(matches!(execute_line(&line), RedisReply::Error(_)));
    }

    assert_eq!(execute_line("GET a"), RedisReply::Text(Bytes::from_static(b"v")));
    assert_eq!(execute_line("LLEN l"), RedisReply::Int(1));
}

/// Generates steps, each with a command index, a delay in milliseconds and a random seed.
fn steps() -> impl Strategy<Value = Vec<(usize, u64, u64)>> {
    let delay = prop_oneof![6 => Just(0_u64), 3 => 0_u64..20_000, 1 => 20_000_u64..59_000];
    prop::collection::vec((0..LEVEL_10_COMMANDS.len(), delay, any::<u64>()), 1..80)
}

fn unwrap_replies(done: Result<Success, Refusal>) -> Vec<RedisReply> {
    match done {
        Ok(Success::KeysRan(ran)) => ran.answers.unwrap(),
        other => panic!("{other:?}"),
    }
}

/// Counts the rows of Redis keys and flush markers, including their entries in the expiry index.
fn count_redis_rows(state: &State) -> usize {
    let is_redis_row = |key: &[u8]| {
        let json = inspect::json(key, &Bytes::from_static(&[1]));
        json.contains("\"redis_key\"") || json.contains("\"redis_flush\"")
    };
    state.tables.rows().filter(|(key, _)| is_redis_row(key)).count()
}

proptest! {
    #![proptest_config(crate::properties::config())]

    /// The sweep changes no reply, local reads agree with reads through the log, and a final flush
    /// leaves no rows, not even in the expiry index.
    #[test]
    fn random_redis_commands_get_the_same_replies_with_and_without_sweeps(
        steps in steps(), rows_max in 1_u32..9,
    ) {
        let mut swept_state = State::new();
        let mut unswept_state = State::new();
        for state in [&mut swept_state, &mut unswept_state] {
            state.execute(Operation::RaiseLevel(Level::OF_KEYS)).unwrap();
            // The state machine treats the timestamp of its first log entry as a clock jump, and
            // sweeps remove nothing for a while after a jump. Wait out that period, in steps that
            // are too small to count as further jumps.
            for _ in 0..11 {
                state.now = state.now.plus(DurationMs(59_000));
                state.execute(Operation::DigestAt).unwrap();
            }
        }

        for (line, delay, seed) in &steps {
            let (command, writes) = parse(LEVEL_10_COMMANDS[*line], *seed);
            let command = command.unwrap();
            for state in [&mut swept_state, &mut unswept_state] {
                state.now = state.now.plus(DurationMs(*delay));
            }

            let operation = Operation::Sweep(Sweep { rows_max });
            let maintenance = Command { tenant: None, request: None, operation, caller: None };
            swept_state.apply_entry(vec![Arc::new(maintenance)]);
            unswept_state.execute(Operation::DigestAt).unwrap();
            if !writes {
                let steps = std::slice::from_ref(&command);
                let now = swept_state.now;
                let read = redis::run_reads(&swept_state.tables, now, &acme(), 0, steps, false);
                let read = read.unwrap();
                let unswept_replies =
                    unwrap_replies(unswept_state.execute(run_keys(vec![command.clone()])));
                prop_assert_eq!(&read, &unswept_replies);
                prop_assert_eq!(read, unwrap_replies(swept_state.execute(run_keys(vec![command]))));
            } else {
                let replies = [&mut swept_state, &mut unswept_state]
                    .map(|state| unwrap_replies(state.execute(run_keys(vec![command.clone()]))));
                prop_assert_eq!(&replies[0], &replies[1], "{}", LEVEL_10_COMMANDS[*line]);
            }

            let rows = swept_state.tables.rows();
            let digest = rows.map(|(key, row)| jeton_core::tables::digest::row_digest(key, row));
            prop_assert_eq!(digest.fold(0, u128::wrapping_add), swept_state.machine.meta().rows);
        }

        // After a flush, the sweep must remove every row.
        for state in [&mut swept_state, &mut unswept_state] {
            state.execute(run_keys(vec![parse("FLUSHALL", 0).0.unwrap()])).unwrap();
            for _ in 0..99 {
                state.now = state.now.plus(DurationMs(1_000));
                state.execute(Operation::Sweep(Sweep { rows_max })).unwrap();
            }
            prop_assert_eq!(count_redis_rows(state), 0);
        }
    }
}

/// Erasing a subject removes its keys and their expiry entries.
#[test]
fn erasing_a_subject_removes_its_redis_keys() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::OF_KEYS)).unwrap();
    for name in ["alice", "bob"] {
        let steps = vec![parse(&format!("SET {name} v EX 1000"), 0).0.unwrap()];
        let owners = vec![(Bytes::from(name), SubjectId::new(name).unwrap())];
        let run = RunKeys { steps, owners, ..RunKeys::default() };
        state.execute(Operation::RunKeys(Box::new(run))).unwrap();
    }
    assert_eq!(count_redis_rows(&state), 4, "two keys and their expiry entries");

    let mut cursor = None;
    let subject = SubjectId::new("alice").unwrap();
    loop {
        let tenant = acme();
        let step = EraseSubject { tenant, subject: subject.clone(), place: cursor, rows_max: 100 };
        match state.execute(Operation::EraseSubject(Box::new(step))).unwrap() {
            Success::SubjectErased { next: Some(next), .. } => cursor = Some(next),
            Success::SubjectErased { next: None, .. } => break,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(count_redis_rows(&state), 2, "only bob's rows remain");
}
