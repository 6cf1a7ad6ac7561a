//! Nodes whose system clocks are wrong. Only the nodes run under libfaketime; the commands see the
//! true time.

use mesh30k_runtime::clock::wall_ms;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::clock::FakeClock;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::Lab;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

const DAY_S: i64 = 86_400;
const YEAR_S: i64 = 365 * DAY_S;

/// Restarts the node with a clock that has this error, and returns the clock.
fn boot(member: &mut Member, error_s: i64) -> FakeClock {
    member.node = None;
    let clock = FakeClock::new(member.shell.home().join("clock"));
    clock.set(error_s);
    let command = format!("exec env {} mesh30k join", clock.variables());
    member.node = Some(member.shell.paste("node", &command));
    clock
}

/// Waits until the node is ready, and its clock and its last block have this error.
#[track_caller]
fn wait_ready_at(member: &Member, error_s: i64) {
    wait_until(
        &format!("{} is ready at {error_s:+} s", member.name),
        OUTCOME_TIMEOUT,
        || {
            let node = member.node.as_ref().unwrap();
            let status = member
                .api()
                .status()
                .map_err(|error| format!("{error}\n{}", node.said()))?;
            let expected_ms = wall_ms().saturating_add_signed(error_s * 1_000);
            let is_on_time = [status.clock, status.final_time]
                .iter()
                .all(|time| time.0.abs_diff(expected_ms) < 20_000);
            if is_on_time && status.not_ready.is_empty() {
                Ok(())
            } else {
                Err(format!("{status:?}"))
            }
        },
    );
}

#[test]
fn mesh_survives_a_validator_that_boots_a_year_ahead() {
    let mut ana = Member::init("ana");
    let mut ben = ana.add("ben");
    boot(&mut ana, YEAR_S);
    wait_ready_at(&ben, YEAR_S);
    boot(&mut ana, 0);
    wait_ready_at(&ben, 0);
    let said = unwrapped(&ben.node.as_ref().unwrap().said());
    assert_eq!(
        said.matches("invitation accepted").count(),
        1,
        "a restart must not apply again: {said}"
    );
    ana.invite("");

    boot(&mut ben, -300);
    wait_ready_at(&ben, 0);
    ben.run_remote_task("slow");
    ben.prints("status", "behind mesh time");
}

#[test]
#[ignore = "takes four minutes: make soak"]
fn mesh_survives_steps_of_one_and_of_all_clocks() {
    let mut lab = Lab::start();
    let mut clocks = Vec::new();
    for (member, error_s) in lab.members.iter_mut().zip([0, 0, YEAR_S]) {
        clocks.push(boot(member, error_s));
        wait_ready_at(member, 0);
    }
    for wrong_s in [YEAR_S, -YEAR_S] {
        for error_s in [wrong_s, 0] {
            for clock in &clocks {
                clock.set(error_s);
            }
            for member in &lab.members {
                wait_ready_at(member, error_s);
            }
        }
        lab.members[0].invite("");
        lab.members[1].run_remote_task(&format!("after{wrong_s}"));
    }
}

#[test]
#[ignore = "starts its own mesh: make soak"]
fn remote_task_runs_although_the_requesters_clock_is_slow() {
    let ana = Member::init("ana");
    let mut ben = ana.add("ben");
    boot(&mut ben, -300);
    ben.wait_ready();
    assert_eq!(
        ben.shell
            .run_ok("run toolbox.wasm --remote --timeout 30s --text slow -- cat"),
        "slow"
    );
    wait_ready_at(&ben, 0);
}
