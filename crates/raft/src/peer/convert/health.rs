//! Converts the leader's health information about the members to protobuf and back. An `Alarm` is
//! a problem that a member reports, with advice for the operator. On the wire it is `pb::Trouble`.

use crate::peer::handler::ClusterHealth;
use crate::peer::pb;
use crate::types::NodeId;
use crate::types::alarm::Alarm;

pub(crate) fn health_to_pb(cluster: &ClusterHealth) -> pb::ClusterHealth {
    let alarms = cluster.alarms.iter().map(|(node, alarm)| alarm_to_pb(*node, alarm.clone()));
    pb::ClusterHealth {
        writes_refused_node: cluster.writes_refused.unwrap_or(0),
        members: cluster.members.clone(),
        troubles: alarms.collect(),
        ..pb::ClusterHealth::default()
    }
}

pub(crate) fn alarm_to_pb(node_id: NodeId, alarm: Alarm) -> pb::Trouble {
    let Alarm { kind, description, advice, peer } = alarm;
    pb::Trouble { node_id, kind: kind.name().to_owned(), what: description, advice, peer_id: peer }
}

pub(crate) fn alarm_from_pb(alarm: pb::Trouble) -> Option<Alarm> {
    let peer = alarm.peer_id;
    Some(Alarm { peer, ..Alarm::from_peer(&alarm.kind, alarm.what, alarm.advice)? })
}

pub(crate) fn health_from_pb(cluster: pb::ClusterHealth) -> ClusterHealth {
    let alarms = cluster.troubles.into_iter();
    let alarms = alarms.filter_map(|alarm| Some((alarm.node_id, alarm_from_pb(alarm)?)));

    // The field names the node whose full disk makes the leader refuse writes. It is 0 if there is
    // no such node.
    let full_disk_node = cluster.writes_refused_node;
    ClusterHealth {
        writes_refused: (full_disk_node != 0).then_some(full_disk_node),
        members: cluster.members,
        alarms: alarms.collect(),
    }
}
