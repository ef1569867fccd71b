//! Round trips and limits of lock operations.

use std::time::Duration;

use bytes::Bytes;
use jeton_types::command::{
    Acquire, Command, LeaseName, Operation, Publish, Release, Renew, RequestName, Withdraw,
};
use jeton_types::ids::{DurationMs, Fence, HolderId, LockName, Position, RequestId};
use jeton_types::limits;
use jeton_types::reply::{FlightState, HeldView, LockGrant, LockView, Success};
use jeton_wire::answer::WriteOutcome;
use jeton_wire::check::Violation;
use jeton_wire::decode::{CheckedRequest, Consistency, ReadRequest, WriteRequest};
use jeton_wire::lock::{r#await, get_lock};
use jeton_wire::operation::{self, OperationKind, read_mark};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::query::{FlightQuery, Query};

use crate::arrival::{self, received, round_trip};
use crate::samples;

fn lock_name() -> LockName {
    LockName::new("refresh/upstream").expect("the id should be valid")
}

fn holder() -> HolderId {
    HolderId::new("host-1/17").expect("the id should be valid")
}

fn lease(fence: u64) -> LeaseName {
    LeaseName { lock: lock_name(), holder: holder(), fence: Fence(fence) }
}

fn write_request(operation: Operation) -> CheckedRequest {
    let request = RequestName { id: RequestId([1; 16]), age: DurationMs(250) };
    let command = Command {
        tenant: Some(samples::tenant()),
        request: Some(request),
        operation,
        caller: None,
    };
    CheckedRequest::Write(WriteRequest { command, mac: None, part_macs: Vec::new() })
}

fn read_request(query: Query) -> CheckedRequest {
    CheckedRequest::Read(ReadRequest {
        tenant: samples::tenant(),
        query,
        consistency: Consistency::Linearizable,
    })
}

/// Returns a sample request for each lock operation.
pub fn all() -> Vec<CheckedRequest> {
    let lock = lock_name();
    let holder = holder();
    let acquire = Acquire { lock, holder, ttl: DurationMs(15_000), wait: DurationMs(60_000) };
    let withdraw = Withdraw { lock: lock_name(), acquire: RequestId([2; 16]), asked: None };
    let publish = Publish {
        lease: lease(3),
        sealed: Bytes::from_static(b"sealed"),
        ttl: DurationMs(30_000),
        release: true,
    };
    let flight = FlightQuery { lock: lock_name(), after: Fence(9), wait: DurationMs(5_000) };

    vec![
        write_request(Operation::Acquire(acquire)),
        write_request(Operation::Renew(Renew { leases: vec![lease(1), lease(2)] })),
        write_request(Operation::Release(Release { lease: lease(1) })),
        write_request(Operation::Withdraw(withdraw)),
        write_request(Operation::Publish(publish)),
        read_request(Query::Flight(flight)),
        read_request(Query::Lock(lock_name())),
    ]
}

/// Mutates a valid request and decodes it. The error is the path of the invalid field.
macro_rules! decode_with {
    ($kind:ident, $mutate:expr) => {{
        let all = all().into_iter().map(|sample| samples::request(&sample));
        let mut kinds = all.filter_map(|request| match request {
            Request::$kind(request) => Some(request),
            _ => None,
        });
        let mut request = kinds.next().expect("a sample of this kind");
        samples::mutate(&mut request, $mutate);
        operation::decode(Some(Request::$kind(request))).map_err(|Violation { field, .. }| field)
    }};
}

fn invalid_field(field: &str) -> Result<CheckedRequest, String> {
    Err(field.to_owned())
}

#[test]
fn invalid_lock_request_reports_the_invalid_field() {
    let oversized_text = || "x".repeat(257);
    assert_eq!(decode_with!(Acquire, |r| r.tenant.clear()), invalid_field("tenant"));
    assert_eq!(decode_with!(Acquire, |r| r.request = None), invalid_field("request"));
    assert_eq!(decode_with!(Acquire, |r| r.lock.clear()), invalid_field("lock"));
    assert_eq!(decode_with!(Acquire, |r| r.lock = oversized_text()), invalid_field("lock"));
    assert_eq!(decode_with!(Acquire, |r| r.holder = "a\n".into()), invalid_field("holder"));
    assert_eq!(decode_with!(Renew, |r| r.leases.clear()), invalid_field("leases"));
    assert_eq!(
        decode_with!(Renew, |r| r.leases[1].lock = oversized_text()),
        invalid_field("leases[1].lock")
    );
    assert_eq!(
        decode_with!(Renew, |r| r.leases[0].holder.clear()),
        invalid_field("leases[0].holder")
    );
    assert_eq!(decode_with!(Release, |r| r.lease = None), invalid_field("lease"));
    assert_eq!(
        decode_with!(Withdraw, |r| r.acquire_id = vec![1; 15].into()),
        invalid_field("acquire_id")
    );
    assert_eq!(decode_with!(Withdraw, |r| r.lock.clear()), invalid_field("lock"));
    assert_eq!(decode_with!(Publish, |r| r.lease = None), invalid_field("lease"));
    assert_eq!(decode_with!(Await, |r| r.lock = oversized_text()), invalid_field("lock"));
    assert_eq!(decode_with!(GetLock, |r| r.tenant = oversized_text()), invalid_field("tenant"));
}

#[test]
fn lock_request_exactly_at_its_limits_is_accepted() {
    let ttl_min = limits::LEASE_TTL_MIN.0;
    let ttl_max = limits::LEASE_TTL_MAX.0;
    assert!(decode_with!(Acquire, |r| r.ttl_ms = ttl_min).is_ok());
    assert_eq!(decode_with!(Acquire, |r| r.ttl_ms = ttl_min - 1), invalid_field("ttl_ms"));
    assert!(decode_with!(Acquire, |r| r.ttl_ms = ttl_max).is_ok());
    assert_eq!(decode_with!(Acquire, |r| r.ttl_ms = ttl_max + 1), invalid_field("ttl_ms"));

    let wait = limits::LOCK_WAIT_MAX.0;
    assert!(decode_with!(Acquire, |r| r.wait_ms = wait).is_ok());
    assert_eq!(decode_with!(Acquire, |r| r.wait_ms = wait + 1), invalid_field("wait_ms"));
    assert!(decode_with!(Await, |r| r.wait_ms = wait).is_ok());
    assert_eq!(decode_with!(Await, |r| r.wait_ms = u64::MAX), invalid_field("wait_ms"));

    let with_leases = |count: usize| {
        move |r: &mut v1::RenewRequest| {
            let lease = r.leases[0].clone();
            r.leases = vec![lease; count];
        }
    };
    assert!(decode_with!(Renew, with_leases(limits::RENEW_LEASES_MAX)).is_ok());
    assert_eq!(
        decode_with!(Renew, with_leases(limits::RENEW_LEASES_MAX + 1)),
        invalid_field("leases")
    );

    let with_result_size = |len: usize| {
        move |r: &mut v1::PublishRequest| {
            r.sealed_result = vec![0; len].into();
        }
    };
    assert!(decode_with!(Publish, with_result_size(limits::RESULT_BYTES_MAX)).is_ok());
    assert_eq!(
        decode_with!(Publish, with_result_size(limits::RESULT_BYTES_MAX + 1)),
        invalid_field("sealed_result")
    );

    let result_ttl = limits::RESULT_TTL_MAX.0;
    assert!(decode_with!(Publish, |r| r.ttl_ms = result_ttl).is_ok());
    assert_eq!(decode_with!(Publish, |r| r.ttl_ms = result_ttl + 1), invalid_field("ttl_ms"));
    assert_eq!(decode_with!(Publish, |r| r.ttl_ms = 0), invalid_field("ttl_ms"));
}

#[test]
fn lock_write_responses_round_trip() {
    let granted = LockGrant { fence: Fence(1 << 60), ttl: DurationMs(15_000), waited: true };
    let position = Position(99);
    let received = received!(Acquire by lock::acquire: Success::Granted(granted));
    assert_eq!(received, WriteOutcome { position, outcome: Ok(granted) });

    let received = received!(Renew by lock::renew: Success::Renewed { lost: vec![0, 2] });
    assert_eq!(received, WriteOutcome { position, outcome: Ok(vec![0, 2]) });

    let empty_outcome = WriteOutcome { position, outcome: Ok(()) };
    assert_eq!(received!(Release by lock::release: Success::Released), empty_outcome);
    assert_eq!(received!(Withdraw by lock::withdraw: Success::Withdrawn), empty_outcome);
    assert_eq!(received!(Publish by lock::publish: Success::Published), empty_outcome);
}

#[test]
fn encoding_a_queued_lock_request_as_success_fails() {
    let queued_reply = Success::Queued { asked: Position(3) };
    let failure = arrival::encode_success(OperationKind::Acquire, queued_reply, None)
        .expect_err("a queued request has no response yet");
    assert_eq!(failure.reason, "INTERNAL");
}

#[test]
fn lock_read_responses_round_trip() {
    let held = HeldView {
        holder: holder(),
        fence: Fence(4),
        ttl: DurationMs(15_000),
        remaining: DurationMs(900),
    };
    let published_result =
        FlightState::Landed { fence: Fence(5), sealed: Bytes::from_static(b"the result") };
    let read = read_mark(Position(12), Some(DurationMs(15)));

    for flight in [published_result, FlightState::Flying(held.clone()), FlightState::Grounded] {
        let response = r#await::encode_response(read, flight.clone());
        assert!(!format!("{response:?}").contains("the result"));
        let decoded =
            r#await::decode_response(round_trip(&response)).expect("the response should decode");
        assert_eq!(
            (decoded.position, decoded.age),
            (Position(12), Some(Duration::from_millis(15)))
        );
        assert!(!format!("{decoded:?}").contains("the result"));
        assert_eq!(decoded.outcome, Ok(flight));
    }

    for held in [None, Some(held)] {
        let lock = LockView { held, waiters: 3 };
        let response = get_lock::encode_response(read_mark(Position(12), None), &lock);
        let decoded =
            get_lock::decode_response(round_trip(&response)).expect("the response should decode");
        assert_eq!(decoded.outcome, Ok(lock));
    }
}
