//! Tests `jeton bench` by running benchmarks with a small workload.

mod scheduled;

use std::path::Path;

use super::stopping::count_nodes_in;
use super::{cluster, exit_code, jeton, json, parse_json_output, stderr_text};

#[tokio::test]
async fn rotate_benchmark_reports_and_verifies_its_results() {
    let args = "bench rotate --in-flight 16 --families 200 --seconds 1 --warmup 0 -o json";
    let output = jeton(args, "").await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));

    let report = parse_json_output(&output);
    assert!(report["ops_per_s"].as_f64().unwrap() > 0.0, "{report}");
    assert!(report["log_syncs"].as_u64().unwrap() > 0, "{report}");
    assert!(report["p50_us"].as_u64() <= report["p999_us"].as_u64(), "{report}");
    assert!(stderr_text(&output).contains("at the generation that was acknowledged"));
    assert_eq!(report["checkpoints"].as_array().map(Vec::len), Some(3), "{report}");
    for memory in ["memory_empty_bytes", "memory_filled_bytes", "memory_end_bytes"] {
        let nodes = report[memory].as_array().unwrap();
        assert!(nodes.iter().all(|node| node.as_u64() > Some(1 << 20)), "{memory}: {report}");
    }
}

#[tokio::test]
async fn benchmark_of_an_existing_cluster_leaves_no_active_logins() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");

    let args = "bench cluster --rate 40,80 --in-flight 4 --families 20 --seconds 1";
    // Run twice, because the second run must cope with the tenant that the first run created.
    for _ in 0..2 {
        let (report, exit) = json(args, &endpoints).await;
        assert_eq!((exit, report["steps"].as_array().map(Vec::len)), (0, Some(2)), "{report}");
        let step = &report["steps"][1];
        assert!(step["log_syncs"].as_u64() > Some(0), "{report}");
        assert!(step["server_cpu_s_per_1k"].as_f64() > Some(0.0), "{report}");
    }

    let (remaining, _) =
        json("token count --tenant jeton-bench --subject user-1", &endpoints).await;
    assert_eq!(remaining["families"], 0, "{remaining}");
}

#[tokio::test]
async fn benchmark_with_several_request_rates_writes_a_latency_plot() {
    let dir = tempfile::tempdir().unwrap();
    let plot = dir.path().join("curve.svg");
    let args = format!(
        "bench mixed --nodes 1 --in-flight 8 --rate 50,100 --families 50 --seconds 1 --warmup 0 \
         --plot {} -o json",
        plot.display()
    );
    let output = jeton(&args, "").await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));

    let report = parse_json_output(&output);
    let steps = report["steps"].as_array().unwrap();
    for (step, rate) in steps.iter().zip([50.0, 100.0]) {
        assert_eq!(step["rate"].as_f64(), Some(rate));
        let throughput = step["ops_per_s"].as_f64().unwrap();
        assert!(
            throughput > 0.0 && throughput <= rate * 1.2,
            "the throughput must not exceed the requested rate: {step}"
        );
    }
    assert_eq!(steps.len(), 2);

    let svg = std::fs::read_to_string(&plot).unwrap();
    let svg = roxmltree::Document::parse(&svg).expect("well-formed XML");
    let points = svg.descendants().filter(|node| node.has_tag_name("circle")).count();
    assert_eq!(points, 6, "two steps, three latencies each");
}

#[tokio::test]
async fn invalid_benchmark_flags_are_rejected_before_any_node_starts() {
    for (args, expected) in [
        ("rotate --families 10", "at least --in-flight"),
        ("lock --locks 10", "--locks must be at least --in-flight"),
        ("read --in-flight 1,2 --rate 100", "give one --in-flight"),
        ("consume --plot /", "is a directory"),
    ] {
        let output = jeton(&format!("bench {args}"), "").await;
        assert_eq!(exit_code(&output), 2, "{args}: {}", stderr_text(&output));
        assert!(stderr_text(&output).contains(expected), "{args}: {}", stderr_text(&output));
        assert!(!stderr_text(&output).contains("nodes start"), "{args}");
    }
}

#[tokio::test]
async fn sizes_benchmark_rejects_invalid_flags_before_any_node_starts() {
    for (args, expected) in [
        ("--families 500,500", "names a size twice"),
        ("--families 500,100 --in-flight 200", "at least --in-flight"),
        ("--families 500 --plot /", "is a directory"),
    ] {
        let output = jeton(&format!("bench sizes {args}"), "").await;
        assert_eq!(exit_code(&output), 2, "{args}: {}", stderr_text(&output));
        assert!(stderr_text(&output).contains(expected), "{args}: {}", stderr_text(&output));
        assert!(!stderr_text(&output).contains("nodes start"), "{args}");
    }
}
