//! Estimates how fast this leader applies ordinary commands. Proposing faster only builds a backlog
//! in the log, which revocations can't overtake.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jeton_core::limits::BATCH_COMMANDS_MAX;

/// An entry must have at least this many commands to count towards the estimate of the apply speed.
/// Smaller entries don't predict the throughput under load.
const SAMPLE_COMMANDS_MIN: usize = 32;
/// Initial estimate of the apply time per command.
const INITIAL_NANOS_PER_COMMAND: u64 = 20_000;
/// While several tenants are active, batches are sized so that applying one batch takes about this
/// long.
const SHARED_BATCH_TIME: Duration = Duration::from_millis(5);

/// Moving average of the apply time per command, in nanoseconds.
pub(crate) struct ApplySpeed(AtomicU64);

impl Default for ApplySpeed {
    fn default() -> Self {
        Self(AtomicU64::new(INITIAL_NANOS_PER_COMMAND))
    }
}

impl ApplySpeed {
    /// Updates the average with an entry of `commands` ordinary commands that took `elapsed` to
    /// apply.
    pub(crate) fn record(&self, commands: usize, elapsed: Duration) {
        if commands >= SAMPLE_COMMANDS_MIN {
            let nanos_per_command =
                u64::try_from(elapsed.as_nanos() / commands as u128).unwrap_or(u64::MAX);
            self.0.store(
                nanos_per_command.midpoint(self.0.load(Ordering::Relaxed)),
                Ordering::Relaxed,
            );
        }
    }

    /// Estimates the time to apply the given number of commands.
    pub(crate) fn time_for(&self, commands: usize) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed).saturating_mul(commands as u64))
    }

    /// Returns the maximum number of commands per batch while several tenants are active. The limit
    /// keeps one tenant's batch from delaying the other tenants for long.
    pub(crate) fn shared_batch_commands(&self) -> usize {
        let commands_in_target_time =
            SHARED_BATCH_TIME.as_nanos() / self.time_for(1).as_nanos().max(1);
        (commands_in_target_time as usize).clamp(2 * SAMPLE_COMMANDS_MIN, BATCH_COMMANDS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_size_adapts_to_apply_speed_within_limits() {
        let batch_size_after = |commands, micros_each| {
            let speed = ApplySpeed::default();
            let elapsed = Duration::from_micros(micros_each * commands as u64);
            (0..64).for_each(|_| speed.record(commands, elapsed));
            speed.shared_batch_commands()
        };

        // An entry with a single command is too small to be sampled.
        assert_eq!(batch_size_after(1, 1_000), ApplySpeed::default().shared_batch_commands());
        assert_eq!(
            [batch_size_after(100, 0), batch_size_after(100, 10), batch_size_after(100, 1_000)],
            [1_024, 500, 64]
        );
    }
}
