//! Round trips and limits of family listings, counts and caps.

use jeton_types::ids::{FamilyId, Position, TenantId};
use jeton_types::limits;
use jeton_types::read::{FamilyCursor, FamilyQuery};
use jeton_wire::answer::Page;
use jeton_wire::check::Violation;
use jeton_wire::decode::CheckedRequest;
use jeton_wire::operation::{self, read_mark};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::query::Query;
use jeton_wire::token::count_families::{self, Count};
use jeton_wire::token::list_families;

use crate::arrival::round_trip;
use crate::samples;

fn list_request() -> v1::ListFamiliesRequest {
    let Request::ListFamilies(request) = samples::request(&samples::list_families()) else {
        panic!("the sample is of another kind")
    };
    request
}

fn decode_mutated(
    mutate: impl FnOnce(&mut v1::ListFamiliesRequest),
) -> Result<CheckedRequest, Violation> {
    let mut request = list_request();
    mutate(&mut request);
    operation::decode(Some(Request::ListFamilies(request)))
}

fn filter(r: &mut v1::ListFamiliesRequest) -> &mut v1::FamilyFilter {
    r.filter.as_mut().expect("the sample has a filter")
}

#[test]
fn invalid_listing_request_reports_the_invalid_field() {
    let invalid_field =
        |mutate: fn(&mut v1::ListFamiliesRequest)| decode_mutated(mutate).unwrap_err().field;

    assert_eq!(invalid_field(|r| r.tenant.clear()), "tenant");
    assert_eq!(invalid_field(|r| r.filter = None), "filter");
    assert_eq!(invalid_field(|r| filter(r).subject = "x".repeat(257)), "filter.subject");
    assert_eq!(invalid_field(|r| filter(r).client = "\n".into()), "filter.client");
    assert_eq!(invalid_field(|r| filter(r).session = "x".repeat(257)), "filter.session");
    assert_eq!(invalid_field(|r| filter(r).device = "x".repeat(257)), "filter.device");
    assert_eq!(invalid_field(|r| r.page_size = limits::PAGE_ROWS_MAX + 1), "page_size");

    let without_root = invalid_field(|r| {
        filter(r).subject.clear();
        filter(r).client.clear();
        filter(r).session.clear();
        filter(r).grant.clear();
    });
    assert_eq!(without_root, "filter");

    let too_many_attributes = invalid_field(|r| {
        let names = (0..=limits::ATTRIBUTES_MAX).map(|n| (n.to_string(), String::new()));
        filter(r).attributes = names.collect();
    });
    assert_eq!(too_many_attributes, "filter.attributes");
}

#[test]
fn page_size_defaults_to_100_and_allows_1000() {
    for (requested, expected) in [(0, 100), (1, 1), (limits::PAGE_ROWS_MAX, limits::PAGE_ROWS_MAX)]
    {
        let Ok(CheckedRequest::Read(read)) = decode_mutated(|r| r.page_size = requested) else {
            panic!("page size {requested} should be accepted")
        };
        let Query::Families(page) = read.query else { panic!("expected a family listing") };
        assert_eq!(page.families_max, expected);
    }
}

#[test]
fn page_token_is_only_valid_for_its_query() {
    assert!(decode_mutated(|_| {}).is_ok());
    assert!(decode_mutated(|r| r.page_token.clear()).is_ok(), "the first page needs no page token");

    // The first four mutations corrupt the page token. The last four change the query.
    let mutations: [fn(&mut v1::ListFamiliesRequest); 8] = [
        |r| r.page_token.push('0'),
        |r| r.page_token.truncate(79),
        |r| r.page_token.make_ascii_uppercase(),
        |r| r.page_token = format!("{}é", &r.page_token[..78]),
        |r| r.tenant = "other".into(),
        |r| filter(r).subject = "bob".into(),
        |r| filter(r).include_dead = false,
        |r| filter(r).attributes.clear(),
    ];
    for (index, mutate) in mutations.into_iter().enumerate() {
        assert_eq!(decode_mutated(mutate).unwrap_err().field, "page_token", "mutation {index}");
    }

    // Page tokens have a fixed length, for both small and large cursor values.
    let tenant = TenantId::new("acme").unwrap();
    let query = FamilyQuery::default();
    let after = FamilyCursor { created: Position(0), family: FamilyId([0; 16]) };
    let tokens =
        [list_families::encode_page_token(&tenant, &query, after), list_request().page_token];
    assert!(tokens.iter().all(|token| token.len() == 80 && token.is_ascii()));
}

#[test]
fn pages_and_counts_round_trip() {
    let page =
        Page { rows: vec![crate::round_trips::sample_family(None)], next: Some("ab".into()) };
    let response =
        list_families::encode_response(read_mark(Position(9), None), page.clone()).unwrap();
    let decoded = list_families::decode_response(round_trip(&response)).unwrap();
    assert_eq!((decoded.position, decoded.outcome), (Position(9), Ok(page)));

    for count in [
        Count { families: 0, at_least: false },
        Count { families: limits::COUNT_EXACT_MAX, at_least: true },
    ] {
        let response = count_families::encode_response(read_mark(Position(9), None), count);
        let decoded = count_families::decode_response(round_trip(&response)).unwrap();
        assert_eq!(decoded.outcome, Ok(count));
    }
}

#[test]
fn out_of_range_cap_is_rejected() {
    let decode_with_cap = |mutate: &dyn Fn(&mut v1::FamilyCap)| {
        let Request::CreateFamily(mut r) = samples::request(&samples::create_family()) else {
            panic!("the sample is of another kind")
        };
        mutate(r.cap.as_mut().expect("the sample has a cap"));
        let decoded = operation::decode(Some(Request::CreateFamily(r)));
        decoded.map(drop).map_err(|violation| violation.field)
    };

    for max in [1, limits::CAP_FAMILIES_MAX] {
        assert_eq!(decode_with_cap(&|cap| cap.max = max), Ok(()));
    }
    for max in [0, limits::CAP_FAMILIES_MAX + 1] {
        assert_eq!(decode_with_cap(&|cap| cap.max = max), Err("cap.max".to_owned()));
    }

    for unknown in [0, 3, -1] {
        assert_eq!(decode_with_cap(&|cap| cap.scope = unknown), Err("cap.scope".to_owned()));
        assert_eq!(decode_with_cap(&|cap| cap.policy = unknown), Err("cap.policy".to_owned()));
    }
}
