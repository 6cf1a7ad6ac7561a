//! The attack that still halts the chain, and a rehearsal of the recovery.

use mesh30k_ledger::types::Height;
use mesh30k_tests::chain::block_id;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_until};

use super::attacker::{Abuse, Takeover};
use super::intruder::{HONEST, Intruder};
use super::{OBSERVER, SOAK, assert_payments_resume, assert_status_names_offender, attack, start_mesh};

/// The leader commits different blocks on different followers and withholds its vote. Neither block can get a
/// certificate, so a vote cannot remove the offender. The operators' recovery command does.
#[test]
#[ignore = "takes two minutes: make soak"]
fn operators_recover_from_split_order_without_offender() {
    let mut mesh = start_mesh();
    mesh.pay(OBSERVER);
    let intruder = Intruder::replace_offender(&mut mesh);
    let remote = attack(&mut mesh, &intruder, Takeover::Election, Abuse::SplitOrder);
    wait_until("the order is split", OUTCOME_TIMEOUT, || remote.is_over().then_some(()).ok_or_else(String::new));
    let halted = Stopwatch::start();
    let height = mesh.height(HONEST[0]);
    let last_final = block_id(&mesh.api(HONEST[0]), height).unwrap();
    assert_status_names_offender(&mesh);
    eprintln!("split order: status named the offender after {:.1?}", halted.elapsed());
    assert_eq!(mesh.height(HONEST[0]), height, "the documentation says that this attack halts the chain");

    let recovery = Stopwatch::start();
    recover(&mut mesh, height);
    eprintln!("split order: the recovery took {:.1?}", recovery.elapsed());
    assert_eq!(block_id(&mesh.api(OBSERVER), height).unwrap(), last_final);

    // The offender's keys no longer count.
    intruder.attack_raft(&mesh, Takeover::Claim, Abuse::SoleVoter);
    assert_payments_resume(&mesh, "split order, after the recovery", SOAK / 2);
}

/// Follows the recovery guide with the statements of the honest validators, and waits until every node is past `halted`.
fn recover(mesh: &mut TestMesh, halted: Height) {
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), mesh);
    let nodes = [&HONEST[..], &[OBSERVER]].concat();
    for number in &nodes {
        mesh.kill(*number);
    }
    let config = |number: u32| format!("--config {}", mesh.node(number).config.display());
    for number in HONEST {
        shell.run_ok(&format!("node recover state {} --out node-{number}.json", config(number)));
    }
    let statements = HONEST.map(|number| format!("--statement node-{number}.json")).join(" ");
    shell.run_ok(&format!("node recover order {} {statements} --out order.json", config(HONEST[0])));
    shell.run_ok("node recover sign order.json");
    for number in &nodes {
        shell.run_ok(&format!("node recover apply order.json {}", config(*number)));
    }
    for number in &nodes {
        mesh.restart(*number);
    }
    for number in nodes {
        wait_until(&format!("node {number} has new final blocks"), RETURN_MAX, || match mesh.status(number) {
            Ok(status) if status.final_height > halted && status.halted.is_none() => Ok(()),
            other => Err(format!("{:?}", other.map(|status| (status.final_height, status.halted)))),
        });
    }
}
