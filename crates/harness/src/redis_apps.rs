//! Apps that share keys by the Redis protocol: sessions, a counter, one-time values and a lock.
//! Each has one connection, which goes to another node when that one fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::try_join_all;
use jeton_client::RedisConnection;
use jeton_core::reply::RedisAnswer;
use tokio::time::sleep;

/// Apps that share all keys.
const APPS: usize = 4;
/// What each of them does so many times.
const ROUNDS: usize = 6;
/// Answers to commands that certainly did nothing: the node can't serve now, its disk is full, or
/// other scripts were faster.
const NOTHING_DONE: [&str; 4] = ["CLUSTERDOWN", "LOADING", "OOM", "TRYAGAIN"];
/// Deletes a lock, but only the app's own, as libraries do.
const RELEASE: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] \
                       then return redis.call('DEL', KEYS[1]) end return 0";

/// Runs apps on keys of their own, whose names contain `object`. `rounds` shows how far the fastest
/// app is. Returns the number of commands.
///
/// # Errors
/// If an acknowledged write is lost, a value was taken twice, or the lock had two holders.
pub async fn run(
    nodes: &[String],
    tenant: &str,
    object: u64,
    rounds: &AtomicUsize,
) -> Result<usize> {
    let shared = Shared { nodes, tenant, object, rounds, holders: AtomicUsize::new(0) };
    let mut reader = App::new(&shared, APPS);
    for round in 0..ROUNDS {
        while reader.ask(&["SET", &shared.code(round), "once"]).await?.is_none() {}
    }
    let apps = try_join_all((0..APPS).map(|number| App::new(&shared, number).work())).await?;

    let (mut counted, mut unsure, mut maybe_won) = (0, 0, BTreeSet::new());
    let (mut winners, mut commands) = (BTreeMap::new(), 0);
    for (number, known) in apps.into_iter().enumerate() {
        for session in known.sessions {
            let found = reader.read(&session).await?;
            ensure!(found == Some(session.clone()), "{session} was acknowledged, and is {found:?}");
        }
        counted += known.counted;
        unsure += known.unsure;
        for code in known.won {
            let other = winners.insert(code, number);
            ensure!(other.is_none(), "code {code} was taken by apps {number} and {other:?}");
        }
        maybe_won.extend(known.maybe_won);
        commands += known.commands;
    }
    let hits = reader.read(&shared.hits()).await?;
    let hits: i64 = hits.and_then(|hits| hits.parse().ok()).unwrap_or_default();
    ensure!(
        (counted..=counted + unsure).contains(&hits),
        "the counter is {hits}, after {counted} acknowledged increments and {unsure} unknown ones"
    );
    for code in 0..ROUNDS {
        let is_won = winners.contains_key(&code) || maybe_won.contains(&code);
        ensure!(is_won, "nobody got code {code}");
    }
    Ok(commands + reader.commands)
}

/// What all apps have in common.
struct Shared<'s> {
    nodes: &'s [String],
    tenant: &'s str,
    object: u64,
    rounds: &'s AtomicUsize,
    /// Apps that think they hold the lock.
    holders: AtomicUsize,
}

impl Shared<'_> {
    fn code(&self, round: usize) -> String {
        format!("code:{}:{round}", self.object)
    }

    fn hits(&self) -> String {
        format!("hits:{}", self.object)
    }
}

struct App<'s> {
    shared: &'s Shared<'s>,
    number: usize,
    /// Number of connections so far, each to the next node.
    tries: usize,
    connection: Option<RedisConnection>,
    commands: usize,
}

/// What an app knows at the end.
#[derive(Default)]
struct AppResult {
    sessions: Vec<String>,
    counted: i64,
    /// Increments whose outcome is unknown.
    unsure: i64,
    won: BTreeSet<usize>,
    /// One-time values that it may have taken.
    maybe_won: BTreeSet<usize>,
    commands: usize,
}

impl<'s> App<'s> {
    fn new(shared: &'s Shared<'s>, number: usize) -> Self {
        Self { shared, number, tries: number, connection: None, commands: 0 }
    }

    /// Sends a command until a node accepts it. `None`: its outcome is unknown.
    async fn ask(&mut self, words: &[&str]) -> Result<Option<RedisAnswer>> {
        loop {
            let Some(connection) = &mut self.connection else {
                self.connection = self.connect().await;
                continue;
            };
            self.commands += 1;
            let answer = connection.ask(&[words.to_vec()]).await.ok().and_then(|mut it| it.pop());
            match answer {
                Some(RedisAnswer::Error(error)) => {
                    let error = error.to_string();
                    if error.starts_with("ERR outcome unknown") {
                        return Ok(None);
                    }
                    if !NOTHING_DONE.iter().any(|it| error.starts_with(it)) {
                        bail!("{words:?} was answered {error:?}");
                    }
                    self.connection = None;
                }
                Some(answer) => return Ok(Some(answer)),
                None => {
                    self.connection = None;
                    return Ok(None);
                }
            }
        }
    }

    async fn connect(&mut self) -> Option<RedisConnection> {
        self.tries += 1;
        let node = &self.shared.nodes[self.tries % self.shared.nodes.len()];
        if let Ok(mut new) = RedisConnection::connect(node, None).await {
            let known = new.ask(&[vec!["AUTH", self.shared.tenant, "any"]]).await;
            if known.is_ok_and(|it| it == [RedisAnswer::Ok]) {
                return Some(new);
            }
        }
        // Only while nodes refuse.
        sleep(Duration::from_millis(10)).await;
        None
    }

    async fn read(&mut self, key: &str) -> Result<Option<String>> {
        loop {
            match self.ask(&["GET", key]).await? {
                Some(RedisAnswer::Text(text)) => {
                    return Ok(Some(String::from_utf8_lossy(&text).into_owned()));
                }
                Some(_) => return Ok(None),
                None => {}
            }
        }
    }

    /// Holds the lock for a moment.
    async fn lock(&mut self, token: &str) -> Result<()> {
        let name = format!("lock:{}", self.shared.object);
        let mut is_unsure = false;
        loop {
            match self.ask(&["SET", &name, token, "NX", "PX", "60000"]).await? {
                Some(RedisAnswer::Ok) => break,
                Some(_) => sleep(Duration::from_millis(5)).await,
                None => is_unsure = true,
            }
            // An attempt whose outcome was unknown may have succeeded.
            if is_unsure && self.read(&name).await?.as_deref() == Some(token) {
                break;
            }
        }
        let others = self.shared.holders.fetch_add(1, SeqCst);
        ensure!(others == 0, "{name} has two holders");
        tokio::task::yield_now().await;
        self.shared.holders.fetch_sub(1, SeqCst);
        while self.ask(&["EVAL", RELEASE, "1", &name, token]).await?.is_none() {}
        Ok(())
    }

    async fn work(mut self) -> Result<AppResult> {
        let (mut known, shared) = (AppResult::default(), self.shared);
        for round in 0..ROUNDS {
            shared.rounds.fetch_max(round, SeqCst);
            let session = format!("session:{}:{}:{round}", shared.object, self.number);
            if self.ask(&["SET", &session, &session, "EX", "600"]).await? == Some(RedisAnswer::Ok) {
                known.sessions.push(session.clone());
            }
            match self.ask(&["INCR", &shared.hits()]).await? {
                Some(_) => known.counted += 1,
                None => known.unsure += 1,
            }
            match self.ask(&["GETDEL", &shared.code(round)]).await? {
                Some(RedisAnswer::Text(_)) => drop(known.won.insert(round)),
                Some(_) => {}
                None => drop(known.maybe_won.insert(round)),
            }
            self.lock(&session).await?;
        }
        known.commands = self.commands;
        Ok(known)
    }
}
