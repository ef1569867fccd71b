//! Subscription commands, `PUBSUB`, and the delivery of messages to a subscribed connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::budget::{Budget, Work};
use jeton_core::command::RedisError;
use jeton_core::ids::TenantId;
use jeton_core::redis::pattern;
use jeton_core::reply::RedisAnswer;
use jeton_core::tables::ReadTables as _;
use jeton_raft::Consistency;
use jeton_server_base::calls::local_state::{catch_up, reach};
use jeton_wire::resp::Version;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::handshake::text;
use super::{CommandResult, Output, Session};
use crate::channels::{Delivery, Mailbox, Subscriptions, TopicKind};
use crate::command_table::{self, lower};
use crate::proposal::PATIENCE;

/// How often a subscriber without messages is checked. Its key may be revoked, or its node cut off.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Returns the kind of topics that a command changes, and whether it subscribes.
pub(super) fn subscription_command(name: &str) -> Option<(TopicKind, bool)> {
    let start = name.strip_suffix("subscribe")?;
    let prefix = start.strip_suffix("un").unwrap_or(start);
    Some((TopicKind::ALL.into_iter().find(|kind| kind.prefix() == prefix)?, prefix == start))
}

impl Session {
    /// Returns the special reply for a RESP 2 subscriber, which can't distinguish replies from
    /// messages.
    pub(super) fn answer_as_subscriber(&self, name: &str, args: &[Bytes]) -> Option<RedisAnswer> {
        self.subscriber.as_ref().filter(|_| self.version == Version::Two)?;
        if name == "ping" && args.len() < 2 {
            let echo = RedisAnswer::Text(args.first().cloned().unwrap_or_default());
            return Some(RedisAnswer::List(vec![text("pong"), echo]));
        }
        let words = format!(
            "ERR Can't execute '{name:.64}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT \
             / RESET are allowed in this context"
        );
        let is_allowed = matches!(name, "quit" | "reset") || subscription_command(name).is_some();
        (!is_allowed).then(|| RedisError::new(&words).into())
    }

    /// Runs a [`subscription_command`], and confirms each change.
    pub(super) async fn change_subscriptions(
        &mut self,
        name: &str,
        (kind, subscribes): (TopicKind, bool),
        topics: &[Bytes],
        out: &mut Output,
    ) -> io::Result<()> {
        let begun = Instant::now();
        let mut topics = topics.to_vec();
        let prepared = if subscribes && topics.is_empty() {
            Err(RedisError::arity(name))
        } else {
            self.prepare_change().await
        };
        if let Err(error) = prepared {
            return self.reply(out, error.into()).await;
        }
        self.forward_messages(out).await?;
        if topics.is_empty() {
            topics.extend(self.subscriber.iter().flat_map(|it| it.topics(kind)).cloned());
        }
        for topic in topics.iter().map(Some).chain(topics.is_empty().then_some(None)) {
            if let Some((subscriber, topic)) = self.subscriber.as_mut().zip(topic) {
                if !subscribes {
                    subscriber.unsubscribe(kind, topic);
                } else if let Err(error) = subscriber.subscribe(kind, topic) {
                    self.reply(out, error.into()).await?;
                    break;
                }
            }
            let count = RedisAnswer::count(self.subscriber.as_ref().map_or(0, |it| it.count(kind)));
            out.push(self.version, &[text(name), RedisAnswer::text(topic), count]).await?;
        }
        self.subscriber.take_if(|subscriber| subscriber.is_idle());
        self.count(command_table::known(name), begun);
        Ok(())
    }

    /// Admits a subscription change, and waits until all earlier messages are in the mailbox.
    async fn prepare_change(&mut self) -> Result<(), RedisError> {
        let admitted = async {
            let tenant = self.authorize().await?;
            self.admit_alone(&tenant, false).await.map(|permit| (tenant, permit))
        };
        // Libraries don't repeat a refused subscription, but they do after a lost connection.
        let (tenant, _permit) =
            admitted.await.inspect_err(|_| self.ends = self.tenant.is_some())?;
        // Without a leader, the next check closes the connection, too.
        let _ = catch_up(&self.server.services()?.node, Instant::now() + PATIENCE).await;
        let channels = &self.server.channels;
        let memory = self.server.pinned.claim(Some(&tenant));
        let join = || channels.join(&tenant, self.number, memory);
        self.subscriber.get_or_insert_with(join).flush().await;
        Ok(())
    }

    /// Waits until [`Self::forward_messages`] has something to do.
    pub(super) async fn news(&self) {
        match &self.subscriber {
            Some(subscriber) => drop(timeout(CHECK_EVERY, subscriber.mailbox.news()).await),
            None => std::future::pending().await,
        }
    }

    /// Sends the messages that wait. After an error, the connection must be closed.
    pub(super) async fn forward_messages(&mut self, out: &mut Output) -> io::Result<()> {
        let Some(mailbox) = self.subscriber.as_ref().map(|it| Arc::clone(&it.mailbox)) else {
            return Ok(());
        };
        // Count before the check: later messages may have been published after the API key was
        // revoked.
        let count = mailbox.count().unwrap_or(0);
        let why = match self.check_subscriber(&mailbox.tenant).await {
            Err(why) => why,
            Ok(()) => tokio::select! {
                biased;
                why = mailbox.closed() => why,
                sent = self.send_messages(&mailbox, count, out) => return sent,
            },
        };
        info!(tenant = %mailbox.tenant, why, "a subscriber was disconnected");
        Err(io::ErrorKind::ConnectionAborted.into())
    }

    async fn check_subscriber(&mut self, tenant: &TenantId) -> Result<(), &'static str> {
        let node = &self.server.serving().map_err(|_| "this node stops")?.node;
        let fresh = reach(node, Consistency::Bounded(PATIENCE), Instant::now() + PATIENCE).await;
        fresh.map_err(|_| "this node doesn't keep up with a leader")?;
        let is_allowed = self.authorize().await.is_ok_and(|own| own == *tenant);
        is_allowed.then_some(()).ok_or("it may no longer use its tenant")
    }

    async fn send_messages(
        &self,
        from: &Mailbox,
        count: usize,
        out: &mut Output,
    ) -> io::Result<()> {
        for Delivery { message, pattern, .. } in std::iter::from_fn(|| from.pop()).take(count) {
            let message = &message.content;
            let kind = if pattern.is_some() { TopicKind::Pattern } else { TopicKind::of(message) };
            let topic = pattern.as_ref().unwrap_or(&message.channel);
            if self.subscriber.as_ref().is_some_and(|it| it.topics(kind).contains(topic)) {
                let mut parts = vec![text(format!("{}message", kind.prefix()))];
                let texts = pattern.iter().chain([&message.channel, &message.text]);
                parts.extend(texts.cloned().map(RedisAnswer::Text));
                out.push(self.version, &parts).await?;
            }
        }
        out.send().await
    }

    /// `PUBSUB`. As in a Redis Cluster, it reports the subscribers of this node.
    pub(super) async fn about_channels(&self, tenant: &TenantId, args: &[Bytes]) -> CommandResult {
        let [what, args @ ..] = args else { return Err(RedisError::arity("pubsub")) };
        let _permit = self.admit_alone(tenant, false).await?;
        let (answer, work) = {
            let what = lower(what);
            let budget = Budget::new(Work::STEP);
            let answer = match self.server.channels.of(tenant) {
                Some(channels) => about(&channels.subscriptions.lock(), &what, args, &budget),
                None => about(&Subscriptions::default(), &what, args, &budget),
            };
            (answer, budget.spent())
        };
        // The command reads no rows, but its work counts towards the tenant's read pacing.
        let reader = self.local_reader(tenant, "redis channels")?;
        let paid = reader.read_rows(|rows, _| {
            rows.spend(work);
            Ok(if work > Work::STEP { Err(RedisError::TooCostly) } else { answer })
        });
        paid.await?
    }
}

fn about(all: &Subscriptions, what: &str, args: &[Bytes], budget: &Budget) -> CommandResult {
    let kind = if what.starts_with("shard") { TopicKind::Shard } else { TopicKind::Channel };
    Ok(match (what, args) {
        ("numpat", []) => RedisAnswer::count(all.names(TopicKind::Pattern).len()),
        ("numsub" | "shardnumsub", names) => {
            let pair = |it| [RedisAnswer::text(Some(it)), RedisAnswer::count(all.count(kind, it))];
            RedisAnswer::List(names.iter().flat_map(pair).collect())
        }
        ("channels" | "shardchannels", [] | [_]) => {
            let names = all.names(kind).take_while(|name| {
                budget.spend(Work::read(name.len()) + Work::visited(4));
                !budget.is_spent()
            });
            let fits = |name: &&Bytes| args.iter().all(|it| pattern::matches(it, name, budget));
            RedisAnswer::texts(names.filter(fits))
        }
        _ => return Err(RedisError::new("ERR unknown subcommand of PUBSUB, or wrong arguments")),
    })
}
