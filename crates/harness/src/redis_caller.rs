//! A Redis connection that fails over to the next node.

use std::time::Duration;

use anyhow::{Result, bail};
use jeton_client::RedisConnection;
use jeton_core::reply::RedisReply;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::history::{Call, Tick};

/// Error prefixes that guarantee the command had no effect: the node is unavailable, its disk is
/// full, or a script conflicted with other scripts.
const RETRYABLE_ERRORS: [&str; 4] = ["CLUSTERDOWN", "LOADING", "OOM", "TRYAGAIN"];
/// Maximum number of commands printed with a violation.
const PRINTED_COMMANDS_MAX: usize = 40;

/// A log of Redis commands, with their times and replies.
#[derive(Default)]
pub(crate) struct RedisCommandLog(Mutex<Vec<String>>);

impl RedisCommandLog {
    fn add(&self, call: Call, args: &[&str], reply: Option<&RedisReply>) {
        let reply = match reply {
            Some(RedisReply::Text(text)) => String::from_utf8_lossy(text).into_owned(),
            Some(other) => format!("{other:?}"),
            None => "no answer".to_owned(),
        };
        self.0.lock().push(format!("\n  {call}  {} : {reply}", args.join(" ")));
    }

    /// Number of commands.
    pub fn command_count(&self) -> usize {
        self.0.lock().len()
    }

    /// Returns the latest commands on `key`, one per line.
    pub fn recent_commands(&self, key: &str) -> String {
        let entries = self.0.lock();
        let delimited_key = format!(" {key} ");
        let lines: Vec<&str> = entries
            .iter()
            .map(String::as_str)
            .filter(|line| line.contains(&delimited_key))
            .collect();
        lines[lines.len().saturating_sub(PRINTED_COMMANDS_MAX)..].concat()
    }
}

/// A Redis client that retries commands which are known to have had no effect.
pub(crate) struct RedisCaller<'c> {
    nodes: &'c [String],
    tenant: &'c str,
    command_log: &'c RedisCommandLog,
    /// Selects nodes round-robin. Each connection attempt advances it by one.
    node_cursor: usize,
    connection: Option<RedisConnection>,
}

impl<'c> RedisCaller<'c> {
    /// Creates a caller. `node_offset` selects the node that it connects to first.
    pub fn new(
        nodes: &'c [String],
        tenant: &'c str,
        command_log: &'c RedisCommandLog,
        node_offset: usize,
    ) -> Self {
        Self { nodes, tenant, command_log, node_cursor: node_offset, connection: None }
    }

    /// Sends a command, and retries at the next node after errors that guarantee it had no effect.
    /// Returns the reply, or `None` if the outcome is unknown. Fails on any other error reply.
    pub async fn send(&mut self, args: &[&str]) -> Result<Option<RedisReply>> {
        loop {
            let Some(connection) = &mut self.connection else {
                self.connection = self.connect().await;
                continue;
            };

            let invoked = Tick::now();
            let reply =
                connection.ask(&[args.to_vec()]).await.ok().and_then(|mut replies| replies.pop());
            self.command_log.add(Call::since(invoked), args, reply.as_ref());

            match reply {
                Some(RedisReply::Error(error)) => {
                    let error = error.to_string();
                    if error.starts_with("ERR outcome unknown") {
                        return Ok(None);
                    }
                    if !RETRYABLE_ERRORS.iter().any(|prefix| error.starts_with(prefix)) {
                        bail!("{args:?} failed with {error:?}");
                    }
                    self.connection = None;
                }
                Some(reply) => return Ok(Some(reply)),
                None => {
                    self.connection = None;
                    return Ok(None);
                }
            }
        }
    }

    async fn connect(&mut self) -> Option<RedisConnection> {
        self.node_cursor += 1;
        let node = &self.nodes[self.node_cursor % self.nodes.len()];
        if let Ok(mut connection) = RedisConnection::connect(node, None).await {
            // The user name selects the tenant. The password is a placeholder.
            let auth_result = connection.ask(&[vec!["AUTH", self.tenant, "any"]]).await;
            if auth_result.is_ok_and(|replies| replies == [RedisReply::Ok]) {
                return Some(connection);
            }
        }

        // Back off before trying the next node.
        sleep(Duration::from_millis(10)).await;
        None
    }

    /// Returns the value of `key`. Retries the `GET` until it gets a reply.
    pub async fn read(&mut self, key: &str) -> Result<Option<String>> {
        loop {
            match self.send(&["GET", key]).await? {
                Some(RedisReply::Text(text)) => {
                    return Ok(Some(String::from_utf8_lossy(&text).into_owned()));
                }
                Some(_) => return Ok(None),
                None => {}
            }
        }
    }
}
