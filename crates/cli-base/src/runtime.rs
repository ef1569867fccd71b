//! Support for long-running commands: concurrency, progress reporting and signal handling.

pub mod interrupt;
pub mod parallel;
pub mod progress;
pub mod unix_signals;

use std::pin::Pin;

use crate::output::exit::Exit;

/// A running command. Boxing compiles the future in the command's crate instead of the caller's.
pub type CommandFuture<'a> = Pin<Box<dyn Future<Output = anyhow::Result<Exit>> + 'a>>;
