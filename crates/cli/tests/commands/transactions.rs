//! Tests `jeton record transact`.

use super::{cluster, code, jeton, jeton_with_stdin, json, parse_json_output, stderr_text};

#[tokio::test]
async fn one_transaction_consumes_an_authorization_code_and_creates_a_family() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create default", &endpoints).await;
    json("record put code c --value grant --lifetime 1m --if client=web", &endpoints).await;

    let exchange = r#"{
        "when": [{"record_absent": {"kind": "consent", "key": "alice"}}],
        "then": [
            {"consume": {"kind": "code", "key": "c", "if": {"client": "web"}}},
            {"create_family": {"subject": "alice", "client": "web"}},
            {"put_record": {"kind": "consent", "key": "alice", "value": "openid", "absent": true}}
        ]
    }"#;

    let transact = "record transact - -o json";
    let done = jeton_with_stdin(transact, &endpoints, exchange).await;
    assert_eq!(code(&done), 0, "{}", stderr_text(&done));
    let done = parse_json_output(&done);
    assert_eq!(done["result"], "DONE", "{done}");
    assert!(done["position"].is_string() && done["unmet"].is_null(), "{done}");
    assert_eq!(done["performed"][0]["value"], "grant", "{done}");
    assert_eq!(done["performed"][2]["version"], 1, "{done}");

    let token = done["performed"][1]["token"].as_str().unwrap();
    let (valid, _) = json(&format!("token validate {token}"), &endpoints).await;
    assert_eq!(valid["result"], "ACTIVE", "{valid}");

    // Repeating the transaction fails. Its condition requires that the consent record is absent,
    // and it defines no operations for the case that the condition is unmet.
    let again = jeton_with_stdin(transact, &endpoints, exchange).await;
    assert_eq!((code(&again), parse_json_output(&again)["unmet"].as_u64()), (1, Some(0)));

    // If the record write is refused, the rotation in the same transaction has no effect.
    let rotate = |version: u64| {
        format!(
            r#"{{"then": [{{"rotate": {{"token": "{token}", "client": "web"}}}},
                {{"put_record": {{"kind": "consent", "key": "alice", "value": "x",
                                  "version": {version}}}}}]}}"#
        )
    };
    let stopped = jeton_with_stdin(transact, &endpoints, &rotate(7)).await;
    assert_eq!(code(&stopped), 1);
    let stopped = parse_json_output(&stopped);
    assert_eq!((&stopped["result"], &stopped["operation"]), (&"STOPPED".into(), &1.into()));
    assert_eq!(stopped["why"]["reason"], "VERSION_MISMATCH", "{stopped}");
    let (valid, _) = json(&format!("token validate {token}"), &endpoints).await;
    assert_eq!(valid["result"], "ACTIVE", "{valid}");

    // With the record's current version, the transaction succeeds.
    let rotated = jeton_with_stdin("record transact -", &endpoints, &rotate(1)).await;
    let text = String::from_utf8_lossy(&rotated.stdout).into_owned();
    assert!(text.contains("ROTATED") && text.contains("jrt_"), "{text}");
    assert!(text.contains("Done at position"), "{text}");
}

#[tokio::test]
async fn invalid_transaction_json_is_a_usage_error() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create default", &endpoints).await;

    for (document, message) in [
        ("{", "the document"),
        (r#"{"than": []}"#, "unknown field"),
        ("{}", "is empty"),
        (r#"{"then": [{"put_record": {"kind": "", "key": "k"}}]}"#, "then[0].kind"),
    ] {
        let output = jeton_with_stdin("record transact -", &endpoints, document).await;
        assert_eq!(code(&output), 2, "{document}: {}", stderr_text(&output));
        assert!(stderr_text(&output).contains(message), "{document}: {}", stderr_text(&output));
    }

    let missing = jeton("record transact /does/not/exist.json", &endpoints).await;
    assert_eq!(code(&missing), 2, "{}", stderr_text(&missing));
}
