//! Detects stalls of the machine or its disk during a benchmark.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::Instant;

const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// Detects stalls with a thread that should wake at a fixed interval, and records the longest delay
/// of any wake-up. The thread stops when the probe is dropped.
#[derive(Debug)]
pub struct StallProbe {
    /// Dropping this sender stops the thread.
    stop_sender: mpsc::Sender<()>,
    thread: JoinHandle<io::Result<Duration>>,
}

impl StallProbe {
    /// Starts a probe that only sleeps, to detect scheduling stalls.
    pub fn for_machine() -> Result<Self> {
        Self::start(|| Ok(()))
    }

    /// Starts a probe that fsyncs one byte in `dir` after each sleep, to detect disk stalls.
    pub fn for_disk(dir: &Path) -> Result<Self> {
        let file = tempfile::tempfile_in(dir).context("can't create the probe's file")?;
        Self::start(move || file.write_all_at(&[0], 0).and_then(|()| file.sync_data()))
    }

    fn start(probe_action: impl Fn() -> io::Result<()> + Send + 'static) -> Result<Self> {
        let (stop_sender, stop_receiver) = mpsc::channel();
        let measure_stalls = move || {
            let mut longest_stall = Duration::ZERO;
            let mut last_wakeup = Instant::now();
            loop {
                probe_action()?;
                // This is the sleep. It ends early if the sender is dropped.
                let is_running =
                    stop_receiver.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Timeout);

                let cycle_time = std::mem::replace(&mut last_wakeup, Instant::now()).elapsed();
                longest_stall = longest_stall.max(cycle_time.saturating_sub(PROBE_INTERVAL));
                if !is_running {
                    return Ok(longest_stall);
                }
            }
        };

        let thread = Builder::new().name("probe".into()).spawn(measure_stalls);
        Ok(Self { stop_sender, thread: thread.context("can't start a thread")? })
    }

    /// Stops the probe, and returns the longest stall.
    pub fn stop(self) -> Result<Duration> {
        drop(self.stop_sender);
        self.thread.join().ok().context("the probe panicked")?.context("the probe can't write")
    }
}
