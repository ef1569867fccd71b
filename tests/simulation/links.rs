//! Links that are slow, lose packets at random, lose all large packets, or block the peer port.
//!
//! TCP hides a lost packet behind a retransmission, so each of these faults only delays the rest
//! of a connection. The sender's buffer has no limit, as if a proxy were on the way.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::node::address;
use crate::world::{chance, now};

/// The payload of a full packet.
pub const PACKET_BYTES: usize = 1_460;
/// The time after which TCP resends a lost packet. It doubles if the packet is lost again.
pub const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(300);
/// A slow link delivers the packets of this period at once, so that ticks don't lower its rate.
const BURST_PERIOD: Duration = Duration::from_millis(20);

thread_local! {
    static FAULTY_LINKS: RefCell<BTreeMap<Route, Link>> = RefCell::default();
}

/// One direction between two hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub from: IpAddr,
    pub to: IpAddr,
}

/// The faults of a route, which all its connections share.
#[derive(Debug, Default)]
pub struct Link {
    pub bytes_per_s: Option<u32>,
    pub packet_bytes_max: Option<usize>,
    pub loss_percent: u32,
    /// A firewall drops the packets to this port.
    pub blocked_port: Option<u16>,
    /// The time at which a slow link will have sent all packets that it has accepted.
    busy_until: Duration,
}

/// Changes the faults of the link from one node to another.
pub fn impair(from: usize, to: usize, change: impl FnOnce(&mut Link)) {
    let route = Route { from: address(from), to: address(to) };
    FAULTY_LINKS.with_borrow_mut(|links| change(links.entry(route).or_default()));
}

pub fn repair_all() {
    FAULTY_LINKS.with_borrow_mut(BTreeMap::clear);
}

impl Route {
    pub fn is_faulty(self) -> bool {
        FAULTY_LINKS.with_borrow(|links| links.contains_key(&self))
    }

    /// Sends a packet to `port`. Returns its additional delay, or `None` if it can't pass.
    pub fn send(self, port: u16, bytes: usize) -> Option<Duration> {
        FAULTY_LINKS.with_borrow_mut(|links| match links.get_mut(&self) {
            Some(link) if link.blocked_port == Some(port) => None,
            Some(link) => link.send(bytes),
            None => Some(Duration::ZERO),
        })
    }
}

impl Link {
    fn send(&mut self, bytes: usize) -> Option<Duration> {
        if self.packet_bytes_max.is_some_and(|max| bytes > max) {
            return None;
        }

        let mut delay = Duration::ZERO;
        while chance(self.loss_percent) {
            delay = delay * 2 + RETRANSMISSION_TIMEOUT;
        }
        if let Some(rate) = self.bytes_per_s {
            self.busy_until = self.busy_until.max(now()) + Duration::from_secs(bytes as u64) / rate;
            delay += self.busy_until.saturating_sub(now() + BURST_PERIOD);
        }
        Some(delay)
    }
}
