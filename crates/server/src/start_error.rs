//! Startup errors, each with advice for the operator and an exit code.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use jeton_server_oauth::jwt::verify::KeysError;
use jeton_tls::TlsError;

use crate::config::ConfigError;
use crate::config::encryption_keys::KeyError;
use crate::process::logging::LoggingError;

/// An error that prevented the server from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Logging could not be set up.
    #[error("logging could not be set up")]
    Logging(#[from] LoggingError),
    /// A port's certificate can't be used.
    #[error("{key} can't be turned on")]
    Tls {
        /// The setting that turns TLS on.
        key: &'static str,
        /// The TLS error, which names the file and suggests a fix.
        #[source]
        source: TlsError,
    },
    /// A key for the data directory can't be read.
    #[error(transparent)]
    EncryptionKey(#[from] KeyError),
    /// A file with public keys for verifying JWTs is unreadable or invalid.
    #[error("access_token_keys can't be used")]
    TokenKeys(#[from] KeysError),
    /// The audit log can't be written.
    #[error(
        "the audit log {file:?} can't be written: let this user write there, or set another \
         audit_log"
    )]
    Audit {
        /// The configured file.
        file: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// Another process listens on the address.
    #[error(
        "{address} ({key}) is in use: stop the process that listens there, or choose another port"
    )]
    PortInUse {
        /// The address.
        address: SocketAddr,
        /// The setting that contains the address.
        key: &'static str,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The server can't listen on the address.
    #[error("cannot listen on {address} ({key}): choose an address of this machine")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The setting that contains the address.
        key: &'static str,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The Raft node did not start, for example because its data directory is locked or belongs to
    /// another cluster, or because its log is corrupt.
    #[error("the node did not start")]
    Node(#[from] jeton_raft::StartError),
}

impl StartError {
    /// The process's exit code, as in BSD's `sysexits.h`:
    ///
    /// - 78: the configuration is wrong;
    /// - 75: try again, the port or directory is in use;
    /// - 74: input or output failed, or data is damaged or lost.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        self.exit_code_and_reason().0
    }

    /// Returns a machine-readable error code.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        self.exit_code_and_reason().1
    }

    fn exit_code_and_reason(&self) -> (u8, &'static str) {
        match self {
            Self::Config(ConfigError::Read { .. }) => (74, "CONFIGURATION_UNREADABLE"),
            Self::Config(_) | Self::Logging(_) => (78, "CONFIGURATION_INVALID"),
            Self::Tls { source: TlsError::Read { .. }, .. } => (74, "CERTIFICATE_UNUSABLE"),
            Self::Tls { .. } => (78, "CERTIFICATE_UNUSABLE"),
            Self::EncryptionKey(error) if error.is_read_error => (74, "ENCRYPTION_KEY_UNUSABLE"),
            Self::EncryptionKey(_) => (78, "ENCRYPTION_KEY_UNUSABLE"),
            Self::Node(jeton_raft::StartError::Key(_)) => (78, "ENCRYPTION_KEY_UNUSABLE"),
            Self::TokenKeys(KeysError::Read { .. }) => (74, "KEYS_UNUSABLE"),
            Self::TokenKeys(_) => (78, "KEYS_UNUSABLE"),
            Self::Audit { .. } => (74, "AUDIT_LOG_UNWRITABLE"),
            Self::PortInUse { .. } => (75, "PORT_IN_USE"),
            Self::Listen { .. } => (74, "CANNOT_LISTEN"),
            Self::Node(jeton_raft::StartError::Config(_)) => (78, "CONFIGURATION_INVALID"),
            Self::Node(jeton_raft::StartError::InUse(_)) => (75, "DIRECTORY_IN_USE"),
            Self::Node(_) => (74, "NODE_NOT_STARTED"),
        }
    }

    pub(crate) fn from_listen_error(
        address: SocketAddr,
        key: &'static str,
        source: io::Error,
    ) -> Self {
        if source.kind() == io::ErrorKind::AddrInUse {
            Self::PortInUse { address, key, source }
        } else {
            Self::Listen { address, key, source }
        }
    }
}
