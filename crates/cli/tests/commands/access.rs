//! Tests the commands for access tokens and identities.

use super::{cluster, code, errors, jeton, json};

#[tokio::test]
async fn an_access_token_is_revoked_and_checked_on_the_command_line() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    json("tenant create acme", &at).await;
    let check = "check --tenant acme --jti t1 --client web --max-age 1m";
    let (active, exit) = json("check --tenant acme --jti t1 --client web", &at).await;
    assert_eq!((active["result"].as_str(), exit), (Some("ACTIVE"), 0));
    assert!(active["position"].is_string(), "positions are strings: {active}");

    let (expired, exit) =
        json("revoke --tenant acme --jti t1 --client web --expires-at 1", &at).await;
    assert_eq!((expired["result"].as_str(), exit), (Some("UNKNOWN"), 0));
    let (revoked, exit) = json("revoke --tenant acme --jti t1 --client web", &at).await;
    assert_eq!((revoked["result"].as_str(), exit), (Some("REVOKED"), 0));
    let (denied, exit) = json("check --tenant acme --jti t1 --client web", &at).await;
    assert_eq!((denied["result"].as_str(), exit), (Some("DENIED"), 1));
    assert_eq!((&denied["basis"], &denied["cause"]), (&"JTI".into(), &"ACCESS_TOKEN".into()));
    assert_eq!(denied["revoked_position"], revoked["position"]);
    let (soon, exit) = json(check, &at).await;
    assert!(soon["result"] == "DENIED" && exit == 1, "its own node holds it: {soon}");

    let nobody = jeton("check --tenant nobody --jti t1 --client web", &at).await;
    assert_eq!(code(&nobody), 1, "{}", errors(&nobody));
}

#[tokio::test]
async fn an_identity_for_monitoring_needs_no_role() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    let (made, exit) = json("access grant monitor --certificate monitor.example", &at).await;
    assert_eq!((made["name"].as_str(), exit), (Some("monitor"), 0));
    assert_eq!(made["certificates"], serde_json::json!(["monitor.example"]));
    assert_eq!(made["roles"], serde_json::json!([]));
    let (made, _) = json("access grant monitor auditor", &at).await;
    assert_eq!(made["roles"], serde_json::json!(["auditor"]));
    let roleless = jeton("access grant monitor --tenant acme", &at).await;
    assert_eq!(code(&roleless), 2, "a tenant belongs to a role: {}", errors(&roleless));
}

#[tokio::test]
async fn the_removal_of_an_identity_names_its_streams() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    for words in [
        "tenant create acme",
        "issuer set https://id.example --tenant acme --algorithm ES256",
        "access grant mail",
        "stream set mails --tenant acme --poll --owner mail",
    ] {
        assert_eq!(json(words, &at).await.1, 0, "{words}");
    }
    let (removed, _) = json("access remove mail", &at).await;
    let named = serde_json::json!([{ "tenant": "acme", "stream": "mails", "disabled": false }]);
    assert_eq!(removed["streams"], named, "{removed}");
}
