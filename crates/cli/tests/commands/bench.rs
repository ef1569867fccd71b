//! Tests `jeton bench` by running each benchmark with a small workload.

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
async fn each_operation_benchmark_reports_throughput() {
    for (benchmark, size_field) in [
        ("validate --families 100", "families"),
        ("read --families 100 --unary", "families"),
        ("consume", "records"),
        ("lock --locks 100", "locks"),
        // The `mixed` benchmark needs two seconds, so that each caller gets to perform every type
        // of operation.
        ("mixed --families 100 --seconds 2", "families"),
    ] {
        let args = format!("bench {benchmark} --in-flight 4 --nodes 1 --warmup 0 -o json");
        let seconds_flag = if benchmark.contains("--seconds") { "" } else { " --seconds 1" };
        let output = jeton(&format!("{args}{seconds_flag}"), "").await;
        assert_eq!(exit_code(&output), 0, "{benchmark}: {}", stderr_text(&output));

        let report = parse_json_output(&output);
        assert!(report["ops_per_s"].as_f64().unwrap() > 0.0, "{benchmark}: {report}");
        assert!(report[size_field].as_u64().unwrap() >= 100, "{benchmark}: {report}");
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
async fn consume_benchmark_has_unused_records_for_every_caller_in_every_step() {
    let args = "bench consume --in-flight 8,8 --seconds 1 --warmup 0 --nodes 1";
    let output = jeton(&format!("{args} -o json"), "").await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));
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
async fn create_benchmark_reports_initial_and_final_throughput() {
    let args = "bench create --in-flight 16 --families 500 -o json";
    let output = jeton(args, "").await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));

    let report = parse_json_output(&output);
    assert_eq!(report["families"], 500);
    for speed in ["ops_per_s", "first_tenth_per_s", "last_tenth_per_s"] {
        assert!(report[speed].as_f64().unwrap() > 0.0, "{speed}: {report}");
    }
    assert!(report["disk_bytes_per_family"].as_f64().unwrap() > 0.0, "{report}");
}

#[tokio::test]
async fn sizes_benchmark_reports_and_plots_results_for_each_number_of_families() {
    let dir = tempfile::tempdir().unwrap();
    let plot = dir.path().join("sizes.svg");
    let args = format!(
        "bench sizes --families 100,400 --in-flight 8 --turns 1 --seconds 1 --warmup 0 \
         --plot {} -o json",
        plot.display()
    );
    let output = jeton(&args, "").await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));

    let report = parse_json_output(&output);
    let sizes = report["sizes"].as_array().unwrap();
    assert_eq!(sizes.len(), 2, "{report}");
    let figures = [
        "created_per_s",
        "rotations_per_s",
        "p99_us",
        "server_cpu_s_per_1k",
        "disk_bytes_per_family",
        "restart_s",
        "join_s",
        "join_peak_bytes",
    ];
    for (size, families) in sizes.iter().zip([100, 400]) {
        assert_eq!(size["families"], families);
        for figure in figures {
            assert!(size[figure].as_f64() > Some(0.0), "{figure}: {size}");
        }
        // The memory per family is `null` if memory use did not grow, because the families fit into
        // memory that was already allocated.
        let memory = &size["memory_bytes_per_family"];
        assert!(memory.is_null() || memory.as_f64() >= Some(0.0), "{size}");
        assert_eq!(size["memory_end_bytes"].as_array().map(Vec::len), Some(3), "{size}");
    }

    let svg = std::fs::read_to_string(&plot).unwrap();
    let svg = roxmltree::Document::parse(&svg).expect("well-formed XML");
    assert_eq!(svg.root_element().tag_name().name(), "svg");
    let texts: Vec<_> = svg.descendants().filter_map(|node| node.text()).collect();
    for label in ["100", "400", "rotations", "memory"] {
        assert!(texts.contains(&label), "{label}: {texts:?}");
    }

    // The benchmark must have stopped its nodes and deleted their data.
    let stderr = stderr_text(&output);
    let data_dirs =
        stderr.lines().filter_map(|line| Some(Path::new(line.split_once("data in ")?.1)));
    let data_dirs: Vec<&Path> = data_dirs.collect();
    assert_eq!(data_dirs.len(), 2, "{stderr}");
    for dir in data_dirs {
        assert!(!dir.exists(), "{} was not deleted", dir.display());
        assert_eq!(count_nodes_in(dir), 0, "nodes in {} are still running", dir.display());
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

#[tokio::test]
async fn flood_benchmark_measures_rotations_with_and_without_a_flooding_caller() {
    let args = "bench flood --nodes 1 --rate 50 --in-flight 200 --connections 2 --turns 1 \
                 --seconds 1 --set limits=[{identity=\"127.0.0.2\",in_flight=50}] -o json";
    let output = jeton(args, "").await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));

    let report = parse_json_output(&output);
    assert!(report["flood_answered_per_s"].as_f64() > Some(0.0), "{report}");
    assert!(report["flood_refused_per_s"].as_f64() > Some(0.0), "{report}");
    for phase in ["alone", "beside_flood"] {
        assert!(report[phase]["rotations"].as_u64() > Some(10), "{phase}: {report}");
    }
}

#[tokio::test]
async fn regions_benchmark_reports_latency_per_call_and_region() {
    let output = jeton("bench regions --round-trips 40,20,30 --seconds 1 -o json", "").await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));

    let report = parse_json_output(&output);
    assert_eq!(report["leader_region"], 3, "{report}");
    let calls = report["calls"].as_array().unwrap();
    // There are 13 kinds of calls, each measured in 3 regions.
    assert_eq!(calls.len(), 13 * 3, "{report}");
    // Every call needs a round trip to another region, and the shortest round trip takes 20 ms.
    assert!(calls.iter().all(|call| call["p50_us"].as_u64() > Some(18_000)), "{report}");

    for invalid in ["--nodes 2", "--leader 4", "--round-trips 65 --outages 1"] {
        assert_eq!(
            exit_code(&jeton(&format!("bench regions {invalid}"), "").await),
            2,
            "{invalid}"
        );
    }
}

#[tokio::test]
async fn revoke_benchmark_verifies_every_response() {
    let args = "bench revoke --in-flight 8 --families 1000 --seconds 1 --warmup 0 -o json";
    let output = jeton(args, "").await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));

    let report = parse_json_output(&output);
    assert_eq!((report["families"].as_u64(), report["revoked"].as_u64()), (Some(1_000), Some(500)));
    assert_eq!((&report["wrongly_saved"], &report["wrongly_killed"]), (&0.into(), &0.into()));
    for phase in ["before", "during", "after"] {
        assert!(report[phase]["rotations_per_s"].as_f64().unwrap() > 0.0, "{phase}: {report}");
    }
    assert!(report["refused"].as_u64() >= Some(500), "each revoked family is refused: {report}");
    assert!(report["moved_in"].as_u64() > Some(0), "{report}");
    assert!(
        stderr_text(&output).contains("swept: 500 families marked"),
        "{}",
        stderr_text(&output)
    );
}
