//! A Redis connection that fails over to the next node.

use std::time::Duration;

use anyhow::{Result, bail};
use jeton_client::RedisConnection;
use jeton_core::reply::RedisAnswer;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::history::{Call, Tick};

/// Error prefixes that guarantee the command had no effect: the node is unavailable, its disk is
/// full, or a script conflicted with other scripts.
const NOTHING_DONE: [&str; 4] = ["CLUSTERDOWN", "LOADING", "OOM", "TRYAGAIN"];
/// Maximum number of commands printed with a violation.
const PRINTED_MAX: usize = 40;

/// A log of Redis commands, with their times and replies.
#[derive(Default)]
pub(crate) struct Journal(Mutex<Vec<String>>);

impl Journal {
    fn add(&self, call: Call, words: &[&str], answer: Option<&RedisAnswer>) {
        let answer = match answer {
            Some(RedisAnswer::Text(text)) => String::from_utf8_lossy(text).into_owned(),
            Some(other) => format!("{other:?}"),
            None => "no answer".to_owned(),
        };
        self.0.lock().push(format!("\n  {call}  {} : {answer}", words.join(" ")));
    }

    /// Number of commands.
    pub fn commands(&self) -> usize {
        self.0.lock().len()
    }

    /// Returns the latest commands on `key`, one per line.
    pub fn of(&self, key: &str) -> String {
        let all = self.0.lock();
        let word = format!(" {key} ");
        let lines: Vec<&str> =
            all.iter().map(String::as_str).filter(|it| it.contains(&word)).collect();
        lines[lines.len().saturating_sub(PRINTED_MAX)..].concat()
    }
}

/// A Redis client that retries commands which are known to have had no effect.
pub(crate) struct RedisCaller<'c> {
    nodes: &'c [String],
    tenant: &'c str,
    journal: &'c Journal,
    /// Number of connections so far, each to the next node.
    tries: usize,
    connection: Option<RedisConnection>,
}

impl<'c> RedisCaller<'c> {
    /// Creates a caller. `number` selects the node that it connects to first.
    pub fn new(nodes: &'c [String], tenant: &'c str, journal: &'c Journal, number: usize) -> Self {
        Self { nodes, tenant, journal, tries: number, connection: None }
    }

    /// Sends a command until a node accepts it. `None`: its outcome is unknown.
    pub async fn ask(&mut self, words: &[&str]) -> Result<Option<RedisAnswer>> {
        loop {
            let Some(connection) = &mut self.connection else {
                self.connection = self.connect().await;
                continue;
            };
            let invoked = Tick::now();
            let answer = connection.ask(&[words.to_vec()]).await.ok().and_then(|mut it| it.pop());
            self.journal.add(Call::since(invoked), words, answer.as_ref());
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
        let node = &self.nodes[self.tries % self.nodes.len()];
        if let Ok(mut new) = RedisConnection::connect(node, None).await {
            let known = new.ask(&[vec!["AUTH", self.tenant, "any"]]).await;
            if known.is_ok_and(|it| it == [RedisAnswer::Ok]) {
                return Some(new);
            }
        }
        // Back off before trying the next node.
        sleep(Duration::from_millis(10)).await;
        None
    }

    pub async fn read(&mut self, key: &str) -> Result<Option<String>> {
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
}
