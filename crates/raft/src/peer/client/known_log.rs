//! Finds out in one round trip how much of its log a new leader shares with a follower.
//!
//! openraft finds the last matching entry by a binary search over the whole log. Each step takes a
//! round trip, and nothing is committed meanwhile. But a follower rarely lacks more than a few
//! entries, so the leader first sends parallel probes (empty appends) for several of its last
//! entries.
//!
//! Two logs that share an entry also share all earlier entries. So openraft's requests up to the
//! newest entry that the follower has confirmed are acknowledged locally, without a round trip.
//! This includes the commit notices between the steps of the search, which a busy leader sends as
//! soon as nearer followers form a majority.

use std::time::Duration;

use futures::future::join_all;

use super::Peers;
use crate::peer::convert::append_to_pb;
use crate::store::log_store::LogStore;
use crate::types::{AppendRequest, LogId, NodeId, Vote};

/// The number of its recent entries that a new leader looks for in a follower's log, with parallel
/// requests. These entries are at distances of 1, 2, 4, … from the leader's last entry.
const PROBE_COUNT: u32 = 11;

/// The part of the leader's log that a follower has confirmed to have on disk. The confirmation is
/// valid only for the leader that `vote` elected.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConfirmedLogPrefix {
    vote: Vote,
    last_match: Option<LogId>,
}

impl ConfirmedLogPrefix {
    /// Finds out which of the leader's recent entries a follower has, by sending empty appends in
    /// parallel. Failed requests are ignored, because openraft's binary search remains as a
    /// fallback.
    pub(super) async fn probe(
        peers: &Peers,
        log: &LogStore,
        node: NodeId,
        address: &str,
        vote: Vote,
        timeout: Duration,
    ) -> Self {
        let entries = (0..PROBE_COUNT).filter_map(|power| log.id_before_last(1 << power));
        let probes = entries.map(async |entry| {
            let prev_log_id = Some(entry);
            let entries = Vec::new();
            let append = AppendRequest { vote, prev_log_id, entries, leader_commit: None };
            match peers.heartbeat(node, address, append_to_pb(&append), timeout).await {
                Ok(Ok(last_match)) => last_match,
                Ok(Err(_)) | Err(_) => None,
            }
        });
        Self { vote, last_match: join_all(probes).await.into_iter().flatten().max() }
    }

    /// Returns whether the follower has confirmed any entry.
    pub(super) fn has_match(&self) -> bool {
        self.last_match.is_some()
    }

    /// Returns whether the follower is known to have all entries up to the end of `request`.
    pub(super) fn has_entries_through(&self, request: &AppendRequest) -> bool {
        self.has_match() && request.vote == self.vote && last_log_id(request) <= self.last_match
    }
}

/// The newest entry that a follower has once it accepts this request.
pub(super) fn last_log_id(request: &AppendRequest) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}
