//! `mesh30k node recover` after the validator majority of a private mesh is permanently lost.

use mesh30k_tests::cli::unwrapped;

use super::three_members;

#[test]
fn survivor_recovers_mesh_and_invites_new_member() {
    let [mut ana, ben, cleo] = three_members();
    let refused = ben.shell.run(&["node", "recover", "--yes"]);
    assert_eq!(refused.code, Some(4), "{refused:?}");
    assert!(unwrapped(&refused.stderr).contains("needs no recovery"), "{refused:?}");

    ana.node = None;
    drop(cleo);
    let unconfirmed = ben.shell.run(&["node", "recover"]);
    assert_eq!(unconfirmed.code, Some(1), "{unconfirmed:?}");
    assert!(unwrapped(&unconfirmed.stderr).contains("new invitation: ana, cleo"), "{unconfirmed:?}");
    let said = ben.shell.run_ok("node recover --yes");
    assert_eq!(said.trim_end(), "recovered: ben is the only validator; removed ana, cleo");
    ben.wait_members("ben alone", |members| matches!(members, [only] if only.is_validator && only.is_operator));

    // The new member verifies the chain from the genesis, across the recovery.
    let dan = ben.add("dan");
    dan.run_remote_task("recovered");

    ana.resume();
    ana.prints("status", "ben follows a `node recover` that has removed this machine");
}
