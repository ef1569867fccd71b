//! The secrets of a node that `jeton init` or `jeton join` has set up. They are stored in one
//! encrypted file in `keys_dir`, and must never enter the Raft log, a backup or an error.
//!
//! The command line writes the file only while the node is stopped. A running node owns it.

mod encoding;
mod file;
mod store;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use jeton_core::ids::ClusterId;
use jeton_core::text::hex;
use jeton_pki::{PkiError, RecoverySecret};
use jeton_storage::data_dir::former_cluster::FormerCluster;
use jeton_tls::TlsError;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

pub(crate) use store::{KeyStore, KeyStoreSettings};

/// Everything in a node's keys file.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeKeys {
    /// The command that has created the file.
    pub kind: SetupKind,
    /// The private key of both ports, as PEM text. It never leaves this host.
    pub node_key: Zeroizing<String>,
    /// Proves that a repeated enrolment comes from the host that first used the invitation.
    pub retry_secret: [u8; 32],
    /// The cluster's keys. `None` until a joining node has received them.
    pub shared: Option<SharedKeys>,
    /// The key hashes of the nodes that the peer port trusts.
    pub trusted: BTreeSet<[u8; 32]>,
    /// The version of the cluster's list from which `trusted` was copied.
    pub trust_version: u64,
    /// The keys that replace `shared` if the cluster commits a rekey at this version.
    pub staged: Option<(u64, SharedKeys)>,
    /// The node's cluster, once that lists the node as a member.
    pub cluster: Option<ClusterId>,
}

/// How a node was set up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetupKind {
    /// By `jeton init`.
    Init,
    /// By `jeton init --restore`.
    Restore,
    /// By `jeton join`.
    Join,
}

/// The keys that all members have. They grant neither membership nor an operator's rights.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedKeys {
    /// The certificate of the operators' CA, as PEM text. No node has its key.
    pub operators_ca: String,
    /// The CA that signs the client ports' certificates.
    pub issuing: IssuingCa,
    /// The CA that replaces `issuing` when the current rekey is finished.
    pub next_issuing: Option<IssuingCa>,
    /// The passphrase of automatic backups.
    pub backup_passphrase: Zeroizing<String>,
    /// The environment variables with the location and the credentials of the backups' bucket.
    pub bucket_variables: BTreeMap<String, String>,
    /// The clusters that this one has replaced, the newest first. They may have the same CA.
    pub former_clusters: Vec<FormerCluster>,
}

/// A CA that applications trust.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuingCa {
    /// The certificate, as PEM text.
    pub certificate: String,
    /// The private key, as PEM text.
    pub key: Zeroizing<String>,
}

/// Why a node's keys can't be read, written or used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeysFileError {
    /// An operation on a file failed.
    #[error("can't {operation} {}: check its owner, its permissions and its disk", path.display())]
    Io {
        /// A verb, such as "read".
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The disk key of this file is missing.
    #[error("encryption_keys lacks the key for {}: add it, or replace the node", .0.display())]
    DiskKey(PathBuf),
    /// This file is damaged, or not encrypted.
    #[error("{} is damaged: replace the node, with jeton invite --replace", .0.display())]
    Damaged(PathBuf),
    /// The keys can't be decoded.
    #[error("the keys have an unknown format: use the release that wrote them, or a newer one")]
    Format,
    /// This directory has no keys file, or one without the cluster's keys.
    #[error(
        "{} lacks the cluster's keys: repeat jeton init or jeton join, or replace the node if its \
         keys are lost",
        .0.display()
    )]
    NotSetUp(PathBuf),
    /// A key or a certificate can't be created.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// A port can't use its certificate.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl NodeKeys {
    /// Generates the keys of a new node, which trusts only itself.
    ///
    /// # Errors
    /// Fails if the system has no random numbers.
    pub fn generate(kind: SetupKind) -> Result<Self, KeysFileError> {
        let node_key = jeton_pki::generate_node_key()?;
        Ok(Self {
            kind,
            trusted: [jeton_pki::node_key_hash(&node_key)?].into(),
            node_key,
            retry_secret: jeton_pki::random_secret()?,
            shared: None,
            trust_version: 0,
            staged: None,
            cluster: None,
        })
    }

    /// Returns the hash by which members and invitations pin this node.
    ///
    /// # Errors
    /// Fails if `node_key` is not a private key.
    pub fn key_hash(&self) -> Result<[u8; 32], KeysFileError> {
        Ok(jeton_pki::node_key_hash(&self.node_key)?)
    }

    /// Derives the API key that reads this node's status. No other node accepts it.
    #[must_use]
    pub fn status_key(&self) -> Zeroizing<String> {
        let hash = Sha256::new_with_prefix("jeton status key").chain_update(&*self.node_key);
        Zeroizing::new(format!("jkey_{}", hex::encode(&hash.finalize())))
    }
}

impl SharedKeys {
    /// Derives a cluster's keys, without any variables for a bucket.
    ///
    /// # Errors
    /// Fails only if the cryptography library does.
    pub fn derive(secret: &RecoverySecret) -> Result<Self, KeysFileError> {
        let issuing = secret.issuing_ca()?;
        Ok(Self {
            operators_ca: secret.operators_ca_certificate()?,
            issuing: IssuingCa { certificate: issuing.certificate, key: issuing.key },
            next_issuing: None,
            backup_passphrase: secret.backup_passphrase(),
            bucket_variables: BTreeMap::new(),
            former_clusters: Vec::new(),
        })
    }

    /// Returns whether `secret` is the current recovery secret of these keys.
    #[must_use]
    pub fn is_from(&self, secret: &RecoverySecret) -> bool {
        self.backup_passphrase == secret.backup_passphrase()
    }

    /// Returns the certificates that applications must trust, as PEM text.
    #[must_use]
    pub fn authorities(&self) -> String {
        self.issuing_cas().map(|ca| ca.certificate.as_str()).collect()
    }

    fn issuing_cas(&self) -> impl Iterator<Item = &IssuingCa> {
        std::iter::once(&self.issuing).chain(&self.next_issuing)
    }
}
