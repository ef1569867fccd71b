//! Tests `jeton token import`.

use serde_json::{Value, json};

use super::user_input::file;
use super::{cluster, exit_code, jeton, jeton_with_stdin, json, parse_json_output, stderr_text};

const TOKEN_COUNT: u32 = 300;

fn token(number: u32) -> String {
    format!("of-another-store-{number:08}")
}

/// Returns the numbers of imported, already existing and expired tokens, and of problems.
fn counts(report: &Value) -> (u64, u64, u64, usize) {
    let count = |name: &str| report[name].as_u64().expect("a count");
    let problems = report["problems"].as_array().expect("a list").len();
    (count("imported"), count("there_before"), count("expired"), problems)
}

#[tokio::test]
async fn imported_tokens_rotate_and_reimport_is_idempotent() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    jeton("tenant create acme", &endpoints).await;

    let mut lines: Vec<String> = (0..TOKEN_COUNT)
        .map(
            |n| json!({ "refresh_token": token(n), "sub": format!("user{n}"), "client_id": "web" }),
        )
        .map(|line| line.to_string())
        .collect();
    let dir = tempfile::tempdir().unwrap();
    let valid_file = file(dir.path(), "tokens.jsonl", lines.join("\n").as_bytes());
    let import_command =
        |path: &str, flags: &str| format!("token import --tenant acme {path} {flags}");

    let (dry_run, exit) = json(&import_command(&valid_file, "--dry-run"), &endpoints).await;
    assert_eq!(
        (exit, dry_run["would_import"].as_u64()),
        (0, Some(TOKEN_COUNT.into())),
        "{dry_run}"
    );

    // With `--all-or-nothing`, no token is imported if even one of the tokens belongs to a
    // suspended user.
    json("suspend --tenant acme --subject user9", &endpoints).await;
    let (stopped, exit) = json(&import_command(&valid_file, "--all-or-nothing"), &endpoints).await;
    assert_eq!((exit, &stopped["result"]), (1, &json!("STOPPED")), "{stopped}");
    json("resume --tenant acme --subject user9", &endpoints).await;
    let (count, _) = json("token count --tenant acme --client web", &endpoints).await;
    assert_eq!(count["families"], 0, "neither run imports anything");

    let (first, exit) = json(&import_command(&valid_file, ""), &endpoints).await;
    assert_eq!((exit, counts(&first)), (0, (TOKEN_COUNT.into(), 0, 0, 0)), "{first}");
    let rotate = "token rotate --tenant acme --client web - -o json";
    let rotation = parse_json_output(&jeton_with_stdin(rotate, &endpoints, &token(7)).await);
    assert_eq!(rotation["result"], "ROTATED", "{rotation}");

    // Revoked families stay revoked, even if they are imported again.
    json("revoke --tenant acme --subject user8", &endpoints).await;
    for again in ["", "--again"] {
        let (second, exit) = json(&import_command(&valid_file, again), &endpoints).await;
        assert_eq!((exit, counts(&second)), (0, (0, TOKEN_COUNT.into(), 0, 0)), "{second}");
    }
    let revoked_token_response =
        parse_json_output(&jeton_with_stdin(rotate, &endpoints, &token(8)).await);
    assert_eq!(revoked_token_response["reason"], "REVOKED", "{revoked_token_response}");

    // Invalid lines are reported, and the other lines are still imported.
    lines.insert(1, "{\"refresh_token\": 5".to_owned());
    lines.push(json!({ "refresh_token": token(900), "client_id": "web" }).to_string());
    lines.push(json!({ "token": token(901), "sub": "x", "client": "web", "exp": 1e9 }).to_string());
    lines.push(json!({ "token": token(902), "sub": "x\u{7}", "client": "web" }).to_string());
    lines.push(json!({ "token": token(903), "sub": "new", "client": "web" }).to_string());
    let mixed_file = file(dir.path(), "mixed.jsonl", lines.join("\r\n").as_bytes());

    let (stopped, exit) = json(&import_command(&mixed_file, "--all-or-nothing"), &endpoints).await;
    assert_eq!((exit, &stopped["result"]), (1, &json!("STOPPED")), "{stopped}");
    let import_output = jeton(&import_command(&mixed_file, ""), &endpoints).await;
    assert_eq!(exit_code(&import_output), 1, "{}", stderr_text(&import_output));
    for expected in ["line 2: it is not a valid", "line 302: it names no subject", "line 304: "] {
        assert!(
            stderr_text(&import_output).contains(expected),
            "{expected}: {}",
            stderr_text(&import_output)
        );
    }
    assert!(
        !stderr_text(&import_output).contains("of-another-store"),
        "errors must not print tokens"
    );
    let (count, _) = json("token count --tenant acme --subject new", &endpoints).await;
    assert_eq!(count["families"], 1, "valid lines must still be imported");
}

#[tokio::test]
async fn spreadsheet_csv_with_token_hashes_is_imported() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    jeton("tenant create default", &endpoints).await;

    // The token's hash, from `printf %s tGzv3JOkF0XG5Qx2TlKWIA | sha256sum`.
    let hash = "00cf4c781dc37003f7c7dd7d4c9a6ef1e0f4c62d9a291aa8bc398774e3fefd32";
    let table = format!(
        "Refresh tokens;;\r\ntoken_hash;User ID;expires_at\r\n{hash};alice;2100-01-01T00:00:00Z\r\n"
    );
    let utf16: Vec<u8> =
        format!("\u{feff}{table}").encode_utf16().flat_map(u16::to_le_bytes).collect();

    let dir = tempfile::tempdir().unwrap();
    for (name, bytes, existing) in [("a.csv", table.into_bytes(), 0), ("b.csv", utf16, 1)] {
        let path = file(dir.path(), name, &bytes);
        let (report, exit) = json(&format!("token import {path} --client web"), &endpoints).await;
        assert_eq!((exit, counts(&report).1), (0, existing), "{report}");
        assert_eq!(report["shortened"], 1, "the expiry is capped at the tenant's maximum");
    }

    let rotate = "token rotate --client web - -o json";
    let rotation =
        parse_json_output(&jeton_with_stdin(rotate, &endpoints, "tGzv3JOkF0XG5Qx2TlKWIA").await);
    assert_eq!(rotation["result"], "ROTATED", "{rotation}");
}

/// Validates `token(number)` for each of `numbers`, and returns the numbers whose token is active.
async fn active_tokens(numbers: std::ops::Range<u32>, endpoints: &str) -> Vec<u32> {
    let mut active_tokens = Vec::new();
    for number in numbers {
        let validate_output = jeton_with_stdin("token validate -", endpoints, &token(number)).await;
        active_tokens.extend((exit_code(&validate_output) == 0).then_some(number));
    }
    active_tokens
}

#[tokio::test]
async fn repeated_import_applies_new_revocations_and_never_reactivates_a_token() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    jeton("tenant create default", &endpoints).await;
    let dir = tempfile::tempdir().unwrap();
    let import = |rows: &[(u32, &str)], flags: &str| {
        let rows = rows.iter().map(|(number, rest)| format!("{},{rest}\n", token(*number)));
        let table = format!("token,user_id,valid_until,revoked\n{}", rows.collect::<String>());
        let name = format!("{}{flags}.csv", table.len());
        format!("token import {} --client web {flags}", file(dir.path(), &name, table.as_bytes()))
    };

    // Tokens 0 and 1 are valid. Token 2 is revoked, 3 has expired, and the user of 4 is logged out.
    let first_export =
        [(0, "ann,,f"), (1, "bob,,f"), (2, "cy,,t"), (3, "di,2020-01-01,f"), (4, "ed,,f")];
    json("revoke --subject ed", &endpoints).await;
    let counter_names = ["would_import", "revoked", "expired", "logged_out"];
    let (dry, exit) = json(&import(&first_export, "--dry-run"), &endpoints).await;
    assert_eq!(
        (exit, json!(counter_names.map(|name| &dry[name]))),
        (0, json!([2, 1, 1, 1])),
        "{dry}"
    );
    assert_eq!(dry["columns"]["valid_until"], "expires_at");
    assert_eq!(dry["first_rows"][1]["subject"], "bob");
    assert!(
        !dry.to_string().contains("of-another-store")
            && active_tokens(0..5, &endpoints).await.is_empty()
    );

    let (real, exit) = json(&import(&first_export, ""), &endpoints).await;
    assert_eq!((exit, &real["imported"], &real["logged_out"]), (0, &json!(2), &json!(1)), "{real}");
    assert_eq!(active_tokens(0..5, &endpoints).await, [0, 1]);

    // Two things happen before the second import. Bob logs out in the old token store, and Ann
    // revokes token 5 in Jeton, although that token has not been imported yet.
    jeton_with_stdin("token revoke --client web -", &endpoints, &token(5)).await;
    let second_export = [(0, "ann,,f"), (1, "bob,,t"), (5, "ann,,f"), (6, "ann,,f")];
    let (report, exit) = json(&import(&second_export, ""), &endpoints).await;
    assert_eq!((exit, &report["ended"]), (0, &json!(1)), "{report}");
    assert_eq!(active_tokens(0..7, &endpoints).await, [0, 6]);

    // In the third import, token 0 has expired. The other row claims that Ann's token 6 belongs to
    // Bob, and must be reported as an error.
    let (report, exit) =
        json(&import(&[(0, "ann,2020-01-01,f"), (6, "bob,,f")], ""), &endpoints).await;
    assert_eq!((exit, &report["problems"][0]["line"]), (1, &json!(3)), "wrong user: {report}");
    assert_eq!(active_tokens(0..7, &endpoints).await, [6]);
}

#[tokio::test]
async fn rotation_extends_a_token_imported_with_an_idle_lifetime() {
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    jeton("tenant create default", &endpoints).await;

    let import = "token import - --client web --idle 90d --lifetime 1d -o json";
    let csv_with_expiry =
        |end: &str| format!("token,sub,exp\n{},a,{end}\n{},b,{end}\n", token(0), token(1));
    let output = jeton_with_stdin(import, &endpoints, &csv_with_expiry("")).await;
    assert_eq!(parse_json_output(&output)["imported"], 2);

    let rotation = parse_json_output(
        &jeton_with_stdin("token rotate --client web - -o json", &endpoints, &token(0)).await,
    );

    // After its first rotation, the imported family has the tenant's maximum lifetime of 400 days,
    // and the idle lifetime of 90 days from `--idle`.
    let day_number = |name: &str| rotation[name].as_u64().expect("a time") / DAY_MS;
    let days_between = day_number("expires_at_unix_ms") - day_number("idle_expires_at_unix_ms");
    assert!(days_between.abs_diff(400 - 90) <= 1, "{rotation}");

    // Import both tokens again, this time marked as expired. The import revokes only the family
    // whose token was never rotated in Jeton.
    let expired_import = jeton_with_stdin(import, &endpoints, &csv_with_expiry("2020-01-01")).await;
    assert_eq!(parse_json_output(&expired_import)["ended"], 1);
    assert_eq!(json("token count --subject a", &endpoints).await.0["families"], 1);
}

#[tokio::test]
async fn empty_or_invalid_import_reports_failure() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    jeton("tenant create default", &endpoints).await;

    for (rows, result, expected) in [
        ("", "EMPTY", "has no rows"),
        ("$,7,2020-01-01\n", "NONE_ACTIVE", "no active refresh token"),
        (
            "$,7,60000.5\n$,7,20640304\n$,12",
            "FAILED",
            "Nothing was imported: 3 of 3 rows are wrong",
        ),
        ("$,7,2592000\n$,7,infinity\n", "INCOMPLETE", "1 of 2 rows are wrong"),
        // A second import adds nothing to the first.
        (
            "$,7,2592000\n$,7,infinity\n",
            "FAILED",
            "Nothing new was imported: 1 of 2 rows are wrong",
        ),
    ] {
        let table = format!("token,user_id,expires\n{}", rows.replace('$', &token(0)));
        let dir = tempfile::tempdir().unwrap();
        let path = file(dir.path(), result, table.as_bytes());
        let output = jeton(&format!("token import {path} --client web"), &endpoints).await;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let first_line = stdout.lines().next().unwrap();
        let last_line = stdout.lines().last().unwrap();
        assert!(
            exit_code(&output) == 1 && first_line.ends_with(result) && last_line.contains(expected),
            "{stdout}"
        );
    }

    let refused =
        jeton_with_stdin("token import - --client web", &endpoints, "token,sub,ttl\nt,7,1\n").await;
    assert!(exit_code(&refused) == 2 && stderr_text(&refused).contains("--ignore ttl"));
}

#[tokio::test]
async fn token_listed_twice_in_an_import_gets_its_earliest_expiry_or_revocation() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    jeton("tenant create default", &endpoints).await;

    // Each token appears in two rows that contradict each other.
    let rows = [
        ["ann,,f", "ann,,t"],
        ["ann,2020-01-01,f", "ann,,f"],
        ["bob,,f", "cy,,f"],
        ["di,,f", "di,2100-01-01,f"],
    ];
    let lines =
        (0..).zip(rows).flat_map(|(n, pair)| pair.map(|row| format!("{},{row}\n", token(n))));
    let table = format!("token,user_id,valid_until,revoked\n{}", lines.collect::<String>());

    for (flag, expected_active) in
        [("--dry-run", &[][..]), ("--all-or-nothing", &[]), ("--again", &[3])]
    {
        let import = format!("token import - --client web -o json {flag}");
        let report = parse_json_output(&jeton_with_stdin(&import, &endpoints, &table).await);
        let counter_names = ["revoked", "expired", "wrong", "repeated", "shortened", "ended"];
        assert_eq!(
            json!(counter_names.map(|name| &report[name])),
            json!([3, 1, 2, 1, 1, 0]),
            "{report}"
        );
        assert_eq!(active_tokens(0..4, &endpoints).await, expected_active);
    }
}

#[tokio::test]
async fn import_never_gives_a_token_to_another_user() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    jeton("tenant create default", &endpoints).await;
    let import = "token import - --client web";

    // As CSV, these two rows would be one, in which Ann's revoked token is Bob's active token.
    let rows = format!("{}\t\"old\tann\t1\n{}\t11\"\tbob\t0\n", token(0), token(1));
    let table = format!("token\tlabel\tsub\trevoked\n{rows}");
    let refused = jeton_with_stdin(import, &endpoints, &table).await;
    let error = stderr_text(&refused);
    assert!(
        exit_code(&refused) == 2 && error.contains("line 2") && error.contains("JSON"),
        "{error}"
    );
    assert!(active_tokens(0..2, &endpoints).await.is_empty());

    let row = json!({ "token": token(2), "sub": "ann " }).to_string();
    jeton_with_stdin(import, &endpoints, &row).await;
    let validation = jeton_with_stdin("token validate - -o json", &endpoints, &token(2)).await;
    assert_eq!(parse_json_output(&validation)["subject"], "ann ");
}
