//! The network latencies between nodes, for simulations in which the cluster spans several regions.

use std::time::Duration;

use turmoil::Sim;

use crate::node::{CALLERS_HOST, address};
use crate::world::pick;

/// Round trips in milliseconds between the regions 0–1, 0–2 and 1–2. Region 0 is the centre.
const ROUND_TRIP_PRESETS: [[u64; 3]; 3] = [[65, 80, 140], [50, 110, 150], [90, 100, 170]];
/// The region of each node, starting with node 1. Five voters are spread as 2 + 2 + 1. Node 1, the
/// first leader, is not in the central region, so the leadership has to move.
const NODE_REGIONS: [usize; 6] = [1, 0, 2, 0, 1, 2];
/// The maximum random latency that is added to each message.
const JITTER: Duration = Duration::from_millis(2);

/// The round-trip times between three regions, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct RegionRoundTrips([u64; 3]);

impl RegionRoundTrips {
    pub fn random() -> Self {
        Self(pick(&ROUND_TRIP_PRESETS))
    }

    pub fn is_at_centre(node: usize) -> bool {
        NODE_REGIONS[node - 1] == 0
    }

    /// Returns the round-trip time between two nodes.
    pub fn round_trip(self, a: usize, b: usize) -> Duration {
        let a = NODE_REGIONS[a - 1];
        let b = NODE_REGIONS[b - 1];
        // `a + b - 1` maps the region pairs 0–1, 0–2 and 1–2 to the indexes 0, 1 and 2.
        Duration::from_millis(if a == b { 0 } else { self.0[a + b - 1] })
    }

    /// Returns the round-trip time from the centre to the nearest other region.
    pub fn shortest_round_trip(self) -> Duration {
        Duration::from_millis(self.0[0])
    }

    /// Sets the latency of every simulated network link. A link between the callers' host and a
    /// node gets no fixed latency, only a small random delay.
    pub fn set_latencies(self, sim: &Sim<'_>, nodes: usize) {
        let set_round_trip = |a, b, round_trip: Duration| {
            sim.set_link_latency(address(a), address(b), round_trip / 2);
            sim.set_link_max_message_latency(address(a), address(b), round_trip / 2 + JITTER);
        };
        for a in 1..=nodes {
            set_round_trip(a, CALLERS_HOST, Duration::ZERO);
            (1..a).for_each(|b| set_round_trip(a, b, self.round_trip(a, b)));
        }
    }
}
