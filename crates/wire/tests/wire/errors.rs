//! Tests the encoding of failures, and the mapping of refusals to gRPC errors.

use std::time::Duration;

use bytes::Bytes;
use jeton_types::ids::DurationMs;
use jeton_types::reply::Refusal;
use jeton_wire::failure::{LEADER, reason};
use jeton_wire::pb::v1;
use jeton_wire::{Failure, Violation, codec, refusal};
use tonic::{Code, Status};

fn detailed_failure() -> Failure {
    let mut failure = Failure::new(Code::Unavailable, reason::NOT_PROPOSED, "no leader: wait")
        .not_executed()
        .retry_after(Duration::from_millis(150))
        .leader(Some("10.0.0.2:7401".to_owned()));
    failure.violations.push(Violation::new("token.mac", "has 3 bytes"));
    failure
}

#[test]
fn failure_survives_encoding_and_decoding() {
    let failure = detailed_failure();
    assert_eq!(Failure::from(Status::from(failure.clone())), failure);
    assert_eq!(Failure::from(v1::Failure::from(failure.clone())), failure);
    assert_eq!(failure.metadata[LEADER], "10.0.0.2:7401");
}

#[test]
fn failure_without_details_round_trips() {
    let failure = Failure::new(Code::DeadlineExceeded, reason::DEADLINE_EXCEEDED, "late");
    let decoded = Failure::from(Status::from(failure.clone()));
    assert_eq!(decoded, failure);
    assert!(!decoded.not_executed);
}

#[test]
fn transport_error_has_an_unknown_outcome() {
    let transport_failure = Failure::from(Status::unavailable("connection reset"));
    assert_eq!(
        (transport_failure.code, &*transport_failure.reason),
        (Code::Unavailable, "TRANSPORT")
    );
    assert!(!transport_failure.not_executed, "whether it was executed is unknown");

    // A status with undecodable details is treated as a transport error, too.
    let malformed_status =
        Status::with_details(Code::Aborted, "odd", Bytes::from_static(b"\xff\xff\xff"));
    assert_eq!(&*Failure::from(malformed_status).reason, "TRANSPORT");
}

#[test]
fn long_error_message_is_truncated_in_the_grpc_header_but_complete_in_the_details() {
    let message = "é".repeat(2_000);
    let status = Status::from(Failure::new(Code::Internal, reason::INTERNAL, message.clone()));
    assert!(status.message().len() <= 1_024);
    assert_eq!(Failure::from(status).message, message);
}

#[test]
fn retry_delays_are_never_rounded_down() {
    let failure = Failure::new(Code::Unavailable, reason::NOT_PROPOSED, "wait")
        .retry_after(Duration::from_micros(1_500));
    assert_eq!(v1::Failure::from(failure).retry_after_ms, Some(2));
}

#[test]
fn only_refusals_for_overload_or_invalid_input_are_sent_as_grpc_errors() {
    let rate_limited = Refusal::RateLimited { retry_after: DurationMs(750) };
    let failure = refusal::encode(rate_limited).expect_err("should map to a gRPC error");
    assert_eq!((failure.code, failure.not_executed), (Code::ResourceExhausted, true));
    assert_eq!(failure.retry_after, Some(Duration::from_millis(750)));

    let sweeps_pending = Refusal::SweepsPending { retry_after: DurationMs(250) };
    let failure = refusal::encode(sweeps_pending).expect_err("should map to a gRPC error");
    assert_eq!((failure.code, &*failure.reason), (Code::ResourceExhausted, "SWEEPS_PENDING"));
    assert_eq!(
        (failure.not_executed, failure.retry_after),
        (true, Some(Duration::from_millis(250)))
    );

    let field = "grace_ms".into();
    let invalid = Refusal::Invalid { field, problem: "is above the tenant's".into() };
    let failure = refusal::encode(invalid).expect_err("should map to a gRPC error");
    assert_eq!((failure.code, failure.not_executed), (Code::InvalidArgument, true));
    assert_eq!(failure.violations, [Violation::new("grace_ms", "is above the tenant's")]);

    assert!(refusal::encode(Refusal::NotFound).is_ok());
}

#[test]
fn admin_refusals_map_to_grpc_codes() {
    let table = [
        (Refusal::TenantUnknown, Code::NotFound, reason::NOT_FOUND),
        (Refusal::NotFound, Code::NotFound, reason::NOT_FOUND),
        (Refusal::AlreadyExists, Code::AlreadyExists, reason::ALREADY_EXISTS),
        (Refusal::VersionMismatch { version: 3 }, Code::Aborted, reason::VERSION_MISMATCH),
        (Refusal::StaleRequest, Code::FailedPrecondition, reason::STALE_REQUEST),
        (Refusal::NameReused, Code::FailedPrecondition, reason::NAME_REUSED),
        (
            Refusal::LimitReached { limit: "TENANTS_MAX".into(), max: 4_096 },
            Code::FailedPrecondition,
            reason::LIMIT_REACHED,
        ),
        (Refusal::ClientMismatch, Code::FailedPrecondition, reason::REFUSED),
    ];

    for (refused, code, reason) in table {
        let failure = refusal::failure(refused.clone());
        assert_eq!((failure.code, &*failure.reason), (code, reason), "{refused:?}");
        assert!(failure.not_executed && !failure.message.is_empty(), "{refused:?}");
    }
}

#[test]
fn invalid_utf8_is_an_invalid_argument() {
    // Field 1 (tenant), 2 bytes, not UTF-8.
    let bytes = Bytes::from_static(b"\x0a\x02\xff\xfe");
    let failure = codec::decode_message::<v1::RotateRequest>(bytes).expect_err("not UTF-8");
    assert_eq!(failure.code, Code::InvalidArgument);
    assert_eq!(failure.reason, reason::UNDECODABLE_MESSAGE);
    assert!(failure.not_executed);
    assert!(failure.message.contains("RotateRequest.tenant"), "{failure}");
    assert!(failure.message.contains("UTF-8"), "{failure}");
}

#[test]
fn undecodable_response_is_an_internal_error() {
    let failure = codec::decode_message::<v1::RotateResponse>(Bytes::from_static(b"\xff"))
        .expect_err("the bytes are not a valid message");
    assert_eq!((failure.code, failure.not_executed), (Code::Internal, false));
}

#[test]
fn debug_output_redacts_secrets() {
    let secret_marker = || Bytes::from_static(b"planted-secret!!");
    let token = v1::PresentedToken {
        opaque_digest: secret_marker(),
        kid: 1,
        family_id: Bytes::from_static(&[7; 16]),
        generation: 2,
        secret_digest: secret_marker(),
        mac: secret_marker(),
        text: "planted-secret!!".to_owned(),
    };
    let successor = v1::Successor { secret_digest: secret_marker(), seal: secret_marker() };
    let request = v1::RotateRequest {
        token: Some(token),
        successor: Some(successor),
        ..v1::RotateRequest::default()
    };
    let create = v1::CreateFamilyRequest {
        payload: secret_marker(),
        secret_digest: secret_marker(),
        ..v1::CreateFamilyRequest::default()
    };
    let family = v1::Family { payload: secret_marker(), ..v1::Family::default() };

    let debug_output = format!("{request:?} {create:?} {family:?}");
    assert!(debug_output.contains("generation: 2"));
    assert!(!debug_output.contains("planted"), "{debug_output}");
}
