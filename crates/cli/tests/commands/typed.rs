//! Tests the handling of input that users type, paste or save in files.

use std::io::Write as _;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use jeton_server::offline::{Incoming, OperatorKeys, Passphrase};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use super::{PATIENCE, cluster, code, errors, jeton, jeton_with, parsed};

/// Builds a `jeton` command with `args` and `variables`, without inherited `JETON_` variables.
pub fn command(words: &[&str], variables: &[(&str, &str)]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_jeton"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("JETON_") {
            command.env_remove(name);
        }
    }
    command.args(words).envs(variables.iter().copied()).stdin(Stdio::null()).kill_on_drop(true);
    command
}

async fn run(words: &[&str], variables: &[(&str, &str)]) -> Output {
    let ended = tokio::time::timeout(PATIENCE, command(words, variables).output()).await;
    ended.expect("it ends in time").expect("it starts")
}

pub fn file(dir: &Path, name: &str, bytes: &[u8]) -> String {
    let path = dir.join(name);
    let mut file =
        std::fs::OpenOptions::new().write(true).create_new(true).open(&path).expect("a file");
    file.write_all(bytes).expect("room for it");
    path.to_str().expect("UTF-8").to_owned()
}

#[tokio::test]
async fn ids_may_begin_with_a_dash() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    let variables = [("JETON_ENDPOINTS", at.as_str()), ("JETON_OUTPUT", "json")];
    jeton("tenant create default", &at).await;
    for id in ["-4f8aQ0wXyZk3LmN", "-ohV3kd9"] {
        for words in [
            vec!["session", "create", "--subject", id, id],
            vec!["session", "get", id],
            vec!["token", "create", "--subject", id, "--client", "web", "--session", id],
            vec!["token", "list", "--session", id],
            vec!["revoke", "--session", id, "--dry-run"],
            vec!["session", "end", id],
        ] {
            let done = run(&words, &variables).await;
            assert_eq!(code(&done), 0, "{words:?}: {}", errors(&done));
        }
    }
}

#[tokio::test]
async fn an_empty_criterion_is_refused_and_nobody_else_is_revoked() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    let variables = [("JETON_ENDPOINTS", at.as_str()), ("JETON_OUTPUT", "json")];
    jeton("tenant create default", &at).await;
    let create = ["token", "create", "--subject", "bob", "--client", "web", "--region", "eu"];
    let bob = parsed(&run(&create, &variables).await);
    for words in [
        ["revoke", "--subject", "", "--client", "web"],
        ["revoke", "--region", "", "--client", "web"],
        ["revoke", "--device", "", "--client", "web"],
    ] {
        let refused = run(&words, &variables).await;
        assert_eq!(code(&refused), 2, "{words:?}: {}", errors(&refused));
        let error: Value = serde_json::from_str(&errors(&refused)).expect("one JSON object");
        assert_eq!(error["error"]["reason"], "INVALID_REQUEST", "{error}");
        assert_eq!(error["error"]["fields"], json!([words[1].trim_start_matches('-')]));
    }
    for words in ["--attribute region=us --attribute region=eu", "--created-before 20261229"] {
        let refused = jeton(&format!("revoke {words}"), &at).await;
        assert_eq!(code(&refused), 2, "{words}: {}", errors(&refused));
    }
    let valid = run(&["token", "validate", bob["token"].as_str().unwrap()], &variables).await;
    assert_eq!(code(&valid), 0, "{}", errors(&valid));
}

#[tokio::test]
async fn tokens_are_taken_as_they_were_copied() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    let variables = [("JETON_ENDPOINTS", at.as_str()), ("JETON_OUTPUT", "json")];
    jeton("tenant create default", &at).await;
    let created =
        run(&["token", "create", "--subject", "bob", "--client", "web"], &variables).await;
    let created = parsed(&created);
    let token = created["token"].as_str().unwrap();
    for pasted in [format!("\"{token}\""), format!("Bearer {token}"), format!("{token}\r\n")] {
        let valid = run(&["token", "validate", &pasted], &variables).await;
        assert_eq!(code(&valid), 0, "{}", errors(&valid));
    }
}

#[tokio::test]
async fn variables_with_quotes_or_a_wrong_name_are_named() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    let variables = [("JETON_ENDPOINTS", at.as_str())];
    jeton("tenant create default", &at).await;
    let unset = [variables[0], ("JETON_TENANT", "\"default\"")];
    let refused = run(&["token", "count", "--subject", "bob"], &unset).await;
    assert_eq!(code(&refused), 2);
    assert!(errors(&refused).contains("JETON_TENANT is between quotes"), "{}", errors(&refused));
    let counted = run(&["token", "count", "--subject", "bob", "--tenant", "default"], &unset).await;
    assert_eq!(code(&counted), 0, "a flag replaces it: {}", errors(&counted));
    let misspelled = [variables[0], ("JETON_TENNANT", "acme")];
    let output = run(&["token", "count", "--subject", "bob"], &misspelled).await;
    assert!(errors(&output).contains("did you mean JETON_TENANT?"), "{}", errors(&output));
}

#[tokio::test]
async fn a_time_is_spelled_as_one_likes_in_every_flag() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    jeton("tenant create default", &at).await;
    for (command, exit) in [
        ("revoke --client web --jti a --expires-at", 0),
        ("revoke --subject bob --dry-run --created-before", 0),
        ("check --subject bob --issued-at", 0),
        // The proof has expired, so this can't be its first presentation.
        ("record seen-once dpop --issuer web --id a --expires-at", 1),
    ] {
        for time in ["1700000000", "1700000000000", "2023-11-14T22:13:20Z"] {
            let done = jeton(&format!("{command} {time}"), &at).await;
            assert_eq!(code(&done), exit, "{command} {time}: {}", errors(&done));
        }
    }
}

#[tokio::test]
async fn keys_and_codes_come_on_standard_input_and_values_stay_in_their_cells() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    jeton("tenant create default", &at).await;
    let put = "record put code SplxlOBeZQ --value v --lifetime 1m";
    assert_eq!(code(&jeton(put, &at).await), 0);
    let got = jeton_with("record get code - -o json", &at, "SplxlOBeZQ\n").await;
    assert_eq!(parsed(&got)["value"], "v", "{}", errors(&got));
    let nothing = jeton("record get code -", &at).await;
    assert_eq!(code(&nothing), 2, "{}", errors(&nothing));
    let create = "token create --subject alice --client web --code - -o json";
    let made = jeton_with(create, &at, "SplxlOBeZQ\r\n").await;
    assert_eq!(parsed(&made)["result"], "CREATED", "{}", errors(&made));

    let agent = "agent=x\u{1b}[31mRED\nstate                DEAD\u{202e}";
    let create = ["token", "create", "--subject", "bob", "--client", "web", "--attribute", agent];
    let variables = [("JETON_ENDPOINTS", at.as_str())];
    let made = run(&[&create[..], &["-o", "json"]].concat(), &variables).await;
    let family = parsed(&made)["family"].as_str().unwrap().to_owned();
    let shown = run(&["family", "get", &family], &variables).await;
    let text = String::from_utf8(shown.stdout).unwrap();
    assert!(!text.contains(['\u{1b}', '\u{202e}']), "{text}");
    assert_eq!(text.lines().filter(|line| line.starts_with("state")).count(), 1, "{text}");
    let json = run(&["family", "get", &family, "-o", "json"], &variables).await;
    assert!(!String::from_utf8_lossy(&json.stdout).contains('\u{202e}'));
    assert_eq!(parsed(&json)["attributes"]["agent"], agent.trim_start_matches("agent="));
}

#[tokio::test]
async fn a_backup_goes_through_a_pipe_and_its_passphrase_is_what_was_typed() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    jeton("tenant create acme", &at).await;
    let clear = jeton("backup create --to -", &at).await;
    assert_eq!(code(&clear), 0, "{}", errors(&clear));
    assert!(errors(&clear).contains("CREATED"), "the report: {}", errors(&clear));
    let dir = tempfile::tempdir().unwrap();
    let path = file(dir.path(), "clear", &clear.stdout);
    assert_eq!(code(&jeton(&format!("backup verify {path}"), "").await), 0);
    let mut verify = command(&["backup", "verify", "-", "-o", "json"], &[]);
    let mut verify = verify.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    verify.stdin.take().unwrap().write_all(&clear.stdout).await.unwrap();
    let verified = parsed(&verify.wait_with_output().await.unwrap());
    assert_eq!((&verified["result"], &verified["tenants"]), (&json!("WHOLE"), &json!(["acme"])));

    let typed = file(dir.path(), "typed", "correct hörse\n".as_bytes());
    let marked = file(dir.path(), "marked", "\u{feff}correct hörse\r\n".as_bytes());
    let wide: Vec<u8> =
        "\u{feff}correct hörse\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let wide = file(dir.path(), "wide", &wide);
    let sealed = jeton(&format!("backup create --to - --passphrase-file {marked}"), &at).await;
    let sealed = file(dir.path(), "sealed", &sealed.stdout);
    for under in [&typed, &marked, &wide] {
        let opened = jeton(&format!("backup verify {sealed} --passphrase-file {under}"), "").await;
        assert_eq!(code(&opened), 0, "{under}: {}", errors(&opened));
    }
    // Older releases treated a byte order mark as part of the passphrase.
    let old = dir.path().join("old");
    let with_mark = Passphrase::new("\u{feff}correct hörse".as_bytes().to_vec());
    let mut incoming = Incoming::create(&old, with_mark).unwrap();
    incoming.write(&clear.stdout).unwrap();
    incoming.finish(&OperatorKeys::default()).unwrap();
    let verify = format!("backup verify {} --passphrase-file", old.display());
    assert_eq!(code(&jeton(&format!("{verify} {marked}"), "").await), 0);
    let wrong = jeton(&format!("{verify} {typed}"), "").await;
    assert_eq!(code(&wrong), 1, "{}", errors(&wrong));
}

#[tokio::test]
async fn a_closed_pipe_ends_quietly() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    jeton("tenant create default", &at).await;
    let variables = [("JETON_ENDPOINTS", at.as_str())];
    let mut watch = command(&["watch", "--snapshot"], &variables)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    // Retry, because the watch may not have started yet.
    let line = loop {
        jeton("revoke --subject alice", &at).await;
        let line = tokio::time::timeout(Duration::from_millis(500), lines.next_line()).await;
        if let Ok(line) = line {
            break line.unwrap().expect("a line");
        }
    };
    assert!(line.contains("CUTOFF"), "{line}");
    drop(lines);
    // The command exits even though no further revocation arrives.
    let ended = tokio::time::timeout(PATIENCE, watch.wait()).await.expect("it ends in time");
    assert_eq!(ended.unwrap().code(), Some(0));
    let mut complaints = String::new();
    watch.stderr.take().unwrap().read_to_string(&mut complaints).await.unwrap();
    assert_eq!(complaints, "");

    for words in [&["completions", "bash"][..], &["config", "default"], &["--help"]] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let ended = command(words, &[]).stdout(writer).output().await.unwrap();
        assert_eq!((code(&ended), errors(&ended)), (0, String::new()), "{words:?}");
    }
}

#[tokio::test]
async fn a_tenant_that_does_not_exist_is_named() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    for (words, tenant) in [("revoke --subject alice", "default"), ("tenant get acme", "acme")] {
        let refused = errors(&jeton(words, &at).await);
        assert!(refused.contains(&format!("there is no tenant {tenant:?}")), "{refused}");
    }
    let mut watch = command(&["watch"], &[("JETON_ENDPOINTS", at.as_str())])
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watch.stderr.take().unwrap()).lines();
    let line = tokio::time::timeout(PATIENCE, lines.next_line()).await.expect("it says why");
    let line = line.unwrap().expect("a line");
    assert!(line.contains("there is no such tenant"), "{line}");
}

#[tokio::test]
async fn a_mistake_is_one_json_object_where_json_is_wanted() {
    for words in [
        &["-o", "json", "nonsense"][..],
        &["revoke", "-ojson"],
        &["token", "validate", "short", "--output=json"],
        &["session", "get", "--bogus-flag", "-o", "json"],
    ] {
        let refused = run(words, &[]).await;
        assert_eq!((code(&refused), refused.stdout.len()), (2, 0), "{words:?}");
        let error: Value = serde_json::from_str(&errors(&refused)).expect("one JSON object");
        assert_eq!(error["error"]["reason"], "USAGE", "{error}");
        assert!(!error["error"]["message"].as_str().unwrap().contains("Usage:"), "{error}");
    }
}
