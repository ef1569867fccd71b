//! Validation of requests with opaque tokens.

use bytes::Bytes;
use jeton_types::command::Operation;
use jeton_types::limits;
use jeton_wire::check::Violation;
use jeton_wire::decode::CheckedRequest;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::{admin, encode, operation};

use crate::samples;

fn decode_mutated(
    sample: &CheckedRequest,
    mutate: impl FnOnce(&mut v1::RotateRequest),
) -> Result<(), Violation> {
    let Request::Rotate(mut request) = samples::request(sample) else {
        panic!("the sample is of another kind")
    };
    mutate(&mut request);
    operation::decode(Some(Request::Rotate(request))).map(drop)
}

fn token(r: &mut v1::RotateRequest) -> &mut v1::PresentedToken {
    r.token.as_mut().expect("the sample has a token")
}

#[test]
fn token_with_both_an_opaque_digest_and_native_token_fields_is_rejected() {
    let decode_with = |mutate: fn(&mut v1::RotateRequest)| {
        decode_mutated(&samples::adopt(), mutate).map_err(|violation| violation.field)
    };
    assert_eq!(decode_with(|_| {}), Ok(()));

    let digest_error = Err("token.opaque_digest".to_owned());
    assert_eq!(decode_with(|r| token(r).kid = 1), digest_error);
    assert_eq!(decode_with(|r| token(r).generation = 1), digest_error);
    assert_eq!(decode_with(|r| token(r).mac = Bytes::from_static(&[0; 16])), digest_error);
    assert_eq!(decode_with(|r| token(r).family_id = Bytes::from_static(&[0; 16])), digest_error);

    // The digest must have exactly 16 bytes.
    assert_eq!(
        decode_with(|r| token(r).opaque_digest = Bytes::from_static(&[0; 15])),
        digest_error
    );
    assert_eq!(
        decode_with(|r| token(r).opaque_digest = Bytes::from_static(&[0; 17])),
        digest_error
    );

    // An empty token is decoded as a native token with missing fields.
    assert_eq!(decode_with(|r| token(r).opaque_digest.clear()), Err("token.family_id".to_owned()));
}

#[test]
fn native_token_rotation_rejects_options_meant_for_opaque_tokens() {
    let decode_with = |sample, mutate: fn(&mut v1::RotateRequest)| {
        decode_mutated(&sample, mutate).map_err(|violation| violation.field)
    };

    // `samples::rotate` presents a native token, and `samples::adopt` presents an opaque token.
    let set_adopt_policy = |r: &mut v1::RotateRequest| r.losers = v1::Losers::Adopt.into();
    assert_eq!(decode_with(samples::rotate(), set_adopt_policy), Err("losers".to_owned()));
    // 2 is not a value of the `Losers` enum.
    assert_eq!(decode_with(samples::adopt(), |r| r.losers = 2), Err("losers".to_owned()));

    let clear_seal = |r: &mut v1::RotateRequest| {
        r.successor.as_mut().expect("the sample has a successor").seal.clear()
    };
    assert_eq!(decode_with(samples::rotate(), clear_seal), Err("successor.seal".to_owned()));
    assert_eq!(decode_with(samples::adopt(), clear_seal), Ok(()));

    let max = limits::SEAL_BYTES_MAX;
    for (len, expected) in [(max, Ok(())), (max + 1, Err("successor.seal".to_owned()))] {
        let set_seal = |r: &mut v1::RotateRequest| {
            r.successor.as_mut().expect("the sample has a successor").seal =
                Bytes::from(vec![0; len]);
        };
        let result =
            decode_mutated(&samples::adopt(), set_seal).map_err(|violation| violation.field);
        assert_eq!(result, expected);
    }
}

#[test]
fn get_family_requires_either_an_id_or_a_token() {
    let Request::GetFamily(by_id) = samples::request(&samples::get_family()) else {
        panic!("the sample is of another kind")
    };

    let presented = encode::presented(&samples::opaque_token(), None);
    let with_id_and_token = v1::GetFamilyRequest { token: Some(presented), ..by_id.clone() };
    let violation =
        operation::decode(Some(Request::GetFamily(with_id_and_token.clone()))).unwrap_err();
    assert_eq!(violation.field, "family_id");

    let without_id_or_token = v1::GetFamilyRequest { family_id: Bytes::new(), ..by_id };
    let violation = operation::decode(Some(Request::GetFamily(without_id_or_token))).unwrap_err();
    assert_eq!(violation.field, "family_id");

    let by_token = v1::GetFamilyRequest { family_id: Bytes::new(), ..with_id_and_token };
    assert!(operation::decode(Some(Request::GetFamily(by_token))).is_ok());
}

#[test]
fn tenant_setting_ancestors_max_is_rejected_if_it_is_out_of_range() {
    let decode_ancestors_max = |ancestors_max| {
        let settings = jeton_wire::pb::admin_v1::TenantSettings {
            ancestors_max: Some(ancestors_max),
            ..Default::default()
        };
        let request = jeton_wire::pb::admin_v1::CreateTenantRequest {
            tenant: "acme".into(),
            request_id: Bytes::from_static(&[1; 16]),
            settings: Some(settings),
            ..Default::default()
        };

        let result = admin::create_tenant(&request, jeton_types::command::KeyMaterial([7; 32]));
        result
            .map(|command| match command.operation {
                Operation::CreateTenant(operation) => operation.settings.ancestors_max,
                other => panic!("expected CreateTenant: {other:?}"),
            })
            .map_err(|violation| violation.field)
    };

    for good in [limits::ANCESTORS_MIN, limits::ANCESTORS_MAX] {
        assert_eq!(decode_ancestors_max(good), Ok(good));
    }
    for bad in [limits::ANCESTORS_MIN - 1, limits::ANCESTORS_MAX + 1] {
        assert_eq!(decode_ancestors_max(bad), Err("settings.ancestors_max".to_owned()));
    }
}
