//! Several operations in one JSON request: `POST /v1/PipelineService/Pipeline`.
//!
//! Each operation is validated and executed separately, as in a gRPC pipeline. But the results are
//! sent in one response, in request order. To bound the size of that response, the number of
//! operations is limited, and operations that return lists are not allowed.

use std::collections::HashMap;
use std::sync::Arc;

use jeton_server_base::operations::dispatcher::Dispatcher;
use jeton_server_base::operations::unary;
use jeton_server_base::resources::unread_responses;
use jeton_wire::operation::OperationKind;
use jeton_wire::pb::v1;
use jeton_wire::{Failure, Violation};

use super::json::JsonRequestContext;
use super::{empty_criteria, request_id};

/// The fully qualified protobuf name of the pipeline method.
pub(super) const PIPELINE_METHOD: &str = "jeton.v1.PipelineService.Pipeline";
/// Maximum number of operations per request.
const OPERATIONS_MAX: usize = 32;

/// Executes all operations of a request, and returns their results in order.
pub(super) async fn call(
    dispatcher: &Arc<Dispatcher>,
    request: v1::PipelineRequest,
    call: JsonRequestContext<'_>,
) -> Result<v1::PipelineResponse, Failure> {
    let mut operations = request.operations;
    prepare(&mut operations, call.timeout_ms()?)?;
    empty_criteria::check_all(&operations, call.json)?;
    for (operation, index) in operations.iter_mut().zip(0..) {
        if let Some(request) = &mut operation.request {
            request_id::fill_operation(request, call.headers, index)?;
        }
    }

    // Operations may complete in any order. Their tags restore the order of the request.
    let index_by_tag: HashMap<u64, usize> =
        operations.iter().map(|operation| operation.tag).zip(0..).collect();
    let queue = dispatcher.queue(operations.len(), &call.extensions());
    let mut results = unary::execute_all(dispatcher, operations, call.received_at, &queue).await?;
    results.sort_by_key(|result| index_by_tag.get(&result.tag).copied());
    Ok(v1::PipelineResponse { results })
}

/// Checks the operations, and fills in missing deadlines. A tag is the number that pairs a result
/// with its operation. If the caller has set no tags, the operations are numbered from 0.
fn prepare(operations: &mut [v1::Operation], timeout_ms: u64) -> Result<(), Violation> {
    let len = operations.len();
    if !(1..=OPERATIONS_MAX).contains(&len) {
        let problem = format!("has {len} entries: send 1 to {OPERATIONS_MAX}");
        return Err(Violation::new("operations", problem));
    }

    let has_no_tags = operations.iter().all(|operation| operation.tag == 0);
    for (operation, index) in operations.iter_mut().zip(0..) {
        if has_no_tags {
            operation.tag = index;
        }
        if operation.deadline_ms == 0 {
            operation.deadline_ms = timeout_ms;
        }

        let path =
            operation.request.as_ref().map(|request| OperationKind::from_request(request).path());
        if path.is_some_and(unread_responses::is_page) {
            let field = format!("operations[{index}]");
            return Err(Violation::new(&field, "asks for a list: send that as a call of its own"));
        }
    }

    let mut tags: Vec<u64> = operations.iter().map(|operation| operation.tag).collect();
    tags.sort_unstable();
    tags.dedup();
    if tags.len() != len {
        let problem = "has a tag twice: give each operation a unique tag, or omit all tags";
        return Err(Violation::new("operations", problem));
    }
    Ok(())
}
