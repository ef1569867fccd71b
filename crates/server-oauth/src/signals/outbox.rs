//! The events that a stream (one receiver's subscription) has yet to receive. They are not stored,
//! but derived from the tenant's feed for each delivery.
//!
//! A receiver acknowledges events one by one (RFC 8936 §2.4), and not always in order. So its
//! progress has two parts: the position `through` which all events are acknowledged, and the short
//! list `ahead` of later events that were acknowledged out of order.
//!
//! For example, if the receiver has acknowledged events 1, 2 and 4, `through` is just before event
//! 3, and `ahead` holds event 4. The *feed* is the tenant's replicated list of revocations. A
//! `Position` identifies a command in it. One command may cause several events, so an
//! `EventPosition` adds `part`, a hash that distinguishes and orders them.
//!
//! Push delivery and polling use an outbox in the same way: they `read` it, send its `due_events`,
//! and pass the result of `progress_after` to `store_progress`. That last call doesn't update the
//! outbox in memory.

use std::collections::HashSet;

use jeton_core::command::{AcknowledgeEvents, Operation};
use jeton_core::feed::{self, FeedEntry};
use jeton_core::ids::{ClientId, DurationMs, Position, StreamId, TenantId, UnixMs};
use jeton_core::issuer::{self, Issuer};
use jeton_core::limits::{ACKNOWLEDGED_AHEAD_MAX, FEED_RETENTION};
use jeton_core::stream::{self, AcknowledgedEvents, Delivery, EventPosition, Status, StoredStream};
use jeton_core::tables::{ReadTables, TablesError};
use jeton_raft::Node;
use jeton_server_base::access::stream_owners::has_owner_lost_access;
use jeton_server_base::admission::Permit;
use jeton_wire::Failure;
use serde_json::{Value, json};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::events::{EventConverter, STREAM_UPDATED, SecurityEvent, VERIFICATION, as_opaque};
use crate::jwt::sign::{self, SigningError};
use crate::signals::retry_schedule::StreamKey;

/// Maximum feed entries per scan. It is low because the node can't apply commands during a scan.
const SCAN_ENTRIES_MAX: usize = 32;
/// One read of the revocation feed stops early once it has found this many events for the stream.
const SCAN_EVENTS_MAX: usize = 64;
/// Lifetime of a logout token (Back-Channel Logout §2.4).
const LOGOUT_TOKEN_LIFETIME_S: u64 = 120;
/// How often a stream's position in the revocation feed is stored even though there were no events.
/// Otherwise the stored position would become older than the feed's retention, and the stream would
/// appear to have missed events.
const PROGRESS_RENEWAL_INTERVAL: DurationMs = DurationMs::from_secs(60 * 60);
/// If a scan of the revocation feed passes more than this many entries that have no event for the
/// stream, the stream's position in the feed is stored. Later scans then don't read those entries
/// again.
const SKIPPED_ENTRIES_MAX: usize = 512;
/// The time that a receiver gets to fetch the events that are still available, after it was
/// notified that it has missed older events. If it takes longer, it gets that notice again.
const GAP_CATCH_UP_WINDOW: DurationMs = DurationMs::from_secs(60 * 60);
/// How long a refused event is retried if the receiver accepts later events: two hours less than
/// the revocation feed retains it. Retries are at most an hour apart, so the event is given up
/// before it leaves the feed. If it left the feed while still pending, the receiver would count as
/// having missed events, and would be asked to revoke all older sessions.
const REFUSED_RETRY_WINDOW: DurationMs = DurationMs(FEED_RETENTION.0 - 2 * 60 * 60 * 1_000);

/// An event that a stream has yet to receive.
#[derive(Debug, Clone)]
pub(crate) struct PendingEvent {
    pub(crate) position: EventPosition,
    occurred_at: UnixMs,
    content: SecurityEvent,
}

impl PendingEvent {
    /// Returns the event type without its namespace.
    pub(crate) fn short_type(&self) -> &str {
        self.content.event.rsplit('/').next().unwrap_or_default()
    }

    /// Returns a string that is equal for events about the same user. For an event that names no
    /// user, returns its whole subject identifier as JSON.
    pub(crate) fn subject_key(&self) -> String {
        let user = self.content.subject.get("user").unwrap_or(&self.content.subject);
        user.get("sub").unwrap_or(user).to_string()
    }
}

/// The position up to which the feed has been scanned, and the cluster's time at that position.
/// Values are ordered by position, and then by time.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct ReadProgress {
    through: EventPosition,
    at: UnixMs,
}

/// A command's position and time, and the events that result from it.
struct CommandEvents {
    position: Position,
    at: UnixMs,
    events: Vec<SecurityEvent>,
}

/// The point at which an outbox scan resumes. With it, the next scan reads only the commands that
/// had pending events, and newer feed entries.
#[derive(Default)]
pub(crate) struct OutboxCursor {
    /// The positions of the commands whose events the receiver has not accepted yet.
    pending_positions: Vec<Position>,
    scanned_to: ReadProgress,
}

/// Limits for reading an outbox. Reading stops at the limit on events or on feed entries, whichever
/// comes first.
#[derive(Clone, Copy)]
pub(crate) struct ReadLimit {
    /// Maximum number of events, not counting those that the receiver has refused.
    pub(crate) new_events_max: usize,
    /// The number of refused events that await a retry. They are read in addition to
    /// `new_events_max`.
    pub(crate) refused_events: usize,
    /// Maximum number of feed entries to scan.
    pub(crate) feed_entries_max: usize,
}

impl ReadLimit {
    /// Limits only the number of new events.
    pub(crate) const fn items(new_events_max: usize) -> Self {
        Self { new_events_max, refused_events: 0, feed_entries_max: usize::MAX }
    }

    /// Returns how many undelivered events to read. `capacity` is the number of out-of-order
    /// acknowledgements that the stream can still store, and caps the number of new events. Events
    /// that the receiver has refused are read in addition, so that they can't crowd out newer
    /// events.
    fn max_events(self, capacity: usize) -> usize {
        match capacity {
            // No more out-of-order acknowledgements can be stored (see [`Outbox::is_full`]). Read
            // only the oldest event, which gets one last delivery attempt.
            0 => 1,
            _ => self.new_events_max.clamp(1, capacity).saturating_add(self.refused_events),
        }
    }
}

/// The events that one stream has yet to receive, as far as the feed was read.
pub(crate) struct Outbox {
    pub(crate) tenant: TenantId,
    pub(crate) id: StreamId,
    pub(crate) stored: StoredStream,
    /// The OAuth client, if this stream delivers back-channel logouts.
    client: Option<ClientId>,
    issuer: Issuer,
    /// The receiver's progress, as stored in the cluster.
    acknowledged: AcknowledgedEvents,
    /// The pending events in feed order, at most `pending_max` of them.
    pending_events: Vec<PendingEvent>,
    /// Reading stops once this many events are pending.
    pending_max: usize,
    scanned_to: ReadProgress,
    /// The number of feed entries scanned.
    entries_read: usize,
    /// Roughly how many feed entries were scanned before the first pending event was found. It is
    /// counted in whole batches.
    skipped_entries: usize,
    /// Whether events have expired from the revocation feed before they were delivered to this
    /// stream.
    has_missed_events: bool,
}

impl Outbox {
    /// Reads the next events for a stream, resuming at the `cursor` of an earlier scan if there is
    /// one. Returns `None` if there is no such stream, or if the tenant has no issuer. A stream
    /// whose owner may not receive events is treated as paused.
    pub(crate) async fn read(
        node: &Node,
        tenant: &TenantId,
        id: &StreamId,
        limit: ReadLimit,
        cursor: Option<OutboxCursor>,
    ) -> Result<Option<Self>, TablesError> {
        let Some(mut outbox) = Self::load(node, tenant, id, limit)? else { return Ok(None) };

        // Restore what the previous scan found, and then continue where it stopped.
        let cursor = cursor.unwrap_or_default();
        let is_rescan_complete = outbox.rescan(node, &cursor.pending_positions)?;
        if is_rescan_complete {
            outbox.scanned_to = outbox.scanned_to.max(cursor.scanned_to);
        }

        while outbox.pending_events.len() < outbox.pending_max
            && outbox.entries_read < limit.feed_entries_max
        {
            let has_more = outbox.scan_next(node)?;
            if !has_more {
                break;
            }
            // Let other tasks run, because the feed may hold a whole day of entries.
            yield_now().await;
        }
        Ok(Some(outbox))
    }

    /// Creates the outbox from the stream's stored settings and progress, without reading the feed.
    fn load(
        node: &Node,
        tenant: &TenantId,
        id: &StreamId,
        limit: ReadLimit,
    ) -> Result<Option<Self>, TablesError> {
        let found = node.view(|rows, meta| {
            let mut stored_stream = stream::load(rows, tenant, id)?;
            if let Some((StoredStream { stream, .. }, _)) = &mut stored_stream
                && has_owner_lost_access(rows, tenant, id, stream)?
            {
                stream.status = Status::Paused;
            }

            let has_gap = match &stored_stream {
                Some((_, progress)) => {
                    stream::has_missed_events(rows, tenant, progress, meta.clock)?
                }
                None => false,
            };
            Ok((stored_stream, issuer::load(rows, tenant)?, meta.clock, has_gap))
        })?;
        let (Some((stored, acknowledged)), Some(issuer), now, has_gap) = found else {
            return Ok(None);
        };

        // A stream can store only a limited number of acknowledgements for events that follow an
        // unacknowledged event. Read no more events than there is space to acknowledge.
        let events_max =
            limit.max_events(ACKNOWLEDGED_AHEAD_MAX.saturating_sub(acknowledged.ahead.len()));
        let client = match &stored.stream.delivery {
            Delivery::Logout { .. } => ClientId::new(id.as_str()).ok(),
            _ => None,
        };
        // Back-channel logout streams, the only ones with a `client`, get no notice of a gap.
        let reports_gaps = client.is_none() && stored.stream.status == Status::Enabled;
        let has_missed_events = reports_gaps && has_gap;
        let scanned_to = ReadProgress { through: acknowledged.through, at: acknowledged.at };
        let mut outbox = Self {
            tenant: tenant.clone(),
            id: id.clone(),
            stored,
            client,
            issuer: issuer.issuer,
            acknowledged,
            pending_events: Vec::new(),
            pending_max: events_max,
            scanned_to,
            entries_read: 0,
            skipped_entries: 0,
            has_missed_events,
        };

        // If undelivered events have expired from the revocation feed, first send the receiver an
        // event that reports this gap.
        if has_missed_events {
            let content =
                SecurityEvent::for_missed_events(&outbox.id, tenant, &outbox.stored.stream, now);
            outbox.pending_events.push(PendingEvent {
                position: outbox.acknowledged.through.next(),
                occurred_at: now,
                content,
            });
        }

        Ok(Some(outbox))
    }

    /// Adds the events that the previous scan left undelivered, given the positions of their
    /// commands. Returns `false` if it stopped at the limit `pending_max`. The events are rebuilt
    /// from the revocation feed, because their user may have been erased since that scan.
    fn rescan(&mut self, node: &Node, pending: &[Position]) -> Result<bool, TablesError> {
        for chunk in pending.chunks(SCAN_ENTRIES_MAX) {
            let command_events = node.view(|rows, meta| {
                let mut entries = Vec::new();
                // The feed returns the entries after a position, so start just before each wanted
                // entry.
                for position in chunk {
                    let previous_position = Position(position.0.saturating_sub(1));
                    let next_entries = feed::entries(rows, &self.tenant, previous_position, 1)?;
                    entries.extend(
                        next_entries.into_iter().filter(|entry| entry.position == *position),
                    );
                }
                let events = entries.iter().map(|entry| self.events(rows, meta.clock, entry));
                events.collect::<Result<Vec<_>, _>>()
            })?;

            let has_added_all = self.add_pending_events(command_events);
            if !has_added_all {
                return Ok(false);
            }
        }
        Ok(self.pending_events.len() < self.pending_max)
    }

    /// Converts a feed entry into this stream's kind of events: logouts or security events.
    fn events(
        &self,
        rows: &dyn ReadTables,
        now: UnixMs,
        entry: &FeedEntry,
    ) -> Result<CommandEvents, TablesError> {
        let converter =
            EventConverter { tables: rows, tenant: &self.tenant, now, issuer: &self.issuer.url };
        let mut events = match &self.client {
            Some(client) => converter.logout_events(entry, client, self.stored.stream.pairwise)?,
            None => converter.events(entry)?,
        };
        events.sort_unstable_by_key(|content| content.part);
        Ok(CommandEvents { position: entry.position, at: entry.at, events })
    }

    /// Appends the events of several commands to the list of undelivered events. Returns `false` if
    /// it stopped early because the list had reached `pending_max` events.
    fn add_pending_events(&mut self, command_events: Vec<CommandEvents>) -> bool {
        for CommandEvents { position, at, events } in command_events {
            for content in events {
                if self.pending_events.len() == self.pending_max {
                    return false;
                }
                self.push(position, at, content);
            }
            self.scanned_to =
                ReadProgress { through: EventPosition::last_in_command(position), at };
        }
        true
    }

    /// Scans the next batch of feed entries. Returns whether more may follow.
    fn scan_next(&mut self, node: &Node) -> Result<bool, TablesError> {
        let (command_events, feed_end) = node.view(|rows, meta| {
            let after_position = self.scanned_to.through.last_complete_command();
            let entries = feed::entries(rows, &self.tenant, after_position, SCAN_ENTRIES_MAX)?;
            let mut command_events = Vec::new();
            let mut event_count = 0;
            for entry in &entries {
                if event_count >= SCAN_EVENTS_MAX {
                    break;
                }
                let command = self.events(rows, meta.clock, entry)?;
                event_count += command.events.len();
                command_events.push(command);
            }

            let is_at_end =
                command_events.len() == entries.len() && entries.len() < SCAN_ENTRIES_MAX;
            let feed_end = ReadProgress {
                through: EventPosition::last_in_command(meta.position),
                at: meta.clock,
            };
            Ok((command_events, is_at_end.then_some(feed_end)))
        })?;

        self.entries_read += command_events.len();
        if self.pending_events.is_empty() {
            self.skipped_entries += command_events.len();
        }
        let has_added_all = self.add_pending_events(command_events);
        if !has_added_all {
            return Ok(false);
        }
        // `feed_end` is set if the scan reached the end of the feed. The scan then covers
        // everything up to this node's applied position.
        if let Some(feed_end) = feed_end {
            self.scanned_to = self.scanned_to.max(feed_end);
        }
        Ok(feed_end.is_none())
    }

    /// Adds an event, unless the stream doesn't want it or has already received it.
    fn push(&mut self, position: Position, occurred_at: UnixMs, content: SecurityEvent) {
        let event = EventPosition { position, part: content.part };
        let stream = &self.stored.stream;
        let is_wanted = match &content.target_stream {
            Some(target) => *target == self.id,
            None => stream.events.is_empty() || stream.events.contains(&content.event),
        };

        if event <= self.scanned_to.through {
            return;
        }
        if is_wanted && !self.acknowledged.contains(event) {
            self.pending_events.push(PendingEvent { position: event, occurred_at, content });
        }
        self.scanned_to = ReadProgress { through: event, at: occurred_at };
    }

    /// Returns the events that may be sent now. A stream that is not enabled gets only
    /// `stream-updated`.
    pub(crate) fn due_events(&self) -> impl Iterator<Item = &PendingEvent> {
        let is_enabled = self.stored.stream.status == Status::Enabled;
        self.pending_events
            .iter()
            .filter(move |item| is_enabled || &*item.content.event == STREAM_UPDATED)
    }

    /// Returns the pending events that `newer` makes obsolete: earlier `account-disabled` and
    /// `account-enabled` events for the same user.
    pub(crate) fn superseded_by(
        &self,
        newer: &PendingEvent,
    ) -> impl Iterator<Item = EventPosition> {
        let is_superseded = |older: &&PendingEvent| {
            older.position < newer.position
                && older.content.is_account_state()
                && newer.content.is_account_state()
                && older.content.subject == newer.content.subject
        };
        self.pending_events.iter().filter(is_superseded).map(|older| older.position)
    }

    /// Computes the stream's new acknowledged position, given that its receiver has now accepted
    /// the events in `received`.
    pub(crate) fn progress_after(&self, received: &HashSet<EventPosition>) -> AcknowledgedEvents {
        let first_missing =
            self.pending_events.iter().position(|item| !received.contains(&item.position));
        let (delivered, rest) =
            self.pending_events.split_at(first_missing.unwrap_or(self.pending_events.len()));
        // Advance the stream's position to just before the first event that the receiver has not
        // acknowledged. If the receiver has missed events and has not yet acknowledged the notice
        // about that gap, keep the old position.
        let ReadProgress { through, at } = if self.has_missed_events && delivered.is_empty() {
            ReadProgress { through: self.acknowledged.through, at: self.acknowledged.at }
        } else if let Some(first) = rest.first() {
            ReadProgress { through: first.position.previous(), at: first.occurred_at }
        } else if let Some(last) = delivered.last() {
            self.scanned_to.max(ReadProgress { through: last.position, at: last.occurred_at })
        } else {
            self.scanned_to
        };

        // A stream counts as having missed events while the time of its progress is older than the
        // feed's retention. Once the receiver has been notified of the gap, move that time into the
        // retention period. The receiver then gets the remaining events instead of the same notice
        // again.
        let at = match delivered.first() {
            Some(notice) if self.has_missed_events => {
                let earliest_allowed_time =
                    notice.occurred_at.minus(DurationMs(FEED_RETENTION.0 - GAP_CATCH_UP_WINDOW.0));
                at.clamp(earliest_allowed_time, notice.occurred_at)
            }
            _ => at.max(self.acknowledged.at),
        };

        let received_out_of_order =
            rest.iter().map(|item| item.position).filter(|event| received.contains(event));
        AcknowledgedEvents { through, at, ahead: received_out_of_order.collect() }
    }

    /// Returns whether to store the stream's position in the revocation feed although no event was
    /// delivered. That is needed if the stored position is getting old, or if many entries were
    /// skipped.
    pub(crate) fn needs_renewal(&self) -> bool {
        let is_stored_position_old = self.pending_events.is_empty()
            && self.scanned_to.at.since(self.acknowledged.at) > PROGRESS_RENEWAL_INTERVAL;
        // A stream that is paused for longer than the feed retains entries has missed events. Don't
        // store a newer position for it, or its receiver would never be notified of the gap.
        let is_enabled = self.stored.stream.status == Status::Enabled;
        let has_no_gap =
            is_enabled || feed::reaches_back_to(self.acknowledged.at, self.scanned_to.at);
        let is_worth_storing = is_stored_position_old || self.skipped_entries > SKIPPED_ENTRIES_MAX;
        is_worth_storing && has_no_gap && !self.has_missed_events
    }

    /// Returns how many more acknowledgements the stream can store for events that follow its
    /// oldest unacknowledged event.
    pub(crate) fn remaining_ack_capacity(&self) -> usize {
        ACKNOWLEDGED_AHEAD_MAX.saturating_sub(self.acknowledged.ahead.len())
    }

    /// Returns whether the stream has stored the maximum number of acknowledgements for events that
    /// follow its oldest unacknowledged event.
    pub(crate) fn is_full(&self) -> bool {
        self.remaining_ack_capacity() == 0
    }

    /// Returns whether to give up on `item` if the receiver refuses it now. That is so in two
    /// cases:
    ///
    /// - The stream can store no more acknowledgements for later events.
    /// - The event is older than `REFUSED_RETRY_WINDOW`, and the receiver has accepted a later
    ///   event.
    pub(crate) fn is_last_attempt(&self, item: &PendingEvent, now: UnixMs) -> bool {
        let has_accepted_later_event =
            self.acknowledged.ahead.last().is_some_and(|last| *last > item.position);
        self.is_full()
            || (has_accepted_later_event && now.since(item.occurred_at) > REFUSED_RETRY_WINDOW)
    }

    /// Returns the time of the oldest undelivered event.
    pub(crate) fn behind_since(&self) -> Option<UnixMs> {
        let oldest_event = self.pending_events.first()?;
        Some(if self.has_missed_events { self.acknowledged.at } else { oldest_event.occurred_at })
    }

    /// Returns the cursor from which the next scan resumes.
    pub(crate) fn cursor(&self) -> OutboxCursor {
        let mut pending_positions: Vec<_> =
            self.pending_events.iter().map(|item| item.position.position).collect();
        pending_positions.dedup();
        OutboxCursor { pending_positions, scanned_to: self.scanned_to }
    }

    /// Returns the tenant, id and version of the stream, which identify its retry state.
    pub(crate) fn stream_key(&self) -> StreamKey {
        StreamKey { tenant: self.tenant.clone(), id: self.id.clone(), version: self.stored.version }
    }

    /// Returns the pending event at this position.
    pub(crate) fn find(&self, event: EventPosition) -> Option<&PendingEvent> {
        self.pending_events.iter().find(|item| item.position == event)
    }

    /// Writes to the cluster which events the stream's receiver has acknowledged.
    pub(crate) async fn store_progress(
        &self,
        permit: &Permit,
        node: &Node,
        progress: AcknowledgedEvents,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let is_already_stored =
            (progress.through, progress.at) <= (self.acknowledged.through, self.acknowledged.at);
        if is_already_stored && progress.ahead.is_empty() {
            return Ok(());
        }

        let operation = AcknowledgeEvents {
            tenant: self.tenant.clone(),
            id: self.id.clone(),
            acknowledged: progress,
        };
        let operation = Operation::AcknowledgeEvents(Box::new(operation));
        permit.execute_operation(node, operation, deadline).await.map(drop)
    }

    /// Returns an event's `jti` for this receiver. It is stable across nodes and retries, and sorts
    /// in event order.
    pub(crate) fn jti(&self, EventPosition { position, part }: EventPosition) -> String {
        format!("{:016x}.{part:016x}.{}", position.0, issuer::escape_path_segment(self.id.as_str()))
    }

    /// Returns the position of the event with this `jti`.
    pub(crate) fn parse_jti(&self, jti: &str) -> Option<EventPosition> {
        let mut segments = jti.split('.');
        let position = u64::from_str_radix(segments.next()?, 16).ok()?;
        let part = u64::from_str_radix(segments.next()?, 16).ok()?;
        let event = EventPosition { position: Position(position), part };
        (self.jti(event) == jti).then_some(event)
    }

    /// Signs the event as a security event token (RFC 8417) or a logout token.
    pub(crate) fn sign_token(
        &self,
        item: &PendingEvent,
        now: UnixMs,
    ) -> Result<String, SigningError> {
        let PendingEvent { content, occurred_at, position } = item;
        let issued_s = now.0 / 1_000;
        let mut claims = json!({
            "iss": &*self.issuer.url,
            "aud": &*self.stored.stream.audience,
            "iat": issued_s,
            "jti": self.jti(*position),
            "events": { &*content.event: {} },
        });

        let jwt_type = if let Delivery::Logout { .. } = self.stored.stream.delivery {
            // Give each attempt a different `jti`. A client may refuse a `jti` that it has seen
            // before, even if it failed to log the user out then (Back-Channel Logout §2.6).
            claims["jti"] = format!("{}.{:x}", self.jti(*position), now.0).into();
            claims["exp"] = (issued_s + LOGOUT_TOKEN_LIFETIME_S).into();
            if let Value::Object(user) = &content.subject {
                for (name, id) in user {
                    claims[name] = id.clone();
                }
            }
            "logout+jwt"
        } else {
            let mut fields = content.fields();
            let mut subject = content.subject.clone();
            if self.stored.stream.opaque_subjects {
                subject = as_opaque(&subject);
                fields.entry("subject").and_modify(|subject| *subject = as_opaque(subject));
            }

            claims["events"][&*content.event] = Value::Object(fields);
            claims["toe"] = (occurred_at.0 / 1_000).into();
            claims["sub_id"] = subject;
            if &*content.event != VERIFICATION {
                claims["txn"] = position.position.to_string().into();
            }
            "secevent+jwt"
        };
        sign::sign(&self.issuer, now, jwt_type, &claims)
    }
}

#[cfg(test)]
mod tests {
    use jeton_core::stream::Stream;

    use super::*;

    const HOUR: u64 = 3_600_000;

    /// Builds an outbox for tests. Its receiver has acknowledged all events up to position 5 (at
    /// hour 1), and the feed has been scanned up to position 9 (at hour 100). `next` lists the
    /// undelivered events with their times in hours.
    fn outbox(has_missed_events: bool, next: &[(EventPosition, u64)]) -> Outbox {
        let id = StreamId::new("rp").expect("the id is valid");
        let tenant = TenantId::new("acme").expect("the id is valid");
        let empty_text = || "".into();
        let stream = Stream {
            owner: empty_text(),
            audience: empty_text(),
            delivery: Delivery::Poll,
            events: Vec::new(),
            description: empty_text(),
            status: Status::Enabled,
            reason: empty_text(),
            pairwise: false,
            opaque_subjects: false,
            redirected: false,
        };
        let make_pending_event = |(position, hours): &(EventPosition, u64)| PendingEvent {
            position: *position,
            occurred_at: UnixMs(hours * HOUR),
            content: SecurityEvent::for_missed_events(&id, &tenant, &stream, UnixMs(0)),
        };
        let through = EventPosition::last_in_command(Position(5));
        Outbox {
            stored: StoredStream { stream: stream.clone(), version: 1 },
            client: None,
            issuer: Issuer { url: empty_text(), endpoints: empty_text(), keys: Vec::new() },
            acknowledged: AcknowledgedEvents { through, at: UnixMs(HOUR), ahead: Vec::new() },
            pending_events: next.iter().map(make_pending_event).collect(),
            pending_max: next.len(),
            scanned_to: ReadProgress {
                through: EventPosition::last_in_command(Position(9)),
                at: UnixMs(100 * HOUR),
            },
            entries_read: 0,
            skipped_entries: 0,
            has_missed_events,
            tenant,
            id,
        }
    }

    fn event(position: u64, part: u64) -> EventPosition {
        EventPosition { position: Position(position), part }
    }

    #[test]
    fn stream_position_advances_only_up_to_the_first_unacknowledged_event() {
        let pending_events = [(event(6, 3), 2), (event(6, 8), 2), (event(8, 1), 3)];
        let outbox = outbox(false, &pending_events);

        let progress_after = |received: &[EventPosition]| {
            let progress = outbox.progress_after(&received.iter().copied().collect());
            (progress.through, progress.at.0 / HOUR, progress.ahead)
        };

        assert_eq!(progress_after(&[]), (event(6, 2), 2, vec![]));
        assert_eq!(progress_after(&[event(6, 3)]), (event(6, 7), 2, vec![]));
        assert_eq!(
            progress_after(&[event(6, 3), event(8, 1)]),
            (event(6, 7), 2, vec![event(8, 1)])
        );
        let all_positions = pending_events.map(|(event, _)| event);
        assert_eq!(
            progress_after(&all_positions),
            (EventPosition::last_in_command(Position(9)), 100, vec![])
        );

        // A `jti` is parsed only in exactly the form in which it was issued.
        let jti = outbox.jti(event(6, 8));
        assert_eq!(outbox.parse_jti(&jti), Some(event(6, 8)));
        assert_eq!(
            [outbox.parse_jti(&jti[1..]), outbox.parse_jti("6.8.rp"), outbox.parse_jti("")],
            [None; 3]
        );
    }

    #[test]
    fn refused_event_is_retried_while_the_receiver_may_be_offline() {
        let mut outbox = outbox(false, &[(event(6, 3), 2)]);
        let is_last_attempt = |outbox: &Outbox, hours| {
            outbox.is_last_attempt(&outbox.pending_events[0], UnixMs(hours * HOUR))
        };
        assert!(
            !is_last_attempt(&outbox, 25),
            "the receiver may be offline, so retries must continue"
        );

        // The receiver accepts a later event, which shows that it is online.
        outbox.acknowledged.ahead.push(event(8, 1));
        assert!(!is_last_attempt(&outbox, 23) && is_last_attempt(&outbox, 25));
    }

    #[test]
    fn refused_events_do_not_count_towards_the_read_limit() {
        let limit = ReadLimit { refused_events: 900, ..ReadLimit::items(16) };
        assert_eq!([1_024, 124, 1].map(|capacity| limit.max_events(capacity)), [916, 916, 901]);
        assert_eq!(limit.max_events(0), 1, "a full outbox reads only its oldest event");
        assert_eq!(
            [1_024, 7, 0].map(|capacity| ReadLimit::items(16).max_events(capacity)),
            [16, 7, 1]
        );
    }

    #[test]
    fn idle_stream_periodically_saves_its_feed_position() {
        let mut idle_outbox = outbox(false, &[]);
        assert!(idle_outbox.needs_renewal());

        idle_outbox.stored.stream.status = Status::Paused;
        assert!(!idle_outbox.needs_renewal(), "a renewal would hide the gap of a long pause");

        idle_outbox.acknowledged.at = idle_outbox.scanned_to.at;
        assert!(!idle_outbox.needs_renewal(), "recent progress needs no renewal");

        idle_outbox.skipped_entries = SKIPPED_ENTRIES_MAX + 1;
        assert!(idle_outbox.needs_renewal(), "skipping many entries must cause a renewal");
        assert!(!outbox(false, &[(event(6, 3), 2)]).needs_renewal());
    }

    #[test]
    fn a_receiver_is_not_notified_twice_in_a_row_that_it_has_missed_events() {
        let gap_notice_position = EventPosition::last_in_command(Position(5)).next();
        let outbox = outbox(true, &[(gap_notice_position, 100), (event(6, 3), 70)]);
        let content = &outbox.pending_events[0].content;
        assert_eq!(
            (outbox.pending_events[0].short_type(), &content.subject["tenant"]["id"]),
            ("session-revoked", &json!("acme"))
        );

        // The stream's position doesn't advance until the receiver acknowledges the notice that it
        // has missed events.
        let progress = outbox.progress_after(&HashSet::new());
        assert_eq!(
            (progress.through, progress.at),
            (outbox.acknowledged.through, outbox.acknowledged.at)
        );

        // Once the receiver has acknowledged the notice about missed events, it has one hour to
        // fetch the remaining events before it is notified again.
        let progress = outbox.progress_after(&HashSet::from([gap_notice_position]));
        assert!(progress.through >= gap_notice_position && progress.through < event(6, 3));
        assert!(feed::reaches_back_to(progress.at, UnixMs(100 * HOUR + 1)));
        assert!(!feed::reaches_back_to(progress.at, UnixMs(101 * HOUR)));
    }
}
