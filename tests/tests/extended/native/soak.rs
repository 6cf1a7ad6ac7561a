//! Hosts and the requester are killed and suspended while tasks run.

use std::time::Duration;

use mesh30k_ledger::types::Hash;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{Lab, numbers, ok, read, start, write};
use mesh30k_tests::wait::pause;
use rustix::process::Signal;

const FAULTS: u8 = 100;
const PARTS: u32 = 12;
const RECOVERY_MAX: Duration = Duration::from_secs(300);

#[test]
#[ignore = "kills or suspends a member 100 times: make soak"]
fn kills_and_suspensions_lose_no_result() {
    let mut lab = Lab::start();
    for round in 0..FAULTS {
        let [victim, delay, fault, length, ..] = Hash::of(&[round]).0;
        let id = submit(lab.ana(), round, "--remote");
        // The delays span a task's life, from the offers to the last download.
        pause(Duration::from_millis(u64::from(delay) * 6));
        let victim = &mut lab.members[usize::from(victim) % 3];
        let is_kill = fault.is_multiple_of(2);
        eprintln!(
            "round {round}: {} is {}",
            victim.name,
            if is_kill { "killed" } else { "suspended" }
        );
        if is_kill {
            victim.node = None;
            victim.resume();
            victim.wait_ready();
        } else {
            suspend(victim, Duration::from_millis(u64::from(length) * 60));
        }
        collect(lab.ana(), round, &id);
    }
}

#[test]
#[ignore = "suspends a host and the requester for 90 s each: make soak"]
fn task_outlasts_a_long_sleep() {
    let lab = Lab::start();
    let [ana, _, cleo] = &lab.members;
    for (round, sleeper) in [(0, cleo), (1, ana)] {
        let id = submit(ana, round, "--host cleo");
        ana.prints(&format!("task logs {id}"), "started");
        suspend(sleeper, Duration::from_secs(90));
        collect(ana, round, &id);
    }
}

fn content(round: u8, part: u32) -> String {
    format!("{round} {part}\n").repeat(20_000)
}

fn submit(user: &Member, round: u8, placement: &str) -> String {
    for part in 1..=PARTS {
        write(user, &format!("inputs/{part:02}"), content(round, part));
    }
    let copy = "echo started >&2; sleep 0.3; cp {} out/; echo $(({index} + 1))";
    ok(
        user,
        &format!("mesh30k run {placement} --each inputs --detach -- sh -c '{copy}'"),
    )
}

fn collect(user: &Member, round: u8, id: &str) {
    let output = start(
        user,
        "wait",
        &format!("exec mesh30k task wait {id} --out copies"),
    )
    .ended_within(RECOVERY_MAX);
    assert_eq!(
        (output.code, unwrapped(&output.stdout)),
        (Some(0), numbers(PARTS)),
        "round {round}: {output:?}"
    );
    for part in 1..=PARTS {
        assert!(
            read(user, &format!("copies/{part:02}")) == content(round, part),
            "round {round}, part {part}"
        );
    }
}

fn suspend(member: &Member, length: Duration) {
    let node = member.node.as_ref().unwrap();
    node.signal(Signal::STOP);
    pause(length);
    node.signal(Signal::CONT);
}
