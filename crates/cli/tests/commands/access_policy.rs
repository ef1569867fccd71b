//! Tests `jeton access require`, in a cluster with an operator's own CA.

#![allow(clippy::unwrap_used, reason = "a test that can't go on has failed")]

use std::path::Path;

use jeton_cli_base::output::file;
use jeton_nodes::cluster::{Cluster, ClusterSpec};
use jeton_nodes::pki::OPERATOR_NAME;
use tokio::time::Instant;

use super::{TEST_TIMEOUT, jeton, stderr_text};

#[tokio::test]
async fn node_without_access_control_neither_joins_nor_serves_under_the_policy() {
    let home = tempfile::tempdir().unwrap();
    let settings = home.path().join("jeton.toml");
    set_access_control(&settings, true);
    let mut spec = ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), 1);
    spec.tls = true;
    spec.operator_certificate = true;
    spec.flags = vec!["--config".into(), settings.clone().into()];
    let mut cluster = Cluster::start(spec).unwrap();
    cluster.wait_ready(TEST_TIMEOUT).await.unwrap();
    repeat_until(&cluster, "access require -o json", "\"REQUIRED\"").await;

    set_access_control(&settings, false);
    let node = cluster.grow().unwrap();
    let add = format!("cluster add {}", cluster.peer_address(node));
    repeat_until(&cluster, &add, "has no access control").await;

    restart(&mut cluster, node, &settings, true).await;
    cluster.join_as_learner(node).await.unwrap();

    restart(&mut cluster, node, &settings, false).await;
    let process = cluster.process(node);
    let status = process.wait_for_exit(TEST_TIMEOUT).await.unwrap();
    assert_eq!(status.code(), Some(78), "{}", process.log_tail(10));

    restart(&mut cluster, node, &settings, true).await;
    cluster.wait_ready(TEST_TIMEOUT).await.unwrap();
    repeat_until(&cluster, "access require --off", "NOT REQUIRED").await;
    restart(&mut cluster, node, &settings, false).await;
    cluster.wait_node_ready(node, Instant::now() + TEST_TIMEOUT).await.unwrap();
}

/// Writes the settings for the nodes that start from now on.
fn set_access_control(settings: &Path, is_on: bool) {
    let text = format!("access_control = true\naccess_operators = [\"{OPERATOR_NAME}\"]\n");
    file::replace(settings, if is_on { &text } else { "" }).unwrap();
}

async fn restart(cluster: &mut Cluster, node: usize, settings: &Path, has_access_control: bool) {
    if cluster.process(node).is_running() {
        cluster.kill(node).await.unwrap();
    }
    set_access_control(settings, has_access_control);
    cluster.restart(node).unwrap();
}

/// Repeats an operator's command at the first node, until its output or error contains `expected`.
async fn repeat_until(cluster: &Cluster, args: &str, expected: &str) {
    let pki = cluster.pki().unwrap();
    let operator = pki.operator().unwrap();
    let args = format!(
        "{args} --tls-ca {} --tls-cert {} --tls-key {}",
        pki.authorities().display(),
        operator.certificate.display(),
        operator.key.display()
    );
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let output = jeton(&args, &cluster.endpoints()[0]).await;
        let text = stderr_text(&output) + &String::from_utf8_lossy(&output.stdout);
        if text.contains(expected) {
            return;
        }
        assert!(Instant::now() < deadline, "{args}: {text}");
    }
}
