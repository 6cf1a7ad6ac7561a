//! `model serve` with several models and several callers. Each test runs one Python script, which
//! starts its own mesh.

use std::path::Path;
use std::process::Command;

use mesh30k_tests::program::program;
use mesh30k_tests::tools::installed;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/extended/serving");

#[test]
fn llama_cpp_serves_a_retrieval_pipeline() {
    run_with_clients("retrieval.py");
}

#[test]
fn llama_cpp_servers_share_a_host() {
    run_with_clients("sharing.py");
}

#[test]
#[ignore = "is slow: make soak"]
fn llama_cpp_follows_replaced_and_removed_models() {
    run_with_clients("replacing.py");
}

#[test]
fn llama_cpp_serves_the_result_of_teach() {
    run_with_clients("teaching.py");
}

#[test]
#[ignore = "downloads PyTorch, and trains a model for minutes: make soak"]
fn teach_improves_a_real_model() {
    run_with_clients("../../../../testnet/bench/src/teach.py");
}

#[test]
#[ignore = "keeps a CPU busy for over a minute: make soak"]
fn twenty_clients_share_two_models_that_do_not_fit_together() {
    run_with_clients("load.py");
}

#[test]
#[ignore = "is slow: make soak"]
fn official_clients_ask_a_council() {
    run_with_clients("council.py");
}

#[test]
fn examples_work_as_documented() {
    run_with_clients("examples.py");
}

#[test]
#[ignore = "installs aider in a job: make soak"]
fn aider_builds_a_website_for_review() {
    run(Path::new("python3"), "website.py");
}

#[test]
fn pool_acts_on_its_checks() {
    run(Path::new("python3"), "checks.py");
}

#[test]
fn simulated_cards_are_shared_by_memory() {
    run(Path::new("python3"), "cards.py");
}

#[test]
fn climate_rules_reach_model_calls() {
    run(Path::new("python3"), "climate.py");
}

#[track_caller]
fn run_with_clients(script: &str) {
    run(&installed("clients").join("python/bin/python"), script);
}

/// The script limits each of its own waits, and prints what has failed.
#[track_caller]
fn run(python: &Path, script: &str) {
    let mut command = Command::new(python);
    command
        .arg("-B")
        .arg(Path::new(FOLDER).join(script))
        .env("MESH30K", program());
    let status = command.status().unwrap();
    assert!(status.success(), "{script} failed ({status})");
}
