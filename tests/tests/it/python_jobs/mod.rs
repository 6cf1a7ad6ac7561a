//! The Python executor, the joblib backend and the Snakemake plugin, on a private mesh of two members.
//!
//! The Python files also run by hand, with `pytest FILE`. `MESH30K_API` selects the node, and `TEST_HOSTS` the hosts.

use std::fs;
use std::time::Duration;

use mesh30k_tests::cli::Background;
use mesh30k_tests::guide::block;

use crate::private::Member;

const GUIDE: &str = include_str!("../../../../docs/guides/python.md");
const SDK_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/sdk");
const TESTS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/python_jobs");
/// Long enough for a host to build an environment.
const COMMAND_MAX: Duration = Duration::from_secs(1_200);

#[test]
fn executor_runs_functions_and_survives_node_restart() {
    let mut lab = Lab::start("");
    fs::write(lab.requester.shell.home().join("sweep.py"), block(GUIDE, "# sweep.py")).unwrap();
    assert_eq!(succeeds(lab.python("sweep.py")), "1000 results\n");
    succeeds(lab.python(&format!("'{TESTS_DIR}/test_executor.py'")));

    let sweep = lab.python(&format!("'{TESTS_DIR}/restart.py' 2>&1"));
    sweep.wait_for("restart the node now");
    lab.requester.node = None;
    sweep.wait_for("mesh30k is waiting");
    lab.requester.resume();
    succeeds(sweep);
}

#[test]
#[ignore = "needs CPython's test package, and starts 1,000 processes: make soak"]
fn executor_passes_cpython_tests() {
    Lab::start("pytest==9.2.0").pytest("test_cpython.py");
}

#[test]
#[ignore = "installs scikit-learn twice: make soak"]
fn grid_search_matches_local_run() {
    Lab::start("pytest==9.2.0 joblib==1.6.0 scikit-learn==1.9.1").pytest("test_joblib.py");
}

#[test]
#[ignore = "installs Snakemake twice, and takes minutes: make soak"]
fn snakemake_runs_without_shared_file_system() {
    Lab::start("pytest==9.2.0 snakemake==9.27.2").pytest("test_snakemake.py");
}

struct Lab {
    requester: Member,
    _host: Member,
}

impl Lab {
    /// Starts the mesh, and installs the SDK and `packages` on the requester.
    fn start(packages: &str) -> Self {
        let requester = Member::init("ana");
        let install = format!("python3 -m venv venv\nvenv/bin/pip install '{SDK_DIR}[executor]' {packages}");
        let installing = requester.shell.paste("install", &install);
        let mut host = Member::new("ben");
        host.start("join", &format!("{} --native-jobs all", requester.invite("")));
        host.wait_ready();
        succeeds(installing);
        Self { requester, _host: host }
    }

    fn python(&self, arguments: &str) -> Background {
        self.requester.shell.paste("python", &format!("export TEST_HOSTS=ben\nexec venv/bin/python -B {arguments}"))
    }

    fn pytest(&self, file: &str) {
        succeeds(self.python(&format!("-m pytest -p no:cacheprovider --basetemp pytest '{TESTS_DIR}/{file}'")));
    }
}

#[track_caller]
fn succeeds(command: Background) -> String {
    let output = command.ended_within(COMMAND_MAX);
    assert_eq!(output.code, Some(0), "{}\n{}", output.stdout, output.stderr);
    output.stdout
}
