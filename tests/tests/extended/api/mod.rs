//! Checks the API and the metrics against the documentation, using third-party tools.

use std::env;
use std::process::Command;

use mesh30k_ledger::operation::{EscrowOpen, Operation};
use mesh30k_ledger::types::{Capabilities, EscrowId, Hash, Purpose, TimeMs, Uftns};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::guide;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::tools::installed;
use mesh30k_tests::wait::OUTCOME_TIMEOUT;

use crate::models::hub::Hub;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/extended/api");
const PROGRAMS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../node/tasks/sandbox/programs"
);
const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");

#[test]
fn documented_openapi_matches_handlers() {
    let home = tempfile::tempdir().unwrap();
    let compare = format!(
        "mesh30k openapi >now.json; diff -u -F '^ \\{{4,6\\}}\"' '{DOCS}/openapi.json' now.json"
    );
    let answer = Shell::new(home.path()).paste("diff", &compare).ended();
    let advice =
        "the API changed; if that is intended, run `make docs` and note it in CHANGELOG.md";
    assert_eq!(
        answer.code,
        Some(0),
        "{advice}\n{}{}",
        answer.stdout,
        answer.stderr
    );
}

#[test]
#[ignore = "is slow: make soak"]
fn live_node_conforms_to_openapi() {
    ask_a_node("3", "1");
}

#[test]
#[ignore = "takes minutes; EXAMPLES sets the requests per operation, SEED the random seed"]
fn live_node_conforms_to_openapi_at_length() {
    let setting = |name, default: &str| env::var(name).unwrap_or_else(|_| default.to_owned());
    ask_a_node(&setting("EXAMPLES", "100"), &setting("SEED", "2"));
}

#[test]
fn alert_rules_and_grafana_dashboard_are_valid() {
    succeeds(
        python()
            .arg(format!("{HERE}/monitoring.py"))
            .current_dir(format!("{DOCS}/guides/grafana")),
    );
}

fn ask_a_node(examples: &str, seed: &str) {
    let mut python = python();
    let mut mesh = TestMesh::start(1, 1, 6);
    let home = tempfile::tempdir().unwrap();
    let shell = guide::shell(home.path(), &mesh);
    let _hub = Hub::start(&shell);
    let made = shell
        .with("ESCROW", &open_escrow(&mesh).to_string())
        .with("PROGRAMS", PROGRAMS)
        .paste("things", &format!(". '{HERE}/things.sh'"))
        .ended();
    assert_eq!(made.code, Some(0), "{made:?}");
    python
        .arg(format!("{HERE}/conformance.py"))
        .arg(mesh.node(1).api_url())
        .args([examples, seed]);
    succeeds(python.current_dir(home.path()));
    assert_eq!(mesh.ended(1), None);
}

/// A single node runs its tasks for free, so no command opens an escrow there.
fn open_escrow(mesh: &TestMesh) -> EscrowId {
    let wallet = mesh.wallet("alice", 1);
    let open = EscrowOpen {
        task: Hash::ZERO,
        module: Hash::ZERO,
        capability: Capabilities::COMPUTE,
        parts: 1,
        amount_per_part: Uftns(100),
        reserve_per_part: Uftns(100),
        release_deadline: TimeMs(wall_ms() + 3_600_000),
        mandate: None,
        listing: None,
        purpose: Purpose::default(),
    };
    wallet
        .execute(Operation::EscrowOpen(open), OUTCOME_TIMEOUT)
        .unwrap()
        .id
}

/// Returns a command for the Python installed by `.tools/checkers.sh`, with its tools on the
/// `PATH`.
fn python() -> Command {
    let folder = installed("checkers");
    let mut python = Command::new(folder.join("bin/python"));
    python
        .env("PATH", folder.join("bin"))
        .env("no_proxy", "127.0.0.1")
        .env("PYTHONDONTWRITEBYTECODE", "1");
    python
}

fn succeeds(command: &mut Command) {
    assert!(
        command.status().unwrap().success(),
        "{command:?} failed, and said why above"
    );
}
