//! The events that a stream has yet to receive. They are made from the feed each time they are
//! sent.
//!
//! A receiver acknowledges events one by one (RFC 8936 §2.4), and not always in order. So its
//! progress consists of the last event before which none is missing, and a few events after it.

use std::collections::HashSet;

use jeton_core::command::{AcknowledgeEvents, Operation};
use jeton_core::feed::{self, FeedEntry};
use jeton_core::ids::{ClientId, DurationMs, Position, StreamId, TenantId, UnixMs};
use jeton_core::issuer::{self, Issuer};
use jeton_core::limits::{ACKNOWLEDGED_AHEAD_MAX, FEED_KEPT};
use jeton_core::stream::{self, Acknowledged, Delivery, EventPosition, KeptStream, Status};
use jeton_core::tables::{ReadTables, TablesError};
use jeton_raft::Node;
use jeton_server_base::access::stream_owners::is_cut_off;
use jeton_server_base::admission::Permit;
use jeton_wire::Failure;
use serde_json::{Value, json};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::events::{EventConverter, SecurityEvent, UPDATED, VERIFICATION, as_opaque};
use crate::jwt::sign::{self, SigningError};
use crate::signals::retry_schedule::Name;

/// Maximum feed entries per scan. A scan blocks the applying of commands.
const ENTRIES_A_LOOK: usize = 32;
/// A scan ends early once it has found this many events.
const ITEMS_A_LOOK: usize = 64;
/// Lifetime of a logout token (Back-Channel Logout §2.4).
const LOGOUT_TOKEN_S: u64 = 120;
/// Interval at which an idle stream's progress is stored again, to stay within the feed's
/// retention.
const RENEWED_AFTER: DurationMs = DurationMs::from_secs(60 * 60);
/// Progress is also stored after this many entries without an event, so that the next scan skips
/// them.
const PASSED_MAX: usize = 512;
/// A receiver that has missed events has this time to receive the rest before it is notified of
/// missed events again.
const REST_WITHIN: DurationMs = DurationMs::from_secs(60 * 60);
/// How long a refused event is retried, at least hourly. If it left the feed first, the receiver
/// would count as offline, and get an event that ends all older sessions.
const REFUSED_FOR: DurationMs = DurationMs(FEED_KEPT.0 - 2 * 60 * 60 * 1_000);

/// An event that a stream has yet to receive.
#[derive(Debug, Clone)]
pub(crate) struct Item {
    pub(crate) position: EventPosition,
    at: UnixMs,
    said: SecurityEvent,
}

impl Item {
    /// Returns the event type without its namespace.
    pub(crate) fn event(&self) -> &str {
        self.said.event.rsplit('/').next().unwrap_or_default()
    }

    /// Returns the event's user, or its whole subject if it has no user.
    pub(crate) fn about(&self) -> String {
        let user = self.said.subject.get("user").unwrap_or(&self.said.subject);
        user.get("sub").unwrap_or(user).to_string()
    }
}

/// How far a feed was read, and the cluster's clock there.
type ReadProgress = (EventPosition, UnixMs);

/// The events of a command, and its time.
type CommandEvents = (Position, UnixMs, Vec<SecurityEvent>);

/// The result of a scan. The next scan reads only the pending commands and newer entries.
#[derive(Default)]
pub(crate) struct OutboxRead {
    /// Commands with events that the receiver has yet to accept.
    open: Vec<Position>,
    seen: ReadProgress,
}

/// How far to read. Reading ends when one of these numbers is reached.
#[derive(Clone, Copy)]
pub(crate) struct ReadLimit {
    /// Events for the stream, besides those that its receiver has refused.
    pub(crate) items: usize,
    /// Refused events that await a retry.
    pub(crate) refused: usize,
    /// Entries of the feed.
    pub(crate) entries: usize,
}

impl ReadLimit {
    pub(crate) const fn items(items: usize) -> Self {
        Self { items, refused: 0, entries: usize::MAX }
    }

    /// Returns how many events to read if `capacity` more can be acknowledged out of order. Refused
    /// events don't count against it, or they could block all other events.
    fn most(self, room: usize) -> usize {
        match room {
            // The first event alone gets its last attempt: see [`Outbox::is_full`].
            0 => 1,
            _ => self.items.clamp(1, room).saturating_add(self.refused),
        }
    }
}

/// The events that one stream has yet to receive, as far as the feed was read.
pub(crate) struct Outbox {
    pub(crate) tenant: TenantId,
    pub(crate) id: StreamId,
    pub(crate) kept: KeptStream,
    /// The client, if the stream delivers its logouts.
    client: Option<ClientId>,
    issuer: Issuer,
    acknowledged: Acknowledged,
    /// Pending events in order; as many as were requested.
    next: Vec<Item>,
    /// Reading ends when this many are pending.
    next_max: usize,
    seen: ReadProgress,
    /// The number of entries read. `skipped_entries` of them came before the first event.
    read: usize,
    passed: usize,
    /// The feed no longer contains the oldest entries that the stream has yet to receive.
    has_missed: bool,
}

impl Outbox {
    /// Reads the next events for a stream. `before` is the result of an earlier scan. Returns
    /// `None` if there is no such stream, or if the tenant has no issuer. A stream whose owner may
    /// not receive events counts as paused.
    pub(crate) async fn read(
        node: &Node,
        tenant: &TenantId,
        id: &StreamId,
        reach: ReadLimit,
        before: Option<OutboxRead>,
    ) -> Result<Option<Self>, TablesError> {
        let found = node.view(|rows, meta| {
            let mut found = stream::of(rows, tenant, id)?;
            if let Some((KeptStream { stream, .. }, _)) = &mut found
                && is_cut_off(rows, tenant, id, stream)?
            {
                stream.status = Status::Paused;
            }
            let has_gap = match &found {
                Some((_, done)) => stream::has_missed_events(rows, tenant, done, meta.clock)?,
                None => false,
            };
            Ok((found, issuer::of(rows, tenant)?, meta.clock, has_gap))
        })?;
        let (Some((kept, acknowledged)), Some(issuer), now, has_gap) = found else {
            return Ok(None);
        };
        // Events that are acknowledged out of order are stored one by one: send no more than fit.
        let max = reach.most(ACKNOWLEDGED_AHEAD_MAX.saturating_sub(acknowledged.ahead.len()));
        let client = match &kept.stream.delivery {
            Delivery::Logout { .. } => ClientId::new(id.as_str()).ok(),
            _ => None,
        };
        let gets_all = client.is_none() && kept.stream.status == Status::Enabled;
        let has_missed = gets_all && has_gap;
        let seen = (acknowledged.through, acknowledged.at);
        let mut outbox = Self {
            tenant: tenant.clone(),
            id: id.clone(),
            kept,
            client,
            issuer: issuer.issuer,
            acknowledged,
            next: Vec::new(),
            next_max: max,
            seen,
            read: 0,
            passed: 0,
            has_missed,
        };
        if has_missed {
            let said = SecurityEvent::missed(&outbox.id, tenant, &outbox.kept.stream, now);
            outbox.next.push(Item { position: outbox.acknowledged.through.next(), at: now, said });
        }
        let before = before.unwrap_or_default();
        if outbox.look_again(node, &before.open)? {
            outbox.seen = outbox.seen.max(before.seen);
        }
        while outbox.next.len() < max && outbox.read < reach.entries {
            if !outbox.look_on(node)? {
                break;
            }
            // The feed may contain a whole day.
            yield_now().await;
        }
        Ok(Some(outbox))
    }

    /// Reads the events of these commands, and returns whether all of them fit. They are made
    /// again, since their subject may have been erased meanwhile.
    fn look_again(&mut self, node: &Node, open: &[Position]) -> Result<bool, TablesError> {
        for some in open.chunks(ENTRIES_A_LOOK) {
            let found = node.view(|rows, meta| {
                let mut entries = Vec::new();
                for position in some {
                    let before = Position(position.0.saturating_sub(1));
                    let next = feed::entries(rows, &self.tenant, before, 1)?;
                    entries.extend(next.into_iter().filter(|entry| entry.position == *position));
                }
                let events = entries.iter().map(|entry| self.events(rows, meta.clock, entry));
                events.collect::<Result<Vec<_>, _>>()
            })?;
            if !self.add(found) {
                return Ok(false);
            }
        }
        Ok(self.next.len() < self.next_max)
    }

    /// Returns the events of an entry.
    fn events(
        &self,
        rows: &dyn ReadTables,
        now: UnixMs,
        entry: &FeedEntry,
    ) -> Result<CommandEvents, TablesError> {
        let converter =
            EventConverter { tables: rows, tenant: &self.tenant, now, issuer: &self.issuer.url };
        let mut said = match &self.client {
            Some(client) => converter.logouts(entry, client, self.kept.stream.pairwise)?,
            None => converter.events(entry)?,
        };
        said.sort_unstable_by_key(|said| said.part);
        Ok((entry.position, entry.at, said))
    }

    /// Adds these events, and returns whether all of them fit.
    fn add(&mut self, found: Vec<CommandEvents>) -> bool {
        for (position, at, said) in found {
            for said in said {
                if self.next.len() == self.next_max {
                    return false;
                }
                self.push(position, at, said);
            }
            self.seen = (EventPosition::all_of(position), at);
        }
        true
    }

    /// Scans the next batch of feed entries. Returns whether more may follow.
    fn look_on(&mut self, node: &Node) -> Result<bool, TablesError> {
        let (found, end) = node.view(|rows, meta| {
            let behind = self.seen.0.before_it();
            let entries = feed::entries(rows, &self.tenant, behind, ENTRIES_A_LOOK)?;
            let mut found = Vec::new();
            let mut items = 0;
            for entry in &entries {
                if items >= ITEMS_A_LOOK {
                    break;
                }
                let events = self.events(rows, meta.clock, entry)?;
                items += events.2.len();
                found.push(events);
            }
            let is_all = found.len() == entries.len() && entries.len() < ENTRIES_A_LOOK;
            Ok((found, is_all.then_some((EventPosition::all_of(meta.position), meta.clock))))
        })?;
        self.read += found.len();
        self.passed += if self.next.is_empty() { found.len() } else { 0 };
        if !self.add(found) {
            return Ok(false);
        }
        self.seen = end.map_or(self.seen, |end| end.max(self.seen));
        Ok(end.is_none())
    }

    /// Adds an event, unless the stream doesn't want it or has already received it.
    fn push(&mut self, position: Position, at: UnixMs, said: SecurityEvent) {
        let event = EventPosition { position, part: said.part };
        let stream = &self.kept.stream;
        let is_meant = match &said.only {
            Some(only) => *only == self.id,
            None => stream.events.is_empty() || stream.events.contains(&said.event),
        };
        if event <= self.seen.0 {
            return;
        }
        if is_meant && !self.acknowledged.has(event) {
            self.next.push(Item { position: event, at, said });
        }
        self.seen = (event, at);
    }

    /// Returns the events that may be sent now. A stream that is not enabled gets only
    /// `stream-updated`.
    pub(crate) fn due(&self) -> impl Iterator<Item = &Item> {
        let is_on = self.kept.stream.status == Status::Enabled;
        self.next.iter().filter(move |item| is_on || &*item.said.event == UPDATED)
    }

    /// Returns the earlier account-state events that `newer` supersedes.
    pub(crate) fn made_void_by(&self, newer: &Item) -> impl Iterator<Item = EventPosition> {
        let is_void = |older: &&Item| {
            older.position < newer.position
                && older.said.is_account_state()
                && newer.said.is_account_state()
                && older.said.subject == newer.said.subject
        };
        self.next.iter().filter(is_void).map(|older| older.position)
    }

    /// Returns the progress of the stream after it has received the events in `received`.
    pub(crate) fn progress_after(&self, received: &HashSet<EventPosition>) -> Acknowledged {
        let first = self.next.iter().position(|item| !received.contains(&item.position));
        let (passed, rest) = self.next.split_at(first.unwrap_or(self.next.len()));
        let (through, at) = match rest.first() {
            _ if self.has_missed && passed.is_empty() => {
                (self.acknowledged.through, self.acknowledged.at)
            }
            Some(first) => (first.position.previous(), first.at),
            None => self
                .seen
                .max(passed.last().map(|last| (last.position, last.at)).unwrap_or_default()),
        };
        // The receiver has been notified of the missed events, and gets the rest of those that
        // still exist.
        let at = match passed.first().filter(|_| self.has_missed) {
            Some(missed) => {
                let known = missed.at.minus(DurationMs(FEED_KEPT.0 - REST_WITHIN.0));
                at.clamp(known, missed.at)
            }
            None => at.max(self.acknowledged.at),
        };
        let ahead = rest.iter().map(|item| item.position).filter(|event| received.contains(event));
        Acknowledged { through, at, ahead: ahead.collect() }
    }

    /// Returns whether the progress should be stored although no event was delivered.
    pub(crate) fn is_to_be_renewed(&self) -> bool {
        let is_old =
            self.next.is_empty() && self.seen.1.since(self.acknowledged.at) > RENEWED_AFTER;
        // A stream that is paused for too long misses events. A renewal must not hide the gap.
        let is_on = self.kept.stream.status == Status::Enabled;
        let has_all = is_on || feed::reaches_back_to(self.acknowledged.at, self.seen.1);
        (is_old || self.passed > PASSED_MAX) && has_all && !self.has_missed
    }

    /// Returns how many more events can be acknowledged out of order.
    pub(crate) fn room(&self) -> usize {
        ACKNOWLEDGED_AHEAD_MAX.saturating_sub(self.acknowledged.ahead.len())
    }

    /// Whether no more events can be acknowledged out of order.
    pub(crate) fn is_full(&self) -> bool {
        self.room() == 0
    }

    /// Returns whether a refusal now drops the event for good: either the outbox is full, or the
    /// event is old and the receiver has accepted a later event.
    pub(crate) fn gives_up(&self, item: &Item, now: UnixMs) -> bool {
        let accepts_others =
            self.acknowledged.ahead.last().is_some_and(|last| *last > item.position);
        self.is_full() || (accepts_others && now.since(item.at) > REFUSED_FOR)
    }

    /// Returns the time of the oldest undelivered event.
    pub(crate) fn behind_since(&self) -> Option<UnixMs> {
        let first = self.next.first()?;
        Some(if self.has_missed { self.acknowledged.at } else { first.at })
    }

    /// Returns the cursor from which the next scan resumes.
    pub(crate) fn known(&self) -> OutboxRead {
        let mut open: Vec<_> = self.next.iter().map(|item| item.position.position).collect();
        open.dedup();
        OutboxRead { open, seen: self.seen }
    }

    /// Returns the key of this version of the stream.
    pub(crate) fn name(&self) -> Name {
        (self.tenant.clone(), self.id.clone(), self.kept.version)
    }

    /// Returns the pending event at this position.
    pub(crate) fn find(&self, event: EventPosition) -> Option<&Item> {
        self.next.iter().find(|item| item.position == event)
    }

    /// Stores the progress in the cluster.
    pub(crate) async fn note(
        &self,
        permit: &Permit,
        node: &Node,
        progress: Acknowledged,
        until: Instant,
    ) -> Result<(), Failure> {
        let is_known =
            (progress.through, progress.at) <= (self.acknowledged.through, self.acknowledged.at);
        if is_known && progress.ahead.is_empty() {
            return Ok(());
        }
        let note = AcknowledgeEvents {
            tenant: self.tenant.clone(),
            id: self.id.clone(),
            acknowledged: progress,
        };
        let note = Operation::AcknowledgeEvents(Box::new(note));
        permit.execute_operation(node, note, until).await.map(drop)
    }

    /// Returns an event's `jti` for this receiver. It is stable across nodes and retries, and sorts
    /// in event order.
    pub(crate) fn jti(&self, EventPosition { position, part }: EventPosition) -> String {
        format!("{:016x}.{part:016x}.{}", position.0, issuer::escaped(self.id.as_str()))
    }

    /// Returns the position of the event with this `jti`.
    pub(crate) fn named(&self, jti: &str) -> Option<EventPosition> {
        let mut numbers = jti.split('.').map(|hex| u64::from_str_radix(hex, 16).ok());
        let position = numbers.next()??;
        let part = numbers.next()??;
        let event = EventPosition { position: Position(position), part };
        (self.jti(event) == jti).then_some(event)
    }

    /// Signs the event as a security event token (RFC 8417) or a logout token.
    pub(crate) fn token(&self, item: &Item, now: UnixMs) -> Result<String, SigningError> {
        let Item { said, at, position } = item;
        let issued_s = now.0 / 1_000;
        let mut claims = json!({
            "iss": &*self.issuer.url,
            "aud": &*self.kept.stream.audience,
            "iat": issued_s,
            "jti": self.jti(*position),
            "events": { &*said.event: {} },
        });
        let kind = if let Delivery::Logout { .. } = self.kept.stream.delivery {
            // Clients may refuse a `jti` that they have seen, even if they failed to end the
            // session (Back-Channel Logout §2.6). So each attempt has another one.
            claims["jti"] = format!("{}.{:x}", self.jti(*position), now.0).into();
            claims["exp"] = (issued_s + LOGOUT_TOKEN_S).into();
            if let Value::Object(user) = &said.subject {
                user.iter().for_each(|(name, id)| claims[name] = id.clone());
            }
            "logout+jwt"
        } else {
            let mut fields = said.fields();
            let mut subject = said.subject.clone();
            if self.kept.stream.opaque_subjects {
                subject = as_opaque(&subject);
                fields.entry("subject").and_modify(|subject| *subject = as_opaque(subject));
            }
            claims["events"][&*said.event] = Value::Object(fields);
            claims["toe"] = (at.0 / 1_000).into();
            claims["sub_id"] = subject;
            if &*said.event != VERIFICATION {
                claims["txn"] = position.position.to_string().into();
            }
            "secevent+jwt"
        };
        sign::sign(&self.issuer, now, kind, &claims)
    }
}

#[cfg(test)]
mod tests {
    use jeton_core::stream::Stream;

    use super::*;

    const HOUR: u64 = 3_600_000;

    /// Builds an outbox that is acknowledged through position 5 and has these pending events.
    fn outbox(has_missed: bool, next: &[(EventPosition, u64)]) -> Outbox {
        let id = StreamId::new("rp").expect("a good id");
        let tenant = TenantId::new("acme").expect("a good id");
        let nothing = || "".into();
        let stream = Stream {
            owner: nothing(),
            audience: nothing(),
            delivery: Delivery::Poll,
            events: Vec::new(),
            description: nothing(),
            status: Status::Enabled,
            reason: nothing(),
            pairwise: false,
            opaque_subjects: false,
            redirected: false,
        };
        let item = |(position, hours): &(EventPosition, u64)| Item {
            position: *position,
            at: UnixMs(hours * HOUR),
            said: SecurityEvent::missed(&id, &tenant, &stream, UnixMs(0)),
        };
        let through = EventPosition::all_of(Position(5));
        Outbox {
            kept: KeptStream { stream: stream.clone(), version: 1 },
            client: None,
            issuer: Issuer { url: nothing(), endpoints: nothing(), keys: Vec::new() },
            acknowledged: Acknowledged { through, at: UnixMs(HOUR), ahead: Vec::new() },
            next: next.iter().map(item).collect(),
            next_max: next.len(),
            seen: (EventPosition::all_of(Position(9)), UnixMs(100 * HOUR)),
            read: 0,
            passed: 0,
            has_missed,
            tenant,
            id,
        }
    }

    fn event(position: u64, part: u64) -> EventPosition {
        EventPosition { position: Position(position), part }
    }

    #[test]
    fn progress_ends_before_the_first_event_that_was_not_received() {
        let next = [(event(6, 3), 2), (event(6, 8), 2), (event(8, 1), 3)];
        let outbox = outbox(false, &next);
        let place = |received: &[EventPosition]| {
            let place = outbox.progress_after(&received.iter().copied().collect());
            (place.through, place.at.0 / HOUR, place.ahead)
        };
        assert_eq!(place(&[]), (event(6, 2), 2, vec![]));
        assert_eq!(place(&[event(6, 3)]), (event(6, 7), 2, vec![]));
        assert_eq!(place(&[event(6, 3), event(8, 1)]), (event(6, 7), 2, vec![event(8, 1)]));
        let all = next.map(|(event, _)| event);
        assert_eq!(place(&all), (EventPosition::all_of(Position(9)), 100, vec![]));
        let jti = outbox.jti(event(6, 8));
        assert_eq!(outbox.named(&jti), Some(event(6, 8)));
        assert_eq!([outbox.named(&jti[1..]), outbox.named("6.8.rp"), outbox.named("")], [None; 3]);
    }

    #[test]
    fn a_refused_event_is_given_up_before_its_receiver_counts_as_away() {
        let mut outbox = outbox(false, &[(event(6, 3), 2)]);
        let is_last =
            |outbox: &Outbox, hours| outbox.gives_up(&outbox.next[0], UnixMs(hours * HOUR));
        assert!(!is_last(&outbox, 25), "it has accepted nothing: it may really be away");
        outbox.acknowledged.ahead.push(event(8, 1));
        assert!(!is_last(&outbox, 23) && is_last(&outbox, 25));
    }

    #[test]
    fn refused_events_leave_room_for_another_one() {
        let reach = ReadLimit { refused: 900, ..ReadLimit::items(16) };
        assert_eq!([1_024, 124, 1].map(|room| reach.most(room)), [916, 916, 901]);
        assert_eq!(reach.most(0), 1, "the first one has its last attempt");
        assert_eq!([1_024, 7, 0].map(|room| ReadLimit::items(16).most(room)), [16, 7, 1]);
    }

    #[test]
    fn a_place_is_renewed_unless_something_was_missed_in_a_pause() {
        let mut quiet = outbox(false, &[]);
        assert!(quiet.is_to_be_renewed());
        quiet.kept.stream.status = Status::Paused;
        assert!(!quiet.is_to_be_renewed(), "it was paused for four days");
        quiet.acknowledged.at = quiet.seen.1;
        assert!(!quiet.is_to_be_renewed(), "it is new");
        quiet.passed = PASSED_MAX + 1;
        assert!(quiet.is_to_be_renewed(), "much was read in vain");
        assert!(!outbox(false, &[(event(6, 3), 2)]).is_to_be_renewed());
    }

    #[test]
    fn a_receiver_is_not_notified_twice_in_a_row_that_it_has_missed_events() {
        let missed = EventPosition::all_of(Position(5)).next();
        let outbox = outbox(true, &[(missed, 100), (event(6, 3), 70)]);
        let said = &outbox.next[0].said;
        assert_eq!(
            (outbox.next[0].event(), &said.subject["tenant"]["id"]),
            ("session-revoked", &json!("acme"))
        );
        let place = outbox.progress_after(&HashSet::new());
        assert_eq!(
            (place.through, place.at),
            (outbox.acknowledged.through, outbox.acknowledged.at)
        );
        let place = outbox.progress_after(&HashSet::from([missed]));
        assert!(place.through >= missed && place.through < event(6, 3));
        assert!(feed::reaches_back_to(place.at, UnixMs(100 * HOUR + 1)));
        assert!(!feed::reaches_back_to(place.at, UnixMs(101 * HOUR)));
    }
}
