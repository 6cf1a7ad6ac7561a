//! Recovery from crashed programs and nodes and from corrupt or lost disks, following the
//! documented procedures.

mod procedures;
mod soak;
mod state;

use std::fs;
use std::time::Duration;

use mesh30k_api::agents::{TrialAnswer, TrialRequest};
use mesh30k_api::heal::HealReport;
use mesh30k_client::ApiClient;
use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::guide::section;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;
use rustix::process::{Pid, Signal, kill_process};

const PYTHON: &str = include_str!("../../../../docs/guides/python.md");
const RECOVERY: &str = include_str!("../../../../docs/guides/recovery.md");
const WAIT_MAX: Duration = Duration::from_secs(60);

fn blocks(page: &str) -> impl Iterator<Item = &str> {
    page.split("```")
        .skip(1)
        .step_by(2)
        .map(|block| block.split_once('\n').unwrap().1.trim_end())
}

fn block(words: &str) -> &'static str {
    let mut documented = blocks(section(PYTHON, "Save state")).chain(blocks(RECOVERY));
    documented
        .find(|block| block.contains(words))
        .unwrap_or_else(|| panic!("no block has `{words}`"))
}

/// Returns a shell for the owner of a node.
pub(crate) fn shell_at(mesh: &TestMesh, number: u32) -> Shell {
    let node = mesh.node(number);
    let shell = Shell::of(node.config.parent().unwrap(), mesh).with("MESH30K_API", &node.api_url());
    shell.with("CONFIG", node.config.to_str().unwrap())
}

/// Runs a shell snippet, retrying until it succeeds. An operator would do the same while the mesh
/// recovers.
#[track_caller]
fn paste(shell: &Shell, block: &str) -> String {
    wait_until(block, WAIT_MAX, || {
        match shell.paste("pasted", block).ended() {
            answer if answer.code == Some(0) => Ok(answer.stdout),
            answer => Err(format!("{answer:?}")),
        }
    })
}

/// Attaches the documentation's counter program as a long-running agent. Each process that it
/// starts appends its pid to a file.
pub(crate) fn attach_counter(shell: &Shell) -> Background {
    let noting = "import os\nwith open('pids', 'a') as pids: print(os.getpid(), file=pids)\n";
    fs::write(
        shell.home().join("counter.py"),
        format!("{noting}{}", block("@agent(")),
    )
    .unwrap();
    let attached = shell.paste(
        "counter",
        &format!(
            "mesh30k agent sdk > mesh30k.py\nexec {}",
            block("--resident").replace("--resident", "--allow anyone --resident")
        ),
    );
    attached.wait_for("is agent");
    attached
}

/// Reads pids from a file and returns those of running processes.
fn living(shell: &Shell, file: &str) -> Vec<u32> {
    let runs = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
    };
    let pids = fs::read_to_string(shell.home().join(file)).unwrap_or_default();
    pids.split_whitespace()
        .map(|pid| pid.parse().unwrap())
        .filter(runs)
        .collect()
}

#[track_caller]
fn only_counter(shell: &Shell) -> u32 {
    let pids = living(shell, "pids");
    assert_eq!(pids.len(), 1, "one instance is to live: {pids:?}");
    pids[0]
}

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal).unwrap();
}

/// Sends a trial request to an agent until it responds, and returns the output.
#[track_caller]
fn ask(mesh: &TestMesh, number: u32, name: &str) -> String {
    let path = format!("/v1/agents/{name}/trial?save_state=true");
    let trial = TrialRequest { input: Vec::new() };
    let once = || {
        ApiClient::new(&mesh.node(number).api_url())
            .as_owner()?
            .post::<_, TrialAnswer>(&path, &trial)
    };
    let answer = wait_until(&format!("{name} answers"), WAIT_MAX, || {
        once().map_err(|error| error.to_string())
    });
    String::from_utf8(answer.output).unwrap()
}

/// Runs `mesh30k doctor --fix` concurrently in all these shells.
pub(crate) fn heal<const N: usize>(shells: [&Shell; N], arguments: &str) -> [HealReport; N] {
    let running = shells.map(|shell| {
        shell.paste(
            "heal",
            &format!("exec mesh30k doctor --fix {arguments} --json"),
        )
    });
    running
        .map(Background::ended)
        .map(|it| serde_json::from_str(&it.stdout).unwrap_or_else(|_| panic!("{it:?}")))
}

/// Counts the heal steps that contain `words`.
pub(crate) fn saying(reports: &[HealReport], words: &str) -> usize {
    let steps = reports.iter().flat_map(|report| &report.steps);
    steps
        .filter(|step| format!("{} {}", step.subject, step.detail).contains(words))
        .count()
}
