//! Checks Redis pub/sub: as long as its connection stays open, a subscriber on any node receives
//! every message once and in order.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;
use futures::future::try_join_all;
use jeton_harness::uphold;
use rand::Rng as _;
use tokio::io::AsyncBufReadExt as _;
use tokio::time::{sleep, timeout};

use super::{Connection, Outcome};
use crate::callers::{CALL_DELAY_MAX, CALL_TIMEOUT, Callers};
use crate::world::choose;

/// A script that atomically increments a counter and publishes its new value.
///
/// It publishes first, because a cluster with an old member refuses `PUBLISH`, and a script that
/// fails keeps its earlier writes. The counter would then count a message that was never sent.
pub(super) const PUBLISH_SCRIPT: &str = "local number = (redis.call('GET', KEYS[1]) or 0) + 1
    redis.call('PUBLISH', KEYS[1], number)
    return redis.call('INCR', KEYS[1])";
/// The number of messages that each caller publishes.
const MESSAGES_PER_CALLER: usize = 5;
/// The number of RESP lines in a message. The last line is the payload.
const LINES_PER_MESSAGE: usize = 7;

/// Runs one publisher and one subscriber per node on a new channel, and checks the received
/// messages. Returns the number of messages.
pub(super) async fn run_round(callers: &Callers, round: usize) -> Result<usize> {
    let channel = &format!("channel-{round}");
    let highest = &Cell::new(0);
    let subscribe = async |node| {
        let mut connection = Connection::new(node);
        let outcome = connection.run("SUBSCRIBE K", channel, 0).await?;
        anyhow::Ok(matches!(outcome, Outcome::Answered(_)).then_some(connection))
    };

    let publish = async |node| {
        let mut connection = Connection::new(node);
        for _ in 0..MESSAGES_PER_CALLER {
            sleep(choose(|rng| rng.random_range(Duration::ZERO..CALL_DELAY_MAX))).await;
            if let Outcome::Answered(Some(reply)) =
                connection.run("EVAL ANNOUNCE 1 K", channel, 0).await?
            {
                highest.set(highest.get().max(reply.parse()?));
            }
        }
        anyhow::Ok(())
    };

    let subscribers = try_join_all(callers.voters().into_iter().map(&subscribe)).await?;
    try_join_all(callers.voters().into_iter().map(&publish)).await?;
    try_join_all(
        subscribers.into_iter().flatten().map(|subscriber| receive(subscriber, highest.get())),
    )
    .await?;
    Ok(highest.get())
}

/// Checks that the subscriber receives the numbers 1 to `last` in order. Stops without an error if
/// the connection breaks.
async fn receive(subscriber: Connection, last: usize) -> Result<()> {
    let Connection { node, socket: Some(mut socket) } = subscriber else { return Ok(()) };
    for number in 1..=last {
        let mut line = String::new();
        for _ in 0..LINES_PER_MESSAGE {
            line.clear();
            // A node that loses power doesn't close its connections, so the read needs a timeout.
            let _ = timeout(CALL_TIMEOUT, socket.read_line(&mut line)).await;
            if !line.ends_with('\n') {
                return Ok(());
            }
        }
        uphold!(
            RedisMessages,
            line.trim() == number.to_string(),
            "node {node} sent {line:?} as message {number}"
        );
    }
    Ok(())
}
