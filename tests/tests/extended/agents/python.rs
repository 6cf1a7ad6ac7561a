//! The Python SDK, installed with pip: the examples of docs/guides/python.md, and agents that call
//! each other.

use std::fs;
use std::path::Path;
use std::time::Duration;

use mesh30k_api::agents::AttachedRow;
use mesh30k_api::tasks::TaskPage;
use mesh30k_api::tokens::TokenRow;
use mesh30k_ledger::types::Uftns;
use mesh30k_tests::cli::{Background, Shell, unwrapped};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::tools::installed;
use mesh30k_tests::wait::wait_until;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const PAGE: &str = include_str!("../../../../docs/guides/python.md");
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Each agent's node and command line.
const AGENTS: [(&str, u32, &str); 6] = [
    ("poet", 2, "poet.py"),
    ("back", 2, "nested.py back"),
    ("parrot", 2, "parrot.py"),
    ("editor", 1, "editor.py"),
    ("front", 1, "nested.py front"),
    ("thrifty", 1, "nested.py thrifty"),
];

/// Returns the guide's first code block that contains `words`.
pub(super) fn block(words: &str) -> &'static str {
    mesh30k_tests::guide::block(PAGE, words)
}

#[test]
fn python_actions_start_once_and_only_in_their_window() {
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path());
    fs::write(home.path().join("mesh30k.py"), shell.run_ok("agent sdk")).unwrap();
    fs::write(
        home.path().join("test_events.py"),
        include_str!("test_events.py"),
    )
    .unwrap();
    succeeds(shell.paste("events", "python3 test_events.py"));
}

#[test]
fn python_agents_stream_and_call_each_other_within_limits() {
    let home = tempfile::tempdir().unwrap();
    let installing = install(home.path());
    let mesh = TestMesh::start(2, 1, 4);
    succeeds(installing);
    let here = Shell::at(home.path(), &mesh, 1).with_wasi_programs();
    let accounts: Vec<String> = mesh
        .api(1)
        .nodes()
        .unwrap()
        .iter()
        .map(|row| row.account.to_string())
        .collect();
    let callers = accounts.join(" ");
    let [_poet, back, _parrot, _editor, _front, thrifty] = AGENTS.map(|(name, node, command)| {
        Shell::at(home.path(), &mesh, node)
            .with("CALLERS", &callers)
            .paste(name, &format!("exec venv/bin/python {command}"))
    });
    for node in [1, 2] {
        wait_until("the node lists all agents", WAIT_MAX, || {
            let found = Shell::at(home.path(), &mesh, node)
                .run_ok("mesh find --capability attached --json");
            if AGENTS.iter().all(|(name, ..)| found.contains(name)) {
                Ok(())
            } else {
                Err(found)
            }
        });
    }
    assert_eq!(
        here.run_ok("run editor --text rain").trim(),
        "AN ODE TO RAIN"
    );
    agent_cannot_spend_for_strangers(&here);
    answers_stream_and_stop(&here, &thrifty);
    only_free_work_is_allowed_by_default(&here, &mesh);
    unfinished_calls_are_not_paid(&here, &mesh, &back);
    paid_calls_keep_to_deadline_and_limit(&here, &mesh);
}

/// Writes the agents' programs to `home`, and starts to install the SDK there.
fn install(home: &Path) -> Background {
    std::os::unix::fs::symlink(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli"),
        home.join("cli"),
    )
    .unwrap();
    fs::write(home.join("nested.py"), include_str!("nested.py")).unwrap();
    for file in ["poet.py", "parrot.py", "editor.py"] {
        fs::write(home.join(file), block(&format!("# {file}"))).unwrap();
    }
    Shell::new(home).paste(
        "install",
        &format!("python3 -m venv venv\nvenv/bin/{}", block("pip install")),
    )
}

/// Runs mypy on the SDK, and on a program that imports the installed package, which needs
/// `py.typed`.
#[test]
fn sdk_passes_mypy() {
    let mypy = installed("checkers").join("bin/mypy");
    let home = tempfile::tempdir().unwrap();
    succeeds(install(home.path()));
    let mypy = format!(
        "'{}' --strict --python-executable venv/bin/python",
        mypy.display()
    );
    succeeds(
        Shell::new(home.path()).paste("mypy", &format!("{mypy} cli/sdk/mesh30k\n{mypy} nested.py")),
    );
}

fn answers_stream_and_stop(here: &Shell, thrifty: &Background) {
    let token: Value =
        serde_json::from_str(&here.run_ok("node token add client --spend 5 --json")).unwrap();
    let ask = |model: &str, text: &str, filter: &str| {
        let body = json!({"model": model, "stream": true, "messages": [{"role": "user", "content": text}]});
        let headers = format!(
            "-H 'Authorization: Bearer {}' -H 'Content-Type: application/json'",
            token["token"].as_str().unwrap()
        );
        let curl = format!(
            "curl -sNi --noproxy '*' {headers} -d '{body}' $MESH30K_API/openai/v1/chat/completions"
        );
        succeeds(here.paste("curl", &format!("{curl} | {filter}")))
    };
    let said = ask("parrot", "pieces of eight", "cat");
    let chunks = said
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line.strip_prefix("data: ")?).ok());
    let text: String = chunks
        .filter_map(|it| {
            it["choices"][0]["delta"]["content"]
                .as_str()
                .map(str::to_owned)
        })
        .collect();
    assert_eq!(text, "pieces of eight ", "{said}");
    // An endless answer can arrive only as a stream.
    assert!(ask("thrifty", "endless", "grep -m 1 more").contains("more"));
    thrifty.wait_for("thrifty was closed");
    let refused = ask("thrifty", "invalid", "cat");
    assert!(
        refused.starts_with("HTTP/1.1 400") && refused.contains("I do not understand"),
        "{refused}"
    );
}

/// Any caller could use up the limit with calls that fail, or that it does not pay for.
fn agent_cannot_spend_for_strangers(here: &Shell) {
    let answer = here.run(&[
        "agent",
        "attach",
        "lavish",
        "--allow=anyone",
        "--spend",
        "1",
        "--no-trial",
        "--",
        "cat",
    ]);
    assert!(
        answer.code != Some(0) && unwrapped(&answer.stderr).contains("name its callers"),
        "{answer:?}"
    );
}

fn only_free_work_is_allowed_by_default(here: &Shell, mesh: &TestMesh) {
    let said = here.run_ok("run thrifty --text work");
    assert!(
        said.starts_with(r"free {'b': b'\xff'} 3 401 401 401 401 calling back: "),
        "{said}"
    );
    assert!(
        said.contains("may not spend") && said.contains("--spend"),
        "{said}"
    );
    let reliability = || owner_get::<AttachedRow>(mesh, 1, "/v1/agents/thrifty").reliability_ppm;
    let before = reliability();
    fails(here, "thrifty --text nonsense", "raised ValueError");
    assert!(reliability() >= before);
}

fn unfinished_calls_are_not_paid(here: &Shell, mesh: &TestMesh, back: &Background) {
    fails(here, "front --text circle", "call cycle");
    assert_eq!(here.run_ok("run front --text abandon").trim(), "true");
    back.wait_for("back was cancelled");
    fails(here, "front --text hang --timeout 1s", "timeout");
    assert_eq!(
        (paid_calls(mesh, 1, "back"), paid_calls(mesh, 2, "front")),
        (0, 0)
    );
}

fn paid_calls_keep_to_deadline_and_limit(here: &Shell, mesh: &TestMesh) {
    let seen: Value =
        serde_json::from_str(&here.run_ok("run front --text deadline --timeout 5m")).unwrap();
    assert!(
        (200.0..300.0).contains(&seen["remaining"].as_f64().unwrap()) && seen["depth"] == 1,
        "{seen}"
    );
    assert_eq!(here.run_ok("run front --text retry").trim(), "1");
    assert_eq!(paid_calls(mesh, 1, "back"), 2);
    fails(here, "front --text squander", "left to spend");
    let rows: Vec<TokenRow> = owner_get(mesh, 1, "/v1/tokens");
    let row = rows
        .iter()
        .find(|row| row.name.as_str() == "front")
        .unwrap();
    assert_eq!(paid_calls(mesh, 1, "back"), 3);
    assert!(
        (Uftns(60_000)..=row.limit_uftns).contains(&row.spent_uftns),
        "{row:?}"
    );
}

/// Waits until the tasks of `node` are settled, and counts those that paid the agent `name`.
fn paid_calls(mesh: &TestMesh, node: u32, name: &str) -> usize {
    wait_until("all tasks are settled", WAIT_MAX, || {
        let TaskPage { tasks, .. } = owner_get(mesh, node, "/v1/tasks");
        let paid = tasks
            .iter()
            .filter(|task| task.label == name && !task.bill.cost_uftns.is_zero())
            .count();
        if tasks.iter().all(|task| task.is_settled) {
            Ok(paid)
        } else {
            Err(format!("{tasks:?}"))
        }
    })
}

fn owner_get<T: DeserializeOwned>(mesh: &TestMesh, node: u32, path: &str) -> T {
    mesh.api(node).as_owner().unwrap().get(path).unwrap()
}

#[track_caller]
fn fails(here: &Shell, task: &str, words: &str) {
    let answer = here.run(
        &["run"]
            .into_iter()
            .chain(task.split(' '))
            .collect::<Vec<_>>(),
    );
    assert!(
        answer.code != Some(0) && unwrapped(&answer.stderr).contains(words),
        "{answer:?}"
    );
}

#[track_caller]
fn succeeds(command: Background) -> String {
    let answer = command.ended();
    assert_eq!(answer.code, Some(0), "{answer:?}");
    answer.stdout
}
