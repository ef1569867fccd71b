//! Tests manual cluster formation with `jeton cluster init`.

use std::collections::BTreeSet;

use jeton_nodes::cluster::{Cluster, ClusterSpec};
use tokio::time::Instant;

use super::{TEST_TIMEOUT, exit_code, jeton, json, stderr_text};

/// Starts nodes with automatic bootstrap disabled, and waits until all report `WAITING`.
async fn start_waiting_nodes(nodes: usize) -> Cluster {
    let mut spec = ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), nodes);
    spec.bootstrap_expect = Some(0);
    spec.flags = vec!["--log-filter".into(), "warn".into()];
    let cluster = Cluster::start(spec).expect("nodes start");
    for endpoint in cluster.endpoints() {
        wait_for_state(&endpoint, "WAITING").await;
    }
    cluster
}

async fn wait_for_state(endpoint: &str, state: &str) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let output = jeton("cluster status -o json", endpoint).await;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if text.contains(&format!("\"state\":\"{state}\"")) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{endpoint} is not {state}: {text} {}",
            stderr_text(&output)
        );
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn init_on_one_node_forms_three_node_cluster() {
    let mut cluster = start_waiting_nodes(3).await;
    let endpoints = cluster.endpoints();
    let table = jeton("cluster status", &endpoints[2]).await;
    let text = String::from_utf8(table.stdout.clone()).unwrap();
    assert_eq!(exit_code(&table), 0);
    assert!(text.contains("WAITING") && text.contains("jeton cluster init"), "{text}");

    // Monitoring must not report the waiting nodes as a healthy cluster.
    let (checked, exit) = json("cluster check", &endpoints.join(",")).await;
    assert_eq!((checked["result"].as_str(), exit), (Some("CRITICAL"), 2), "{checked}");
    let (health, exit) = json("health", &endpoints[0]).await;
    assert_eq!((health["serves"].as_bool(), exit), (Some(false), 1), "{health}");
    assert!(health["why_not"].as_str().is_some_and(|reason| !reason.is_empty()), "{health}");

    // A request to a waiting node fails with a message that the node has not started.
    let list_output = jeton("tenant list --timeout 1s", &endpoints[0]).await;
    assert_eq!(exit_code(&list_output), 3, "{}", stderr_text(&list_output));
    assert!(stderr_text(&list_output).contains("not started"), "{}", stderr_text(&list_output));

    let members: Vec<_> = (0..3).map(|node| cluster.peer_address(node)).collect();
    let args = format!("cluster init --timeout 60s --members {}", members.join(","));
    let (created, exit) = json(&args, &endpoints[1]).await;
    assert_eq!((created["result"].as_str(), exit), (Some("CREATED"), 0), "{created}");
    cluster.wait_ready(TEST_TIMEOUT).await.unwrap();

    // Repeating the command at any node reports the existing cluster.
    for endpoint in &endpoints {
        let (again, exit) = json("cluster init", endpoint).await;
        assert_eq!((again["result"].as_str(), exit), (Some("EXISTS"), 0), "{again}");
        assert_eq!(again["cluster"], created["cluster"]);
        let (status, _) = json("cluster status", endpoint).await;
        assert_eq!(
            (status["state"].as_str(), status["ready"].as_bool()),
            (Some("RUNNING"), Some(true))
        );
        assert_eq!(status["members"].as_array().unwrap().len(), 3);
        let (health, exit) = json("health", endpoint).await;
        assert_eq!((health["serves"].as_bool(), exit), (Some(true), 0), "{health}");
    }

    // Start a fourth node, which waits because it is not a member.
    let waiting_index = cluster.grow().unwrap();
    let waiting_endpoint = cluster.endpoints().remove(waiting_index);
    wait_for_state(&waiting_endpoint, "WAITING").await;

    // A cluster already exists, so `cluster check` at the waiting node must recommend `cluster
    // add`, not `cluster init`.
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let (checked, _) = json("cluster check", &waiting_endpoint).await;
        let summary = checked["summary"].as_str().unwrap();
        if summary.contains("jeton cluster add") && !summary.contains("jeton cluster init") {
            break;
        }
        assert!(Instant::now() < deadline, "{summary}");
    }

    // A client prefers the ready node to the waiting node, whichever it tries first.
    for _ in 0..4 {
        let listed =
            jeton("tenant list --timeout 10s", &format!("{waiting_endpoint},{}", endpoints[0]))
                .await;
        assert_eq!(exit_code(&listed), 0, "{}", stderr_text(&listed));
    }

    // `cluster init` accepts only one endpoint, because a retry at another node could form a second
    // cluster.
    let multi_endpoint_output = jeton("cluster init", &endpoints.join(",")).await;
    assert_eq!(exit_code(&multi_endpoint_output), 2, "{}", stderr_text(&multi_endpoint_output));
    assert!(
        stderr_text(&multi_endpoint_output).contains("one endpoint"),
        "{}",
        stderr_text(&multi_endpoint_output)
    );

    // A node that restarts with its original flags rejoins the same cluster.
    cluster.stop(1, TEST_TIMEOUT).await.unwrap();
    cluster.restart(1).unwrap();
    cluster.wait_node_ready(1, Instant::now() + TEST_TIMEOUT).await.unwrap();
    let (status, _) = json("cluster status", &endpoints[1]).await;
    assert_eq!(status["cluster"], created["cluster"]);
}

#[tokio::test]
async fn init_with_unreachable_member_fails_and_can_be_retried() {
    let mut cluster = start_waiting_nodes(1).await;
    let endpoints = cluster.endpoints();
    let peer_address = cluster.peer_address(0);
    let unreachable_address = jeton_nodes::ports::free_address().unwrap();
    let args = format!("cluster init --timeout 5s --members {peer_address},{unreachable_address}");
    let output = jeton(&args, &endpoints[0]).await;
    assert_ne!(exit_code(&output), 0);
    let stderr = stderr_text(&output);
    assert!(stderr.contains(&format!("no answer from {unreachable_address}")), "{stderr}");

    let (created, exit) = json("cluster init --timeout 60s", &endpoints[0]).await;
    assert_eq!((created["result"].as_str(), exit), (Some("CREATED"), 0), "{created}");
    cluster.wait_ready(TEST_TIMEOUT).await.unwrap();

    // Learners add no fault tolerance: these three members still depend on a single voter.
    for _ in 0..2 {
        let learner = cluster.grow().unwrap();
        wait_for_state(&cluster.endpoints()[learner], "WAITING").await;
        let add = format!("cluster add {} --timeout 60s", cluster.peer_address(learner));
        let add_output = jeton(&add, &endpoints[0]).await;
        assert_eq!(exit_code(&add_output), 0, "{}", stderr_text(&add_output));
    }

    let (checked, _) = json("cluster check", &endpoints[0]).await;
    let kinds =
        checked["problems"].as_array().unwrap().iter().map(|problem| problem["kind"].as_str());
    assert!(kinds.into_iter().any(|kind| kind == Some("few_voters")), "{checked}");
}

#[tokio::test]
async fn concurrent_inits_form_at_most_one_cluster() {
    let mut cluster = start_waiting_nodes(3).await;
    let endpoints = cluster.endpoints();
    let members: Vec<_> = (0..3).map(|node| cluster.peer_address(node)).collect();
    let args = format!("cluster init --timeout 5s --members {}", members.join(","));
    let (first, second) = tokio::join!(jeton(&args, &endpoints[0]), jeton(&args, &endpoints[2]));
    let init_succeeded = [&first, &second].map(|output| exit_code(output) == 0);

    let mut cluster_ids = BTreeSet::new();
    for endpoint in &endpoints {
        let (status, exit) = json("cluster status", endpoint).await;
        assert_eq!(exit, 0, "the node must keep running and report its status");
        if status["members"].as_array().is_some_and(|members| !members.is_empty()) {
            cluster_ids.insert(status["cluster"].as_str().unwrap().to_owned());
        }
    }
    assert!(cluster_ids.len() <= 1, "{cluster_ids:?}");

    if init_succeeded.contains(&true) {
        cluster.wait_ready(TEST_TIMEOUT).await.unwrap();
    } else {
        for output in [&first, &second] {
            assert!(
                stderr_text(output).contains("empty"),
                "the error must explain how to recover: {}",
                stderr_text(output)
            );
        }
    }
}

#[tokio::test]
async fn waiting_node_exits_on_sigterm() {
    let mut cluster = start_waiting_nodes(1).await;
    cluster.stop(0, TEST_TIMEOUT).await.expect("the node exits with code 0 on SIGTERM");
}
