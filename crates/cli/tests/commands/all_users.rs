//! Tests tenant-wide logouts, and restoring a tenant's records afterwards.

use std::time::Duration;

use jeton_client::{Consistency, digest};
use serde_json::Value;

use super::{cluster, code, errors, jeton, jeton_with, json, parsed};

const DEADLINE: Duration = Duration::from_secs(10);
const LOG_IN: &str = "token create --tenant acme --subject alice --client web";

async fn run(words: &str, at: &str) -> Value {
    let (result, exit) = json(words, at).await;
    assert_eq!(exit, 0, "{words}: {result}");
    result
}

async fn has_record(name: &str, at: &str) -> bool {
    let output = jeton(&format!("record --tenant acme get {name} -o json"), at).await;
    assert!(code(&output) == 0 || errors(&output).contains("NOT_FOUND"), "{}", errors(&output));
    code(&output) == 0
}

async fn can_refresh(login: &Value, at: &str) -> bool {
    let rotate = "token rotate --tenant acme --client web - -o json";
    let token = login["token"].as_str().expect("a token");
    parsed(&jeton_with(rotate, at, token).await)["result"] == "ROTATED"
}

#[tokio::test]
async fn a_logout_of_all_users_keeps_the_records_that_are_no_logins() {
    let cluster = cluster(1).await;
    let at = &cluster.endpoints().join(",");
    run("tenant create acme", at).await;
    let listed = run("record --tenant acme kind set lockout --logins false", at).await;
    assert_eq!(listed["kinds"][0]["logins"], false, "{listed}");
    run("record --tenant acme put lockout alice --lifetime 1h", at).await;
    run("record --tenant acme put oidc:Client shop", at).await;
    let save = "record --tenant acme put web/session cookie --lifetime 1h --index browser";
    run(save, at).await;
    let login = run(LOG_IN, at).await;
    for flags in ["--all-users --dry-run", "--all-users"] {
        let matched = &run(&format!("revoke --tenant acme {flags}"), at).await["matched"];
        assert!(matched["families"] == 1 && matched["records"] == 1, "{flags}: {matched}");
    }
    assert!(!can_refresh(&login, at).await && !has_record("web/session cookie", at).await);

    // Suspended records can be queried explicitly, and `resume --log-out` ends them.
    run(save, at).await;
    run("suspend --tenant acme --tenant-wide", at).await;
    let tenant = cluster.client(0).unwrap().tenant("acme").unwrap();
    let kind = "web/session";
    let index = digest("browser");
    let hidden = tenant.find_records(kind, index, None, 9, DEADLINE).await.unwrap();
    assert!(hidden.value.records.is_empty());
    let found = tenant.find_records_including_suspended(kind, index, None, 9, DEADLINE).await;
    let key = found.unwrap().value.records[0].key;
    let fresh = Consistency::Linearizable;
    assert!(tenant.get_record(kind, key, fresh, DEADLINE).await.is_err());
    tenant.get_record_including_suspended(kind, key, fresh, DEADLINE).await.unwrap();
    run("resume --tenant acme --tenant-wide --log-out", at).await;
    assert!(!has_record("web/session cookie", at).await);
    assert!(has_record("oidc:Client shop", at).await && has_record("lockout alice", at).await);
}

#[tokio::test]
async fn lasting_records_return_on_request_after_their_tenant_was_revoked_or_deleted() {
    let cluster = cluster(1).await;
    let at = &cluster.endpoints().join(",");
    run("tenant create acme", at).await;
    run("record --tenant acme put client shop", at).await;
    run("record --tenant acme put consent alice", at).await;
    let login = run(LOG_IN, at).await;
    let backup = cluster.dir().join("backup").display().to_string();
    run(&format!("backup create --to {backup}"), at).await;
    let restore = format!("backup restore-tenant {backup} acme");
    assert_eq!(code(&jeton(&format!("{restore} --revoked"), at).await), 2, "it needs a kind");
    let only_the_client_returns = async || {
        assert_eq!(run(&format!("{restore} --kind client"), at).await["restored"], 0);
        assert_eq!(run(&format!("{restore} --kind client --revoked"), at).await["restored"], 1);
        assert!(has_record("client shop", at).await && !has_record("consent alice", at).await);
        assert!(!can_refresh(&login, at).await);
    };
    run("record --tenant acme kind set consent --logins true", at).await;
    run("record --tenant acme delete consent alice", at).await;
    assert_eq!(run(&restore, at).await["restored"], 0, "the kind now holds logins");
    assert_eq!(code(&jeton(&format!("{restore} --kind consent --revoked"), at).await), 2);

    run("revoke --tenant acme --tenant-wide", at).await;
    only_the_client_returns().await;

    run("tenant delete acme", at).await;
    let advice = errors(&jeton(&restore, at).await);
    assert!(advice.contains("--reuse-name"), "{advice}");
    let created = run("tenant create acme --reuse-name", at).await;
    assert_eq!(created["kid"], 2, "nodes still cache the first key: {created}");
    only_the_client_returns().await;
    assert!(can_refresh(&run(LOG_IN, at).await, at).await);
}
