//! Work without a running node: verifying and restoring backups, and inspecting a data directory.
//!
//! The consensus crate does the work, since it knows a node's directory. This module reexports it
//! for programs that depend only on the server.

pub use jeton_raft::offline::{
    BackupDownload, BackupPipe, OfflineError, OperatorKeys, Passphrase, RecoveryReport, Restore,
    RestoreReport, TenantRecords, VerifiedBackup, recover, restore, verify, with_keys,
};

/// Reads the contents of a node's directory.
pub use jeton_raft::offline::inspect;
