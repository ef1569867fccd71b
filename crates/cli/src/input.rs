//! Reads what the user gives a command: arguments, flags that several commands share, environment
//! variables and secrets. It also creates the client that these describe.

pub(crate) mod argv;
pub(crate) mod connect;
pub(crate) mod environment;
pub(crate) mod secret_args;
