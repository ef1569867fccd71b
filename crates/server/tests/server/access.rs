//! Tests revoking access tokens by `jti`, and checking them by their claims.

use jeton_wire::pb::v1;
use v1::access::Verdict;
use v1::access_denied::Basis;
use v1::consistency::Level;
use v1::revoke_access_token_response::Outcome;

use crate::test_server::{CLIENT, TENANT, TestServer, id, name, with_deadline};

fn revoke_request(jti: &str, number: u8) -> v1::RevokeAccessTokenRequest {
    v1::RevokeAccessTokenRequest {
        tenant: TENANT.to_owned(),
        request: name(number),
        jti: jti.to_owned(),
        client: CLIENT.to_owned(),
        expires_at_unix_ms: None,
    }
}

fn client_claims() -> v1::AccessClaims {
    v1::AccessClaims { client: CLIENT.to_owned(), ..v1::AccessClaims::default() }
}

async fn check(server: &TestServer, tokens: Vec<v1::AccessClaims>) -> v1::CheckAccessResponse {
    let request = v1::CheckAccessRequest { tenant: TENANT.to_owned(), tokens, consistency: None };
    server
        .revocations()
        .check_access(with_deadline(request))
        .await
        .expect("a response")
        .into_inner()
}

/// Returns for each token the criterion by which it was denied, such as its `jti` or family, or
/// `None` if the token is active.
fn denial_bases(response: v1::CheckAccessResponse) -> Vec<Option<Basis>> {
    let verdicts = response.answers.into_iter().map(|access| access.verdict.expect("a verdict"));
    verdicts
        .map(|verdict| match verdict {
            Verdict::Active(active) => {
                assert!(active, "an inactive token must have the verdict `Denied`");
                None
            }
            Verdict::Denied(denied) => Some(denied.basis()),
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_check_evaluates_each_access_token_separately() {
    let server = TestServer::start().await;
    let family = server.family(1).await;
    let with_jti = |jti: &str| v1::AccessClaims { jti: jti.to_owned(), ..client_claims() };
    let alice_claims = |position| v1::AccessClaims {
        subject: "alice".to_owned(),
        position,
        issued_at_unix_ms: Some(0),
        ..client_claims()
    };
    let family_claims = v1::AccessClaims { family_id: id(family.family), ..client_claims() };
    let tokens_at_position = |before| {
        vec![
            with_jti("a"),
            with_jti("b"),
            alice_claims(Some(before)),
            alice_claims(None),
            family_claims.clone(),
        ]
    };

    // At first, all five tokens are active.
    let response = check(&server, tokens_at_position(0)).await;
    let position_before_revocation = response.read.expect("read metadata").position;
    assert_eq!(denial_bases(response), [None; 5]);

    // Revoke the token "a" by its `jti`, and then all of Alice's logins.
    let revocation = server
        .revocations()
        .revoke_access_token(with_deadline(revoke_request("a", 20)))
        .await
        .expect("a response");
    let revoked_outcome = Outcome::Result(v1::RevocationResult::Revoked.into());
    assert_eq!(revocation.into_inner().outcome, Some(revoked_outcome));

    let revoke_alice = v1::RevokeWhereRequest {
        tenant: TENANT.to_owned(),
        request: name(21),
        subject: "alice".to_owned(),
        ..v1::RevokeWhereRequest::default()
    };
    server.revocations().revoke_where(with_deadline(revoke_alice)).await.expect("a response");

    // Only the token "b" is still active. In `expected`, `Basis::Unspecified` marks the active
    // token.
    let actual = denial_bases(check(&server, tokens_at_position(position_before_revocation)).await);
    let expected = [Basis::Jti, Basis::Unspecified, Basis::Position, Basis::Iat, Basis::Family];
    let expected = expected.map(|basis| (basis != Basis::Unspecified).then_some(basis));
    assert_eq!(actual, expected);

    // A batch of the maximum size is accepted.
    let large_batch_results = denial_bases(check(&server, vec![with_jti("a"); 256]).await);
    assert_eq!(large_batch_results, vec![Some(Basis::Jti); 256]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn access_check_uses_the_requested_consistency_and_reports_the_age_of_its_data() {
    let server = TestServer::start().await;
    let position =
        check(&server, vec![client_claims()]).await.read.expect("read metadata").position;
    for level in [Level::BoundedMaxAgeMs(60_000), Level::AtLeastPosition(position)] {
        let request = v1::CheckAccessRequest {
            tenant: TENANT.to_owned(),
            tokens: vec![client_claims()],
            consistency: Some(v1::Consistency { level: Some(level) }),
        };
        let response = server
            .revocations()
            .check_access(with_deadline(request))
            .await
            .expect("a response")
            .into_inner();
        let read_metadata = response.read.expect("read metadata");
        assert!(read_metadata.position >= position);
        assert!(read_metadata.age_ms.is_some_and(|age| age <= 60_000), "{read_metadata:?}");
    }

    // An unknown tenant causes one refusal for the whole batch.
    let request = v1::CheckAccessRequest {
        tenant: "nobody".to_owned(),
        tokens: vec![client_claims()],
        consistency: None,
    };
    let response = server
        .revocations()
        .check_access(with_deadline(request))
        .await
        .expect("a response")
        .into_inner();
    let refusal = response.refusal.expect("there is no such tenant");
    assert_eq!((refusal.code(), response.answers.len()), (v1::refusal::Code::TenantUnknown, 0));
    server.stop().await;
}
