//! Tests that each forwarded command's reply reports exactly what is known about its outcome.

use jeton_core::reply::{Reply, Success};

use super::*;
use crate::peer::handler::ForwardSink;
use crate::peer::{ForwardLink, LinkBroken};
use crate::types::errors::ProposeError;

const NOT_PROPOSED: Result<Reply, ProposeError> =
    Err(ProposeError::NotProposed { retry_after: Duration::ZERO });

#[derive(Debug)]
enum LinkEvent {
    Reply(u64, Result<Reply, ProposeError>),
    /// The stream has closed. Contains whether any command was sent on it.
    Broken(bool),
}

struct EventChannel(mpsc::UnboundedSender<LinkEvent>);

impl ForwardSink for EventChannel {
    fn reply(&self, tag: u64, result: Result<Reply, ProposeError>) {
        let _ = self.0.send(LinkEvent::Reply(tag, result));
    }

    fn on_closed(&self, sent_anything: bool) {
        let _ = self.0.send(LinkEvent::Broken(sent_anything));
    }
}

fn open_link(peers: &Peers, member: &Member) -> (ForwardLink, mpsc::UnboundedReceiver<LinkEvent>) {
    let (sender, events) = mpsc::unbounded_channel();
    (peers.forward(SERVER, member, Arc::new(EventChannel(sender))), events)
}

async fn next_event(events: &mut mpsc::UnboundedReceiver<LinkEvent>) -> Option<LinkEvent> {
    timeout(TEST_TIMEOUT, events.recv()).await.unwrap()
}

fn command(tag: u64, bytes: usize) -> Forwarded {
    let command = Bytes::from(vec![tag as u8; bytes]);
    // The timeout is long enough not to expire during the test, and differs for each tag.
    Forwarded { tag, command, timeout_ms: (tag + 1) * 60_000, held_ms: 0, caller: 0 }
}

#[tokio::test]
async fn forwarded_commands_arrive_in_order_and_get_their_replies() {
    let mut fixture = TestServer::with_running_node(0).await;
    let (link, mut events) = open_link(&peers(), &fixture.member());
    link.send(vec![command(1, 10), command(2, 10)]).await.unwrap();
    link.send((3..=7).map(|tag| command(tag, 10)).collect()).await.unwrap();

    let mut received_commands = Vec::new();
    let mut replies = None;
    while received_commands.len() < 7 {
        let (from, commands, sink) = fixture.next_batch().await;
        assert_eq!(from, CLIENT);
        received_commands.extend(commands);
        replies = Some(sink);
    }
    let seen: Vec<_> = received_commands
        .iter()
        .map(|c| (c.tag, (c.timeout_ms + c.held_ms) / 60_000, c.command.len()))
        .collect();
    assert_eq!(seen, (1..=7).map(|tag| (tag, tag + 1, 10)).collect::<Vec<_>>());

    let replies = replies.unwrap();
    let outcome = Ok(Success::Digest(StateDigest(42)));
    let digest_reply = Reply { position: Position(9), at: UnixMs(7), outcome };
    let outcomes = [
        (6, Ok(digest_reply)),
        (2, NOT_PROPOSED),
        (3, Err(ProposeError::Unknown { why: "the leader changed" })),
        (4, Err(ProposeError::Overloaded { retry_after: Duration::from_millis(9) })),
        (5, Err(ProposeError::DeadlineExceeded { sent: true })),
        (1, Err(ProposeError::Rejected { why: "it makes no sense".into() })),
        (7, Err(ProposeError::TooLarge { bytes: 0, max: 5 })),
    ];
    for (tag, outcome) in outcomes.clone() {
        replies.reply(tag, outcome);
    }

    for _ in 0..7 {
        match next_event(&mut events).await.unwrap() {
            LinkEvent::Reply(tag, outcome) => assert!(outcomes.contains(&(tag, outcome)), "{tag}"),
            LinkEvent::Broken(_) => panic!("the stream broke"),
        }
    }

    // When the stream is closed without an error, the `ForwardSink` is also notified exactly once.
    drop(link);
    assert!(matches!(next_event(&mut events).await, Some(LinkEvent::Broken(true))));
    assert!(next_event(&mut events).await.is_none());
}

#[tokio::test]
async fn replies_to_forwarded_commands_still_arrive_after_the_sender_is_dropped() {
    let mut fixture = TestServer::with_running_node(0).await;
    let (link, mut events) = open_link(&peers(), &fixture.member());
    link.send(vec![command(1, 10)]).await.unwrap();
    let (_, _, replies) = fixture.next_batch().await;

    drop(link);
    replies.reply(1, NOT_PROPOSED);
    assert!(matches!(
        next_event(&mut events).await,
        Some(LinkEvent::Reply(1, Err(ProposeError::NotProposed { .. })))
    ));
    assert!(matches!(next_event(&mut events).await, Some(LinkEvent::Broken(true))));
}

/// The leader stops while a command is pending. The command's outcome is unknown, and it gets no
/// reply.
#[tokio::test]
async fn broken_stream_is_reported_once_and_rejects_new_commands() {
    let mut fixture = TestServer::with_running_node(0).await;
    let (link, mut events) = open_link(&peers(), &fixture.member());

    link.send(vec![command(1, 10), command(2, 10)]).await.unwrap();
    let (_, _, replies) = fixture.next_batch().await;
    replies.reply(1, NOT_PROPOSED);
    assert!(matches!(next_event(&mut events).await, Some(LinkEvent::Reply(1, _))));

    fixture.stop().await;
    assert!(matches!(next_event(&mut events).await, Some(LinkEvent::Broken(true))));
    assert_eq!(link.send(vec![command(3, 10)]).await, Err(LinkBroken));

    // A late reply is dropped.
    replies.reply(2, NOT_PROPOSED);
    drop(link);
    assert!(next_event(&mut events).await.is_none(), "no event may follow the close");
}

/// The leader's port is closed. No byte was sent, so no command can take effect.
#[tokio::test]
async fn connection_failure_reports_that_nothing_was_sent() {
    let mut fixture = TestServer::with_running_node(0).await;
    fixture.stop().await;
    let (link, mut events) = open_link(&peers(), &fixture.member());
    // The link may or may not queue the command before it notices the failure. Either way, nothing
    // is sent.
    let _ = link.send(vec![command(1, 10)]).await;
    assert!(matches!(next_event(&mut events).await, Some(LinkEvent::Broken(false))));
    assert_eq!(link.send(vec![command(2, 10)]).await, Err(LinkBroken));
}

/// If the leader delays one tenant's large commands, later commands such as revocations must still
/// reach it.
#[tokio::test]
async fn forwarded_commands_awaiting_replies_do_not_block_later_commands() {
    const COMMANDS: u64 = 24;
    let mut fixture = TestServer::with_running_node(0).await;
    let (link, _events) = open_link(&peers(), &fixture.member());
    for tag in 0..COMMANDS {
        timeout(TEST_TIMEOUT, link.send(vec![command(tag, 1024 * 1024)])).await.unwrap().unwrap();
        let (_, commands, _) = fixture.next_batch().await;
        assert_eq!(commands[0].tag, tag);
    }
}

#[tokio::test]
async fn forwarding_two_commands_with_the_same_tag_closes_the_stream() {
    let mut fixture = TestServer::with_running_node(0).await;
    let (link, mut events) = open_link(&peers(), &fixture.member());
    link.send(vec![command(1, 10)]).await.unwrap();
    link.send(vec![command(1, 10)]).await.unwrap();

    assert!(matches!(next_event(&mut events).await, Some(LinkEvent::Broken(true))));
    let (_, commands, _) = fixture.next_batch().await;
    assert_eq!(commands.len(), 1);
    assert!(fixture.batches.try_recv().is_err(), "the duplicate must not arrive");
}
