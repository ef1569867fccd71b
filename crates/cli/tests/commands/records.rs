//! Tests the `jeton record` commands.

use super::{cluster, exit_code, jeton, json, stderr_text};

#[tokio::test]
async fn authorization_code_can_be_consumed_only_once() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create default", &endpoints).await;

    let put = "record put code c --value grant --lifetime 1m --create-only --if client=web";
    let (created, exit) = json(put, &endpoints).await;
    assert_eq!((created["version"].as_u64(), exit), (Some(1), 0));
    assert!(created["position"].is_string(), "positions are strings: {created}");
    assert_eq!(exit_code(&jeton(put, &endpoints).await), 1, "the record already exists");

    // An attempt with the wrong OAuth client fails the precondition, and leaves the authorization
    // code unused. The right client can then consume the code exactly once.
    let (refused, exit) = json("record consume code c --if client=evil", &endpoints).await;
    assert_eq!((refused["reason"].as_str(), exit), (Some("PRECONDITION_FAILED"), 1));
    let (first, exit) = json("record consume code c --if client=web", &endpoints).await;
    assert_eq!((first["value"].as_str(), exit), (Some("grant"), 0));
    let (again, exit) = json("record consume code c --if client=web", &endpoints).await;
    assert_eq!((again["reason"].as_str(), exit), (Some("ALREADY"), 1));
    let (record, _) = json("record get code c", &endpoints).await;
    assert!(record["consumed_at_unix_ms"].is_u64(), "{record}");

    // Records that share an index key can be listed in pages, and deleted together.
    for key in ["a", "b", "c"] {
        json(&format!("record put consent {key} --value {key} --index alice"), &endpoints).await;
    }
    let (page, _) = json("record find consent alice --page-size 2", &endpoints).await;
    assert_eq!(page["records"].as_array().unwrap().len(), 2, "{page}");
    let next_page_token = page["next_page"].as_str().unwrap();
    let (second_page, _) =
        json(&format!("record find consent alice --page {next_page_token}"), &endpoints).await;
    assert_eq!(second_page["records"].as_array().unwrap().len(), 1, "{second_page}");

    json("record delete --all-of alice consent", &endpoints).await;
    let (empty_page, _) = json("record find consent alice", &endpoints).await;
    assert!(empty_page["records"].as_array().unwrap().is_empty(), "{empty_page}");
}

#[tokio::test]
async fn record_commands_limit_failed_lookups_and_refuse_expired_dpop_proofs() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create default", &endpoints).await;

    let set = "record kind set device --misses 1 --misses-per-tenant 9 --window 1m";
    let (kinds, exit) = json(set, &endpoints).await;
    assert_eq!((kinds["kinds"][0]["misses_per_guesser"].as_u64(), exit), (Some(1), 0));
    json("record put device d --value grant --lifetime 1m --index WDJB", &endpoints).await;

    // If a kind limits failed look-ups, `record get` is rejected. Its records must be read with
    // `record look-up`, where `--guesser` identifies the requester.
    let without_guesser = jeton("record get device d", &endpoints).await;
    assert_eq!(exit_code(&without_guesser), 2, "{}", stderr_text(&without_guesser));
    let (found, exit) = json("record look-up device WDJB --index --guesser ip", &endpoints).await;
    assert_eq!((found["value"].as_str(), exit), (Some("grant"), 0));

    // After too many failed look-ups, even a look-up with the correct user code is refused.
    for _ in 0..2 {
        let failed_lookup =
            jeton("record look-up device AAAA --index --guesser ip", &endpoints).await;
        assert_eq!(exit_code(&failed_lookup), 1, "{}", stderr_text(&failed_lookup));
    }
    let rate_limited = jeton("record look-up device WDJB --index --guesser ip", &endpoints).await;
    assert!(stderr_text(&rate_limited).contains("too many"), "{}", stderr_text(&rate_limited));

    let seen_once_command = "record seen-once dpop --issuer web --id j --expires-at 9999999999999";
    assert_eq!(
        exit_code(&jeton(seen_once_command, &endpoints).await),
        2,
        "the expiry is too far in the future"
    );
    let seen_once_command = "record seen-once dpop --issuer web --id j --expires-at 1";
    let (past, exit) = json(seen_once_command, &endpoints).await;
    assert_eq!((past["result"].as_str(), exit), (Some("EXPIRED"), 1));

    let (collection, _) = json("record collect-expired device", &endpoints).await;
    assert_eq!(collection["count"].as_u64(), Some(0));
}

#[tokio::test]
async fn revoking_a_grant_revokes_records_made_from_its_code() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create default", &endpoints).await;

    json("record put code c --grant consent-17 --lifetime 1m", &endpoints).await;
    json("record consume code c", &endpoints).await;
    let put_output = jeton("record put token t --made-from code c --lifetime 1m", &endpoints).await;
    assert_eq!(exit_code(&put_output), 0, "{}", stderr_text(&put_output));

    let (before, _) = json("record get token t", &endpoints).await;
    let expires_at = before["expires_at_unix_ms"].as_u64().unwrap() + 60_000;
    json(&format!("record update token t --expires-at {expires_at}"), &endpoints).await;
    let (after, _) = json("record get token t", &endpoints).await;
    assert_eq!(after["expires_at_unix_ms"].as_u64(), Some(expires_at));

    // The token's record has inherited the authorization code's grant, and the update has not
    // changed that. So revoking the grant revokes the record.
    json("revoke --grant consent-17", &endpoints).await;
    let get_output = jeton("record get token t", &endpoints).await;
    assert_eq!(exit_code(&get_output), 1, "{}", stderr_text(&get_output));
}

#[tokio::test]
async fn record_bound_to_a_family_is_revoked_with_it() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create default", &endpoints).await;
    let (created, _) = json("token create --subject alice --client web", &endpoints).await;
    let family = created["family"].as_str().expect("an id");

    // Write one record with `--family` and one with `--family-root`. Only the second record is
    // revoked together with the family.
    for flag in ["family", "family-root"] {
        json(
            &format!("record put token {flag} --value v --lifetime 1h --{flag} {family}"),
            &endpoints,
        )
        .await;
    }

    json(&format!("revoke --family {family}"), &endpoints).await;
    assert_eq!(exit_code(&jeton("record get token family", &endpoints).await), 0);
    assert_eq!(exit_code(&jeton("record get token family-root", &endpoints).await), 1);
}
