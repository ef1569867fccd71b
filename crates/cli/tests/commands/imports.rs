//! Tests `jeton token import`.

use serde_json::{Value, json};

use super::typed::file;
use super::{cluster, code, errors, jeton, jeton_with, json, parsed};

const TOKENS: u32 = 300;

fn token(number: u32) -> String {
    format!("of-another-store-{number:08}")
}

fn counts(report: &Value) -> (u64, u64, u64, usize) {
    let count = |name: &str| report[name].as_u64().expect("a count");
    let problems = report["problems"].as_array().expect("a list").len();
    (count("imported"), count("there_before"), count("expired"), problems)
}

#[tokio::test]
async fn holders_go_on_with_their_tokens_and_a_second_run_changes_nothing() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    jeton("tenant create acme", &at).await;
    let mut lines: Vec<String> = (0..TOKENS)
        .map(
            |n| json!({ "refresh_token": token(n), "sub": format!("user{n}"), "client_id": "web" }),
        )
        .map(|line| line.to_string())
        .collect();
    let dir = tempfile::tempdir().unwrap();
    let good = file(dir.path(), "tokens.jsonl", lines.join("\n").as_bytes());
    let import = |path: &str, more: &str| format!("token import --tenant acme {path} {more}");

    let (dry, exit) = json(&import(&good, "--dry-run"), &at).await;
    assert_eq!((exit, dry["would_import"].as_u64()), (0, Some(TOKENS.into())), "{dry}");
    json("suspend --tenant acme --subject user9", &at).await;
    let (stopped, exit) = json(&import(&good, "--all-or-nothing"), &at).await;
    assert_eq!((exit, &stopped["result"]), (1, &json!("STOPPED")), "{stopped}");
    json("resume --tenant acme --subject user9", &at).await;
    let (count, _) = json("token count --tenant acme --client web", &at).await;
    assert_eq!(count["families"], 0, "neither run imports anything");

    let (first, exit) = json(&import(&good, ""), &at).await;
    assert_eq!((exit, counts(&first)), (0, (TOKENS.into(), 0, 0, 0)), "{first}");
    let rotate = "token rotate --tenant acme --client web - -o json";
    let rotated = parsed(&jeton_with(rotate, &at, &token(7)).await);
    assert_eq!(rotated["result"], "ROTATED", "{rotated}");
    // Revoked families stay revoked, even if they are imported again.
    json("revoke --tenant acme --subject user8", &at).await;
    for again in ["", "--again"] {
        let (second, exit) = json(&import(&good, again), &at).await;
        assert_eq!((exit, counts(&second)), (0, (0, TOKENS.into(), 0, 0)), "{second}");
    }
    let dead = parsed(&jeton_with(rotate, &at, &token(8)).await);
    assert_eq!(dead["reason"], "REVOKED", "{dead}");

    // Invalid lines are reported, and the other lines are still imported.
    lines.insert(1, "{\"refresh_token\": 5".to_owned());
    lines.push(json!({ "refresh_token": token(900), "client_id": "web" }).to_string());
    lines.push(json!({ "token": token(901), "sub": "x", "client": "web", "exp": 1e9 }).to_string());
    lines.push(json!({ "token": token(902), "sub": "x\u{7}", "client": "web" }).to_string());
    lines.push(json!({ "token": token(903), "sub": "new", "client": "web" }).to_string());
    let mixed = file(dir.path(), "mixed.jsonl", lines.join("\r\n").as_bytes());
    let (stopped, exit) = json(&import(&mixed, "--all-or-nothing"), &at).await;
    assert_eq!((exit, &stopped["result"]), (1, &json!("STOPPED")), "{stopped}");
    let imported = jeton(&import(&mixed, ""), &at).await;
    assert_eq!(code(&imported), 1, "{}", errors(&imported));
    for words in ["line 2: it is not a valid", "line 302: it names no subject", "line 304: "] {
        assert!(errors(&imported).contains(words), "{words}: {}", errors(&imported));
    }
    assert!(!errors(&imported).contains("of-another-store"), "tokens are not repeated");
    let (count, _) = json("token count --tenant acme --subject new", &at).await;
    assert_eq!(count["families"], 1, "the others are there");
}

#[tokio::test]
async fn a_table_with_hashes_is_taken_as_a_spreadsheet_saves_it() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    jeton("tenant create default", &at).await;
    // `printf %s tGzv3JOkF0XG5Qx2TlKWIA | sha256sum`
    let hash = "00cf4c781dc37003f7c7dd7d4c9a6ef1e0f4c62d9a291aa8bc398774e3fefd32";
    let table = format!(
        "Refresh tokens;;\r\ntoken_hash;User ID;expires_at\r\n{hash};alice;2100-01-01T00:00:00Z\r\n"
    );
    let wide: Vec<u8> =
        format!("\u{feff}{table}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes, there) in [("a.csv", table.into_bytes(), 0), ("b.csv", wide, 1)] {
        let path = file(dir.path(), name, &bytes);
        let (taken, exit) = json(&format!("token import {path} --client web"), &at).await;
        assert_eq!((exit, counts(&taken).1), (0, there), "{taken}");
        assert_eq!(taken["shortened"], 1, "the tenant allows no such lifetime");
    }
    let rotate = "token rotate --client web - -o json";
    let rotated = parsed(&jeton_with(rotate, &at, "tGzv3JOkF0XG5Qx2TlKWIA").await);
    assert_eq!(rotated["result"], "ROTATED", "{rotated}");
}

/// Returns the numbers of the tokens in the range that are active.
async fn active(numbers: std::ops::Range<u32>, at: &str) -> Vec<u32> {
    let mut active = Vec::new();
    for number in numbers {
        let validated = jeton_with("token validate -", at, &token(number)).await;
        active.extend((code(&validated) == 0).then_some(number));
    }
    active
}

#[tokio::test]
async fn an_import_revives_nothing_and_a_second_export_ends_what_was_revoked_in_between() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    jeton("tenant create default", &at).await;
    let dir = tempfile::tempdir().unwrap();
    let import = |rows: &[(u32, &str)], flags: &str| {
        let rows = rows.iter().map(|(number, rest)| format!("{},{rest}\n", token(*number)));
        let table = format!("token,user_id,valid_until,revoked\n{}", rows.collect::<String>());
        let name = format!("{}{flags}.csv", table.len());
        format!("token import {} --client web {flags}", file(dir.path(), &name, table.as_bytes()))
    };
    let first = [(0, "ann,,f"), (1, "bob,,f"), (2, "cy,,t"), (3, "di,2020-01-01,f"), (4, "ed,,f")];
    json("revoke --subject ed", &at).await;
    let names = ["would_import", "revoked", "expired", "logged_out"];
    let (dry, exit) = json(&import(&first, "--dry-run"), &at).await;
    assert_eq!((exit, json!(names.map(|name| &dry[name]))), (0, json!([2, 1, 1, 1])), "{dry}");
    assert_eq!(dry["columns"]["valid_until"], "expires_at");
    assert_eq!(dry["first_rows"][1]["subject"], "bob");
    assert!(!dry.to_string().contains("of-another-store") && active(0..5, &at).await.is_empty());
    let (real, exit) = json(&import(&first, ""), &at).await;
    assert_eq!((exit, &real["imported"], &real["logged_out"]), (0, &json!(2), &json!(1)), "{real}");
    assert_eq!(active(0..5, &at).await, [0, 1]);

    // Bob has logged out at the old server, and Ann has revoked a newer token at the new one.
    jeton_with("token revoke --client web -", &at, &token(5)).await;
    let second = [(0, "ann,,f"), (1, "bob,,t"), (5, "ann,,f"), (6, "ann,,f")];
    let (report, exit) = json(&import(&second, ""), &at).await;
    assert_eq!((exit, &report["ended"]), (0, &json!(1)), "{report}");
    assert_eq!(active(0..7, &at).await, [0, 6]);
    let (report, exit) = json(&import(&[(0, "ann,2020-01-01,f"), (6, "bob,,f")], ""), &at).await;
    assert_eq!((exit, &report["problems"][0]["line"]), (1, &json!(3)), "it is Ann's: {report}");
    assert_eq!(active(0..7, &at).await, [6]);
}

#[tokio::test]
async fn with_an_idle_lifetime_a_successor_outlasts_the_imported_expiry() {
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    jeton("tenant create default", &at).await;
    let import = "token import - --client web --idle 90d --lifetime 1d -o json";
    let table = |end: &str| format!("token,sub,exp\n{},a,{end}\n{},b,{end}\n", token(0), token(1));
    assert_eq!(parsed(&jeton_with(import, &at, &table("")).await)["imported"], 2);
    let rotated = parsed(&jeton_with("token rotate --client web - -o json", &at, &token(0)).await);
    let day = |name: &str| rotated[name].as_u64().expect("a time") / DAY_MS;
    let days_between = day("expires_at_unix_ms") - day("idle_expires_at_unix_ms");
    assert!(days_between.abs_diff(400 - 90) <= 1, "{rotated}");

    // Both tokens have expired in the old store, but only one was unused.
    assert_eq!(parsed(&jeton_with(import, &at, &table("2020-01-01")).await)["ended"], 1);
    assert_eq!(json("token count --subject a", &at).await.0["families"], 1);
}

#[tokio::test]
async fn result_and_exit_code_tell_whether_anything_was_imported() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    jeton("tenant create default", &at).await;
    let dir = tempfile::tempdir().unwrap();
    for (rows, result, words) in [
        ("", "EMPTY", "has no rows"),
        ("$,7,2020-01-01\n", "NONE_ACTIVE", "no active refresh token"),
        ("$,7,60000.5\n$,7,20640304\n$,12", "FAILED", "3 of 3 rows are wrong"),
        ("$,7,2592000\n$,7,infinity\n", "INCOMPLETE", "1 of 2 rows are wrong"),
    ] {
        let table = format!("token,user_id,expires\n{}", rows.replace('$', &token(0)));
        let path = file(dir.path(), result, table.as_bytes());
        let output = jeton(&format!("token import {path} --client web"), &at).await;
        let said = String::from_utf8_lossy(&output.stdout);
        let first = said.lines().next().unwrap();
        let last = said.lines().last().unwrap();
        assert!(code(&output) == 1 && first.ends_with(result) && last.contains(words), "{said}");
    }
    let refused = jeton_with("token import - --client web", &at, "token,sub,ttl\nt,7,1\n").await;
    assert!(code(&refused) == 2 && errors(&refused).contains("--ignore ttl"));
}

#[tokio::test]
async fn of_several_rows_of_one_token_the_one_that_ends_it_first_counts() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    jeton("tenant create default", &at).await;
    let rows = [
        ["ann,,f", "ann,,t"],
        ["ann,2020-01-01,f", "ann,,f"],
        ["bob,,f", "cy,,f"],
        ["di,,f", "di,2100-01-01,f"],
    ];
    let lines = (0..).zip(rows).flat_map(|(n, two)| two.map(|it| format!("{},{it}\n", token(n))));
    let table = format!("token,user_id,valid_until,revoked\n{}", lines.collect::<String>());
    for (flag, working) in [("--dry-run", &[][..]), ("--all-or-nothing", &[]), ("--again", &[3])] {
        let import = format!("token import - --client web -o json {flag}");
        let report = parsed(&jeton_with(&import, &at, &table).await);
        let names = ["revoked", "expired", "wrong", "repeated", "shortened", "ended"];
        assert_eq!(json!(names.map(|name| &report[name])), json!([3, 1, 2, 1, 1, 0]), "{report}");
        assert_eq!(active(0..4, &at).await, working);
    }
}
