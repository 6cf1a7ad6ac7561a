//! Attacks that give the validators different Raft logs. The chain must resume without an operator.

use std::time::Duration;

use mesh30k_ledger::types::Height;
use mesh30k_tests::chain::block_id;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_closely, wait_until};

use super::attacker::{Abuse, Takeover};
use super::intruder::{HONEST, Intruder};
use super::{
    OBSERVER, SOAK, assert_payments_resume, assert_payments_resume_within,
    assert_vote_removes_offender, attack, start_mesh,
};

/// Time from a split until payments must be final again.
const RESUME_MAX: Duration = Duration::from_secs(30);

/// Splits the order, and asserts that payments resume in time. The offender withholds its votes
/// throughout.
fn split(abuse: Abuse) -> (TestMesh, Intruder) {
    let mut mesh = start_mesh();
    mesh.pay(OBSERVER);
    let intruder = Intruder::replace_offender(&mut mesh);
    let remote = attack(&mut mesh, &intruder, Takeover::Election, abuse);
    wait_closely("the order is split", OUTCOME_TIMEOUT, || {
        remote.has_split().then_some(()).ok_or_else(String::new)
    });
    assert_payments_resume_within(&mesh, &format!("{abuse:?}"), SOAK / 2, RESUME_MAX);
    (mesh, intruder)
}

fn assert_resumes_and_votes_offender_out(abuse: Abuse) {
    let (mesh, _intruder) = split(abuse);
    assert_vote_removes_offender(&mesh);
}

#[test]
#[ignore = "takes a minute: make soak"]
fn chain_resumes_after_split_order() {
    assert_resumes_and_votes_offender_out(Abuse::SplitOrder);
}

#[test]
#[ignore = "takes a minute: make soak"]
fn chain_resumes_after_blank_entry_in_place_of_block() {
    assert_resumes_and_votes_offender_out(Abuse::SplitOmit);
}

#[test]
#[ignore = "takes a minute: make soak"]
fn chain_resumes_after_three_way_split() {
    assert_resumes_and_votes_offender_out(Abuse::SplitThreeWays);
}

#[test]
#[ignore = "takes a minute: make soak"]
fn chain_resumes_after_false_snapshot() {
    assert_resumes_and_votes_offender_out(Abuse::FalseSnapshot);
}

/// Operators still need the recovery if more validators fail. It must work although the Raft logs
/// differ.
#[test]
#[ignore = "takes two minutes: make soak"]
fn operators_recover_from_split_order_without_offender() {
    let (mut mesh, intruder) = split(Abuse::SplitOrder);
    let height = mesh.height(HONEST[0]);
    let last_final = block_id(&mesh.api(HONEST[0]), height).unwrap();
    recover(&mut mesh, height);
    assert_eq!(block_id(&mesh.api(OBSERVER), height).unwrap(), last_final);

    // The offender's keys no longer count.
    intruder.attack_raft(&mesh, Takeover::Claim, Abuse::SoleVoter);
    assert_payments_resume(&mesh, "split order, after the recovery", SOAK / 2);
}

/// Follows the recovery guide with the statements of the honest validators, and waits until every
/// node is past `halted`.
fn recover(mesh: &mut TestMesh, halted: Height) {
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), mesh);
    let nodes = [&HONEST[..], &[OBSERVER]].concat();
    for number in &nodes {
        mesh.kill(*number);
    }
    let config = |number: u32| format!("--config {}", mesh.node(number).config.display());
    for number in HONEST {
        shell.run_ok(&format!(
            "node recover state {} --out node-{number}.json",
            config(number)
        ));
    }
    let statements = HONEST
        .map(|number| format!("--statement node-{number}.json"))
        .join(" ");
    shell.run_ok(&format!(
        "node recover order {} {statements} --out order.json",
        config(HONEST[0])
    ));
    shell.run_ok("node recover sign order.json");
    for number in &nodes {
        shell.run_ok(&format!(
            "node recover apply order.json {}",
            config(*number)
        ));
    }
    for number in &nodes {
        mesh.restart(*number);
    }
    for number in nodes {
        wait_until(
            &format!("node {number} has new final blocks"),
            RETURN_MAX,
            || match mesh.status(number) {
                Ok(status) if status.final_height > halted && status.halted.is_none() => Ok(()),
                other => Err(format!(
                    "{:?}",
                    other.map(|status| (status.final_height, status.halted))
                )),
            },
        );
    }
}
