//! Work without a running node: verifying and restoring backups, and inspecting a data directory.
//!
//! `jeton-raft` implements these operations, because it defines the layout of a data directory.
//! This module re-exports them for programs that depend only on the server crate.

pub use jeton_raft::offline::{
    BackupDownload, BackupMerge, BackupPipe, BackupSecret, ChangeKey, ChangeSpan, KeyId,
    NewerBackup, OfflineError, OperatorKeys, Passphrase, ReceivedBackup, RecoveryReport,
    RestoreOptions, RestoreReport, TenantRecords, VerifiedBackup, WrittenChanges, recover, restore,
    verify, with_keys,
};

pub use super::archive::merge::{MergeError, MergeProgress, MergeRequest, MergedBackup};

/// Reads the contents of a node's directory.
pub use jeton_raft::offline::inspect;
