//! Tests that decoding arbitrary bytes never panics.

use bytes::Bytes;
use jeton_types::command::KeyMaterial;
use jeton_wire::failure::reason;
use jeton_wire::parts::PARTS_MAX;
use jeton_wire::pb::{admin_v1, v1};
use jeton_wire::{Failure, admin, codec, decode, operation};
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;
use tonic::{Code, Status};

use crate::samples;

/// Decodes and validates a pipeline request, as a server does. Returns the number of its
/// operations, or 0 if the message is undecodable.
fn decode_as_server(bytes: &[u8]) -> usize {
    let bytes = Bytes::copy_from_slice(bytes);
    let Ok(message) = codec::decode_message::<v1::PipelineRequest>(bytes.clone()) else {
        return 0;
    };

    let operation_count = message.operations.len();
    for operation in message.operations {
        let _ = decode::deadline(operation.deadline_ms);
        if let Err(violation) = operation::decode(operation.request) {
            let failure = Failure::from(violation);
            assert_eq!(failure.code, Code::InvalidArgument);
            assert_eq!(Failure::from(Status::from(failure.clone())), failure);
        }
    }
    operation_count
}

/// Decodes a pipeline response, as a client does, and ignores all errors.
fn decode_as_client(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    if let Ok(message) = codec::decode_message::<v1::PipelineResponse>(bytes) {
        for response in message.results.into_iter().filter_map(|result| result.response) {
            let _ = operation::outcome(&response);
            let _ = samples::refusal(response);
        }
    }
}

fn decode_admin_messages(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    if let Ok(r) = codec::decode_message::<admin_v1::CreateTenantRequest>(bytes.clone()) {
        let _ = admin::create_tenant(&r, KeyMaterial([0; 32]));
    }
    if let Ok(r) = codec::decode_message::<admin_v1::SetTenantRequest>(bytes.clone()) {
        let _ = admin::set_tenant(&r);
    }
    if let Ok(r) = codec::decode_message::<admin_v1::MarkKeyCompromisedRequest>(bytes.clone()) {
        let _ = admin::mark_key_compromised(&r);
    }
    if let Ok(r) = codec::decode_message::<admin_v1::GetTenantResponse>(bytes) {
        let _ = r.tenant.map(|tenant| admin::tenant_from_pb(&tenant));
    }
}

fn all_requests() -> Vec<jeton_wire::decode::CheckedRequest> {
    samples::all().into_iter().chain([crate::transactions::sample_transaction()]).collect()
}

/// Returns a valid pipeline request with all sample operations.
fn valid_message() -> Vec<u8> {
    let operations = all_requests()
        .iter()
        .enumerate()
        .map(|(tag, sample)| v1::Operation {
            tag: tag as u64,
            deadline_ms: 1_000,
            request: Some(samples::request(sample)),
            ..v1::Operation::default()
        })
        .collect();
    v1::PipelineRequest { operations }.encode_to_vec()
}

#[test]
fn decoding_a_truncated_message_never_panics() {
    let message = valid_message();
    for len in 0..message.len() {
        decode_as_server(&message[..len]);
    }
    assert_eq!(decode_as_server(&message), all_requests().len());
}

proptest! {
    #[test]
    fn decoding_random_bytes_never_panics(bytes in vec(any::<u8>(), 0..512)) {
        decode_as_server(&bytes);
        decode_as_client(&bytes);
        decode_admin_messages(&bytes);
    }

    #[test]
    fn decoding_a_corrupted_message_never_panics(
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..8)
    ) {
        let mut bytes = valid_message();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        decode_as_server(&bytes);
        decode_as_client(&bytes);
    }

    #[test]
    fn decoding_a_grpc_status_with_arbitrary_details_never_panics(
        details in vec(any::<u8>(), 0..256),
        code in 0..17i32,
    ) {
        let status = Status::with_details(Code::from_i32(code), "m", Bytes::from(details));
        prop_assert_eq!(Failure::from(&status).code, status.code());
    }
}

#[test]
fn request_with_too_many_list_entries_is_rejected() {
    let build_transaction = |parts| {
        let then = vec![v1::TransactOperation::default(); parts];
        v1::TransactRequest { then, ..v1::TransactRequest::default() }
    };
    let decode = |parts| {
        codec::decode_message::<v1::TransactRequest>(Bytes::from(
            build_transaction(parts).encode_to_vec(),
        ))
    };

    // Each operation counts as eight list entries.
    let max_operations = PARTS_MAX / 8;
    assert_eq!(
        decode(max_operations).expect("a request at the limit should decode").then.len(),
        max_operations
    );
    let failure = decode(max_operations + 1).expect_err("the request exceeds the limit");
    assert_eq!(failure.reason, reason::TOO_LARGE);
    assert!(failure.not_executed && failure.message.contains("too many entries"));

    // Inside a pipeline, the transaction itself counts as one more operation.
    let request = Some(v1::operation::Request::Transact(build_transaction(max_operations)));
    let operation = v1::Operation { request, ..v1::Operation::default() };
    let pipeline = v1::PipelineRequest { operations: vec![operation] }.encode_to_vec();
    let result = codec::decode_message::<v1::PipelineRequest>(Bytes::from(pipeline));
    assert_eq!(result.expect_err("the pipeline exceeds the limit").reason, reason::TOO_LARGE);
}
