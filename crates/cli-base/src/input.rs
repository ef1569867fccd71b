//! Reads a command's input: arguments, shared flags, environment variables and secrets. Also
//! creates the client from the connection flags.

pub mod argv;
pub mod connect;
pub mod environment;
pub mod flags;
mod optional;
pub mod parse;
pub mod precedence;
pub mod profiles;
pub mod secret_args;
