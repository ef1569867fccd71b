//! Support for long-running commands: concurrency, progress reporting and signal handling.

pub mod interrupt;
pub mod parallel;
pub mod progress;
pub mod unix_signals;

use std::pin::Pin;

use crate::output::exit::Exit;

/// The future of a running command. It is boxed, so that its code is compiled in the crate that
/// defines the command, and not in the crate that awaits it.
pub type CommandFuture<'a> = Pin<Box<dyn Future<Output = anyhow::Result<Exit>> + 'a>>;
