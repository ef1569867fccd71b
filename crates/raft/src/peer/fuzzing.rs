//! Decodes what peers send and what the log stores, for the fuzz targets in `fuzz/`. Nothing else
//! uses this.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;

use super::{convert, pb};
use crate::types::encoding::{decode_log_id, decode_record, decode_vote};
use crate::types::{
    AppendRequest, Entry, Member, Payload, Proposal, RaftMembership, SnapshotMeta,
    StoredMembership, log_id, vote,
};

/// Decodes a message from a peer. The first byte selects the message type. Returns whether the
/// remaining bytes are a valid message of that type.
pub fn peer_message(bytes: &[u8]) -> bool {
    fn is_decodable<M: Message + Default, T, E>(
        bytes: &[u8],
        read: impl Fn(M) -> Result<T, E>,
    ) -> bool {
        M::decode(bytes).is_ok_and(|message| read(message).is_ok())
    }

    let Some((kind, bytes)) = bytes.split_first() else { return false };
    match kind {
        0 => is_decodable(bytes, convert::append_from_pb),
        1 => is_decodable(bytes, convert::snapshot_begin_from_pb),
        2 => is_decodable(bytes, convert::append_result_from_pb),
        3 => is_decodable(bytes, convert::vote_request_from_pb),
        4 => is_decodable(bytes, convert::vote_response_from_pb),
        5 => is_decodable(bytes, convert::transfer_from_pb),
        6 => is_decodable(bytes, convert::transfer_result_from_pb),
        7 => is_decodable(bytes, convert::probe_response_from_pb),
        8 => is_decodable(bytes, convert::offer_from_pb),
        9 => is_decodable(bytes, convert::introduction_response_from_pb),
        10 => is_decodable(bytes, |request: pb::IntroduceRequest| {
            convert::introduction_from_pb(request.caller)
        }),
        11 => is_decodable(bytes, |request: pb::ReportRequest| {
            convert::digests_from_pb(request.digests)
        }),
        _ => false,
    }
}

/// Returns a valid append and snapshot message as fuzzing seeds. `entry` is an encoded state
/// machine entry.
#[must_use]
pub fn peer_messages(entry: &[u8]) -> Vec<Vec<u8>> {
    let term = 3;
    let leader = 1;
    let is_committed = true;
    let vote = vote(term, leader, is_committed);
    let id_at = |index| log_id(term, leader, index);
    let member_with_id =
        |id| (id, Member { peer_addr: format!("node{id}:7402"), ..Member::default() });
    let members = BTreeMap::from([1, 2, 3].map(member_with_id));
    let membership = RaftMembership::new(vec![BTreeSet::from([1, 2])], members).unwrap_or_default();
    let proposal = Proposal::from(Bytes::copy_from_slice(entry));

    let meta = SnapshotMeta {
        last_log_id: Some(id_at(6)),
        last_membership: StoredMembership::new(Some(id_at(2)), membership.clone()),
    };

    let payloads = [Payload::Blank, Payload::Normal(proposal), Payload::Membership(membership)];
    let append = AppendRequest {
        vote,
        prev_log_id: Some(id_at(6)),
        entries: (7..)
            .zip(payloads)
            .map(|(i, payload)| Entry { log_id: id_at(i), payload })
            .collect(),
        leader_commit: Some(id_at(6)),
    };

    // Each seed begins with the type byte that `peer_message` expects.
    let begin = convert::snapshot_begin_to_pb(&vote, &meta, "base".to_owned(), 4_096);
    let append = convert::append_to_pb(&append).encode_to_vec();
    vec![[vec![0], append].concat(), [vec![1], begin.encode_to_vec()].concat()]
}

/// Decodes a record of the log.
pub fn record(index: u64, bytes: Bytes) {
    drop(decode_record(index, bytes));
}

/// Decodes `bytes` both as a stored vote and as a stored log id, and discards the results.
pub fn marks(bytes: &[u8]) {
    drop((decode_vote(bytes), decode_log_id(bytes)));
}
