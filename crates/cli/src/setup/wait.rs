//! Paces a step that polls, and shows the operator what it is waiting for.

use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::{Instant, sleep};

use jeton_cli_base::output::{escape, print_stderr};

/// Timeout for one call to a node.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Shorter waits are normal, and aren't reported.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// The time that one step has for all its attempts.
pub struct Wait {
    started_at: Instant,
    timeout: Duration,
    reported_words: String,
}

impl Wait {
    pub fn new(timeout: Duration) -> Self {
        Self { started_at: Instant::now(), timeout, reported_words: String::new() }
    }

    /// Sleeps until the next attempt, and prints `reason` if it is new. Fails after the timeout.
    pub async fn pause(&mut self, reason: &str) -> Result<()> {
        let elapsed = self.started_at.elapsed();
        if elapsed >= self.timeout {
            bail!("--timeout has passed: {reason}. Repeat the command to continue");
        }
        // A reason is not new just because it counts the seconds.
        let words = reason.replace(|character: char| character.is_ascii_digit(), "");
        if elapsed >= REPORT_DELAY && words != self.reported_words {
            print_stderr(&format!("Waiting: {}", escape::line(reason)));
            self.reported_words = words;
        }
        sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timeout_names_the_last_reason() {
        let mut wait = Wait::new(POLL_INTERVAL);
        wait.pause("there is no leader").await.unwrap();
        let error = wait.pause("node 2 is down").await.unwrap_err();
        assert!(error.to_string().contains("node 2 is down"), "{error}");
    }
}
