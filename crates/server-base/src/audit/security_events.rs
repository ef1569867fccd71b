//! Security events as structured log lines, with the target `jeton::events`.
//!
//! Every node that applies a Raft entry raises its events, so each event is logged once per node. A
//! line contains the tenant, family and log position, but never a token, digest or payload.

use std::sync::Arc;

use jeton_core::ids::TenantId;
use jeton_core::reply::{Event, EventKind, Reply, Success};
use tracing::{error, info, warn};

use crate::metrics::NamedCounters;

/// Writes security events to the node's log, and counts them by kind for the metrics.
#[derive(Debug, Default)]
pub struct EventLog(pub Arc<NamedCounters>);

/// The `tracing` target of security events, by which log filters can select them.
pub const TARGET: &str = "jeton::events";

/// Logs an event with the common fields and the given extra ones, and evaluates to `$kind`.
///
/// For example, `log_event!(warn, event, "soft_quota", kept = 3)` logs a warning with the fields
/// `event = "soft_quota"` and `kept = 3`.
macro_rules! log_event {
    ($level:ident, $event:expr, $kind:literal $(, $name:ident = $value:expr)* $(,)?) => {{
        let event: &Event = $event;
        let family = event.family.map(|family| family.to_string());
        $level!(
            target: TARGET,
            event = $kind,
            position = event.position.0,
            at_unix_ms = event.at.0,
            tenant = event.tenant.as_str(),
            family = family.as_deref(),
            $($name = $value,)*
        );
        $kind
    }};
}

impl EventLog {
    /// Logs the event, and counts it by its name.
    pub(crate) fn write(&self, event: &Event) {
        let kind = match &event.kind {
            // If the erasure of a subject caused the event, log it without details, because they
            // would be personal data.
            EventKind::Cutoff { .. } if event.erases => {
                log_event!(info, event, "cutoff", erases = true)
            }
            EventKind::Resumed { .. } if event.erases => {
                log_event!(info, event, "resumed", erases = true)
            }
            EventKind::Suspended { .. } if event.erases => {
                log_event!(info, event, "suspended", erases = true)
            }
            _ if event.erases => log_event!(info, event, "other", erases = true),
            EventKind::Reuse(reuse) => log_event!(
                warn,
                event,
                "reuse",
                class = format!("{:?}", reuse.class),
                age_ms = reuse.age.map(|age| age.0),
                generation_gap = reuse.generation_gap,
                same_device = reuse.same_device,
                same_ip = reuse.same_ip,
                revoked = reuse.revoked,
            ),
            EventKind::ClientMismatch { presented } => {
                let presented = super::line::redact_secrets(presented.to_string());
                log_event!(warn, event, "client_mismatch", presented = presented.as_str())
            }
            EventKind::BindingMismatch => log_event!(warn, event, "binding_mismatch"),
            EventKind::Integrity { presented, head } => log_event!(
                error,
                event,
                "integrity",
                presented_generation = presented.0,
                head_generation = head.0,
            ),
            EventKind::OldTokenInGrace => log_event!(warn, event, "old_token_in_grace"),
            EventKind::FamilyRevoked { cause } => {
                log_event!(info, event, "family_revoked", cause = format!("{cause:?}"))
            }
            EventKind::Cutoff { subject, client, device, session, except } => log_event!(
                info,
                event,
                "cutoff",
                subject = subject.as_ref().map(|s| s.as_str()),
                client = client.as_ref().map(|c| c.as_str()),
                device = device.as_ref().map(|d| d.as_str()),
                session = session.as_ref().map(|s| s.as_str()),
                exceptions = except.families.len() + except.sessions.len(),
            ),
            EventKind::Predicate { matching } => log_event!(
                info,
                event,
                "predicate",
                subject = matching.subject.as_ref().map(|s| s.as_str()),
                client = matching.client.as_ref().map(|c| c.as_str()),
                device = matching.device.as_ref().map(|d| d.as_str()),
                session = matching.session.as_ref().map(|s| s.as_str()),
                region = matching.region.as_deref(),
                ip = matching.ip.map(|range| range.to_string()),
                attributes = matching.attributes.len(),
                created_before_unix_ms = matching.created_before.map(|at| at.0),
            ),
            EventKind::PredicateSwept { revocation, progress } => log_event!(
                info,
                event,
                "predicate_swept",
                revocation = revocation.0,
                families = progress.families,
                sessions = progress.sessions,
            ),
            EventKind::Reauthentication { subject } => {
                log_event!(info, event, "reauthentication", subject = subject.as_str())
            }
            EventKind::SessionEnded { session, subject } => log_event!(
                info,
                event,
                "session_ended",
                session = session.as_str(),
                subject = subject.as_str(),
            ),
            EventKind::Suspended { what } => {
                log_event!(info, event, "suspended", what = format!("{what:?}"))
            }
            EventKind::Resumed { what } => {
                log_event!(info, event, "resumed", what = format!("{what:?}"))
            }
            EventKind::KeyCompromised { kid } => {
                log_event!(warn, event, "key_compromised", kid = kid.0)
            }
            EventKind::SoftQuota { kept } => log_event!(warn, event, "soft_quota", kept = *kept),
            EventKind::AccessTokenRevoked { jti, client, until } => log_event!(
                info,
                event,
                "access_token_revoked",
                jti = jti.as_str(),
                client = client.as_str(),
                until_unix_ms = until.0,
            ),
            EventKind::RecordReplayed { kind } => {
                log_event!(warn, event, "record_replayed", kind = kind.as_str())
            }
            EventKind::Signal(signal) => log_event!(
                info,
                event,
                "signal",
                subject = signal.subject.as_ref().map(|s| s.as_str()),
                stream = signal.stream.as_ref().map(|s| s.as_str()),
                kind = &*signal.event,
            ),
            // An event that this function doesn't know.
            other => log_event!(info, event, "other", what = format!("{other:?}")),
        };

        self.0.add(kind);
    }
}

/// Logs a warning if a spent token was accepted within its grace period from a device or address
/// other than the family's. That covers replays (the caller gets the existing successor) and
/// adoptions (the caller's own successor becomes valid too). The warning is derived from the reply,
/// so only the responding node logs it.
pub(crate) fn log_replay_from_elsewhere(tenant: &TenantId, reply: &Reply) {
    let (rotated, origin_match, adopted) = match &reply.outcome {
        Ok(Success::Replayed(replay)) => (&replay.rotated, replay.origin_match, false),
        Ok(Success::Adopted(adoption)) => (&adoption.rotated, adoption.origin_match, true),
        _ => return,
    };
    if !origin_match.is_mismatch() {
        return;
    }

    let family = rotated.family.to_string();
    warn!(
        target: TARGET,
        event = "replayed_elsewhere",
        position = reply.position.0,
        at_unix_ms = reply.at.0,
        tenant = tenant.as_str(),
        family,
        generation = rotated.generation.0,
        same_device = origin_match.same_device,
        same_ip = origin_match.same_ip,
        adopted,
    );
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::{Arc, Mutex};

    use jeton_core::command::Except;
    use jeton_core::ids::{DurationMs, FamilyId, Position, SubjectId, TenantId, UnixMs};
    use jeton_core::reply::{Reuse, ReuseClass};

    use super::*;

    #[derive(Clone, Default)]
    struct CapturedLines(Arc<Mutex<Vec<u8>>>);

    impl Write for CapturedLines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().expect("the lock is not poisoned").write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    /// Logs the event, and returns the output.
    fn capture_log_line(event: &Event) -> String {
        let lines = CapturedLines::default();
        let writer = lines.clone();
        let subscriber = tracing_subscriber::fmt()
            .json()
            .flatten_event(true)
            .with_writer(move || writer.clone())
            .finish();

        tracing::subscriber::with_default(subscriber, || EventLog::default().write(event));
        String::from_utf8(lines.0.lock().expect("the lock is not poisoned").clone()).expect("UTF-8")
    }

    #[test]
    fn erased_subject_is_not_logged() {
        let cutoff = EventKind::Cutoff {
            subject: Some(SubjectId::new("alice").expect("a valid id")),
            client: None,
            device: None,
            session: None,
            except: Except::default(),
        };
        let mut event = Event {
            position: Position(99),
            at: UnixMs(5),
            tenant: TenantId::new("acme").expect("a valid id"),
            family: None,
            kind: cutoff,
            erases: false,
        };
        assert!(capture_log_line(&event).contains("alice"));

        event.erases = true;
        let text = capture_log_line(&event);
        assert!(text.contains("\"event\":\"cutoff\"") && !text.contains("alice"), "{text}");
    }

    #[test]
    fn reuse_is_logged_as_one_line_with_family_tenant_and_details() {
        let reuse = Reuse {
            class: ReuseClass::Ancestor,
            age: Some(DurationMs(40)),
            generation_gap: 7,
            same_device: None,
            same_ip: Some(false),
            revoked: true,
        };
        let event = Event {
            position: Position(99),
            at: UnixMs(5),
            tenant: TenantId::new("acme").expect("a valid id"),
            family: Some(FamilyId([0xab; 16])),
            kind: EventKind::Reuse(reuse),
            erases: false,
        };

        let text = capture_log_line(&event);
        assert_eq!(text.lines().count(), 1, "{text}");
        for part in [
            "\"target\":\"jeton::events\"",
            "\"event\":\"reuse\"",
            "\"tenant\":\"acme\"",
            "\"family\":\"abababababababababababababababab\"",
            "\"position\":99",
            "\"class\":\"Ancestor\"",
            "\"generation_gap\":7",
            "\"same_ip\":false",
            "\"revoked\":true",
        ] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
        assert!(!text.contains("same_device"), "fields without a value are omitted: {text}");
    }
}
