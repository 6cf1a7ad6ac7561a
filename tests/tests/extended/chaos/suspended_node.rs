//! Event commands do not wait for a node that is suspended with SIGSTOP.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use mesh30k_home::config::datadir;
use mesh30k_home::config::running::{RunningNode, RunningTestnet};
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::wait::{Stopwatch, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const COMMAND_MAX: Duration = Duration::from_secs(3);

/// Node 1 is the CLI's first choice and the source of mesh time, so the CLI also has to fail over.
#[test]
fn events_continue_without_first_node() {
    run_events_while_suspended(1);
}

#[test]
fn events_continue_without_another_node() {
    run_events_while_suspended(4);
}

/// The kernel accepts connections for a suspended process, as it does for this listener.
#[test]
#[ignore = "is slow: make soak"]
fn command_gives_up_on_a_suspended_node() {
    let home = tempfile::tempdir().unwrap();
    let suspended = TcpListener::bind("127.0.0.1:0").unwrap();
    let api = format!("http://{}", suspended.local_addr().unwrap());

    let answer = Shell::new(home.path()).run(&["event", "cascade", "--api", &api]);

    assert!(
        answer.code == Some(3) && unwrapped(&answer.stderr).contains("did not answer within 30 s"),
        "{answer:?}"
    );
}

/// Each case needs a new mesh. A node that was suspended and resumed is predicted to be slow for a
/// while, which lengthens the lead time of later events. Returns the duration of the slowest
/// command.
fn run_events_while_suspended(number: u32) -> Duration {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(5, 4, 300);
    // The CLI must find the mesh as a local testnet, because only then does it contact every node.
    let _lock = datadir::lock(home.path()).unwrap();
    announce(&mesh, home.path());
    let shell = Shell::new(home.path());
    wait_until("a cascade that reaches its quorum", RETURN_MAX, || {
        let answer = shell.run(&["event", "cascade", "--json"]);
        let output: Value =
            serde_json::from_str(&answer.stdout).map_err(|_| format!("{answer:?}"))?;
        if output["quorum"] == "PROCEED" {
            Ok(())
        } else {
            Err(output.to_string())
        }
    });

    let pid = Pid::from_raw(i32::try_from(mesh.pid(number)).unwrap()).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    let mut slowest = Duration::ZERO;
    // The first command runs before any node has noticed. A degraded mesh still accepts priority 3.
    for command in [
        "event cascade --priority 3",
        "event broadcast hello --priority 3",
    ] {
        let started = Stopwatch::start();
        // The command fails unless standbys replace enough of the suspended node's agents.
        let answer = shell.run(&command.split(' ').collect::<Vec<_>>());
        let has_verdict =
            answer.code == Some(0) || unwrapped(&answer.stderr).contains("default quorum");
        assert!(
            has_verdict && answer.stdout.contains("emulated) acted"),
            "{answer:?}"
        );
        slowest = slowest.max(started.elapsed());
    }
    kill_process(pid, Signal::CONT).unwrap();
    slowest
}

/// Writes the testnet discovery file, as `testnet up` does. It names this process as the
/// supervisor.
fn announce(mesh: &TestMesh, home: &std::path::Path) {
    let node = |number| RunningNode {
        name: mesh.node(number).name.clone(),
        api: mesh.node(number).api_url(),
        pid: 0,
    };
    let nodes = mesh.numbers().into_iter().map(node).collect();
    let layout = mesh.layout();
    let testnet = RunningTestnet {
        pid: std::process::id(),
        dir: home.to_owned(),
        api: mesh.node(1).api_url(),
        keys: layout.keys_dir(),
        passphrase_file: layout.passphrase_file(),
        genesis: layout.genesis_file(),
        nodes,
    };
    fs::create_dir_all(home.join("data/mesh30k")).unwrap();
    fs::write(
        home.join("data/mesh30k/testnet.json"),
        serde_json::to_vec(&testnet).unwrap(),
    )
    .unwrap();
}

mod timing {
    use mesh30k_tests::speed::assert_within;

    use super::*;

    #[test]
    #[ignore = "has a bound on speed: make soak"]
    fn events_do_not_wait_for_a_suspended_node() {
        for number in [1, 4] {
            assert_within("an event", COMMAND_MAX, || {
                run_events_while_suspended(number)
            });
        }
    }
}
