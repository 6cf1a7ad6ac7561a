//! Which calls have an unknown outcome. The oracles are the files to which the agents append their
//! inputs.

use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_api::tasks::TimelineEntry;
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_plans_core::api::RunState;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::json;

use super::{NODE, Scene};

/// Its answer has 50,000 tokens and costs 0.5 FTNS, unless it exits like a shell whose child was
/// killed.
const WORDY: &str = r#"--skill infer --price 0.01 -- sh -c 'read x; echo "$x" >> calls; [ "$x" != kill ] || exit 137; yes | head -c 200000'"#;

pub(super) fn killed_or_unpaid_calls_are_not_repeated(scene: &Scene) {
    let host = Requester::at(&scene.mesh, 1);
    let _wordy = host.attach("wordy", WORDY);
    scene.user.wait_for_agents("wordy", 1);
    let run = scene.run(
        r#"agent.ask(agent="wordy", input="long", retries=2);"#,
        Uftns(1_000),
    );
    scene.wait_for(run, RunState::Paused);
    assert!(!host.path("calls").exists());
    scene
        .command(run, "resume", &json!({ "budget_uftns": Uftns(400_000) }))
        .unwrap();
    expect_doubt(scene, run, "cannot be paid");
    expect_doubt(
        scene,
        scene.run(
            r#"agent.ask(agent="wordy", input="kill", retries=2);"#,
            Uftns::ftns(1),
        ),
        "signal",
    );
    assert_eq!(host.read("calls"), b"long\nkill\n");
}

/// The replay cannot get past the unreadable file, so it must leave the interrupted task alone
/// until it can.
pub(super) fn crash_spares_refused_calls_and_unreadable_file_pauses(scene: &mut Scene) {
    let text = "hang\n".repeat(3) + &"x".repeat(100_000);
    scene.user.write("inputs", &text);
    let hangs = scene.read("witness").matches("hang").count();
    let run = scene.run(
        r#"agent.ask(agent="witness", each=range(len(lines(file("inputs")))), input="hang");"#,
        Uftns::ZERO,
    );
    let blob = find(&scene.mesh.node(NODE).data_dir, &text).unwrap();
    let count = |scene: &Scene, words| {
        let path = format!("/v1/tasks/{}/timeline", scene.user.tasks()[0].id);
        let timeline: Vec<TimelineEntry> = scene.api().get(&path).unwrap();
        timeline
            .iter()
            .filter(|entry| entry.detail.starts_with(words))
            .count()
    };
    wait_until(
        "one call runs and another was refused",
        OUTCOME_TIMEOUT,
        || {
            let is_reached = scene.read("witness").matches("hang").count() > hangs
                && count(scene, "not started") > 0;
            is_reached.then_some(()).ok_or_else(String::new)
        },
    );
    fs::remove_file(&blob).unwrap();
    scene.crash();
    assert!(
        scene
            .wait_for(run, RunState::Paused)
            .run
            .reason
            .unwrap()
            .contains("reads it again")
    );
    // This is 1, unless the crash came between another call and its refusal.
    let doubtful = count(scene, "sending") - count(scene, "not started");
    // Storing any plan with this input puts the file back.
    scene.run(r#"file.read(path="inputs");"#, Uftns::ZERO);
    scene.command(run, "resume", &json!({})).unwrap();
    let asked = || {
        Some(scene.detail(run).questions.len())
            .filter(|count| *count > 0)
            .ok_or_else(String::new)
    };
    assert_eq!(wait_until("the run asks", OUTCOME_TIMEOUT, asked), doubtful);
    scene.command(run, "cancel", &json!({})).unwrap();
}

#[track_caller]
fn expect_doubt(scene: &Scene, run: Hash, words: &str) {
    let questions = scene.wait_for(run, RunState::Waiting).questions;
    assert!(
        questions.len() == 1 && questions[0].text.contains(words),
        "{questions:?}"
    );
}

/// Returns the file below `path` that contains exactly `text`.
fn find(path: &Path, text: &str) -> Option<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .find_map(|entry| find(&entry.path(), text)),
        Err(_) => (path.metadata().ok()?.len() == text.len() as u64).then(|| path.to_owned()),
    }
}
