//! `event.start`. It needs a private mesh, where the node's own key may start events.

use std::fs;

use mesh30k_api::events::EventReport;
use mesh30k_plans_core::api::StartAnswer;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

#[test]
fn event_is_cancelled_with_its_run_and_in_doubt_after_a_freeze() {
    let home = tempfile::tempdir().unwrap();
    let (shell, _node) = super::tools::init(home.path());
    let log = home.path().join("calls");
    shell.run_ok(&format!(
        "agent attach camera --on-event --save -- tee -a {}",
        log.display()
    ));
    let wait_for = |command: &str, words: &str| {
        wait_until(words, OUTCOME_TIMEOUT, || match shell.run_ok(command) {
            said if said.contains(words) => Ok(()),
            said => Err(said),
        });
    };
    let events = || {
        serde_json::from_str::<Vec<EventReport>>(&shell.run_ok("event list --json"))
            .unwrap()
            .len()
    };
    let start = |lead: &str| {
        fs::write(
            home.path().join("go.plan"),
            format!(r#"event.start(payload="go"{lead}, retries=2);"#),
        )
        .unwrap();
        let before = events();
        let said = shell.run_ok("plan run go.plan --yes --detach --json");
        wait_until("the event is sent", OUTCOME_TIMEOUT, || {
            (events() > before).then_some(()).ok_or_else(String::new)
        });
        serde_json::from_str::<StartAnswer>(&said)
            .unwrap()
            .run
            .unwrap()
            .id
    };
    wait_until("events can be planned", OUTCOME_TIMEOUT, || {
        match shell.run(&["event", "cascade", "--dry-run"]) {
            output if output.code == Some(0) => Ok(()),
            output => Err(output.stderr),
        }
    });
    wait_for(&format!("plan logs {}", start("")), " is done");
    shell.run_ok(&format!("plan cancel {}", start(", in=50s")));
    wait_for("event list --json", "cancelled");
    let frozen = start(", in=4s");
    shell.run_ok("freeze --reason drill");
    wait_for(
        &format!("plan logs {frozen}"),
        "a freeze began before its report",
    );
    assert_eq!(
        fs::read_to_string(log).unwrap(),
        "go",
        "only the first event may call the program"
    );
}
