//! Tests `jeton revoke` with criteria, and `jeton revocation`.

use tokio::time::Instant;

use super::{
    TEST_TIMEOUT, cluster, exit_code, jeton, jeton_with_stdin, json, parse_json_output, stderr_text,
};

#[tokio::test]
async fn revocation_by_region_reports_matches_and_sweep_progress() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme", &endpoints).await;

    let create = "token create --tenant acme --subject alice --client web";
    let (eu, _) =
        json(&format!("{create} --attribute region=eu --attribute ip=10.1.2.3"), &endpoints).await;
    let (us, _) =
        json(&format!("{create} --attribute region=us --attribute ip=10.1.2.3"), &endpoints).await;
    let (exempt, _) = json(&format!("{create} --attribute region=eu"), &endpoints).await;
    let family_id = |created: &serde_json::Value| created["family"].as_str().unwrap().to_owned();

    let (dry_run, exit) = json("revoke --tenant acme --ip 10.0.0.0/8 --dry-run", &endpoints).await;
    assert_eq!((dry_run["result"].as_str(), exit), (Some("DRY_RUN"), 0));
    assert_eq!(
        (&dry_run["matched"]["families"], &dry_run["matched"]["exact"]),
        (&2.into(), &true.into())
    );

    let except_flags = format!("--except-family {} --except-session nobody", family_id(&exempt));
    let revoke = format!("revoke --tenant acme --region eu {except_flags} --reason law --wait-all");
    let (revoked, exit) = json(&revoke, &endpoints).await;
    assert_eq!((revoked["result"].as_str(), exit), (Some("REVOKED"), 0));
    assert_eq!((&revoked["matched"]["families"], &revoked["predicate"]), (&1.into(), &true.into()));
    assert_eq!(revoked["kept_families"][0], family_id(&exempt));
    assert_eq!(revoked["kept_sessions"].as_array().map(Vec::len), Some(0), "unknown session");
    assert_eq!(revoked["everywhere"]["all"], true);

    for (created, state) in [(&eu, "DEAD"), (&us, "ACTIVE"), (&exempt, "ACTIVE")] {
        let (family, _) =
            json(&format!("family get --tenant acme {}", family_id(created)), &endpoints).await;
        assert_eq!(family["state"], state, "{family}");
    }

    // Poll the revocation until its sweep has finished.
    let position = revoked["position"].as_str().unwrap();
    let show = format!("revocation show --tenant acme {position}");
    let deadline = Instant::now() + TEST_TIMEOUT;
    let swept_revocation = loop {
        let (revocation, exit) = json(&show, &endpoints).await;
        assert_eq!((exit, &revocation["reason"]), (0, &"law".into()), "{revocation}");
        if revocation["state"] == "DONE" {
            break revocation;
        }
        assert_eq!(revocation["state"], "SWEEPING");
        assert!(Instant::now() < deadline, "the sweep did not finish: {revocation}");
    };
    assert_eq!(
        (&swept_revocation["sweep"]["families_marked"], &swept_revocation["criteria"][0]),
        (&1.into(), &"region=eu".into())
    );

    // A revocation of a subject is a cutoff, which needs no sweep.
    let (cutoff, _) = json("revoke --tenant acme --subject alice", &endpoints).await;
    let show = format!("revocation show --tenant acme {}", cutoff["position"].as_str().unwrap());
    assert_eq!(json(&show, &endpoints).await.0["state"], "CUTOFF");

    let future_time_output =
        jeton("revoke --tenant acme --created-before 99999999999", &endpoints).await;
    assert!(
        exit_code(&future_time_output) != 0 && stderr_text(&future_time_output).contains("future"),
        "{}",
        stderr_text(&future_time_output)
    );

    // The range has host bits set, so the error suggests the network address.
    let ambiguous_range_output = jeton("revoke --tenant acme --ip 10.1.0.0/8", &endpoints).await;
    assert!(
        stderr_text(&ambiguous_range_output).contains("10.0.0.0/8"),
        "{}",
        stderr_text(&ambiguous_range_output)
    );

    let unknown_position = jeton("revocation show --tenant acme 12", &endpoints).await;
    assert_eq!(exit_code(&unknown_position), 1, "{}", stderr_text(&unknown_position));
    assert!(
        stderr_text(&unknown_position).contains("no revocation is kept"),
        "{}",
        stderr_text(&unknown_position)
    );

    // `revocation show` also describes the end of a session.
    json("session create s --subject yan --tenant acme", &endpoints).await;
    let (ended, _) = json("session end s --tenant acme", &endpoints).await;
    let show = format!("revocation show --tenant acme {}", ended["position"].as_str().unwrap());
    assert_eq!(json(&show, &endpoints).await.0["subject"], "yan");
}

#[tokio::test]
async fn revoke_and_suspend_warn_of_likely_mistakes() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme", &endpoints).await;
    json("session create --tenant acme --subject zoe z1", &endpoints).await;
    let (created, _) =
        json("token create --tenant acme --subject zoe --client web --session z1", &endpoints)
            .await;
    let family = created["family"].as_str().unwrap();

    for (line, message, is_printed) in [
        ("revoke --dry-run --subject zoe --except-session z9", "no active session z9", true),
        ("revoke --dry-run --subject bob --except-session z1", "belongs to zoe, not to bob", true),
        ("revoke --dry-run --subject zoe --except-family ID", "add --except-session z1", true),
        ("revoke --dry-run --subject zoe --except-family ID --except-session z1", "z1", false),
        ("suspend --subject zeo", "Check the spelling", true),
        ("suspend --subject zoe", "Check the spelling", false),
        ("revoke --dry-run --subject zoe --except-session z1", "z1", false),
        ("family list zoe", "--ended adds", true),
        ("family list zoe --ended", "SUSPENDED", true),
    ] {
        let output =
            jeton(&format!("{} --tenant acme", line.replace("ID", family)), &endpoints).await;
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!((exit_code(&output), text.contains(message)), (0, is_printed), "{line}: {text}");
    }
}

#[tokio::test]
async fn revocations_match_the_ip_and_region_of_logins() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme --rotations-per-s 0", &endpoints).await;

    let create = "token create --tenant acme --subject alice --client web";
    let (office, _) = json(&format!("{create} --ip 10.1.2.3 --region eu"), &endpoints).await;
    let (home, _) = json(&format!("{create} --ip 192.168.0.1 --region us"), &endpoints).await;
    let create = "session create --tenant acme --subject alice";
    json(&format!("{create} --ip 10.1.2.3 --region us at-work"), &endpoints).await;
    json(&format!("{create} --region eu at-home"), &endpoints).await;

    let count_matches = async |criteria: &str| {
        let (dry_run, _) =
            json(&format!("revoke --tenant acme --dry-run {criteria}"), &endpoints).await;
        (dry_run["matched"]["families"].as_u64(), dry_run["matched"]["sessions"].as_u64())
    };
    assert_eq!(count_matches("--ip 10.0.0.0/8").await, (Some(1), Some(1)));
    assert_eq!(count_matches("--region eu").await, (Some(1), Some(1)));
    assert_eq!(count_matches("--region us --ip 10.0.0.0/8").await, (Some(0), Some(1)));

    // `revoke --ip` matches the IP address from which a family was last used. Rotate one family's
    // token from inside the address range, and then another family's token from outside it.
    let rotate = async |created: &serde_json::Value, ip: &str| {
        let rotate = format!("token rotate --tenant acme --client web --ip {ip} -o json -");
        parse_json_output(
            &jeton_with_stdin(&rotate, &endpoints, created["token"].as_str().unwrap()).await,
        )
    };
    assert_eq!(rotate(&home, "10.9.9.9").await["result"], "ROTATED");
    assert_eq!(count_matches("--ip 10.0.0.0/8").await, (Some(2), Some(1)));
    assert_eq!(rotate(&office, "192.168.0.2").await["result"], "ROTATED");
    assert_eq!(count_matches("--ip 10.0.0.0/8").await, (Some(1), Some(1)));
}
