//! Tests tenant-wide logouts, and restoring a tenant's records afterwards.

use std::time::Duration;

use jeton_client::{Consistency, digest};
use serde_json::Value;

use super::{cluster, exit_code, jeton, jeton_with_stdin, json, parse_json_output, stderr_text};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const LOGIN_COMMAND: &str = "token create --tenant acme --subject alice --client web";

async fn run(args: &str, endpoints: &str) -> Value {
    let (result, exit) = json(args, endpoints).await;
    assert_eq!(exit, 0, "{args}: {result}");
    result
}

async fn has_record(name: &str, endpoints: &str) -> bool {
    let output = jeton(&format!("record --tenant acme get {name} -o json"), endpoints).await;
    assert!(
        exit_code(&output) == 0 || stderr_text(&output).contains("NOT_FOUND"),
        "{}",
        stderr_text(&output)
    );
    exit_code(&output) == 0
}

async fn can_refresh(login: &Value, endpoints: &str) -> bool {
    let rotate = "token rotate --tenant acme --client web - -o json";
    let token = login["token"].as_str().expect("a token");
    parse_json_output(&jeton_with_stdin(rotate, endpoints, token).await)["result"] == "ROTATED"
}

#[tokio::test]
async fn logging_out_all_users_keeps_records_that_are_not_logins() {
    let cluster = cluster(1).await;
    let endpoints = &cluster.endpoints().join(",");
    run("tenant create acme", endpoints).await;
    let kind_list = run("record --tenant acme kind set lockout --logins false", endpoints).await;
    assert_eq!(kind_list["kinds"][0]["logins"], false, "{kind_list}");
    run("record --tenant acme put lockout alice --lifetime 1h", endpoints).await;
    run("record --tenant acme put oidc:Client shop", endpoints).await;
    let put_web_session =
        "record --tenant acme put web/session cookie --lifetime 1h --index browser";
    run(put_web_session, endpoints).await;
    let login = run(LOGIN_COMMAND, endpoints).await;

    // `--all-users` matches the family and the web session. The lockout and the client registration
    // are not logins, so they don't match.
    for flags in ["--all-users --dry-run", "--all-users"] {
        let match_counts =
            &run(&format!("revoke --tenant acme {flags}"), endpoints).await["matched"];
        assert!(
            match_counts["families"] == 1 && match_counts["records"] == 1,
            "{flags}: {match_counts}"
        );
    }
    assert!(
        !can_refresh(&login, endpoints).await && !has_record("web/session cookie", endpoints).await
    );

    // While the tenant is suspended, ordinary reads don't return the web session's record. The
    // `…_including_suspended` reads still return it.
    run(put_web_session, endpoints).await;
    run("suspend --tenant acme --tenant-wide", endpoints).await;
    let tenant = cluster.client(0).unwrap().tenant("acme").unwrap();
    let kind = "web/session";
    let index = digest("browser");
    let unsuspended_records =
        tenant.find_records(kind, index, None, 9, CALL_TIMEOUT).await.unwrap();
    assert!(unsuspended_records.value.records.is_empty());
    let records_with_suspended =
        tenant.find_records_including_suspended(kind, index, None, 9, CALL_TIMEOUT).await;
    let key = records_with_suspended.unwrap().value.records[0].key;
    let consistency = Consistency::Linearizable;
    assert!(tenant.get_record(kind, key, consistency, CALL_TIMEOUT).await.is_err());
    tenant.get_record_including_suspended(kind, key, consistency, CALL_TIMEOUT).await.unwrap();

    // `resume --log-out` revokes the web session, but keeps the two records that aren't logins: the
    // client registration and the account lockout.
    run("resume --tenant acme --tenant-wide --log-out", endpoints).await;
    assert!(!has_record("web/session cookie", endpoints).await);
    assert!(
        has_record("oidc:Client shop", endpoints).await
            && has_record("lockout alice", endpoints).await
    );
}

#[tokio::test]
async fn restore_tenant_can_bring_back_revoked_records() {
    let cluster = cluster(1).await;
    let endpoints = &cluster.endpoints().join(",");
    run("tenant create acme", endpoints).await;
    run("record --tenant acme put client shop", endpoints).await;
    run("record --tenant acme put consent alice", endpoints).await;
    let login = run(LOGIN_COMMAND, endpoints).await;
    let backup = cluster.dir().join("backup").display().to_string();
    run(&format!("backup create --to {backup}"), endpoints).await;

    let restore = format!("backup restore-tenant {backup} acme");
    assert_eq!(
        exit_code(&jeton(&format!("{restore} --revoked"), endpoints).await),
        2,
        "--revoked requires --kind"
    );

    let assert_only_client_restored = async || {
        let dry_run = format!("{restore} --kind client --dry-run");
        assert_eq!(run(&dry_run, endpoints).await["ended_since"], 1);
        assert_eq!(run(&format!("{dry_run} --revoked"), endpoints).await["restored"], 1);
        assert!(!has_record("client shop", endpoints).await, "a dry run restores nothing");

        assert_eq!(run(&format!("{restore} --kind client"), endpoints).await["restored"], 0);
        assert_eq!(
            run(&format!("{restore} --kind client --revoked"), endpoints).await["restored"],
            1
        );
        assert!(
            has_record("client shop", endpoints).await
                && !has_record("consent alice", endpoints).await
        );
        assert!(!can_refresh(&login, endpoints).await);
    };

    // Records of a kind that holds logins are not restored, even if the kind was declared to hold
    // logins only after the backup was taken.
    run("record --tenant acme kind set consent --logins true", endpoints).await;
    run("record --tenant acme delete consent alice", endpoints).await;
    assert_eq!(run(&restore, endpoints).await["restored"], 0, "the kind now holds logins");
    assert_eq!(
        exit_code(&jeton(&format!("{restore} --kind consent --revoked"), endpoints).await),
        2
    );

    run("revoke --tenant acme --tenant-wide", endpoints).await;
    assert_only_client_restored().await;

    // A deleted tenant must be created again before its records can be restored.
    run("tenant delete acme", endpoints).await;
    let advice = stderr_text(&jeton(&restore, endpoints).await);
    assert!(advice.contains("--reuse-name"), "{advice}");
    let new_tenant = run("tenant create acme --reuse-name", endpoints).await;
    assert_eq!(
        new_tenant["kid"], 2,
        "key id 1 may be cached, so it must not be reused: {new_tenant}"
    );
    assert_only_client_restored().await;
    assert!(can_refresh(&run(LOGIN_COMMAND, endpoints).await, endpoints).await);
}
