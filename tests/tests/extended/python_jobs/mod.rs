//! The Python executor, the joblib backend, Dask, the Snakemake plugin and whole projects, on a
//! private mesh.
//!
//! The Python files also run by hand, with `pytest FILE`. `MESH30K_API` selects the node, and
//! `TEST_HOSTS` the hosts.

use std::fs;
use std::time::Duration;

use mesh30k_tests::cli::Background;
use mesh30k_tests::guide::block;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::machine;
use mesh30k_tests::tools::installed;

use crate::native::lan::Lan;

const GUIDE: &str = include_str!("../../../../docs/guides/python.md");
const SDK_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/sdk");
const TESTS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/extended/python_jobs");
/// Long enough for a host to build an environment.
const COMMAND_MAX: Duration = Duration::from_secs(1_200);

#[test]
fn executor_runs_functions_and_survives_node_restart() {
    let mut user = with_uv("ana");
    user.start("init", "lab");
    user.wait_ready();
    let installing = install(&user, "");
    let mut host = with_uv("ben");
    host.start("join", &format!("{} --native-jobs all", user.invite("")));
    host.wait_ready();
    succeeds(installing);

    fs::write(
        user.shell.home().join("sweep.py"),
        block(GUIDE, "# sweep.py"),
    )
    .unwrap();
    assert_eq!(
        succeeds(python(&user, "sweep", "ben", "sweep.py")),
        "1000 results\n"
    );

    // Each file mostly waits for one job at a time, so run them at once.
    let suites = [
        "test_executor.py",
        "test_scripts.py",
        "test_views.py",
        "test_workers.py",
    ]
    .map(|file| python(&user, file, "ben", &format!("'{TESTS_DIR}/{file}'")));
    for suite in suites {
        succeeds(suite);
    }

    let sweep = python(
        &user,
        "restart",
        "ben",
        &format!("'{TESTS_DIR}/restart.py' 2>&1"),
    );
    sweep.wait_for("restart the node now");
    user.node = None;
    sweep.wait_for("mesh30k is waiting");
    user.resume();
    succeeds(sweep);
}

#[test]
#[ignore = "needs root and CPython's test package, and starts 1,000 processes: make soak"]
fn executor_passes_cpython_tests() {
    pytest("pytest==9.2.0", "test_cpython.py");
}

#[test]
#[ignore = "needs root, and takes minutes: make soak"]
fn backend_passes_joblib_tests() {
    pytest(
        "pytest==9.2.0 joblib==1.6.0 numpy==2.4.6",
        "test_joblib_suite.py",
    );
}

#[test]
#[ignore = "needs root, and installs Dask twice: make soak"]
fn dask_cluster_works_like_a_local_one() {
    pytest(
        "pytest==9.2.0 'dask[dataframe,distributed]==2026.11.0' bokeh==3.9.2",
        "test_dask.py",
    );
}

#[test]
#[ignore = "needs root, and installs scikit-learn twice: make soak"]
fn grid_search_matches_local_run() {
    pytest(
        "pytest==9.2.0 joblib==1.6.0 scikit-learn==1.9.1",
        "test_joblib.py",
    );
}

#[test]
#[ignore = "needs root, installs Snakemake twice, and takes minutes: make soak"]
fn snakemake_runs_without_shared_file_system() {
    pytest("pytest==9.2.0 snakemake==9.27.2", "test_snakemake.py");
}

#[test]
#[ignore = "needs root, and installs PyTorch and R: make soak"]
fn projects_match_local_runs_or_warn() {
    let mut user = Member::init("ana");
    let lab = succeeds(user.shell.paste(
        "lab",
        concat!("'", env!("CARGO_MANIFEST_DIR"), "/../.tools/lab.sh'"),
    ));
    let path = format!("{}/bin:{}", lab.trim(), std::env::var("PATH").unwrap());
    let mut host = Member::new("ben");
    host.shell = host.shell.with("PATH", &path);
    user.shell = user.shell.with("PATH", &path);
    host.start("join", &format!("{} --native-jobs all", user.invite("")));
    host.wait_ready();
    succeeds(user.shell.paste(
        "projects",
        &format!("TEST_HOSTS=ben python3 -B '{TESTS_DIR}/differential.py'"),
    ));
}

/// Returns a machine whose node can build the environment of the user's interpreter.
fn with_uv(name: &'static str) -> Member {
    let uv = installed("uv").join("bin");
    let path = format!("{}:{}", uv.display(), std::env::var("PATH").unwrap());

    let mut member = machine(name);
    member.shell = member.shell.with("PATH", &path);
    member
}

/// Installs the SDK and `packages` for a user.
fn install(user: &Member, packages: &str) -> Background {
    user.shell.paste(
        "install",
        &format!("python3 -m venv venv\nvenv/bin/pip install '{SDK_DIR}[executor]' {packages}"),
    )
}

/// Starts the user's Python. Its output files are named after `name`.
fn python(user: &Member, name: &str, hosts: &str, arguments: &str) -> Background {
    user.shell.paste(
        name,
        &format!("export TEST_HOSTS={hosts}\nexec venv/bin/python -B {arguments}"),
    )
}

/// Runs a file of tests on three members in network namespaces.
fn pytest(packages: &str, file: &str) {
    let user = Member::new("ana");
    succeeds(install(&user, packages));
    let lan = Lan::start(user);

    // pytest's own tracebacks parse the source, which can crash Python 3.11.7 beside other threads.
    let options = "--tb=native -p no:cacheprovider --basetemp pytest";
    let arguments = format!("-m pytest {options} '{TESTS_DIR}/{file}'");
    succeeds(python(&lan.founder, "pytest", "ben,cleo", &arguments));
}

#[track_caller]
fn succeeds(command: Background) -> String {
    let output = command.ended_within(COMMAND_MAX);
    assert_eq!(output.code, Some(0), "{}\n{}", output.stdout, output.stderr);
    output.stdout
}
