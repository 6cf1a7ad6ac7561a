//! End-to-end tests of a small arrival benchmark: the output files are consistent.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use mesh30k_bench::arrival::{ArrivalBench, BenchError, Progress, run_bench, tables, write_all};
use mesh30k_sim::{Scenario, SimConfig};
use serde_json::Value;

fn small() -> ArrivalBench {
    let base = SimConfig {
        agents: 300,
        waves: 3,
        warm_up_us: 15_000_000,
        interval_us: 8_000_000,
        threads: 2,
        ..SimConfig::default()
    };
    ArrivalBench {
        base,
        scenarios: vec![Scenario::Mixed, Scenario::Slowdown],
        runs: 2,
        calibration: vec![0.9, 0.999],
        ..ArrivalBench::of_size(300)
    }
}

/// Runs the benchmark. Returns the JSON report and the number of runs.
fn run(bench: &ArrivalBench, folder: &Path) -> (Value, usize) {
    let runs = AtomicUsize::new(0);
    let report = run_bench(bench, folder, &|progress| {
        if let Progress::Over { .. } = progress {
            runs.fetch_add(1, Ordering::Relaxed);
        }
    })
    .unwrap();
    let written = write_all(&report, folder).unwrap();
    assert!(written.iter().all(|path| path.is_file()) && written.len() == 5);
    for table in tables(&report) {
        assert!(
            table
                .rows
                .iter()
                .all(|row| row.len() == table.headings.len()),
            "{table:?}"
        );
    }
    let json = serde_json::from_str(&std::fs::read_to_string(folder.join("arrival.json")).unwrap())
        .unwrap();
    (json, runs.into_inner())
}

fn the_counts_add_up(report: &Value, folder: &Path) {
    let fields = [
        "enrolled",
        "within_2ms",
        "within_5ms",
        "within_10ms",
        "within_50ms",
        "within_250ms",
        "released",
    ];
    let fields: Vec<&str> = fields
        .into_iter()
        .chain(["armed_by_t", "promised", "kept"])
        .collect();
    let csv = std::fs::read_to_string(folder.join("arrival.csv")).unwrap();
    let mut lines = csv.lines().map(|line| line.split(',').collect::<Vec<_>>());
    let heading = lines.next().unwrap();
    let at = |name: &str| heading.iter().position(|field| *field == name).unwrap();
    let mut sums: BTreeMap<(String, u64, String), BTreeMap<&str, u64>> = BTreeMap::new();
    for line in lines {
        assert_eq!(line.len(), heading.len());
        let key = (
            line[at("scenario")].to_owned(),
            line[at("seed")].parse().unwrap(),
            line[at("strategy")].to_owned(),
        );
        let sum = sums.entry(key).or_default();
        for field in &fields {
            *sum.entry(field).or_default() += line[at(field)].parse::<u64>().unwrap();
        }
    }
    let rows = report["rows"].as_array().unwrap();
    assert_eq!((rows.len(), sums.len()), (8, 16));
    for row in rows {
        for run in row["runs"].as_array().unwrap() {
            let text = |value: &Value| value.as_str().unwrap().to_owned();
            let key = (
                text(&row["scenario"]),
                run["seed"].as_u64().unwrap(),
                text(&row["strategy"]),
            );
            for field in &fields {
                assert_eq!(
                    sums[&key][field],
                    run[field].as_u64().unwrap(),
                    "{field} of {key:?}"
                );
            }
            assert_eq!(run["enrolled"], 900);
            assert!(
                run["kept"].as_u64() <= run["promised"].as_u64()
                    && run["promised"].as_u64() <= run["alive"].as_u64()
            );
            assert!(
                run["proved"].as_u64() <= run["possible"].as_u64()
                    && run["possible"].as_u64() <= Some(900)
            );
        }
        let median = row["median"]["within_10ms"].as_f64().unwrap();
        let shares = row["runs"]
            .as_array()
            .unwrap()
            .iter()
            .map(|run| run["within_10ms"].as_f64().unwrap() / 900.0);
        assert!((median - shares.sum::<f64>() / 2.0).abs() < 1e-9);
    }
    for point in report["calibration"].as_array().unwrap() {
        assert_eq!(point["runs"].as_array().unwrap().len(), 2);
        assert!(
            (0.5..=1.0).contains(&point["kept"].as_f64().unwrap()),
            "{point}"
        );
    }
    assert!(
        report["cascades"]["delivery"]["p95_us"].as_i64()
            < report["cascades"]["round_trip"]["p95_us"].as_i64()
    );
    let goals = report["goals"].as_array().unwrap();
    let unmeasured = goals.iter().filter(|goal| goal["met"].is_null()).count();
    assert!(
        unmeasured > 0 && unmeasured < goals.len(),
        "goals of scenarios that were not run are not measured"
    );
}

fn the_picture_has_everything(folder: &Path) {
    for name in ["arrival.svg", "arrival-slowdown.svg"] {
        let text = std::fs::read_to_string(folder.join(name)).unwrap();
        let document = roxmltree::Document::parse(&text).unwrap();
        let words: String = document
            .descendants()
            .filter_map(|node| node.text())
            .collect();
        for strategy in ["First draft", "Learned throw", "Hold", "Hold + standby"] {
            assert!(words.contains(strategy), "{strategy} is not in {name}");
        }
        assert!(
            words.contains("300 emulated agents × 3 events") && words.contains("seeds 1 to 2"),
            "{words}"
        );
        let areas = document
            .descendants()
            .filter(|node| node.has_tag_name("path"));
        // Four rows, the detail panel, and the calibration panel's band and diagonal.
        assert_eq!(areas.count(), 4 + 1 + 2);
        assert!(text.contains("prefers-color-scheme: dark"));
        assert!(!text.contains("NaN") && !text.contains("inf"), "{text}");
    }
    let page = std::fs::read_to_string(folder.join("arrival.md")).unwrap();
    assert!(
        page.contains("make bench ARGS=\"arrival --agents 300 --waves 3 --runs 2 --seed 1"),
        "{page}"
    );
}

#[test]
fn error_names_unwritable_directory() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    std::fs::write(&file, "").unwrap();
    let refused = run_bench(&small(), &file, &|_| {}).unwrap_err();
    assert!(
        matches!(refused, BenchError::File { .. }) && refused.to_string().contains("file"),
        "{refused}"
    );
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn outputs_agree() {
        let folder = tempfile::tempdir().unwrap();
        let bench = small();
        let folder = folder.path();
        let (first, runs) = run(&bench, folder);
        // Per seed: 2 scenarios × 4 strategies, one extra probability in the mixed scenario, and the
        // cascades.
        assert_eq!(runs, 2 * (8 + 1 + 1));
        the_counts_add_up(&first, folder);
        the_picture_has_everything(folder);
    }
}
