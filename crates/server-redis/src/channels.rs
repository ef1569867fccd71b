//! Delivers published messages and keyspace events to the subscribers of this node.
//!
//! When the node applies a log entry, it puts the entry's messages into their tenant's queue. The
//! tenant's delivery task matches each message against the subscriptions, and adds it to each
//! matching subscriber's own queue, called its *mailbox*. The subscriber's connection sends the
//! message from there.
//!
//! Every node applies every log entry, so all nodes deliver the same messages in the same order
//! without further communication. Delivery never waits for a subscriber. A subscriber that would
//! miss a message is disconnected instead, so an open connection has no gaps.

mod census;
mod mailbox;
mod subscriptions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use jeton_core::budget::{Budget, Work};
use jeton_core::command::{ChannelMessage, RedisError, RunKeys};
use jeton_core::ids::TenantId;
use jeton_core::reply::{Event, KeyNotice};
use jeton_raft::{EventSink, OnPanic, Supervisor};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;

use crate::pinned_memory::PinnedMemoryReservation;
pub(crate) use census::{Census, CensusQuery, CensusScope};
use mailbox::{Backlog, BacklogGuard, QueuedMessage};
pub(crate) use mailbox::{Mailbox, MatchedMessage};
use subscriptions::{COUNTING_WORK, EVENT_PREFIX};
pub(crate) use subscriptions::{Subscriptions, TopicKind};

/// Maximum bytes of messages in all of this node's mailboxes. Above this limit, the tenant with the
/// most bytes loses its slowest subscriber.
const NODE_BYTES_MAX: usize = 64 << 20;
/// Maximum bytes of messages that are queued for one tenant's delivery task.
const QUEUE_BYTES_MAX: usize = NODE_BYTES_MAX / 2;
/// Replaces [`QUEUE_BYTES_MAX`] while too many bytes are queued on the whole node. A tenant whose
/// messages are delivered promptly stays below even this limit.
const CONGESTED_QUEUE_BYTES_MAX: usize = QUEUE_BYTES_MAX / 32;
/// A tenant's delivery task pauses after this much work.
const WORK_BETWEEN_PAUSES: Work = Work(Work::STEP.0 / 16);
/// The estimated memory use of one subscription, not counting the topic's name.
const SUBSCRIPTION_BYTES: usize = 512;

/// This node's Pub/Sub state for all tenants.
#[derive(Default)]
pub(crate) struct Channels {
    tenants: Mutex<BTreeMap<TenantId, Weak<TenantChannels>>>,
    /// Mailboxes by connection id.
    mailboxes: Mutex<BTreeMap<u64, Arc<Mailbox>>>,
    /// The bytes of all messages that have not been sent to their subscribers yet.
    backlog: Backlog,
    /// The bytes of the messages that still wait to be distributed to the subscribers' own queues.
    /// They are also counted in `backlog`.
    queued_bytes: Backlog,
    /// The sequence number of the most recently queued message.
    last_sequence_number_used: AtomicU64,
    supervisor: Supervisor,
}

/// A tenant's subscriptions and message queue. They are dropped with the tenant's last subscriber.
pub(crate) struct TenantChannels {
    /// The guard counts a waiting message in `queued_bytes`.
    queue: UnboundedSender<(QueuedMessage, BacklogGuard)>,
    /// The tenant's part of [`Channels::backlog`].
    backlog: Backlog,
    /// The tenant's part of [`Channels::queued_bytes`].
    queued_bytes: Backlog,
    /// Whether a subscriber has asked for keyspace events. Until then they aren't queued.
    wants_events: AtomicBool,
    /// The sequence number of the last message that entered the queue.
    last_queued: AtomicU64,
    /// The sequence number of the last message that was distributed to the mailboxes.
    last_delivered: watch::Sender<u64>,
    pub(crate) subscriptions: Mutex<Subscriptions>,
}

/// The subscriptions of one connection to topics, which are channels or patterns. Dropping this
/// unsubscribes from all topics.
pub(crate) struct Subscriber {
    channels: Arc<Channels>,
    tenant_channels: Arc<TenantChannels>,
    pub(crate) mailbox: Arc<Mailbox>,
    /// Subscribed topics, indexed by [`TopicKind`].
    topics: [BTreeSet<Bytes>; 3],
    memory: PinnedMemoryReservation,
}

impl Channels {
    pub(crate) fn new(supervisor: Supervisor) -> Self {
        Self { supervisor, ..Self::default() }
    }

    /// Returns the tenant's Pub/Sub state, or `None` if it has no subscribers on this node.
    pub(crate) fn for_tenant(&self, tenant: &TenantId) -> Option<Arc<TenantChannels>> {
        self.tenants.lock().get(tenant)?.upgrade()
    }

    /// Returns how many subscribers of this node would receive a message.
    pub(crate) fn count_receivers(&self, tenant: &TenantId, message: &ChannelMessage) -> usize {
        let budget = Budget::new(COUNTING_WORK);
        self.for_tenant(tenant)
            .map_or(0, |channels| channels.subscriptions.lock().count_receivers(message, &budget))
    }

    /// Creates a subscriber without subscriptions for a connection.
    pub(crate) fn join(
        self: &Arc<Self>,
        tenant: &TenantId,
        connection_id: u64,
        memory: PinnedMemoryReservation,
    ) -> Subscriber {
        let mailbox = Arc::new(Mailbox::new(tenant.clone(), connection_id));
        self.mailboxes.lock().insert(connection_id, Arc::clone(&mailbox));

        let mut tenants = self.tenants.lock();
        let tenant_channels = tenants.get(tenant).and_then(Weak::upgrade).unwrap_or_else(|| {
            let (queue, messages) = unbounded_channel();
            let new = Arc::new(TenantChannels {
                queue,
                backlog: self.backlog.new_part(),
                queued_bytes: self.queued_bytes.new_part(),
                wants_events: AtomicBool::default(),
                last_queued: AtomicU64::default(),
                last_delivered: watch::Sender::default(),
                subscriptions: Mutex::default(),
            });

            tenants.retain(|_, others| others.strong_count() > 0);
            tenants.insert(tenant.clone(), Arc::downgrade(&new));
            let state = (Arc::clone(self), Arc::downgrade(&new), messages);
            tokio::spawn(self.supervisor.supervise(
                "Pub/Sub",
                OnPanic::Restart,
                state,
                |(this, channels, messages)| Box::pin(this.distribute(channels, messages)),
            ));
            new
        });

        Subscriber {
            channels: Arc::clone(self),
            tenant_channels,
            mailbox,
            topics: Default::default(),
            memory,
        }
    }

    /// Runs a tenant's delivery task, which moves queued messages into the subscribers' mailboxes.
    async fn distribute(
        &self,
        tenant_channels: &Weak<TenantChannels>,
        messages: &mut UnboundedReceiver<(QueuedMessage, BacklogGuard)>,
    ) {
        let mut work = Work::NONE;
        while let Some((message, _)) = messages.recv().await
            && let Some(tenant_channels) = tenant_channels.upgrade()
        {
            let sequence_number = message.sequence_number;
            let TenantChannels { subscriptions, backlog, .. } = &*tenant_channels;
            work += subscriptions.lock().deliver(&Arc::new(message), backlog);
            tenant_channels.last_delivered.send_replace(sequence_number);

            self.enforce_mailbox_limit();

            if work > WORK_BETWEEN_PAUSES {
                // Sleep for about as long as matching and delivering the messages took, so that
                // other tasks can use the thread. One unit of `work` takes about a nanosecond.
                tokio::time::sleep(Duration::from_nanos(std::mem::take(&mut work).0)).await;
            }
        }
    }

    /// Disconnects the slowest subscribers until all mailboxes together are within their limit.
    fn enforce_mailbox_limit(&self) {
        // The backlog also includes `queued_bytes`, which don't count towards the limit.
        while self.backlog.bytes() > self.queued_bytes.bytes() + NODE_BYTES_MAX {
            if !self.close_slowest() {
                break;
            }
        }
    }

    /// Returns the tenant whose mailboxes take the most memory. A message counts once, however many
    /// mailboxes share it.
    fn tenant_with_most_unread(&self) -> Option<TenantId> {
        let unread_bytes = |channels: Arc<TenantChannels>| {
            channels.backlog.bytes().saturating_sub(channels.queued_bytes.bytes())
        };
        let tenants = self.tenants.lock();
        let (tenant, _) =
            tenants.iter().max_by_key(|(_, channels)| channels.upgrade().map(unread_bytes))?;
        Some(tenant.clone())
    }

    /// Closes the fullest mailbox of the tenant with the most unread bytes. Returns `false` if all
    /// mailboxes of that tenant are empty.
    fn close_slowest(&self) -> bool {
        let Some(tenant) = self.tenant_with_most_unread() else { return false };
        let mailboxes = self.mailboxes.lock();
        let candidates = mailboxes.values().filter(|mailbox| mailbox.tenant == tenant);
        let Some(slowest) = candidates.max_by_key(|mailbox| mailbox.bytes()) else { return false };
        if slowest.bytes() == 0 {
            return false;
        }

        slowest.close("it is the slowest reader, and the node has too many unread messages");
        true
    }

    /// Queues a message for the tenant's delivery task. If the queue is full, disconnects all of
    /// the tenant's subscribers. `is_event` marks a keyspace event.
    fn enqueue(&self, tenant: &TenantId, message: ChannelMessage, is_event: bool) {
        let Some(tenant_channels) = self.for_tenant(tenant) else { return };
        let sequence_number = self.last_sequence_number_used.fetch_add(1, Ordering::SeqCst) + 1;
        let message =
            QueuedMessage::new(message, sequence_number, is_event, &tenant_channels.backlog);
        let backlog_guard = tenant_channels.queued_bytes.add(message.bytes());
        tenant_channels.last_queued.store(sequence_number, Ordering::SeqCst);

        let is_node_congested = self.queued_bytes.bytes() > NODE_BYTES_MAX;
        let bytes_max = if is_node_congested { CONGESTED_QUEUE_BYTES_MAX } else { QUEUE_BYTES_MAX };
        let fits_in_queue = tenant_channels.queued_bytes.bytes() <= bytes_max;
        if !fits_in_queue || tenant_channels.queue.send((message, backlog_guard)).is_err() {
            self.disconnect_tenant(tenant);
        }
    }

    /// Disconnects all subscribers of a tenant, because they would miss a message.
    fn disconnect_tenant(&self, tenant: &TenantId) {
        self.tenants.lock().remove(tenant);
        for mailbox in self.mailboxes.lock().values() {
            if mailbox.tenant == *tenant {
                mailbox.close("its tenant publishes faster than the node can deliver");
            }
        }
    }
}

impl EventSink for Channels {
    fn event(&self, _: Event) {}

    fn key_notice(&self, tenant: &TenantId, db: u8, notice: KeyNotice) {
        let Some(tenant_channels) = self.for_tenant(tenant) else { return };
        let (event, name) = match notice {
            KeyNotice::Published(message) => return self.enqueue(tenant, message, false),
            KeyNotice::Event(event, name) => (Bytes::from(event.name()), name),
        };
        if db == RunKeys::SCRIPTS_DB || !tenant_channels.wants_events.load(Ordering::SeqCst) {
            return;
        }

        // As Redis does, publish each event twice: on the key's channel and on the event's channel.
        for (kind, suffix, text) in [("keyspace", &name, &event), ("keyevent", &event, &name)] {
            let channel = [format!("__{kind}@{db}__:").as_bytes(), suffix].concat().into();
            let message = ChannelMessage { channel, text: text.clone(), is_sharded: false };
            self.enqueue(tenant, message, true);
        }
    }

    /// Disconnects all subscribers: a snapshot replaces log entries, whose messages they miss.
    fn snapshot_installed(&self) {
        for mailbox in self.mailboxes.lock().values() {
            mailbox.close("this node has skipped entries");
        }
    }
}

impl Subscriber {
    pub(crate) fn topics(&self, kind: TopicKind) -> &BTreeSet<Bytes> {
        &self.topics[kind as usize]
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.topics.iter().all(BTreeSet::is_empty)
    }

    /// Returns the subscription count for a subscribe or unsubscribe reply. As in Redis, shard
    /// channels are counted separately from channels and patterns.
    pub(crate) fn count(&self, kind: TopicKind) -> usize {
        let [channels, patterns, shards] = self.topics.each_ref().map(BTreeSet::len);
        if kind == TopicKind::Shard { shards } else { channels + patterns }
    }

    /// Subscribes to a channel or pattern. The subscriber receives the messages of all log entries
    /// that this node applies from now on.
    pub(crate) fn subscribe(&mut self, kind: TopicKind, name: &[u8]) -> Result<(), RedisError> {
        if self.topics(kind).contains(name) {
            return Ok(());
        }

        let mut subscriptions = self.tenant_channels.subscriptions.lock();
        subscriptions.check_pattern_limits(kind, name)?;
        self.memory.add(SUBSCRIPTION_BYTES + name.len())?;

        self.tenant_channels
            .wants_events
            .fetch_or(name.starts_with(EVENT_PREFIX), Ordering::SeqCst);
        let name = Bytes::copy_from_slice(name);
        let last_sequence_number = self.channels.last_sequence_number_used.load(Ordering::SeqCst);
        subscriptions.add(kind, name.clone(), &self.mailbox, last_sequence_number);
        self.topics[kind as usize].insert(name);
        Ok(())
    }

    /// Waits until all messages from the log entries that this node has applied are queued for this
    /// subscriber, or until the subscriber is disconnected.
    pub(crate) async fn flush(&self) {
        let last_queued = self.tenant_channels.last_queued.load(Ordering::SeqCst);
        let mut last_delivered = self.tenant_channels.last_delivered.subscribe();
        tokio::select! {
            biased;
            _ = self.mailbox.wait_until_closed() => {}
            _ = last_delivered.wait_for(|number| *number >= last_queued) => {}
        }
    }

    pub(crate) fn unsubscribe(&mut self, kind: TopicKind, name: &[u8]) {
        if self.topics[kind as usize].remove(name) {
            self.tenant_channels.subscriptions.lock().remove(kind, name, &self.mailbox);
            self.memory.release(SUBSCRIPTION_BYTES + name.len());
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.channels.mailboxes.lock().remove(&self.mailbox.connection_id);
        let mut subscriptions = self.tenant_channels.subscriptions.lock();
        for kind in TopicKind::ALL {
            for topic in self.topics(kind) {
                subscriptions.remove(kind, topic, &self.mailbox);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pinned_memory::PinnedMemory;

    #[tokio::test]
    async fn slow_subscribers_of_one_tenant_cost_another_tenant_no_subscriber() {
        let channels = Arc::new(Channels::default());
        let memory = PinnedMemory::new(0);
        let mut last_connection_id = 0;
        let mut subscribe = |tenant: &str, channel: &str| {
            let tenant = TenantId::new(tenant).unwrap();
            let reservation = memory.new_reservation(Some(&tenant));
            last_connection_id += 1;
            let mut subscriber = channels.join(&tenant, last_connection_id, reservation);
            subscriber.subscribe(TopicKind::Channel, channel.as_bytes()).unwrap();
            subscriber
        };
        let publish = async |subscriber: &Subscriber, mebibytes: usize| {
            let channel = subscriber.topics(TopicKind::Channel).first().unwrap().clone();
            let text = vec![0; mebibytes << 20].into();
            let notice = KeyNotice::Published(ChannelMessage { channel, text, is_sharded: false });
            channels.key_notice(&subscriber.mailbox.tenant, 0, notice);
            subscriber.flush().await;
        };

        // These mailboxes are the largest, and so is their sum, but they share one message.
        let busy: Vec<_> = (0..20).map(|_| subscribe("acme", "news")).collect();
        publish(&busy[0], 8).await;
        let hung: Vec<_> = (0..70).map(|number| subscribe("globex", &number.to_string())).collect();
        for subscriber in &hung {
            publish(subscriber, 1).await;
        }

        assert!(busy.iter().all(|subscriber| subscriber.mailbox.count() == Ok(1)));
        assert!(hung.iter().any(|subscriber| subscriber.mailbox.count().is_err()));
        drop((busy, hung));
        assert_eq!(channels.backlog.bytes(), 0);
    }
}
