//! Tests the background counting of active logins, and the listing of reuses.

use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::v1;
use serde_json::json;
use tokio::time::{Duration, Instant};

use crate::test_server::{TENANT, TEST_TIMEOUT, TestServer, create, with_deadline};
use crate::web::{call, get};

/// Waits until the tenant reports these numbers of active families and sessions.
async fn wait_for_counts(server: &TestServer, families: u64, sessions: u64) -> admin::ActiveLogins {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let request = with_deadline(admin::GetTenantRequest { tenant: TENANT.to_owned() });
        let response = server.tenants().get_tenant(request).await.expect("a tenant").into_inner();
        let logins = response.tenant.expect("a tenant").logins;
        if let Some(logins) = &logins
            && (logins.families, logins.sessions) == (families, sessions)
        {
            return logins.clone();
        }
        assert!(Instant::now() < deadline, "expected {families} and {sessions}: {logins:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn active_login_counts_follow_revocations_and_survive_a_restart() {
    let server = TestServer::start().await;
    let session = json!({ "tenant": TENANT, "session": "browser", "subject": "alice" });
    let session_response = call(server.addr, "/v1/SessionService/CreateSession", &session).await;
    assert_eq!(session_response.status, 200, "{session_response:?}");
    for number in 1..=5 {
        let mut login = create(number, &crate::test_server::TokenHolder::first(number));
        login.client = if number < 4 { "web" } else { "mobile" }.to_owned();
        login.subject = if number < 5 { "alice" } else { "bob" }.to_owned();
        let family_response = server
            .tokens()
            .create_family(with_deadline(login))
            .await
            .expect("an answer")
            .into_inner();
        let Some(v1::create_family_response::Outcome::Created(_)) = family_response.outcome else {
            panic!("{family_response:?}");
        };
    }

    let logins = wait_for_counts(&server, 5, 1).await;
    let clients: Vec<_> =
        logins.clients.iter().map(|entry| (entry.client.as_str(), entry.families)).collect();
    assert_eq!(clients, [("web", 3), ("mobile", 2)]);
    assert!(logins.position > 0 && logins.at_unix_ms % 1_000 == 0, "{logins:?}");

    let metrics_text = get(server.addr, "/metrics").await.body;
    for line in [
        r#"jeton_active_families{tenant="acme",client="web"} 3"#,
        r#"jeton_active_families{tenant="acme",client=""} 0"#,
        r#"jeton_active_sessions{tenant="acme"} 1"#,
    ] {
        assert!(
            metrics_text.lines().any(|entry| entry == line),
            "{line} is not in\n{metrics_text}"
        );
    }

    // After Alice's logout, only Bob's family is active.
    let criteria = json!({ "tenant": TENANT, "subject": "alice" });
    let revoke_response = call(server.addr, "/v1/RevocationService/RevokeWhere", &criteria).await;
    assert_eq!(revoke_response.status, 200, "{revoke_response:?}");
    let before_restart = wait_for_counts(&server, 1, 0).await;
    assert!(before_restart.position > logins.position);

    let server = TestServer::start_in(server.stop().await).await;
    let after_restart = wait_for_counts(&server, 1, 0).await;
    assert_eq!(after_restart.clients, before_restart.clients);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn list_of_token_reuses_shows_the_app_version_but_no_personal_data() {
    let server = TestServer::start().await;
    let history_path = "/v1/SubjectService/GetLoginHistory";
    for (subject, release) in [("alice", "4.1"), ("bob", "4.2")] {
        let login = json!({
            "tenant": TENANT, "subject": subject, "client": "app", "device": "phone", "mint": true,
            "attributes": { "release": release }, "graceMs": "0",
        });
        let family_response =
            call(server.addr, "/v1/TokenService/CreateFamily", &login).await.json();
        let token = &family_response["token"];
        let presented = json!({
            "tenant": TENANT, "client": "app", "token": { "text": token },
            "origin": { "device": "phone", "ip": "203.0.113.7" },
        });

        // There is no grace, so the second rotation with the same token is a reuse.
        for refused in [false, true] {
            let response = call(server.addr, "/v1/TokenService/Rotate", &presented).await.json();
            assert_eq!(response["refusal"].is_object(), refused, "{response}");
        }
    }

    let deadline = Instant::now() + TEST_TIMEOUT;
    let reuses = loop {
        let criteria = json!({ "tenant": TENANT, "reuses": true });
        let response = call(server.addr, history_path, &criteria).await.json();
        match response["events"].as_array() {
            Some(events) if events.len() == 2 => break events.clone(),
            _ => assert!(Instant::now() < deadline, "{response}"),
        }
    };

    for (event, release) in reuses.iter().zip(["4.1", "4.2"]) {
        for field in ["familyId", "session", "device", "ip"] {
            assert_eq!(event[field], "", "{event}");
        }
        assert_eq!((&event["client"], &event["release"]), (&json!("app"), &json!(release)));
        assert_eq!(
            (&event["reused"]["sameDevice"], &event["reused"]["revoked"]),
            (&json!(true), &json!(true))
        );
    }

    let without_criteria = json!({ "tenant": TENANT, "reuses": false });
    assert_eq!(call(server.addr, history_path, &without_criteria).await.status, 400);
    server.stop().await;
}
