//! Tests that a node keeps running when its stdout and stderr are closed, full or unread. It must
//! count the dropped log lines.

use std::fs::File;
use std::io::{PipeReader, pipe};
use std::process::Stdio;
use std::time::Duration;

use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;

/// Timeout for the first dropped log line. The pipe and the log queue must fill up first.
const LOST_MAX: Duration = Duration::from_secs(20);

#[test]
fn node_keeps_running_when_output_is_unread() {
    let mut mesh = TestMesh::start(3, 2, 6);
    let observer = 3;
    let full = || File::options().write(true).open("/dev/full").unwrap();
    mesh.stop(observer);
    mesh.restart_writing(observer, [full().into(), full().into()]);
    goes_on(&mut mesh, observer);

    let (reader, output) = unread();
    mesh.restart_writing(observer, output);
    goes_on(&mut mesh, observer);
    drop(reader);

    let (reader, output) = unread();
    drop(reader);
    mesh.restart_writing(observer, output);
    goes_on(&mut mesh, observer);
}

/// Returns a pipe for both output streams. The pipe stays open only while the reader is kept.
fn unread() -> (PipeReader, [Stdio; 2]) {
    let (reader, writer) = pipe().unwrap();
    (reader, [writer.try_clone().unwrap().into(), writer.into()])
}

/// Asserts that the node follows the ledger, serves requests, counts dropped lines and shuts down
/// cleanly.
fn goes_on(mesh: &mut TestMesh, number: u32) {
    mesh.wait_caught_up(number, 1);
    mesh.pay(number);
    wait_until("lost lines are counted", LOST_MAX, || {
        let metrics = mesh
            .api(number)
            .text("/metrics")
            .map_err(|error| error.to_string())?;
        let line = metrics
            .lines()
            .find(|line| line.starts_with("mesh30k_log_lines_dropped_total "));
        match line.and_then(|line| line.split(' ').nth(1)) {
            Some("0") | None => Err(format!("{line:?}")),
            Some(_) => Ok(()),
        }
    });
    assert!(mesh.stop(number), "the node shuts down gracefully");
}
