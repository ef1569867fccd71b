//! The bytes of keys in the file and between nodes: a version byte, then a protobuf message.
//! A released tag never changes its meaning.

use std::collections::BTreeMap;

use jeton_core::ids::ClusterId;
use jeton_storage::data_dir::former_cluster::FormerCluster;
use jeton_tls::{MinTlsVersion, ServerIdentity, TlsPort};
use prost::Message;
use zeroize::Zeroizing;

use super::{IssuingCa, KeysFileError, NodeKeys, SetupKind, SharedKeys};

const FORMAT_VERSION: u8 = 1;

#[derive(Message)]
#[prost(skip_debug)]
struct NodeKeysMessage {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    node_key: String,
    #[prost(bytes = "vec", tag = "3")]
    retry_secret: Vec<u8>,
    #[prost(message, optional, tag = "4")]
    shared: Option<SharedKeysMessage>,
    #[prost(bytes = "vec", repeated, tag = "5")]
    trusted: Vec<Vec<u8>>,
    #[prost(uint64, tag = "6")]
    trust_version: u64,
    #[prost(uint64, tag = "7")]
    staged_version: u64,
    #[prost(message, optional, tag = "8")]
    staged: Option<SharedKeysMessage>,
    #[prost(bytes = "vec", optional, tag = "9")]
    cluster: Option<Vec<u8>>,
}

#[derive(Message)]
#[prost(skip_debug)]
struct SharedKeysMessage {
    #[prost(string, tag = "1")]
    operators_ca: String,
    #[prost(message, required, tag = "2")]
    issuing: IssuingCaMessage,
    #[prost(message, optional, tag = "3")]
    next_issuing: Option<IssuingCaMessage>,
    #[prost(string, tag = "4")]
    backup_passphrase: String,
    #[prost(btree_map = "string, string", tag = "5")]
    bucket_variables: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "6")]
    former_clusters: Vec<FormerClusterMessage>,
}

#[derive(Message)]
struct FormerClusterMessage {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(string, repeated, tag = "2")]
    members: Vec<String>,
}

#[derive(Message)]
#[prost(skip_debug)]
struct IssuingCaMessage {
    #[prost(string, tag = "1")]
    certificate: String,
    #[prost(string, tag = "2")]
    key: String,
}

impl NodeKeys {
    pub(super) fn encode(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(encode_versioned(&NodeKeysMessage {
            kind: match self.kind {
                SetupKind::Init => 1,
                SetupKind::Restore => 2,
                SetupKind::Join => 3,
            },
            node_key: self.node_key.to_string(),
            retry_secret: self.retry_secret.to_vec(),
            shared: self.shared.as_ref().map(SharedKeys::to_message),
            trusted: self.trusted.iter().map(|hash| hash.to_vec()).collect(),
            trust_version: self.trust_version,
            staged_version: self.staged.as_ref().map_or(0, |(version, _)| *version),
            staged: self.staged.as_ref().map(|(_, keys)| keys.to_message()),
            cluster: self.cluster.map(|cluster| cluster.0.to_vec()),
        }))
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, KeysFileError> {
        let message: NodeKeysMessage = decode_versioned(bytes)?;
        let staged = message.staged.map(SharedKeys::from_message).transpose()?;
        Ok(Self {
            kind: match message.kind {
                1 => SetupKind::Init,
                2 => SetupKind::Restore,
                3 => SetupKind::Join,
                _ => return Err(KeysFileError::Format),
            },
            node_key: Zeroizing::new(message.node_key),
            retry_secret: to_array(message.retry_secret)?,
            shared: message.shared.map(SharedKeys::from_message).transpose()?,
            trusted: message.trusted.into_iter().map(to_array::<32>).collect::<Result<_, _>>()?,
            trust_version: message.trust_version,
            staged: staged.map(|keys| (message.staged_version, keys)),
            cluster: message.cluster.map(to_array).transpose()?.map(ClusterId),
        })
    }
}

impl SharedKeys {
    /// Encodes the keys for another node. The bytes are not encrypted.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode_versioned(&self.to_message())
    }

    /// Decodes the bytes of [`SharedKeys::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are malformed, or if a node couldn't start with these keys.
    pub fn decode(bytes: &[u8]) -> Result<Self, KeysFileError> {
        let keys = Self::from_message(decode_versioned(bytes)?)?;
        if keys.backup_passphrase.is_empty() {
            return Err(KeysFileError::Format);
        }
        keys.issuing_cas().try_for_each(|ca| keys.try_client_port(ca))?;
        Ok(keys)
    }

    /// Builds a client port as a trial, with a certificate that `ca` issues for its own key.
    fn try_client_port(&self, ca: &IssuingCa) -> Result<(), KeysFileError> {
        let IssuingCa { certificate: issuer, key } = ca;
        let names = ["localhost".to_owned()];
        let (now_unix_s, _) = jeton_pki::validity_unix_s(issuer)?;
        let certificate =
            &jeton_pki::issue_server_certificate(issuer, key, key, &names, now_unix_s)?;
        let identity = ServerIdentity { certificate, key, issuer, callers_ca: &self.operators_ca };
        TlsPort::for_clients(MinTlsVersion::default(), &identity)?;
        Ok(())
    }

    fn to_message(&self) -> SharedKeysMessage {
        let convert = |ca: &IssuingCa| IssuingCaMessage {
            certificate: ca.certificate.clone(),
            key: ca.key.to_string(),
        };
        let former_clusters = self.former_clusters.iter().map(|former| FormerClusterMessage {
            id: former.id.0.to_vec(),
            members: former.members.clone(),
        });
        SharedKeysMessage {
            operators_ca: self.operators_ca.clone(),
            issuing: convert(&self.issuing),
            next_issuing: self.next_issuing.as_ref().map(convert),
            backup_passphrase: self.backup_passphrase.to_string(),
            bucket_variables: self.bucket_variables.clone(),
            former_clusters: former_clusters.collect(),
        }
    }

    fn from_message(message: SharedKeysMessage) -> Result<Self, KeysFileError> {
        let convert = |ca: IssuingCaMessage| IssuingCa {
            certificate: ca.certificate,
            key: Zeroizing::new(ca.key),
        };
        let former_clusters = message.former_clusters.into_iter().map(|former| {
            to_array(former.id)
                .map(|id| FormerCluster { id: ClusterId(id), members: former.members })
        });
        Ok(Self {
            operators_ca: message.operators_ca,
            issuing: convert(message.issuing),
            next_issuing: message.next_issuing.map(convert),
            backup_passphrase: Zeroizing::new(message.backup_passphrase),
            bucket_variables: message.bucket_variables,
            former_clusters: former_clusters.collect::<Result<_, _>>()?,
        })
    }
}

fn encode_versioned(message: &impl Message) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1 + message.encoded_len());
    bytes.push(FORMAT_VERSION);
    message.encode(&mut bytes).expect("a vector grows as needed");
    bytes
}

fn decode_versioned<M: Message + Default>(bytes: &[u8]) -> Result<M, KeysFileError> {
    let message = bytes.strip_prefix(&[FORMAT_VERSION]).ok_or(KeysFileError::Format)?;
    M::decode(message).map_err(|_| KeysFileError::Format)
}

fn to_array<const N: usize>(bytes: Vec<u8>) -> Result<[u8; N], KeysFileError> {
    bytes.try_into().map_err(|_| KeysFileError::Format)
}
