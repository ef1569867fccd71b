//! Round trips and limits of record operations.

use bytes::Bytes;
use jeton_types::command::*;
use jeton_types::ids::*;
use jeton_types::limits;
use jeton_types::reply::{ConsumedRecord, RecordPage, RecordView, Success};
use jeton_wire::decode::{CheckedRequest, Consistency, ReadRequest, WriteRequest};
use jeton_wire::operation::{self, read_mark};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::query::{Query, RecordPageQuery};
use jeton_wire::record::collect_expired::Collected;
use jeton_wire::record::{find_records, get_record};
use jeton_wire::{Violation, admin};

use crate::arrival::{received, round_trip};
use crate::samples;

fn kind() -> RecordKind {
    RecordKind::new("code").expect("a good name")
}

fn precondition(name: &str) -> Precondition {
    Precondition { name: name.into(), digest: KeyDigest([7; 16]) }
}

fn consume() -> Consume {
    Consume {
        kind: kind(),
        key: KeyDigest([1; 16]),
        preconditions: vec![precondition("a"), precondition("b")],
        guesser: Some(KeyDigest([2; 16])),
        family: Some(FamilyId([3; 16])),
        revoke_on_replay: true,
        keep_value: false,
    }
}

fn put() -> PutRecord {
    PutRecord {
        kind: kind(),
        key: KeyDigest([1; 16]),
        when: PutCondition::Version(4),
        value: Bytes::from_static(b"value"),
        lifetime: Some(DurationMs(60_000)),
        index: vec![KeyDigest([8; 16]), KeyDigest([9; 16])],
        roots: RecordRoots {
            subject: Some(samples::subject()),
            client: Some(samples::client()),
            session: SessionId::new("sid").ok(),
            device: Some(samples::device()),
            family: Some(FamilyId([4; 16])),
            grant: None,
        },
        family: Some(FamilyId([5; 16])),
        preconditions: vec![precondition("client")],
        authenticated_at: Some(Position(6)),
        ends_at: None,
        idle: None,
        made_from: None,
        created: None,
        login: None,
    }
}

/// Returns a `PutRecord` command with an idle lifetime, an absolute expiry time and a grant.
fn put_with_idle_lifetime() -> PutRecord {
    let key = KeyDigest([6; 16]);
    PutRecord {
        lifetime: None,
        ends_at: Some(UnixMs(90_000)),
        idle: Some(DurationMs(1_000)),
        made_from: Some(RecordKey { kind: kind(), key }),
        roots: RecordRoots { grant: GrantId::new("grant").ok(), ..put().roots },
        ..put()
    }
}

/// Returns an update of the value, lifetime and index keys.
fn update() -> UpdateRecord {
    UpdateRecord {
        kind: kind(),
        key: KeyDigest([1; 16]),
        version: Some(3),
        value: Some(Bytes::new()),
        lifetime: Some(DurationMs(60_000)),
        ends_at: None,
        index: Some(vec![KeyDigest([8; 16])]),
        created: Some(Position(4_096)),
    }
}

fn write_request(operation: Operation) -> CheckedRequest {
    let request = RequestName { id: RequestId([1; 16]), age: DurationMs(5) };
    let command = Command {
        tenant: Some(samples::tenant()),
        request: Some(request),
        operation,
        caller: None,
    };
    CheckedRequest::Write(WriteRequest { command, mac: None, part_macs: Vec::new() })
}

/// Returns sample requests for all record operations.
pub fn all() -> Vec<CheckedRequest> {
    let key = KeyDigest([1; 16]);
    let guesser = KeyDigest([2; 16]);
    let read = |query| {
        let tenant = samples::tenant();
        CheckedRequest::Read(ReadRequest {
            tenant,
            query,
            consistency: Consistency::AtLeast(Position(9)),
        })
    };
    let look_up = |by| LookUpRecord { kind: kind(), by, guesser };
    let issuer = IssuerId::new("issuer").expect("a good id");
    let expires_at = UnixMs(77);

    vec![
        write_request(Operation::PutRecord(Box::new(put()))),
        write_request(Operation::PutRecord(Box::new(PutRecord {
            when: PutCondition::Absent,
            ..put()
        }))),
        write_request(Operation::PutRecord(Box::new(PutRecord {
            when: PutCondition::Always,
            ..put()
        }))),
        write_request(put_with_idle_lifetime().into()),
        write_request(Operation::UpdateRecord(Box::new(update()))),
        write_request(Operation::UpdateRecord(Box::new(UpdateRecord {
            version: None,
            value: None,
            lifetime: None,
            ends_at: Some(UnixMs(5)),
            index: Some(Vec::new()),
            ..update()
        }))),
        write_request(Operation::LookUpRecord(look_up(RecordName::Key(key)))),
        write_request(Operation::LookUpRecord(look_up(RecordName::Index(key)))),
        write_request(Operation::DeleteRecord(DeleteRecord {
            kind: kind(),
            key,
            version: Some(3),
            created: None,
            reused_from: None,
        })),
        write_request(Operation::DeleteRecords(DeleteRecords { kind: kind(), index: key })),
        write_request(Operation::CollectExpired(CollectExpired {
            kind: kind(),
            before: UnixMs(5),
            rows_max: 7,
        })),
        write_request(Operation::Consume(Box::new(consume()))),
        write_request(Consume { keep_value: true, ..consume() }.into()),
        write_request(Operation::SeenOnce(SeenOnce {
            kind: kind(),
            issuer,
            key,
            expires_at: expires_at.into(),
            issued_at: Some(UnixMs(7).into()),
        })),
        read(Query::Record { kind: kind(), by: RecordName::Key(key), include_suspended: false }),
        read(Query::Record { kind: kind(), by: RecordName::Index(key), include_suspended: true }),
        read(Query::Records(RecordPageQuery {
            include_suspended: true,
            kind: kind(),
            index: key,
            after: Some(KeyDigest([3; 16])),
            records_max: 10,
        })),
    ]
}

#[test]
fn record_requests_round_trip() {
    for sample in all() {
        let request = samples::request(&sample);
        assert_eq!(operation::decode(Some(request)).expect("valid"), sample);
    }
}

fn sample_record() -> RecordView {
    RecordView {
        kind: kind(),
        key: KeyDigest([1; 16]),
        value: Bytes::from_static(b"value"),
        version: 2,
        created: Position(3),
        created_at: UnixMs(4),
        origin: Position(2),
        expires_at: Some(UnixMs(9)),
        expired: true,
        consumed_at: Some(UnixMs(8)),
        index: put().index,
        roots: put().roots,
        family: Some(FamilyId([5; 16])),
        idle: None,
        to_renew: false,
    }
}

#[test]
fn record_write_responses_round_trip() {
    let consumed = ConsumedRecord {
        value: Bytes::from_static(b"value"),
        created_at: UnixMs(1),
        origin: Position(2),
        authenticated_at: Some(Position(1)),
        expires_at: None,
    };

    let put_response =
        received!(PutRecord by record::put_record: Success::RecordPut { version: 4 });
    assert_eq!(put_response.outcome, Ok(4));

    let update_response =
        received!(UpdateRecord by record::update_record: Success::RecordPut { version: 5 });
    assert_eq!(update_response.outcome, Ok(5));

    let found_reply = Success::RecordFound(Box::new(sample_record()));
    let lookup_response = received!(LookUpRecord by record::look_up_record: found_reply);
    assert_eq!(lookup_response.outcome, Ok(sample_record()));

    let deleted_reply = Success::RecordDeleted { existed: true };
    let delete_response = received!(DeleteRecord by record::delete_record: deleted_reply);
    assert_eq!(delete_response.outcome, Ok(true));

    let deleted_by_index = received!(DeleteRecords by record::delete_records: Success::Cut);
    assert_eq!(deleted_by_index.outcome, Ok(()));

    let collected_reply = Success::Collected { count: 3, more: true };
    let collect_response = received!(CollectExpired by record::collect_expired: collected_reply);
    assert_eq!(collect_response.outcome, Ok(Collected { count: 3, more: true }));

    let success = Success::Consumed(Box::new(consumed.clone()));
    assert_eq!(received!(Consume by record::consume: success).outcome, Ok(consumed));
    assert_eq!(received!(SeenOnce by record::seen_once: Success::Fresh).outcome, Ok(()));
}

#[test]
fn record_reads_and_page_tokens_round_trip() {
    let read = read_mark(Position(5), None);
    let decoded = get_record::decode_response(round_trip(&get_record::encode_response(
        read,
        sample_record(),
    )));
    assert_eq!(decoded.expect("the response should decode").outcome, Ok(sample_record()));

    let next = Some(KeyDigest([0x1f; 16]));
    let page = RecordPage { records: vec![sample_record()], next };
    let decoded_page =
        find_records::decode_response(round_trip(&find_records::encode_response(read, page)));
    let page = decoded_page.expect("the response should decode").outcome.expect("a page");
    assert_eq!(page.rows, [sample_record()]);

    // Sending the page token back must resume the listing at the same key.
    let tenant = samples::tenant();
    let index = KeyDigest([1; 16]);
    let consistency = Consistency::Linearizable;
    let token = page.next.expect("the page should have a next-page token");
    let request =
        find_records::encode_request(&tenant, &kind(), &index, 10, &token, false, consistency);
    let Ok(CheckedRequest::Read(read)) = operation::decode(Some(Request::FindRecords(request)))
    else {
        panic!("the returned page token should be accepted")
    };
    assert!(matches!(read.query, Query::Records(sample) if sample.after == next));
}

/// Mutates a valid `PutRecord` request and decodes it.
fn decode_mutated(
    mutate: impl FnOnce(&mut v1::PutRecordRequest),
) -> Result<CheckedRequest, Violation> {
    let request = samples::request(&write_request(Operation::PutRecord(Box::new(put()))));
    let Request::PutRecord(mut r) = request else { panic!("expected a PutRecord request") };
    mutate(&mut r);
    operation::decode(Some(Request::PutRecord(r)))
}

fn index_keys(count: usize) -> Vec<Bytes> {
    (0..count).map(|nth| Bytes::from(vec![nth as u8; 16])).collect()
}

fn preconditions(count: usize) -> Vec<v1::Precondition> {
    let digest = Bytes::from(vec![1; 16]);
    (0..count)
        .map(|nth| v1::Precondition { name: format!("p{nth}"), digest: digest.clone() })
        .collect()
}

#[test]
fn record_requests_are_checked_against_their_limits() {
    let max = limits::RECORD_VALUE_BYTES_MAX;
    let day = 24 * 60 * 60 * 1_000;

    // Values exactly at their limits are accepted.
    for result in [
        decode_mutated(|r| r.value = Bytes::from(vec![0; max])),
        decode_mutated(|r| r.index_keys = index_keys(limits::INDEX_KEYS_MAX)),
        decode_mutated(|r| r.preconditions = preconditions(limits::PRECONDITIONS_MAX)),
        decode_mutated(|r| r.preconditions[0].name = "x".repeat(64)),
        decode_mutated(|r| r.lifetime_ms = Some(400 * day)),
        decode_mutated(|r| (r.lifetime_ms, r.roots) = (None, None)),
    ] {
        assert!(result.is_ok(), "{result:?}");
    }

    // Invalid values are rejected, and the violation names the field.
    for (result, field) in [
        (decode_mutated(|r| r.value = Bytes::from(vec![0; max + 1])), "value"),
        (decode_mutated(|r| r.index_keys = index_keys(limits::INDEX_KEYS_MAX + 1)), "index_keys"),
        (decode_mutated(|r| r.index_keys = vec![Bytes::from(vec![1; 15])]), "index_keys[0]"),
        (decode_mutated(|r| r.index_keys = [index_keys(1), index_keys(1)].concat()), "index_keys"),
        (
            decode_mutated(|r| r.preconditions = preconditions(limits::PRECONDITIONS_MAX + 1)),
            "preconditions",
        ),
        (
            decode_mutated(|r| r.preconditions = [preconditions(1), preconditions(1)].concat()),
            "preconditions",
        ),
        (decode_mutated(|r| r.preconditions[0].name = "x".repeat(65)), "preconditions[0].name"),
        (decode_mutated(|r| r.preconditions[0].name.clear()), "preconditions[0]"),
        (decode_mutated(|r| r.lifetime_ms = Some(400 * day + 1)), "lifetime_ms"),
        (decode_mutated(|r| r.lifetime_ms = Some(0)), "lifetime_ms"),
        (decode_mutated(|r| r.lifetime_ms = None), "lifetime_ms"),
        (decode_mutated(|r| r.kind.clear()), "kind"),
        (decode_mutated(|r| r.key = Bytes::new()), "key"),
        (decode_mutated(|r| r.family_id = Bytes::from(vec![1; 17])), "family_id"),
        (decode_mutated(|r| r.request = None), "request"),
        (decode_mutated(|r| r.when = Some(v1::put_record_request::When::Absent(false))), "absent"),
    ] {
        let violation = result.expect_err(field);
        assert!(violation.field.starts_with(field), "{violation} does not name {field}");
    }
}

#[test]
fn digests_and_values_are_never_printed() {
    let request = samples::request(&write_request(Operation::PutRecord(Box::new(put()))));
    let debug_output = format!("{request:?}");
    // The sample's value is "value", and the digest in its precondition consists of 0x07 bytes.
    assert!(!debug_output.contains("value") && !debug_output.contains("\\x07"), "{debug_output}");
}

#[test]
fn record_kind_settings_round_trip() {
    let attempts =
        AttemptLimits { misses_per_guesser: 3, misses_per_tenant: 9, window: DurationMs(60_000) };
    let settings = RecordKindSettings { on_expiry: OnExpiry::Keep, attempts: Some(attempts) };
    let pb = admin::record_kind_to_pb(&kind(), &settings, None);
    assert_eq!(admin::record_kind_from_pb(&pb), Ok((kind(), settings)));
}
