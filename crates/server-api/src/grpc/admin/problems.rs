//! The problems in a node's status. Every identity may read the status, so a problem must never
//! reveal one tenant to the callers of another.

use jeton_raft::{HealthProblem, Severity};
use jeton_wire::pb::admin_v1 as pb;

const ADVICE_WITHOUT_NAMES: &str = "for the details, run `jeton cluster check` as an operator";

pub(super) fn to_pb(problem: &HealthProblem, has_keys_dir: bool) -> pb::Problem {
    let severity = match problem.severity() {
        Severity::Warning => pb::Severity::Warning,
        Severity::Critical => pb::Severity::Critical,
    };
    pb::Problem {
        severity: severity.into(),
        kind: problem.kind().name().to_owned(),
        what: problem.to_string(),
        advice: if has_keys_dir { problem.advice_with_invitations() } else { problem.advice() },
        node_id: problem.node().unwrap_or(0),
    }
}

/// Replaces a problem's texts if they may name a tenant. Its kind, severity and node remain. The
/// kind decides, not the text, because the text may come from a member of another release.
pub(super) fn hide_names(problem: &mut HealthProblem) {
    if let HealthProblem::SelfReported { alarm, .. } = problem
        && let Some(description) = alarm.kind.row().anonymous_text
    {
        description.clone_into(&mut alarm.description);
        ADVICE_WITHOUT_NAMES.clone_into(&mut alarm.advice);
    }
}

#[cfg(test)]
mod tests {
    use jeton_raft::{Alarm, ProblemKind};

    use super::*;

    #[test]
    fn cluster_that_manages_its_keys_is_advised_to_invite_nodes() {
        let single_node = HealthProblem::FewVoters { voters: 1, members: 1 };
        for problem in [single_node, HealthProblem::Removed] {
            assert!(to_pb(&problem, true).advice.contains("jeton invite"));
            assert!(to_pb(&problem, false).advice.contains("jeton cluster add"));
        }
    }

    #[test]
    fn problem_of_another_member_loses_its_names_but_keeps_its_kind_and_node() {
        for kind in [
            ProblemKind::ReceiverFails,
            ProblemKind::TokenKeysStale,
            ProblemKind::RestartFails,
            ProblemKind::CertificateExpiring,
            ProblemKind::CertificateExpired,
        ] {
            let alarm = Alarm::new(kind, "globex fails".to_owned()).with_advice("call globex");
            let mut problem = HealthProblem::SelfReported { node: Some(2), alarm };
            hide_names(&mut problem);

            let shown = to_pb(&problem, false);
            assert!(!format!("{shown:?}").contains("globex"), "{shown:?}");
            assert_eq!((shown.kind.as_str(), shown.node_id), (kind.name(), 2));
        }
    }
}
