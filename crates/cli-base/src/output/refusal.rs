//! Formats a [`Refusal`], the cluster's reason for rejecting a request or a token, as the result of
//! a command.

use jeton_client::{Refusal, ReuseClass, RevocationCause, RevokedBy};
use jeton_wire::causes;
use jeton_wire::pb::v1::refusal::Code;
use jeton_wire::refusal::{encode, message};

use crate::output::{CliOutput, time};

/// Formats the state of a token family or a session. `refusal` is the reason why the cluster would
/// reject it, or `None` if it is active. The table names the exact state. JSON has only `ACTIVE` or
/// `DEAD`, and reports the cause in a separate member, `dead`.
pub fn state(refusal: Option<&Refusal>) -> CliOutput {
    let label = match refusal {
        None => "ACTIVE",
        Some(Refusal::Revoked(by)) if by.cause == RevocationCause::Suspension => "SUSPENDED",
        Some(Refusal::Expired { .. }) => "EXPIRED",
        Some(_) => "REVOKED",
    };
    let json_state = if refusal.is_some() { "DEAD" } else { "ACTIVE" };
    CliOutput::default().json("state", json_state).row("state", label)
}

/// Describes when and why a family or a session stopped being active.
pub fn describe_end(refusal: &Refusal) -> String {
    let (Refusal::Revoked(by) | Refusal::Suspended(by)) = refusal else {
        return format!("It is not active: {}.", message(refusal));
    };
    format!("It {}", describe_revocation(by, &causes::describe_revocation(by, None)))
}

/// Describes a revocation or suspension as a sentence fragment, such as "ended at …, because …".
pub fn describe_revocation(by: &RevokedBy, explanation: &str) -> String {
    let timestamp = time::format(by.at.0);
    let reason = by.reason.as_ref().map(|reason| format!(" Reason: {reason}.")).unwrap_or_default();
    match by.cause {
        RevocationCause::Suspension => format!("has been suspended since {timestamp}.{reason}"),
        _ => format!("ended at {timestamp}, because {explanation}.{reason}"),
    }
}

/// Formats a refusal with its API reason, and a message that includes the remedy.
pub fn refused(refusal: Refusal) -> CliOutput {
    let reason = reason(&refusal);
    let message = message(&refusal);
    let output = CliOutput::default()
        .json("result", "REFUSED")
        .json("reason", reason)
        .row("result", format!("REFUSED ({reason})"))
        .labelled("message", "why", message)
        .legend(&[("SUSPENDED", "lasts until jeton resume. jeton why USER names the suspension")]);

    match refusal {
        // Add the cause and the log position of the revocation or suspension.
        Refusal::Revoked(by) | Refusal::Suspended(by) | Refusal::SessionDead { by: Some(by) } => {
            output.json("cause", cause(by.cause)).json("position", by.position.to_string())
        }
        Refusal::Reused(reuse) => {
            let class = match reuse.class {
                ReuseClass::Predecessor => "PREDECESSOR",
                ReuseClass::Recent => "RECENT",
                ReuseClass::Ancestor => "ANCESTOR",
            };
            output.json("class", class).json("family_revoked", reuse.revoked)
        }
        _ => output,
    }
}

/// Returns the machine-readable reason that the API uses for a refusal, such as `REVOKED`.
pub fn reason(refusal: &Refusal) -> &'static str {
    match refusal {
        // The API reports the next three variants as failures, so it defines no refusal code from
        // which to take their names.
        Refusal::RateLimited { .. } => "RATE_LIMITED",
        Refusal::SweepsPending { .. } => "SWEEPS_PENDING",
        Refusal::Invalid { .. } => "INVALID",
        refusal => match encode(refusal.clone()).map(|refusal| refusal.code()) {
            Ok(Code::Unspecified) | Err(_) => "OTHER",
            Ok(code) => code.as_str_name().strip_prefix("CODE_").unwrap_or("OTHER"),
        },
    }
}

/// Returns the name that the API uses for the cause of a revocation.
pub fn cause(cause: RevocationCause) -> &'static str {
    match cause {
        RevocationCause::Family => "FAMILY",
        RevocationCause::Token => "TOKEN",
        RevocationCause::Reuse => "REUSE",
        RevocationCause::Cutoff => "CUTOFF",
        RevocationCause::Reauthentication => "REAUTHENTICATION",
        RevocationCause::CodeReplay => "CODE_REPLAY",
        RevocationCause::Evicted => "EVICTED",
        RevocationCause::Session => "SESSION",
        RevocationCause::Suspension => "SUSPENSION",
        RevocationCause::AccessToken => "ACCESS_TOKEN",
        RevocationCause::Predicate => "PREDICATE",
        _ => "OTHER",
    }
}

#[cfg(test)]
mod tests {
    use jeton_client::{Position, RevokedBy, UnixMs};

    use super::*;

    #[test]
    fn revoked_refusal_json_has_cause_and_position() {
        let revoked_by = RevokedBy {
            cause: RevocationCause::Cutoff,
            position: Position(1 << 60),
            at: UnixMs(5),
            reason: None,
        };

        let json = serde_json::to_value(refused(Refusal::Revoked(revoked_by))).unwrap();
        assert_eq!(json["result"], "REFUSED");
        assert_eq!(json["reason"], "REVOKED");
        assert_eq!(json["cause"], "CUTOFF");
        assert_eq!(json["position"], "1152921504606846976");
        assert!(json.get("class").is_none());
    }
}
