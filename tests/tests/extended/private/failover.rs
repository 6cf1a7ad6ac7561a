//! Three members on one machine, which are killed and restarted.

use std::time::Duration;

use mesh30k_tests::member::{Member, three_members};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_until};

/// Kills each member in turn while another one runs a task. Returns the times from each kill until
/// that task and a new one have finished.
fn kill_each(members: &mut [Member; 3]) -> [Duration; 3] {
    [0, 1, 2].map(|round| {
        let [victim, requester, _] = members;
        let input: String = (0..12).map(|line| format!("{round}-{line}\n")).collect();
        std::fs::write(requester.shell.home().join("lines"), &input).unwrap();
        let task = "exec mesh30k run toolbox.wasm --input lines --split lines --part-size 4 \
            --remote -- spin 1000";
        let running = requester.shell.paste("running", task);
        running.wait_for(&format!("{round}-0"));
        victim.node = None;
        let killed = Stopwatch::start();
        requester.run_remote_task(&format!("after-{round}"));
        let output = running.ended();
        let took = killed.elapsed();
        assert_eq!(
            (output.code, &output.stdout),
            (Some(0), &input),
            "{output:?}"
        );
        eprintln!(
            "both tasks had finished {took:.1?} after {} was killed",
            victim.name
        );
        victim.resume();
        victim.wait_ready();
        for member in members.iter() {
            member.wait_validators(3);
        }
        members.rotate_left(1);
        took
    })
}

#[test]
fn only_validator_rotates_its_key_and_goes_on_after_a_restart() {
    let mut ana = Member::init("ana");
    let old = ana.validator_key();
    ana.shell.run_ok("node rotate validator");
    let new = ana.validator_key();
    assert_ne!(new, old);

    ana.node = None;
    ana.resume();
    ana.wait_ready();
    let height = ana.api().status().unwrap().final_height;
    wait_until("the ledger advances", OUTCOME_TIMEOUT, || {
        match ana.api().status().unwrap().final_height {
            current if current > height => Ok(()),
            current => Err(format!("height {current}")),
        }
    });
    let seats = ana.api().validators().unwrap().validators;
    assert_eq!(seats[0].validator_key.to_string(), new);
}

#[test]
fn two_of_three_can_restart_without_the_founder() {
    let mut members = three_members();
    members[0].wait_members("nobody must stay", |members| {
        members.iter().all(|member| !member.must_stay)
    });
    for member in &members[..2] {
        member
            .shell
            .run_ok("agent attach shout --save --no-trial -- tr a-z A-Z");
    }

    let height = members[0].api().status().unwrap().final_height;
    for member in &mut members {
        member.node = None;
    }
    let [ana, ben, cleo] = &mut members;
    cleo.resume();
    cleo.wait_members("it is alone", |members| {
        members.iter().filter(|member| member.is_online).count() == 1
    });
    cleo.prints("status", "ana or ben");
    ben.resume();
    for member in [&*ben, &*cleo] {
        member.wait_ready();
    }
    cleo.run_remote_task("morning");
    assert_eq!(
        cleo.shell.run_ok("run shout@ana,ben --text pool"),
        "POOL",
        "ben's agent must stand in for ana's"
    );
    ana.resume();
    ana.wait_ready();
    ana.run_remote_task("back");
    // A free task does not wait for the ledger, which records it afterwards.
    wait_until("the ledger advances", OUTCOME_TIMEOUT, || {
        match ana.api().status().unwrap().final_height {
            current if current > height => Ok(()),
            current => Err(format!("height {current}")),
        }
    });
}

#[test]
#[ignore = "checks timings: make soak"]
fn failover_takes_less_than_ten_seconds() {
    let times = kill_each(&mut three_members());
    assert!(
        times.iter().all(|took| *took < Duration::from_secs(10)),
        "{times:?}"
    );
}

#[test]
#[ignore = "waits for the seat to move: make soak"]
fn spare_replaces_a_lost_validator_and_admits_without_the_founder() {
    let [ana, ben, cleo] = three_members();
    let token = ana.invite("");
    let mut dan = Member::new("dan");
    drop(ana);
    dan.start("join", &token);
    dan.wait_ready();
    dan.wait_validators(3);
    drop(ben);
    cleo.run_remote_task("still");
}

#[test]
fn work_without_a_quorum_is_counted_once_after_a_kill() {
    let mut ana = Member::init("ana");
    let mut ben = ana.add("ben");
    ana.node = None;
    for text in ["one", "two"] {
        assert_eq!(
            ben.shell
                .run_ok(&format!("run builtin:toolbox --text {text} -- cat")),
            text
        );
    }
    ben.node = None;
    ana.resume();
    ben.resume();
    for member in [&ana, &ben] {
        member.wait_ready();
    }
    ben.run_remote_task("three");
    // Batches are recorded in order, so the remote part comes last.
    let members = ana.wait_members("the remote part is counted", |members| {
        members[0].usage.hosted.parts == 1
    });
    assert_eq!(
        (
            members[1].usage.hosted.parts,
            members[1].usage.requested.parts
        ),
        (2, 3)
    );
}
