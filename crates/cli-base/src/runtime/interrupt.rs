//! Stops the nodes that a command has started when the command itself is stopped.
//!
//! Nodes and temporary directories belong to values. Dropping these kills the processes, waits
//! until they have ended, and deletes the files. A process that ends by a signal drops nothing, so
//! this module catches signals and drops the work instead. SIGKILL can't be caught. Then the nodes
//! notice that the other end of their standard input is closed, and end by themselves. The next
//! command of this kind deletes the files ([`jeton_harness::scratch`]).

use std::future::Future;

use anyhow::{Result, bail};

use crate::runtime::unix_signals::UnixSignals;

/// Does the work. If a signal asks this process to stop, drops the work at the point that it has
/// reached.
pub async fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    // Before the work begins: a signal must not end this process after it has started a node.
    let mut signals = UnixSignals::ending()?;
    let signal = tokio::select! {
        // In the foreground of a terminal, the nodes get its signals, too. Their end must not look
        // like a failure.
        biased;
        signal = signals.next() => signal,
        result = work => return result,
    };
    bail!("stopped by {signal}")
}
