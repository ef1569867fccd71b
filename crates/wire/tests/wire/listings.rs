//! Round trips and limits of family listings, counts and caps.

use jeton_types::ids::{FamilyId, Position, TenantId};
use jeton_types::limits;
use jeton_types::read::{FamilyCursor, FamilyQuery};
use jeton_wire::answer::Page;
use jeton_wire::check::Violation;
use jeton_wire::decode::CheckedRequest;
use jeton_wire::operation::{self, mark};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::query::Query;
use jeton_wire::token::count_families::{self, Count};
use jeton_wire::token::list_families;

use crate::arrival::through_bytes;
use crate::samples;

fn list() -> v1::ListFamiliesRequest {
    let Request::ListFamilies(request) = samples::request(&samples::list_families()) else {
        panic!("the sample is of another kind")
    };
    request
}

fn spoilt(spoil: impl FnOnce(&mut v1::ListFamiliesRequest)) -> Result<CheckedRequest, Violation> {
    let mut request = list();
    spoil(&mut request);
    operation::decode(Some(Request::ListFamilies(request)))
}

fn filter(r: &mut v1::ListFamiliesRequest) -> &mut v1::FamilyFilter {
    r.filter.as_mut().expect("the sample has one")
}

#[test]
fn what_is_wrong_with_a_listing_is_named() {
    let fields = |spoil: fn(&mut v1::ListFamiliesRequest)| spoilt(spoil).unwrap_err().field;
    assert_eq!(fields(|r| r.tenant.clear()), "tenant");
    assert_eq!(fields(|r| r.filter = None), "filter");
    assert_eq!(fields(|r| filter(r).subject = "x".repeat(257)), "filter.subject");
    assert_eq!(fields(|r| filter(r).client = "\n".into()), "filter.client");
    assert_eq!(fields(|r| filter(r).session = "x".repeat(257)), "filter.session");
    assert_eq!(fields(|r| filter(r).device = "x".repeat(257)), "filter.device");
    assert_eq!(fields(|r| r.page_size = limits::PAGE_ROWS_MAX + 1), "page_size");
    let nothing = fields(|r| {
        filter(r).subject.clear();
        filter(r).client.clear();
        filter(r).session.clear();
        filter(r).grant.clear();
    });
    assert_eq!(nothing, "filter");
    let crowded = fields(|r| {
        let names = (0..=limits::ATTRIBUTES_MAX).map(|n| (n.to_string(), String::new()));
        filter(r).attributes = names.collect();
    });
    assert_eq!(crowded, "filter.attributes");
}

#[test]
fn a_page_holds_a_hundred_unless_asked_and_a_thousand_at_most() {
    for (asked, given) in [(0, 100), (1, 1), (limits::PAGE_ROWS_MAX, limits::PAGE_ROWS_MAX)] {
        let Ok(CheckedRequest::Read(read)) = spoilt(|r| r.page_size = asked) else {
            panic!("{asked}")
        };
        let Query::Families(page) = read.query else { panic!("another query") };
        assert_eq!(page.families_max, given);
    }
}

#[test]
fn a_page_token_belongs_to_its_listing() {
    assert!(spoilt(|_| {}).is_ok());
    assert!(spoilt(|r| r.page_token.clear()).is_ok(), "the first page needs none");
    let spoils: [fn(&mut v1::ListFamiliesRequest); 8] = [
        |r| r.page_token.push('0'),
        |r| r.page_token.truncate(79),
        |r| r.page_token.make_ascii_uppercase(),
        |r| r.page_token = format!("{}é", &r.page_token[..78]),
        |r| r.tenant = "other".into(),
        |r| filter(r).subject = "bob".into(),
        |r| filter(r).include_dead = false,
        |r| filter(r).attributes.clear(),
    ];
    for (at, spoil) in spoils.into_iter().enumerate() {
        assert_eq!(spoilt(spoil).unwrap_err().field, "page_token", "spoil {at}");
    }
    let tenant = TenantId::new("acme").unwrap();
    let query = FamilyQuery::default();
    let after = FamilyCursor { created: Position(0), family: FamilyId([0; 16]) };
    let tokens = [list_families::token(&tenant, &query, after), list().page_token];
    assert!(tokens.iter().all(|token| token.len() == 80 && token.is_ascii()));
}

#[test]
fn pages_and_counts_arrive() {
    let page = Page { rows: vec![crate::round_trips::view(None)], next: Some("ab".into()) };
    let response = list_families::reply(mark(Position(9), None), page.clone()).unwrap();
    let seen = list_families::decode_response(through_bytes(&response)).unwrap();
    assert_eq!((seen.position, seen.outcome), (Position(9), Ok(page)));

    for count in [
        Count { families: 0, at_least: false },
        Count { families: limits::COUNT_EXACT_MAX, at_least: true },
    ] {
        let response = count_families::encode_response(mark(Position(9), None), count);
        let seen = count_families::decode_response(through_bytes(&response)).unwrap();
        assert_eq!(seen.outcome, Ok(count));
    }
}

#[test]
fn a_cap_is_checked_at_its_bounds() {
    let capped = |spoil: &dyn Fn(&mut v1::FamilyCap)| {
        let Request::CreateFamily(mut r) = samples::request(&samples::create_family()) else {
            panic!("the sample is of another kind")
        };
        spoil(r.cap.as_mut().expect("the sample has one"));
        let decoded = operation::decode(Some(Request::CreateFamily(r)));
        decoded.map(drop).map_err(|violation| violation.field)
    };
    for max in [1, limits::CAP_FAMILIES_MAX] {
        assert_eq!(capped(&|cap| cap.max = max), Ok(()));
    }
    for max in [0, limits::CAP_FAMILIES_MAX + 1] {
        assert_eq!(capped(&|cap| cap.max = max), Err("cap.max".to_owned()));
    }
    for unknown in [0, 3, -1] {
        assert_eq!(capped(&|cap| cap.scope = unknown), Err("cap.scope".to_owned()));
        assert_eq!(capped(&|cap| cap.policy = unknown), Err("cap.policy".to_owned()));
    }
}
