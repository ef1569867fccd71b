//! Tests the `jeton record` commands.

use super::{cluster, code, errors, jeton, json};

#[tokio::test]
async fn a_code_is_consumed_once_on_the_command_line() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    json("tenant create default", &at).await;
    let put = "record put code c --value grant --lifetime 1m --create-only --if client=web";
    let (made, exit) = json(put, &at).await;
    assert_eq!((made["version"].as_u64(), exit), (Some(1), 0));
    assert!(made["position"].is_string(), "positions are strings: {made}");
    assert_eq!(code(&jeton(put, &at).await), 1, "there is one");

    let (wrong, exit) = json("record consume code c --if client=evil", &at).await;
    assert_eq!((wrong["reason"].as_str(), exit), (Some("PRECONDITION_FAILED"), 1));
    let (first, exit) = json("record consume code c --if client=web", &at).await;
    assert_eq!((first["value"].as_str(), exit), (Some("grant"), 0));
    let (again, exit) = json("record consume code c --if client=web", &at).await;
    assert_eq!((again["reason"].as_str(), exit), (Some("ALREADY"), 1));
    let (shown, _) = json("record get code c", &at).await;
    assert!(shown["consumed_at_unix_ms"].is_u64(), "{shown}");

    for key in ["a", "b", "c"] {
        json(&format!("record put consent {key} --value {key} --index alice"), &at).await;
    }
    let (page, _) = json("record find consent alice --page-size 2", &at).await;
    assert_eq!(page["records"].as_array().unwrap().len(), 2, "{page}");
    let next = page["next_page"].as_str().unwrap();
    let (rest, _) = json(&format!("record find consent alice --page {next}"), &at).await;
    assert_eq!(rest["records"].as_array().unwrap().len(), 1, "{rest}");
    json("record delete --all-of alice consent", &at).await;
    let (none, _) = json("record find consent alice", &at).await;
    assert!(none["records"].as_array().unwrap().is_empty(), "{none}");
}

#[tokio::test]
async fn kinds_guesses_and_proofs_on_the_command_line() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    json("tenant create default", &at).await;
    let set = "record kind set device --misses 1 --misses-per-tenant 9 --window 1m";
    let (kinds, exit) = json(set, &at).await;
    assert_eq!((kinds["kinds"][0]["misses_per_guesser"].as_u64(), exit), (Some(1), 0));
    json("record put device d --value grant --lifetime 1m --index WDJB", &at).await;
    let bare = jeton("record get device d", &at).await;
    assert_eq!(code(&bare), 2, "{}", errors(&bare));
    let (found, exit) = json("record look-up device WDJB --index --guesser ip", &at).await;
    assert_eq!((found["value"].as_str(), exit), (Some("grant"), 0));
    for _ in 0..2 {
        let missed = jeton("record look-up device AAAA --index --guesser ip", &at).await;
        assert_eq!(code(&missed), 1, "{}", errors(&missed));
    }
    let late = jeton("record look-up device WDJB --index --guesser ip", &at).await;
    assert!(errors(&late).contains("too many"), "{}", errors(&late));

    let seen = "record seen-once dpop --issuer web --id j --expires-at 9999999999999";
    assert_eq!(code(&jeton(seen, &at).await), 2, "too far away");
    let seen = "record seen-once dpop --issuer web --id j --expires-at 1";
    let (past, exit) = json(seen, &at).await;
    assert_eq!((past["result"].as_str(), exit), (Some("EXPIRED"), 1));
    let (none, _) = json("record collect-expired device", &at).await;
    assert_eq!(none["count"].as_u64(), Some(0));
}

#[tokio::test]
async fn what_is_made_from_a_code_ends_with_its_grant_on_the_command_line() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    json("tenant create default", &at).await;
    json("record put code c --grant consent-17 --lifetime 1m", &at).await;
    json("record consume code c", &at).await;
    let made = jeton("record put token t --made-from code c --lifetime 1m", &at).await;
    assert_eq!(code(&made), 0, "{}", errors(&made));
    let (before, _) = json("record get token t", &at).await;
    let ends = before["expires_at_unix_ms"].as_u64().unwrap() + 60_000;
    json(&format!("record update token t --expires-at {ends}"), &at).await;
    let (after, _) = json("record get token t", &at).await;
    assert_eq!(after["expires_at_unix_ms"].as_u64(), Some(ends));
    json("revoke --grant consent-17", &at).await;
    let gone = jeton("record get token t", &at).await;
    assert_eq!(code(&gone), 1, "{}", errors(&gone));
}

#[tokio::test]
async fn a_record_ends_with_the_family_that_is_its_root() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    json("tenant create default", &at).await;
    let (created, _) = json("token create --subject alice --client web", &at).await;
    let family = created["family"].as_str().expect("an id");
    for flag in ["family", "family-root"] {
        json(&format!("record put token {flag} --value v --lifetime 1h --{flag} {family}"), &at)
            .await;
    }
    json(&format!("revoke --family {family}"), &at).await;
    assert_eq!(code(&jeton("record get token family", &at).await), 0);
    assert_eq!(code(&jeton("record get token family-root", &at).await), 1);
}
