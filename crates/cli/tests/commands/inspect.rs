//! Tests `jeton inspect` on the data directory of a killed node.

use serde_json::Value;

use super::{
    TEST_TIMEOUT, cluster, exit_code, jeton, jeton_with_stdin, json, parse_json_output, stderr_text,
};

/// Parses each line of standard output as JSON.
fn json_lines(output: &std::process::Output) -> Vec<Value> {
    let text = String::from_utf8(output.stdout.clone()).expect("UTF-8");
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[tokio::test]
async fn inspect_shows_state_and_log_of_killed_node() {
    let mut cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme --grace 1h --rotations-per-s 0", &endpoints).await;
    json("tenant create other", &endpoints).await;
    let create = "token create --tenant acme --subject alice --client web --attribute region=eu";
    let (first, _) = json(create, &endpoints).await;
    let token = first["token"].as_str().unwrap();
    let rotate = "token rotate --tenant acme --client web -o json -";
    let rotation = parse_json_output(&jeton_with_stdin(rotate, &endpoints, token).await);
    json("token create --tenant other --subject bob --client web", &endpoints).await;
    json("record put code c --tenant acme --value hunter2 --lifetime 1h", &endpoints).await;
    json("session create --tenant acme s1 --subject alice", &endpoints).await;

    // The directory of a running node is locked.
    let dir = cluster.data_dir(0).display().to_string();
    let output_while_running = jeton(&format!("inspect {dir}"), "").await;
    assert_eq!(exit_code(&output_while_running), 3);
    assert!(
        stderr_text(&output_while_running).contains("in use by another process"),
        "{}",
        stderr_text(&output_while_running)
    );
    cluster.kill(0).await.unwrap();

    let (summary, exit) = json(&format!("inspect {dir} --replay"), "").await;
    assert_eq!((summary["result"].as_str(), exit), (Some("WHOLE"), 0), "{summary}");
    assert_eq!(summary["tenants"], serde_json::json!(["acme", "other"]));
    assert_eq!(summary["kinds"]["family"]["rows"], 2);
    assert_eq!(summary["state"]["members"][0]["voter"], true);
    assert_eq!(summary["state"]["applied"], summary["log"]["committed"]);
    assert!(summary["state"]["position"].is_string());
    let table = jeton(&format!("inspect {dir}"), "").await;
    assert!(String::from_utf8_lossy(&table.stdout).contains("WHOLE"));

    // Rows can be filtered by tenant, and never include secrets.
    let families = jeton(&format!("inspect {dir} --replay --rows family"), "").await;
    assert_eq!(json_lines(&families).len(), 2);
    let acme_rows = jeton(&format!("inspect {dir} --replay --rows family --tenant acme"), "").await;
    let acme_rows = json_lines(&acme_rows);
    assert_eq!(acme_rows.len(), 1);
    assert_eq!(acme_rows[0]["family"], first["family"]);
    assert_eq!(acme_rows[0]["row"]["subject"], "alice");
    assert_eq!(acme_rows[0]["row"]["head"]["generation"], "1");
    assert_eq!(acme_rows[0]["row"]["head"]["digest"], "(16 bytes)");
    let seal = acme_rows[0]["row"]["head"]["seal"].as_str().unwrap();
    assert!(seal.starts_with('(') && seal.ends_with(" bytes)"), "{seal}");

    let keys = jeton(&format!("inspect {dir} --replay --rows tenant_keys --limit 1"), "").await;
    let keys = json_lines(&keys);
    assert_eq!((keys.len(), &keys[0]["row"]["keys"][0]["material"]), (1, &"(32 bytes)".into()));

    for (kind, tally) in summary["kinds"].as_object().unwrap() {
        let rows = jeton(&format!("inspect {dir} --replay --rows {kind}"), "").await;
        assert_eq!(exit_code(&rows), 0, "{kind}: {}", stderr_text(&rows));
        assert_eq!(tally["rows"], json_lines(&rows).len(), "{kind}");
        let text = String::from_utf8(rows.stdout).unwrap();
        assert!(!text.contains("damaged"), "{text}");
        for secret in ["hunter2", token, rotation["token"].as_str().unwrap()] {
            assert!(!text.contains(secret), "{kind} shows {secret}: {text}");
        }
    }

    // `--log` prints one line per log entry, and can be limited to a range or a count.
    let entries = json_lines(&jeton(&format!("inspect {dir} --log -o json"), "").await);
    let rotations = entries.iter().filter(|entry| entry["commands"]["rotate"] == 1);
    assert_eq!(rotations.count(), 1);
    assert_eq!(entries.last().unwrap()["index"], summary["log"]["last"]);
    let single_entry =
        json_lines(&jeton(&format!("inspect {dir} --log --from 2 --to 2 -o json"), "").await);
    assert_eq!((single_entry.len(), &single_entry[0]["index"]), (1, &2.into()));
    let limited_output = jeton(&format!("inspect {dir} --log --limit 3"), "").await;
    assert_eq!(String::from_utf8(limited_output.stdout).unwrap().lines().count(), 3);

    // Inspecting has not changed the directory: the node restarts with its data.
    cluster.restart(0).unwrap();
    cluster.wait_ready(TEST_TIMEOUT).await.unwrap();
    let validate = "token validate --tenant acme -o json -";
    let newest_token = rotation["token"].as_str().unwrap();
    assert_eq!(
        parse_json_output(&jeton_with_stdin(validate, &endpoints, newest_token).await)["result"],
        "ACTIVE"
    );
}

#[tokio::test]
async fn inspect_reports_an_invalid_data_directory_or_invalid_flags() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path().display();
    for (args, exit, message) in [
        (format!("inspect {dir}"), 2, "not the data directory of a node"),
        (format!("inspect {dir} --rows nonsense"), 2, "family_index"),
        (format!("inspect {dir} --tenant acme"), 2, "--rows"),
        (format!("inspect {dir} --rows family --log"), 2, "--log"),
    ] {
        let output = jeton(&args, "").await;
        assert_eq!(exit_code(&output), exit, "{args}: {}", stderr_text(&output));
        assert!(stderr_text(&output).contains(message), "{args}: {}", stderr_text(&output));
    }

    // `RESTORE` marks a directory whose restore was interrupted.
    std::fs::create_dir(temp_dir.path().join("RESTORE")).unwrap();
    let unfinished_dir_output = jeton(&format!("inspect {dir}"), "").await;
    assert_eq!(exit_code(&unfinished_dir_output), 1);
    assert!(
        stderr_text(&unfinished_dir_output).contains("unfinished restore"),
        "{}",
        stderr_text(&unfinished_dir_output)
    );
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test damages the node's files")]
async fn inspect_finds_whatever_keeps_a_node_from_starting() {
    let mut cluster = cluster(1).await;
    cluster.stop(0, TEST_TIMEOUT).await.unwrap();
    let data_dir = cluster.data_dir(0);
    let dir = data_dir.display();

    let files =
        ["DIVERGED", "OUTDATED", "LIVES", "INIT", "YIELDED", "DOUBLES", "FORMER", "SKIPPED"];
    let folders = ["LIVES.tmp", "logins/KEY"];
    for name in files.into_iter().chain(folders) {
        let file = data_dir.join(name);
        let original = std::fs::read(&file).ok();
        if folders.contains(&name) {
            let _ = std::fs::remove_file(&file);
            std::fs::create_dir_all(&file).unwrap();
        } else {
            std::fs::write(&file, "garbage").unwrap();
        }

        let (summary, exit) = json(&format!("inspect {dir}"), "").await;
        assert!(exit == 1 && summary["problems"].to_string().contains(name), "{summary}");
        let check = jeton(&format!("config check --strict --data-dir {dir}"), "").await;
        let names_file = String::from_utf8_lossy(&check.stdout).contains(name);
        assert!(exit_code(&check) == 74 && names_file, "{check:?}");
        cluster.restart(0).unwrap();
        let start = cluster.process(0).wait_for_exit(TEST_TIMEOUT).await.unwrap();
        assert_eq!(start.code(), Some(74), "{name}");
        assert!(cluster.process(0).log_tail(1).contains(name), "{name}");

        // Only the skipped commands are needed to apply the log.
        let target = tempfile::tempdir().unwrap();
        let recover = format!("recover {dir} --data-dir {}/new", target.path().display());
        let recovery = jeton(&recover, "").await;
        assert_eq!(recovery.status.success(), name != "SKIPPED", "{recovery:?}");
        assert!(stderr_text(&recovery).contains(name), "{recovery:?}");

        std::fs::remove_file(&file).or_else(|_| std::fs::remove_dir(&file)).unwrap();
        if let Some(content) = original {
            std::fs::write(&file, content).unwrap();
        }
    }
    assert_eq!(json(&format!("inspect {dir}"), "").await.1, 0);

    std::fs::remove_dir_all(data_dir.join("logins")).unwrap();
    std::fs::write(data_dir.join("logins"), "garbage").unwrap();
    let (summary, exit) = json(&format!("inspect {dir}"), "").await;
    assert!(exit == 1 && summary["problems"].to_string().contains("logins"), "{summary}");
}
