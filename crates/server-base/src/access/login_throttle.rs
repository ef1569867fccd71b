//! Delays the responses to wrong secrets and keys. After the first few failures from one address,
//! responses are spaced 100 ms apart, with a delay of at most five seconds.
//!
//! Correct secrets are never delayed, even from the same address. They have at least 128 random
//! bits, so they can't be guessed. The delay only limits noise and work.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::connections::limit::network;
use crate::resources::accounts::{make_room, refuse_at};

/// Number of failed attempts before responses are delayed.
const FREE: u32 = 10;
/// Interval between delayed responses.
const PAUSE: Duration = Duration::from_millis(100);
/// An address's count is reset after this long without a failed attempt.
const FORGIVEN_AFTER: Duration = Duration::from_secs(60);

/// Tracks the recent failed attempts of each address.
#[derive(Default)]
pub(crate) struct LoginThrottle(Mutex<HashMap<IpAddr, Wrong>>);

struct Wrong {
    count: u32,
    /// When the response to the latest failed attempt is due.
    last: Instant,
}

impl LoginThrottle {
    /// Waits until the response to a wrong secret may be sent. Ignores the caller's deadline,
    /// because a short one would bypass the delay.
    pub(crate) async fn wrong(&self, from: Option<SocketAddr>) {
        let Some(from) = from else { return };
        sleep_until(self.next(from.ip(), Instant::now())).await;
    }

    fn next(&self, from: IpAddr, now: Instant) -> Instant {
        let mut all = self.0.lock();
        let forgiven = |wrong: &Wrong| wrong.last + FORGIVEN_AFTER <= now;
        make_room(&mut all, |wrong| !forgiven(wrong));
        let wrong = all.entry(network(from)).or_insert(Wrong { count: 0, last: now });
        if forgiven(wrong) {
            wrong.count = 0;
        }
        wrong.count = wrong.count.saturating_add(1);
        wrong.last = if wrong.count <= FREE {
            now
        } else {
            refuse_at(wrong.last, PAUSE, Duration::ZERO, now)
        };
        wrong.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::accounts::PAUSE_MAX;

    #[tokio::test(start_paused = true)]
    async fn who_guesses_again_and_again_waits_and_nobody_else() {
        let throttle = LoginThrottle::default();
        let begin = Instant::now();
        let after = |address: &str| {
            throttle.next(address.parse().expect("an address"), begin).duration_since(begin)
        };
        let waits: Vec<_> = (0..400).map(|_| after("10.0.0.1")).collect();
        assert!(waits[..10].iter().all(Duration::is_zero), "a mistake costs nothing");
        assert_eq!(waits[10..13], [100, 200, 300].map(Duration::from_millis));
        assert_eq!(waits[399], PAUSE_MAX);
        assert!(after("10.0.0.2").is_zero(), "another one");
        for n in 0..10 {
            assert!(after(&format!("2001:db8::{n}")).is_zero());
        }
        assert!(!after("2001:db8::ffff").is_zero(), "one network is one caller");
        tokio::time::advance(PAUSE_MAX + FORGIVEN_AFTER).await;
        let now = Instant::now();
        assert_eq!(throttle.next([10, 0, 0, 1].into(), now), now, "forgiven");
    }
}
