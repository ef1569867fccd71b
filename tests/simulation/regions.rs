//! The network latencies between nodes in multi-region seeds.

use std::time::Duration;

use rand::seq::IndexedRandom as _;
use turmoil::Sim;

use crate::node::{CALLERS, address};
use crate::world::choose;

/// Round trips in milliseconds between the regions 0–1, 0–2 and 1–2. Region 0 is the centre.
const TRIANGLES: [[u64; 3]; 3] = [[65, 80, 140], [50, 110, 150], [90, 100, 170]];
/// The region of each node. Five voters are 2 + 2 + 1, and the first leader is not at the centre.
const REGIONS: [usize; 6] = [1, 0, 2, 0, 1, 2];
/// The maximum random latency that is added to each message.
const JITTER: Duration = Duration::from_millis(2);

/// The round-trip times between three regions, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct Regions([u64; 3]);

impl Regions {
    pub fn chosen() -> Self {
        Self(choose(|rng| *TRIANGLES.choose(rng).unwrap_or(&TRIANGLES[0])))
    }

    pub fn is_at_centre(node: usize) -> bool {
        REGIONS[node - 1] == 0
    }

    /// Returns the round-trip time between two nodes.
    pub fn between(self, a: usize, b: usize) -> Duration {
        let a = REGIONS[a - 1];
        let b = REGIONS[b - 1];
        Duration::from_millis(if a == b { 0 } else { self.0[a + b - 1] })
    }

    /// Returns the round-trip time from the centre to the nearest other region.
    pub fn shortest(self) -> Duration {
        Duration::from_millis(self.0[0])
    }

    /// Sets the delays of all links. Callers are near to every node.
    pub fn lay(self, sim: &Sim<'_>, nodes: usize) {
        let set = |a, b, round_trip: Duration| {
            sim.set_link_latency(address(a), address(b), round_trip / 2);
            sim.set_link_max_message_latency(address(a), address(b), round_trip / 2 + JITTER);
        };
        for a in 1..=nodes {
            set(a, CALLERS, Duration::ZERO);
            (1..a).for_each(|b| set(a, b, self.between(a, b)));
        }
    }
}
