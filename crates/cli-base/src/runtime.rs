//! Runs the long work of commands: in parallel, with progress messages, and until a signal ends it.

pub mod interrupt;
pub mod parallel;
pub mod progress;
pub mod unix_signals;

use std::pin::Pin;

use crate::output::exit::Exit;

/// A running command. It is boxed so that its own crate compiles it, and not the caller's.
pub type CommandFuture<'a> = Pin<Box<dyn Future<Output = anyhow::Result<Exit>> + 'a>>;
