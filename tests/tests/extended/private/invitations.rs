//! A mesh of one machine, and the ways in which an invitation can fail.

use mesh30k_ledger::types::Hash;
use mesh30k_membership::private::InvitationToken;
use mesh30k_tests::cli::{CommandOutput, unwrapped};
use mesh30k_tests::member::{MESH, Member};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;

#[track_caller]
fn fails(output: &CommandOutput, code: i32, words: &str) {
    assert!(
        output.code == Some(code) && unwrapped(&output.stderr).contains(words),
        "`{words}`: {output:?}"
    );
}

#[test]
fn one_machine_is_a_complete_mesh() {
    let mut ana = Member::init("ana");
    ana.prints("status", "private mesh");
    ana.prints("status", "ana must stay online");
    assert_eq!(
        ana.shell.run_ok("run builtin:toolbox --text one -- upper"),
        "ONE"
    );
    ana.shell.run_ok("agent attach shout --save -- tr a-z A-Z");
    assert_eq!(ana.shell.run_ok("run shout --text two"), "TWO");
    ana.shell.run_ok("event ask state");
    ana.shell
        .run_ok("gov propose parameters margin hold_margin_ms=7");
    ana.shell.run_ok("gov vote 1 yes");
    ana.prints("gov info parameters", "hold_margin_ms 7");
    ana.shell.run_ok("freeze --reason drill");
    let frozen = ana.shell.run_ok("run shout --text three --detach");
    ana.prints(&format!("task show {}", frozen.trim()), "drill");
    ana.shell.run_ok("thaw --reason done");
    assert_eq!(
        ana.shell.run_ok(&format!("task wait {}", frozen.trim())),
        "THREE"
    );
    ana.wait_members("own work is counted", |members| {
        members[0].usage.hosted.parts == 3
    });

    assert!(
        ana.shell
            .run_ok(&format!("init {MESH}"))
            .contains("already running")
    );
    let genesis = ana.api().status().unwrap().genesis;
    ana.node = None;
    ana.start("init", MESH);
    ana.wait_ready();
    assert_eq!(
        ana.api().status().unwrap().genesis,
        genesis,
        "a second `init` must not replace the mesh"
    );
    assert_eq!(
        ana.shell.run_ok("run shout --text four"),
        "FOUR",
        "a saved agent starts with the node"
    );
}

#[test]
fn bad_tokens_are_refused_and_a_race_has_one_winner() {
    let ana = Member::init("ana");
    let mut other = Member::init("other");
    let expired = ana.invite("--expires 2s");
    let revoked = ana.invite("");
    let token = ana.invite("");
    ana.shell.run_ok(&format!("invite --revoke {revoked}"));
    let mut late = Member::new("late");
    fails(
        &late.attempt("join", &token[..token.len() - 1]),
        2,
        "incomplete or damaged",
    );
    fails(&late.attempt("join", &revoked), 4, "revoked");
    let outdated = other.invite("");
    other.node = None;
    fails(
        &other.attempt("join", &token),
        2,
        "belongs to another network",
    );
    std::fs::remove_dir_all(other.dir()).unwrap();
    other.start("init", MESH);
    other.wait_ready();
    fails(
        &late.attempt("join", &outdated),
        4,
        "belong to another mesh",
    );
    drop(other);

    // Both applicants wait for the sleeping founder, so their applications arrive together.
    ana.node.as_ref().unwrap().signal(Signal::STOP);
    let mut racers = ["ben", "cleo"].map(Member::new);
    for racer in &mut racers {
        racer.start("join", &token);
    }
    for racer in &racers {
        racer
            .node
            .as_ref()
            .unwrap()
            .wait_for("no member of this mesh answers");
    }
    ana.node.as_ref().unwrap().signal(Signal::CONT);
    let admitted = ana
        .wait_members("a winner", |members| members.len() == 2)
        .remove(1)
        .name;
    racers.sort_by_key(|racer| racer.name != admitted.as_str());
    let [mut winner, loser] = racers;
    fails(&loser.node.unwrap().ended(), 4, "used");
    winner.wait_ready();
    fails(&late.attempt("join", &token), 4, "used");
    fails(&late.attempt("join", &expired), 4, "expired");
    fails(&winner.shell.run(&["invite"]), 4, "operator");

    // The same command resumes the node, although its token is used up.
    winner.node = None;
    winner.start("join", &token);
    winner.wait_ready();
    winner.run_remote_task("free");
    let members = ana.wait_members("the work is counted", |members| {
        members[1].usage.requested.parts == 1
    });
    assert_eq!((members.len(), members[0].usage.hosted.parts), (2, 1));
}

#[test]
fn second_operator_removes_founder_who_can_return_by_invitation() {
    let mut ana = Member::init("ana");
    let mut ben = Member::new("ben");
    fails(
        &ana.shell.run(&["mesh", "member", "remove", "ana"]),
        4,
        "last",
    );
    ben.start("join", &ana.invite("--admin"));
    ben.wait_ready();
    ben.shell.run_ok("mesh member remove ana");
    fails(&ana.node.take().unwrap().ended(), 4, "was removed");
    ana.resume();
    fails(&ana.node.take().unwrap().ended(), 4, "was removed");

    ana.start("join", &ben.invite(""));
    ana.wait_ready();
    ana.run_remote_task("again");
    fails(
        &ana.shell.run(&["freeze", "--reason", "coup"]),
        4,
        "not an operator",
    );
    ben.shell.run_ok("freeze --reason drill");
    ana.prints("status", "drill");
}

/// With another block in the token, the inviter stands for a member that serves a fork.
#[test]
#[ignore = "starts its own mesh: make soak"]
fn new_member_refuses_a_history_without_the_inviters_block() {
    let ana = Member::init("ana");
    let mut token: InvitationToken = ana.invite("").parse().unwrap();
    token.checkpoint.block = Hash::of(b"a block of another history");
    let mut ben = Member::new("ben");
    ben.start("join", &token.to_string());
    wait_until("ben refuses the history", OUTCOME_TIMEOUT, || {
        let said = unwrapped(&ben.node.as_ref().unwrap().said());
        assert!(
            !said.contains("Ctrl-C stops the node"),
            "ben has joined another history: {said}"
        );
        if said.contains("contradicts the trusted checkpoint") {
            Ok(())
        } else {
            Err(said)
        }
    });
    ben.prints("status", "below the network's trusted checkpoint");
}
