//! SIGKILL at random points of a run. The oracles are the ledger, the agent's witness file and the
//! test's own arithmetic.

use std::fmt::Write as _;
use std::thread::sleep;
use std::time::Duration;

use mesh30k_home::store::{Batch, Store, Table};
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_plans_core::api::{Question, RunRow, RunState};
use mesh30k_tests::store::{run_item_key, snapshot};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_closely, wait_until};
use serde_json::json;

use super::{NODE, Scene};

/// A round has four steps. They make three paid calls, one call to the agent and one append.
const CALLS_PER_ROUND: u32 = 5;
const PAID_PER_ROUND: u32 = 3;
/// A kill comes up to this long after a call has finished.
const DELAY_MS_MAX: u64 = 120;

pub(super) fn survive(scene: &mut Scene, rounds: u32, kills: u32) {
    let audit = scene.audit();
    let mut answers = Vec::new();
    let run = scene.run(&plan(rounds), Uftns::ftns(10));
    for kill in 0..kills {
        // The last round is left, so that every kill hits an unfinished run.
        let row = continue_until(
            scene,
            run,
            (rounds - 1) * CALLS_PER_ROUND * kill / kills,
            &mut answers,
        );
        assert_ne!(row.state, RunState::Done, "kill {kill} comes too late");
        sleep(Duration::from_millis(
            u64::from(Hash::of(&kill.to_le_bytes()).0[0]) % DELAY_MS_MAX,
        ));
        scene.crash();
    }
    continue_until(scene, run, rounds * CALLS_PER_ROUND, &mut answers);
    let row = scene.wait_for(run, RunState::Done).run;

    let chain: String = (1..=rounds)
        .map(|round| format!("round {round}."))
        .collect();
    assert_eq!(
        scene.output(run, &format!("chain{rounds}")),
        chain.to_uppercase()
    );
    let appended: String = (1..=rounds)
        .map(|round| format!("[\"LEFT {round}\",\"RIGHT {round}\"]\n"))
        .collect();
    assert_eq!(scene.read("appended"), appended);
    let witness = scene.read("witness");
    let effects: Vec<_> = witness
        .lines()
        .filter(|line| line.starts_with("effect"))
        .collect();
    assert_eq!(
        effects,
        (1..=rounds)
            .map(|round| format!("effect{round}"))
            .collect::<Vec<_>>()
    );

    let statement = audit.so_far();
    let paid = (rounds * PAID_PER_ROUND) as usize;
    assert_eq!(
        (statement.runs(), row.cost_uftns.0),
        (paid, statement.cost_uftns())
    );
    println!(
        "{kills} kills, {} steps, {paid} paid runs, {}; answers: {answers:?}",
        4 * rounds,
        row.cost_uftns
    );
}

/// A random kill rarely hits a write, so this cuts the journals of finished runs where such a kill
/// would.
pub(super) fn interrupted_writes_are_recognised(scene: &mut Scene) {
    let data_dir = scene.mesh.node(NODE).data_dir.clone();
    let paths = ["done", "undone", "changed", "damaged", "truncated"];
    let runs = paths.map(|path| {
        scene.user.write(path, "old,");
        let run = scene.run(
            &format!(r#"file.write(from="new", path="{path}", append=true);"#),
            Uftns::ZERO,
        );
        wait_until("the run has ended", OUTCOME_TIMEOUT, || {
            let summary = snapshot(&data_dir)
                .get(Table::RunItems, &run_item_key(run, "summary"))
                .unwrap();
            summary.ok_or_else(|| "it has no summary".to_owned())
        });
        run
    });
    scene.mesh.kill(NODE);
    let store = Store::open(&data_dir).unwrap();
    for (path, run) in paths.into_iter().zip(runs) {
        let mut batch = Batch::default();
        batch.delete(Table::RunItems, &run_item_key(run, "summary"));
        // The first two records stay. The truncated journal has also lost the start of its write,
        // and is outdated.
        let kept = if path == "truncated" { 1 } else { 2 };
        if path == "truncated" {
            batch.delete(Table::RunItems, &run_item_key(run, "epoch"));
        }
        let records = store
            .scan(Table::Runs, &[[32].as_slice(), &run.0].concat())
            .map(Result::unwrap);
        for (number, (key, json)) in records.enumerate() {
            if number >= kept {
                batch.delete(Table::Runs, &key);
            } else if number == 0 && path == "damaged" {
                let json = String::from_utf8(json)
                    .unwrap()
                    .replacen("budget", "gadget", 1);
                batch.put(Table::Runs, &key, json.as_bytes());
            }
        }
        store.write(batch).unwrap();
    }
    drop(store);
    scene.user.write("undone", "old,");
    scene.user.write("changed", "other");
    scene.restart();

    let states = [
        RunState::Done,
        RunState::Done,
        RunState::Waiting,
        RunState::Failed,
        RunState::Paused,
    ];
    let rows: Vec<_> = runs
        .into_iter()
        .zip(states)
        .map(|(run, state)| scene.wait_for(run, state).run)
        .collect();
    assert_eq!(
        ["done", "undone", "changed"].map(|path| scene.read(path)),
        ["old,new", "old,new", "other"]
    );
    assert_eq!(scene.read("truncated"), "old,new");
    assert!(
        rows[3]
            .reason
            .as_ref()
            .unwrap()
            .contains("its record 0 in the store"),
        "{rows:?}"
    );
    assert_eq!(
        scene.command(runs[3], "cancel", &json!({})).unwrap().state,
        RunState::Cancelled
    );
    scene.command(runs[4], "cancel", &json!({})).unwrap();
}

fn plan(rounds: u32) -> String {
    // The cache would hide a call that is made twice.
    let upper = r#"program="builtin:toolbox", args=["upper"], on="remote", cache=false"#;
    let mut source = String::new();
    for round in 1..=rounds {
        let (chain, after) = match round - 1 {
            0 => (String::new(), String::new()),
            before => (
                format!("${{chain{before}}}"),
                format!(", after=append{before}"),
            ),
        };
        writeln!(
            source,
            r#"chain{round} = wasm.run({upper}, stdin="{chain}round {round}."{after});
            pair{round} = wasm.run({upper}, each=["left {round}", "right {round}"]{after});
            effect{round} = agent.ask(agent="witness", input="effect{round}", retries=2, after=chain{round});
            append{round} = file.write(from="${{pair{round}}}\n", path="appended", append=true, after=effect{round});"#
        )
        .unwrap();
    }
    source
}

/// Answers the run's questions until this many calls are done.
fn continue_until(scene: &Scene, run: Hash, calls: u32, answers: &mut Vec<&str>) -> RunRow {
    wait_closely(
        &format!("{calls} calls are done"),
        2 * OUTCOME_TIMEOUT,
        || {
            let detail = scene.detail(run);
            assert!(
                !matches!(detail.run.state, RunState::Failed | RunState::Paused),
                "{:?}",
                detail.run
            );
            for question in &detail.questions {
                let answer = decide(scene, question);
                scene.answer(run, question, answer).unwrap();
                answers.push(answer);
            }
            if detail.run.calls_done >= calls {
                Ok(detail.run)
            } else {
                Err(format!("{:?}", detail.run))
            }
        },
    )
}

fn decide(scene: &Scene, question: &Question) -> &'static str {
    assert!(question.step.starts_with("effect"), "{question:?}");
    // The agent has one slot. Once it has answered the probe, the interrupted job is no longer
    // running.
    scene.user.write("probe", "probe");
    wait_until("the agent answers", OUTCOME_TIMEOUT, || {
        match scene.user.run("run witness < probe") {
            output if output.code == Some(0) => Ok(()),
            output => Err(output.stderr),
        }
    });
    if scene
        .read("witness")
        .lines()
        .any(|line| line == question.step)
    {
        "skip"
    } else {
        "retry"
    }
}
