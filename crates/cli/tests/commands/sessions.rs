//! Tests the commands for sessions and suspensions.

use super::{cluster, exit_code, jeton, jeton_with_stdin, json, parse_json_output, stderr_text};

#[tokio::test]
async fn session_can_be_created_touched_and_ended() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme --rotations-per-s 0", &endpoints).await;

    let create = "session create --tenant acme --subject alice --device laptop --idle 1h sid-1";
    let (created, exit) = json(create, &endpoints).await;
    assert_eq!((created["session"].as_str(), exit), (Some("sid-1"), 0));
    assert!(created["position"].is_string(), "positions are strings: {created}");
    let repeat_output = jeton(create, &endpoints).await;
    assert_eq!(exit_code(&repeat_output), 1, "{}", stderr_text(&repeat_output));

    let create_bound_token =
        "token create --tenant acme --subject alice --client web --session sid-1";
    let (token, exit) = json(create_bound_token, &endpoints).await;
    assert_eq!(exit, 0, "{token}");
    let (family, _) = json(
        &format!("family get --tenant acme {}", token["family"].as_str().unwrap()),
        &endpoints,
    )
    .await;
    assert_eq!(family["session"], "sid-1");

    let touch = "session touch --tenant acme sid-1 --at-version 1 --attribute acr=2";
    let (touched, exit) = json(touch, &endpoints).await;
    assert_eq!((touched["version"].as_u64(), exit), (Some(2), 0));
    assert_eq!(exit_code(&jeton(touch, &endpoints).await), 1, "version 1 is outdated");
    let (session, _) = json("session get --tenant acme sid-1", &endpoints).await;
    assert_eq!((session["state"].as_str(), session["clients"].as_u64()), (Some("ACTIVE"), Some(1)));
    assert_eq!(session["attributes"]["acr"], "2");

    let (ended, exit) = json("session end --tenant acme sid-1 --reason logout", &endpoints).await;
    assert_eq!((ended["result"].as_str(), exit), (Some("ENDED"), 0));
    assert_eq!(ended["notify"], serde_json::json!(["web"]));

    // The session's family is revoked, and no new family can be bound to the session.
    let rotate = "token rotate --tenant acme --client web -o json -";
    let rotate_output =
        jeton_with_stdin(rotate, &endpoints, token["token"].as_str().unwrap()).await;
    assert_eq!(
        (exit_code(&rotate_output), parse_json_output(&rotate_output)["cause"].as_str()),
        (1, Some("SESSION"))
    );
    let creation_after_end = jeton(create_bound_token, &endpoints).await;
    assert_eq!(exit_code(&creation_after_end), 1, "{}", stderr_text(&creation_after_end));

    // Ending a session that has already ended, or that doesn't exist, is not an error.
    let (again, exit) = json("session end --tenant acme sid-1", &endpoints).await;
    assert_eq!((again["result"].as_str(), exit), (Some("ALREADY"), 0));
    let (unknown, exit) = json("session end --tenant acme nobody", &endpoints).await;
    assert_eq!((unknown["result"].as_str(), exit), (Some("UNKNOWN"), 0));

    let (active, _) = json("session list --tenant acme alice", &endpoints).await;
    assert_eq!(active["sessions"].as_array().map(Vec::len), Some(0));
    let (all, _) = json("session list --tenant acme alice --ended", &endpoints).await;
    assert_eq!(all["sessions"][0]["dead"]["cause"], "SESSION");
    assert_eq!(exit_code(&jeton("session get --tenant acme nobody", &endpoints).await), 1);
}

#[tokio::test]
async fn suspended_token_is_valid_again_after_resume() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme --rotations-per-s 0", &endpoints).await;
    let (token, _) =
        json("token create --tenant acme --subject alice --client web", &endpoints).await;
    let family = token["family"].as_str().unwrap();
    let token = token["token"].as_str().unwrap();

    let validate = "token validate --tenant acme -o json -";
    let target_flags = ["--subject alice".into(), "--client web".into(), "--tenant-wide".into()];
    for root in target_flags.into_iter().chain([format!("--family {family}")]) {
        let suspend = format!("suspend --tenant acme --reason fraud {root}");
        let (response, exit) = json(&suspend, &endpoints).await;
        assert_eq!((response["result"].as_str(), exit), (Some("SUSPENDED"), 0), "{root}");
        assert_eq!(json(&suspend, &endpoints).await.0["already"], true);
        let validate_output = jeton_with_stdin(validate, &endpoints, token).await;
        assert_eq!(
            (exit_code(&validate_output), parse_json_output(&validate_output)["cause"].as_str()),
            (1, Some("SUSPENSION"))
        );

        let (response, exit) = json(&format!("resume --tenant acme {root}"), &endpoints).await;
        assert_eq!((response["result"].as_str(), exit), (Some("RESUMED"), 0), "{root}");
        assert_eq!(exit_code(&jeton_with_stdin(validate, &endpoints, token).await), 0);
    }

    let (required, exit) = json("reauthenticate --tenant acme alice", &endpoints).await;
    assert_eq!((required["result"].as_str(), exit), (Some("REQUIRED"), 0));
    // `reauthenticate` doesn't revoke this family, because the family doesn't record when its user
    // authenticated.
    assert_eq!(exit_code(&jeton_with_stdin(validate, &endpoints, token).await), 0);
}
