//! Finds the links that lose large packets, as a tunnel with a wrong MTU does.
//!
//! Heartbeats are small, so they get through such a link, although log entries may not. Each node
//! therefore sends the other members a padded request, and they echo the padding. That tests both
//! directions, so a leader finds the fault without its followers' reports, which may be too large
//! to arrive.
//!
//! A small request accompanies each test. If that request is slow too, the member is overloaded or
//! down, and the test doesn't count.

use std::time::Duration;

use futures::future::{join, join_all};
use tokio::time::{Instant, sleep_until};

use super::Replica;
use crate::types::{Member, NodeId};

/// The interval of the tests at a leader, and at any node after a failed test.
const URGENT_TEST_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of the tests at a follower whose links work.
const ROUTINE_TEST_INTERVAL: Duration = Duration::from_secs(3);
/// A link counts as cut after this many consecutive failed tests.
const FAILED_TESTS_MAX: u32 = 3;

#[derive(Default)]
pub(super) struct FailedTests {
    count: u32,
    /// When the count reached [`FAILED_TESTS_MAX`].
    cut_since: Option<Instant>,
}

impl Replica {
    /// Whether the link to `node` loses large packets in either direction.
    pub(crate) fn loses_large_packets(&self, node: NodeId) -> bool {
        self.loses_large_packets_since(node).is_some()
    }

    /// Since when the link to `node` is known to lose large packets.
    pub(crate) fn loses_large_packets_since(&self, node: NodeId) -> Option<Instant> {
        self.peer_table.read(node, |peer| peer.failed_tests.as_ref()?.cut_since)
    }

    /// Tests the links to the other members, for as long as the node runs.
    pub(crate) async fn run_packet_tests(&self) {
        let mut tested_at = Instant::now();
        loop {
            let now = Instant::now();
            let leadership = self.leadership();
            let has_failures =
                self.peer_table.inner.lock().peers.values().any(|peer| peer.failed_tests.is_some());

            if leadership.is_leader() || has_failures || now - tested_at >= ROUTINE_TEST_INTERVAL {
                tested_at = now;
                let members = leadership.members.iter();
                let responsive = members.filter(|(node, _)| self.peer_table.responds(*node));
                join_all(responsive.map(|(node, member)| self.test_link(*node, member))).await;
            }
            sleep_until(now + URGENT_TEST_INTERVAL).await;
        }
    }

    async fn test_link(&self, node: NodeId, member: &Member) {
        let timeout = self.config.timers.readiness_timeout() / FAILED_TESTS_MAX;
        let large_request = self.peers.test_large_packets(node, member, timeout);
        // The large request may need a new connection, and then takes three round trips with TLS.
        let small_request =
            self.peers.measure_round_trip(node, member, Instant::now() + timeout / 4);
        let (has_passed, small_round_trip) = join(large_request, small_request).await;

        let mut table = self.peer_table.inner.lock();
        let failures = &mut table.peer_mut(node).failed_tests;
        if has_passed {
            *failures = None;
        } else if small_round_trip.is_some() {
            let failed = failures.get_or_insert_default();
            failed.count = failed.count.saturating_add(1);
            if failed.count == FAILED_TESTS_MAX {
                failed.cut_since = Some(Instant::now());
                tracing::warn!(
                    node,
                    peer = member.peer_addr,
                    "a member responds only to small requests: check the MTU of the path to it"
                );
            }
        }
    }
}
