//! Stops the nodes that a command has started when the command itself is stopped.
//!
//! Nodes and temporary directories are owned by guards, which kill and reap the processes and
//! delete the files on drop. A fatal signal skips destructors, so this module catches signals and
//! drops the command's future instead. SIGKILL can't be caught: the nodes then exit because their
//! standard input closes, and the next command that starts nodes deletes the files
//! ([`jeton_nodes::scratch`]).

use std::future::Future;

use anyhow::{Result, bail};

use crate::runtime::unix_signals::UnixSignals;

/// Runs `work`. On a termination signal, cancels it and returns an error.
pub async fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    // Install the handlers before `work` can start a node, so that a signal never skips the
    // cleanup.
    let mut signals = UnixSignals::termination()?;
    let signal = tokio::select! {
        // Check for signals first. Ctrl-C also stops the nodes, which makes `work` fail, and the
        // user should see the signal instead of that failure.
        biased;
        signal = signals.next() => signal,
        result = work => return result,
    };
    bail!("stopped by {signal}")
}
