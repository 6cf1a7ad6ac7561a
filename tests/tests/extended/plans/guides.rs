//! `mesh30k plan`: its guides, its examples and its prompts, on a mesh of one machine.

use std::collections::BTreeMap;
use std::{fs, thread};

use mesh30k_client::ApiClient;
use mesh30k_plans_core::api::{PlanDetail, PlanRequest};
use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::{Background, CommandOutput, Shell, unwrapped};
use mesh30k_tests::guide;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/extended/plans");

#[test]
fn guides_and_examples_work_on_one_machine() {
    let home = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let shell = Shell::new(home.path());
    let [p2p, api] = [(); 2].map(|()| ports.free().unwrap());
    let init = format!(
        "exec mesh30k init lab --region KE --listen /ip4/127.0.0.1/tcp/{p2p} --api-listen \
         127.0.0.1:{api}"
    );
    let start = || {
        let node = shell.paste("node", &init);
        node.wait_for("Ctrl-C stops the node");
        node
    };
    checks_without_node(&shell);
    let node = start();
    let address = format!("http://127.0.0.1:{api}");
    thread::scope(|scope| {
        let elsewhere = tempfile::tempdir().unwrap();
        scope.spawn(|| first_guide(&shell));
        examples(&Shell::new(elsewhere.path()).with("MESH30K_API", &address));
    });
    let terminal = shell
        .paste("terminal", &format!("exec python3 {FOLDER}/terminal.py"))
        .ended();
    assert_eq!(terminal.code, Some(0), "{terminal:?}");
    proposal_is_shown_in_full(&shell, &address);
    follows_across_restart(&shell, node, start);
}

fn plan(shell: &Shell, arguments: &str, code: i32) -> CommandOutput {
    let output = shell.run(
        &["plan"]
            .into_iter()
            .chain(arguments.split(' '))
            .collect::<Vec<_>>(),
    );
    assert_eq!(output.code, Some(code), "{arguments}: {output:?}");
    output
}

fn read(shell: &Shell, path: &str) -> String {
    fs::read_to_string(shell.home().join(path)).unwrap()
}

fn checks_without_node(shell: &Shell) {
    plan(shell, "examples aggregate --out copy", 0);
    assert!(
        plan(shell, "examples aggregate --out copy", 2)
            .stderr
            .contains("already exists")
    );
    let valid = plan(shell, "check copy/aggregate.plan", 0);
    assert!(
        valid.stdout.contains("file.read") && valid.stderr.contains("No node"),
        "{valid:?}"
    );
    fs::write(shell.home().join("bad.plan"), "a = 1;\nb = wasm.rnu();\n").unwrap();
    assert!(
        plan(shell, "check bad.plan", 1)
            .stderr
            .contains("bad.plan:2:5")
    );
}

fn first_guide(shell: &Shell) {
    let said = guide::run_in(shell, "docs/guides/plans.md#Write your own plan");
    assert_eq!(
        read(shell, "first-plan/totals.csv"),
        "Lima,2,32.000\nOslo,1,5.000\n"
    );
    for words in [
        r#"["LIMA","OSLO"] after 3 rounds"#,
        "no sums today\nthe program exited with code",
        "is intact",
        "no longer scheduled",
    ] {
        assert!(said.contains(words), "no `{words}` in {said}");
    }
    for words in ["LIMA times 1\n", "OSLO times 3\n", "CAIRO times 1\n"] {
        assert!(said.contains(words), "no `{words}` in {said}");
    }
    let refused = plan(
        shell,
        "run first-plan/shout.plan --arg text=a --arg count=11",
        2,
    )
    .stderr;
    assert!(
        unwrapped(&refused).contains("integer from 1 to 10"),
        "{refused}"
    );
}

fn examples(shell: &Shell) {
    let model = shell.paste("model", &format!("exec python3 {FOLDER}/guide_model.py"));
    model.wait_for("listens");
    let server = model.said().split(' ').next().unwrap().to_owned();
    let agent = shell.paste(
        "agent",
        &format!("exec mesh30k agent attach --model stand-in --server {server} --no-trial"),
    );
    wait_until("the model is attached", OUTCOME_TIMEOUT, || {
        shell
            .run_ok("model list")
            .contains("stand-in")
            .then_some(())
            .ok_or_else(|| agent.said())
    });
    let _ = guide::run_in(shell, "docs/guides/plans.md#Run the example plans");
    check_aggregate(shell);
    check_control(shell);
    check_repair(shell);

    let answer = read(shell, "answer.txt");
    let sources: Vec<_> = answer
        .lines()
        .filter_map(|line| line.strip_prefix("Source: "))
        .collect();
    let unverified = "the model's knowledge, not verified";
    assert_eq!(
        sources,
        [
            "notes.txt: The observatory's battery stores 12 kWh.",
            unverified,
            unverified
        ],
        "{answer}"
    );
    check_solve(shell);

    let tickets = read(shell, "review/tickets.csv");
    let labels = ["label", "bug", "billing", "feature", "bug", "billing"];
    let expected: String = tickets
        .lines()
        .zip(labels)
        .map(|(row, label)| format!("{row},{label}\n"))
        .collect();
    assert_eq!(read(shell, "review/labels.csv"), expected);
    let prompts = read(shell, "prompts.jsonl");
    let asked: Vec<_> = tickets
        .lines()
        .map(|row| prompts.matches(&json!(row).to_string()).count())
        .collect();
    assert_eq!(
        asked,
        [0, 0, 1, 1, 1, 1],
        "only new rows reach the model, and only once"
    );
}

/// The guide has run `solve` again with another question.
fn check_solve(shell: &Shell) {
    let prompts = read(shell, "prompts.jsonl");
    let context = [
        "stores 12 kWh",
        "[2] What about the weather?",
        "a second battery",
        "What about the chemistry?",
    ];
    let has_context = |prompt: &&str| context.iter().all(|words| prompt.contains(words));
    let fallback = prompts
        .lines()
        .filter(has_context)
        .find(|prompt| !prompt.contains("[3]"));
    assert!(
        fallback.is_some(),
        "the last part lacks the notes, the findings or the question: {prompts}"
    );

    let log = unwrapped(&plan(shell, "logs solve", 0).stdout);
    assert!(
        log.contains("outline was answered by model stand-in on "),
        "{log}"
    );
    let shown = unwrapped(&plan(shell, "show solve", 0).stdout);
    assert!(shown.contains("outline stand-in "), "{shown}");
}

fn check_repair(shell: &Shell) {
    let report = read(shell, "repaired.txt");
    for words in [
        "passed at first: true, at the end: true, attempts: 1\n",
        "passed at first: false, at the end: true, attempts: 2\n",
        "passed at first: false, at the end: false, attempts: 3\n",
        "1 of 3 drafts passed at first, and 2 at the end.\n",
        "ordered[~half]) / 2\n",
    ] {
        assert!(report.contains(words), "no `{words}` in {report}");
    }
}

fn check_control(shell: &Shell) {
    plan(shell, "examples control --out loop", 0);
    let source = read(shell, "loop/control.plan");
    let (_, attach) = source
        .lines()
        .find_map(|line| line.split_once("directory: "))
        .unwrap();
    let attached = shell.paste("dial", &format!("cd loop && {attach}")).ended();
    assert_eq!(attached.code, Some(0), "{attached:?}");
    assert_eq!(
        plan(shell, "run loop/control.plan --yes", 0).stdout.trim(),
        "5"
    );
    assert_eq!(read(shell, "loop/turns.log"), "2\n2\n1\n");
}

fn check_aggregate(shell: &Shell) {
    let data = read(shell, "aggregate/earthquakes.csv");
    let mut regions = BTreeMap::<&str, (u64, u64)>::new();
    for row in data.lines().skip(1) {
        let fields: Vec<_> = row.split(',').collect();
        let region = regions.entry(fields[1]).or_default();
        *region = (region.0 + 1, region.1 + fields[4].parse::<u64>().unwrap());
    }
    let rows: String = regions
        .iter()
        .map(|(region, (rows, felt))| format!("{region},{rows},{felt}.000\n"))
        .collect();
    assert_eq!(
        read(shell, "aggregate/by-region.csv"),
        format!("region,earthquakes,felt_reports\n{rows}")
    );
}

fn proposal_is_shown_in_full(shell: &Shell, address: &str) {
    let token = shell.run_ok("node token add helper");
    let request = PlanRequest {
        source: "# a remark\nfile.write(from=file(\"code/run.py\"), path=\"copy.py\");".into(),
        name: "proposal".into(),
        files: BTreeMap::from([("code/run.py".into(), "print(1)\n\u{1b}[2J\u{202e}".into())]),
        ..PlanRequest::default()
    };
    let stored: PlanDetail = ApiClient::new(address)
        .with_token(token.trim())
        .post("/v1/plans", &request)
        .unwrap();
    let hash = format!("{:.16}", stored.plan.hash.to_string());
    assert!(unwrapped(&plan(shell, "list", 0).stdout).contains(&format!("{hash} proposal medium")));
    let report = plan(shell, &format!("run {hash}"), 4).stderr;
    for words in [
        "\n  | # a remark\n",
        "\n  | print(1)\n  | \\u001b[2J\\u202e\n",
        &format!("mesh30k plan approve {hash}"),
    ] {
        assert!(report.contains(words), "no `{words}` in {report}");
    }
    plan(shell, "approve proposal", 2);
    assert!(
        plan(shell, &format!("approve {hash}"), 4)
            .stderr
            .contains("\n  | # a remark\n")
    );
    plan(shell, &format!("run {hash}"), 4);
    plan(shell, &format!("approve {hash} --yes"), 0);
    assert_eq!(plan(shell, &format!("run {hash}"), 0).stdout, "");
}

fn follows_across_restart(shell: &Shell, node: Background, start: impl Fn() -> Background) {
    let source = r#"plan(parameters={word: {default: "other"}}); human.ask(question="Which?", check=result == word);"#;
    fs::write(shell.home().join("slow.plan"), source).unwrap();
    let run = shell.paste(
        "run",
        "exec mesh30k plan run slow.plan --yes --arg word=right 2>&1",
    );
    run.wait_for("mesh30k plan answer");
    drop(node);
    run.wait_for("The node is unavailable");
    let _node = start();
    plan(shell, "answer slow wrong", 0);
    assert_eq!(run.ended().code, Some(1));
    let log = plan(shell, "logs slow", 0).stdout;
    assert!(
        log.contains("[redacted]") && !log.contains("wrong"),
        "{log}"
    );
    assert!(log.contains(r#"argument word="right""#), "{log}");
    plan(shell, "resume slow", 0);
    plan(shell, "answer slow", 0);
    plan(shell, "pause slow", 0);
    plan(shell, "wait slow", 6);
    plan(shell, "resume slow", 0);
    plan(shell, "answer slow right", 0);
    let report: Value = serde_json::from_str(&plan(shell, "wait --json", 0).stdout).unwrap();
    assert_eq!(
        (&report["run"]["state"], &report["result"]),
        (&json!("done"), &json!("right"))
    );
}
