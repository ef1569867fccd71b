//! `jeton cluster check --can-stop NODE`: whether the cluster would serve without a node.
//!
//! The status reports a failed member only after a few seconds, which is too late for a script that
//! restarts one node after another. So a voter counts only if it is healthy, and also confirms
//! during this command that it is ready.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use jeton_client::Client;
use jeton_client::admin::{ClusterStatus, Member, Overview, Problem};
use jeton_core::health::{ProblemKind, Tolerance, WorkingVoters};
use jeton_core::level::Level;

use super::check::{self, Evaluation};
use super::status::ProblemReport;
use super::statuses::{EndpointStatus, STATUS_TIMEOUT_MAX, fetch_statuses};
use crate::admin::local_node::LocalNode;
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ConnectionFlags;
use jeton_cli_base::output::exit::{CheckStatus, Exit};
use jeton_cli_base::output::{CliOutput, OutputFormat};

/// How long the command waits for a node's restart checks, unless `--timeout` is longer.
const RESTART_CHECKS_TIMEOUT: Duration = Duration::from_secs(120);

/// Whether a node can be stopped, and why.
struct StopDecision {
    result: CheckStatus,
    summary: String,
}

/// Checks whether `node`, or else this host's node, can be stopped, and prints the result.
pub async fn run(
    connection: &ConnectionFlags,
    node: Option<u64>,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    let StopDecision { result, summary } = decide(connection, node).await;
    let output = CliOutput::default()
        .json("result", result.name())
        .json("exit_code", result as u8)
        .note(format!("{}: {summary}", result.name()))
        .json("summary", summary);
    format.print(&output)?;
    Ok(Exit::Monitoring(result))
}

async fn decide(connection: &ConnectionFlags, node: Option<u64>) -> StopDecision {
    let unknown = |summary| StopDecision { result: CheckStatus::Unknown, summary };
    let responses = fetch_statuses(connection).await;
    let Some(node) = node.or_else(|| find_local_node(connection, &responses)) else {
        return without_node(check::evaluate_statuses(responses));
    };
    let mut blocker = find_restart_blocker(&responses, node);
    let node_endpoint = find_endpoint(&responses, node);

    let evaluation = check::evaluate_statuses(responses);
    if matches!(evaluation.result, CheckStatus::Unknown) {
        return unknown(evaluation.summary());
    }

    // No node may be stopped while the cluster doesn't serve.
    let Some((endpoint, status)) = &evaluation.source else {
        return refusal(CheckStatus::Critical, node, &evaluation.summary());
    };
    if status.not_ready.is_some() || status.leader_id.is_none() {
        return refusal(CheckStatus::Critical, node, &evaluation.summary());
    }

    if check::lacks_leader_report(status) {
        return unknown(evaluation.summary());
    }
    let Some(member) = status.members.iter().find(|member| member.node_id == node) else {
        return unknown(format!("there is no node {node}: jeton cluster status lists the members"));
    };

    let overview = match fetch_overview(connection, endpoint).await {
        Ok(overview) => overview,
        Err(error) => return unknown(format!("{endpoint} can't ask the members: {error:#}")),
    };
    if let Some(reason) = why_no_majority_remains(status, &overview, node) {
        return refusal(CheckStatus::Critical, node, &reason);
    }

    let mut caveat = ", but its next start was not checked: it doesn't respond to the members";
    if overview.members.iter().any(|state| state.node_id == node && state.counted) {
        if connection.node_credentials.is_some() && node_endpoint.is_none() {
            return unknown(format!(
                "only node {node} can check its next start: run this command on its host, or run \
                 jeton profile login"
            ));
        }
        let node_endpoint = node_endpoint.as_deref().unwrap_or(&member.client_address);
        match fetch_rechecked_status(connection, node_endpoint, node).await {
            Ok(Some(responses)) => {
                blocker = find_restart_blocker(&responses, node);
                caveat = "";
            }
            Ok(None) => {
                caveat = ", but its next start was not checked: its release has no restart checks";
            }
            Err(_) if blocker.is_some() => {}
            Err(error) => {
                return unknown(format!(
                    "the restart checks of node {node} did not finish: {error:#}"
                ));
            }
        }

        // A voter may have failed during the checks.
        let overview = match fetch_overview(connection, endpoint).await {
            Ok(overview) => overview,
            Err(error) => return unknown(format!("{endpoint} can't ask the members: {error:#}")),
        };
        if let Some(reason) = why_no_majority_remains(status, &overview, node) {
            return refusal(CheckStatus::Critical, node, &reason);
        }
    }
    if let Some(problem) = blocker {
        let reason = format!("it would not come back: {}", ProblemReport::from(problem).sentence());
        return refusal(CheckStatus::Warning, node, &reason);
    }
    StopDecision { result: CheckStatus::Ok, summary: format!("node {node} can be stopped{caveat}") }
}

/// Returns the id of the member that runs on this host.
fn find_local_node(connection: &ConnectionFlags, responses: &[EndpointStatus]) -> Option<u64> {
    let mut statuses = responses.iter().filter_map(|(_, response)| response.as_ref().ok());
    if connection.node_credentials.is_some() {
        return statuses.next().map(|status| status.node_id);
    }
    let address = LocalNode::find_any()?.advertised_address();
    let mut members = statuses.flat_map(|status| &status.members);
    members.find(|member| member.client_address == address).map(|member| member.node_id)
}

/// Explains why the command has found no member on this host.
fn without_node(evaluation: Evaluation) -> StopDecision {
    let summary = match evaluation.source {
        Some(_) => {
            "no member from jeton init or jeton join was found on this host: name the node, \
                    as in --can-stop 2"
                .to_owned()
        }
        None => evaluation.summary(),
    };
    let result = if evaluation.source.is_some() { CheckStatus::Unknown } else { evaluation.result };
    StopDecision { result, summary }
}

fn refusal(result: CheckStatus, node: u64, reason: &str) -> StopDecision {
    StopDecision { result, summary: format!("don't stop node {node}: {reason}") }
}

/// Makes the node at `endpoint` ask all members whether they are ready.
async fn fetch_overview(connection: &ConnectionFlags, endpoint: &str) -> anyhow::Result<Overview> {
    let timeout = connection.timeout.min(STATUS_TIMEOUT_MAX);
    let connection = ConnectionFlags { timeout, ..connection.with_endpoint(endpoint) };
    Ok(connect::client(&connection).await?.admin().overview(timeout).await?)
}

/// Returns the status of `node` after it has verified its files and repeated its restart checks,
/// or `None` if its release has no such checks. Fails unless the node confirms that they finished.
async fn fetch_rechecked_status(
    connection: &ConnectionFlags,
    endpoint: &str,
    node: u64,
) -> anyhow::Result<Option<Vec<EndpointStatus>>> {
    let connection = connection.with_endpoint(endpoint);
    let responses = fetch_statuses(&connection).await;
    let status = responses
        .iter()
        .filter_map(|(_, response)| response.as_ref().ok())
        .find(|status| status.node_id == node)
        .with_context(|| {
            format!("it doesn't respond at {endpoint}; add its address to the endpoints")
        })?;
    let own_entry = status.members.iter().find(|member| member.node_id == node);
    let Level(first_level_with_checks) = Level::RELEASE_0_4;
    if own_entry.is_some_and(|member| member.level < Some(first_level_with_checks)) {
        return Ok(None);
    }

    let timeout = connection.timeout.max(RESTART_CHECKS_TIMEOUT);
    let config = connect::config(&connection)?.attempt_timeout(timeout);
    let client = Client::connect(config).await?;
    client.admin().check_restart(timeout).await?;

    let responses = fetch_statuses(&connection).await;
    anyhow::ensure!(find_endpoint(&responses, node).is_some(), "it no longer responds");
    Ok(Some(responses))
}

/// Returns the endpoint at which `node` has responded.
fn find_endpoint(responses: &[EndpointStatus], node: u64) -> Option<String> {
    let (endpoint, _) = responses
        .iter()
        .find(|(_, response)| response.as_ref().is_ok_and(|status| status.node_id == node))?;
    Some(endpoint.clone())
}

fn find_restart_blocker(responses: &[EndpointStatus], node: u64) -> Option<Problem> {
    for (_, response) in responses {
        let Ok(status) = response else { continue };
        for problem in &status.problems {
            let concerns_node = problem.node_id.unwrap_or(status.node_id) == node;
            let kind = ProblemKind::named(&problem.kind);
            if concerns_node && kind.is_some_and(|kind| kind.row().blocks_restart) {
                return Some(problem.clone());
            }
        }
    }
    None
}

/// Returns why the other voters could not serve without `node`, or `None` if they could.
fn why_no_majority_remains(
    status: &ClusterStatus,
    overview: &Overview,
    node: u64,
) -> Option<String> {
    let voters = || status.members.iter().filter(|member| member.voter);
    let mut working = BTreeSet::new();
    let mut causes = String::new();
    for voter in voters() {
        match unreliable_state(status, voter, overview) {
            None => working.extend([voter.node_id]),
            Some(_) if voter.node_id == node => {}
            Some(state) => causes += &format!("; node {}: {state}", voter.node_id),
        }
    }

    // Links break for a moment at each restart, so they count only once one of them is reported.
    let cut_link = status.problems.iter().find(|problem| tolerance(problem) == Tolerance::CutLink);
    let working =
        WorkingVoters::new(&working, |from, to| cut_link.is_none() || has_link(status, from, to));
    let voter_sets = [voters().map(|voter| voter.node_id).collect()];
    let remaining = working.without(node);
    if !remaining.reach_majority(&voter_sets) {
        let majority = voters().count() / 2 + 1;
        return Some(match cut_link.filter(|_| remaining.count() >= majority) {
            Some(problem) => format!("no other voter would reach a majority: {}", problem.what),
            None => format!(
                "the cluster would have {} of the {majority} healthy voters that it needs{causes}",
                remaining.count()
            ),
        });
    }

    // During a membership change, Raft needs a majority of both the old and the new voters. The
    // list of members doesn't show these two sets, but the failure tolerance accounts for them.
    let is_changing =
        status.failure_tolerance == Some(0) && working.failure_tolerance(&voter_sets) > 0;
    let is_healthy_voter =
        voters().any(|voter| voter.node_id == node && voter.healthy == Some(true));
    (is_changing && is_healthy_voter).then(|| "a change of the members needs its vote".to_owned())
}

/// Returns the state of a voter on which the cluster can't rely now, or `None` if it can.
fn unreliable_state<'a>(
    status: &ClusterStatus,
    voter: &Member,
    overview: &'a Overview,
) -> Option<&'a str> {
    let Some(live_report) = overview.members.iter().find(|state| state.node_id == voter.node_id)
    else {
        return Some("removed");
    };

    let has_responded = live_report.counted;
    let is_ready = has_responded && live_report.state != "not serving";
    // An older release doesn't report which members are healthy, so any problem counts.
    let is_healthy = voter.healthy.unwrap_or(live_report.state == "healthy");
    let works = is_healthy || has_only_cut_links(status, voter.node_id);
    if is_ready && works { None } else { Some(&live_report.state) }
}

/// Returns whether `node` is unhealthy only because of links, and the status shows which they are.
fn has_only_cut_links(status: &ClusterStatus, node: u64) -> bool {
    let own_problems =
        status.problems.iter().filter(|problem| problem.node_id.unwrap_or(status.node_id) == node);
    let mut effects: Vec<_> = own_problems.map(tolerance).collect();
    effects.retain(|effect| *effect != Tolerance::Unaffected);
    let mut others = status.members.iter().filter(|member| member.voter && member.node_id != node);
    !effects.is_empty()
        && effects.iter().all(|effect| *effect == Tolerance::CutLink)
        && others.any(|other| !has_link(status, node, other.node_id))
}

/// Returns whether two members have both measured a round trip to the other lately.
fn has_link(status: &ClusterStatus, first: u64, second: u64) -> bool {
    let reaches = |from, to| {
        let member = status.members.iter().find(|member| member.node_id == from);
        member.is_some_and(|member| member.round_trips.contains_key(&to))
    };
    reaches(first, second) && reaches(second, first)
}

/// Returns a problem's effect on its member. A kind of a newer release is not taken for harmless.
fn tolerance(problem: &Problem) -> Tolerance {
    ProblemKind::named(&problem.kind).map_or(Tolerance::Unreliable, |kind| kind.row().tolerance)
}
