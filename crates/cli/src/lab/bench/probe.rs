//! Finds out whether the machine itself stands still. Then a long wait is not the nodes' fault.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::Instant;

const SLEEP: Duration = Duration::from_millis(10);

/// A thread that only sleeps, and notes how late it wakes. It ends when this is dropped.
#[derive(Debug)]
pub struct Probe {
    running: mpsc::Sender<()>,
    thread: JoinHandle<Duration>,
}

impl Probe {
    /// Starts the thread.
    pub fn start() -> Result<Self> {
        let (running, stopped) = mpsc::channel();
        let watch = move || {
            let (mut longest, mut last) = (Duration::ZERO, Instant::now());
            loop {
                let goes_on = stopped.recv_timeout(SLEEP) == Err(RecvTimeoutError::Timeout);
                let slept = std::mem::replace(&mut last, Instant::now()).elapsed();
                longest = longest.max(slept.saturating_sub(SLEEP));
                if !goes_on {
                    return longest;
                }
            }
        };
        let thread = Builder::new().name("probe".into()).spawn(watch);
        Ok(Self { running, thread: thread.context("can't start a thread")? })
    }

    /// Returns the longest time for which the thread could not run.
    pub fn stop(self) -> Result<Duration> {
        drop(self.running);
        self.thread.join().ok().context("the probe panicked")
    }
}
