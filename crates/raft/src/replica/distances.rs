//! Measures round-trip times to the other members, and derives pipelining windows from them.
//!
//! A request that waits for the network should not also queue behind earlier requests. So the
//! longer the round trip is, the more requests (such as write batches and read-index rounds) may be
//! in flight. Safety never depends on these measurements.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{join_all, ready};
use futures::{Stream, StreamExt as _};
use jeton_core::planted::PlantedFault;
use tokio::time::{Instant, sleep_until};

use super::Replica;
use super::peer_table::{PeerTable, SILENCE_TIMEOUT};
use crate::peer::handler::RoundTrip;
use crate::types::leadership::{Leadership, is_majority};
use crate::types::{Member, NodeId};

/// The shortest round-trip time at which a member counts as remote. Below this value, the member is
/// assumed to be in this node's data centre.
pub(crate) const REMOTE_ROUND_TRIP_MIN: Duration = Duration::from_millis(6);
/// Interval between round-trip measurements.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(1);
/// A response that is this late has probably lost a packet, which TCP resends after 200 ms.
const RETRANSMISSION_DELAY: Duration = Duration::from_millis(180);
/// Number of round-trip samples kept per member. The shortest sample is used, because longer
/// samples include scheduling delays.
const SAMPLES_MAX: usize = 30;
/// Number of samples needed before a round-trip time counts as known. The first samples include the
/// connection setup.
const SAMPLES_MIN: usize = 3;
/// Minimum interval between two requests to a remote member that are sent while earlier requests
/// are still in flight.
pub(crate) const PACING_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// Maximum number of pipelined requests per round trip.
const IN_FLIGHT_MAX: u32 = 64;

/// The result of measuring the round trip to one member.
struct Probe {
    node: NodeId,
    has_responded: bool,
    /// A probe that times out is late, but one whose connection is refused is not.
    is_late: bool,
}

/// Limits and paces the requests in flight. For example, a round trip of 40 ms allows 21 requests
/// in flight, sent 2 ms apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PipelineWindow {
    /// While fewer than this many requests are in flight, the next request is sent without waiting
    /// for `interval`.
    unpaced_requests_max: usize,
    /// The maximum number of requests in flight. For remote members, it is high enough to send one
    /// request per `interval` until the first response arrives.
    pub(crate) capacity: usize,
    /// The minimum time between two requests once `unpaced_requests_max` requests are in flight.
    pub(crate) interval: Duration,
}

impl PipelineWindow {
    fn new(round_trip: Duration, unpaced_requests_max: usize) -> Self {
        let interval = PACING_INTERVAL_MIN.max(round_trip / IN_FLIGHT_MAX);
        // Count the requests that are sent during one round trip. Add one, because the sender and
        // the receiver also need time to process a request.
        let per_round_trip = (round_trip.as_micros() / interval.as_micros()) as usize + 1;
        Self {
            unpaced_requests_max,
            capacity: if round_trip < REMOTE_ROUND_TRIP_MIN {
                unpaced_requests_max
            } else {
                per_round_trip.max(unpaced_requests_max)
            },
            interval,
        }
    }

    /// Waits until another request may be sent. If `in_flight` has reached the capacity, the future
    /// never completes, so the caller must call this function again when a request finishes.
    pub(crate) async fn wait_for_capacity(self, in_flight: usize, last_sent_at: Instant) {
        if in_flight >= self.capacity {
            std::future::pending::<()>().await;
        }

        let next_send_at = last_sent_at + self.interval;
        if in_flight >= self.unpaced_requests_max && next_send_at > Instant::now() {
            sleep_until(next_send_at).await;
        }
    }
}

impl PeerTable {
    /// The round trip to a member, if it is known.
    pub(crate) fn round_trip_to(&self, node: NodeId) -> Option<Duration> {
        self.read(node, |peer| shortest_sample(&peer.round_trips))
    }

    /// Whether a member is known to be in another data centre.
    pub(super) fn is_remote(&self, node: NodeId) -> bool {
        self.round_trip_to(node).is_some_and(|round_trip| round_trip >= REMOTE_ROUND_TRIP_MIN)
    }

    /// Ends `stream` once `node` proves to be near. A busy start can make any member seem remote.
    pub(super) fn while_remote<S: Stream + Unpin>(
        &self,
        node: NodeId,
        stream: S,
    ) -> impl Stream<Item = S::Item> + Unpin {
        stream.take_while(move |_| ready(self.is_remote(node)))
    }

    /// Returns the round trips to the members that this node reaches now.
    pub(crate) fn round_trips(&self) -> Vec<RoundTrip> {
        let nodes: Vec<NodeId> = self.inner.lock().peers.keys().copied().collect();
        let mut round_trips = Vec::new();
        for node_id in nodes {
            // `StaleLinks` is a deliberate bug that tests can enable.
            let is_reached = self.responds(node_id) || PlantedFault::StaleLinks.is_planted();
            if is_reached && let Some(round_trip) = self.round_trip_to(node_id) {
                round_trips.push(RoundTrip { node_id, micros: micros(round_trip) });
            }
        }
        round_trips
    }

    /// Whether `node` has responded to a round-trip measurement within [`SILENCE_TIMEOUT`].
    pub(crate) fn responds(&self, node: NodeId) -> bool {
        self.read(node, |peer| peer.responded_at).is_some_and(|at| at.elapsed() < SILENCE_TIMEOUT)
    }

    /// Returns the members whose responses are often late or missing.
    pub(crate) fn lossy_links(&self) -> Vec<NodeId> {
        let inner = self.inner.lock();
        let lossy = inner.peers.iter().filter(|(_, peer)| peer.late_responses.is_flapping());
        lossy.map(|(node, _)| *node).collect()
    }

    /// Records which responses to one round of probes were late.
    fn record_delays(&self, probes: &[Probe]) {
        // If no member responds in time, this node itself may have stalled.
        let is_conclusive = probes.iter().any(|probe| probe.has_responded && !probe.is_late);
        let mut inner = self.inner.lock();
        for probe in probes.iter().filter(|probe| is_conclusive || !probe.is_late) {
            let episodes = &mut inner.peer_mut(probe.node).late_responses;
            // On a cut link, timeouts alternate with quick failures. That is one outage.
            let is_faulty = probe.is_late || !probe.has_responded && episodes.is_in_episode();
            episodes.record(is_faulty, MEASUREMENT_INTERVAL);
        }
    }

    /// Returns the network latency of a call at this node. That is the longer of two round-trip
    /// times: to the leader, and to the nearest majority of the voters.
    pub(crate) fn call_latency(&self) -> Duration {
        Duration::from_micros(self.call_latency_micros.load(Ordering::Relaxed).into())
    }

    /// Returns the limits on requests in flight that suit the current network latency. Up to
    /// `unpaced` concurrent requests may always be sent without a delay.
    pub(crate) fn pipeline_window(&self, unpaced: usize) -> PipelineWindow {
        PipelineWindow::new(self.call_latency(), unpaced)
    }

    /// Records a measured round-trip time to `node`. Returns the shortest of the recent
    /// measurements, or `None` while there are too few.
    fn record(&self, node: NodeId, elapsed: Duration) -> Option<Duration> {
        let mut inner = self.inner.lock();
        let peer = inner.peer_mut(node);
        peer.responded_at = Some(Instant::now());
        let samples = &mut peer.round_trips;
        samples.truncate(SAMPLES_MAX - 1);
        samples.push_front(elapsed);
        shortest_sample(samples)
    }

    /// Recomputes [`Self::call_latency`] from the reachable members.
    fn update_call_latency(
        &self,
        local_id: NodeId,
        leadership: &Leadership,
        reachable: BTreeSet<NodeId>,
    ) {
        let mut trips: BTreeMap<NodeId, Duration> = reachable
            .into_iter()
            .filter_map(|node| Some((node, self.round_trip_to(node)?)))
            .collect();
        trips.insert(local_id, Duration::ZERO);

        // Find the shortest time within which a majority of the voters responds.
        let reaches_majority = |limit: &Duration| {
            let is_near = |node: &NodeId| trips.get(node).is_some_and(|trip| trip <= limit);
            leadership.voter_sets.iter().all(|voters| is_majority(voters, is_near))
        };
        let majority_round_trip = trips.values().copied().filter(reaches_majority).min();
        let leader = leadership.role.leader(local_id).and_then(|leader| self.round_trip_to(leader));

        if let Some(longer) = majority_round_trip.max(leader) {
            self.call_latency_micros.store(micros(longer), Ordering::Relaxed);
        }
    }
}

fn shortest_sample(samples: &VecDeque<Duration>) -> Option<Duration> {
    if samples.len() < SAMPLES_MIN {
        return None;
    }
    samples.iter().copied().min()
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

impl Replica {
    /// Measures the round trips for as long as the node runs.
    pub(crate) async fn run_latency_probes(&self) {
        loop {
            let deadline = Instant::now() + MEASUREMENT_INTERVAL;
            let members = self.leadership().members;
            let others = members.iter().filter(|(node, _)| *node != self.id());
            let probes = others.map(|(node, member)| self.probe(*node, member, deadline));
            let probes = join_all(probes).await;

            self.peer_table.record_delays(&probes);
            let responses = probes.iter().filter(|probe| probe.has_responded);
            let reachable = responses.map(|probe| probe.node).collect();
            self.peer_table.update_call_latency(self.id(), &self.leadership(), reachable);
            sleep_until(deadline).await;
        }
    }

    /// Measures the round trip to a member, repeatedly if there are too few samples.
    async fn probe(&self, node: NodeId, member: &Member, deadline: Instant) -> Probe {
        while let Some(elapsed) = self.peers.measure_round_trip(node, member, deadline).await {
            if let Some(shortest) = self.peer_table.record(node, elapsed) {
                self.response_times.record_round_trip(node, elapsed, shortest);
                let is_late = elapsed >= shortest + RETRANSMISSION_DELAY;
                return Probe { node, has_responded: true, is_late };
            }
        }
        Probe { node, has_responded: false, is_late: Instant::now() >= deadline }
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
    fn longer_round_trip_allows_more_requests_in_flight() {
        let window_for_round_trip = |trip| {
            (PipelineWindow::new(ms(trip), 2).capacity, PipelineWindow::new(ms(trip), 2).interval)
        };
        assert_eq!(
            [0, 5, 80, 640].map(window_for_round_trip),
            [(2, ms(2)), (2, ms(2)), (41, ms(2)), (65, ms(10))]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn round_trip_to_a_silent_member_is_no_longer_reported() {
        let times = PeerTable::default();
        for _ in 0..SAMPLES_MIN {
            times.record(2, ms(65));
            times.record(3, ms(80));
        }
        tokio::time::sleep(SILENCE_TIMEOUT).await;
        times.record(3, ms(80));
        assert_eq!(times.round_trips(), [RoundTrip { node_id: 3, micros: 80_000 }]);
    }

    #[tokio::test]
    async fn stream_ends_when_a_member_proves_to_be_near() {
        let times = PeerTable::default();
        for _ in 0..SAMPLES_MIN {
            times.record(2, ms(20));
        }
        let mut stream = times.while_remote(2, futures::stream::repeat(()));
        assert_eq!(stream.next().await, Some(()));

        times.record(2, ms(1));
        assert_eq!(stream.next().await, None);
    }

    #[test]
    fn cut_link_is_not_lossy_although_some_probes_fail_quickly() {
        // Each character is a probe of node 3: in time, a timeout, or a quick failure.
        let lossy_links = |results: &str| {
            let table = PeerTable::default();
            for result in results.chars() {
                table.record_delays(&[
                    Probe { node: 2, has_responded: true, is_late: false },
                    Probe { node: 3, has_responded: result == '.', is_late: result == 't' },
                ]);
            }
            table.lossy_links()
        };
        assert!(lossy_links(&"ttq".repeat(8)).is_empty());
        assert_eq!(lossy_links(&"tt.".repeat(8)), [3]);
    }

    #[test]
    fn call_latency_is_max_of_leader_and_quorum_round_trips() {
        let round_trip_times = PeerTable::default();
        for (node, trip) in [(2, 1), (3, 65), (4, 66), (5, 80)] {
            for elapsed in [trip + 300, trip, trip + 9] {
                round_trip_times.record(node, ms(elapsed));
            }
        }

        let call_latency = |role, reachable: &[NodeId]| {
            let members = Arc::new((1..=5).map(|node| (node, Member::default())).collect());
            let voter_sets = Arc::new(vec![(1..=5).collect()]);
            let leadership = Leadership { role, term: 1, voter_sets, members };
            round_trip_times.update_call_latency(
                1,
                &leadership,
                reachable.iter().copied().collect(),
            );
            round_trip_times.call_latency()
        };
        let follower_role = |leader| Role::Follower { leader, member: Member::default() };

        assert_eq!(call_latency(Role::Leader, &[2, 3, 4, 5]), ms(65));
        assert_eq!(call_latency(Role::Leader, &[2, 5]), ms(80));
        assert_eq!(call_latency(follower_role(2), &[2, 3, 4, 5]), ms(65));
        assert_eq!(call_latency(follower_role(5), &[2, 3, 4, 5]), ms(80));
    }
}
