//! The API and the metrics are what the book says of them, by tools that others made.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/api");
const BOOK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");

#[test]
fn the_book_has_the_description_that_the_handlers_give() {
    let home = tempfile::tempdir().unwrap();
    let compare = format!("mesh30k openapi >now.json; diff -u -F '^ \\{{4,6\\}}\"' '{BOOK}/openapi.json' now.json");
    let answer = Shell::new(home.path()).paste("diff", &compare).ended();
    let advice = "the API changed; if that is meant, run `make openapi` and say so in CHANGELOG.md";
    assert_eq!(answer.code, Some(0), "{advice}\n{}{}", answer.stdout, answer.stderr);
}

#[test]
fn a_live_node_answers_as_described() {
    ask_a_node("3", "1");
}

#[test]
#[ignore = "minutes; EXAMPLES says how many for each operation, SEED which"]
fn a_live_node_answers_as_described_at_length() {
    let setting = |name, default: &str| env::var(name).unwrap_or_else(|_| default.to_owned());
    ask_a_node(&setting("EXAMPLES", "100"), &setting("SEED", "2"));
}

#[test]
fn alerts_fire_and_stay_quiet_and_the_board_can_be_read() {
    if let Some(mut python) = python() {
        succeeds(python.arg(format!("{HERE}/monitoring.py")).current_dir(format!("{BOOK}/operating/grafana")));
    }
}

fn ask_a_node(examples: &str, seed: &str) {
    let Some(mut python) = python() else { return };
    let (mut mesh, home) = (TestMesh::start(1, 1, 6), tempfile::tempdir().unwrap());
    let made = Shell::of(home.path(), &mesh).paste("things", &format!(". '{HERE}/things.sh'")).ended();
    assert_eq!(made.code, Some(0), "{made:?}");
    python.arg(format!("{HERE}/conformance.py")).arg(mesh.node(1).api_url()).args([examples, seed]);
    succeeds(python.current_dir(home.path()));
    assert_eq!(mesh.ended(1), None);
}

/// The Python of `.tools/checkers.sh`, with its programs on the path.
fn python() -> Option<Command> {
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cache")))?;
    let folder = cache.join("mesh30k/checkers");
    if !folder.join("complete").is_file() {
        eprintln!("NOT TESTED: schemathesis and promtool are not here (.tools/checkers.sh)");
        return None;
    }
    let mut python = Command::new(folder.join("bin/python"));
    python.env("PATH", folder.join("bin")).env("no_proxy", "127.0.0.1").env("PYTHONDONTWRITEBYTECODE", "1");
    Some(python)
}

fn succeeds(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?} failed, and said why above");
}
