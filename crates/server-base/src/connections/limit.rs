//! Limits how many connections clients may use at once.
//!
//! Every connection is accepted, and is on [`Probation`] at first. When its caller authenticates,
//! the connection takes one of `connections_max` permits, and holds it until it closes.
//! Unauthenticated connections take no permit: they use spare capacity, and are closed when a
//! caller or a newer connection needs it. Without access control, any complete request identifies
//! its caller.
//!
//! While all permits are taken, other connections serve only the requests of operators,
//! orchestrators and load balancers. Otherwise a node full of healthy, idle clients would look
//! unreachable, and be restarted. Any other call waits for a permit, and is refused on timeout.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jeton_tls::{Handshake, OpenConnections, Probation};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};
use tonic::codegen::http::Extensions;

use crate::resources::accounts::{Account, Holding};
use crate::resources::unread_responses::Unread;

/// Path prefixes that are exempt from the limit: probes, metrics, and the status and repair of the
/// cluster.
const ALWAYS_ANSWERED: [&str; 6] = [
    "/livez",
    "/readyz",
    "/metrics",
    "/grpc.health.v1.Health/",
    "/jeton.admin.v1.ClusterService/",
    "/admin/v1/ClusterService/",
];

/// The limit of a client port.
pub struct ConnectionLimit {
    connections_max: usize,
    free: Arc<Semaphore>,
    /// All connections, with or without a permit.
    pub(crate) open: Arc<OpenConnections>,
    /// The limit for unread responses on all connections together, in bytes.
    unread_bytes_max: usize,
    /// The total resource usage of all callers.
    pub node: Arc<Account>,
}

/// The sizes of a [`ConnectionLimit`].
pub struct ConnectionSizes {
    pub connections_max: usize,
    /// Extra connections allowed beyond `connections_max`. The same number may be closing. After
    /// that, a new connection is accepted only when another has closed.
    pub excess_max: usize,
    /// The limit for requests on all connections on probation together, in bytes.
    pub unidentified_bytes_max: usize,
    /// The limit for unread responses on all connections together, in bytes.
    pub unread_bytes_max: usize,
}

/// Where a connection comes from, and its caller's certificate.
#[derive(Default)]
pub struct Remote {
    pub(crate) shown: Arc<Handshake>,
    /// The caller's address.
    pub from: Option<SocketAddr>,
    /// Whether the TCP peer is on this machine, even if that peer is a proxy.
    pub(crate) is_near: bool,
    /// Whether the peer is a trusted proxy.
    pub is_proxys: bool,
    /// The address or network that identifies the caller if access control is off.
    pub(crate) address: Arc<str>,
    /// Counts this connection against the limit of each identity that uses it.
    pub(crate) users: Users,
    /// `None` for the node's own calls.
    place: Option<Arc<Place>>,
}

impl Remote {
    /// Describes a connection whose peer address is `from`.
    pub(crate) fn new(shown: Arc<Handshake>, from: Option<SocketAddr>) -> Self {
        let is_near = from.is_some_and(|from| from.ip().to_canonical().is_loopback());
        Self { shown, is_near, ..Self::default() }.coming_from(from)
    }

    /// Returns a copy with a different caller address.
    pub(crate) fn coming_from(&self, from: Option<SocketAddr>) -> Self {
        let address = from.map(|from| network(from.ip()).to_string());
        Self {
            shown: Arc::clone(&self.shown),
            from,
            is_near: self.is_near,
            is_proxys: self.is_proxys,
            address: address.unwrap_or_default().into(),
            users: Arc::clone(&self.users),
            place: self.place.clone(),
        }
    }

    /// Returns a copy for one request that a proxy forwards for `caller`. Many callers share the
    /// proxy's connections, so a connection counts against each only during its call.
    pub fn forwarded_for(&self, caller: IpAddr) -> Self {
        Self { users: Users::default(), ..self.coming_from(Some((caller, 0).into())) }
    }

    /// Records that the caller has identified itself, and takes a permit if one is free.
    pub fn identify(&self) {
        if let Some(place) = self.place.as_ref().filter(|place| !place.probation.has_passed()) {
            place.is_wanted.store(true, Ordering::Relaxed);
            place.take(Arc::clone(&place.free).try_acquire_owned().ok());
        }
    }
}

/// Guards that count a connection against the connection limits of identities.
pub(crate) type Users = Arc<Mutex<Vec<Holding>>>;

/// Returns the key by which callers are counted: the IPv4 address, or the IPv6 /64 network.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (!0 << 64)).into(),
        address => address,
    }
}

/// A connection's state under the limit, attached to each of its requests.
pub struct ConnectionSlot {
    place: Arc<Place>,
    /// The responses that the caller has not read yet.
    pub unread: Arc<Unread>,
    pub remote: Arc<Remote>,
}

/// A connection's claim to one of the `connections_max` permits.
struct Place {
    connections_max: usize,
    free: Arc<Semaphore>,
    probation: Arc<Probation>,
    /// Whether the caller has identified itself.
    is_wanted: AtomicBool,
    permit: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Place {
    /// Keeps a permit, unless the connection has one or is closed.
    fn take(&self, permit: Option<OwnedSemaphorePermit>) {
        let mut own = self.permit.lock();
        if permit.is_some() && !self.probation.has_passed() {
            self.probation.pass(self.connections_max);
            *own = permit.filter(|_| self.probation.has_passed());
        }
    }
}

impl ConnectionLimit {
    pub fn new(sizes: &ConnectionSizes) -> Self {
        let ConnectionSizes { connections_max, excess_max, unread_bytes_max, .. } = *sizes;
        let room = connections_max + excess_max;
        let open = OpenConnections::new(room, excess_max, sizes.unidentified_bytes_max);
        let free = Arc::new(Semaphore::new(connections_max));
        Self { connections_max, free, open, unread_bytes_max, node: Arc::default() }
    }

    /// Number of connections that were ever accepted.
    pub(crate) fn accepted(&self) -> u64 {
        self.open.accepted()
    }

    /// How many connections are beyond the limit.
    pub(crate) fn excess(&self) -> usize {
        self.open.open().saturating_sub(self.connections_max)
    }

    /// Returns the limit if it is exceeded.
    pub(crate) fn exceeded(&self) -> Option<usize> {
        (self.excess() > 0).then_some(self.connections_max)
    }

    /// Creates the slot for a new connection.
    pub(crate) fn admit(&self, remote: Remote, probation: Arc<Probation>) -> Arc<ConnectionSlot> {
        let place = Arc::new(Place {
            connections_max: self.connections_max,
            free: Arc::clone(&self.free),
            probation,
            is_wanted: AtomicBool::new(false),
            permit: Mutex::default(),
        });
        Arc::new(ConnectionSlot {
            remote: Arc::new(Remote { place: Some(Arc::clone(&place)), ..remote }),
            unread: Unread::new(Account::of_caller(&self.node), self.unread_bytes_max),
            place,
        })
    }
}

/// Returns the unread responses of a request's connection. Internal requests have no limit.
pub fn unread(request: &Extensions) -> Arc<Unread> {
    let slot = request.get::<Arc<ConnectionSlot>>();
    slot.map_or_else(Unread::unbounded, |slot| Arc::clone(&slot.unread))
}

impl ConnectionSlot {
    pub fn probation(&self) -> &Arc<Probation> {
        &self.place.probation
    }

    /// Whether this connection has a permit, or would get one if its caller identified itself now.
    pub fn is_within_limit(&self) -> bool {
        if self.place.is_wanted.load(Ordering::Relaxed) {
            self.remote.identify();
            return self.probation().has_passed();
        }
        self.place.free.available_permits() > 0
    }

    /// Whether a request for this path may be served now.
    pub fn allows(&self, path: &str) -> bool {
        self.is_within_limit() || ALWAYS_ANSWERED.iter().any(|begin| path.starts_with(begin))
    }

    /// Waits until a permit is free, and takes it if the caller has identified itself. Returns
    /// `false` if no other connection closed in time.
    pub async fn wait(&self, until: Instant) -> bool {
        let permit = timeout_at(until, Arc::clone(&self.place.free).acquire_owned()).await;
        let permit = permit.ok().and_then(Result::ok);
        if !self.place.is_wanted.load(Ordering::Relaxed) {
            return permit.is_some();
        }
        // Another request of this connection may have waited, too: one permit is enough.
        self.place.take(permit);
        self.probation().has_passed()
    }

    /// Frees the permits of a closed connection, even if something still refers to it. Its
    /// probation must have been released, or a late request could take a permit again.
    pub(crate) fn release(&self) {
        self.place.permit.lock().take();
        self.remote.users.lock().clear();
    }
}

#[cfg(test)]
impl ConnectionLimit {
    /// Creates a limit with this many permits.
    pub(crate) fn of(connections_max: usize) -> Self {
        let unidentified_bytes_max = usize::MAX;
        let unread_bytes_max = usize::MAX;
        let excess_max = 64;
        Self::new(&ConnectionSizes {
            connections_max,
            excess_max,
            unidentified_bytes_max,
            unread_bytes_max,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::poll;

    use super::*;

    const CALL: &str = "/v1/TokenService/Validate";

    fn later() -> Instant {
        Instant::now() + Duration::from_secs(1)
    }

    fn stranger(limit: &ConnectionLimit) -> Arc<ConnectionSlot> {
        limit.admit(Remote::default(), limit.open.admit(None, None))
    }

    fn caller(limit: &ConnectionLimit) -> Arc<ConnectionSlot> {
        let slot = stranger(limit);
        slot.remote.identify();
        slot
    }

    fn close(slot: &ConnectionSlot) {
        slot.probation().release();
        slot.release();
    }

    #[tokio::test(start_paused = true)]
    async fn beyond_the_limit_probes_are_answered_and_the_rest_waits_for_another_to_close() {
        let limit = ConnectionLimit::of(1);
        let first = caller(&limit);
        let second = caller(&limit);
        assert!(first.allows(CALL));
        for path in ALWAYS_ANSWERED {
            assert!(second.allows(path), "{path}");
        }
        assert!(!second.allows(CALL) && !stranger(&limit).allows(CALL));
        assert_eq!(limit.exceeded(), Some(1));
        assert!(!second.wait(later()).await, "nobody waits longer than its time");
        let mut waits = std::pin::pin!(second.wait(later()));
        assert!(poll!(&mut waits).is_pending());
        close(&first);
        assert!(waits.await);
        assert!(second.allows(CALL));
        close(&second);
        assert!(caller(&limit).is_within_limit(), "what is closed makes room");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stranger_keeps_no_place_from_a_caller() {
        let limit = ConnectionLimit::of(1);
        let first = stranger(&limit);
        let gone = stranger(&limit);
        let begun = Instant::now();
        assert!(first.allows(CALL) && first.wait(later()).await);
        close(&gone);
        gone.remote.identify();
        assert!(caller(&limit).allows(CALL));
        first.probation().closed().await;
        assert!(begun.elapsed() < Duration::from_secs(1) && limit.exceeded().is_none());
    }
}
