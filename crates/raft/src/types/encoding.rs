//! Encodes openraft's types for the log, for the metadata of checkpoints and snapshots, and for
//! peers.
//!
//! openraft changes its own serialized forms with every alpha, so none of them is stored. Every
//! byte that outlives the process is written here, with a version in front.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use jeton_core::codec;
use jeton_core::level::UnsupportedLevel;
use serde::{Deserialize, Serialize};

use super::{
    Entry, LeaderId, LogId, Member, NodeId, Payload, Proposal, RaftMembership, Vote, log_id, vote,
};

/// An error while decoding stored or received bytes. The bytes have passed a checksum, so they are
/// not corrupt: another release wrote them.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The input is shorter than the fixed-size part of its encoding.
    #[error("{what} ends too early, after {len} bytes")]
    Short { what: &'static str, len: usize },
    /// A version or kind that this program does not know.
    #[error("{what} has the unknown number {found}: a newer release wrote it")]
    Unknown { what: &'static str, found: u8 },
    /// The inner value does not decode.
    #[error("{what} can't be decoded")]
    Decode { what: &'static str, source: codec::DecodeError },
    /// The state has a feature level that this release doesn't support.
    #[error(transparent)]
    UnsupportedLevel(#[from] UnsupportedLevel),
    /// A membership lists a voter for which it has no node entry.
    #[error("a membership without nodes for all of its voters")]
    Membership,
}

/// Size of an encoded log id: term, leader's node id and index, each as a big-endian `u64`.
pub const LOG_ID_BYTES: usize = 24;
/// Size of an encoded vote: eight bytes each for the term and the node id, and one for the flag.
const VOTE_BYTES: usize = 17;

/// Encodes a log id.
pub fn encode_log_id(id: &LogId) -> Bytes {
    let leader = id.committed_leader_id();
    [leader.term, leader.node_id, id.index()].map(u64::to_be_bytes).concat().into()
}

/// Decodes a log id.
///
/// # Errors
/// [`FormatError::Short`] if bytes are missing.
pub fn decode_log_id(mut bytes: &[u8]) -> Result<LogId, FormatError> {
    if bytes.len() < LOG_ID_BYTES {
        return Err(FormatError::Short { what: "a log id", len: bytes.len() });
    }

    let term = bytes.get_u64();
    let node = bytes.get_u64();
    Ok(log_id(term, node, bytes.get_u64()))
}

/// Encodes a vote: term, node id, whether a quorum granted it.
pub fn encode_vote(vote: &Vote) -> Bytes {
    let LeaderId { term, node_id } = vote.leader_id();
    let committed_flag = [u8::from(vote.is_committed())];
    [&term.to_be_bytes()[..], &node_id.to_be_bytes(), &committed_flag].concat().into()
}

/// Decodes a vote.
///
/// # Errors
/// [`FormatError::Short`] if bytes are missing.
pub fn decode_vote(mut bytes: &[u8]) -> Result<Vote, FormatError> {
    if bytes.len() < VOTE_BYTES {
        return Err(FormatError::Short { what: "a vote", len: bytes.len() });
    }

    let term = bytes.get_u64();
    let node = bytes.get_u64();
    Ok(vote(term, node, bytes.get_u8() != 0))
}

/// The stored form of a membership, which uses plain lists instead of openraft's types.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct MembershipForm {
    /// The sets of voters: normally one, but two while the voters change (joint consensus).
    configs: Vec<Vec<NodeId>>,
    nodes: Vec<(NodeId, Member)>,
}

const MEMBERSHIP_BYTES_MAX: usize = 1024 * 1024;

/// Encodes a membership.
pub fn encode_membership(membership: &RaftMembership) -> Bytes {
    let stored_membership = MembershipForm {
        configs: membership
            .get_joint_config()
            .iter()
            .map(|config| config.iter().copied().collect())
            .collect(),
        nodes: membership.nodes().map(|(id, member)| (*id, member.clone())).collect(),
    };
    codec::encode(&stored_membership).into()
}

/// Decodes a membership.
///
/// # Errors
/// [`FormatError`] if the bytes can't be decoded, or if a voter has no node entry.
pub fn decode_membership(bytes: &[u8]) -> Result<RaftMembership, FormatError> {
    let stored_membership: MembershipForm = codec::decode(bytes, MEMBERSHIP_BYTES_MAX)
        .map_err(|source| FormatError::Decode { what: "a membership", source })?;
    let voter_sets: Vec<BTreeSet<NodeId>> =
        stored_membership.configs.into_iter().map(|config| config.into_iter().collect()).collect();
    let nodes: BTreeMap<NodeId, Member> = stored_membership.nodes.into_iter().collect();

    if voter_sets.is_empty() && nodes.is_empty() {
        return Ok(RaftMembership::default());
    }
    RaftMembership::new(voter_sets, nodes).map_err(|_| FormatError::Membership)
}

const KIND_BLANK: u8 = 0;
const KIND_NORMAL: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;

/// Encodes a payload as (kind, bytes). The bytes of a `Payload::Normal` are shared, not copied.
pub fn encode_payload(payload: &Payload) -> (u8, Bytes) {
    match payload {
        Payload::Blank => (KIND_BLANK, Bytes::new()),
        Payload::Normal(proposal) => (KIND_NORMAL, proposal.bytes.clone()),
        Payload::Membership(membership) => (KIND_MEMBERSHIP, encode_membership(membership)),
    }
}

/// Decodes a payload. A `Payload::Normal` keeps `bytes` unchanged, because its commands are decoded
/// only when the entry is applied.
///
/// # Errors
/// [`FormatError`] if the kind is unknown or a membership does not decode.
pub fn decode_payload(kind: u8, bytes: Bytes) -> Result<Payload, FormatError> {
    match kind {
        KIND_BLANK => Ok(Payload::Blank),
        KIND_NORMAL => Ok(Payload::Normal(Proposal::from(bytes))),
        KIND_MEMBERSHIP => decode_membership(&bytes).map(Payload::Membership),
        found => Err(FormatError::Unknown { what: "a log entry's kind", found }),
    }
}

const RECORD_VERSION: u8 = 1;
/// One byte each for the version and the kind, and eight each for the term and the node id.
const RECORD_HEADER_BYTES: usize = 18;

/// Encodes a log record: version, kind, term, leader's node id, payload. The index is omitted,
/// because the log stores it separately.
pub fn encode_record(entry: &Entry) -> Bytes {
    let (kind, payload) = encode_payload(&entry.payload);
    let mut out = BytesMut::with_capacity(RECORD_HEADER_BYTES + payload.len());
    out.put_u8(RECORD_VERSION);
    out.put_u8(kind);
    out.put_u64(entry.log_id.committed_leader_id().term);
    out.put_u64(entry.log_id.committed_leader_id().node_id);
    out.put_slice(&payload);
    out.freeze()
}

/// Decodes a log record.
///
/// # Errors
/// [`FormatError`] if the record is in a form that this release doesn't know.
pub fn decode_record(index: u64, mut bytes: Bytes) -> Result<Entry, FormatError> {
    let (kind, id) = decode_record_header(index, &bytes)?;
    bytes.advance(RECORD_HEADER_BYTES);
    Ok(Entry { log_id: id, payload: decode_payload(kind, bytes)? })
}

/// Decodes the kind and log id of a log record, without its payload.
///
/// # Errors
/// [`FormatError`] if the record is too short, or has an unknown version.
pub fn decode_record_header(index: u64, mut bytes: &[u8]) -> Result<(u8, LogId), FormatError> {
    if bytes.len() < RECORD_HEADER_BYTES {
        return Err(FormatError::Short { what: "a log record", len: bytes.len() });
    }
    match bytes.get_u8() {
        RECORD_VERSION => {}
        found => return Err(FormatError::Unknown { what: "a log record's version", found }),
    }

    let kind = bytes.get_u8();
    let term = bytes.get_u64();
    let node = bytes.get_u64();
    Ok((kind, log_id(term, node, index)))
}
