//! `jeton cluster status`: shows the cluster as one node sees it.
//!
//! A member's feature level (`level`) is the newest version of the data format that it supports.
//! The cluster raises its own feature level only when all members support the new one.

use std::collections::BTreeMap;
use std::time::Duration;

use jeton_client::admin::{ClusterStatus, Member, MemberReport, NodeState, Problem};
use jeton_core::text::rounded_duration;

use super::local_checks;
use super::manual::page;
use jeton_cli_base::output::numbers::format_count;
use jeton_cli_base::output::{CliOutput, Json, or_dash};

/// A problem of the cluster or a node.
pub struct ProblemReport {
    /// `CRITICAL` or `WARNING`.
    pub severity: &'static str,
    /// The machine-readable name, such as `no_leader`.
    pub kind: String,
    /// The human-readable description.
    pub what: String,
    pub advice: String,
    /// The affected member, if the problem names one.
    pub node_id: Option<u64>,
}

impl From<Problem> for ProblemReport {
    fn from(problem: Problem) -> Self {
        let severity = if problem.critical { "CRITICAL" } else { "WARNING" };
        let Problem { kind, what, advice, node_id, .. } = problem;
        Self { severity, kind, what, advice, node_id }
    }
}

impl ProblemReport {
    /// Creates a report, without a node id, for a problem that the CLI itself detected.
    pub fn new(severity: &'static str, kind: &str, what: String, advice: &str) -> Self {
        Self { severity, kind: kind.to_owned(), what, advice: advice.to_owned(), node_id: None }
    }

    /// Formats the problem, its remedy and its manual page as one sentence.
    pub fn sentence(&self) -> String {
        let manual_page = page(&self.kind);
        match self.advice.as_str() {
            "" => format!("{} (see {manual_page})", self.what),
            advice => format!("{}: {advice} (see {manual_page})", self.what),
        }
    }

    /// Formats the problem as JSON.
    pub fn output(self) -> CliOutput {
        CliOutput::default()
            .json("severity", self.severity)
            .json("page", page(&self.kind))
            .json("kind", self.kind)
            .json("what", self.what)
            .json("advice", self.advice)
            .json("node_id", self.node_id)
    }
}

/// Formats the cluster's status.
pub fn output(status: ClusterStatus) -> CliOutput {
    let why_not_ready = status.not_ready.clone();
    let (state, output) = match status.state {
        NodeState::Starting | NodeState::Waiting => {
            let state = if status.state == NodeState::Starting { "STARTING" } else { "WAITING" };
            let reason = why_not_ready.clone().unwrap_or_default();
            (state, CliOutput::default().row("state", state).row("why", reason))
        }
        _ => ("RUNNING", member_table(&status)),
    };

    let problems = status.problems.into_iter().map(|problem| ProblemReport::from(problem).output());
    let members = status.members.iter().map(member_json);
    let digests = status.digests.into_iter().map(|(position, digest)| {
        CliOutput::default().json("position", position.to_string()).json("digest", digest)
    });

    output
        .json("cluster", status.cluster.map(|cluster| cluster.to_string()))
        .json("node_id", status.node_id)
        .json("leader_id", status.leader_id)
        .json("term", status.term)
        .json("state", state)
        .json("ready", why_not_ready.is_none())
        .json("why_not_ready", why_not_ready)
        .json("problems", problems.collect::<Json>())
        .json("failure_tolerance", status.failure_tolerance)
        .json("missing_members", status.missing_members)
        .json("position", status.position.to_string())
        .json("last_log_index", status.last_log_index)
        .json("applied_index", status.applied_index)
        .json("checkpoint_index", status.checkpoint_index)
        .json("base_index", status.base_index)
        .json("log_syncs", status.log_syncs)
        .json("log_entries", status.log_entries)
        .json("commands_applied", status.commands_applied)
        .json("version", status.version)
        .json("started_at_unix_ms", status.started_at.0)
        .json("clock_unix_ms", status.clock.0)
        .json("clock_ahead_ms", status.clock_ahead_ms)
        .json("clock_jump_ms", status.clock_jump.0)
        .json("level", status.level)
        .json("unprotected", status.unprotected)
        .json("local_checks", status.local_checks.is_some())
        .json("local_record_kinds", status.local_checks.unwrap_or_default())
        .json("members", members.collect::<Json>())
        .json("digests", digests.collect::<Json>())
}

fn member_json(member: &Member) -> CliOutput {
    let round_trips = member.round_trips.iter().map(|(node, round_trip)| {
        CliOutput::default().json("node_id", *node).json("micros", round_trip.as_micros() as u64)
    });
    CliOutput::default()
        .json("node_id", member.node_id)
        .json("role", role(member))
        .json("peer_address", &*member.peer_address)
        .json("client_address", &*member.client_address)
        .json("lag_entries", member.lag_entries)
        .json("lag_ms", member.lag.map(|lag| lag.as_millis() as u64))
        .json("healthy", member.healthy)
        .json("clock_skew_ms", member.clock_skew_ms)
        .json("level", member.level)
        .json("reachable", member.reachable)
        .json("silent_ms", member.silent.map(|silent| silent.as_millis() as u64))
        .json("disk_full", member.disk_full)
        .json("name", member.name.as_deref())
        .json("version", member.version.as_deref())
        .json("up_ms", member.report.up_ms)
        .json("cpu_ms", member.report.cpu_ms)
        .json("encrypted", member.report.encrypted)
        .json("files_to_replace", member.report.files_to_replace)
        .json("disk_free_bytes", member.report.disk_free_bytes)
        .json("backup_at_unix_ms", member.report.backup_at_unix_ms)
        .json("checks_local", member.checks.checks_local)
        .json("checks_by_round", member.checks.checks_by_round)
        .json("awaited_node_id", member.checks.awaited_node_id)
        .json("awaited_ms", member.checks.awaited_ms)
        .json("leader_priority", member.leader_priority)
        .json("round_trips", round_trips.collect::<Json>())
}

pub fn role(member: &Member) -> &'static str {
    if member.leader {
        "leader"
    } else if member.voter {
        "voter"
    } else {
        "learner"
    }
}

/// Describes how many more nodes the cluster can lose, and which voters reduce that number. Returns
/// `None` if the number is unknown, and for a single node.
pub fn describe_tolerance(status: &ClusterStatus) -> Option<String> {
    if status.members.len() == 1 {
        return None;
    }
    let tolerance = match status.failure_tolerance? {
        0 => "the cluster can't lose another node".to_owned(),
        count => format!("the cluster can lose {}", format_count(u64::from(count), "node")),
    };

    let unhealthy: Vec<String> = status
        .members
        .iter()
        .filter(|member| member.voter && member.healthy == Some(false))
        .map(|member| format!("node {}", member.node_id))
        .collect();
    // Among five voters, a single cut link makes one of them unhealthy, but costs no tolerance.
    let voter_count = status.members.iter().filter(|member| member.voter).count() as u32;
    let is_undiminished = voter_count >= 5 && status.failure_tolerance? == (voter_count - 1) / 2;
    if unhealthy.is_empty() || is_undiminished {
        return Some(tolerance);
    }
    Some(format!("{tolerance}, because of {}", unhealthy.join(" and ")))
}

/// Returns the result of [`describe_tolerance`] as a sentence.
pub fn tolerance_note(status: &ClusterStatus) -> Option<String> {
    describe_tolerance(status).map(|text| format!("{}.", capitalized(&text)))
}

/// Formats the known round-trip times between reachable members.
fn round_trips_note(members: &[Member]) -> Option<String> {
    // Both members of a pair measure the round trip. Use the shorter measurement.
    let mut round_trips_by_pair: BTreeMap<(u64, u64), Duration> = BTreeMap::new();
    for member in members {
        for (other, round_trip) in &member.round_trips {
            let node_pair = (member.node_id.min(*other), member.node_id.max(*other));
            round_trips_by_pair
                .entry(node_pair)
                .and_modify(|shortest| *shortest = (*shortest).min(*round_trip))
                .or_insert(*round_trip);
        }
    }

    let is_unreachable =
        |id| members.iter().any(|member| member.node_id == id && member.reachable == Some(false));
    round_trips_by_pair.retain(|&(a, b), _| !is_unreachable(a) && !is_unreachable(b));

    let format_pair = |((a, b), round_trip): (&(u64, u64), &Duration)| {
        format!("{a}–{b} {:.1} ms", round_trip.as_secs_f64() * 1_000.0)
    };
    let pairs: Vec<String> = round_trips_by_pair.iter().map(format_pair).collect();
    (!pairs.is_empty()).then(|| format!("Round trips: {}", pairs.join(", ")))
}

/// Returns a note with each member's priority for becoming the leader, unless all priorities are
/// equal.
fn priorities_note(members: &[Member]) -> Option<String> {
    let known_priorities =
        || members.iter().filter_map(|member| Some((member.node_id, member.leader_priority?)));
    let (_, first) = known_priorities().next()?;
    let descriptions: Vec<String> =
        known_priorities().map(|(node, priority)| format!("node {node} has {priority}")).collect();

    if known_priorities().all(|(_, priority)| priority == first) {
        return None;
    }
    Some(format!("Leader priorities: {}", descriptions.join(", ")))
}

/// Returns the names in the members' certificates, if any member has presented one.
fn certificate_names_note(members: &[Member]) -> Option<String> {
    if members.iter().all(|member| member.name.is_none()) {
        return None;
    }

    let format_member_name = |member: &Member| {
        let name = member.name.as_deref().unwrap_or("no certificate yet");
        format!("{} {name}", member.node_id)
    };
    let names: Vec<String> = members.iter().map(format_member_name).collect();
    Some(format!("Certificates: {}", names.join(", ")))
}

/// Returns a note on the members whose old release prevents the cluster from raising its level.
/// Returns `None` unless `status` comes from the leader, because only the leader knows every
/// member's level.
fn pending_feature_level_note(status: &ClusterStatus) -> Option<String> {
    let highest_level = status.members.iter().filter_map(|member| member.level).max()?;
    if status.leader_id != Some(status.node_id) || highest_level <= status.level {
        return None;
    }

    // A member whose level is unknown counts as outdated.
    let outdated_members = status
        .members
        .iter()
        .filter(|member| member.level.is_none_or(|level| level < highest_level));
    let outdated_node_ids: Vec<_> =
        outdated_members.map(|member| member.node_id.to_string()).collect();
    if !outdated_node_ids.is_empty() {
        let nodes = outdated_node_ids.join(", ");
        return Some(format!("Level {highest_level} waits for newer releases on: {nodes}"));
    }

    let mut kinds = status.problems.iter().map(|problem| problem.kind.as_str());
    let is_held = kinds.any(|kind| matches!(kind, "level_held" | "level_passed"));
    (!is_held).then(|| format!("Level {highest_level} comes into force in a moment"))
}

/// Returns a member's state as the responding node sees it.
pub fn member_state(status: &ClusterStatus, member: &Member) -> String {
    // `silent` is the time for which the member has not responded.
    if let Some(silent) = member.silent {
        return format!("unreachable for {}", rounded_duration(silent));
    }

    let is_responding_node = member.node_id == status.node_id;
    // A problem without a node id concerns the responding node.
    let member_problem = status.problems.iter().find(|problem| match problem.node_id {
        None => is_responding_node && problem.critical,
        node => node == Some(member.node_id),
    });

    if let Some(problem) = member_problem {
        return problem.kind.replace('_', " ");
    }
    match member.reachable {
        Some(true) => "ok".to_owned(),
        Some(false) => "unreachable".to_owned(),
        None => "–".to_owned(),
    }
}

/// Describes whether a member encrypts its files, and how many old files it still has to rewrite
/// under its current encryption settings.
fn describe_encryption(report: &MemberReport) -> Option<String> {
    let encryption_label = if report.encrypted? { "yes" } else { "no" };
    Some(match report.files_to_replace {
        None | Some(0) => encryption_label.to_owned(),
        Some(files) => format!("{encryption_label}, {files} old files left"),
    })
}

/// Begins a sentence with a capital letter.
pub fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

/// Formats the status of a running cluster as a table of members, followed by notes.
fn member_table(status: &ClusterStatus) -> CliOutput {
    let headings = [
        "NODE",
        "ROLE",
        "STATE",
        "CLIENTS",
        "PEERS",
        "BEHIND",
        "CLOCK",
        "LEVEL",
        "VERSION",
        "UP",
        "ENCRYPTED",
    ];
    let mut output = CliOutput::with_headings(headings);
    for member in &status.members {
        let marker = if member.node_id == status.node_id { "*" } else { "" };
        output = output.cells([
            format!("{}{marker}", member.node_id),
            role(member).to_owned(),
            member_state(status, member),
            member.client_address.clone(),
            member.peer_address.clone(),
            or_dash(member.lag_entries),
            or_dash(member.clock_skew_ms.map(|ms| format!("{ms:+} ms"))),
            or_dash(member.level),
            or_dash(member.version.as_ref()),
            or_dash(member.report.up_ms.map(|ms| rounded_duration(Duration::from_millis(ms)))),
            or_dash(describe_encryption(&member.report)),
        ]);
    }

    // Separate the problem that keeps the node from being ready. It is printed in a note of its
    // own, and must not appear again among the other problems.
    let (readiness_problems, other_problems): (Vec<_>, Vec<_>) = status
        .problems
        .iter()
        .partition(|problem| Some(&problem.what) == status.not_ready.as_ref());
    let describe_problem = |problem: &Problem| ProblemReport::from(problem.clone()).sentence();
    let not_ready = readiness_problems
        .first()
        .map(|problem| describe_problem(problem))
        .or_else(|| status.not_ready.clone());

    output
        .legend(&[
            ("BEHIND", "counts the log entries that a node lacks"),
            ("CLOCK", "is its distance from the other nodes' time"),
            ("LEVEL", "is the newest version of the data format that it knows"),
        ])
        .note(format!(
            "\nCluster {} is in election term {}. The node with * has answered: it has applied {} \
             of {} log entries, up to the write at position {}, and runs {}. The data format has \
             level {} in force.",
            or_dash(status.cluster.as_ref()),
            status.term,
            status.applied_index,
            status.last_log_index,
            status.position,
            status.version,
            status.level,
        ))
        .notes(tolerance_note(status))
        .notes(round_trips_note(&status.members))
        .notes(priorities_note(&status.members))
        .notes(local_checks::notes(status))
        .notes(pending_feature_level_note(status))
        .notes(not_ready.map(|reason| format!("Not ready: {reason}")))
        .notes(other_problems.into_iter().map(|problem| capitalized(&describe_problem(problem))))
        .notes(certificate_names_note(&status.members))
        .notes(status.unprotected.iter().map(|text| format!("Not protected: {text}")))
}
