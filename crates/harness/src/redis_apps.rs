//! A workload of concurrent apps that use the Redis protocol for sessions, a shared counter,
//! one-time codes and a lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use jeton_core::reply::RedisReply;
use tokio::time::sleep;

use crate::redis_caller::{RedisCaller, RedisCommandLog};

/// Number of apps, which share all keys.
const APPS: usize = 4;
/// Number of rounds that each app runs.
const ROUNDS: usize = 6;
/// A Lua script that deletes a lock only if the app holds it, as lock libraries do.
const RELEASE_SCRIPT: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] \
                       then return redis.call('DEL', KEYS[1]) end return 0";

/// Runs the apps on new keys, whose names contain `run_id`. Stores the round of the fastest app in
/// `highest_round`, so that the caller can follow the progress. Returns the number of commands
/// sent.
///
/// # Errors
/// Fails if an acknowledged write is lost, a one-time code is consumed twice, or the lock has two
/// holders.
pub async fn run(
    nodes: &[String],
    tenant: &str,
    run_id: u64,
    highest_round: &AtomicUsize,
) -> Result<usize> {
    let lock_holder_count = AtomicUsize::default();
    let command_log = RedisCommandLog::default();
    let shared =
        SharedAppState { nodes, tenant, run_id, highest_round, lock_holder_count, command_log };
    // An extra connection, which stores the codes and verifies the results.
    let mut reader = App::new(&shared, APPS).redis;
    let command_log = &shared.command_log;

    // Store one code per round, retrying while `send` returns `None` (outcome unknown). Such a
    // `SET` may arrive after an app has consumed the code, which may then legitimately be consumed
    // twice.
    let mut maybe_set_twice = BTreeSet::new();
    for round in 0..ROUNDS {
        while reader.send(&["SET", &shared.code_key(round), "once"]).await?.is_none() {
            maybe_set_twice.insert(round);
        }
    }

    let apps = try_join_all((0..APPS).map(|number| App::new(&shared, number).run_rounds())).await?;

    // Every acknowledged session must be readable, and no code may be consumed twice.
    let mut increments = 0;
    let mut unknown_increments = 0;
    let mut maybe_consumed_codes = BTreeSet::new();
    let mut winners = BTreeMap::new();
    for (number, result) in apps.into_iter().enumerate() {
        for session in result.sessions {
            let stored_session = reader.read(&session).await?;
            ensure!(
                stored_session == Some(session.clone()),
                "{session} was acknowledged, and is {stored_session:?}{}",
                command_log.recent_commands(&session)
            );
        }

        increments += result.increments;
        unknown_increments += result.unknown_increments;

        for code in result.consumed_codes {
            let previous_winner = winners.insert(code, number);
            ensure!(
                previous_winner.is_none() || maybe_set_twice.contains(&code),
                "code {code} was taken by apps {number} and {previous_winner:?}{}",
                command_log.recent_commands(&shared.code_key(code))
            );
        }
        maybe_consumed_codes.extend(result.maybe_consumed_codes);
    }

    // The counter must include every acknowledged increment. It may also include increments whose
    // outcome is unknown.
    let hits = reader.read(&shared.counter_key()).await?;
    let hits: i64 = hits.and_then(|hits| hits.parse().ok()).unwrap_or_default();
    ensure!(
        (increments..=increments + unknown_increments).contains(&hits),
        "the counter is {hits}, after {increments} increments and {unknown_increments} unknown \
         ones{}",
        command_log.recent_commands(&shared.counter_key())
    );

    // Every code must have been consumed by some app.
    for code in 0..ROUNDS {
        let is_consumed = winners.contains_key(&code) || maybe_consumed_codes.contains(&code);
        ensure!(
            is_consumed,
            "no app consumed code {code}{}",
            command_log.recent_commands(&shared.code_key(code))
        );
    }

    Ok(command_log.command_count())
}

/// State shared by all apps.
struct SharedAppState<'s> {
    nodes: &'s [String],
    tenant: &'s str,
    run_id: u64,
    highest_round: &'s AtomicUsize,
    /// The number of apps that currently believe they hold the lock. It must never exceed one.
    lock_holder_count: AtomicUsize,
    command_log: RedisCommandLog,
}

impl SharedAppState<'_> {
    fn code_key(&self, round: usize) -> String {
        format!("code:{}:{round}", self.run_id)
    }

    fn counter_key(&self) -> String {
        format!("hits:{}", self.run_id)
    }
}

struct App<'s> {
    shared: &'s SharedAppState<'s>,
    app_index: usize,
    redis: RedisCaller<'s>,
}

/// The outcomes that one app observed.
#[derive(Default)]
struct AppResult {
    sessions: Vec<String>,
    increments: i64,
    /// Increments whose outcome is unknown.
    unknown_increments: i64,
    consumed_codes: BTreeSet<usize>,
    /// The rounds in which the app may have consumed the code, because its `GETDEL` had an unknown
    /// outcome.
    maybe_consumed_codes: BTreeSet<usize>,
}

impl<'s> App<'s> {
    fn new(shared: &'s SharedAppState<'s>, app_index: usize) -> Self {
        let redis = RedisCaller::new(shared.nodes, shared.tenant, &shared.command_log, app_index);
        Self { shared, app_index, redis }
    }

    /// Acquires the shared lock with the value `token`, checks that no other app holds it, and
    /// releases it.
    async fn lock(&mut self, token: &str) -> Result<()> {
        let lock_key = format!("lock:{}", self.shared.run_id);
        let mut may_hold_lock = false;
        loop {
            match self.redis.send(&["SET", &lock_key, token, "NX", "PX", "60000"]).await? {
                Some(RedisReply::Ok) => break,
                Some(_) => sleep(Duration::from_millis(5)).await,
                None => may_hold_lock = true,
            }
            // An earlier attempt to take the lock may have succeeded without a reply. Read the
            // lock's key to find out whether this app holds the lock.
            if may_hold_lock && self.redis.read(&lock_key).await?.as_deref() == Some(token) {
                break;
            }
        }

        let other_holders = self.shared.lock_holder_count.fetch_add(1, SeqCst);
        ensure!(
            other_holders == 0,
            "{lock_key} has two holders{}",
            self.shared.command_log.recent_commands(&lock_key)
        );
        tokio::task::yield_now().await;
        self.shared.lock_holder_count.fetch_sub(1, SeqCst);

        // Release the lock, and retry for as long as the outcome is unknown.
        while self.redis.send(&["EVAL", RELEASE_SCRIPT, "1", &lock_key, token]).await?.is_none() {}
        Ok(())
    }

    async fn run_rounds(mut self) -> Result<AppResult> {
        let mut result = AppResult::default();
        let shared = self.shared;
        for round in 0..ROUNDS {
            shared.highest_round.fetch_max(round, SeqCst);
            // This unique string serves as the session's key, its value, and the lock's token.
            let session = format!("session:{}:{}:{round}", shared.run_id, self.app_index);
            if self.redis.send(&["SET", &session, &session, "EX", "600"]).await?
                == Some(RedisReply::Ok)
            {
                result.sessions.push(session.clone());
            }

            match self.redis.send(&["INCR", &shared.counter_key()]).await? {
                Some(_) => result.increments += 1,
                None => result.unknown_increments += 1,
            }

            // Try to consume this round's code. A text reply means that this app got the code, any
            // other reply that the code was gone, and `None` that the outcome is unknown.
            match self.redis.send(&["GETDEL", &shared.code_key(round)]).await? {
                Some(RedisReply::Text(_)) => {
                    result.consumed_codes.insert(round);
                }
                Some(_) => {}
                None => {
                    result.maybe_consumed_codes.insert(round);
                }
            }

            self.lock(&session).await?;
        }
        Ok(result)
    }
}
