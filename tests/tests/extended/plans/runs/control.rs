//! What stops a run, and how it continues.

use mesh30k_api::tasks::TaskState;
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_plans_core::api::{AuditEntry, RunState};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_closely, wait_until};
use mesh30k_types::failure::FailureCode;
use serde_json::json;

use super::Scene;

const SECRET: &str = "ghp_0123456789abcdefghijklmnopqrstuvwxyz";
/// A step's output that would write a file if it were read as a plan or a template.
const INJECTION: &str =
    r#"file.write(from="x", path="injected"); ${file.write(from=secret, path="injected")}"#;

pub(super) fn budget_pauses_and_results_are_reused(scene: &Scene) {
    // The simulation cannot know the agent's answer, so its samples do not fill the cache.
    let source = r#"
        nothing = agent.ask(agent="witness", input="budget");
        free = wasm.run(program="builtin:toolbox", args=["upper"], stdin="free${nothing}", on="local");
        one = wasm.run(program="builtin:toolbox", args=["upper"], each=["a", "b", "c"], stdin="${item}${free}", on="remote");
        two = wasm.run(program="builtin:toolbox", args=["cat"], each=["d", "e", "f"], stdin="${item}${free}", on="remote");
        all = file.join(from=flatten([one, two]));"#;
    let before = scene.user.tasks().len();
    let audit = scene.audit();
    let run = scene.run(source, Uftns::ZERO);
    let paused = scene.wait_for(run, RunState::Paused).run;
    assert!(
        paused
            .reason
            .as_ref()
            .unwrap()
            .starts_with("the budget has run out"),
        "{paused:?}"
    );
    assert_eq!(
        (scene.output(run, "free").as_str(), paused.calls_done),
        ("FREE", 2)
    );
    assert!(scene.command(run, "resume", &json!({})).is_err());

    // Each budget is larger than the last, until one is enough.
    let mut budget = 0;
    let mut pauses = 0;
    let done = wait_closely("a budget is enough", OUTCOME_TIMEOUT, || {
        let row = scene.detail(run).run;
        assert!(
            row.cost_uftns <= row.budget_uftns && row.state != RunState::Failed,
            "{row:?}"
        );
        if row.state == RunState::Paused {
            budget = 3 * budget + 2;
            pauses += u32::from(row.calls_done > 2);
            scene
                .command(run, "resume", &json!({ "budget_uftns": Uftns(budget) }))
                .unwrap();
        }
        if row.state == RunState::Done {
            Ok(row)
        } else {
            Err(format!("{row:?}"))
        }
    });
    assert!(
        pauses > 0,
        "the budget never ran out between two paid calls: {done:?}"
    );
    for task in scene.user.tasks() {
        let code = task.failure.as_ref().map(|failure| failure.code);
        assert_ne!(code, Some(FailureCode::LimitReached), "{task:?}");
    }
    let statement = audit.so_far();
    let tasks = scene.user.tasks().len();
    assert_eq!(
        (statement.runs(), statement.cost_uftns()),
        (6, done.cost_uftns.0)
    );

    let again = scene
        .wait_for(scene.run(source, Uftns::ZERO), RunState::Done)
        .run;
    assert_eq!((again.calls_reused, again.cost_uftns), (7, Uftns::ZERO));
    // The mesh is public, so the unverified results come from the task cache, which takes a task.
    let all = scene.user.tasks();
    let verified: u32 = all[all.len() - tasks..all.len() - before]
        .iter()
        .map(|task| task.bill.verified_parts)
        .sum();
    let cached: u32 = all[..all.len() - tasks]
        .iter()
        .map(|task| task.bill.cached_parts)
        .sum();
    assert_eq!(cached, 6 - verified);
    assert_eq!(
        [scene.output(run, "all"), scene.output(again.id, "all")],
        ["AFREEBFREECFREEdFREEeFREEfFREE"; 2]
    );
}

pub(super) fn freeze_pauses_writes_and_tasks(scene: &Scene) {
    let source = r#"ok = human.confirm(question="Start?");
        file.write(from=[1, ok], path="out/frozen.json", when=ok);
        go = human.ask(question="Loop?");
        wasm.run(program="builtin:toolbox", args=["loop"], stdin=go, on="local");"#;
    let run = scene.run(source, Uftns::ZERO);
    let questions = scene.wait_for(run, RunState::Waiting).questions;
    let answer = |step| {
        scene
            .answer(
                run,
                questions.iter().find(|it| it.step == step).unwrap(),
                "yes",
            )
            .unwrap()
            .state
    };
    answer("go");
    wait_for_newest_task(scene, TaskState::Running);
    scene.command(run, "pause", &json!({})).unwrap();
    assert_eq!(answer("ok"), RunState::Paused);
    scene.user.ok("freeze --reason drill");
    let paused = wait_until("the task is paused", OUTCOME_TIMEOUT, || {
        match scene.user.tasks().remove(0) {
            task if task
                .reason
                .as_ref()
                .is_some_and(|reason| reason.contains("drill")) =>
            {
                Ok(task.id)
            }
            task => Err(format!("{task:?}")),
        }
    });
    let frozen = scene.command(run, "resume", &json!({})).unwrap();
    assert!(frozen.reason.unwrap().contains("drill"));
    assert_eq!(frozen.failure.unwrap().code, FailureCode::Frozen);
    assert!(!audit_log(scene, run).contains("file.write") && !scene.user.path("out").exists());

    scene.user.ok("thaw --reason over");
    wait_for_newest_task(scene, TaskState::Running);
    wait_until("the file is written", OUTCOME_TIMEOUT, || {
        scene.detail(run).written.pop().ok_or_else(String::new)
    });
    assert_eq!(scene.read("out/frozen.json"), "[1,true]");
    assert_eq!(scene.user.tasks()[0].id, paused, "the same task continues");
    assert!(!audit_log(scene, run).contains("failed"));
    scene.command(run, "cancel", &json!({})).unwrap();
    wait_for_newest_task(scene, TaskState::Cancelled);
}

/// One crash hits a run that waits for a person, a cancelled run, and a run whose agent is at work.
pub(super) fn questions_and_cancellation_survive_a_crash(scene: &mut Scene) {
    let source = format!(
        r#"secret = wasm.run(program="builtin:toolbox", args=["echo", "{SECRET}"], on="local");
        text = human.ask(question="What follows ${{secret}}?");
        copy = wasm.run(program="builtin:toolbox", args=["cat"], stdin=text, on="local");
        last = "<${{copy}}>";"#
    );
    let asking = scene.run(&source, Uftns::ZERO);
    let question = scene
        .wait_for(asking, RunState::Waiting)
        .questions
        .remove(0);
    let cancelled = start_hanging(scene, 1);
    assert_eq!(
        scene
            .command(cancelled, "cancel", &json!({}))
            .unwrap()
            .state,
        RunState::Cancelled
    );
    wait_for_newest_task(scene, TaskState::Cancelled);
    let doubtful = start_hanging(scene, 2);
    scene.crash();

    assert_eq!(scene.detail(cancelled).run.state, RunState::Cancelled);
    assert!(scene.command(cancelled, "resume", &json!({})).is_err());
    assert_eq!(scene.output(asking, "secret").trim(), SECRET);
    scene.answer(asking, &question, INJECTION).unwrap();
    assert!(scene.answer(asking, &question, "twice").is_err());
    scene.wait_for(asking, RunState::Done);
    assert_eq!(scene.output(asking, "last"), format!("<{INJECTION}>"));
    let log = audit_log(scene, asking);
    assert!(
        log.contains("redacted") && !log.contains(SECRET) && !scene.user.path("injected").exists(),
        "{log}"
    );

    // `retries` does not repeat an effect that the owner has given up, but `resume` does.
    let question = scene
        .wait_for(doubtful, RunState::Waiting)
        .questions
        .remove(0);
    assert_eq!(question.choices, ["retry", "skip", "fail"]);
    scene.answer(doubtful, &question, "fail").unwrap();
    assert_eq!(
        scene
            .wait_for(doubtful, RunState::Failed)
            .run
            .failure
            .unwrap()
            .code,
        FailureCode::Incomplete
    );
    assert_eq!(
        audit_log(scene, doubtful).matches("starting task").count(),
        1
    );
    scene.command(doubtful, "resume", &json!({})).unwrap();
    wait_for_hangs(scene, 3);
    scene.command(doubtful, "cancel", &json!({})).unwrap();
}

fn wait_for_newest_task(scene: &Scene, state: TaskState) {
    wait_until(
        &format!("the task is {state}"),
        OUTCOME_TIMEOUT,
        || match scene.user.tasks().remove(0) {
            task if task.state == state => Ok(()),
            task => Err(format!("{task:?}")),
        },
    );
}

fn start_hanging(scene: &Scene, number: usize) -> Hash {
    let run = scene.run(
        r#"agent.ask(agent="witness", input="hang", retries=2);"#,
        Uftns::ZERO,
    );
    wait_for_hangs(scene, number);
    run
}

fn wait_for_hangs(scene: &Scene, count: usize) {
    wait_until("the agent has the job", OUTCOME_TIMEOUT, || {
        match scene.read("witness").matches("hang").count() {
            found if found == count => Ok(()),
            found => Err(format!("it has had {found} jobs")),
        }
    });
}

/// Verifies the hash chain of a run's audit log, and returns its text.
fn audit_log(scene: &Scene, run: Hash) -> String {
    let entries: Vec<AuditEntry> = scene.api().get(&format!("/v1/runs/{run}/log")).unwrap();
    entries.iter().fold(run, |previous, entry| {
        assert_eq!(entry.hash, entry.chain(&previous), "{entry:?}");
        entry.hash
    });
    entries.into_iter().map(|entry| entry.text + "\n").collect()
}
