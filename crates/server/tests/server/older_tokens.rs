//! Tests that a cluster that replaces a lost one denies the lost cluster's access tokens.

use jeton_client::{
    Access, Claims, Client, Config, Consistency, Error, FamilyId, NewFamily, Position, UnixMs,
    ViewOptions,
};

use crate::test_server::{CLIENT, TENANT, TEST_TIMEOUT, TestServer};

#[tokio::test(flavor = "multi_thread")]
async fn token_from_a_previous_cluster_is_denied() -> Result<(), Error> {
    let server = TestServer::start().await;
    let tenant = Client::connect(Config::new([server.addr.to_string()])).await?.tenant(TENANT)?;
    let issued_token = tenant.create_family(NewFamily::new("alice", CLIENT), TEST_TIMEOUT).await?;

    let now_ms = jsonwebtoken::get_current_timestamp() * 1_000;
    // These claims were issued two minutes ago, before this cluster existed.
    let old_cluster_claims = Claims {
        subject: Some("alice"),
        position: Some(issued_token.position),
        issued_at: Some(UnixMs(now_ms - 120_000)),
        ..Claims::default()
    };

    let view = tenant.view(ViewOptions::default())?;
    view.fresh(issued_token.position, TEST_TIMEOUT).await?;
    for (claims, is_active) in [
        (old_cluster_claims, false),
        (Claims { position: Some(Position(1 << 40)), ..old_cluster_claims }, false),
        (Claims { family: Some(FamilyId([9; 16])), ..old_cluster_claims }, false),
        (Claims { issued_at: Some(UnixMs(now_ms - 3_000)), ..old_cluster_claims }, true),
        (Claims { issued_at: None, ..old_cluster_claims }, true),
        // A token without a position claim is accepted. It is assumed to date from before its
        // authorization server used Jeton.
        (Claims { position: None, ..old_cluster_claims }, true),
        // The token is denied even though this cluster knows its family. Another cluster may have
        // issued the token, because an imported family gets the same id in every cluster.
        (Claims { family: Some(issued_token.family), ..old_cluster_claims }, false),
    ] {
        for tokens in [&[claims][..], &[claims, claims]] {
            let check_response =
                tenant.check_access(tokens, Consistency::Linearizable, TEST_TIMEOUT).await?;
            assert_eq!(check_response.value[0] == Access::Active, is_active, "{claims:?}");
        }
        assert_eq!(
            view.check_or_ask(&claims, TEST_TIMEOUT).await?.allows(),
            is_active,
            "{claims:?}"
        );
    }

    drop((view, tenant));
    server.stop().await;
    Ok(())
}
