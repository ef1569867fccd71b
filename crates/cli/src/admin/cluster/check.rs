//! `jeton cluster check`: one line and an exit code, for monitoring.
//!
//! The nodes detect the problems. This command only queries several nodes and selects the most
//! authoritative response: that of a ready node, preferably the leader.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

use futures::future::join_all;
use jeton_client::admin::{ClusterStatus, Member};

use super::status::ProblemReport;
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::Connection;
use jeton_cli_base::output::exit::{CheckStatus, Exit};
use jeton_cli_base::output::numbers::counted;
use jeton_cli_base::output::{Format, Json, Printout};

/// Timeout for each node's status. Most monitoring systems give up after ten seconds.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Returns whether an invalid command line was meant to be a check. It then gets another exit code,
/// since otherwise a typing mistake would be reported as a cluster that is down.
pub fn is_check_command(args: impl IntoIterator<Item = OsString>) -> bool {
    let mut args = args.into_iter().skip_while(|arg| arg != "cluster");
    args.any(|arg| arg == "check")
}

/// Checks all endpoints and prints the result.
pub async fn run(connection: &Connection, format: Format) -> anyhow::Result<Exit> {
    let (check_status, printout) = check_endpoints(connection).await;
    format.print(&printout)?;
    Ok(Exit::Monitoring(check_status))
}

/// Queries all endpoints concurrently, and returns the overall status with its report.
pub async fn check_endpoints(connection: &Connection) -> (CheckStatus, Printout) {
    let asked = connection.endpoints.iter().map(|endpoint| fetch_status(connection, endpoint));
    let statuses = join_all(asked).await;
    // Missing protections don't affect the result, since a private network may compensate for them.
    let known = statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
    let unprotected: BTreeSet<String> = known.flat_map(|it| it.unprotected.clone()).collect();
    let (check_status, problems, words) = evaluate_statuses(statuses);
    let said: Vec<String> = problems.iter().map(ProblemReport::sentence).collect();
    let summary = if said.is_empty() { words } else { said.join("; ") };
    let printout = Printout::default()
        .json("result", check_status.name())
        .json("exit_code", check_status as u8)
        .note(format!("{}: {summary}", check_status.name()))
        .notes(unprotected.iter().map(|words| format!("Not protected: {words}")))
        .json("summary", summary)
        .json("unprotected", Vec::from_iter(unprotected))
        .json("problems", problems.into_iter().map(ProblemReport::printout).collect::<Json>());
    (check_status, printout)
}

/// An endpoint with its node's status, or the reason why there is none.
type EndpointStatus = (String, Result<ClusterStatus, NoStatus>);

/// A failure to fetch a node's status.
struct NoStatus {
    why: String,
    /// Whether the node responded, but denied this caller access.
    denied: bool,
}

async fn fetch_status(connection: &Connection, endpoint: &str) -> EndpointStatus {
    let timeout = connection.timeout.min(WAIT_MAX);
    let alone = Connection { timeout, ..connection.only(endpoint) };
    let said = match tokio::time::timeout(timeout, connect::status(&alone)).await {
        Ok(said) => said.map_err(|error| {
            let denied = matches!(error.downcast_ref(), Some(jeton_client::Error::Denied { .. }));
            let why = match error.downcast_ref() {
                // The whole message says that no node can be reached.
                Some(jeton_client::Error::Unavailable { why }) => why.clone(),
                _ => format!("{error:#}"),
            };
            NoStatus { why, denied }
        }),
        Err(_) => {
            let why = format!("no answer within {} s", timeout.as_secs_f32());
            Err(NoStatus { why, denied: false })
        }
    };
    (endpoint.to_owned(), said)
}

/// Returns the worst status, the problems, and the summary to print if there are no problems.
fn evaluate_statuses(answers: Vec<EndpointStatus>) -> (CheckStatus, Vec<ProblemReport>, String) {
    let mut reachable = Vec::new();
    let mut absent = Vec::new();
    for (endpoint, said) in answers {
        match said {
            Ok(status) => reachable.push((endpoint, status)),
            Err(why) => absent.push((endpoint, why)),
        }
    }
    // Prefer ready nodes, then the leader, then nodes that know a leader, then the latest term.
    reachable.sort_by_key(|(_, status)| {
        let leads = status.leader_id == Some(status.node_id);
        let knows = status.leader_id.is_some();
        std::cmp::Reverse((status.not_ready.is_none(), leads, knows, status.term))
    });
    let mut reachable = reachable.into_iter();
    let Some((endpoint, best)) = reachable.next() else {
        // A node that denies access is running, but this caller can't determine its health.
        let check_status = if absent.iter().any(|(_, no)| no.denied) {
            CheckStatus::Unknown
        } else {
            CheckStatus::Critical
        };
        let silent = absent.into_iter().map(|(endpoint, no)| no_answer("CRITICAL", &endpoint, no));
        return (check_status, silent.collect(), String::new());
    };
    let serves = best.not_ready.is_none();
    let known_silent = |endpoint: &String| {
        let mut silent = best.members.iter().filter(|member| member.silent.is_some());
        silent.any(|member| member.client_address == *endpoint)
    };
    let mut others = Vec::new();
    for (other, status) in reachable {
        if status.cluster != best.cluster && status.cluster.is_some() {
            return (CheckStatus::Unknown, vec![two_clusters(&endpoint, &other)], String::new());
        }
        // A ready node already reports the cluster's worst problem. A node that is not ready has a
        // further problem of its own, or is stopping.
        if serves && let Some(why) = status.not_ready {
            let own = status.problems.into_iter().next().map(ProblemReport::from);
            others.push(does_not_serve("WARNING", &other, own.unwrap_or_else(|| starts(why))));
        }
    }
    let unheard: Vec<_> = absent.iter().map(|(endpoint, _)| endpoint.clone()).collect();
    let absent = absent.into_iter().filter(|(endpoint, _)| !known_silent(endpoint));
    others.extend(absent.map(|(endpoint, no)| no_answer("WARNING", &endpoint, no)));
    let leader = best.leader_id.unwrap_or_default();
    let fine = format!("{}, led by node {leader}", counted(best.members.len() as u64, "member"));
    let mut problems = Vec::new();
    let mut own: Vec<_> = best.problems.into_iter().map(ProblemReport::from).collect();
    let follows = |it: &ProblemReport| LEADERLESS.contains(&&*it.kind);
    let lost = own.first().filter(|it| !serves && follows(it));
    if let Some(lost) = lost.and_then(|_| lost_majority(&endpoint, &best.members, &unheard)) {
        // Drop the problems that the lost quorum causes: their remedies require a quorum.
        own.retain(|it| !follows(it) && it.kind != "member_silent");
        problems.push(lost);
    } else if let Some(why) = best.not_ready {
        let worst = if own.is_empty() { starts(why) } else { own.remove(0) };
        problems.push(does_not_serve("CRITICAL", &endpoint, worst));
    } else if best.leader_id.is_none() {
        problems.push(leaderless());
    }
    problems.extend(own.into_iter().chain(others));
    let check_status = if problems.iter().any(|problem| problem.severity == "CRITICAL") {
        CheckStatus::Critical
    } else if problems.is_empty() {
        CheckStatus::Ok
    } else {
        CheckStatus::Warning
    };
    (check_status, problems, fine)
}

/// Builds the report for a node that hasn't started yet. Such a node is waiting for its cluster or
/// recovering, and reports no problems itself.
fn starts(why: String) -> ProblemReport {
    let advice =
        "run the command that this names; if it names none, wait until the node has started";
    ProblemReport::new("CRITICAL", "not_started", why, advice)
}

/// Builds the report for a ready node that is waiting for a new leader to be elected.
fn leaderless() -> ProblemReport {
    let advice = "look again in a few seconds: the nodes elect a leader by themselves";
    ProblemReport::new("WARNING", "no_leader", "no node leads at the moment".to_owned(), advice)
}

/// The problem kinds that a node reports if it knows no leader with a quorum.
const LEADERLESS: [&str; 4] = ["leader_silent", "leader_alone", "no_leader", "no_majority"];

/// Builds the report for a node that can't reach a quorum, listing the silent voters. The node
/// can't know whether they are down. `unreachable_endpoints` didn't respond to this command either.
fn lost_majority(endpoint: &str, members: &[Member], unheard: &[String]) -> Option<ProblemReport> {
    let voters = members.iter().filter(|member| member.voter);
    let silent: Vec<_> = voters.clone().filter(|member| member.silent.is_some()).collect();
    let voters = voters.count();
    if voters == 0 || silent.len() * 2 < voters {
        return None;
    }
    let advice = if silent.iter().all(|it| unheard.contains(&it.client_address)) {
        "start them, and check the network between the nodes; if the disks of a majority are \
             lost for good, use jeton recover"
    } else {
        "check the network to them, and ask them, too: they may work without this node"
    };
    let named = silent.iter().map(|it| format!("node {} at {}", it.node_id, it.client_address));
    let named = named.collect::<Vec<_>>().join(", ");
    let what = format!(
        "{endpoint} reaches no majority: {} of {voters} voters are silent ({named})",
        silent.len()
    );
    Some(ProblemReport::new("CRITICAL", "no_majority", what, advice))
}

fn two_clusters(one: &str, other: &str) -> ProblemReport {
    let what = format!("{one} and {other} belong to different clusters");
    let advice = "correct the endpoints, or if these should be one cluster, choose one";
    ProblemReport::new("WARNING", "other_cluster", what, advice)
}

/// Prefixes a node's own problem with the statement that its endpoint is not ready.
fn does_not_serve(severity: &'static str, endpoint: &str, problem: ProblemReport) -> ProblemReport {
    let what = format!("{endpoint} is not ready: {}", problem.what);
    ProblemReport { severity, what, ..problem }
}

fn no_answer(severity: &'static str, endpoint: &str, no: NoStatus) -> ProblemReport {
    let NoStatus { why, denied } = no;
    let (what, advice) = if denied {
        ("denies its status", "call with the API key or certificate of a known identity")
    } else {
        ("does not answer", "start the node, or check the network to it and your TLS settings")
    };
    ProblemReport::new(severity, "no_answer", format!("{endpoint} {what} ({why})"), advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_deny_their_status_are_not_called_down() {
        let asked = |denied| {
            let no = NoStatus { why: "why".to_owned(), denied };
            let (check_status, problems, _) = evaluate_statuses(vec![("a:1".to_owned(), Err(no))]);
            (check_status as u8, problems[0].what.clone())
        };
        assert_eq!(asked(false), (2, "a:1 does not answer (why)".to_owned()));
        assert_eq!(asked(true), (3, "a:1 denies its status (why)".to_owned()));
    }

    #[test]
    fn a_check_is_known_by_its_words() {
        let asked = |line: &str| is_check_command(line.split(' ').map(OsString::from));
        assert!(asked("jeton cluster check --no-such-flag"));
        assert!(asked("jeton -o json cluster --endpoint a:1 check --timeout x"));
        assert!(!asked("jeton check --no-such-flag") && !asked("jeton cluster status -x"));
    }
}
