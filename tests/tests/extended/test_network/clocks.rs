//! A test network whose server has a wrong clock. Only its node runs under libfaketime.

use mesh30k_runtime::clock::wall_ms;
use mesh30k_testnet::ports::Ports;
use mesh30k_tests::clock::FakeClock;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

use super::{Person, READY, http};

const DAY_S: i64 = 86_400;

/// Waits until the node's mesh time and its last block have this error.
#[track_caller]
fn wait_for_time(person: &Person, error_s: i64) {
    wait_until(
        &format!("the ledger is at {error_s:+} s"),
        OUTCOME_TIMEOUT,
        || {
            let status = person.client.status().map_err(|error| error.to_string())?;
            let expected_ms = wall_ms().saturating_add_signed(error_s * 1_000);
            let is_there = [status.mesh_time(), status.final_time]
                .iter()
                .all(|time| time.0.abs_diff(expected_ms) < 20_000);
            if is_there && status.not_ready.is_empty() {
                Ok(())
            } else {
                Err(format!("{status:?}"))
            }
        },
    );
}

#[track_caller]
fn wait_for_edition(address: &str, edition: u64) {
    wait_until("the network file is renewed", OUTCOME_TIMEOUT, || {
        let answer = http(address, "GET /network.json");
        if answer.contains(&format!(r#""edition": {edition}"#)) {
            Ok(())
        } else {
            Err(answer)
        }
    });
}

#[test]
fn network_launched_with_a_wrong_clock_heals_and_can_always_be_frozen() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let [founder, newcomer] =
        ["ana", "ben"].map(|name| Person::new(&root.path().join(name), &mut ports));
    let clock = FakeClock::new(root.path().join("clock"));
    clock.set(3 * DAY_S);
    let publish = format!("127.0.0.1:{}", ports.free().unwrap());
    let launch = format!(
        "mesh30k network launch harbour --address 127.0.0.1 --set network.publish={publish}"
    );
    let server = founder.starts(&format!("env {} {launch}", clock.variables()));
    server.wait_for(READY);
    let join = server
        .said()
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with("mesh30k join "))
        .unwrap()
        .to_owned();
    wait_for_time(&founder, 3 * DAY_S);
    wait_for_edition(&publish, 2);
    assert!(
        founder
            .shell
            .run_ok("freeze --reason drill")
            .contains("recorded in block")
    );

    drop(server);
    let server = founder.starts(&launch);
    server.wait_for(READY);
    assert!(
        founder
            .shell
            .run_ok("thaw --reason over")
            .contains("global thawed")
    );
    wait_for_edition(&publish, 3);
    let node = newcomer.starts(&join);
    node.wait_for(READY);
    wait_for_time(&newcomer, 0);
    newcomer.shell.run_ok("wallet send 0.001 node:1");
}
