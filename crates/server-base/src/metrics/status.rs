//! Writes the Raft node's status to the Prometheus page, on each scrape. The metrics' names and
//! help texts are in [`list`].

use std::collections::BTreeMap;

use jeton_raft::{HealthProblem, NodeStatus, StageLatencies};

use super::list;
use super::page::MetricsPage;

/// Writes all metrics of a node's status.
pub(super) fn render(page: &mut MetricsPage, status: &NodeStatus) {
    list::render(page, status);
    page.write_optional(&list::FAILURE_TOLERANCE, status.failure_tolerance);

    render_members(page, status);

    let ms_to_seconds = |ms: i64| ms as f64 / 1_000.0;
    page.write_optional(&list::CLOCK_SKEW, status.clock_skew_ms.map(ms_to_seconds));
    page.write_optional(
        &list::CLUSTER_CLOCK_AHEAD,
        status.cluster_clock_ahead_ms.map(ms_to_seconds),
    );

    let backlogs = status
        .backlog
        .iter()
        .flat_map(|backlog| [("expiry", backlog.expiry), ("revocations", backlog.revocations)]);
    page.write_labeled(
        &list::SWEEP_BACKLOG,
        backlogs.map(|(sweep, age)| (sweep.to_owned(), age.as_secs_f64())),
    );

    render_local_checks(page, status);

    page.write_header(&list::STAGE_TIME);
    let StageLatencies { log, commit, read } = &status.stages;
    for (stage, durations) in [("log", log), ("commit", commit), ("read", read)] {
        page.write_histogram(&list::STAGE_TIME, &[stage], durations);
    }

    if let Some(free) = status.disk_free {
        page.scalar(&list::DISK_FREE, free);
    }
}

/// Writes the health and lag of each member. Only the leader reports values for these metrics.
fn render_members(page: &mut MetricsPage, status: &NodeStatus) {
    let is_leader = status.leader == Some(status.node);
    let reported_members = if is_leader { status.members.as_slice() } else { &[] };
    let members = || reported_members.iter().map(|member| (member.id.to_string(), member));

    let healthy = members().filter_map(|(id, member)| Some((id, u8::from(member.healthy?))));
    page.write_labeled(&list::MEMBER_HEALTHY, healthy);

    let lag_time = members().filter_map(|(id, member)| Some((id, member.lag()?.as_secs_f64())));
    page.write_labeled(&list::LAG_TIME, lag_time);

    let lag = members().filter_map(|(id, member)| Some((id, member.health.lag_entries?)));
    page.write_labeled(&list::LAG, lag);

    let reachable = members().filter_map(|(id, member)| Some((id, u8::from(member.reachable?))));
    page.write_labeled(&list::REACHABLE, reachable);

    let feature_levels = members().filter_map(|(id, member)| Some((id, member.health.level?)));
    page.write_labeled(&list::MEMBER_LEVEL, feature_levels);
}

/// Writes the benefit and the cost of local checks: how many token checks needed no round trip to
/// the leader, and how often and how long revocations had to wait for each member.
fn render_local_checks(page: &mut MetricsPage, status: &NodeStatus) {
    let checks = &status.local_checks;
    page.write_labeled(
        &list::CHECKS,
        [("locally", checks.answered_locally), ("round", checks.answered_by_round)],
    );
    let waits = || checks.waits.by_member.iter().map(|(node, waits)| (node.to_string(), waits));
    page.write_labeled(&list::END_WAITS, waits().map(|(node, (count, _))| (node, count)));
    page.write_labeled(
        &list::END_WAIT_TIME,
        waits().map(|(node, (_, time))| (node, time.as_secs_f64())),
    );
}

/// Writes the number of problems by kind.
pub(super) fn render_problems(page: &mut MetricsPage, problems: &[HealthProblem]) {
    let mut counts = BTreeMap::new();
    for problem in problems {
        *counts.entry((problem.kind().name(), problem.severity().name())).or_insert(0) += 1;
    }

    page.write_header(&list::PROBLEMS);
    for ((kind, severity), count) in counts {
        page.write_sample(&list::PROBLEMS, &[kind, severity], count);
    }
}
