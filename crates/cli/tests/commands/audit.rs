//! Tests `jeton audit`, including on the log of a node that no longer runs.

#![allow(clippy::disallowed_methods)] // this test writes a file itself

use std::path::Path;
use std::time::Duration;

use jeton_nodes::cluster::{Cluster, ClusterSpec};
use serde_json::Value;

use super::{TEST_TIMEOUT, exit_code, jeton, json, stderr_text};

/// A defect that `jeton audit verify` reports in an audit log: its name, and the numbers of the
/// first and last affected lines.
type AuditLogFault = (String, Option<u64>, Option<u64>);

fn faults(report: &Value) -> Vec<AuditLogFault> {
    let parse_fault = |entry: &Value| {
        let name = entry["fault"].as_str().expect("a name").to_owned();
        (name, entry["first"].as_u64(), entry["last"].as_u64())
    };
    report["faults"].as_array().expect("a list").iter().map(parse_fault).collect()
}

/// Applies `change` to a copy of the log, and returns the faults that `audit verify` reports.
async fn verify_tampered(
    lines: &[&str],
    endpoints: &str,
    dir: &Path,
    change: impl Fn(&mut Vec<String>),
) -> Vec<AuditLogFault> {
    let mut lines: Vec<String> = lines.iter().map(|line| (*line).to_owned()).collect();
    change(&mut lines);
    let file = dir.join("changed.jsonl");
    std::fs::write(&file, lines.join("\n") + "\n").expect("the file is writable");

    let (report, exit) = json(&format!("audit verify {}", file.display()), endpoints).await;
    assert_eq!(exit, i32::from(report["result"] != "INTACT"), "{report}");
    faults(&report)
}

/// A node reports the last line of its audit log to the cluster only once a second. `jeton audit
/// verify` must also succeed right after startup, before the first such report.
#[tokio::test]
async fn new_audit_log_verifies_as_intact() {
    let spec = ClusterSpec { audited: true, ..ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), 1) };
    let mut cluster = Cluster::start(spec).expect("a node starts");
    cluster.wait_ready(TEST_TIMEOUT).await.expect("the node becomes ready");

    let (report, exit) = json("audit verify", &cluster.endpoints()[0]).await;
    assert_eq!((&report["result"], exit), (&"INTACT".into(), 0), "{report}");
    assert_ne!(report["lines"], 0, "{report}");
}

#[tokio::test]
async fn tampering_with_an_audit_log_is_detected_even_after_its_node_was_killed() {
    let spec = ClusterSpec { audited: true, ..ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), 3) };
    let mut cluster = Cluster::start(spec).expect("nodes start");
    cluster.wait_ready(TEST_TIMEOUT).await.expect("nodes get ready");
    let endpoints = cluster.endpoints();
    for name in ["one", "two", "three", "four"] {
        json(&format!("tenant create {name}"), &endpoints[1]).await;
    }

    // The second node has recorded these calls in its audit log. Search and verify that log while
    // connecting only to the endpoints of the other two nodes.
    let other_endpoints = [endpoints[0].clone(), endpoints[2].clone()].join(",");
    let search_output =
        jeton("audit search --action CreateTenant --tenant two", &other_endpoints).await;
    let text = String::from_utf8(search_output.stdout.clone()).expect("UTF-8");
    assert_eq!(
        (text.lines().count(), exit_code(&search_output)),
        (1, 0),
        "{text}{}",
        stderr_text(&search_output)
    );
    assert!(text.contains("success") && text.contains("127.0.0.1"), "{text}");
    let (report, _) = json("audit verify", &other_endpoints).await;
    assert_eq!(report["result"], "INTACT", "unmodified logs must be intact: {report}");

    // Wait until the node has reported the last line of its audit log to the cluster, which takes
    // about a second.
    let file = cluster.audit_log(1);
    let all_reported = async {
        loop {
            let lines = std::fs::read_to_string(&file).expect("a log").lines().count();
            let (report, _) =
                json(&format!("audit verify {}", file.display()), &other_endpoints).await;
            if report["logs"][0]["known_lines"] == lines {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, all_reported).await.expect("the cluster knows of all lines");

    // Copy the log and kill its node.
    let log = std::fs::read_to_string(cluster.audit_log(1)).expect("a log");
    cluster.kill(1).await.expect("killed");
    let lines: Vec<&str> = log.lines().collect();
    let last_line = lines.len() as u64;
    assert!(last_line >= 5, "{log}");

    // Tamper with the copied audit log in several ways. `audit verify` must name the right fault
    // each time.
    let dir = cluster.dir().to_owned();
    let single_fault = |name: &str, line: u64| vec![(name.to_owned(), Some(line), Some(line))];
    assert_eq!(verify_tampered(&lines, &other_endpoints, &dir, |_| ()).await, []);

    let change_line = |lines: &mut Vec<String>| lines[2] = lines[2].replace("Create", "Get");
    assert_eq!(
        verify_tampered(&lines, &other_endpoints, &dir, change_line).await,
        single_fault("CHANGED", 3)
    );

    let remove_line = |lines: &mut Vec<String>| drop(lines.remove(2));
    assert_eq!(
        verify_tampered(&lines, &other_endpoints, &dir, remove_line).await,
        single_fault("MISSING", 3)
    );

    let insert_line = |lines: &mut Vec<String>| lines.insert(2, lines[2].replace("Create", "Get"));
    let insertion_result = verify_tampered(&lines, &other_endpoints, &dir, insert_line).await;
    assert_eq!(insertion_result, [("INSERTED".to_owned(), None, None)]);

    let drop_last_line = |lines: &mut Vec<String>| drop(lines.pop());
    assert_eq!(
        verify_tampered(&lines, &other_endpoints, &dir, drop_last_line).await,
        single_fault("CUT_OFF", last_line)
    );

    // Put the killed node's audit log into another node's directory, as if that node had replaced
    // the killed node and inherited its files.
    let inherited_log = cluster.audit_log(0).with_extension("jsonl.000001");
    std::fs::write(inherited_log, &log).expect("written");
    assert_eq!(faults(&json("audit verify", &other_endpoints).await.0), []);
}
