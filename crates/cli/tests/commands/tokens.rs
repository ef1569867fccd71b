//! Tests the `jeton tenant` and `jeton token` commands.

use super::{cluster, exit_code, jeton, jeton_with_stdin, json, parse_json_output, stderr_text};

#[tokio::test]
async fn token_can_be_created_rotated_and_revoked() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    let (tenant, exit) =
        json("tenant create acme --grace 0s --rotations-per-s 0", &endpoints).await;
    assert_eq!((tenant["tenant"].as_str(), exit), (Some("acme"), 0));
    let repeat_output = jeton("tenant create acme", &endpoints).await;
    assert_eq!(exit_code(&repeat_output), 1, "{}", stderr_text(&repeat_output));

    let create = "token create --tenant acme --subject alice --client web --grace 30s";
    let (first, exit) = json(create, &endpoints).await;
    assert_eq!(exit, 0);
    assert!(first["position"].is_string(), "positions are strings: {first}");
    let token = first["token"].as_str().unwrap();

    // The second refresh is within the grace, so it is a replay.
    let rotate = "token rotate --tenant acme --client web - -o json";
    let rotation = parse_json_output(&jeton_with_stdin(rotate, &endpoints, token).await);
    let replay =
        parse_json_output(&jeton_with_stdin(rotate, &endpoints, &format!("{token}\n")).await);
    assert_eq!(rotation["result"], "ROTATED");
    assert_eq!(replay["result"], "REPLAYED");
    assert_eq!(rotation["token"], replay["token"], "a replay returns the same successor");

    let validate = "token validate --tenant acme -o json -";
    let newest_token = rotation["token"].as_str().unwrap();
    let validate_output = jeton_with_stdin(validate, &endpoints, newest_token).await;
    assert_eq!(
        (exit_code(&validate_output), parse_json_output(&validate_output)["result"].as_str()),
        (0, Some("ACTIVE"))
    );

    let (family, _) = json(
        &format!("family get --tenant acme {}", first["family"].as_str().unwrap()),
        &endpoints,
    )
    .await;
    assert_eq!(
        (family["generation"].as_u64(), family["state"].as_str()),
        (Some(1), Some("ACTIVE"))
    );

    let (revoked, exit) = json("revoke --tenant acme --subject alice", &endpoints).await;
    assert_eq!((revoked["result"].as_str(), exit), (Some("REVOKED"), 0));
    let refusal = jeton_with_stdin(rotate, &endpoints, newest_token).await;
    assert_eq!(
        (exit_code(&refusal), parse_json_output(&refusal)["reason"].as_str()),
        (1, Some("REVOKED"))
    );
}

#[tokio::test]
async fn token_reuse_revokes_the_family() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme --rotations-per-s 0", &endpoints).await;
    let create = "token create --tenant acme --subject alice --client web --grace 0s";
    let (first, _) = json(create, &endpoints).await;

    let rotate = "token rotate --tenant acme --client web -o json -";
    let stolen_token = first["token"].as_str().unwrap();
    let first_rotation =
        parse_json_output(&jeton_with_stdin(rotate, &endpoints, stolen_token).await);
    let second_rotation = parse_json_output(
        &jeton_with_stdin(rotate, &endpoints, first_rotation["token"].as_str().unwrap()).await,
    );
    assert_eq!(second_rotation["generation"], 2);

    // Presenting the first token again revokes the family, including its newest token.
    let reuse_output = jeton_with_stdin(rotate, &endpoints, stolen_token).await;
    assert_eq!(
        (exit_code(&reuse_output), parse_json_output(&reuse_output)["reason"].as_str()),
        (1, Some("REUSED"))
    );
    let owner_refresh =
        jeton_with_stdin(rotate, &endpoints, second_rotation["token"].as_str().unwrap()).await;
    assert_eq!(parse_json_output(&owner_refresh)["cause"], "REUSE");
}

#[tokio::test]
async fn tenant_set_changes_only_the_given_settings() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    let (created, _) =
        json("tenant create acme --grace 10s --grace-until-used true", &endpoints).await;

    let (set, exit) = json("tenant set acme --shadow true", &endpoints).await;
    assert_eq!(set["grace_until_used"], true);
    assert_eq!(exit, 0);
    assert_eq!(set["grace_default_ms"], 10_000);
    assert_eq!((created["shadow"].as_bool(), set["shadow"].as_bool()), (Some(false), Some(true)));

    // `tenant set` has raised the tenant's version, so a change that expects the original version
    // must fail.
    let version = created["version"].as_u64().unwrap();
    let outdated_change =
        jeton(&format!("tenant set acme --shadow false --if-version {version}"), &endpoints).await;
    assert_eq!(exit_code(&outdated_change), 1, "{}", stderr_text(&outdated_change));
    assert_eq!(exit_code(&jeton("tenant set acme", &endpoints).await), 2, "nothing to change");

    let (key, _) = json("tenant rotate-key acme", &endpoints).await;
    assert_ne!(key["kid"], created["kid"]);

    json("tenant create zoo", &endpoints).await;
    let (list, _) = json("tenant list", &endpoints).await;
    assert_eq!(list["tenants"][1]["tenant"], "zoo", "sorted by name, not by its length");
    assert_eq!(list["tenants"][0]["kid"], key["kid"]);
}

#[tokio::test]
async fn opaque_tokens_are_minted_rotated_adopted_and_revoked() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme --rotations-per-s 0 --ancestors-max 16", &endpoints).await;

    let create = "token create --tenant acme --subject alice --client web --opaque";
    let (first, exit) = json(create, &endpoints).await;
    assert_eq!(exit, 0);
    let token = first["token"].as_str().unwrap();
    assert!(!token.starts_with("jrt_") && token.len() == 64);

    let rotate = "token rotate --tenant acme --client web - -o json";
    let adopt = "token rotate --tenant acme --client web --adopt - -o json";
    let rotation = parse_json_output(&jeton_with_stdin(rotate, &endpoints, token).await);
    let replay = parse_json_output(&jeton_with_stdin(rotate, &endpoints, token).await);
    let adoption = parse_json_output(&jeton_with_stdin(adopt, &endpoints, token).await);
    assert_eq!(
        (rotation["result"].as_str(), rotation["generation"].as_u64()),
        (Some("ROTATED"), Some(1))
    );
    assert_eq!(
        (replay["result"].as_str(), &replay["token"]),
        (Some("REPLAYED"), &rotation["token"])
    );
    assert_eq!(
        (adoption["result"].as_str(), adoption["generation"].as_u64()),
        (Some("ADOPTED"), Some(1))
    );
    assert_ne!(adoption["token"], rotation["token"]);

    let validate = "token validate --tenant acme -o json -";
    for response in [&rotation, &adoption] {
        let validation =
            jeton_with_stdin(validate, &endpoints, response["token"].as_str().unwrap()).await;
        assert_eq!(parse_json_output(&validation)["opaque"].as_bool(), Some(true));
    }

    let unknown_token_output = jeton_with_stdin(rotate, &endpoints, &"0".repeat(64)).await;
    assert_eq!(
        (
            exit_code(&unknown_token_output),
            parse_json_output(&unknown_token_output)["reason"].as_str()
        ),
        (1, Some("NOT_FOUND"))
    );
    assert_eq!(
        exit_code(&jeton_with_stdin(rotate, &endpoints, "short").await),
        2,
        "malformed token"
    );

    let revoke = "token revoke --tenant acme --client web - -o json";
    let revocation = parse_json_output(&jeton_with_stdin(revoke, &endpoints, token).await);
    assert_eq!(revocation["result"], "REVOKED");

    let create_native_command = "token create --tenant acme --subject alice --client web";
    let (native, _) = json(create_native_command, &endpoints).await;
    let adopt_output = jeton_with_stdin(adopt, &endpoints, native["token"].as_str().unwrap()).await;
    assert_eq!(exit_code(&adopt_output), 2, "native tokens are not adopted");
}

#[tokio::test]
async fn cap_limits_a_users_families_and_they_can_be_listed_and_counted() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme --families-max-soft 3", &endpoints).await;

    // The tenant's soft quota and the user's cap are both three families. So creating a fourth
    // family reports the exceeded quota, and revokes the oldest family.
    let create = "token create --tenant acme --subject alice --client web --attribute region=eu";
    let mut created_families = Vec::new();
    for n in 0..4 {
        let (family, exit) =
            json(&format!("{create} --cap 3 --cap-scope subject-client"), &endpoints).await;
        assert_eq!(exit, 0);
        assert_eq!(family["over_soft_quota"].as_bool(), (n == 3).then_some(true), "{family}");
        created_families.push(family);
    }
    assert_eq!(created_families[3]["evicted"][0], created_families[0]["family"]);

    let over_cap_output = jeton(&format!("{create} --cap 1 --cap-policy deny"), &endpoints).await;
    assert_eq!(exit_code(&over_cap_output), 1);
    assert!(
        stderr_text(&over_cap_output).contains("the cap of 1 active families"),
        "{}",
        stderr_text(&over_cap_output)
    );

    assert_eq!(
        exit_code(&jeton(&format!("{create} --cap-policy deny"), &endpoints).await),
        2,
        "--cap-policy requires --cap"
    );

    let (page, _) = json("token list --tenant acme --subject alice --limit 2", &endpoints).await;
    assert_eq!(page["families"].as_array().unwrap().len(), 2);
    let next_page_token = page["next_page"].as_str().unwrap();
    let list_next_page =
        format!("token list --tenant acme --subject alice --limit 2 --page {next_page_token}");
    let (second_page, _) = json(&list_next_page, &endpoints).await;
    assert_eq!(second_page["families"][0]["family"], created_families[3]["family"]);
    assert!(second_page["next_page"].is_null());

    let count = async |filter: &str| {
        let (count, exit) = json(&format!("token count --tenant acme {filter}"), &endpoints).await;
        assert_eq!((exit, count["at_least"].as_bool()), (0, Some(false)));
        count["families"].as_u64().unwrap()
    };
    assert_eq!(count("--subject alice").await, 3);
    assert_eq!(count("--subject alice --dead").await, 4);
    assert_eq!(count("--client web --attribute region=us").await, 0);
    assert_eq!(count("--client web --attribute region=eu").await, 3);

    assert_eq!(
        exit_code(&jeton("token count --tenant acme", &endpoints).await),
        2,
        "a count requires a filter"
    );
    // A page holds at most 1,000 families.
    assert_eq!(
        exit_code(&jeton("token list --tenant acme --client web --limit 1001", &endpoints).await),
        2
    );
}
