//! `SendSignal`: sends OpenID CAEP events other than revocations, such as a password change, to all
//! streams that have requested the event's type.

use jeton_types::command::{Operation, Signal};
use jeton_types::ids::{Mac, SubjectId};
use jeton_types::reply::Success;
use jeton_types::signal;

use crate::Failure;
use crate::answer::{WriteOutcome, decode_write_outcome};
use crate::check::Violation;
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::reply::reply_mismatch;

/// The decoded response.
pub type DecodedResponse = WriteOutcome<()>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &Signal) -> v1::SendSignalRequest {
    v1::SendSignalRequest {
        tenant: header.tenant(),
        request: header.request(),
        subject: command.subject.to_wire(),
        event: signal::short_name(&command.event).to_owned(),
        details: command.details.to_string(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::SendSignalRequest) -> Result<WriteRequest, Violation> {
    let subject: SubjectId = decode_field("subject", request.subject)?;
    let event = signal::event_type(&request.event).ok_or_else(|| {
        let problem = format!("can't be sent: write one of {}", signal::short_names());
        Violation::new("event", problem)
    })?;
    let details = if request.details.trim().is_empty() { "{}" } else { &request.details }.into();
    let signal = Signal { subject: Some(subject), stream: None, event, details };
    Ok(WriteRequest::new(Operation::SendSignal(Box::new(signal))))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::SendSignalResponse, Failure> {
    let Success::SignalSent = success else { return Err(reply_mismatch()) };
    Ok(v1::SendSignalResponse::default())
}

/// Decodes the response, which carries no data if the signal was accepted.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::SendSignalResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, ())
}
