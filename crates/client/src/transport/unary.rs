//! Sends each operation as a separate unary gRPC call. This is for benchmarks against the
//! multiplexed stream, and for proxies that break streams.

use std::time::Duration;

use bytes::Bytes;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use jeton_wire::operation::{self, OperationKind};
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::rpc::client::RpcClient;
use tokio::time::Instant;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Status};

use super::call::{Attempt, CallError};
use super::trace;
use crate::transport::headers::KeyedChannel;

/// Sends one operation.
///
/// # Errors
/// [`CallError`] if the attempt fails.
pub(crate) async fn call(
    channel: &KeyedChannel,
    mut request: Request,
    attempt: Attempt,
) -> Result<Response, CallError> {
    let Some(timeout_ms) = attempt.prepare_request(&mut request, Instant::now()) else {
        return Err(CallError::TimedOut { sent: false });
    };

    let kind = OperationKind::from_request(&request);
    let timeout = Duration::from_millis(timeout_ms);
    let message = operation::request_bytes(&request);
    let response = call_raw(channel, kind.path(), message, timeout, attempt).await?;
    operation::response_from_bytes(kind, response).map_err(CallError::Failed)
}

/// Calls a method with an encoded request, and returns the encoded response. `timeout` is sent to
/// the node, while the attempt's deadline limits the local wait.
///
/// # Errors
/// [`CallError`] if the attempt fails. Once a request has been passed to the channel, it counts as
/// sent, because the client can't tell whether it reached the network.
pub(crate) async fn call_raw(
    channel: &KeyedChannel,
    path: &'static str,
    message: Bytes,
    timeout: Duration,
    attempt: Attempt,
) -> Result<Bytes, CallError> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(timeout);
    let traceparent = trace::current_traceparent();
    if !traceparent.is_empty()
        && let Ok(parent) = traceparent.parse()
    {
        request.metadata_mut().insert("traceparent", parent);
    }

    let pending_response =
        RpcClient::new(channel.clone()).send(PathAndQuery::from_static(path), request);
    match tokio::time::timeout_at(attempt.deadline, pending_response).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(convert_status(&status)),
        Err(_) => Err(CallError::TimedOut { sent: true }),
    }
}

/// Converts a gRPC status to a [`CallError`], distinguishing a broken connection from an error
/// response of the cluster.
pub(crate) fn convert_status(status: &Status) -> CallError {
    let failure = Failure::from(status);
    let may_be_connection_error = matches!(
        failure.code,
        Code::Unavailable | Code::Cancelled | Code::Unknown | Code::Internal
    );
    // Statuses from the cluster carry a reason. `Failure::from` gives any other status the reason
    // `TRANSPORT`.
    if may_be_connection_error && failure.reason == reason::TRANSPORT {
        return CallError::ConnectionLost(status.message().into());
    }
    CallError::Failed(failure)
}
