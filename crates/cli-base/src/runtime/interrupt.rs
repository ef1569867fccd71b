//! Stops the nodes that a command has started when the command itself is stopped.
//!
//! Nodes and temporary directories are owned by guards, which kill and reap the processes and
//! delete the files on drop. A fatal signal skips destructors, so this module catches signals and
//! drops the command's future instead. SIGKILL can't be caught: the nodes then exit because their
//! standard input closes, and the next command that starts nodes deletes the files
//! ([`jeton_harness::scratch`]).

use std::future::Future;

use anyhow::{Result, bail};

use crate::runtime::unix_signals::UnixSignals;

/// Runs `work`. On a termination signal, cancels it and returns an error.
pub async fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    // Install the handlers first, so that no signal kills this process after it starts a node.
    let mut signals = UnixSignals::termination()?;
    let signal = tokio::select! {
        // Check signals first: the terminal also signals the nodes, and their exit must not be
        // reported as a failure.
        biased;
        signal = signals.next() => signal,
        result = work => return result,
    };
    bail!("stopped by {signal}")
}
