//! Converts failures to gRPC statuses and back. Details are sent in the trailer
//! `grpc-status-details-bin` as `google.rpc.Status`, so that every client library for rich errors
//! can read them.

use std::borrow::Cow;
use std::time::Duration;

use prost::Message;
use prost_types::Any;
use tonic::Status;

use crate::check::Violation;
use crate::failure::{DOMAIN, Failure, reason};
use crate::pb::rpc;

const ERROR_INFO: &str = "type.googleapis.com/google.rpc.ErrorInfo";
const RETRY_INFO: &str = "type.googleapis.com/google.rpc.RetryInfo";
const BAD_REQUEST: &str = "type.googleapis.com/google.rpc.BadRequest";
/// The key under which [`Failure::not_executed`] is sent in `ErrorInfo.metadata`, because
/// `google.rpc` has no dedicated field for it.
const NOT_EXECUTED: &str = "not_executed";
/// The size to which the `grpc-message` header is truncated. The status details contain the full
/// message.
const MESSAGE_BYTES_MAX: usize = 1_024;

fn pack_any(type_url: &str, message: &impl Message) -> Any {
    Any { type_url: type_url.to_owned(), value: message.encode_to_vec() }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        let mut metadata = failure.metadata;
        metadata.insert(NOT_EXECUTED.to_owned(), failure.not_executed.to_string());
        let info = rpc::ErrorInfo {
            reason: failure.reason.into_owned(),
            domain: DOMAIN.to_owned(),
            metadata,
        };
        let mut details = vec![pack_any(ERROR_INFO, &info)];

        if let Some(after) = failure.retry_after {
            let retry_delay = prost_types::Duration::try_from(after).ok();
            details.push(pack_any(RETRY_INFO, &rpc::RetryInfo { retry_delay }));
        }

        if !failure.violations.is_empty() {
            let field_violations = failure
                .violations
                .into_iter()
                .map(|v| rpc::bad_request::FieldViolation {
                    field: v.field,
                    description: v.description,
                })
                .collect();
            details.push(pack_any(BAD_REQUEST, &rpc::BadRequest { field_violations }));
        }

        let code = failure.code;
        let message = failure.message.into_owned();
        let status = rpc::Status { code: code as i32, message: message.clone(), details };
        Status::with_details(code, truncate_message(message), status.encode_to_vec().into())
    }
}

fn truncate_message(mut message: String) -> String {
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    message
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::from(&status)
    }
}

impl From<&Status> for Failure {
    /// Rebuilds a failure from the details of a gRPC status. A status without details comes from
    /// the transport or from a server other than Jeton, so the call's outcome is unknown.
    fn from(status: &Status) -> Self {
        let mut failure = Self::new(status.code(), reason::TRANSPORT, status.message().to_owned());
        // Missing details decode as a default message with code 0, so the guard rejects them too.
        let details = match rpc::Status::decode(status.details()) {
            Ok(details) if details.code == status.code() as i32 => details,
            _ => return failure,
        };

        if !details.message.is_empty() {
            failure.message = Cow::Owned(details.message);
        }
        for detail in details.details {
            merge_detail(&mut failure, &detail);
        }
        failure
    }
}

/// Copies one `google.rpc` error detail into `failure`. Ignores unknown and malformed details.
fn merge_detail(failure: &mut Failure, detail: &Any) {
    match detail.type_url.as_str() {
        ERROR_INFO => {
            let Ok(mut info) = rpc::ErrorInfo::decode(&*detail.value) else { return };
            if info.domain == DOMAIN {
                failure.not_executed =
                    info.metadata.remove(NOT_EXECUTED).is_some_and(|text| text == "true");
                failure.reason = Cow::Owned(info.reason);
                failure.metadata = info.metadata;
            }
        }
        RETRY_INFO => {
            let Ok(info) = rpc::RetryInfo::decode(&*detail.value) else { return };
            failure.retry_after = info.retry_delay.and_then(|d| Duration::try_from(d).ok());
        }
        BAD_REQUEST => {
            let Ok(bad_request) = rpc::BadRequest::decode(&*detail.value) else { return };
            failure.violations = bad_request
                .field_violations
                .into_iter()
                .map(|v| Violation { field: v.field, description: v.description })
                .collect();
        }
        _ => {}
    }
}
