//! Runs each benchmark at a small scale.

use std::path::Path;

use super::stopping::nodes_in;
use super::{cluster, code, errors, jeton, json, parsed};

#[tokio::test]
async fn the_benchmark_checks_its_own_results() {
    let words = "bench rotate --in-flight 16 --families 200 --seconds 1 --warmup 0 -o json";
    let output = jeton(words, "").await;
    assert_eq!(code(&output), 0, "{}", errors(&output));
    let report = parsed(&output);
    assert!(report["ops_per_s"].as_f64().unwrap() > 0.0, "{report}");
    assert!(report["log_syncs"].as_u64().unwrap() > 0, "{report}");
    assert!(report["p50_us"].as_u64() <= report["p999_us"].as_u64(), "{report}");
    assert!(errors(&output).contains("at the generation that was acknowledged"));
    assert_eq!(report["checkpoints"].as_array().map(Vec::len), Some(3), "{report}");
    for memory in ["memory_empty_bytes", "memory_filled_bytes", "memory_end_bytes"] {
        let nodes = report[memory].as_array().unwrap();
        assert!(nodes.iter().all(|node| node.as_u64() > Some(1 << 20)), "{memory}: {report}");
    }
}

#[tokio::test]
async fn each_operation_has_a_benchmark_that_checks_its_answers() {
    for (what, stock) in [
        ("validate --families 100", "families"),
        ("read --families 100 --unary", "families"),
        ("consume", "records"),
        ("lock --locks 100", "locks"),
        // Run long enough for each caller to perform every operation in the mix.
        ("mixed --families 100 --seconds 2", "families"),
    ] {
        let words = format!("bench {what} --in-flight 4 --nodes 1 --warmup 0 -o json");
        let seconds = if what.contains("--seconds") { "" } else { " --seconds 1" };
        let output = jeton(&format!("{words}{seconds}"), "").await;
        assert_eq!(code(&output), 0, "{what}: {}", errors(&output));
        let report = parsed(&output);
        assert!(report["ops_per_s"].as_f64().unwrap() > 0.0, "{what}: {report}");
        assert!(report[stock].as_u64().unwrap() >= 100, "{what}: {report}");
    }
}

#[tokio::test]
async fn a_running_cluster_is_measured_and_left_without_logins() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    let words = "bench cluster --rate 40,80 --in-flight 4 --families 20 --seconds 1";
    // The second run finds the tenant of the first one.
    for _ in 0..2 {
        let (report, exit) = json(words, &at).await;
        assert_eq!((exit, report["steps"].as_array().map(Vec::len)), (0, Some(2)), "{report}");
        let step = &report["steps"][1];
        assert!(step["log_syncs"].as_u64() > Some(0), "{report}");
        assert!(step["server_cpu_s_per_1k"].as_f64() > Some(0.0), "{report}");
    }
    let (left, _) = json("token count --tenant jeton-bench --subject user-1", &at).await;
    assert_eq!(left["families"], 0, "{left}");
}

#[tokio::test]
async fn steps_of_one_run_show_what_latency_a_throughput_costs() {
    let dir = tempfile::tempdir().unwrap();
    let plot = dir.path().join("curve.svg");
    let words = format!(
        "bench mixed --nodes 1 --in-flight 8 --rate 50,100 --families 50 --seconds 1 --warmup 0 \
         --plot {} -o json",
        plot.display()
    );
    let output = jeton(&words, "").await;
    assert_eq!(code(&output), 0, "{}", errors(&output));
    let report = parsed(&output);
    let steps = report["steps"].as_array().unwrap();
    for (step, rate) in steps.iter().zip([50.0, 100.0]) {
        assert_eq!(step["rate"].as_f64(), Some(rate));
        let reached = step["ops_per_s"].as_f64().unwrap();
        assert!(reached > 0.0 && reached <= rate * 1.2, "never more than is asked for: {step}");
    }
    assert_eq!(steps.len(), 2);
    let drawn = std::fs::read_to_string(&plot).unwrap();
    let drawn = roxmltree::Document::parse(&drawn).expect("well-formed XML");
    let points = drawn.descendants().filter(|node| node.has_tag_name("circle")).count();
    assert_eq!(points, 6, "two steps, three latencies each");
}

#[tokio::test]
async fn loads_that_can_t_be_run_are_refused_before_a_node_starts() {
    for (words, why) in [
        ("rotate --families 10", "at least --in-flight"),
        ("lock --locks 10", "--locks must be at least --in-flight"),
        ("read --in-flight 1,2 --rate 100", "give one --in-flight"),
        ("consume --plot /", "is a directory"),
    ] {
        let output = jeton(&format!("bench {words}"), "").await;
        assert_eq!(code(&output), 2, "{words}: {}", errors(&output));
        assert!(errors(&output).contains(why), "{words}: {}", errors(&output));
        assert!(!errors(&output).contains("nodes start"), "{words}");
    }
}

#[tokio::test]
async fn creations_are_measured_where_they_begin_and_where_they_end() {
    let words = "bench create --in-flight 16 --families 500 -o json";
    let output = jeton(words, "").await;
    assert_eq!(code(&output), 0, "{}", errors(&output));
    let report = parsed(&output);
    assert_eq!(report["families"], 500);
    for speed in ["ops_per_s", "first_tenth_per_s", "last_tenth_per_s"] {
        assert!(report[speed].as_f64().unwrap() > 0.0, "{speed}: {report}");
    }
    assert!(report["disk_bytes_per_family"].as_f64().unwrap() > 0.0, "{report}");
}

#[tokio::test]
async fn sizes_are_compared_in_one_run_and_drawn() {
    let dir = tempfile::tempdir().unwrap();
    let plot = dir.path().join("sizes.svg");
    let words = format!(
        "bench sizes --families 100,400 --in-flight 8 --turns 1 --seconds 1 --warmup 0 \
         --plot {} -o json",
        plot.display()
    );
    let output = jeton(&words, "").await;
    assert_eq!(code(&output), 0, "{}", errors(&output));
    let report = parsed(&output);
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
        // The value is `null` if the families fit into memory that was already allocated.
        let memory = &size["memory_bytes_per_family"];
        assert!(memory.is_null() || memory.as_f64() >= Some(0.0), "{size}");
        assert_eq!(size["memory_end_bytes"].as_array().map(Vec::len), Some(3), "{size}");
    }

    let drawn = std::fs::read_to_string(&plot).unwrap();
    let drawn = roxmltree::Document::parse(&drawn).expect("well-formed XML");
    assert_eq!(drawn.root_element().tag_name().name(), "svg");
    let texts: Vec<_> = drawn.descendants().filter_map(|node| node.text()).collect();
    for label in ["100", "400", "rotations", "memory"] {
        assert!(texts.contains(&label), "{label}: {texts:?}");
    }

    let said = errors(&output);
    let data = said.lines().filter_map(|line| Some(Path::new(line.split_once("data in ")?.1)));
    let data: Vec<&Path> = data.collect();
    assert_eq!(data.len(), 2, "{said}");
    for dir in data {
        assert!(!dir.exists(), "{} is left", dir.display());
        assert_eq!(nodes_in(dir), 0, "nodes in {} go on", dir.display());
    }
}

#[tokio::test]
async fn sizes_that_can_t_be_compared_are_refused_before_a_node_starts() {
    for (words, why) in [
        ("--families 500,500", "names a size twice"),
        ("--families 500,100 --in-flight 200", "at least --in-flight"),
        ("--families 500 --plot /", "is a directory"),
    ] {
        let output = jeton(&format!("bench sizes {words}"), "").await;
        assert_eq!(code(&output), 2, "{words}: {}", errors(&output));
        assert!(errors(&output).contains(why), "{words}: {}", errors(&output));
        assert!(!errors(&output).contains("nodes start"), "{words}");
    }
}

#[tokio::test]
async fn the_benchmark_of_a_flood_compares_waits_with_and_without_it() {
    let words = "bench flood --nodes 1 --rate 50 --in-flight 200 --connections 2 --turns 1 \
                 --seconds 1 --set limits=[{identity=\"127.0.0.2\",in_flight=50}] -o json";
    let output = jeton(words, "").await;
    assert_eq!(code(&output), 0, "{}", errors(&output));
    let report = parsed(&output);
    assert!(report["flood_answered_per_s"].as_f64() > Some(0.0), "{report}");
    assert!(report["flood_refused_per_s"].as_f64() > Some(0.0), "{report}");
    for when in ["alone", "beside_flood"] {
        assert!(report[when]["rotations"].as_u64() > Some(10), "{when}: {report}");
    }
}

#[tokio::test]
async fn the_benchmark_of_regions_has_a_figure_for_each_call_in_each_region() {
    let output = jeton("bench regions --round-trips 40,20,30 --seconds 1 -o json", "").await;
    assert_eq!(code(&output), 0, "{}", errors(&output));
    let report = parsed(&output);
    assert_eq!(report["leader_region"], 3, "{report}");
    let calls = report["calls"].as_array().unwrap();
    assert_eq!(calls.len(), 13 * 3, "{report}");
    // No call is faster than the nearest other region.
    assert!(calls.iter().all(|call| call["p50_us"].as_u64() > Some(18_000)), "{report}");
    for wrong in ["--nodes 2", "--leader 4", "--round-trips 65 --outages 1"] {
        assert_eq!(code(&jeton(&format!("bench regions {wrong}"), "").await), 2, "{wrong}");
    }
}

#[tokio::test]
async fn the_benchmark_of_a_revocation_judges_every_answer() {
    let words = "bench revoke --in-flight 8 --families 1000 --seconds 1 --warmup 0 -o json";
    let output = jeton(words, "").await;
    assert_eq!(code(&output), 0, "{}", errors(&output));
    let report = parsed(&output);
    assert_eq!((report["families"].as_u64(), report["revoked"].as_u64()), (Some(1_000), Some(500)));
    assert_eq!((&report["wrongly_saved"], &report["wrongly_killed"]), (&0.into(), &0.into()));
    for when in ["before", "during", "after"] {
        assert!(report[when]["rotations_per_s"].as_f64().unwrap() > 0.0, "{when}: {report}");
    }
    assert!(report["refused"].as_u64() >= Some(500), "each is asked once more: {report}");
    assert!(report["moved_in"].as_u64() > Some(0), "{report}");
    assert!(errors(&output).contains("swept: 500 families marked"), "{}", errors(&output));
}
