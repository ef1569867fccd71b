//! Delays the responses to invalid client secrets and API keys. After the first few failures from
//! one address, responses are spaced 100 ms apart, with a delay of at most five seconds.
//!
//! Correct secrets are never delayed, even from the same address. They have at least 128 random
//! bits, so they can't be guessed. The delay only limits log noise and load.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::connections::limit::network;
use crate::resources::accounts::{evict_if_full, next_refusal_time};

/// Number of failed attempts before responses are delayed.
const UNDELAYED_FAILURES: u32 = 10;
/// The interval between two delayed responses to failed authentications from the same address.
const RESPONSE_INTERVAL: Duration = Duration::from_millis(100);
/// An address's count is reset after this long without a failed attempt.
const FAILURE_TTL: Duration = Duration::from_secs(60);

/// Tracks the recent failed attempts of each address.
#[derive(Default)]
pub(crate) struct LoginThrottle(Mutex<HashMap<IpAddr, FailedAttempts>>);

struct FailedAttempts {
    count: u32,
    /// When the response to the latest failed attempt is due.
    last_response_at: Instant,
}

impl LoginThrottle {
    /// Records a failed authentication, and waits until its response may be sent. Ignores the
    /// caller's deadline, because a caller could otherwise bypass the delay with a short deadline.
    pub(crate) async fn delay_failure(&self, from: Option<SocketAddr>) {
        let Some(from) = from else { return };
        sleep_until(self.schedule_response(from.ip(), Instant::now())).await;
    }

    /// Counts a failed attempt for the network of `from`, and returns when to send the response.
    fn schedule_response(&self, from: IpAddr, now: Instant) -> Instant {
        let mut by_network = self.0.lock();
        let is_expired = |attempts: &FailedAttempts| attempts.last_response_at + FAILURE_TTL <= now;
        // The closure selects the entries to keep.
        evict_if_full(&mut by_network, |attempts| !is_expired(attempts));

        let attempts = by_network
            .entry(network(from))
            .or_insert(FailedAttempts { count: 0, last_response_at: now });
        if is_expired(attempts) {
            attempts.count = 0;
        }

        attempts.count = attempts.count.saturating_add(1);
        attempts.last_response_at = if attempts.count <= UNDELAYED_FAILURES {
            now
        } else {
            next_refusal_time(attempts.last_response_at, RESPONSE_INTERVAL, Duration::ZERO, now)
        };
        attempts.last_response_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::accounts::REFUSAL_DELAY_MAX;

    #[tokio::test(start_paused = true)]
    async fn failed_authentications_delay_responses_only_to_the_network_they_came_from() {
        let throttle = LoginThrottle::default();
        let start = Instant::now();
        let delay_for = |address: &str| {
            throttle
                .schedule_response(address.parse().expect("an address"), start)
                .duration_since(start)
        };

        let delays: Vec<_> = (0..400).map(|_| delay_for("10.0.0.1")).collect();
        assert!(delays[..10].iter().all(Duration::is_zero), "the first failures are not delayed");
        assert_eq!(delays[10..13], [100, 200, 300].map(Duration::from_millis));
        assert_eq!(delays[399], REFUSAL_DELAY_MAX);
        assert!(delay_for("10.0.0.2").is_zero(), "another address is not delayed");

        for n in 0..10 {
            assert!(delay_for(&format!("2001:db8::{n}")).is_zero());
        }
        assert!(!delay_for("2001:db8::ffff").is_zero(), "an IPv6 network shares one count");

        tokio::time::advance(REFUSAL_DELAY_MAX + FAILURE_TTL).await;
        let now = Instant::now();
        assert_eq!(
            throttle.schedule_response([10, 0, 0, 1].into(), now),
            now,
            "the count has expired"
        );
    }
}
