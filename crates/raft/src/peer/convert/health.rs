//! Converts the leader's health information about the members to protobuf and back. A `Trouble` is
//! a problem that a member reports, with advice for the operator.

use crate::peer::handler::ClusterHealth;
use crate::peer::pb;
use crate::types::NodeId;
use crate::types::trouble::Trouble;

pub(crate) fn health_to_pb(cluster: &ClusterHealth) -> pb::ClusterHealth {
    let troubles =
        cluster.troubles.iter().map(|(node, trouble)| trouble_to_pb(*node, trouble.clone()));
    pb::ClusterHealth {
        writes_refused_node: cluster.writes_refused.unwrap_or(0),
        members: cluster.members.clone(),
        troubles: troubles.collect(),
        ..pb::ClusterHealth::default()
    }
}

pub(crate) fn trouble_to_pb(node_id: NodeId, trouble: Trouble) -> pb::Trouble {
    let Trouble { kind, description, advice } = trouble;
    pb::Trouble { node_id, kind: kind.name().to_owned(), what: description, advice }
}

pub(crate) fn trouble_from_pb(trouble: pb::Trouble) -> Option<Trouble> {
    Trouble::from_peer(&trouble.kind, trouble.what, trouble.advice)
}

pub(crate) fn health_from_pb(cluster: pb::ClusterHealth) -> ClusterHealth {
    let troubles = cluster.troubles.into_iter();
    let troubles =
        troubles.filter_map(|trouble| Some((trouble.node_id, trouble_from_pb(trouble)?)));

    // The field names the node whose full disk makes the leader refuse writes. It is 0 if there is
    // no such node.
    let full_disk_node = cluster.writes_refused_node;
    ClusterHealth {
        writes_refused: (full_disk_node != 0).then_some(full_disk_node),
        members: cluster.members,
        troubles: troubles.collect(),
    }
}
