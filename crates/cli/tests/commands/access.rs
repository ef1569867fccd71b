//! Tests the commands for access tokens and identities.

use super::{cluster, exit_code, jeton, json, stderr_text};

#[tokio::test]
async fn revoked_access_token_fails_check() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme", &endpoints).await;

    let check = "check --tenant acme --jti t1 --client web --max-age 1m";
    let (active, exit) = json("check --tenant acme --jti t1 --client web", &endpoints).await;
    assert_eq!((active["result"].as_str(), exit), (Some("ACTIVE"), 0));
    assert!(active["position"].is_string(), "positions are strings: {active}");

    // Revoking a token that has already expired has no effect.
    let (expired, exit) =
        json("revoke --tenant acme --jti t1 --client web --expires-at 1", &endpoints).await;
    assert_eq!((expired["result"].as_str(), exit), (Some("UNKNOWN"), 0));

    let (revoked, exit) = json("revoke --tenant acme --jti t1 --client web", &endpoints).await;
    assert_eq!((revoked["result"].as_str(), exit), (Some("REVOKED"), 0));
    let (denied, exit) = json("check --tenant acme --jti t1 --client web", &endpoints).await;
    assert_eq!((denied["result"].as_str(), exit), (Some("DENIED"), 1));
    assert_eq!((&denied["basis"], &denied["cause"]), (&"JTI".into(), &"ACCESS_TOKEN".into()));
    assert_eq!(denied["revoked_position"], revoked["position"]);

    let (bounded_read, exit) = json(check, &endpoints).await;
    assert!(
        bounded_read["result"] == "DENIED" && exit == 1,
        "a bounded read must see the revocation on the only node: {bounded_read}"
    );

    let unknown_tenant = jeton("check --tenant nobody --jti t1 --client web", &endpoints).await;
    assert_eq!(exit_code(&unknown_tenant), 1, "{}", stderr_text(&unknown_tenant));
}

#[tokio::test]
async fn identity_can_be_created_without_role() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");

    let (identity, exit) =
        json("access grant monitor --certificate monitor.example", &endpoints).await;
    assert_eq!((identity["name"].as_str(), exit), (Some("monitor"), 0));
    assert_eq!(identity["certificates"], serde_json::json!(["monitor.example"]));
    assert_eq!(identity["roles"], serde_json::json!([]));

    let (identity, _) = json("access grant monitor auditor", &endpoints).await;
    assert_eq!(identity["roles"], serde_json::json!(["auditor"]));
    let table = String::from_utf8(jeton("access list", &endpoints).await.stdout).unwrap();
    assert!(table.contains("auditor in all tenants"), "{table}");

    let output_without_role = jeton("access grant monitor --tenant acme", &endpoints).await;
    assert_eq!(
        exit_code(&output_without_role),
        2,
        "--tenant requires a role: {}",
        stderr_text(&output_without_role)
    );
}

#[tokio::test]
async fn removing_an_identity_prints_the_event_streams_that_it_owned() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    for args in [
        "tenant create acme",
        "issuer set https://id.example --tenant acme --algorithm ES256",
        "access grant mail",
        "stream set mails --tenant acme --poll --owner mail",
    ] {
        assert_eq!(json(args, &endpoints).await.1, 0, "{args}");
    }

    let (removed, _) = json("access remove mail", &endpoints).await;
    let expected = serde_json::json!([{ "tenant": "acme", "stream": "mails", "disabled": false }]);
    assert_eq!(removed["streams"], expected, "{removed}");
}
