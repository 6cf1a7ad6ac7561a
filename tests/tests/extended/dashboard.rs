//! Browser tests of the dashboard against meshes of real processes. The browser scripts are in
//! `tests/page`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::ApiClient;
use mesh30k_client::events::{self, EventRequest};
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::program::program;
use mesh30k_tests::tools::installed;

/// The interval over which an idle node's CPU time is measured.
const WINDOW: Duration = Duration::from_secs(10);

#[test]
#[ignore = "is slow: make soak"]
fn api_change_fails_dashboard_type_check() {
    let mut script = script("types.test.js");
    assert!(script.status().unwrap().success());
}

#[test]
fn explorer_scripts_pass_eslint() {
    let mut script = script("lint.test.js");
    assert!(script.status().unwrap().success());
}

#[test]
fn stranger_joins_from_the_front_page_and_finds_node_payment_and_vote() {
    run_with_own_mesh("explorer.test.js");
}

#[test]
fn dashboard_works_and_survives_node_restart() {
    let script = script("live.test.js");
    drive(script, TestMesh::start_with_open_votes(2, 1, 24));
}

#[test]
#[ignore = "is slow: make soak"]
fn ledger_page_agrees_with_bills_and_balances() {
    let script = script("ledger.test.js");
    drive(script, TestMesh::start_with_open_votes(3, 3, 12));
}

#[test]
#[ignore = "is slow: make soak"]
fn console_runs_tasks_and_reviews() {
    run_with_own_mesh("console.test.js");
}

#[test]
#[ignore = "is slow: make soak"]
fn task_pages_agree_with_the_jobs_logs() {
    run_with_own_mesh("work.test.js");
}

#[test]
#[ignore = "runs 100,000 parts: `make soak ARGS=dashboard::page_of`"]
fn page_of_a_large_task_stays_responsive() {
    run_with_own_mesh("large-task.test.js");
}

#[test]
#[ignore = "checks timings on four networks: `make soak ARGS=dashboard::every_view`"]
fn every_view_shows_a_killed_node_and_its_return_within_30_s() {
    run_with_own_mesh("health.test.js");
}

#[test]
#[ignore = "is slow: make soak"]
fn models_page_agrees_with_the_servers_logs() {
    run_with_own_mesh("models.test.js");
}

#[test]
fn console_works_behind_nginx() {
    run_with_own_mesh("proxy.test.js");
}

#[test]
fn two_operators_cosign_through_dashboard() {
    let script = script("operators.test.js");
    let mesh = TestMesh::start_with(1, 1, 5, |layout| {
        let second = layout.unlock("alice").unwrap().public();
        layout.genesis.operators.keys.push(second);
        layout.genesis.operators.threshold = 2;
        layout.use_defaults(&[]).unwrap();
    });
    drive(script, mesh);
}

#[test]
#[ignore = "needs a quiet machine: `make soak ARGS=dashboard::frame_`"]
fn frame_with_30000_agents_takes_under_8_ms() {
    let mut script = script("frames.test.js");
    let mesh = TestMesh::start(1, 1, 6);
    assert!(
        script
            .arg(mesh.node(1).api_url())
            .status()
            .unwrap()
            .success(),
        "{script:?} failed; its report is above"
    );
}

#[test]
#[ignore = "five minutes on a quiet machine: `make soak ARGS=dashboard::`; see STREAM_NODES, \
    STREAM_AGENTS, STREAM_ROUNDS"]
fn live_stream_costs_little_cpu_and_precision() {
    let number =
        |name: &str, default: u32| env::var(name).map_or(default, |text| text.parse().unwrap());
    let mut mesh = TestMesh::start(
        number("STREAM_NODES", 8) as usize,
        1,
        number("STREAM_AGENTS", 600),
    );
    let home = tempfile::tempdir().unwrap();
    let rounds = number("STREAM_ROUNDS", 10);
    let curl = format!(
        "exec curl --silent --no-buffer --noproxy '*' {}/v1/live",
        mesh.node(1).api_url()
    );
    let mut closed = Cost::default();
    let mut open = Cost::default();
    for _ in 0..rounds {
        closed.add(&mut mesh, rounds);
        let reader = Shell::new(home.path()).paste("curl", &curl);
        reader.wait_for("event: mesh");
        open.add(&mut mesh, rounds);
    }
    eprintln!("without a stream {closed:.2?}\nwith one         {open:.2?}");
    assert!(
        open.core_percent - closed.core_percent <= 2.0
            && closed.arrived_percent - open.arrived_percent <= 1.0
    );
}

/// Means over all rounds of node 1's CPU usage and of the on-time rate. An agent is on time if it
/// acts within 10 ms of the target time.
#[derive(Debug, Default)]
struct Cost {
    core_percent: f64,
    arrived_percent: f64,
}

impl Cost {
    fn add(&mut self, mesh: &mut TestMesh, rounds: u32) {
        let before = centiseconds(mesh.pid(1));
        thread::sleep(WINDOW);
        self.core_percent +=
            (centiseconds(mesh.pid(1)) - before) / WINDOW.as_secs_f64() / f64::from(rounds);
        let nodes: Vec<ApiClient> = mesh
            .numbers()
            .into_iter()
            .map(|number| mesh.api(number))
            .collect();
        let order = EventRequest::cascade(Strategy::Hold);
        let (started, report) = events::run(&mesh.wallet(OPERATOR, 1), &order, RETURN_MAX).unwrap();
        let releases = events::truth(&nodes, started.id).unwrap().unwrap();
        let within = releases
            .iter()
            .filter(|row| row.error_us.abs() <= 10_000)
            .count();
        self.arrived_percent += 100.0 * within as f64 / report.selected as f64 / f64::from(rounds);
    }
}

/// Returns the user plus system CPU time of a process.
fn centiseconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit(") ")
        .next()
        .unwrap()
        .split(' ')
        .skip(11)
        .take(2)
        .map(|ticks| ticks.parse::<f64>().unwrap())
        .sum()
}

/// Checks that the dashboard of node 1, whose API is at `url`, says that one party runs the
/// network.
pub(crate) fn shows_one_party(url: &str) {
    let mut script = script("one-party.test.js");
    assert!(
        script.arg(url).status().unwrap().success(),
        "{script:?} failed; its report is above"
    );
}

fn script(name: &str) -> Command {
    let _browser = installed("browser");
    let mut command = Command::new("node");
    command.arg("--test-reporter=spec").arg(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("page")
            .join(name),
    );
    command
}

/// Runs a script that starts its nodes itself.
fn run_with_own_mesh(name: &str) {
    let mut script = script(name);
    assert!(
        script.arg(program()).status().unwrap().success(),
        "{script:?} failed; its report is above"
    );
}

fn drive(mut script: Command, mut mesh: TestMesh) {
    let pids: Vec<String> = mesh
        .numbers()
        .into_iter()
        .map(|number| mesh.pid(number).to_string())
        .collect();
    let status = script
        .arg(program())
        .arg(&mesh.layout().dir)
        .args(pids)
        .status()
        .unwrap();
    assert!(status.success(), "{script:?} failed; its report is above");
}
