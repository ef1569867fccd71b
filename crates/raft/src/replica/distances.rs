//! Measures round-trip times to the other members, and derives pipelining windows from them.
//!
//! A request that waits for the network should not also queue behind earlier requests. So the
//! longer the round trip, the more batches, rounds and steps may be in flight. Safety never depends
//! on these measurements.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::Replica;
use crate::peer::handler::RoundTrip;
use crate::types::leadership::{Leadership, is_majority};
use crate::types::{Member, NodeId};

/// A member with a shorter round trip is assumed to be in the same data centre.
pub(crate) const FAR: Duration = Duration::from_millis(6);
/// Interval between round-trip measurements.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// Number of samples kept. Their minimum is used, since the others include scheduling delays.
const SAMPLES_MAX: usize = 30;
/// Number of samples required, since the first samples include connection setup.
const SAMPLES_MIN: usize = 3;
/// Minimum interval between pipelined requests.
pub(crate) const APART_MIN: Duration = Duration::from_millis(2);
/// Maximum number of pipelined requests per round trip.
const UNDER_WAY_MAX: u32 = 64;

/// The measured round-trip times from this node to the other members.
#[derive(Default)]
pub(crate) struct Distances {
    samples: Mutex<BTreeMap<NodeId, VecDeque<Duration>>>,
    /// See [`Self::call_latency`].
    of_calls_micros: AtomicU32,
}

/// Limits and paces the requests in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Window {
    /// The number of requests that may be in flight without pacing.
    least: usize,
    /// The maximum number of requests in flight, which fills one round trip.
    pub(crate) most: usize,
    /// The interval between paced requests.
    pub(crate) apart: Duration,
}

impl Window {
    fn of(round_trip: Duration, least: usize) -> Self {
        let apart = APART_MIN.max(round_trip / UNDER_WAY_MAX);
        // Add one for the processing time at both ends.
        let filling = (round_trip.as_micros() / apart.as_micros()) as usize + 1;
        Self { least, most: if round_trip < FAR { least } else { filling.max(least) }, apart }
    }

    /// Waits until another request may start, given that the previous one started at `last`. Never
    /// returns if the window is full.
    pub(crate) async fn room(self, under_way: usize, last: Instant) {
        if under_way >= self.most {
            std::future::pending::<()>().await;
        }
        let next = last + self.apart;
        if under_way >= self.least && next > Instant::now() {
            sleep_until(next).await;
        }
    }
}

impl Distances {
    /// The round trip to a member, if it is known.
    pub(crate) fn to(&self, node: NodeId) -> Option<Duration> {
        shortest(self.samples.lock().get(&node)?)
    }

    /// All known round trips.
    pub(crate) fn all(&self) -> Vec<RoundTrip> {
        let samples = self.samples.lock();
        let known = |(node, samples): (&NodeId, _)| {
            Some(RoundTrip { node_id: *node, micros: micros(shortest(samples)?) })
        };
        samples.iter().filter_map(known).collect()
    }

    /// Returns the network latency of a call at this node: the round trip to the leader, or to the
    /// nearest quorum if that is longer.
    pub(crate) fn of_calls(&self) -> Duration {
        Duration::from_micros(self.of_calls_micros.load(Ordering::Relaxed).into())
    }

    /// Returns a pipelining window that always allows `unpaced` requests in flight.
    pub(crate) fn window(&self, least: usize) -> Window {
        Window::of(self.of_calls(), least)
    }

    /// Records a round trip. Returns the minimum once there are enough samples.
    fn note(&self, node: NodeId, took: Duration) -> Option<Duration> {
        let mut all = self.samples.lock();
        let samples = all.entry(node).or_default();
        samples.truncate(SAMPLES_MAX - 1);
        samples.push_front(took);
        shortest(samples)
    }

    /// Recomputes [`Self::call_latency`] from the reachable members.
    fn sum_up(&self, own: NodeId, leadership: &Leadership, answering: BTreeSet<NodeId>) {
        self.samples.lock().retain(|node, _| leadership.has_member(*node));
        let mut trips: BTreeMap<NodeId, Duration> =
            answering.into_iter().filter_map(|node| Some((node, self.to(node)?))).collect();
        trips.insert(own, Duration::ZERO);
        let reaches_majority = |within: &Duration| {
            let is_near = |node: &NodeId| trips.get(node).is_some_and(|trip| trip <= within);
            leadership.configs.iter().all(|voters| is_majority(voters, is_near))
        };
        let majority = trips.values().copied().filter(reaches_majority).min();
        let leader = leadership.role.leader(own).and_then(|leader| self.to(leader));
        if let Some(longer) = majority.max(leader) {
            self.of_calls_micros.store(micros(longer), Ordering::Relaxed);
        }
    }
}

fn shortest(samples: &VecDeque<Duration>) -> Option<Duration> {
    samples.iter().copied().min().filter(|_| samples.len() >= SAMPLES_MIN)
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

impl Replica {
    /// Measures the round trips for as long as the node runs.
    pub(crate) async fn run_measuring(&self) {
        loop {
            let until = Instant::now() + MEASURE_EVERY;
            let members = self.leadership().members;
            let others = members.iter().filter(|(node, _)| *node != self.id());
            let answered = join_all(others.map(|(node, at)| self.measure(*node, at, until))).await;
            let answering = answered.into_iter().flatten().collect();
            self.distances.sum_up(self.id(), &self.leadership(), answering);
            sleep_until(until).await;
        }
    }

    /// Measures the round trip to a member. Returns its id if it responds.
    async fn measure(&self, node: NodeId, member: &Member, until: Instant) -> Option<NodeId> {
        loop {
            let took = self.peers.round_trip(node, member, until).await?;
            if let Some(shortest) = self.distances.note(node, took) {
                self.answer_times.measured(node, took, shortest);
                return Some(node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::types::leadership::Role;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn a_window_fills_a_round_trip_and_stays_as_it_is_in_one_data_centre() {
        let window = |trip| (Window::of(ms(trip), 2).most, Window::of(ms(trip), 2).apart);
        assert_eq!(
            [0, 5, 80, 640].map(window),
            [(2, ms(2)), (2, ms(2)), (41, ms(2)), (65, ms(10))]
        );
    }

    #[test]
    fn a_call_waits_for_the_leader_and_for_the_nearest_majority_that_answers() {
        let distances = Distances::default();
        for (node, trip) in [(2, 1), (3, 65), (4, 66), (5, 80)] {
            for took in [trip + 300, trip, trip + 9] {
                distances.note(node, ms(took));
            }
        }
        let of_calls = |role, answering: &[NodeId]| {
            let members = Arc::new((1..=5).map(|node| (node, Member::default())).collect());
            let configs = Arc::new(vec![(1..=5).collect()]);
            let leadership = Leadership { role, term: 1, configs, members };
            distances.sum_up(1, &leadership, answering.iter().copied().collect());
            distances.of_calls()
        };
        let follows = |leader| Role::Follower { leader, member: Member::default() };
        assert_eq!(of_calls(Role::Leader, &[2, 3, 4, 5]), ms(65));
        assert_eq!(of_calls(Role::Leader, &[2, 5]), ms(80));
        assert_eq!(of_calls(follows(2), &[2, 3, 4, 5]), ms(65));
        assert_eq!(of_calls(follows(5), &[2, 3, 4, 5]), ms(80));
    }
}
