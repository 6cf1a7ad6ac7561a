//! Tests of Ctrl-C during an event, against a stub node that is slow to answer.

use std::fs;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use mesh30k_runtime::clock::wall_ms;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::fake_node::{self, FakeNode};
use crate::{exit_and_output, mesh30k};

const REQUEST_WAIT: Duration = Duration::from_secs(20);

/// Starts a node that plans events, and leaves all other requests about events unanswered.
fn slow_node() -> FakeNode {
    let plan = json!({
        "now_us": 0, "earliest_us": 0, "at_us": 60_000_000, "predicted_hit_ppm": 0, "enrolled": 1,
        "programs": 1, "feasible": true, "needs_us": 0, "curve": [], "names": [], "classes": 1,
        "capabilities": 0, "prepare_ms": 0, "orchestrator": null, "minimum": 0,
    });
    FakeNode::start(vec![
        ("/v1/status", FakeNode::status(wall_ms())),
        ("/v1/events/plan", plan),
        ("/v1/events", Value::Null),
    ])
}

/// Starts a broadcast, and sends Ctrl-C before the node has accepted it. Returns once the command
/// has asked the node to cancel the event.
fn interrupt_starting_event(node: &FakeNode, home: &Path) -> Child {
    fs::write(home.join("account.key"), "07".repeat(32)).unwrap();
    let command = mesh30k(
        home,
        &[
            "event",
            "broadcast",
            "--key",
            "account.key",
            "--api",
            &node.api,
        ],
    )
    .stdout(Stdio::piped())
    .stderr(Stdio::piped())
    .spawn()
    .unwrap();

    let start = node
        .unanswered
        .recv_timeout(REQUEST_WAIT)
        .expect("the event must start");
    kill_process(Pid::from_child(&command), Signal::INT).unwrap();
    fake_node::write(start, "200 OK", &json!({"id": "ab".repeat(16)}));

    loop {
        let (path, _) = node
            .asked
            .recv_timeout(REQUEST_WAIT)
            .expect("the event must be cancelled");
        if path.ends_with("/cancel") {
            break;
        }
    }
    command
}

#[test]
fn ctrl_c_cancels_an_event_that_is_starting() {
    let node = slow_node();
    let home = tempfile::tempdir().unwrap();
    let mut command = interrupt_starting_event(&node, home.path());
    command.kill().unwrap();
    command.wait().unwrap();
}

#[test]
fn second_ctrl_c_ends_a_slow_cancellation() {
    let node = slow_node();
    let home = tempfile::tempdir().unwrap();
    let command = interrupt_starting_event(&node, home.path());

    kill_process(Pid::from_child(&command), Signal::INT).unwrap();
    let (code, _, errors) = exit_and_output(&command.wait_with_output().unwrap());
    assert_eq!(code, Some(130), "{errors}");
    assert!(errors.contains("the event may still happen"), "{errors}");
}
