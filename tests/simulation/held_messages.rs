//! Holds messages back while their link is blocked, and delivers them afterwards.
//!
//! turmoil would deliver them at once, even one that was sent a moment ago. A node would then
//! measure an impossibly short round trip, and take a distant member for a near one. So held
//! messages still need the latency between their regions.

use std::collections::BTreeMap;
use std::time::Duration;

use turmoil::Sim;

use crate::node::{CALLERS_HOST, address};
use crate::regions::RegionRoundTrips;
use crate::world::now;

pub struct HeldMessages {
    regions: Option<RegionRoundTrips>,
    /// When the held messages of each reopened link arrive.
    arrivals: BTreeMap<(usize, usize), Duration>,
}

impl HeldMessages {
    pub fn new(regions: Option<RegionRoundTrips>) -> Self {
        Self { regions, arrivals: BTreeMap::new() }
    }

    /// Holds all messages between two hosts, including those in flight.
    pub fn hold(&mut self, sim: &Sim<'_>, a: usize, b: usize) {
        self.arrivals.remove(&link(a, b));
        sim.hold(address(a), address(b));
    }

    /// Reopens the link between two hosts, and sends its held messages on their way.
    pub fn release(&mut self, sim: &Sim<'_>, a: usize, b: usize) {
        let regions = self.regions.filter(|_| a != CALLERS_HOST && b != CALLERS_HOST);
        let latency = regions.map_or(Duration::ZERO, |regions| regions.round_trip(a, b) / 2);
        if latency.is_zero() {
            sim.release(address(a), address(b));
        } else {
            sim.repair(address(a), address(b));
            self.arrivals.insert(link(a, b), now() + latency);
        }
    }

    /// Delivers a link's released messages now. This must precede a one-way partition, which a
    /// later delivery would heal.
    pub fn flush(&mut self, sim: &Sim<'_>, a: usize, b: usize) {
        if self.arrivals.remove(&link(a, b)).is_some() {
            sim.release(address(a), address(b));
        }
    }

    /// Delivers the released messages that are due.
    pub fn step(&mut self, sim: &Sim<'_>) {
        for ((a, b), _) in self.arrivals.extract_if(.., |_, due| *due <= now()) {
            sim.release(address(a), address(b));
        }
    }
}

fn link(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}
