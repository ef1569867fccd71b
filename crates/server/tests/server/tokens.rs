//! The token lifecycle, tested through the client port.

use jeton_wire::Failure;
use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::refusal::Code;
use tonic::Code as Grpc;

use crate::test_server::{
    TENANT, TEST_TIMEOUT, TestServer, TokenHolder, expect_refusal, expect_rotated, id, name,
    with_deadline,
};

async fn rotate(server: &TestServer, request: v1::RotateRequest) -> v1::RotateResponse {
    server.tokens().rotate(with_deadline(request)).await.expect("a response").into_inner()
}

async fn validate(server: &TestServer, holder: &TokenHolder) -> Result<v1::Family, v1::Refusal> {
    let response =
        server.tokens().validate(with_deadline(holder.validate())).await.expect("a response");
    match response.into_inner().outcome {
        Some(v1::validate_response::Outcome::Active(family)) => Ok(*family),
        Some(v1::validate_response::Outcome::Refusal(refusal)) => Err(refusal),
        None => panic!("no outcome"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_created_rotated_validated_and_revoked() {
    let server = TestServer::start().await;
    let first_holder = server.family(1).await;
    assert_eq!(validate(&server, &first_holder).await.expect("active").subject, "alice");

    let second_holder =
        first_holder.next(&expect_rotated(rotate(&server, first_holder.rotate(10)).await));
    assert_eq!(second_holder.token.generation, 1);
    assert_eq!(validate(&server, &second_holder).await.expect("active").generation, 1);
    let spent_token_refusal =
        validate(&server, &first_holder).await.expect_err("the token is spent");
    assert_eq!(spent_token_refusal.code(), Code::Spent);

    // Revoking with the spent token revokes the whole family.
    let revoke = v1::RevokeTokenRequest {
        tenant: TENANT.into(),
        request: name(11),
        token: Some(first_holder.token.clone()),
        client: "web".into(),
    };
    let response =
        server.revocations().revoke_token(with_deadline(revoke)).await.expect("a response");
    let outcome = response.into_inner().outcome.expect("an outcome");
    let result = v1::RevocationResult::Revoked.into();
    assert_eq!(outcome, v1::revoke_token_response::Outcome::Result(result));
    assert_eq!(validate(&server, &second_holder).await.expect_err("revoked").code(), Code::Revoked);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_and_concurrent_refresh_get_the_identical_successor() {
    let server = TestServer::start().await;
    let first_holder = server.family(1).await;
    let winning_rotation = rotate(&server, first_holder.rotate(10)).await;
    let token = expect_rotated(winning_rotation.clone());

    // Present the spent token in two ways: in a retry of the same request, and in a "sibling", a
    // different request that proposes its own successor.
    for (case, request) in
        [("retry", first_holder.rotate(10)), ("sibling", first_holder.rotate_to(11, 99))]
    {
        let response = rotate(&server, request).await;
        let Some(v1::rotate_response::Outcome::Replayed(replayed)) = response.outcome else {
            panic!("{case}: not replayed: {:?}", response.outcome)
        };
        assert_eq!(replayed.token, Some(token.clone()), "{case}");
        assert_eq!(&replayed.seal[..], b"sealed 1", "{case}: expected the first rotation's seal");
        assert_eq!(response.position, winning_rotation.position, "{case}");
    }

    // The rotation and both replays have returned the same MAC. Check that it is valid for the
    // successor that the rotation proposed.
    assert!(validate(&server, &first_holder.next(&token)).await.is_ok());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_token_is_refused_without_a_log_entry_or_side_effects() {
    let server = TestServer::start().await;
    let holder = server.family(1).await;
    let commands_applied_before = server.status().await.commands_applied;

    let mut forged_holder = holder.clone();
    forged_holder.token.mac = id(0);
    assert_eq!(
        expect_refusal(rotate(&server, forged_holder.rotate(10)).await).code(),
        Code::NotFound
    );
    assert_eq!(validate(&server, &forged_holder).await.expect_err("forged").code(), Code::NotFound);

    let mut other_key = holder.clone();
    other_key.token.kid = 77;
    assert_eq!(expect_refusal(rotate(&server, other_key.rotate(11)).await).code(), Code::NotFound);

    let mut future_generation = holder.clone();
    future_generation.token.generation = u64::MAX;
    assert_eq!(
        expect_refusal(rotate(&server, future_generation.rotate(12)).await).code(),
        Code::NotFound
    );

    assert_eq!(
        server.status().await.commands_applied,
        commands_applied_before,
        "no forgery entered the log"
    );

    // The genuine token still works.
    expect_rotated(rotate(&server, holder.rotate(13)).await);
    server.stop().await;
}

/// RFC 7009 §2.2: an invalid token is not an error, because the purpose of the revocation is
/// already achieved.
#[tokio::test(flavor = "multi_thread")]
async fn revoking_an_invalid_token_succeeds_without_side_effects() {
    let server = TestServer::start().await;
    let holder = server.family(1).await;

    let mut forged_token = holder.token.clone();
    forged_token.mac = id(0);
    let mut other_key = holder.token.clone();
    other_key.kid = 77;

    for (request, token) in [(10, forged_token), (11, other_key)] {
        let revoke = v1::RevokeTokenRequest {
            tenant: TENANT.into(),
            request: name(request),
            token: Some(token),
            client: "web".into(),
        };
        let response =
            server.revocations().revoke_token(with_deadline(revoke)).await.expect("a response");
        let outcome = response.into_inner().outcome.expect("an outcome");
        let unknown_result = v1::RevocationResult::Unknown.into();
        assert_eq!(
            outcome,
            v1::revoke_token_response::Outcome::Result(unknown_result),
            "{request}"
        );
    }

    assert!(validate(&server, &holder).await.is_ok(), "the family is untouched");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn receipt_can_be_confirmed_for_the_newest_token_but_not_for_a_spent_token() {
    let server = TestServer::start().await;
    let first_holder = server.family(1).await;
    let second_holder =
        first_holder.next(&expect_rotated(rotate(&server, first_holder.rotate(10)).await));

    for (request, holder, refusal) in
        [(11, &second_holder, None), (12, &first_holder, Some(Code::Spent))]
    {
        let touch = v1::TouchRequest {
            tenant: TENANT.into(),
            request: name(request),
            token: Some(holder.token.clone()),
            undelivered: false,
        };
        let response =
            server.tokens().touch(with_deadline(touch)).await.expect("a response").into_inner();
        assert_eq!(response.refusal.map(|refusal| refusal.code()), refusal);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn token_is_not_found_in_another_tenant() {
    let server = TestServer::start().await;
    let other_tenant_request = admin::CreateTenantRequest {
        tenant: "other".into(),
        request_id: id(251),
        ..admin::CreateTenantRequest::default()
    };
    server
        .tenants()
        .create_tenant(with_deadline(other_tenant_request))
        .await
        .expect("a second tenant");
    let holder = server.family(1).await;

    let mut wrong_tenant = holder.rotate(10);
    wrong_tenant.tenant = "other".into();
    assert_eq!(expect_refusal(rotate(&server, wrong_tenant).await).code(), Code::NotFound);

    let mut unknown_tenant = holder.rotate(11);
    unknown_tenant.tenant = "nobody".into();
    assert_eq!(expect_refusal(rotate(&server, unknown_tenant).await).code(), Code::TenantUnknown);
    assert!(validate(&server, &holder).await.is_ok(), "the family is untouched");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_requests_and_reused_request_ids_are_refused_with_an_explanation() {
    let server = TestServer::start().await;
    let holder = server.family(1).await;

    // The request is 1 ms older than the maximum age of ten minutes.
    let mut stale_request = holder.rotate(10);
    stale_request.request = Some(v1::RequestName { id: id(10), age_ms: 10 * 60 * 1_000 + 1 });
    let refusal = expect_refusal(rotate(&server, stale_request).await);
    assert_eq!(refusal.code(), Code::StaleRequest);
    assert!(refusal.message.contains("send a new one"), "{}", refusal.message);

    // Request id 1 created the family, so it can never be used for a different request.
    let mut conflicting_request = crate::test_server::create_family_request(1);
    conflicting_request.subject = "mallory".into();
    let response = server
        .tokens()
        .create_family(with_deadline(conflicting_request))
        .await
        .expect("a response");
    let Some(v1::create_family_response::Outcome::Refusal(refusal)) = response.into_inner().outcome
    else {
        panic!("not refused")
    };
    assert_eq!(refusal.code(), Code::NameReused);
    assert!(refusal.message.contains("16 fresh random bytes"), "{}", refusal.message);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limited_rotation_reports_retry_after() {
    let server = TestServer::start().await;
    let settings = admin::TenantSettings {
        rotation_burst: Some(2),
        rotations_per_s: Some(1),
        ..admin::TenantSettings::default()
    };
    let change = admin::SetTenantRequest {
        tenant: TENANT.into(),
        request_id: id(249),
        settings: Some(settings),
        ..admin::SetTenantRequest::default()
    };
    let set_response =
        server.tenants().set_tenant(with_deadline(change)).await.expect("set").into_inner();
    let settings = set_response.tenant.and_then(|t| t.settings).expect("settings");
    assert_eq!(settings.rotation_burst, Some(2));
    assert_eq!(settings.grace_default_ms, Some(30_000), "omitted settings don't change");

    // Rotate until the rate limit refuses a rotation.
    let mut holder = server.family(1).await;
    let status = loop {
        match server.tokens().rotate(with_deadline(holder.rotate(20 + holder.secret))).await {
            Ok(response) => holder = holder.next(&expect_rotated(response.into_inner())),
            Err(status) => break status,
        }
        assert!(holder.secret < 20, "the limit was never reached");
    };

    let failure = Failure::from(&status);
    assert_eq!((status.code(), &*failure.reason), (Grpc::ResourceExhausted, "RATE_LIMITED"));
    assert!(failure.retry_after.is_some_and(|after| after <= TEST_TIMEOUT) && failure.not_executed);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_a_restart() {
    let server = TestServer::start().await;
    let first_holder = server.family(1).await;
    let second_holder =
        first_holder.next(&expect_rotated(rotate(&server, first_holder.rotate(10)).await));
    let dir = server.stop().await;

    let server = TestServer::start_in(dir).await;
    let family = validate(&server, &second_holder).await.expect("still active");
    assert_eq!((family.generation, &family.payload[..]), (1, &b"opaque"[..]));
    let third_holder =
        second_holder.next(&expect_rotated(rotate(&server, second_holder.rotate(11)).await));
    assert_eq!(third_holder.token.generation, 2);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn families_are_read_at_the_requested_consistency() {
    let server = TestServer::start().await;
    let holder = server.family(1).await;
    let position = rotate(&server, holder.rotate(10)).await.position;

    use v1::consistency::Level;
    for level in [
        None,
        Some(Level::Linearizable(true)),
        Some(Level::AtLeastPosition(position)),
        Some(Level::BoundedMaxAgeMs(10_000)),
    ] {
        let request = v1::GetFamilyRequest {
            tenant: TENANT.into(),
            family_id: id(1),
            consistency: Some(v1::Consistency { level }),
            ..Default::default()
        };

        let response =
            server.tokens().get_family(with_deadline(request)).await.expect("a response");
        let response = response.into_inner();
        let Some(v1::get_family_response::Outcome::Family(family)) = response.outcome else {
            panic!("{level:?}: the family was not returned")
        };
        assert_eq!(family.generation, 1, "{level:?}");
        assert!(response.read.is_some_and(|read| read.position >= position), "{level:?}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_can_be_paginated_and_their_keys_rotated() {
    let server = TestServer::start().await;
    for (number, tenant) in ["b", "c", "d"].into_iter().enumerate() {
        let request = admin::CreateTenantRequest {
            tenant: tenant.into(),
            request_id: id(100 + number as u8),
            ..admin::CreateTenantRequest::default()
        };
        server.tenants().create_tenant(with_deadline(request.clone())).await.expect("created");
        let response =
            server.tenants().create_tenant(with_deadline(request)).await.expect("a retry");
        assert_eq!(response.into_inner().tenant.map(|t| t.tenant).as_deref(), Some(tenant));
    }

    let mut names = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = admin::ListTenantsRequest { page_size: 3, page_token };
        let page = server
            .tenants()
            .list_tenants(with_deadline(request))
            .await
            .expect("a page")
            .into_inner();
        names.extend(page.tenants.into_iter().map(|t| t.tenant));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    names.sort();
    assert_eq!(names, ["acme", "b", "c", "d"]);

    // A token from before the key rotation is still accepted.
    let holder = server.family(1).await;
    let rotate_key =
        admin::RotateTenantKeyRequest { tenant: TENANT.into(), request_id: id(120), age_ms: 0 };
    let key_response =
        server.tenants().rotate_tenant_key(with_deadline(rotate_key)).await.expect("a key");
    let kid = key_response.into_inner().kid;
    assert_ne!(kid, holder.token.kid);

    let next = expect_rotated(rotate(&server, holder.rotate(10)).await);
    assert_eq!(next.kid, kid, "the successor uses the new key");
    assert!(validate(&server, &holder.next(&next)).await.is_ok());

    let missing_tenant_request = admin::GetTenantRequest { tenant: "nobody".into() };
    let status = server
        .tenants()
        .get_tenant(with_deadline(missing_tenant_request))
        .await
        .expect_err("no such tenant");
    assert_eq!(status.code(), Grpc::NotFound);
    server.stop().await;
}
