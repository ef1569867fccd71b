//! Limits the time and the resources that unidentified callers can use.
//!
//! Every incoming connection is *on probation* until its caller has identified itself. The server
//! that owns the port decides what counts as identification. A connection on probation is closed
//!
//! - after [`IDENTIFY_TIMEOUT`], whatever it sends, unless it is [idle](Probation::set_idle);
//! - when a newer connection needs its slot;
//! - when the connections on probation take too much memory together.
//!
//! A connection *passes* its probation when its caller identifies itself. A connection that times
//! out or is evicted may first be *asked to leave*, and can still pass until it is closed. In the
//! end, every connection is *released*, which removes it from the port's accounting.
//!
//! The oldest connection is evicted first. So even during a flood, a new caller can identify itself
//! until all older connections on probation have been evicted.
//!
//! This module knows no protocols. When a connection is asked to leave, the server that owns the
//! port starts a graceful shutdown. Once the connection is closed, the reads and writes of its
//! [`crate::IncomingConnection`] fail.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// The timeout for a caller to identify itself. It is long because connection pools open
/// connections before they have a request to send.
pub const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(45);
/// Time for in-flight requests to finish after [`IDENTIFY_TIMEOUT`] has expired.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The memory that each unidentified connection may use without counting towards the port's memory
/// limit. It is enough for a typical request.
const EXEMPT_BYTES: usize = 4 * 1024;
/// An evicted connection loses its grace period once it has sent more than this.
const EVICTED_BYTES_MAX: usize = 16 * EXEMPT_BYTES;
/// How long after it was accepted an evicted connection may stay open, if it has sent data. This
/// gives it time to finish its first request.
const REQUEST_GRACE: Duration = Duration::from_millis(100);
/// How long after it was accepted an evicted TLS connection may stay open. This gives it time to
/// finish its handshake, which takes several round trips.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(2);
/// A short delay while a connection is being closed. It lets the server read data that has already
/// arrived, or send its closing message.
const IO_DELAY: Duration = Duration::from_millis(2);

/// Tracks the open connections of a port, and evicts those of unidentified callers when a limit is
/// exceeded.
pub struct OpenConnections {
    capacity: usize,
    bytes_max: usize,
    /// A permit for each socket that may be open, including those that are being closed.
    socket_permits: Arc<Semaphore>,
    /// An evicted connection needs one of these permits to stay open for [`HANDSHAKE_GRACE`]. The
    /// permits are limited, so that slow handshakes can't occupy all sockets.
    handshake_permits: Semaphore,
    counts: Mutex<ConnectionCounts>,
}

/// The accounting of a port's connections. Evicted connections are no longer counted.
#[derive(Default)]
struct ConnectionCounts {
    /// The number of connections ever accepted, which is also the newest connection's number.
    accepted_count: u64,
    /// The number of open connections whose callers have identified themselves.
    identified_count: usize,
    /// The connections whose callers have not identified themselves yet, by connection number, and
    /// so oldest first.
    unidentified_connections: BTreeMap<u64, UnidentifiedConnection>,
    /// The number of unidentified connections from each IP address.
    counts_by_address: BTreeMap<Option<IpAddr>, usize>,
    /// The total memory used by connections whose callers have not identified themselves. The first
    /// [`EXEMPT_BYTES`] of each connection are not counted.
    bytes: usize,
}

struct UnidentifiedConnection {
    probation: Arc<Probation>,
    address: Option<IpAddr>,
    bytes: usize,
}

/// The stages of a connection whose caller must identify itself. A connection may skip stages, but
/// never returns to an earlier one. Comparisons rely on the order of declaration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The caller has not identified itself yet.
    Waiting,
    /// The connection should shut down gracefully, but its caller may still identify itself.
    Leaving,
    /// The caller has identified itself in time.
    Passed,
    /// The connection must be dropped.
    Closed,
    /// The connection no longer counts towards the port's limits.
    Released,
}

/// Tracks one connection's probation: the period until its caller has identified itself, during
/// which the connection can time out or be evicted.
pub struct Probation {
    open_connections: Arc<OpenConnections>,
    connection_number: u64,
    opened_at: Instant,
    stage: watch::Sender<Stage>,
    /// Whether the caller has ever identified itself ([`Stage::Passed`]). Unlike `stage`, this flag
    /// can be read without a lock.
    has_passed: AtomicBool,
    eviction_signal: Notify,
    /// Whether the connection was evicted because of its memory use. It then gets no extra time to
    /// finish its handshake or first request.
    is_too_large: AtomicBool,
    has_tls: AtomicBool,
    is_idle: AtomicBool,
    received_bytes: AtomicUsize,
    socket_permit: Mutex<Option<OwnedSemaphorePermit>>,
}

impl UnidentifiedConnection {
    fn counted_bytes(&self) -> usize {
        self.bytes.saturating_sub(EXEMPT_BYTES)
    }
}

impl ConnectionCounts {
    fn open_count(&self) -> usize {
        self.identified_count + self.unidentified_connections.len()
    }

    fn insert(&mut self, connection: UnidentifiedConnection) {
        *self.counts_by_address.entry(connection.address).or_default() += 1;
        self.bytes += connection.counted_bytes();
        self.unidentified_connections.insert(connection.probation.connection_number, connection);
    }

    fn remove(&mut self, number: u64) -> Option<UnidentifiedConnection> {
        let connection = self.unidentified_connections.remove(&number)?;
        self.bytes -= connection.counted_bytes();
        // Decrement the address's count, or remove the count if this was its last connection.
        if let Some(count) = self.counts_by_address.get_mut(&connection.address)
            && *count > 1
        {
            *count -= 1;
        } else {
            self.counts_by_address.remove(&connection.address);
        }
        Some(connection)
    }

    /// Evicts the oldest unidentified connection among those that were accepted before connection
    /// `number`. If one IP address has more than half of all unidentified connections, only a
    /// connection from that address is evicted.
    fn evict_before(&mut self, number: u64) {
        let dominant_address = self
            .counts_by_address
            .iter()
            .find(|(_, count)| **count > self.unidentified_connections.len() / 2);
        let is_candidate = |connection: &UnidentifiedConnection| {
            dominant_address.is_none_or(|(address, _)| *address == connection.address)
        };

        let oldest_connection = self
            .unidentified_connections
            .range(..number)
            .find(|(_, connection)| is_candidate(connection));
        let Some((&oldest_number, _)) = oldest_connection else { return };
        if let Some(oldest) = self.remove(oldest_number) {
            oldest.probation.eviction_signal.notify_one();
        }
    }
}

impl OpenConnections {
    /// Creates the connection tracker for a port. It allows `capacity` open connections, plus
    /// `closing` sockets that are being closed. The connections of unidentified callers may use
    /// `bytes_max` of memory in total.
    #[must_use]
    pub fn new(capacity: usize, closing: usize, bytes_max: usize) -> Arc<Self> {
        let socket_permits = Semaphore::new(capacity + closing);
        let handshake_permits = Semaphore::new(closing / 2);
        let counts = Mutex::default();
        Arc::new(Self {
            capacity,
            bytes_max,
            socket_permits: Arc::new(socket_permits),
            handshake_permits,
            counts,
        })
    }

    /// Waits for a permit to open another socket. The socket counts until the permit is dropped.
    pub async fn acquire_socket(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.socket_permits).acquire_owned().await.ok()
    }

    /// Returns the total number of connections that the port has accepted.
    #[must_use]
    pub fn accepted(&self) -> u64 {
        self.counts.lock().accepted_count
    }

    /// Returns the number of open connections, excluding evicted connections that are still
    /// closing.
    #[must_use]
    pub fn open_count(&self) -> usize {
        self.counts.lock().open_count()
    }

    /// Evicts the oldest connection whose caller has not identified itself. Call this when the
    /// process has run out of file descriptors.
    pub fn evict_oldest(&self) {
        self.counts.lock().evict_before(u64::MAX);
    }

    /// Registers a new connection, whose caller must now identify itself in time. If the port is
    /// then over its capacity, evicts an unidentified connection. Call [`Probation::release`] when
    /// the connection is dropped.
    #[must_use]
    pub fn admit(
        self: &Arc<Self>,
        address: Option<IpAddr>,
        socket: Option<OwnedSemaphorePermit>,
    ) -> Arc<Probation> {
        let mut counts = self.counts.lock();
        counts.accepted_count += 1;
        let probation = Arc::new(Probation {
            open_connections: Arc::clone(self),
            connection_number: counts.accepted_count,
            opened_at: Instant::now(),
            stage: watch::Sender::new(Stage::Waiting),
            has_passed: AtomicBool::new(false),
            eviction_signal: Notify::new(),
            is_too_large: AtomicBool::new(false),
            has_tls: AtomicBool::new(false),
            is_idle: AtomicBool::new(false),
            received_bytes: AtomicUsize::new(0),
            socket_permit: Mutex::new(socket),
        });

        counts.insert(UnidentifiedConnection {
            probation: Arc::clone(&probation),
            address,
            bytes: 0,
        });
        if counts.open_count() > self.capacity {
            counts.evict_before(u64::MAX);
        }
        drop(counts);

        tokio::spawn(Arc::clone(&probation).supervise());
        probation
    }
}

impl Probation {
    /// Returns whether the caller has identified itself in time.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        self.has_passed.load(Ordering::Acquire)
    }

    /// Records that the caller has identified itself, unless the connection is already closed. If
    /// more than `open_max` connections are open, evicts an older connection whose caller is still
    /// unidentified.
    pub fn pass(&self, open_max: usize) {
        let mut counts = self.open_connections.counts.lock();
        if self.advance(Stage::Passed) {
            self.has_passed.store(true, Ordering::Release);
            counts.remove(self.connection_number);
            counts.identified_count += 1;
            if counts.open_count() > open_max {
                counts.evict_before(self.connection_number);
            }
        }
    }

    /// Removes the connection from the port's accounting, and frees its socket permit. Call this
    /// when the connection is dropped, or when the limits no longer apply to it.
    pub fn release(&self) {
        if *self.stage.borrow() == Stage::Released {
            return;
        }

        let mut counts = self.open_connections.counts.lock();
        if self.stage.send_replace(Stage::Released) == Stage::Passed {
            counts.identified_count -= 1;
        }
        counts.remove(self.connection_number);
        self.socket_permit.lock().take();
    }

    /// Sets whether the connection is idle. An idle connection is exempt from [`IDENTIFY_TIMEOUT`],
    /// but can still be evicted.
    pub fn set_idle(&self, is_idle: bool) {
        self.is_idle.store(is_idle, Ordering::Relaxed);
    }

    /// Replaces the caller's address with the address that a proxy has reported.
    pub fn set_address(&self, address: IpAddr) {
        self.update_connection(|connection| connection.address = Some(address));
    }

    /// Counts `bytes` of this connection's memory towards the limit that all unidentified
    /// connections share. If the limit is exceeded, connections are evicted.
    pub fn charge_memory(&self, bytes: usize) {
        self.update_connection(|connection| connection.bytes += bytes);
    }

    /// Stops counting memory that [`Probation::charge_memory`] has counted.
    pub fn release_memory(&self, bytes: usize) {
        self.update_connection(|connection| {
            connection.bytes = connection.bytes.saturating_sub(bytes)
        });
    }

    /// Returns the number of bytes that the caller has sent while it was unidentified.
    #[must_use]
    pub fn received(&self) -> usize {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Returns the time since the connection was accepted.
    #[must_use]
    pub fn age(&self) -> Duration {
        self.opened_at.elapsed()
    }

    /// Waits until the connection should shut down gracefully, or until it has been closed or
    /// released.
    pub async fn shutdown_requested(&self) {
        self.wait_for_stage(|stage| !matches!(stage, Stage::Waiting | Stage::Passed)).await;
    }

    /// Waits until the connection must be dropped, or until it has been released.
    pub async fn closed(&self) {
        self.wait_for_stage(|stage| stage >= Stage::Closed).await;
    }

    /// Waits until the connection is identified, closed or released. Returns `true` if the
    /// connection must be dropped.
    pub(crate) async fn wait_for_rejection(&self) -> bool {
        self.wait_for_stage(|stage| stage >= Stage::Passed).await == Stage::Closed
    }

    /// Records that the caller has sent `bytes` more bytes. They count towards the memory limit,
    /// because the server may have to buffer them until the request is complete.
    pub(crate) fn record_received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.charge_memory(bytes);
    }

    pub(crate) fn begin_tls(&self) {
        self.has_tls.store(true, Ordering::Relaxed);
    }

    async fn wait_for_stage(&self, is_reached: impl Fn(Stage) -> bool) -> Stage {
        let mut stages = self.stage.subscribe();
        // `wait_for` fails only if the sender was dropped, which can't happen while `self` exists.
        stages.wait_for(|stage| is_reached(*stage)).await.map_or(Stage::Released, |stage| *stage)
    }

    /// Moves the connection to the stage `to`, and returns whether the stage changed. Does nothing
    /// if the connection has already reached `to`, or if it is already identified, closed or
    /// released.
    fn advance(&self, to: Stage) -> bool {
        self.stage.send_if_modified(|stage| {
            // Stages compare in the order of their declaration.
            let advances = matches!(*stage, Stage::Waiting | Stage::Leaving) && *stage < to;
            if advances {
                *stage = to;
            }
            advances
        })
    }

    /// Applies `change` to the port's record of this connection. Then, while unidentified
    /// connections exceed their shared memory limit, evicts the oldest one that uses more than
    /// [`EXEMPT_BYTES`].
    fn update_connection(&self, change: impl FnOnce(&mut UnidentifiedConnection)) {
        let mut counts = self.open_connections.counts.lock();
        let Some(mut connection) = counts.remove(self.connection_number) else { return };
        change(&mut connection);
        counts.insert(connection);

        while counts.bytes > self.open_connections.bytes_max {
            let oldest_connection = counts
                .unidentified_connections
                .iter()
                .find(|(_, connection)| connection.counted_bytes() > 0);
            let Some((&oldest_number, _)) = oldest_connection else { return };
            let Some(UnidentifiedConnection { probation, .. }) = counts.remove(oldest_number)
            else {
                return;
            };
            probation.is_too_large.store(true, Ordering::Relaxed);
            probation.eviction_signal.notify_one();
        }
    }

    /// Closes the connection when it times out or is evicted, unless its caller identifies itself
    /// first.
    async fn supervise(self: Arc<Self>) {
        tokio::select! {
            biased;
            // Stop supervising: the caller has identified itself, or the connection no longer
            // counts towards the port's limits.
            _ = self.wait_for_rejection() => return,
            () = self.wait_for_timeout() => {}
            () = self.wait_for_eviction() => {}
        }
        self.advance(Stage::Closed);
    }

    /// Waits until the caller has run out of time, asks it to leave, and lets its requests finish.
    async fn wait_for_timeout(&self) {
        sleep_until(self.opened_at + IDENTIFY_TIMEOUT).await;
        while self.is_idle.load(Ordering::Relaxed) {
            sleep(IDENTIFY_TIMEOUT).await;
        }
        self.advance(Stage::Leaving);
        sleep(DRAIN_TIMEOUT).await;
    }

    /// Waits until the connection has been evicted, and its grace period is over.
    async fn wait_for_eviction(&self) {
        self.eviction_signal.notified().await;
        sleep(IO_DELAY).await;

        let has_tls = self.has_tls.load(Ordering::Relaxed);
        // Only a connection that has sent data gets extra time before it is closed. Connections
        // that have sent nothing are closed at once, so that a flood of them can't delay other
        // callers.
        if !has_tls && self.received() == 0 {
            return;
        }

        let permits = &self.open_connections.handshake_permits;
        let handshake_permit = if has_tls { permits.try_acquire().ok() } else { None };
        let grace = if handshake_permit.is_some() { HANDSHAKE_GRACE } else { REQUEST_GRACE };
        let deadline = self.opened_at + grace;

        // An evicted connection no longer counts towards the port's memory limit. So check its
        // memory here, and close it before the deadline if it uses too much.
        while Instant::now() < deadline && self.uses_little_memory() {
            sleep_until(deadline.min(Instant::now() + REQUEST_GRACE)).await;
        }

        self.advance(Stage::Leaving);
        sleep(IO_DELAY).await;
    }

    fn uses_little_memory(&self) -> bool {
        !self.is_too_large.load(Ordering::Relaxed) && self.received() <= EVICTED_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect_from(port: &Arc<OpenConnections>, host: u8) -> Arc<Probation> {
        port.admit(Some([10, 0, 0, host].into()), None)
    }

    /// Returns whether each connection is closed, once all evictions have taken effect.
    async fn which_are_closed(connections: &[&Arc<Probation>]) -> Vec<bool> {
        sleep(2 * HANDSHAKE_GRACE).await;
        connections.iter().map(|probation| *probation.stage.borrow() == Stage::Closed).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn unidentified_caller_times_out_even_if_it_sends_data() {
        let open_connections = OpenConnections::new(9, 9, 1 << 20);
        let start = Instant::now();
        let anonymous_connection = connect_from(&open_connections, 1);
        let identified_connection = connect_from(&open_connections, 1);

        sleep(IDENTIFY_TIMEOUT - IO_DELAY).await;
        anonymous_connection.record_received(1);
        identified_connection.pass(9);

        anonymous_connection.shutdown_requested().await;
        assert_eq!(start.elapsed(), IDENTIFY_TIMEOUT);
        assert!(anonymous_connection.wait_for_rejection().await);
        assert_eq!(start.elapsed(), IDENTIFY_TIMEOUT + DRAIN_TIMEOUT);

        // Identification comes too late once the connection is closed.
        anonymous_connection.pass(9);
        assert!(
            !anonymous_connection.has_passed() && !identified_connection.wait_for_rejection().await
        );

        anonymous_connection.release();
        identified_connection.release();
        assert_eq!(open_connections.open_count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn full_port_evicts_connections_of_a_flooding_address_first() {
        let open_connections = OpenConnections::new(4, 9, 1 << 20);
        let identified_connection = connect_from(&open_connections, 1);
        identified_connection.pass(4);

        // The fifth connection exceeds the capacity, which evicts the oldest unidentified one.
        let [a, b, c, d] = [2, 3, 4, 5].map(|host| connect_from(&open_connections, host));
        assert_eq!(which_are_closed(&[&identified_connection, &a, &b]).await, [false, true, false]);

        // A flood from host 4 evicts only connections of that host, so `b` survives.
        d.set_address([10, 0, 0, 4].into());
        let flood: Vec<_> = (0..100).map(|_| connect_from(&open_connections, 4)).collect();
        assert_eq!(
            which_are_closed(&[&b, &c, &flood[97], &flood[99]]).await,
            [false, true, true, false]
        );

        // A caller identifies itself with a limit of 3 open connections, so one connection is
        // evicted. No address has a majority any more, so the oldest unidentified connection, `b`,
        // is chosen.
        flood[99].pass(3);
        assert_eq!(
            which_are_closed(&[&identified_connection, &b, &flood[98]]).await,
            [false, true, false]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn evicted_connection_gets_time_to_finish_a_request_or_handshake_that_it_has_begun() {
        // The port allows one open connection, so all but the newest are evicted. Only one evicted
        // connection at a time gets extra time for its TLS handshake.
        let open_connections = OpenConnections::new(1, 2, 1 << 20);
        let [silent, plain, tls, more_tls, _newest] =
            [1; 5].map(|host| connect_from(&open_connections, host));
        plain.record_received(1);
        tls.begin_tls();
        more_tls.begin_tls();

        sleep(REQUEST_GRACE / 2).await;
        silent.pass(9);
        plain.pass(9);
        assert!(!silent.has_passed() && plain.has_passed());

        sleep(HANDSHAKE_GRACE / 2).await;
        tls.pass(9);
        more_tls.pass(9);
        assert!(tls.has_passed() != more_tls.has_passed(), "only one handshake gets more time");
    }

    #[tokio::test(start_paused = true)]
    async fn memory_limit_evicts_the_oldest_large_unidentified_connection() {
        let open_connections = OpenConnections::new(9, 9, 1_000);
        let [small, identified, old, new] =
            [1; 4].map(|host| connect_from(&open_connections, host));
        small.record_received(EXEMPT_BYTES);
        identified.record_received(EXEMPT_BYTES + 1_000);
        identified.pass(9);

        // Together, `old` and `new` reach the limit exactly. One more byte evicts `old`.
        old.charge_memory(EXEMPT_BYTES + 1_000);
        old.release_memory(400);
        new.record_received(EXEMPT_BYTES + 400);
        assert_eq!(which_are_closed(&[&old]).await, [false]);

        new.record_received(1);
        assert_eq!(
            which_are_closed(&[&small, &identified, &old, &new]).await,
            [false, false, true, false]
        );
    }
}
