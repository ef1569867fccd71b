//! Finds out whether a member that reports a new address has left its old one.
//!
//! If the member still runs there, the process at the new address uses a copy of its data
//! directory. Accepting that copy would turn the original into an "old copy", and stop it. So one
//! timeout is no proof that the member has left: the address must refuse connections, lead to
//! another node, or stay silent for [`SILENCE_MIN`].

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::peer::handler::Introduction;
use crate::peer::{JoinClient, PeerCallError, Peers};
use crate::types::{Member, NodeId};

/// Timeout for one probe. It must be well below the timeout of the introduction that waits for it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an address must stay silent until the member counts as gone from it.
const SILENCE_MIN: Duration = Duration::from_secs(3);

/// What was found at a member's old address.
pub(super) enum OldAddress {
    /// The member no longer runs there.
    Vacated,
    /// Another process runs there as that member, and reports this boot id.
    Occupied { boot_id: u64 },
    /// The member may still run there. Check again.
    Unknown,
}

/// Probes old addresses, and measures how long they stay silent.
#[derive(Default)]
pub(super) struct OldAddressProbes {
    silences: Mutex<BTreeMap<NodeId, Silence>>,
}

/// A series of probes without a response.
#[derive(Clone, Copy)]
struct Silence {
    /// The boot id of the process that has reported the new address.
    boot_id: Option<u64>,
    since: Instant,
}

impl OldAddressProbes {
    /// Checks whether the member that `peer` claims to be still runs at the address `old`.
    pub(super) async fn probe(
        &self,
        client: &JoinClient,
        peers: &Peers,
        peer: &Introduction,
        old: &Member,
    ) -> OldAddress {
        let node = peer.identity.node;
        let started_at = Instant::now();
        // The probe needs a new connection. On a busy machine, the member's open connection may
        // respond where a handshake times out.
        let (response, round_trip) = join(
            client.probe(&old.peer_addr, PROBE_TIMEOUT),
            peers.measure_round_trip(node, old, started_at + PROBE_TIMEOUT),
        )
        .await;

        let result = match response {
            Ok(response) => {
                // Both addresses may lead to the same process, which advertises the new one.
                let is_other_process = response.member.peer_addr != peer.member.peer_addr;
                if response.identity == Some(peer.identity) && is_other_process {
                    OldAddress::Occupied { boot_id: response.boot_id }
                } else {
                    OldAddress::Vacated
                }
            }
            Err(_) if round_trip.is_some() => OldAddress::Unknown,
            Err(PeerCallError::Unreachable { .. }) => return self.record_silence(peer, started_at),
            Err(_) => OldAddress::Vacated,
        };
        self.silences.lock().remove(&node);
        result
    }

    fn record_silence(&self, peer: &Introduction, since: Instant) -> OldAddress {
        let new_silence = Silence { boot_id: peer.boot_ids.last().copied(), since };
        let mut silences = self.silences.lock();
        let silence = silences.entry(peer.identity.node).or_insert(new_silence);
        if silence.boot_id != new_silence.boot_id {
            *silence = new_silence;
        }
        if silence.since.elapsed() >= SILENCE_MIN {
            OldAddress::Vacated
        } else {
            OldAddress::Unknown
        }
    }
}
