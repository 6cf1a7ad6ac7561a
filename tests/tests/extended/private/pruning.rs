//! A private mesh prunes its blocks. Members still join, return and recover it.

use std::time::Duration;

use mesh30k_api::carbon::CarbonSummary;
use mesh30k_client::carbon_totals::CarbonTotals;
use mesh30k_ledger::types::{Height, NodeId};
use mesh30k_tests::member::{MESH, Member};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_closely, wait_until};

/// Twice the time that the Raft group of a finished epoch keeps running (`GROUP_LINGERS`). No API
/// shows when it stops.
const OLD_GROUP_STOPS_WITHIN: Duration = Duration::from_secs(6);

#[test]
fn new_member_joins_a_pruned_mesh() {
    let ana = started("ana", "init", MESH);
    assert_eq!(
        ana.api().status().unwrap().retention_ms,
        Some(1_000),
        "`status` must show ledger.retention_s"
    );
    let summary = || {
        ana.api()
            .get::<CarbonSummary>("/v1/carbon/summary")
            .unwrap()
    };
    assert!(summary().is_complete);
    // The summary has not read this block before it is pruned.
    prune_a_block_after(&ana, height(&ana));
    let totals = CarbonTotals::fetch(&ana.api()).unwrap();
    assert_eq!((totals.missing_blocks, summary().missing_blocks), (0, 0));
    let ben = started("ben", "join", &ana.invite(""));
    ben.run_remote_task("joined");
}

#[test]
#[ignore = "waits for two stall timeouts: make soak"]
fn absent_validator_returns_to_a_pruned_mesh_and_recovers_it() {
    let mut ana = started("ana", "init", MESH);
    let ben = started("ben", "join", &ana.invite(""));
    let cleo = started("cleo", "join", &ana.invite(""));
    for member in [&ana, &ben, &cleo] {
        member.wait_validators(3);
    }
    ana.node = None;
    let left_at = height(&ben).next();
    for member in [&ben, &cleo] {
        prune_a_block_after(member, left_at);
    }
    ana.resume();
    ana.wait_ready();

    // From here on, a block needs the vote of the validator that has returned.
    drop(cleo);
    prune_a_block_after(&ana, height(&ben));
    drop(ben);
    ana.shell.run_ok("node recover --yes");
    started("dan", "join", &ana.invite("")).run_remote_task("recovered");
}

#[test]
#[ignore = "waits for two stall timeouts: make soak"]
fn snapshot_with_new_members_needs_an_operator_or_consent() {
    let mut ana = started("ana", "init", MESH);
    let ben = started("ben", "join", &ana.invite(""));
    let cleo = started("cleo", "join", &ana.invite(""));
    for member in [&ana, &ben, &cleo] {
        member.wait_validators(3);
    }
    let token = ana.invite("");
    ana.node = None;
    let left_at = height(&ben).next();
    // The gap must come before the block that admits dan.
    prune_a_common_block_after(&[&ben, &cleo], left_at);
    let _dan = started("dan", "join", &token);
    // While ana has a seat, it would catch up from the Raft log.
    wait_until("dan replaces ana", OUTCOME_TIMEOUT, || {
        let seats = ben.api().validators().unwrap().validators;
        if seats.iter().all(|seat| seat.node != NodeId(1)) {
            Ok(())
        } else {
            Err(format!("{seats:?}"))
        }
    });
    // The log of the old Raft group would fill the gap.
    std::thread::sleep(OLD_GROUP_STOPS_WITHIN);
    ana.resume();
    ana.prints("status", "no operator has confirmed it");
    ana.wait_members("ana does not know dan", |members| members.len() == 3);
    ana.shell.run_ok("node recover --accept ben --yes");
    ana.wait_members("ana has the snapshot", |members| members.len() == 4);
}

#[test]
#[ignore = "waits for two stall timeouts: make soak"]
fn joining_without_the_inviter_needs_consent_only_if_the_membership_differs() {
    let ana = started("ana", "init", MESH);
    let ben = started("ben", "join", &ana.invite(""));
    let cleo = started("cleo", "join", &ana.invite(""));
    for member in [&ana, &ben, &cleo] {
        member.wait_validators(3);
    }
    let outdated = ana.invite("");
    ana.invite("--admin");
    let current = ana.invite("");
    drop(ana);
    for member in [&ben, &cleo] {
        prune_a_block_after(member, height(member));
    }
    let _dan = started("dan", "join", &current);

    let eve = starting("eve", "join", &outdated);
    eve.prints("doctor", "no operator has confirmed it");
    eve.shell.run_ok("node recover --accept ben --yes");
    eve.wait_ready();
}

fn started(name: &'static str, command: &str, argument: &str) -> Member {
    let member = starting(name, command, argument);
    member.wait_ready();
    member
}

fn starting(name: &'static str, command: &str, argument: &str) -> Member {
    let mut member = Member::new(name);
    member.start(
        command,
        &format!("{argument} --set ledger.retention_s=1 --set ledger.snapshot_after_blocks=4"),
    );
    member
}

fn height(member: &Member) -> Height {
    member.api().status().unwrap().final_height
}

/// Waits until `member` has pruned a block above `after`.
fn prune_a_block_after(member: &Member, after: Height) {
    prune_a_common_block_after(&[member], after);
}

/// Waits until all `members` have pruned the same block above `after`.
fn prune_a_common_block_after(members: &[&Member], after: Height) {
    let has_pruned = |member: &Member, at: u64| {
        member
            .api()
            .block(Height(at))
            .is_err_and(|error| error.to_string().contains("was pruned"))
    };
    let is_pruned = |at: u64| members.iter().all(|member| has_pruned(member, at));
    wait_closely("a block is pruned", OUTCOME_TIMEOUT, || {
        // Free work makes blocks.
        members[0]
            .shell
            .run_ok("run toolbox.wasm --rerun --text block -- cat");
        let tip = height(members[0]);
        if (after.next().0..tip.0).any(is_pruned) {
            Ok(())
        } else {
            Err(format!("the last block is {tip}"))
        }
    });
}
