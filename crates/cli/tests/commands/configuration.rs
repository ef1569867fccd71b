//! Tests `jeton config check` and `jeton config explain`, and how a node handles valid and invalid
//! settings.

use std::process::Stdio;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::signals::wait_for_line;
use super::user_input::{command, file};
use super::{exit_code, jeton, parse_json_output, stderr_text};

async fn run_config(args: &[&str], variables: &[(&str, &str)]) -> (Value, i32) {
    let args = [&["config"], args, &["-o", "json"]].concat();
    let output = command(&args, variables).output().await.expect("jeton runs");
    (parse_json_output(&output), exit_code(&output))
}

#[tokio::test]
async fn explain_shows_source_of_each_setting() {
    let dir = tempfile::tempdir().unwrap();
    // The file has a byte order mark and CRLF line endings. JETON_LOG_LEVEL is not a setting.
    let path = file(dir.path(), "jeton.toml", b"\xef\xbb\xbfdrain_ms = 1\r\nheartbeat_ms = 20\r\n");
    let variables = [("JETON_DRAIN_MS", "2"), ("JETON_LOG_LEVEL", "debug")];
    let args = ["explain", &path, "--data-dir", "/srv/jeton"];
    let (explained, exit) = run_config(&args, &variables).await;
    assert_eq!((exit, &explained["result"]), (0, &json!("GOOD")), "{explained}");

    let find_setting = |key: &str| {
        let all_settings = explained["settings"].as_array().unwrap();
        let matching_setting = all_settings.iter().find(|setting| setting["key"] == key).unwrap();
        (
            matching_setting["value"].as_str().unwrap().to_owned(),
            matching_setting["from"].as_str().unwrap().to_owned(),
        )
    };
    assert_eq!(
        find_setting("drain_ms"),
        ("2".into(), "the environment variable JETON_DRAIN_MS".into())
    );
    assert_eq!(find_setting("heartbeat_ms"), ("20".into(), format!("the file {path}")));
    assert_eq!(find_setting("data_dir"), ("\"/srv/jeton\"".into(), "the flag --data-dir".into()));
    assert_eq!(find_setting("election_min_ms").1, "default");
    assert!(explained["doubts"][0].as_str().unwrap().contains("JETON_LOG_FILTER"), "{explained}");
}

#[tokio::test]
async fn repeated_flags_combine_lists_of_either_form() {
    let args = [
        "explain",
        "--redis-subjects=a,b",
        "--redis-subjects=['c,d']",
        "--limits=[{ tenant = 'one', per_second = 1 }]",
        "--limits=[{ tenant = 'two', per_second = 2 }]",
    ];
    let (report, exit) = run_config(&args, &[]).await;
    assert_eq!(exit, 0, "{report}");
    let settings = report["settings"].as_array().unwrap();
    let value_of = |key: &str| {
        settings.iter().find(|setting| setting["key"] == key).unwrap()["value"].as_str().unwrap()
    };
    assert_eq!(value_of("redis_subjects"), r#"["a", "b", "c,d"]"#);
    assert_eq!(value_of("limits").matches("per_second").count(), 2);

    let (report, exit) = run_config(&[&args[..], &["--redis-subjects=[e]"]].concat(), &[]).await;
    assert_eq!((exit, &report["problems"][0]["key"]), (78, &json!("redis_subjects")));
}

#[tokio::test]
async fn list_with_a_wrong_separator_gets_a_warning() {
    for (flag, has_warning) in [
        ("--redis-subjects=uid userId", true),
        ("--redis-subjects=prefix=s: uid;userId", true),
        ("--redis-subjects=['uid,userId']", true),
        ("--receiver-hosts=a.test;b.test", true),
        ("--redis-subjects=prefix=s; uid, userId", false),
    ] {
        let (report, exit) = run_config(&["explain", flag], &[]).await;
        let warnings = report["doubts"].to_string();
        assert_eq!((exit, warnings.contains("as one name")), (0, has_warning), "{flag}");
    }
}

#[tokio::test]
async fn error_in_a_set_flag_names_that_flag() {
    for nodes in ["--nodes=1", "--nodes=3"] {
        let args = ["dev", nodes, "--set=redis_subjects=[uid]"];
        let message = stderr_text(&command(&args, &[]).output().await.unwrap());
        assert!(message.contains("`redis_subjects` in the flag --set"), "{message}");
    }
}

#[tokio::test]
async fn offline_commands_read_the_list_of_keys_as_a_node_does() {
    let dir = tempfile::tempdir().unwrap();
    let variables = [("JETON_ENCRYPTION_KEYS", "[\n  'file:/nonexistent/a,b',\n]\n")];
    let args = ["inspect", dir.path().to_str().unwrap()];
    let message = stderr_text(&command(&args, &variables).output().await.unwrap());
    assert!(message.contains(r#"the key "file:/nonexistent/a,b""#), "{message}");
}

#[tokio::test]
async fn config_check_reports_all_errors() {
    let dir = tempfile::tempdir().unwrap();
    let text = b"data_dri = \"/srv\"\ndrain_ms = \"soon\"\nlog_format = \"xml\"\n";
    let path = file(dir.path(), "jeton.toml", text);

    let (checked, exit) = run_config(&["check", "--config", &path], &[]).await;
    assert_eq!((exit, &checked["result"]), (78, &json!("WRONG")));
    let keys: Vec<&Value> =
        checked["problems"].as_array().unwrap().iter().map(|problem| &problem["key"]).collect();
    assert_eq!(keys, ["data_dri", "drain_ms", "log_format"], "{checked}");

    let (bounds, exit) =
        run_config(&["check", "--log-filter", "warning", "--drain-ms", "9999999"], &[]).await;
    assert_eq!((exit, bounds["problems"].as_array().map(Vec::len)), (78, Some(2)), "{bounds}");

    let (_, exit) = run_config(&["check", "/nonexistent/jeton.toml"], &[]).await;
    assert_eq!(exit, 78);
}

#[tokio::test]
async fn syntax_error_is_printed_on_multiple_lines() {
    let dir = tempfile::tempdir().unwrap();
    let path = file(dir.path(), "jeton.toml", b"drain_ms = = 1\n");
    let check_output = command(&["config", "check", &path], &[]).output().await.unwrap();
    let text = String::from_utf8(check_output.stdout).unwrap();
    assert!(text.contains("\n  1 | drain_ms = = 1\n") && !text.contains("\\n"), "{text}");
}

#[tokio::test]
async fn server_rejects_environment_variable_with_quotes_or_a_carriage_return() {
    let dir = tempfile::tempdir().unwrap();
    let volume = dir.path().join("volume");
    for value in [format!("\"{}\"", volume.display()), format!("{}\r", volume.display())] {
        let variables = [("JETON_DATA_DIR", value.as_str())];
        let error_output =
            command(&["server"], &variables).current_dir(dir.path()).output().await.unwrap();
        assert_eq!(exit_code(&error_output), 78, "{}", stderr_text(&error_output));
        assert!(
            stderr_text(&error_output).contains("JETON_DATA_DIR"),
            "{}",
            stderr_text(&error_output)
        );
        assert_eq!(dir.path().read_dir().unwrap().count(), 0, "no directory may be created");
    }
}

#[tokio::test]
async fn jeton_dev_applies_the_settings_given_with_the_set_flag() {
    // A misspelt setting and an invalid value are rejected.
    let error_output =
        command(&["dev", "--set", "redis_subject=userId"], &[]).output().await.unwrap();
    assert!(stderr_text(&error_output).contains("redis_subject"), "{}", stderr_text(&error_output));
    let error_output =
        command(&["dev", "--set", "redis_subjects=prefix=s:"], &[]).output().await.unwrap();
    assert!(
        stderr_text(&error_output).contains("names no field"),
        "{}",
        stderr_text(&error_output)
    );

    let listen_address = jeton_nodes::ports::free_address().unwrap().to_string();
    // A list may be written as in the file, and a second `--set` adds to it.
    let lists = [r#"--set=redis_subjects=["userId"]"#, "--set=redis-subjects=prefix=other: uid"];
    let args = ["dev", "--listen", &listen_address, lists[0], lists[1]];
    let mut dev = command(&args, &[]).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(dev.stderr.take().unwrap()).lines();
    wait_for_line(&mut lines, "One node serves").await;

    // The setting `redis_subjects` links Redis keys to their users, so revoking a user deletes the
    // key of that user's web session.
    let mut redis = BufReader::new(TcpStream::connect(&listen_address).await.unwrap());
    let mut send = async |command: &str| {
        redis.write_all(command.as_bytes()).await.unwrap();
        let mut reply = String::new();
        redis.read_line(&mut reply).await.unwrap();
        reply
    };
    let set_command = "*3\r\n$3\r\nSET\r\n$1\r\ns\r\n$18\r\n{\"userId\":\"alice\"}\r\n";
    assert_eq!(send(set_command).await, "+OK\r\n");

    for (line, expected) in [
        ("subject of-key s --tenant default", "alice"),
        ("subject of-key s --tenant default --db 1", "ABSENT"),
        ("revoke --subject alice", "0 records and 1 Redis key"),
    ] {
        let output = jeton(line, &listen_address).await;
        assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(stdout.contains(expected), "{line}: {stdout}");
    }
    assert_eq!(send("*2\r\n$3\r\nGET\r\n$1\r\ns\r\n").await, "$-1\r\n");

    // An import is refused if its source URL points to Jeton itself instead of Redis.
    let import =
        jeton(&format!("import redis redis://{listen_address} --once"), &listen_address).await;
    assert!(stderr_text(&import).contains("is Jeton, not Redis"), "{}", stderr_text(&import));
}

#[tokio::test]
async fn config_check_warns_of_unusable_files_and_fails_only_in_strict_mode() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let variables = [("JETON_DATA_DIR", data_dir.to_str().unwrap())];
    assert_eq!(run_config(&["check", "--strict"], &variables).await.1, 0);

    let settings = "client_tls = 'require'\n\
                    client_tls_certificate = '/nonexistent/cert.pm'\n\
                    client_tls_key = '/nonexistent/key.pem'\n\
                    encryption_keys = ['file:/nonexistent/disk.key']\n\
                    gateway_clients = [{ id = 'web', tenant = 'acme', revoke = 'own', \
                    keys = '/nonexistent/a' }]\n\
                    audit_log = '/dev/null/audit'\n";
    let path = file(dir.path(), "jeton.toml", settings.as_bytes());
    let (lenient, exit) = run_config(&["check", &path], &variables).await;
    assert_eq!((exit, &lenient["result"]), (0, &json!("GOOD")), "{lenient}");
    let (strict, exit) = run_config(&["check", "--strict", &path], &variables).await;
    assert_eq!((exit, &strict["result"]), (74, &json!("WRONG")), "{strict}");

    for culprit in ["cert.pm", "disk.key", "gateway_clients", "audit log"] {
        assert!(lenient["doubts"].to_string().contains(culprit), "{lenient}");
        assert!(strict["problems"].to_string().contains(culprit), "{strict}");
    }
    assert!(!data_dir.exists());
}

#[tokio::test]
async fn only_a_strict_check_runs_key_commands() {
    let dir = tempfile::tempdir().unwrap();
    let variables = [("JETON_DATA_DIR", dir.path().to_str().unwrap())];
    let keys = "--encryption-keys=command:false";
    assert_eq!(run_config(&["check", keys], &variables).await.0["doubts"], json!([]));
    assert_eq!(run_config(&["check", "--strict", keys], &variables).await.1, 74);
}

#[tokio::test]
async fn strict_check_refuses_addresses_that_a_start_would_refuse() {
    let dir = tempfile::tempdir().unwrap();
    let variables = [("JETON_DATA_DIR", dir.path().to_str().unwrap())];
    for (flags, message) in [
        ("--join=127.0.0.1:7402,127.0.0.1:7412", "--bootstrap-expect is 1"),
        ("--client-listen=0.0.0.0:7402 --client-advertise=127.0.0.1:7402", "the same port"),
    ] {
        let arguments: Vec<&str> =
            ["check", "--strict"].into_iter().chain(flags.split(' ')).collect();
        let (report, exit) = run_config(&arguments, &variables).await;
        assert_ne!(exit, 0, "{report}");
        assert!(report["problems"].to_string().contains(message), "{report}");
    }
}
