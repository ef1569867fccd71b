//! Unary calls of operations. Each is a pipeline of one operation.

use std::sync::Arc;

use bytes::Bytes;
use jeton_wire::codec::decode_message;
use jeton_wire::operation::{self, OperationKind};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request as Operation;
use jeton_wire::pb::v1::operation_result::Response as OperationResponse;
use jeton_wire::rpc::client::UnaryRequest;
use jeton_wire::{Failure, reply};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::access::Caller;
use crate::calls::deadline;
use crate::operations::dispatcher::Dispatcher;
use crate::operations::response_queue::ResponseQueue;
use jeton_core::ids::millis;

/// Handles a unary gRPC call of an operation.
pub async fn call(
    dispatcher: Arc<Dispatcher>,
    kind: OperationKind,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Status> {
    let received_at = Instant::now();
    let deadline = deadline::from_metadata(request.metadata(), received_at)?;
    let remaining_ms = millis(deadline.saturating_duration_since(received_at)).max(1);

    let capacity = 1;
    let queue = dispatcher.queue(capacity, request.extensions());
    let request =
        operation::request_from_bytes(kind, request.into_inner()).inspect_err(|failure| {
            dispatcher.services().metrics.over_limit.count_failure("", failure)
        })?;
    Ok(Response::new(execute(&dispatcher, kind, request, remaining_ms, received_at, &queue).await?))
}

/// Executes an API operation on behalf of a caller that uses another protocol, such as OAuth.
pub async fn execute_for_caller<M: UnaryRequest>(
    dispatcher: &Arc<Dispatcher>,
    caller: &Arc<Caller>,
    deadline: Instant,
    message: M,
) -> Result<M::Response, Failure> {
    let kind = OperationKind::from_path(M::PATH)
        .ok_or_else(|| reply::internal_error("this is not an operation"))?;

    let mut request = Request::new(message.encode_to_vec().into());
    request.set_timeout(deadline.saturating_duration_since(Instant::now()));
    request.extensions_mut().insert(Arc::clone(caller));

    let response_future = async {
        Ok(decode_message(call(Arc::clone(dispatcher), kind, request).await?.into_inner())?)
    };
    response_future.await.map_err(|status: Status| Failure::from(&status))
}

/// Executes one operation, and returns the encoded response.
pub async fn execute(
    dispatcher: &Arc<Dispatcher>,
    kind: OperationKind,
    request: Operation,
    deadline_ms: u64,
    received_at: Instant,
    queue: &Arc<ResponseQueue>,
) -> Result<Bytes, Failure> {
    let request = Some(request);
    let operation = v1::Operation { deadline_ms, request, ..v1::Operation::default() };
    let mut results = execute_all(dispatcher, vec![operation], received_at, queue).await?;

    match results.pop().and_then(|result| result.response) {
        Some(OperationResponse::Failure(failure)) => Err(failure.into()),
        Some(response)
            if operation::outcome(&response).is_some_and(|(actual, _)| actual == kind) =>
        {
            operation::response_bytes(response)
        }
        _ => Err(reply::internal_error("the response does not match the operation")),
    }
}

/// Executes operations, and waits for all results, which are in any order.
///
/// `queue` must have no other operations, because this function takes every result from it.
pub async fn execute_all(
    dispatcher: &Arc<Dispatcher>,
    operations: Vec<v1::Operation>,
    received_at: Instant,
    queue: &Arc<ResponseQueue>,
) -> Result<Vec<v1::OperationResult>, Failure> {
    let count = operations.len();
    queue.traced.begin(&operations, received_at, queue.requesting_caller().trace);
    dispatcher.dispatch(operations, received_at, queue);

    let mut results = Vec::with_capacity(count);
    while results.len() < count {
        let ready_batch = queue.next().await;
        let ready_batch = ready_batch
            .ok_or_else(|| reply::internal_error("operations ended without a response"))?;
        results.extend(dispatcher.results(ready_batch, queue));
    }
    Ok(results)
}
