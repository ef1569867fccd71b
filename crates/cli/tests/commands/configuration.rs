//! `jeton config check` and `explain`, compared with a server's own errors.

use std::process::Stdio;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::signals::says;
use super::typed::{command, file};
use super::{code, errors, jeton, parsed};

async fn config(words: &[&str], variables: &[(&str, &str)]) -> (Value, i32) {
    let words = [&["config"], words, &["-o", "json"]].concat();
    let output = command(&words, variables).output().await.expect("jeton runs");
    (parsed(&output), code(&output))
}

#[tokio::test]
async fn each_setting_is_explained_with_where_it_comes_from() {
    let dir = tempfile::tempdir().unwrap();
    let path = file(dir.path(), "jeton.toml", b"\xef\xbb\xbfdrain_ms = 1\r\nheartbeat_ms = 20\r\n");
    let variables = [("JETON_DRAIN_MS", "2"), ("JETON_LOG_LEVEL", "debug")];
    let words = ["explain", &path, "--data-dir", "/srv/jeton"];
    let (explained, exit) = config(&words, &variables).await;
    assert_eq!((exit, &explained["result"]), (0, &json!("GOOD")), "{explained}");
    let setting = |key: &str| {
        let all = explained["settings"].as_array().unwrap();
        let found = all.iter().find(|setting| setting["key"] == key).unwrap();
        (found["value"].as_str().unwrap().to_owned(), found["from"].as_str().unwrap().to_owned())
    };
    assert_eq!(setting("drain_ms"), ("2".into(), "the environment variable JETON_DRAIN_MS".into()));
    assert_eq!(setting("heartbeat_ms"), ("20".into(), format!("the file {path}")));
    assert_eq!(setting("data_dir"), ("\"/srv/jeton\"".into(), "the flag --data-dir".into()));
    assert_eq!(setting("election_min_ms").1, "default");
    assert!(explained["doubts"][0].as_str().unwrap().contains("JETON_LOG_FILTER"), "{explained}");
}

#[tokio::test]
async fn all_that_is_wrong_is_reported_with_the_code_of_a_server() {
    let dir = tempfile::tempdir().unwrap();
    let text = b"data_dri = \"/srv\"\ndrain_ms = \"soon\"\nlog_format = \"xml\"\n";
    let path = file(dir.path(), "jeton.toml", text);
    let (checked, exit) = config(&["check", "--config", &path], &[]).await;
    assert_eq!((exit, &checked["result"]), (78, &json!("WRONG")));
    let keys: Vec<&Value> =
        checked["problems"].as_array().unwrap().iter().map(|it| &it["key"]).collect();
    assert_eq!(keys, ["data_dri", "drain_ms", "log_format"], "{checked}");
    let (bounds, exit) =
        config(&["check", "--log-filter", "warning", "--drain-ms", "9999999"], &[]).await;
    assert_eq!((exit, bounds["problems"].as_array().map(Vec::len)), (78, Some(2)), "{bounds}");
    let (_, exit) = config(&["check", "/nonexistent/jeton.toml"], &[]).await;
    assert_eq!(exit, 78);
}

#[tokio::test]
async fn a_syntax_error_keeps_its_lines() {
    let dir = tempfile::tempdir().unwrap();
    let path = file(dir.path(), "jeton.toml", b"drain_ms = = 1\n");
    let checked = command(&["config", "check", &path], &[]).output().await.unwrap();
    let text = String::from_utf8(checked.stdout).unwrap();
    assert!(text.contains("\n  1 | drain_ms = = 1\n") && !text.contains("\\n"), "{text}");
}

#[tokio::test]
async fn a_server_says_what_an_env_file_left_in_a_value() {
    let dir = tempfile::tempdir().unwrap();
    let volume = dir.path().join("volume");
    for value in [format!("\"{}\"", volume.display()), format!("{}\r", volume.display())] {
        let variables = [("JETON_DATA_DIR", value.as_str())];
        let refused =
            command(&["server"], &variables).current_dir(dir.path()).output().await.unwrap();
        assert_eq!(code(&refused), 78, "{}", errors(&refused));
        assert!(errors(&refused).contains("JETON_DATA_DIR"), "{}", errors(&refused));
        assert_eq!(dir.path().read_dir().unwrap().count(), 0, "nothing was made");
    }
}

#[tokio::test]
async fn a_node_for_development_takes_settings() {
    let wrong = command(&["dev", "--set", "redis_subject=userId"], &[]).output().await.unwrap();
    assert!(errors(&wrong).contains("redis_subject"), "{}", errors(&wrong));
    let wrong = command(&["dev", "--set", "redis_subjects=prefix=s:"], &[]).output().await.unwrap();
    assert!(errors(&wrong).contains("names no field"), "{}", errors(&wrong));
    let listen = jeton_harness::ports::free_address().unwrap().to_string();
    let words = ["dev", "--listen", &listen, "--set", "redis_subjects=userId"];
    let mut dev = command(&words, &[]).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(dev.stderr.take().unwrap()).lines();
    says(&mut lines, "One node serves").await;
    // Revoking a user deletes their web session.
    let mut redis = BufReader::new(TcpStream::connect(&listen).await.unwrap());
    let mut ask = async |command: &str| {
        redis.write_all(command.as_bytes()).await.unwrap();
        let mut answer = String::new();
        redis.read_line(&mut answer).await.unwrap();
        answer
    };
    let set = "*3\r\n$3\r\nSET\r\n$1\r\ns\r\n$18\r\n{\"userId\":\"alice\"}\r\n";
    assert_eq!(ask(set).await, "+OK\r\n");
    for (line, expected) in [
        ("subject of-key s --tenant default", "alice"),
        ("subject of-key s --tenant default --db 1", "ABSENT"),
        ("revoke --subject alice", "0 records and 1 Redis key"),
    ] {
        let output = jeton(line, &listen).await;
        assert_eq!(code(&output), 0, "{}", errors(&output));
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains(expected), "{line}: {said}");
    }
    assert_eq!(ask("*2\r\n$3\r\nGET\r\n$1\r\ns\r\n").await, "$-1\r\n");
    // The operator's Redis URL may already point to Jeton.
    let import = jeton(&format!("import redis redis://{listen} --once"), &listen).await;
    assert!(errors(&import).contains("is Jeton, not Redis"), "{}", errors(&import));
}
