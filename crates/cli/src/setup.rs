//! `jeton init` and `jeton join`, which set up a protected node on this host, and start it.
//!
//! Both can be repeated after any crash: each file is replaced atomically, and each step is skipped
//! if its result exists. The keys file comes before the settings and the data, so data without
//! that file belongs to another node, and is never changed.

mod address;
mod backups;
mod host;
pub mod init;
pub mod join;
mod process;
mod restore;
mod settings;
mod wait;
