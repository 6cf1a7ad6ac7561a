//! Event operations (cascade, broadcast, ask) from the command line, against a small mesh of real
//! processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mesh30k_tests::cli::{CommandOutput, Shell, unwrapped};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;
use serde_json::Value;

struct Setup {
    mesh: TestMesh,
    shell: Shell,
    home: PathBuf,
    /// The number of agents, excluding people.
    machines: u64,
}

impl Setup {
    fn json(&self, words: &[&str]) -> Value {
        let words: Vec<&str> = words.iter().copied().chain(["--json"]).collect();
        let answer = self.shell.run(&words);
        assert_eq!(answer.code, Some(0), "{words:?}: {answer:?}");
        serde_json::from_str(&answer.stdout).unwrap()
    }

    fn says(&self, words: &[&str]) -> String {
        let answer = self.shell.run(words);
        assert_eq!(answer.code, Some(0), "{words:?}: {answer:?}");
        answer.stdout
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn number(value: &Value, path: &str) -> u64 {
    value
        .pointer(path)
        .and_then(Value::as_u64)
        .unwrap_or_else(|| panic!("no number at {path} of {value}"))
}

fn word<'a>(value: &'a Value, path: &str) -> &'a str {
    value
        .pointer(path)
        .and_then(Value::as_str)
        .unwrap_or_else(|| panic!("no text at {path} of {value}"))
}

fn refused(answer: &CommandOutput, code: i32, parts: &[&str]) {
    assert_eq!(answer.code, Some(code), "{answer:?}");
    for part in parts {
        assert!(
            answer.stderr.contains(part),
            "`{part}` is not in: {}",
            answer.stderr
        );
    }
}

#[test]
fn event_operations_work_end_to_end() {
    let home = tempfile::tempdir().unwrap();
    let mesh = TestMesh::start(3, 3, 60);
    let shell = Shell::of(home.path(), &mesh);
    let mut setup = Setup {
        mesh,
        shell,
        home: home.path().to_owned(),
        machines: 0,
    };
    setup.machines = number(
        &setup.json(&["event", "cascade", "--wait-all"]),
        "/selected",
    );
    assert!(setup.machines >= 40, "{}", setup.machines);
    let at_a_host =
        unwrapped(&setup.says(&["doctor", "late", "--api", &setup.mesh.node(2).api_url()]));
    assert!(
        at_a_host.contains("Of this node's agents, ") && !at_a_host.contains("agents, 0 acted"),
        "{at_a_host}"
    );
    plans(&setup);
    filters(&setup);
    cascades(&setup);
    questions(&setup);
    plan_step(&setup);
    queries(&setup);
    mistakes(&setup);
    frozen_parts_are_shown(&setup);
    dead_node_stays_enrolled(&mut setup);
}

fn plans(setup: &Setup) {
    let needs_us = |sure| {
        number(
            &setup.json(&["event", "cascade", "--dry-run", "--confidence", sure]),
            "/needs_us",
        )
    };
    assert!(needs_us("50%") < needs_us("100%"));
    let drawn = setup.says(&["event", "cascade", "--dry-run"]);
    assert!(
        drawn.matches("← T").count() == 1 && drawn.lines().count() > 8,
        "{drawn}"
    );
}

fn filters(setup: &Setup) {
    let all = setup.json(&["event", "ask", "class"]);
    let said: u64 = all["answers"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| number(row, "/1"))
        .sum();
    assert_eq!(
        said,
        number(&all, "/acted"),
        "every counted agent has an answer: {all}"
    );
    let one = setup.json(&["event", "cascade", "--to", "7"]);
    assert_eq!(
        (number(&one, "/selected"), number(&one, "/agents/0/agent")),
        (1, 7),
        "{one}"
    );
    let able = setup.json(&[
        "event",
        "ask",
        "class",
        "--capability",
        "compute",
        "--class",
        "B,C",
    ]);
    assert!(
        able["classes"]
            .as_array()
            .unwrap()
            .iter()
            .all(|row| ["B", "C"].contains(&word(row, "/class"))),
        "{able}"
    );
}

fn cascades(setup: &Setup) {
    let steps = |mode: &str| {
        let answer = setup
            .shell
            .run(&["event", "cascade", "--mode", mode, "--json"]);
        let result: Value =
            serde_json::from_str(&answer.stdout).unwrap_or_else(|_| panic!("{answer:?}"));
        assert_eq!(
            answer.code,
            Some(i32::from(result["reached"] != true)),
            "{answer:?}"
        );
        (result["steps"].as_array().unwrap().clone(), result)
    };
    let (wave, result) = steps("wave");
    let reach: Vec<&str> = wave.iter().map(|step| word(step, "/reach")).collect();
    assert_eq!(reach, ["sectors", "clusters", "agents"], "{result}");
    for step in &wave {
        assert_eq!(
            (number(step, "/enrolled"), number(step, "/threshold_ppm")),
            (setup.machines, 980_000),
            "{result}"
        );
    }
    assert!(
        wave[..2]
            .iter()
            .all(|step| number(step, "/ready") == setup.machines),
        "all are answered for: {result}"
    );

    let (parallel, result) = steps("parallel");
    assert_eq!(
        (parallel.len(), number(&parallel[0], "/threshold_ppm")),
        (1, 900_000),
        "{result}"
    );

    let (classes, result) = steps("priority-first");
    let order: Vec<&str> = classes
        .iter()
        .map(|step| word(step, "/classes/0"))
        .collect();
    assert_eq!(order, ["D", "C", "B", "A", "E"], "{result}");
    let wanted: Vec<u64> = classes
        .iter()
        .map(|step| number(step, "/threshold_ppm"))
        .collect();
    assert_eq!(wanted, [990_000, 980_000, 950_000, 900_000, 850_000]);
    assert_eq!(
        classes
            .iter()
            .map(|step| number(step, "/enrolled"))
            .sum::<u64>(),
        setup.machines,
        "{result}"
    );
    assert_eq!(
        word(&result, "/state"),
        "done",
        "a missed threshold is noted, and it goes on: {result}"
    );
}

fn questions(setup: &Setup) {
    let sample = setup.json(&[
        "event",
        "ask",
        "what is your context hash?",
        "--sample",
        "10",
    ]);
    assert_eq!(number(&sample, "/selected"), 10, "{sample}");
    assert_eq!(
        number(&sample, "/agreement/differing"),
        0,
        "all act by the same rules: {sample}"
    );
    let heard = number(&sample, "/agreement/agreeing") + number(&sample, "/agreement/silent");
    assert_eq!(heard, 10, "{sample}");
    assert_eq!(
        sample["at_us"], sample["plan"]["now_us"],
        "a question waits for no T: {sample}"
    );
    let classes = setup.json(&["event", "ask", "class", "--confidence", "99%"]);
    assert!(
        number(&classes, "/at_us") > number(&classes, "/plan/now_us"),
        "`hold` waits for T: {classes}"
    );
    assert!(
        number(&classes, "/agreement/divergence_ppm") > 0,
        "classes differ: {classes}"
    );
    let shown = setup.says(&["event", "ask", "class"]);
    assert!(
        shown.contains("agreement: ") && shown.contains("differ"),
        "{shown}"
    );

    let newest = || setup.json(&["event", "list"])[0]["event"].clone();
    let before = newest();
    refused(
        &setup.shell.run(&["event", "ask", "What is 2+2?"]),
        2,
        &["unknown question", "context_hash, class"],
    );
    assert!(
        before.is_string() && newest() == before,
        "no event was started"
    );

    let shown = setup.says(&["event", "broadcast", "maintenance at noon"]);
    assert!(
        shown.contains(&format!("({} emulated) acted", setup.machines)),
        "{shown}"
    );
}

fn plan_step(setup: &Setup) {
    let run = |plan: &str| {
        fs::write(setup.home.join("stages.plan"), plan).unwrap();
        setup.shell.run(&["plan", "run", "stages.plan", "--yes"])
    };
    let fails = |plan: &str, words: &str| {
        let answer = run(plan);
        let said = unwrapped(&format!("{}{}", answer.stdout, answer.stderr));
        assert!(answer.code != Some(0) && said.contains(words), "{answer:?}");
    };
    let stages = r#"
        first = event.start(payload="go", min="50%");
        file.write(from={first: first}, path="stages.json");"#;
    fails(stages, "not an operator");
    let data_dir = &setup.mesh.node(1).data_dir;
    let session = setup.says(&[
        "event",
        "session",
        "--for",
        text(&data_dir.join("keys/account.key")),
    ]);
    fs::write(data_dir.join("plans/event.session"), session).unwrap();

    let done = run(stages);
    assert_eq!(done.code, Some(0), "{done:?}");
    let result: Value =
        serde_json::from_slice(&fs::read(setup.home.join("stages.json")).unwrap()).unwrap();
    assert_eq!(number(&result, "/first/agents"), setup.machines);
}

fn queries(setup: &Setup) {
    let found = setup.json(&["mesh", "find", "--capability", "compute", "-n", "5"]);
    let scores: Vec<u64> = found
        .as_array()
        .unwrap()
        .iter()
        .map(|row| number(row, "/score"))
        .collect();
    assert!(scores.len() == 5 && scores.is_sorted(), "{found}");
    let sum = |by: &str, field: &str| -> u64 {
        let rows = setup.json(&["mesh", "statistics", "--by", by]);
        rows.as_array()
            .unwrap()
            .iter()
            .map(|row| number(row, field))
            .sum()
    };
    assert_eq!(
        [sum("sector", "/agents"), sum("cluster", "/agents")],
        [sum("mesh", "/agents"); 2]
    );
    assert_eq!(sum("mesh", "/agents"), 60);

    // Sector voters sample agent history every 15 s. In a mesh of three nodes, each node is a voter
    // of every sector.
    let history = wait_until("the history of agent 7", Duration::from_secs(40), || {
        let answer = setup
            .shell
            .run(&["mesh", "history", "--agent", "7", "--json"]);
        serde_json::from_str::<Value>(&answer.stdout).map_err(|_| answer.stderr)
    });
    assert!(
        number(&history, "/periods/0/mean_us") > 0 && number(&history, "/now_us") > 0,
        "{history}"
    );
    let unknown = setup.shell.run(&["mesh", "history", "--agent", "999999"]);
    refused(&unknown, 4, &["no history of agent 999999"]);
}

fn mistakes(setup: &Setup) {
    let run = |words: &[&str]| setup.shell.run(words);
    refused(
        &run(&["event", "cascade", "--to", "3,999999"]),
        4,
        &["1 agents", "agent 999999", "not on the ledger"],
    );
    refused(
        &run(&["event", "cascade", "--sector", "77"]),
        4,
        &["selects no agent", "widen its scope"],
    );
    refused(
        &run(&["event", "cascade", "--capability", "fly"]),
        4,
        &["capability", "fly", "sense, actuate"],
    );
    refused(
        &run(&["event", "cascade", "--in", "5ms"]),
        4,
        &["insufficient lead time: needs", "has", "earliest"],
    );
    refused(
        &run(&["event", "cascade", "--min", "150%"]),
        2,
        &["--min", "1% to 100%"],
    );
    let long = "x".repeat(64 * 1_024 + 1);
    refused(
        &run(&["event", "broadcast", &long]),
        2,
        &["65536 bytes", "--file"],
    );
    refused(
        &run(&["event", "broadcast", "hi", "--key", "alice"]),
        4,
        &["not an operator"],
    );
    let granted = run(&["event", "session", "--for", "alice", "--duration", "10m"]);
    assert_eq!(granted.code, Some(0), "{granted:?}");
    let file = setup.home.join("alice.session");
    fs::write(&file, &granted.stdout).unwrap();
    let told = setup.json(&[
        "event",
        "broadcast",
        "hi",
        "--key",
        "alice",
        "--session",
        text(&file),
    ]);
    assert_eq!(
        number(&told, "/selected"),
        setup.machines,
        "a session is a right"
    );
    let other = run(&[
        "event",
        "broadcast",
        "hi",
        "--key",
        "bob",
        "--session",
        text(&file),
    ]);
    refused(
        &other,
        4,
        &["has an invalid signature or was issued for a different key"],
    );
}

fn frozen_parts_are_shown(setup: &Setup) {
    setup.says(&[
        "freeze",
        "--scope",
        "cluster:0-0",
        "--reason",
        "drill",
        "--duration",
        "5m",
    ]);
    for words in [&["status"][..], &["mesh", "tree"]] {
        let shown = setup.says(words);
        assert!(
            shown.contains("FROZEN") && shown.contains(" UTC"),
            "{shown}"
        );
    }
    setup.says(&["thaw", "--scope", "cluster:0-0", "--reason", "drill over"]);
    assert!(!setup.says(&["mesh", "tree"]).contains("FROZEN"));
}

fn dead_node_stays_enrolled(setup: &mut Setup) {
    setup.mesh.kill(3);
    let words = ["event", "ask", "state"];
    let partial = wait_until("a question without node 3", Duration::from_secs(60), || {
        let ready = setup.mesh.api(1).text("/readyz").unwrap();
        assert!(ready.starts_with("ready"), "the others serve: {ready}");
        // Use a high priority: with a third of its agents lost, the mesh soon refuses normal
        // events. Ask at once, because `hold` could replace all the dead agents with standbys.
        let answer = setup
            .shell
            .run(&[&words[..], &["--priority", "3", "--json"]].concat());
        match serde_json::from_str::<Value>(&answer.stdout) {
            Ok(value) if word(&value, "/quorum") != "PROCEED" => Ok(value),
            Ok(value) => Err(value.to_string()),
            Err(_) => Err(format!("{answer:?}")),
        }
    });
    assert_eq!(number(&partial, "/selected"), setup.machines, "{partial}");
    assert!(number(&partial, "/transit") > 0, "{partial}");
}
