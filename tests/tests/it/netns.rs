//! Runs `tests/netns/run.sh`, which puts each node in its own network namespace.

use std::path::Path;
use std::process::Command;

use mesh30k_tests::program::program;

/// Returns whether this process can create network namespaces, by creating one.
fn may_make_namespaces() -> bool {
    let name = format!("mesh30k-probe-{}", std::process::id());
    let ip = |action| Command::new("ip").args(["netns", action, &name]).output().is_ok_and(|run| run.status.success());
    ip("add") && ip("del")
}

#[test]
fn late_and_partitioned_nodes_catch_up() {
    if !may_make_namespaces() {
        println!("skipped: needs root and ip netns (iproute2)");
        return;
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("netns/run.sh");
    let status = Command::new(script).arg(program()).arg(env!("CARGO_BIN_EXE_netns-helper")).status().unwrap();
    assert!(status.success(), "{status}");
}
