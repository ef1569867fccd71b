//! `jeton cluster check`: one line and an exit code, for monitoring.
//!
//! The nodes detect the problems. This command only queries several nodes and selects the most
//! authoritative response: that of a ready node, preferably the leader.
//!
//! The *failure tolerance* is the number of voters that may still fail without an outage.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

use jeton_client::Role;
use jeton_client::admin::{ClusterStatus, Member};
use jeton_core::health::{ProblemKind, Scope};
use jeton_core::level::Level;
use jeton_wire::pb::admin_v1 as pb;

use super::status::{ProblemReport, describe_tolerance};
use super::statuses::{EndpointStatus, StatusError, authority, fetch_statuses};
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ConnectionFlags;
use jeton_cli_base::output::exit::{CheckStatus, Exit};
use jeton_cli_base::output::numbers::format_count;
use jeton_cli_base::output::{CliOutput, Json, OutputFormat};

/// Timeout for the question about abandoned joins, which follows the status.
const TRUST_TIMEOUT: Duration = Duration::from_secs(2);

const ABANDONED_JOIN_WARNING: &str = "a host that did not finish jeton join may have the \
    cluster's shared keys: run jeton cluster rekey";

/// Returns whether a command line that failed to parse was meant to be `jeton cluster check`. That
/// command needs its own exit code for usage errors, because monitoring systems would read the
/// normal code 2 as "the cluster is down".
pub fn is_check_command(args: impl IntoIterator<Item = OsString>) -> bool {
    let mut args = args.into_iter().skip_while(|arg| arg != "cluster");
    args.any(|arg| arg == "check")
}

/// Checks all endpoints and prints the result.
pub async fn run(connection: &ConnectionFlags, format: OutputFormat) -> anyhow::Result<Exit> {
    let (check_status, output) = check_endpoints(connection).await;
    format.print(&output)?;
    Ok(Exit::Monitoring(check_status))
}

/// Prints the result of a check that could ask no node, because of the caller's own `error`.
pub fn print_unknown(error: &anyhow::Error, format: OutputFormat) -> anyhow::Result<Exit> {
    let problem = ProblemReport::new("CRITICAL", "no_answer", format!("{error:#}"), "");
    let evaluation =
        Evaluation { result: CheckStatus::Unknown, problems: vec![problem], source: None };
    format.print(&output(evaluation, BTreeSet::new()))?;
    Ok(Exit::Monitoring(CheckStatus::Unknown))
}

/// Queries all endpoints concurrently, and returns the overall status with its report.
pub async fn check_endpoints(connection: &ConnectionFlags) -> (CheckStatus, CliOutput) {
    let statuses = fetch_statuses(connection).await;

    // Warnings about missing protections, such as TLS, are printed but don't affect the exit code,
    // because a private network may make the protections unnecessary.
    let received_statuses = statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
    let mut unprotected: BTreeSet<String> =
        received_statuses.flat_map(|status| status.unprotected.clone()).collect();

    let evaluation = evaluate_statuses(statuses);
    if let Some((endpoint, status)) = &evaluation.source
        && has_abandoned_join(&connection.with_endpoint(endpoint), status).await
    {
        unprotected.insert(ABANDONED_JOIN_WARNING.to_owned());
    }
    (evaluation.result, output(evaluation, unprotected))
}

fn output(evaluation: Evaluation, unprotected: BTreeSet<String>) -> CliOutput {
    let summary = evaluation.summary();
    let Evaluation { result: check_status, problems, source } = evaluation;
    CliOutput::default()
        .json("result", check_status.name())
        .json("exit_code", check_status as u8)
        .note(format!("{}: {summary}", check_status.name()))
        .notes(unprotected.iter().map(|warning| format!("Not protected: {warning}")))
        .json("summary", summary)
        .json("failure_tolerance", source.and_then(|(_, status)| status.failure_tolerance))
        .json("unprotected", Vec::from_iter(unprotected))
        .json("problems", problems.into_iter().map(ProblemReport::output).collect::<Json>())
}

/// Returns whether a host has used an invitation without becoming a member. Only operators may ask
/// that, so the result is `false` for other callers, and after any failure.
async fn has_abandoned_join(connection: &ConnectionFlags, status: &ClusterStatus) -> bool {
    let mut names = status.members.iter().filter_map(|member| member.name.as_deref());
    let has_node_keys = names.any(|name| name.starts_with("urn:jeton:node:"));
    if status.not_ready.is_some() || !has_node_keys || connection.node_credentials.is_some() {
        return false;
    }

    let ask = async {
        let admin = connect::client(connection).await?.admin();
        // A denied call at each check would fill the audit log.
        let grants = admin.who_am_i(TRUST_TIMEOUT).await?.grants;
        if grants.iter().all(|grant| grant.role != Role::Operator) {
            return Ok(false);
        }
        anyhow::Ok(admin.get_trust(pb::GetTrustRequest {}, TRUST_TIMEOUT).await?.abandoned_join)
    };
    matches!(tokio::time::timeout(TRUST_TIMEOUT, ask).await, Ok(Ok(true)))
}

/// The combined result of all endpoints.
pub struct Evaluation {
    pub result: CheckStatus,
    problems: Vec<ProblemReport>,
    /// The most authoritative endpoint and its status, if the endpoints lead to one cluster.
    pub source: Option<(String, ClusterStatus)>,
}

impl Evaluation {
    /// Describes the problems or the healthy cluster in one line, followed by the tolerance.
    pub fn summary(&self) -> String {
        let mut parts: Vec<String> = self.problems.iter().map(ProblemReport::sentence).collect();
        if let Some((_, status)) = &self.source {
            if parts.is_empty() {
                let members = format_count(status.members.len() as u64, "member");
                let leader = status.leader_id.unwrap_or_default();
                parts.push(format!("{members}, led by node {leader}"));
            }
            // If only this command has noticed a problem so far, the tolerance may be outdated.
            if self.problems.is_empty() || !status.is_healthy() {
                parts.extend(describe_tolerance(status));
            }
        }
        parts.join("; ")
    }
}

/// Combines the responses of all endpoints.
pub fn evaluate_statuses(responses: Vec<EndpointStatus>) -> Evaluation {
    let mut reachable_nodes = Vec::new();
    let mut failures = Vec::new();
    for (endpoint, result) in responses {
        match result {
            Ok(status) => reachable_nodes.push((endpoint, status)),
            Err(reason) => failures.push((endpoint, reason)),
        }
    }

    reachable_nodes.sort_by_key(|(_, status)| Reverse(authority(status)));
    let mut reachable_nodes = reachable_nodes.into_iter();
    let Some((endpoint, best_status)) = reachable_nodes.next() else {
        return evaluate_without_status(failures);
    };

    // Collect the problems of the other endpoints, except for problems that `best_status` already
    // reports.
    let mut other_endpoint_problems = Vec::new();
    for (other_endpoint, status) in reachable_nodes {
        if status.cluster != best_status.cluster && status.cluster.is_some() {
            let problems = vec![cluster_mismatch_problem(&endpoint, &other_endpoint)];
            return Evaluation { result: CheckStatus::Unknown, problems, source: None };
        }
        other_endpoint_problems.extend(local_problems(&other_endpoint, status, &best_status));
    }

    let mut unreachable_endpoints = Vec::new();
    for (other_endpoint, failure) in failures {
        if !is_reported_unreachable(&other_endpoint, &best_status) {
            other_endpoint_problems.push(no_response_problem("WARNING", &other_endpoint, failure));
        }
        unreachable_endpoints.push(other_endpoint);
    }

    let mut problems = list_problems(&endpoint, best_status.clone(), &unreachable_endpoints);
    problems.extend(other_endpoint_problems);

    let check_status = if problems.iter().any(|problem| problem.severity == "CRITICAL") {
        CheckStatus::Critical
    } else if problems.is_empty() {
        CheckStatus::Ok
    } else {
        CheckStatus::Warning
    };
    Evaluation { result: check_status, problems, source: Some((endpoint, best_status)) }
}

/// Evaluates a check in which no endpoint has returned a status.
fn evaluate_without_status(failures: Vec<(String, StatusError)>) -> Evaluation {
    // If a node denies access, the node is running, but this command can't determine its
    // health.
    let check_status = if failures.iter().any(|(_, failure)| failure.is_access_denied) {
        CheckStatus::Unknown
    } else {
        CheckStatus::Critical
    };
    let mut problems: Vec<ProblemReport> = failures
        .into_iter()
        .map(|(endpoint, failure)| no_response_problem("CRITICAL", &endpoint, failure))
        .collect();
    // The profile from `jeton init` names only the first node.
    if let (CheckStatus::Critical, [problem]) = (&check_status, &mut problems[..]) {
        problem.advice += "; other members may still serve, so run this check on their hosts, or \
                           add them to your profile or endpoints";
    }
    Evaluation { result: check_status, problems, source: None }
}

/// Returns whether `status` already reports that the member at `endpoint` doesn't respond.
fn is_reported_unreachable(endpoint: &str, status: &ClusterStatus) -> bool {
    status.members.iter().any(|member| member.client_address == endpoint && member.silent.is_some())
}

/// Returns the problems that only the node at `endpoint` reports.
fn local_problems(
    endpoint: &str,
    status: ClusterStatus,
    best_status: &ClusterStatus,
) -> Vec<ProblemReport> {
    if best_status.not_ready.is_some() {
        // No node is ready, and `best_status` gives the reason.
        return Vec::new();
    }
    let Some(reason) = status.not_ready.clone() else {
        return unrelayed_problems(status, best_status);
    };

    // Another node is ready, so this one has a local problem or is stopping. That is a warning.
    // Nodes list the problems that make them unready first.
    let readiness_problem = match status.problems.into_iter().next() {
        Some(problem) => ProblemReport::from(problem),
        None => not_started_problem(reason),
    };
    vec![not_ready_problem("WARNING", endpoint, readiness_problem)]
}

/// Returns the problems that a node reports about itself, and whose kind `best_status` lacks.
///
/// This matters during a rolling upgrade. Followers learn of each other's problems from the leader,
/// and an older leader drops the kinds that it doesn't know.
fn unrelayed_problems(status: ClusterStatus, best_status: &ClusterStatus) -> Vec<ProblemReport> {
    let mut problems = Vec::new();
    // `authority` ranks a follower that reports the failure tolerance above a leader too
    // old to do so. If the leader still came first, its list is taken as complete.
    if best_status.leader_id == Some(best_status.node_id) {
        return problems;
    }

    for problem in status.problems {
        let is_known = best_status.problems.iter().any(|known| known.kind == problem.kind);
        let is_own_problem = problem.node_id.is_none();
        if is_own_problem && !is_known {
            let what = format!("node {}: {}", status.node_id, problem.what);
            problems.push(ProblemReport { what, node_id: Some(status.node_id), ..problem.into() });
        }
    }
    problems
}

/// Lists the problems in the most authoritative status. If a problem prevents its node from
/// serving, that problem comes first.
fn list_problems(
    endpoint: &str,
    best_status: ClusterStatus,
    unreachable_endpoints: &[String],
) -> Vec<ProblemReport> {
    if best_status.is_healthy() && lacks_leader_report(&best_status) {
        let description = format!("{endpoint} has no recent report from the leader");
        let advice = "look again in a few seconds, or ask the other nodes";
        return vec![ProblemReport::new("WARNING", "leader_silent", description, advice)];
    }

    let mut problems = Vec::new();
    let mut node_problems: Vec<_> =
        best_status.problems.into_iter().map(ProblemReport::from).collect();
    let is_leaderless = |problem: &ProblemReport| scope(problem) == Scope::Leadership;
    // Nodes list the problems that make them unready first.
    let lacks_leader =
        best_status.not_ready.is_some() && node_problems.first().is_some_and(is_leaderless);

    if lacks_leader
        && let Some(lost_majority) =
            lost_majority_problem(endpoint, &best_status.members, unreachable_endpoints)
    {
        // Omit the problems that are only symptoms of the lost majority. The advice for them can't
        // be followed without a majority.
        let silence = ProblemKind::MemberSilent.name();
        node_problems.retain(|problem| !is_leaderless(problem) && problem.kind != silence);
        problems.push(lost_majority);
    } else if let Some(reason) = best_status.not_ready {
        let readiness_problem = if node_problems.is_empty() {
            not_started_problem(reason)
        } else {
            node_problems.remove(0)
        };
        problems.push(not_ready_problem("CRITICAL", endpoint, readiness_problem));
    } else if best_status.leader_id.is_none() {
        problems.push(no_leader_problem());
    }

    // The command has asked several nodes, so "it" would not say which one is meant.
    for problem in &mut node_problems {
        let is_own_problem = problem.node_id.is_none() && scope(problem) != Scope::Cluster;
        if is_own_problem && best_status.members.len() > 1 {
            problem.what = format!("node {}: {}", best_status.node_id, problem.what);
        }
    }
    problems.extend(node_problems);
    problems
}

/// Returns what a problem concerns. A kind of a newer release counts as the node's own.
fn scope(problem: &ProblemReport) -> Scope {
    ProblemKind::named(&problem.kind).map_or(Scope::Node, |kind| kind.row().scope)
}

/// Returns whether a ready node lacks a recent health report from the leader, and so doesn't know
/// the other members' problems. The sign is a missing failure tolerance, except before release 0.4,
/// where nodes never report one.
pub fn lacks_leader_report(status: &ClusterStatus) -> bool {
    let own_entry = status.members.iter().find(|member| member.node_id == status.node_id);
    let feature_level = own_entry.and_then(|member| member.level);
    let Level(first_level_with_tolerance) = Level::RELEASE_0_4;
    status.failure_tolerance.is_none() && feature_level >= Some(first_level_with_tolerance)
}

/// Builds the report for a node that hasn't started yet. Such a node is waiting for its cluster or
/// recovering, and reports no problems itself.
fn not_started_problem(reason: String) -> ProblemReport {
    let advice =
        "run the command in this message, if any; otherwise wait until the node has started";
    ProblemReport::new("CRITICAL", "not_started", reason, advice)
}

/// Builds the report for a ready node that is waiting for a new leader to be elected.
fn no_leader_problem() -> ProblemReport {
    let advice = "look again in a few seconds: the nodes elect a leader by themselves";
    ProblemReport::new("WARNING", "no_leader", "no node leads at the moment".to_owned(), advice)
}

/// Builds the report for a node that can't reach a majority, and lists the voters that don't
/// respond to the node. Returns `None` if a majority does respond.
///
/// The node can't distinguish a stopped voter from a network partition. So the advice depends on
/// whether this command could reach those voters itself; `unreachable_endpoints` lists the
/// endpoints that it could not reach.
fn lost_majority_problem(
    endpoint: &str,
    members: &[Member],
    unreachable_endpoints: &[String],
) -> Option<ProblemReport> {
    let voters = members.iter().filter(|member| member.voter);
    let unresponsive_voters: Vec<_> =
        voters.clone().filter(|member| member.silent.is_some()).collect();
    let voter_count = voters.count();
    if voter_count == 0 || unresponsive_voters.len() * 2 < voter_count {
        return None;
    }

    let are_all_unreachable = unresponsive_voters
        .iter()
        .all(|member| unreachable_endpoints.contains(&member.client_address));
    let advice = if are_all_unreachable {
        "start them, and check the network between the nodes; if the disks of a majority are \
             lost for good, use jeton recover"
    } else {
        "check the network to them, and ask them, too: they may work without this node"
    };

    let names = unresponsive_voters
        .iter()
        .map(|member| format!("node {} at {}", member.node_id, member.client_address));
    let names = names.collect::<Vec<_>>().join(", ");
    let description = format!(
        "{endpoint} reaches no majority: {} of {voter_count} voters are silent ({names})",
        unresponsive_voters.len()
    );
    Some(ProblemReport::new("CRITICAL", "no_majority", description, advice))
}

fn cluster_mismatch_problem(endpoint: &str, other_endpoint: &str) -> ProblemReport {
    let description = format!("{endpoint} and {other_endpoint} belong to different clusters");
    let advice = "correct the endpoints, or if these should be one cluster, choose one";
    ProblemReport::new("WARNING", "other_cluster", description, advice)
}

/// Returns `problem` with the given severity, and with "ENDPOINT is not ready: " in front of its
/// description.
fn not_ready_problem(
    severity: &'static str,
    endpoint: &str,
    problem: ProblemReport,
) -> ProblemReport {
    let description = format!("{endpoint} is not ready: {}", problem.what);
    ProblemReport { severity, what: description, ..problem }
}

fn no_response_problem(
    severity: &'static str,
    endpoint: &str,
    failure: StatusError,
) -> ProblemReport {
    let StatusError { reason, is_access_denied } = failure;
    let (what, advice) = if is_access_denied {
        (
            "denies access to its status",
            "run jeton profile login, or call with TLS and the credentials of a known identity",
        )
    } else {
        ("does not answer", "start the node, or check the network to it and your TLS settings")
    };
    ProblemReport::new(severity, "no_answer", format!("{endpoint} {what} ({reason})"), advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_check_reports_unknown_when_access_is_denied() {
        let evaluate = |is_access_denied| {
            let failure = StatusError { reason: "why".to_owned(), is_access_denied };
            let Evaluation { result, problems, .. } =
                evaluate_statuses(vec![("a:1".to_owned(), Err(failure))]);
            (result as u8, problems[0].what.clone())
        };

        assert_eq!(evaluate(false), (2, "a:1 does not answer (why)".to_owned()));
        assert_eq!(evaluate(true), (3, "a:1 denies access to its status (why)".to_owned()));
    }

    #[test]
    fn check_of_a_single_silent_endpoint_says_that_other_members_may_serve() {
        let has_hint = |endpoints: &[&str]| {
            let failure = || StatusError { reason: "why".to_owned(), is_access_denied: false };
            let responses = endpoints.iter().map(|name| (name.to_string(), Err(failure())));
            evaluate_statuses(responses.collect()).summary().contains("may still serve")
        };

        assert!(has_hint(&["a:1"]));
        assert!(!has_hint(&["a:1", "b:1", "c:1"]));
    }

    #[test]
    fn check_command_is_recognized_despite_invalid_flags() {
        let is_check = |line: &str| is_check_command(line.split(' ').map(OsString::from));
        assert!(is_check("jeton cluster check --no-such-flag"));
        assert!(is_check("jeton -o json cluster --endpoint a:1 check --timeout x"));
        assert!(!is_check("jeton check --no-such-flag") && !is_check("jeton cluster status -x"));
    }
}
