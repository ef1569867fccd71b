//! The benchmarks that are tried only every night. They share their code with those of the gate.

use super::*;

#[tokio::test]
#[ignore = "runs every night: scripts/verify long-rust-tests"]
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
#[ignore = "runs every night: scripts/verify long-rust-tests"]
async fn consume_benchmark_has_unused_records_for_every_caller_in_every_step() {
    let args = "bench consume --in-flight 8,8 --seconds 1 --warmup 0 --nodes 1";
    let output = jeton(&format!("{args} -o json"), "").await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));
}

#[tokio::test]
#[ignore = "runs every night: scripts/verify long-rust-tests"]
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
#[ignore = "runs every night: scripts/verify long-rust-tests"]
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
#[ignore = "runs every night: scripts/verify long-rust-tests"]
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
#[ignore = "runs every night: scripts/verify long-rust-tests"]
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
#[ignore = "runs every night: scripts/verify long-rust-tests"]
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
