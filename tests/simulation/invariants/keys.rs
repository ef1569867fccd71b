//! Checks that Redis commands are linearizable, and that keys expire on time. The test stores a
//! number in each type of key, and changes it with commands, transactions and scripts.

mod channels;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::join_all;
use jeton_harness::linear::{Linearizability, Operation, Recording, check};
use jeton_harness::plays::OBJECT_KINDS;
use jeton_harness::violate;
use jeton_tls::{Network as _, Stream};
use rand::Rng;
use serde::Serialize;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::{sleep, timeout};

use super::times::{LIFETIME, check_expiry};
use crate::callers::{CALL_DELAY_MAX, CALL_TIMEOUT, Callers, TENANT};
use crate::network::SimulatedNetwork;
use crate::node::client_address;
use crate::world::{choose, now};

/// The number of commands that each caller sends per key. Each caller uses a different node.
const COMMANDS_PER_CALLER: usize = 16;
/// The timeout for a reply. Nodes reply within 5 s, at least with an error.
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);

/// An operation on a key that contains a number, as the linearizability checker sees it.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "do")]
enum KeyOperation {
    /// `SET`, with `PX` if the key expires.
    Set { value: i64, expires: bool },
    /// `GET`, with the returned value.
    Get { answer: Option<i64> },
    /// `INCR`, with the returned value.
    Incr { answer: Option<i64> },
}

/// For each way of storing a number in Redis, the commands that set, increment and get that number.
/// `K` stands for the key and `V` for a value. `|` separates commands that are sent in one
/// pipeline.
const COMMAND_TEMPLATES: [[&str; 3]; 6] = [
    ["SET K V", "INCR K", "GET K"],
    ["HSET K number V", "HINCRBY K number 1", "HGET K number"],
    ["ZADD K V number", "ZINCRBY K 1 number", "ZSCORE K number"],
    ["MULTI|DEL K|RPUSH K V|EXEC", "EVAL SCRIPT 1 K LPOP RPUSH", "LINDEX K 0"],
    ["MULTI|DEL K|SADD K V|EXEC", "EVAL SCRIPT 1 K SPOP SADD", "SRANDMEMBER K"],
    ["SET K V", "WATCH K|GET K", "GET K"],
];
/// A script that increments the only element of a list or set, by popping and re-adding it.
const INCREMENT_SCRIPT: &str = "local number = (redis.call(ARGV[1], KEYS[1]) or 0) + 1
    redis.call(ARGV[2], KEYS[1], number)
    return number";
/// A script that adds 200 elements to a hash or sorted set, so that nodes store it in several
/// pages.
const PAD_SCRIPT: &str = "for at = 1, 200 do redis.call(ARGV[1], KEYS[1], at, at) end return 1";
/// A transaction that writes a number. It fails if the key has changed since the preceding `WATCH`.
const COMPARE_AND_SWAP: &str = "MULTI|SET K V KEEPTTL|EXEC";

/// The modelled state of a key: its value and whether it expires.
type KeyState = Option<(i64, bool)>;

impl Operation for KeyOperation {
    type Object = KeyState;

    fn apply(&self, state: &KeyState) -> Vec<KeyState> {
        // The checker's model of a key doesn't track time. So if the key has a TTL, the model
        // allows both possibilities: the key still exists, or it has expired.
        let expired_state = state.filter(|(_, expires)| *expires).map(|_| None);
        let step = |state: KeyState| match *self {
            Self::Set { value, expires } => Some(Some((value, expires))),
            Self::Get { answer } => (answer == state.map(|(value, _)| value)).then_some(state),
            Self::Incr { answer } => {
                let (value, expires) = state.unwrap_or_default();
                let next = value + 1;
                answer.is_none_or(|returned| returned == next).then_some(Some((next, expires)))
            }
        };
        std::iter::once(*state).chain(expired_state).filter_map(step).collect()
    }

    fn without_response(&self) -> Option<Self> {
        match self {
            Self::Set { .. } => Some(self.clone()),
            Self::Get { .. } => None,
            Self::Incr { .. } => Some(Self::Incr { answer: None }),
        }
    }
}

impl fmt::Display for KeyOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// The outcome of a command.
enum Outcome {
    Answered(Option<String>),
    NotExecuted,
    Unknown,
}

/// A Redis connection to one node, which is opened on demand.
struct Connection {
    node: usize,
    socket: Option<BufReader<Box<dyn Stream>>>,
}

impl Connection {
    fn new(node: usize) -> Self {
        Self { node, socket: None }
    }

    /// Sends commands in the notation of `COMMAND_TEMPLATES`.
    async fn run(&mut self, commands: &str, key: &str, value: i64) -> Result<Outcome> {
        if self.socket.is_none() {
            let address = client_address(self.node);
            let connect = SimulatedNetwork.connect(address.ip().to_string(), address.port());
            let Ok(Ok(stream)) = timeout(REPLY_TIMEOUT, connect).await else {
                return Ok(Outcome::NotExecuted);
            };

            let mut socket = BufReader::new(stream);
            let logged_in = exchange(&mut socket, "AUTH K any", TENANT, 0).await?;
            if !matches!(logged_in, Outcome::Answered(_)) {
                return Ok(Outcome::NotExecuted);
            }
            self.socket = Some(socket);
        }

        let Some(socket) = &mut self.socket else { bail!("the socket was not opened") };
        let outcome = exchange(socket, commands, key, value).await?;
        // Reconnect, so that a late reply isn't mistaken for the reply to the next command.
        if matches!(outcome, Outcome::Unknown) {
            self.socket = None;
        }
        Ok(outcome)
    }

    /// Retries the commands until they get a reply.
    async fn run_with_retries(
        &mut self,
        commands: &str,
        key: &str,
        value: i64,
    ) -> Result<Option<String>> {
        let deadline = now() + CALL_TIMEOUT;
        loop {
            if let Outcome::Answered(reply) = self.run(commands, key, value).await? {
                return Ok(reply);
            }
            ensure!(now() < deadline, "no reply to {commands}");
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Sends commands as a pipeline, and classifies the last reply.
async fn exchange(
    socket: &mut BufReader<Box<dyn Stream>>,
    commands: &str,
    key: &str,
    value: i64,
) -> Result<Outcome> {
    // Encode the commands in RESP, replacing the placeholders.
    let mut request = String::new();
    let mut pending_replies = 0;
    let value = value.to_string();
    for command in commands.split('|') {
        pending_replies += 1;
        request += &format!("*{}\r\n", command.split(' ').count());
        for word in command.split(' ') {
            let word = match word {
                "K" => key,
                "V" => &value,
                "SCRIPT" => INCREMENT_SCRIPT,
                "PAD" => PAD_SCRIPT,
                "ANNOUNCE" => channels::PUBLISH_SCRIPT,
                word => word,
            };
            request += &format!("${}\r\n{word}\r\n", word.len());
        }
    }

    let exchange = async {
        socket.write_all(request.as_bytes()).await?;
        let mut line = String::new();
        while pending_replies > 0 {
            line.clear();
            socket.read_line(&mut line).await?;
            // A bulk string has its content on a second line, unless it is nil.
            if line.starts_with('$') && line.trim_end() != "$-1" {
                socket.read_line(&mut line).await?;
            }
            // An array header is followed by its elements.
            let element_count =
                line.strip_prefix('*').and_then(|count| count.trim_end().parse().ok());
            pending_replies = pending_replies - 1 + element_count.unwrap_or(0);
        }
        std::io::Result::Ok(line)
    };

    // A broken connection can truncate the reply at any byte.
    let lines = match timeout(REPLY_TIMEOUT, exchange).await {
        Ok(Ok(lines)) if lines.ends_with('\n') => lines,
        _ => return Ok(Outcome::Unknown),
    };

    let not_executed =
        ["-CLUSTERDOWN", "-LOADING", "-OOM", "-TRYAGAIN", "-EXECABORT", "-ERR this command is new"];
    Ok(match lines.trim_end() {
        "$-1" | "*-1" => Outcome::Answered(None),
        error if error.starts_with("-ERR outcome unknown") => Outcome::Unknown,
        error if not_executed.iter().any(|prefix| error.starts_with(prefix)) => {
            Outcome::NotExecuted
        }
        error if error.starts_with('-') => bail!("{commands}: {error}"),
        text if text.starts_with('$') => match text.split_once("\r\n") {
            Some((_, value)) => Outcome::Answered(Some(value.to_owned())),
            None => Outcome::Unknown,
        },
        word => Outcome::Answered(word.get(1..).map(str::to_owned)),
    })
}

/// Runs rounds of commands until the callers have completed `operations_goal` operations.
pub async fn verify(callers: &Callers, operations_goal: usize) -> Result<()> {
    if !callers.cluster.supports_redis {
        return Ok(());
    }

    let node = callers.voters()[0];
    let nodes_in_use = &callers.control.nodes_in_use;
    // Mark the node as in use, so that it is not removed from the cluster during the expiry check.
    // The map's keys are workload indexes, and `OBJECT_KINDS` is an index that no workload has.
    nodes_in_use.borrow_mut().insert(OBJECT_KINDS, BTreeSet::from([node]));
    let mut connection = Connection::new(node);
    let started_at = now();
    let set_with_ttl = format!("SET K V PX {}", LIFETIME.as_millis());
    connection.run_with_retries(&set_with_ttl, "short", 1).await?;
    check_expiry(&callers.control, started_at, async || {
        Ok(connection.run_with_retries("GET K", "short", 0).await?.is_some())
    })
    .await?;
    nodes_in_use.borrow_mut().remove(&OBJECT_KINDS);

    for round in 0.. {
        callers.control.add_operations(run_round(callers, round).await?);
        if round % COMMAND_TEMPLATES.len() == 1 {
            callers.control.add_operations(channels::run_round(callers, round).await?);
        }
        if callers.control.operations.get() >= operations_goal {
            break;
        }
    }
    Ok(())
}

/// Runs one caller per node on this round's key, and checks the history. Returns the number of
/// commands.
async fn run_round(callers: &Callers, round: usize) -> Result<usize> {
    let key = &format!("key-{round}");
    let [set, increment, get] = COMMAND_TEMPLATES[round % COMMAND_TEMPLATES.len()];
    let recording = &Recording::<KeyOperation>::default();
    let value_counter = &AtomicI64::new(1);

    let run_caller = |node: usize| async move {
        let mut connection = Connection::new(node);
        if let Some((add @ ("HSET" | "ZADD"), _)) = set.split_once(' ') {
            connection.run(&format!("EVAL PAD 1 K {add}"), key, 0).await?;
        }

        for _ in 0..COMMANDS_PER_CALLER {
            sleep(choose(|rng| rng.random_range(Duration::ZERO..CALL_DELAY_MAX))).await;
            // The values that callers set are 1,000 apart, so that incrementing one of them never
            // produces another.
            let value = value_counter.fetch_add(1, Ordering::Relaxed) * 1_000;
            let ttl_ms = choose(|rng| rng.random_range(1..3_000));
            let set_with_ttl = if set.starts_with("HSET") {
                format!("HSETEX K PX {ttl_ms} FIELDS 1 number V")
            } else {
                format!("SET K V PX {ttl_ms}")
            };
            let (request, mut commands) = match choose(|rng| rng.random_range(0..10)) {
                1 if set.contains("SET") => {
                    (KeyOperation::Set { value, expires: true }, &*set_with_ttl)
                }
                0 | 1 => (KeyOperation::Set { value, expires: false }, set),
                2..6 => (KeyOperation::Incr { answer: None }, increment),
                _ => (KeyOperation::Get { answer: None }, get),
            };

            let invoked = recording.invoke();
            let mut value = value;
            // An optimistic increment reads the key under `WATCH`, and then writes the next value.
            if commands.starts_with("WATCH") {
                let Outcome::Answered(current) = connection.run(commands, key, value).await? else {
                    continue;
                };
                value = current.map_or(Ok(0), |current| current.parse::<i64>())? + 1;
                commands = COMPARE_AND_SWAP;
            }

            match connection.run(commands, key, value).await? {
                // The transaction had no effect, because the key changed after `WATCH`.
                Outcome::Answered(None) if commands == COMPARE_AND_SWAP => {}
                Outcome::Answered(reply) => {
                    let parse_number = || reply.map(|text| text.parse::<i64>()).transpose();
                    let operation = match request {
                        KeyOperation::Set { .. } => request,
                        KeyOperation::Get { .. } => KeyOperation::Get { answer: parse_number()? },
                        KeyOperation::Incr { .. } if commands == COMPARE_AND_SWAP => {
                            KeyOperation::Incr { answer: Some(value) }
                        }
                        KeyOperation::Incr { .. } => KeyOperation::Incr { answer: parse_number()? },
                    };
                    recording.record_completed(node, invoked, operation);
                }
                Outcome::Unknown => recording.record_unknown(node, invoked, &request),
                Outcome::NotExecuted => {}
            }
        }
        anyhow::Ok(())
    };

    join_all(callers.voters().into_iter().map(run_caller))
        .await
        .into_iter()
        .collect::<Result<()>>()?;

    let history = recording.history();
    match check(&history) {
        Linearizability::Linearizable => Ok(history.0.len()),
        Linearizability::Contradiction(shortest) => violate!(RedisKeys, "{key}: {shortest}"),
        Linearizability::Undecided => bail!("{key}: undecided, {} commands", history.0.len()),
    }
}
