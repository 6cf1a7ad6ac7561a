//! An attacker with the keys of one validator of four attacks a mesh of real processes.
//!
//! Payments must become final again and stay so, `mesh30k status` must name the offender, and a
//! vote must remove it. `make soak` runs each attack for two minutes and prints the figures.

#[path = "../../../../node/chain/core/tests/it/faults/sim/attacker/mod.rs"]
#[allow(
    dead_code,
    unreachable_pub,
    reason = "the fault simulation uses the rest"
)]
mod attacker;
mod intruder;
mod split_order;

use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::types::Uftns;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::chaos::seats::decide;
use attacker::{Abuse, Remote, Takeover};
use intruder::{HONEST, Intruder, OFFENDER};

const OBSERVER: u32 = 5;
/// Time from the start of an attack until payments must be final again.
const RECOVERY_MAX: Duration = Duration::from_secs(20);
/// A payment that takes longer counts as an outage.
const OUTAGE: Duration = Duration::from_secs(3);
/// Duration of an attack in `make soak`.
const SOAK: Duration = Duration::from_secs(120);
/// The largest error of mesh time that the tests accept, in ms. All nodes share one system clock.
const CLOCK_ERROR_MAX_MS: u64 = 10;

fn start_mesh() -> TestMesh {
    TestMesh::start_for_voting(5, 4, 8)
}

/// Starts an attack on Raft. For a regular election, pauses the leader until the attacker has won.
fn attack(
    mesh: &mut TestMesh,
    intruder: &Intruder,
    takeover: Takeover,
    abuse: Abuse,
) -> Arc<Remote> {
    let leader = wait_until("an honest validator leads", OUTCOME_TIMEOUT, || {
        Some(mesh.leader())
            .filter(|leader| *leader != OFFENDER)
            .ok_or_else(|| "the offender does".to_owned())
    });
    let remote = intruder.attack_raft(mesh, takeover, abuse);
    if takeover.needs_vacancy() {
        let pid = Pid::from_raw(i32::try_from(mesh.pid(leader)).unwrap()).unwrap();
        kill_process(pid, Signal::STOP).unwrap();
        wait_until("the attacker is elected", OUTCOME_TIMEOUT, || {
            if remote.terms() > 0 {
                Ok(())
            } else {
                Err("it has won no term".to_owned())
            }
        });
        kill_process(pid, Signal::CONT).unwrap();
    }
    remote
}

/// Pays through the observer for `lasts`, one payment after another. Asserts that the last outage
/// ends in time.
fn assert_payments_resume(mesh: &TestMesh, attack: &str, lasts: Duration) {
    assert_payments_resume_within(mesh, attack, lasts, RECOVERY_MAX);
}

fn assert_payments_resume_within(mesh: &TestMesh, attack: &str, lasts: Duration, limit: Duration) {
    let began = Stopwatch::start();
    let alice = mesh.wallet("alice", OBSERVER);
    let to = mesh.account("bob");
    let mut latencies = Vec::new();
    let mut resumed = Duration::ZERO;
    while began.elapsed() < lasts {
        let payment = Stopwatch::start();
        let transfer = Transfer {
            to,
            amount: Uftns(1),
            memo: String::new(),
        };
        let paid = alice.execute(Operation::Transfer(transfer), 2 * limit);
        assert!(
            paid.is_ok(),
            "{attack}: payment {} after {:?}: {paid:?}",
            latencies.len() + 1,
            began.elapsed()
        );
        if latencies.is_empty() || payment.elapsed() > OUTAGE {
            resumed = began.elapsed();
            latencies = Vec::new();
        }
        latencies.push(payment.elapsed());
    }
    let mut later = latencies.split_off(1);
    later.sort_unstable();
    let median = later.get(later.len() / 2).copied().unwrap_or_default();
    let slowest = later.last().copied();
    eprintln!(
        "{attack}: payments resumed after {resumed:.1?}; then {} were final, median {median:.0?}, \
         slowest {:.0?}",
        later.len(),
        slowest.unwrap_or_default()
    );
    assert!(
        resumed <= limit,
        "{attack}: the last outage ended after {resumed:?}"
    );
}

/// A delay is reported without advice to remove the validator, because it may only be slow.
fn is_accused(status: &str, node: impl std::fmt::Display) -> bool {
    status.contains(&format!("gov propose remove-validator {node}"))
        || status.contains(&format!("Validator {node} was too slow as leader"))
}

/// Waits until `mesh30k status` on a validator and on the observer names the offender, and no
/// other validator.
fn assert_status_names_offender(mesh: &TestMesh) {
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path());
    for number in [HONEST[0], OBSERVER] {
        let said = wait_until(
            &format!("node {number} names the offender"),
            RETURN_MAX,
            || {
                let said = unwrapped(
                    &shell
                        .run(&["status", "--api", &mesh.node(number).api_url()])
                        .stdout,
                );
                if is_accused(&said, OFFENDER) {
                    Ok(said)
                } else {
                    Err(said)
                }
            },
        );
        assert!(
            HONEST.iter().all(|honest| !is_accused(&said, honest)),
            "{said}"
        );
    }
}

/// Votes the offender out while it keeps attacking.
fn assert_vote_removes_offender(mesh: &TestMesh) {
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), mesh).with("MESH30K_API", &mesh.node(OBSERVER).api_url());
    decide(
        &shell,
        &[
            "gov",
            "propose",
            "remove-validator",
            "--yes",
            &OFFENDER.to_string(),
        ],
    );
    wait_until("the offender has lost its seat", RETURN_MAX, || {
        let set: Value = serde_json::from_str(&shell.run_ok("gov info validators --json")).unwrap();
        let seats = set["validators"]
            .as_array()
            .unwrap()
            .iter()
            .map(|seat| seat["node"].clone());
        if seats.eq(HONEST.map(Value::from)) {
            Ok(())
        } else {
            Err(set.to_string())
        }
    });
    mesh.pay(OBSERVER);
}

fn assert_withstands(takeover: Takeover, abuse: Abuse, lasts: Duration) {
    let mut mesh = start_mesh();
    let intruder = Intruder::replace_offender(&mut mesh);
    attack(&mut mesh, &intruder, takeover, abuse);
    assert_payments_resume(&mesh, &format!("{takeover:?}, {abuse:?}"), lasts);
    assert_status_names_offender(&mesh);
    assert_vote_removes_offender(&mesh);
}

#[test]
fn leader_that_makes_itself_sole_voter_is_named_and_voted_out() {
    assert_withstands(Takeover::Election, Abuse::SoleVoter, Duration::from_secs(1));
}

#[test]
#[ignore = "takes two minutes: make soak"]
fn mesh_withstands_leader_without_election() {
    assert_withstands(Takeover::Claim, Abuse::Stall, SOAK);
}

#[test]
#[ignore = "takes two minutes: make soak"]
fn mesh_withstands_stalling_leader() {
    assert_withstands(Takeover::Election, Abuse::Stall, SOAK);
}

#[test]
#[ignore = "takes two minutes: make soak"]
fn mesh_withstands_leader_that_stalls_in_short_terms() {
    assert_withstands(Takeover::Election, Abuse::Churn, SOAK);
}

#[test]
#[ignore = "takes two minutes: make soak"]
fn mesh_withstands_future_block() {
    assert_withstands(Takeover::Election, Abuse::FutureBlock, SOAK);
}

#[test]
#[ignore = "takes two minutes: make soak"]
fn mesh_withstands_sole_voter() {
    assert_withstands(Takeover::Election, Abuse::SoleVoter, SOAK);
}

#[test]
#[ignore = "takes two minutes: make soak"]
fn mesh_withstands_false_clock() {
    let mut mesh = start_mesh();
    let intruder = Intruder::replace_offender(&mut mesh);
    intruder.lie_about_time(20_000_000);
    for part in 1..=4 {
        assert_payments_resume(&mesh, &format!("false clock, part {part}"), SOAK / 4);
        let errors_ms: Vec<u64> = mesh
            .others(OFFENDER)
            .iter()
            .map(|node| intruder.mesh_time_error_ms(*node))
            .collect();
        eprintln!("false clock, part {part}: mesh time is off by {errors_ms:?} ms");
        assert!(
            errors_ms
                .iter()
                .all(|error_ms| *error_ms <= CLOCK_ERROR_MAX_MS),
            "{errors_ms:?}"
        );
    }
    assert_status_names_offender(&mesh);
    assert_vote_removes_offender(&mesh);
}
