//! Pub/sub: on an open connection, a subscriber at any node gets every message once and in order.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use rand::Rng as _;
use tokio::io::AsyncBufReadExt as _;
use tokio::time::{sleep, timeout};

use super::{Connection, Outcome};
use crate::callers::{Callers, PATIENCE, REST};
use crate::world::choose;

/// Publishes the next number.
pub(super) const ANNOUNCE: &str = "local number = redis.call('INCR', KEYS[1])
    redis.call('PUBLISH', KEYS[1], number)
    return number";
/// The number of messages that each caller publishes.
const MESSAGES: usize = 5;
/// The number of RESP lines in a message. The last line is the payload.
const LINES: usize = 7;

/// One caller publishes at each node, and one subscribes. Returns the number of messages.
pub(super) async fn play(callers: &Callers, round: usize) -> Result<usize> {
    let channel = &format!("channel-{round}");
    let highest = &Cell::new(0);
    let subscribe = async |node| {
        let mut connection = Connection::new(node);
        let outcome = connection.run("SUBSCRIBE K", channel, 0).await?;
        anyhow::Ok(matches!(outcome, Outcome::Answered(_)).then_some(connection))
    };
    let publish = async |node| {
        let mut connection = Connection::new(node);
        for _ in 0..MESSAGES {
            sleep(choose(|rng| rng.random_range(Duration::ZERO..REST))).await;
            if let Outcome::Answered(Some(it)) =
                connection.run("EVAL ANNOUNCE 1 K", channel, 0).await?
            {
                highest.set(highest.get().max(it.parse()?));
            }
        }
        anyhow::Ok(())
    };
    let subscribers = try_join_all(callers.founders().into_iter().map(&subscribe)).await?;
    try_join_all(callers.founders().into_iter().map(&publish)).await?;
    try_join_all(subscribers.into_iter().flatten().map(|it| receive(it, highest.get()))).await?;
    Ok(highest.get())
}

/// Reads the numbers up to `last`, unless the connection breaks.
async fn receive(subscriber: Connection, last: usize) -> Result<()> {
    let Connection { node, open: Some(mut open) } = subscriber else { return Ok(()) };
    for number in 1..=last {
        let mut line = String::new();
        for _ in 0..LINES {
            line.clear();
            // A node that loses power doesn't close its connections, so the read needs a timeout.
            let _ = timeout(PATIENCE, open.read_line(&mut line)).await;
            if !line.ends_with('\n') {
                return Ok(());
            }
        }
        ensure!(line.trim() == number.to_string(), "node {node} sent {line:?} as message {number}");
    }
    Ok(())
}
