//! Tests the log output of nodes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use jeton_nodes::cluster::{Cluster, ClusterSpec};
use jeton_nodes::node::NodePlace;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::user_input::command;
use super::{TEST_TIMEOUT, jeton, jeton_with_stdin, json, parse_json_output};

async fn cluster(nodes: usize) -> Cluster {
    let mut cluster = Cluster::start(ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), nodes))
        .expect("nodes start");
    cluster.wait_ready(TEST_TIMEOUT).await.expect("nodes get ready");
    cluster
}

#[tokio::test]
async fn node_waiting_for_its_cluster_logs_which_members_are_missing() {
    let dir = tempfile::tempdir().unwrap();
    let place = NodePlace::new(dir.path()).unwrap();
    let missing_peer = jeton_nodes::ports::free_address().unwrap().to_string();
    let join = format!("{},{missing_peer}", place.peer);
    let args = place.args(&["--bootstrap-expect", "2", "--join", &join]);

    let mut node = command(&[], &[]).args(args).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(node.stderr.take().unwrap()).lines();
    let wait_for_message = async {
        while let Some(line) = lines.next_line().await.expect("text") {
            if line.contains("it waits for the 2 first members")
                && line.contains(missing_peer.as_str())
            {
                return;
            }
        }
        panic!("the node exited without logging its missing peer");
    };
    tokio::time::timeout(TEST_TIMEOUT, wait_for_message)
        .await
        .expect("the message is logged in time");
}

#[tokio::test]
async fn security_event_is_not_logged_again_after_restart() {
    let mut cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    jeton("tenant create default --rotations-per-s 0", &endpoints).await;

    let create = "token create --subject alice --client web --grace 0s";
    let (first, _) = json(create, &endpoints).await;
    let rotate = "token rotate --client web - -o json";
    let stolen_token = first["token"].as_str().unwrap();
    jeton_with_stdin(rotate, &endpoints, stolen_token).await;
    let reuse_response =
        parse_json_output(&jeton_with_stdin(rotate, &endpoints, stolen_token).await);
    assert_eq!(reuse_response["reason"], "REUSED");

    // On restart, the node applies the token reuse again from its write-ahead log. It must not log
    // the security event a second time.
    cluster.kill(0).await.unwrap();
    cluster.restart(0).unwrap();
    cluster.wait_ready(TEST_TIMEOUT).await.unwrap();
    let (next, _) = json(create, &endpoints).await;

    let count_log_lines = |cluster: &mut Cluster, event: &str| {
        let log = cluster.process(0).log_tail(usize::MAX);
        log.lines().filter(|line| line.contains(event)).count()
    };
    assert_eq!(count_log_lines(&mut cluster, "event=\"reuse\""), 1);
    assert_eq!(count_log_lines(&mut cluster, "event=\"family_revoked\""), 1);
    assert_eq!(event_count(&endpoints, "reuse"), 0, "a restart resets the counter");

    // Events after the restart are logged.
    let token = next["token"].as_str().unwrap();
    jeton_with_stdin(rotate, &endpoints, token).await;
    jeton_with_stdin(rotate, &endpoints, token).await;
    assert_eq!(count_log_lines(&mut cluster, "event=\"reuse\""), 2);
    assert_eq!(event_count(&endpoints, "reuse"), 1);
}

/// Returns the node's `jeton_events_total` counter for `event`.
fn event_count(endpoint: &str, event: &str) -> u64 {
    let node = TcpStream::connect(endpoint.trim_start_matches("http://"));
    let mut node = node.expect("the node accepts connections");
    let request = b"GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
    node.write_all(request).expect("the request is sent");
    let mut page = String::new();
    node.read_to_string(&mut page).expect("the node responds");
    assert!(page.contains("jeton_events_total"), "{page}");

    let counter = format!("jeton_events_total{{event=\"{event}\"}} ");
    let mut values = page.lines().filter_map(|line| line.strip_prefix(&counter));
    values.next().map_or(0, |value| value.parse().expect("a number"))
}

#[tokio::test]
async fn graceful_shutdown_logs_no_errors() {
    let mut cluster = cluster(3).await;
    let pids: Vec<u32> = (0..3).filter_map(|node| cluster.process(node).pid()).collect();
    for pid in pids {
        let pid = rustix::process::Pid::from_raw(pid.cast_signed()).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    }

    for node in 0..3 {
        cluster.process(node).wait_for_exit(Duration::from_secs(60)).await.unwrap();
        let log = cluster.process(node).log_tail(usize::MAX);
        assert!(log.contains("stopped"), "{log}");
        let errors: Vec<_> = log.lines().filter(|line| line.contains("ERROR")).collect();
        assert!(errors.is_empty(), "{errors:#?}");
        let shutdown_log = log.split("stopping: new requests").nth(1).unwrap_or_default();
        assert!(!shutdown_log.contains("openraft"), "{shutdown_log}");
    }
}

#[tokio::test]
async fn node_serves_and_stops_while_nothing_reads_its_log() {
    // Fill a socket, like that of a stalled journal, so that the next write blocks.
    let (mut log, _stalled_reader) = UnixStream::pair().unwrap();
    log.set_nonblocking(true).unwrap();
    while log.write(b"\n").is_ok() {}
    log.set_nonblocking(false).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let place = NodePlace::new(dir.path()).unwrap();
    let client = place.endpoint();
    let mut node =
        command(&[], &[]).args(place.args(&[])).stderr(OwnedFd::from(log)).spawn().unwrap();

    let scenario = async {
        while !jeton("health", &client).await.status.success() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        for call in ["tenant create default", "revoke --subject ann"] {
            assert!(jeton(call, &client).await.status.success(), "{call}");
        }
        let pid = rustix::process::Pid::from_raw(node.id().unwrap().cast_signed()).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        assert!(node.wait().await.unwrap().success());
    };
    tokio::time::timeout(TEST_TIMEOUT, scenario).await.expect("the node is not blocked");
}
