//! Audits operators' calls. Each call gets a line with its request and outcome, which is fsynced
//! before the response is sent.

use std::sync::Arc;

use jeton_wire::Failure;
use jeton_wire::failure::reason;
use serde_json::Value;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Code, Status};

use super::{Actor, Audit, AuditEvent, Outcome, request_json, unwritable};
use crate::calls::ResponseFuture;

/// Prefixes of the paths that are logged: operators' methods, and those that read or erase all
/// personal data of a subject.
const AUDITED: [&str; 2] = ["/jeton.admin.v1.", "/jeton.v1.SubjectService/"];
/// Methods that are exempt from auditing. Any known caller may call the first four, and clients do
/// so constantly. Auditing the last would extend the log that it has just checked.
const LEFT_OUT: [&str; 5] = [
    "/jeton.admin.v1.BrowseService/GetViewer",
    "/jeton.admin.v1.BrowseService/GetOverview",
    "/jeton.admin.v1.ClusterService/GetStatus",
    "/jeton.admin.v1.AccessService/WhoAmI",
    "/jeton.admin.v1.AuditService/CheckAuditLines",
];
/// Largest request of an operator, in bytes.
const REQUEST_BYTES_MAX: usize = 1024 * 1024;
/// Size of the compression flag and length that precede a gRPC message.
const HEAD_BYTES: usize = 5;

/// Whether calls of this path get a line each.
pub(crate) fn is_audited(path: &str) -> bool {
    AUDITED.iter().any(|begin| path.starts_with(begin)) && !LEFT_OUT.contains(&path)
}

impl Audit {
    /// Runs a call's handler and writes its audit line, even if the caller disconnects.
    pub(crate) fn call(
        self: &Arc<Self>,
        actor: Actor,
        request: http::Request<Body>,
        answer: impl FnOnce(http::Request<Body>) -> ResponseFuture + Send + 'static,
    ) -> ResponseFuture {
        let answered = tokio::spawn(Arc::clone(self).answer(actor, request, answer));
        Box::pin(async move {
            Ok(answered.await.unwrap_or_else(|_| {
                Status::internal("the call ended without an answer").into_http()
            }))
        })
    }

    async fn answer(
        self: Arc<Self>,
        actor: Actor,
        request: http::Request<Body>,
        answer: impl FnOnce(http::Request<Body>) -> ResponseFuture + Send + 'static,
    ) -> http::Response<Body> {
        let path = request.uri().path().to_owned();
        let action = path.rsplit('/').next().unwrap_or_default();
        let (parts, body) = request.into_parts();
        let read = axum::body::to_bytes(axum::body::Body::new(body), REQUEST_BYTES_MAX).await;
        let Ok(bytes) = read else {
            let words =
                format!("the request was cut off, or has more than {REQUEST_BYTES_MAX} bytes");
            let failure = Failure::new(Code::InvalidArgument, reason::INVALID_REQUEST, words);
            self.write(&AuditEvent::new(&actor, action, outcome_of(&failure))).await;
            return Status::from(failure.not_executed()).into_http();
        };
        let asked = bytes.get(HEAD_BYTES..).and_then(|it| request_json::of_call(&path, it));
        let text = |name: &str| asked.as_ref()?.get(name)?.as_str();
        let tenant = text("tenant");
        let request = asked.as_ref().filter(|it| !is_empty(it));
        let event =
            |outcome| AuditEvent { tenant, request, ..AuditEvent::new(&actor, action, outcome) };
        if self.required {
            let begins = AuditEvent { begins: true, ..event(Outcome::Unknown) };
            if !self.write(&begins).await {
                return Status::from(unwritable()).into_http();
            }
        }
        let body = Body::new(axum::body::Body::from(bytes));
        let Ok(answered) = answer(http::Request::from_parts(parts, body)).await;
        // A caller without authentication or permission already has a line.
        let failure = Status::from_header_map(answered.headers()).map(|it| Failure::from(&it));
        let failure = failure.filter(|it| it.code != Code::Ok);
        if !failure.as_ref().is_some_and(is_refusal) {
            self.write(&event(failure.as_ref().map_or(Outcome::Success, outcome_of))).await;
        }
        answered
    }
}

/// Whether a caller was refused for lack of authentication or permission.
pub(crate) fn is_refusal(failure: &Failure) -> bool {
    matches!(failure.code, Code::Unauthenticated | Code::PermissionDenied)
}

/// Converts a failure into an audit outcome.
pub(crate) fn outcome_of(failure: &Failure) -> Outcome<'_> {
    match failure.code {
        Code::DeadlineExceeded | Code::Unknown | Code::Cancelled => Outcome::Unknown,
        _ => Outcome::Failure { reason: &failure.reason, words: &failure.message },
    }
}

fn is_empty(asked: &Value) -> bool {
    asked.as_object().is_some_and(serde_json::Map::is_empty)
}
