//! Detects members that differ in a setting on which all members must agree.
//!
//! Each node appends these settings to its member report. Leaders of every release pass the reports
//! on to all members, so any node can compare them.

use std::collections::BTreeMap;

use jeton_raft::{HealthProblem, NodeId, NodeStatus};
use prost::Message;

/// A node's values of the settings on which all members must agree.
#[derive(Clone, PartialEq, Message)]
pub struct SharedSettings {
    /// The values by the settings' names. Any identity can read them in the cluster's status if
    /// they differ, so they must not contain secrets. Their format must be the same in all
    /// releases.
    #[prost(btree_map = "string, string", tag = "101")]
    pub values: BTreeMap<String, String>,
}

/// Returns a problem for each setting in which the reachable members differ.
pub(crate) fn find_problems(status: &NodeStatus) -> Vec<HealthProblem> {
    let mut settings_by_node = BTreeMap::new();
    for member in status.members.iter().filter(|member| member.reachable == Some(true)) {
        if let Ok(settings) = SharedSettings::decode(member.health.report.clone()) {
            settings_by_node.insert(member.id, settings);
        }
    }
    compare(&settings_by_node)
}

/// Compares each setting among the nodes that report it. Older releases report fewer, or none.
fn compare(settings_by_node: &BTreeMap<NodeId, SharedSettings>) -> Vec<HealthProblem> {
    let mut by_setting: BTreeMap<&str, BTreeMap<&str, Vec<NodeId>>> = BTreeMap::new();
    for (node, settings) in settings_by_node {
        for (setting, value) in &settings.values {
            by_setting.entry(setting).or_default().entry(value).or_default().push(*node);
        }
    }

    let mut problems = Vec::new();
    for (setting, nodes_by_value) in by_setting {
        if nodes_by_value.len() > 1 {
            let values = describe_values(&nodes_by_value);
            problems.push(HealthProblem::SettingsDiffer { setting: setting.to_owned(), values });
        }
    }
    problems
}

fn describe_values(nodes_by_value: &BTreeMap<&str, Vec<NodeId>>) -> String {
    let mut descriptions = Vec::new();
    for (value, nodes) in nodes_by_value {
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        descriptions.push(format!("{value} on {noun} {}", ids.join(" and ")));
    }
    descriptions.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access_control(value: &str) -> SharedSettings {
        SharedSettings { values: [("access_control".to_owned(), value.to_owned())].into() }
    }

    #[test]
    fn comparison_of_settings_ignores_nodes_that_do_not_report_the_setting() {
        let mut nodes = BTreeMap::from([(1, access_control("true")), (2, access_control("true"))]);
        nodes.insert(3, SharedSettings::default());
        assert_eq!(compare(&nodes), []);

        nodes.insert(3, access_control("false"));
        assert_eq!(
            compare(&nodes)[0].to_string(),
            "the members differ in the setting access_control: false on node 3, true on nodes 1 \
             and 2"
        );
    }
}
