//! Saved agents: they start and stop with the node, and a saved person answers through the API.

use std::fs;

use mesh30k_api::reviews::ReviewRow;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

/// Counts its runs in the agent's state. `$PPID` is the reaper, whose parent is the agent's
/// process.
const TALLY: &str = r#"cut -d ' ' -f 4 /proc/$PPID/stat > agent.pid
echo counting >&2; printf I >> "$MESH30K_WORK_STATE"; cat "$MESH30K_WORK_STATE""#;

#[track_caller]
fn wait_shown(shell: &Shell, command: &str, words: &str) {
    wait_until(
        &format!("`{command}` shows `{words}`"),
        OUTCOME_TIMEOUT,
        || {
            let answer = shell.run(&Vec::from_iter(command.split(' ')));
            if answer.stdout.contains(words) {
                Ok(())
            } else {
                Err(format!("{answer:?}"))
            }
        },
    );
}

/// `shell` uses node `number`.
pub(super) fn saved_agents_follow_their_node(mesh: &mut TestMesh, number: u32, shell: &Shell) {
    let folder = mesh.node(number).data_dir.join("agents");
    fs::write(shell.home().join("tally.sh"), TALLY).unwrap();
    shell.run_ok("agent attach --save tally -- sh tally.sh");
    assert_eq!(
        shell.run_ok("run tally --text ?"),
        "I",
        "the trial must not change the state"
    );
    let scale = "SCALE=2 mesh30k agent attach --save scale -- sh -c 'echo $SCALE'";
    shell.script_ok(scale);
    assert_eq!(shell.run_ok("run scale --text ?"), "2\n");
    shell.run_ok("agent detach scale");

    let refused = shell.run(&["agent", "attach", "--save", "wrong", "--", "false"]);
    assert!(
        refused.code != Some(0) && !folder.join("wrong.toml").exists(),
        "{refused:?}"
    );
    let interrupted = shell
        .paste(
            "slow",
            r#"exec mesh30k agent attach --save slow -- sh -c "kill $$; sleep 60""#,
        )
        .ended();
    assert!(
        interrupted.code == Some(130) && !folder.join("slow.toml").exists(),
        "{interrupted:?}"
    );
    fs::write(folder.join("bad.toml"), "comand = []").unwrap();

    let pid = fs::read_to_string(shell.home().join("agent.pid")).unwrap();
    // This process stands for a saved agent's old process that still polls when the node is back.
    let orphan = shell.paste(
        "orphan",
        "exec mesh30k agent attach twin --no-trial -- echo old",
    );
    orphan.wait_for("until Ctrl-C");
    mesh.kill(number);
    fs::write(
        folder.join("twin.toml"),
        r#"command = ["/bin/echo", "new"]"#,
    )
    .unwrap();
    wait_until(
        "the agent's process ends with its node",
        OUTCOME_TIMEOUT,
        || match fs::read_to_string(format!("/proc/{}/stat", pid.trim())) {
            Ok(stat) if !stat.contains(") Z ") => Err(stat),
            _ => Ok(()),
        },
    );
    mesh.restart(number);
    wait_shown(shell, "agent list", "unknown field `comand`");
    wait_shown(shell, "run tally --text ?", "II");
    assert!(shell.run_ok("agent logs tally").contains("counting"));
    wait_shown(shell, "run twin --text ?", "new");
    for name in ["tally", "twin", "bad"] {
        shell.run_ok(&format!("agent detach {name}"));
    }
    assert_eq!(folder.read_dir().unwrap().count(), 0);
    person_answers_through_the_api(mesh, number, shell);
}

fn person_answers_through_the_api(mesh: &TestMesh, number: u32, shell: &Shell) {
    let owner = mesh.api(number).as_owner().unwrap();
    shell.run_ok("agent attach --save --person anna");
    let task = shell.paste("review", "exec mesh30k run anna --text 'Fit to print?'");
    let review = wait_until("the question is listed", OUTCOME_TIMEOUT, || {
        owner
            .get::<Vec<ReviewRow>>("/v1/reviews")
            .unwrap()
            .pop()
            .ok_or_else(|| task.said())
    });
    assert!(
        review.text == "Fit to print?" && review.deadline.is_some(),
        "{review:?}"
    );
    let answer = |text: &str| {
        owner.post::<_, Value>(
            &format!("/v1/reviews/{}", review.id),
            &json!({ "answer": text }),
        )
    };
    assert_eq!(
        ["", "yes", "no"].map(|text| answer(text).is_ok()),
        [false, true, false]
    );
    assert_eq!(task.ended().stdout, "yes");
}
