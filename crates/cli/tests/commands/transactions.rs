//! Tests `jeton record transact`.

use super::{cluster, exit_code, jeton, jeton_with_stdin, json, parse_json_output, stderr_text};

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
    let exchange_output = jeton_with_stdin(transact, &endpoints, exchange).await;
    assert_eq!(exit_code(&exchange_output), 0, "{}", stderr_text(&exchange_output));
    let exchange_result = parse_json_output(&exchange_output);
    assert_eq!(exchange_result["result"], "DONE", "{exchange_result}");
    assert!(
        exchange_result["position"].is_string() && exchange_result["unmet"].is_null(),
        "{exchange_result}"
    );
    assert_eq!(exchange_result["performed"][0]["value"], "grant", "{exchange_result}");
    assert_eq!(exchange_result["performed"][2]["version"], 1, "{exchange_result}");

    let token = exchange_result["performed"][1]["token"].as_str().unwrap();
    let (valid, _) = json(&format!("token validate {token}"), &endpoints).await;
    assert_eq!(valid["result"], "ACTIVE", "{valid}");

    // Repeating the transaction fails. Its condition requires that the consent record is absent,
    // and it defines no operations for the case that the condition is unmet.
    let repeat_output = jeton_with_stdin(transact, &endpoints, exchange).await;
    assert_eq!(
        (exit_code(&repeat_output), parse_json_output(&repeat_output)["unmet"].as_u64()),
        (1, Some(0))
    );
    let table_output = jeton_with_stdin("record transact -", &endpoints, exchange).await;
    let table = String::from_utf8_lossy(&table_output.stdout);
    assert!(table.contains("No operation ran") && !table.contains("Done"), "{table}");

    // A transaction whose conditions are met is done, even without an operation.
    let check = r#"{
        "when": [{"record_absent": {"kind": "consent", "key": "bob"}}],
        "otherwise": [{"consume": {"kind": "consent", "key": "bob"}}]
    }"#;
    let check_output = jeton_with_stdin("record transact -", &endpoints, check).await;
    let table = String::from_utf8_lossy(&check_output.stdout);
    assert!(exit_code(&check_output) == 0 && table.contains("Done at position"), "{table}");

    // If the record write is refused, the rotation in the same transaction has no effect.
    let rotation_document = |version: u64| {
        format!(
            r#"{{"then": [{{"rotate": {{"token": "{token}", "client": "web"}}}},
                {{"put_record": {{"kind": "consent", "key": "alice", "value": "x",
                                  "version": {version}}}}}]}}"#
        )
    };
    let aborted_output = jeton_with_stdin(transact, &endpoints, &rotation_document(7)).await;
    assert_eq!(exit_code(&aborted_output), 1);
    let aborted_result = parse_json_output(&aborted_output);
    assert_eq!(
        (&aborted_result["result"], &aborted_result["operation"]),
        (&"STOPPED".into(), &1.into())
    );
    assert_eq!(aborted_result["why"]["reason"], "VERSION_MISMATCH", "{aborted_result}");
    let (valid, _) = json(&format!("token validate {token}"), &endpoints).await;
    assert_eq!(valid["result"], "ACTIVE", "{valid}");

    // With the record's current version, the transaction succeeds.
    let rotate_output =
        jeton_with_stdin("record transact -", &endpoints, &rotation_document(1)).await;
    let text = String::from_utf8_lossy(&rotate_output.stdout).into_owned();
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
        assert_eq!(exit_code(&output), 2, "{document}: {}", stderr_text(&output));
        assert!(stderr_text(&output).contains(message), "{document}: {}", stderr_text(&output));
    }

    let missing_file_output = jeton("record transact /does/not/exist.json", &endpoints).await;
    assert_eq!(exit_code(&missing_file_output), 2, "{}", stderr_text(&missing_file_output));
}
