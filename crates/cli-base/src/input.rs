//! Reads what the user gives a command: arguments, flags that several commands share, environment
//! variables and secrets. It also creates the client that these describe.

pub mod argv;
pub mod connect;
pub mod environment;
pub mod flags;
mod optional;
pub mod parse;
pub mod precedence;
pub mod profiles;
pub mod secret_args;
