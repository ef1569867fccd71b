//! Tests automatic cluster formation and the `jeton cluster` commands.

use std::io::Write as _;

use jeton_nodes::cluster::{Cluster, ClusterSpec};
use jeton_nodes::node::NodePlace;

use super::{TEST_TIMEOUT, cluster, exit_code, jeton, json};

/// Starts three nodes that keep their leader on a busy machine.
async fn steady_cluster(flags: &[&str]) -> Cluster {
    let timers = ["--election-min-ms", "1200", "--election-max-ms", "1500"];
    let mut spec = ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), 3);
    spec.flags = timers.iter().chain(flags).map(Into::into).collect();
    let mut cluster = Cluster::start(spec).expect("nodes start");
    cluster.wait_ready(TEST_TIMEOUT).await.expect("nodes get ready");
    cluster
}

#[tokio::test]
async fn three_nodes_bootstrap_and_transfer_leadership() {
    let cluster = steady_cluster(&[]).await;
    let endpoints = cluster.endpoints().join(",");

    let (status, exit) = json("cluster status", &endpoints).await;
    assert_eq!(exit, 0);
    let members = status["members"].as_array().unwrap();
    assert_eq!(members.len(), 3);
    assert!(members.iter().all(|member| member["role"] != "learner"), "{status}");

    // Send the request to transfer leadership to a follower rather than to the leader.
    let leader_index = cluster.leader(TEST_TIMEOUT).await.unwrap();
    let leader_id = cluster.status(leader_index).await.unwrap().node_id;
    let new_leader_id =
        members.iter().filter_map(|member| member["node_id"].as_u64()).find(|id| *id != leader_id);
    let args = format!("cluster transfer-leader {} --timeout 30s", new_leader_id.unwrap());
    let follower = &cluster.endpoints()[(leader_index + 1) % 3];
    let (transfer, exit) = json(&args, follower).await;
    assert_eq!((transfer["leader_id"].as_u64(), exit), (new_leader_id, 0), "{args}");

    // The old leader knows its successor by now, but the third node may not.
    let table = jeton("cluster status", &cluster.endpoints()[leader_index]).await;
    let text = String::from_utf8(table.stdout.clone()).unwrap();
    assert_eq!(exit_code(&table), 0);
    assert!(text.starts_with("NODE") && text.contains("leader"), "{text}");
}

#[tokio::test]
async fn restarted_node_keeps_its_data() {
    let mut cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme", &endpoints).await;

    cluster.stop(0, TEST_TIMEOUT).await.expect("the node exits with code 0 on SIGTERM");
    cluster.restart(0).unwrap();
    cluster.wait_ready(TEST_TIMEOUT).await.unwrap();

    let (tenant, exit) = json("tenant get acme", &endpoints).await;
    assert_eq!((tenant["tenant"].as_str(), exit), (Some("acme"), 0));
}

#[tokio::test]
async fn server_rejects_directory_or_port_in_use() {
    let cluster = cluster(1).await;
    let dir = tempfile::tempdir().unwrap();
    let used_dir = NodePlace::new(cluster.data_dir(0)).unwrap();
    let client = cluster.endpoints()[0].parse().unwrap();
    let used_port = NodePlace { client, ..NodePlace::new(dir.path()).unwrap() };

    for place in [used_dir, used_port] {
        let output =
            crate::user_input::command(&[], &[]).args(place.args(&[])).output().await.unwrap();
        assert_eq!(exit_code(&output), 75, "{}", super::stderr_text(&output));
        assert!(super::stderr_text(&output).contains("in use"), "{}", super::stderr_text(&output));
    }
}

#[tokio::test]
async fn cluster_check_and_cluster_status_report_nodes_that_are_down() {
    let mut cluster = steady_cluster(&[]).await;
    let endpoints = cluster.endpoints();
    let all_endpoints = endpoints.join(",");
    let (healthy, exit) = wait_for_result(&all_endpoints, "OK").await;
    assert_eq!((exit, healthy["problems"].as_array().unwrap().len()), (0, 0), "{healthy}");

    // If one follower is down, `jeton cluster check` reports a warning.
    let release = release_version().await;
    let leader = cluster.leader(TEST_TIMEOUT).await.unwrap();
    let victim = (leader + 1) % 3;
    let follower = (leader + 2) % 3;
    let id = cluster.status(victim).await.unwrap().node_id;
    let (before_kill, _) = json("cluster status", &endpoints[victim]).await;
    cluster.kill(victim).await.unwrap();

    // The leader informs its followers that the killed member is unreachable. So checking only one
    // follower gives the same result as checking all nodes.
    for target in [&all_endpoints, &endpoints[follower]] {
        // Poll until the leader has noticed the killed member (`member_silent`). Before that, the
        // check only reports that a node did not respond.
        let (warned, exit) = wait_for_report(target, |report| {
            let problem = &report["problems"][0];
            (problem["kind"].as_str(), problem["node_id"].as_u64())
                == (Some("member_silent"), Some(id))
        })
        .await;
        assert_eq!((exit, warned["result"].as_str()), (1, Some("WARNING")), "{warned}");
        assert!(warned["summary"].as_str().unwrap().contains("jeton cluster remove"), "{warned}");
    }

    for target in [leader, follower] {
        let (status, exit) = json("cluster status", &endpoints[target]).await;
        let members = status["members"].as_array().unwrap();
        let killed_member = members.iter().find(|member| member["node_id"] == id).unwrap();
        assert_eq!((killed_member["reachable"].as_bool(), exit), (Some(false), 0), "{status}");
        assert!(killed_member["silent_ms"].as_u64() >= Some(3_000), "{status}");
        // A leader that was elected after the kill doesn't know the killed member's lag.
        if status["term"] == before_kill["term"] {
            assert!(killed_member["lag_entries"].is_u64(), "{status}");
        }
        let mut running = members.iter().filter(|member| member["node_id"] != id);
        assert!(running.all(|member| member["lag_entries"].is_u64()), "{status}");
        let mut reachable = members.iter().filter(|member| member["reachable"] == true);
        assert!(
            reachable.all(|member| member["up_ms"].is_u64() && member["version"] == release),
            "{status}"
        );
        let table = jeton("cluster status", &endpoints[target]).await;
        let text = String::from_utf8(table.stdout).unwrap();
        assert!(text.contains("unreachable for"), "{text}");
    }

    // Losing a second node breaks the quorum, which is critical.
    cluster.kill(leader).await.unwrap();
    let (down, exit) =
        wait_for_report(&all_endpoints, |report| report["problems"][0]["kind"] == "no_majority")
            .await;
    assert_eq!((exit, down["result"].as_str()), (2, Some("CRITICAL")), "{down}");
    let summary = down["summary"].as_str().unwrap();
    assert!(!summary.contains("jeton cluster remove"), "a removal needs a quorum: {summary}");
    let (isolated, exit) = json("cluster status", &endpoints[follower]).await;
    assert_eq!((isolated["ready"].as_bool(), exit), (Some(false), 0), "status needs no quorum");

    cluster.kill(follower).await.unwrap();
    let all_down = jeton("cluster check --timeout 1s", &all_endpoints).await;
    let line = String::from_utf8(all_down.stdout.clone()).unwrap();
    assert_eq!((exit_code(&all_down), line.lines().count()), (2, 1), "{line}");
    assert!(line.starts_with("CRITICAL: ") && line.contains("does not answer"), "{line}");

    // With a misspelt flag, `cluster check` must exit with the monitoring status UNKNOWN (3), not
    // CRITICAL (2).
    assert_eq!(
        exit_code(&jeton("cluster check --tiemout 1s", &all_endpoints).await),
        3,
        "nothing was checked"
    );
}

#[tokio::test]
async fn node_can_be_stopped_only_while_the_others_are_a_healthy_majority() {
    // No node can be stopped during an election, so long timers rule out elections by chance.
    let mut spec = ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), 3);
    spec.flags = vec!["--timing".into(), "regions".into()];
    let mut cluster = Cluster::start(spec).unwrap();
    cluster.wait_ready(TEST_TIMEOUT).await.unwrap();
    let leader = cluster.leader(TEST_TIMEOUT).await.unwrap();
    let victim = (leader + 1) % 3;
    let leader_id = cluster.status(leader).await.unwrap().node_id;
    let victim_id = cluster.status(victim).await.unwrap().node_id;
    let endpoint = &cluster.endpoints()[leader];
    let can_stop =
        async |node: u64| json(&format!("cluster check --can-stop {node}"), endpoint).await;

    let (healthy, _) = wait_for_result(endpoint, "OK").await;
    assert_eq!(healthy["failure_tolerance"], 1, "{healthy}");
    assert_eq!(can_stop(leader_id).await.1, 0);
    assert_eq!(can_stop(99).await.1, 3);

    // The refusal must not wait until the leader reports the killed node.
    cluster.kill(victim).await.unwrap();
    let (refusal, exit) = can_stop(leader_id).await;
    assert_eq!(exit, 2, "{refusal}");
    assert!(refusal["summary"].as_str().unwrap().contains(&format!("; node {victim_id}: ")));
    assert_eq!(can_stop(victim_id).await.1, 0, "the cluster already serves without it");

    // Removing the failed node leaves two voters, which can't lose a node either.
    let (removal, exit) = json(&format!("cluster remove {victim_id}"), endpoint).await;
    assert_eq!(exit, 0, "{removal}");
    let (warning, exit) =
        wait_for_report(endpoint, |report| report["problems"][0]["kind"] == "few_voters").await;
    assert_eq!((exit, warning["failure_tolerance"].as_u64()), (1, Some(0)), "{warning}");
    assert_eq!(can_stop(leader_id).await.1, 2);
}

#[tokio::test]
async fn node_must_not_be_restarted_with_a_peer_tls_mode_that_the_members_cannot_use() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().display();
    let authority = jeton(&format!("pki authority {folder}/ca"), "").await;
    assert_eq!(exit_code(&authority), 0, "{authority:?}");
    let issue = format!("pki node one.example --authority {folder}/ca --to {folder}/node");
    let certificate = jeton(&issue, "").await;
    assert_eq!(exit_code(&certificate), 0, "{certificate:?}");

    let settings = tempfile::NamedTempFile::new().unwrap();
    let mut spec = ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), 3);
    spec.flags = vec!["--config".into(), settings.path().into(), "--timing=regions".into()];
    let mut cluster = Cluster::start(spec).unwrap();
    cluster.wait_ready(TEST_TIMEOUT).await.unwrap();
    let endpoints = cluster.endpoints().join(",");
    wait_for_result(&endpoints, "OK").await;

    let next_settings = format!(
        "peer_tls = 'require'\n\
         peer_tls_certificate = '{folder}/node/cert.pem'\n\
         peer_tls_key = '{folder}/node/key.pem'\n\
         peer_tls_authorities = '{folder}/node/ca.pem'\n"
    );
    settings.as_file().write_all(next_settings.as_bytes()).unwrap();
    let (refusal, exit) = json("cluster check --can-stop 1", &endpoints).await;
    assert_eq!(exit, 1, "{refusal}");
    assert!(refusal["summary"].as_str().unwrap().contains("would cut off node"), "{refusal}");
}

#[tokio::test]
async fn other_nodes_report_a_member_with_different_access_control() {
    let settings = tempfile::NamedTempFile::new().unwrap();
    let mut spec = ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), 3);
    spec.flags = vec!["--config".into(), settings.path().into()];
    let mut cluster = Cluster::start(spec).unwrap();
    cluster.wait_ready(TEST_TIMEOUT).await.unwrap();
    let id = cluster.status(2).await.unwrap().node_id;

    cluster.kill(2).await.unwrap();
    settings.as_file().write_all(b"access_control = true").unwrap();
    cluster.restart(2).unwrap();

    for endpoint in &cluster.endpoints()[..2] {
        let (report, exit) =
            wait_for_report(endpoint, |report| report["problems"][0]["kind"] == "settings_differ")
                .await;
        let summary = report["summary"].as_str().unwrap();
        assert_eq!(exit, 1, "{summary}");
        assert!(summary.contains("access_control: false on nodes"), "{summary}");
        assert!(summary.contains(&format!("true on node {id}")), "{summary}");
    }
}

/// Returns the version that `jeton --version` prints.
async fn release_version() -> String {
    let stdout = String::from_utf8(jeton("--version", "").await.stdout).expect("UTF-8");
    stdout.strip_prefix("jeton ").expect("the output begins with jeton").trim_end().to_owned()
}

/// Polls `cluster check` until it returns `result`.
async fn wait_for_result(endpoints: &str, result: &str) -> (serde_json::Value, i32) {
    wait_for_report(endpoints, |report| report["result"] == result).await
}

/// Polls `cluster check` until its report satisfies `condition`.
async fn wait_for_report(
    endpoints: &str,
    condition: impl Fn(&serde_json::Value) -> bool,
) -> (serde_json::Value, i32) {
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    loop {
        let (report, exit) = json("cluster check", endpoints).await;
        if condition(&report) {
            return (report, exit);
        }
        assert!(tokio::time::Instant::now() < deadline, "{report}");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

/// Strings that must not appear in a diagnostics bundle: part of an encryption key, part of a
/// client secret's hash, and a user name.
const CANARIES: [&str; 3] = ["cGxhbnRlZCBrZXkgb2YgdGhpcnR5", "5ec4e75ec4e7", "alice-planted"];

#[tokio::test]
async fn diagnostics_bundle_has_the_nodes_reports_but_no_secrets_or_user_names() {
    let [key, hash, user] = CANARIES;
    let hash = format!("{hash:e<64}");
    let client =
        format!(r#"[{{ id = "web", tenant = "acme", secret_sha256 = "{hash}", revoke = "own" }}]"#);
    let keys = format!("command:echo {key}LXR3byBieXRlcw==");
    let flags = ["--encryption-keys", &keys, "--gateway-clients", &client];
    let mut cluster = steady_cluster(&flags).await;
    let endpoints = cluster.endpoints();

    json("tenant create acme", &endpoints[0]).await;
    let args = format!("token create --tenant acme --subject {user} --client web");
    let token = json(&args, &endpoints[0]).await.0["token"].as_str().expect("a token").to_owned();
    let revocation = json(&format!("revoke --tenant acme --subject {user}"), &endpoints[0]).await;
    assert_eq!(revocation.1, 0, "{}", revocation.0);

    let leader = cluster.leader(TEST_TIMEOUT).await.expect("a leader");
    let victim = (leader + 1) % 3;
    cluster.kill(victim).await.expect("killed");

    let temp_dir = tempfile::tempdir().expect("a directory");
    let dir = temp_dir.path().join("bundle");
    let args = format!("cluster bundle --to {} --timeout 5s", dir.display());
    // A single endpoint suffices, because the command discovers the other members.
    let (bundle, exit) = json(&args, &endpoints[leader]).await;
    assert_eq!((exit, bundle["nodes"].as_array().map(Vec::len)), (0, Some(2)), "{bundle}");
    assert_eq!(bundle["unreachable"], serde_json::json!([endpoints[victim]]), "{bundle}");

    // Read all files, grouped by name, and check that none contains a secret.
    let build_info_metric =
        format!("jeton_build_info{{version=\"{}\"}} 1", release_version().await);
    let mut files = std::collections::BTreeMap::new();
    for folder in std::fs::read_dir(&dir).expect("a bundle") {
        let path = folder.expect("an entry").path();
        let paths: Vec<_> = if path.is_dir() {
            std::fs::read_dir(&path).expect("a folder").map(|entry| entry.unwrap().path()).collect()
        } else {
            vec![path]
        };
        for file in paths {
            let text = std::fs::read_to_string(&file).expect("text");
            for secret in CANARIES.iter().copied().chain([&*token]) {
                assert!(!text.contains(secret), "{secret} is in {}", file.display());
            }
            let name = file.file_name().expect("a name").to_string_lossy().into_owned();
            files.entry(name).or_insert_with(Vec::new).push(text);
        }
    }

    let count = |name: &str| files.get(name).map_or(0, Vec::len);
    assert_eq!((count("check.json"), count("missing.txt")), (1, 1), "{:?}", files.keys());
    for (name, text) in [
        ("status.json", "\"version\""),
        ("settings.toml", "client_listen = "),
        ("metrics.txt", "jeton_ready 1"),
        ("metrics.txt", &build_info_metric),
        ("machine.txt", "processors"),
        ("log.txt", ""),
    ] {
        assert_eq!(count(name), 2, "{name}");
        assert!(
            files[name].iter().all(|content| content.contains(text)),
            "{name}: {:?}",
            files[name]
        );
    }
    assert!(files["settings.toml"][0].contains("command:…"), "{}", files["settings.toml"][0]);

    let repeat_output = jeton(&args, &endpoints[leader]).await;
    assert_ne!(exit_code(&repeat_output), 0, "an existing bundle must not be overwritten");
}
