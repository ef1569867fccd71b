//! Encodes and decodes pipeline messages, which can contain any operation or result.
//!
//! These wrappers reduce build time. prost's functions are generic or inlined, so every crate that
//! called them directly would compile the code for all operations again.

use bytes::Bytes;
use prost::Message as _;

use crate::codec::decode_message;
use crate::failure::Failure;
use crate::pb::v1::{Operation, OperationResult, PipelineRequest, PipelineResponse};

/// Decodes a pipeline request, which contains a batch of operations.
///
/// # Errors
/// Returns the errors of [`decode_message`].
pub fn decode_request(bytes: Bytes) -> Result<PipelineRequest, Failure> {
    decode_message(bytes)
}

/// Encodes a pipeline response, and appends it to `out`.
pub fn encode_response(response: &PipelineResponse, out: &mut Vec<u8>) {
    response.encode_raw(out);
}

/// Encodes one operation.
#[must_use]
pub fn encode_operation(operation: &Operation) -> Bytes {
    operation.encode_to_vec().into()
}

/// Decodes one operation.
///
/// # Errors
/// Returns the errors of [`decode_message`].
pub fn decode_operation(bytes: Bytes) -> Result<Operation, Failure> {
    decode_message(bytes)
}

/// Returns the size of an encoded operation in bytes.
#[must_use]
pub fn operation_len(operation: &Operation) -> usize {
    operation.encoded_len()
}

/// Encodes one result.
#[must_use]
pub fn encode_result(result: &OperationResult) -> Bytes {
    result.encode_to_vec().into()
}

/// Decodes one result.
///
/// # Errors
/// Returns the errors of [`decode_message`].
pub fn decode_result(bytes: Bytes) -> Result<OperationResult, Failure> {
    decode_message(bytes)
}

/// Returns the size of an encoded result in bytes.
#[must_use]
pub fn result_len(result: &OperationResult) -> usize {
    result.encoded_len()
}
