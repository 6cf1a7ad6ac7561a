//! `mesh30k node recover`: who may recover a private mesh, and how the sides of a fork reunite.

use mesh30k_api::members::MemberList;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::member::{Member, three_members};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

use super::incompatible;

#[track_caller]
pub(super) fn refuses(member: &Member, command: &str, code: i32, words: &str) {
    let output = member.shell.run(&command.split(' ').collect::<Vec<_>>());
    assert_eq!(output.code, Some(code), "{output:?}");
    assert!(unwrapped(&output.stderr).contains(words), "{output:?}");
}

/// Starts a new machine that tries to join with `token`.
pub(super) fn intruder_with(token: &str) -> Member {
    let mut intruder = Member::new("eve");
    intruder.start("join", token);
    intruder
}

/// Waits until the mesh has refused `intruder`, because its invitation is revoked.
#[track_caller]
pub(super) fn assert_revoked(mut intruder: Member) {
    let refused = intruder.node.take().unwrap().ended_within(OUTCOME_TIMEOUT);
    assert!(
        refused.code == Some(4) && unwrapped(&refused.stderr).contains("revoked"),
        "{refused:?}"
    );
}

#[test]
fn members_replace_their_lost_operator_by_consent() {
    let [mut ana, ben, mut cleo] = three_members();
    refuses(&ana, "node recover --yes", 4, "needs no recovery");
    refuses(&ben, "node recover --force --yes", 4, "only an operator");

    // After this invitation, ben has every block that cleo has.
    cleo.node = None;
    ana.invite("");
    ana.node = None;
    ben.prints("status", "node recover --force");
    refuses(&ben, "node recover --force", 1, "stay members: ana, cleo");
    let said = ben.shell.run_ok("node recover --force --yes");
    assert_eq!(said.trim_end(), "recovered: ben is the only validator");
    ben.wait_members("ben is an operator", |members| {
        members[1].is_operator && members[1].is_validator
    });
    ben.shell.run_ok("mesh member remove ana");

    cleo.resume();
    cleo.prints("status", "node recover --accept ben");
    cleo.wait_members("cleo has not followed", |members| {
        members.len() == 3 && !members[1].is_operator
    });
    cleo.shell.run_ok("node recover --accept ben --yes");
    cleo.wait_members("cleo follows", |members| {
        members.len() == 2 && members[0].is_operator
    });

    // The token vouches for the recovery, so the new member needs no consent.
    let dan = ben.add("dan");
    dan.run_remote_task("recovered");

    ana.resume();
    ana.prints("status", "does not regard this machine as a member");
}

#[test]
fn node_with_later_blocks_stops_until_its_owner_accepts_the_recovery() {
    let mut ana = Member::init("ana");
    let token = ana.invite("");
    drop(ana.add("cleo"));
    let mut ben = Member::new("ben");
    ben.start("join", &ana.invite("--admin"));
    ben.wait_ready();

    // The sides run in turn, which has the effect of a partition.
    ben.node = None;
    ana.shell.run_ok("mesh member remove cleo");
    ana.shell.run_ok(&format!("invite --revoke {token}"));
    ana.node = None;
    ben.resume();
    ben.prints("status", "mesh30k node recover");
    ben.shell.run_ok("node recover --force --yes");
    ben.prints("status", "may still run the old ledger");

    ana.resume();
    ana.prints("status", "The ledger has stopped");
    ana.prints("status", "node recover --accept ben");
    ana.shell.run_ok("node recover --accept ben --yes");
    let stopped = ana.node.take().unwrap().ended();
    assert!(
        unwrapped(&stopped.stderr).contains("accepted another branch"),
        "{stopped:?}"
    );
    ana.resume();
    for member in [&ana, &ben] {
        member.wait_members(
            "cleo is removed again",
            |members| matches!(members, [_, ben] if ben.is_validator),
        );
    }
    ana.wait_ready();
    ana.run_remote_task("reunited");
    assert_revoked(intruder_with(&token));
    let mut entries = ana.dir().read_dir().unwrap();
    assert!(
        entries.any(|entry| entry.unwrap().path().join("db/CURRENT").exists()),
        "the old ledger is kept"
    );
}

#[test]
#[ignore = "waits for a stall timeout: make soak"]
fn owners_keep_the_old_ledger_and_the_operator_revokes_the_invitations_again() {
    let mut ana = Member::init("ana");
    let token = ana.invite("");
    let mut ben = Member::new("ben");
    ben.start("join", &ana.invite("--admin"));
    ben.wait_ready();

    ana.node = None;
    ben.shell.run_ok("node recover --yes");
    let recovered_height = ben.api().status().unwrap().final_height;
    ben.node = None;
    // The old chain, on which the invitation is still open, continues.
    ana.resume();
    ana.wait_ready();
    while ana.api().status().unwrap().final_height <= recovered_height.next() {
        ana.invite("");
    }

    ben.resume();
    ana.prints(
        "status",
        "To keep this machine's ledger instead, run `mesh30k node recover --accept ana`",
    );
    ana.shell.run_ok("node recover --accept ana --yes");
    // The validator makes blocks again, although ben still follows its recovery.
    ana.invite("");
    ben.prints("status", "node recover --accept ana");
    ben.shell.run_ok("node recover --accept ana --yes");
    let stopped = ben.node.take().unwrap().ended_within(OUTCOME_TIMEOUT);
    assert!(
        unwrapped(&stopped.stderr).contains("accepted another branch"),
        "{stopped:?}"
    );
    ben.resume();
    wait_until("no invitation is open", OUTCOME_TIMEOUT, || {
        match ana.api().get::<MemberList>("/v1/members") {
            Ok(list) if list.invitations.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    assert_revoked(intruder_with(&token));
    // A new invitation works.
    ana.add("cleo");
}

#[test]
fn member_that_missed_a_recovery_catches_up_before_it_serves() {
    let [ana, mut ben, mut cleo] = three_members();
    ben.node = None;
    // After this invitation, ana has every block that ben has.
    let token = ana.invite("");
    incompatible::validator_is_not_lost(&ana, &mut cleo, &token);
    ana.prints("status", "mesh30k node recover");
    ana.prints("node recover --yes", "recovered: ana is the only validator");
    let removal = ana.shell.run(&["mesh", "member", "remove", "cleo"]);
    assert!(
        removal.code == Some(0) && unwrapped(&removal.stderr).contains("Not confirmed by ben."),
        "{removal:?}"
    );
    let removed_at = ana.api().status().unwrap().final_height;
    let warning = "The removal of cleo is not confirmed by ben";
    ana.prints("status", warning);

    ben.resume();
    ben.wait_ready();
    assert!(ben.api().status().unwrap().final_height >= removed_at);
    wait_until("ben has confirmed it", OUTCOME_TIMEOUT, || match unwrapped(
        &ana.shell.run(&["status"]).stdout,
    ) {
        said if said.contains(warning) => Err(said),
        _ => Ok(()),
    });
}

#[test]
fn sides_that_removed_each_other_do_not_both_look_healthy() {
    let mut ana = Member::init("ana");
    let mut ben = Member::new("ben");
    ben.start("join", &ana.invite("--admin"));
    ben.wait_ready();

    ana.node = None;
    ben.shell.run_ok("node recover --force --yes");
    ben.shell.run_ok("mesh member remove ana");
    ben.node = None;
    ana.resume();
    ana.wait_ready();
    ana.shell.run_ok("mesh member remove ben");

    ben.resume();
    ben.prints("status", "split in two");
}

#[test]
#[ignore = "waits for a stall timeout: make soak"]
fn removed_validator_does_not_undo_a_recovery_through_another_member() {
    let mut ana = Member::init("ana");
    let mut cleo = ana.add("cleo");
    cleo.node = None;
    let mut ben = Member::new("ben");
    ben.start("join", &ana.invite("--admin"));
    ben.wait_ready();

    ana.node = None;
    ben.shell.run_ok("node recover --yes");
    ben.shell.run_ok("mesh member remove ana");
    let recovered_height = ben.api().status().unwrap().final_height;
    ben.node = None;

    // The removed machine continues the old chain, and cleo fetches it.
    ana.resume();
    ana.wait_ready();
    while ana.api().status().unwrap().final_height <= recovered_height {
        ana.invite("");
    }
    cleo.resume();
    cleo.wait_ready();
    ana.node = None;

    ben.resume();
    ben.prints("status", "member cleo does not follow");
}

#[test]
#[ignore = "restarts both members twice: make soak"]
fn member_keeps_its_branch_after_a_disk_snapshot_until_its_owner_accepts() {
    let mut ana = Member::init("ana");
    let mut ben = ana.add("ben");
    ana.node = None;
    ana.shell.script_ok("cp -a data snapshot");
    ana.resume();
    ana.wait_ready();
    ben.shell.run_ok("gov propose text undone");
    ana.node = None;
    let height = ben.api().status().unwrap().final_height;
    ben.node = None;

    // The recovery will start above ben's last block, so it does not show that it drops any.
    ana.shell.script_ok("rm -r data && mv snapshot data");
    ana.resume();
    ana.wait_ready();
    while ana.api().status().unwrap().final_height <= height.next() {
        ana.invite("");
    }
    ben.resume();
    for member in [&ana, &ben] {
        member.prints("status", "the ledger has forked");
    }

    ana.shell.run_ok("node recover --force --yes");
    ben.prints("status", "node recover --accept ana");
    ben.prints("gov list", "undone");
    ben.shell.run_ok("node recover --accept ana --yes");
    ben.node.take().unwrap().ended_within(OUTCOME_TIMEOUT);
    ben.resume();
    ben.wait_ready();
    ben.run_remote_task("reunited");
}
