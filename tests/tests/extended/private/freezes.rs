//! Freezes while payments are pending, or while the ledger has no quorum.

use mesh30k_tests::member::{Member, three_members};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

/// A payment that was pending when the freeze began held up the thaw until it expired.
#[test]
fn thaw_does_not_wait_for_the_operators_frozen_payments() {
    let members = three_members();
    let operator = &members[0].shell;
    operator.run_ok("wallet faucet");
    let pay = "while :; do mesh30k wallet send 0.001 ben || :; done";
    let payers = ["first", "second", "third"].map(|name| operator.paste(name, pay));
    for payer in &payers {
        payer.wait_for("final");
    }
    for _ in 0..10 {
        operator.run_ok("freeze --reason drill");
        operator.run_ok("thaw --reason over");
        operator.run_ok("wallet send 0.001 ben");
    }
}

fn wait_for_freeze(member: &Member, is_recorded: bool) {
    wait_until("the member is frozen", OUTCOME_TIMEOUT, || {
        let status = member.api().status().map_err(|error| error.to_string())?;
        match status.freezes.as_slice() {
            [freeze] if freeze.recorded == is_recorded => Ok(()),
            freezes => Err(format!("{freezes:?}")),
        }
    });
}

#[test]
fn freeze_without_a_quorum_survives_a_restart_and_is_recorded_later() {
    let [mut operator, mut second, mut third] = three_members();
    second.node = None;
    third.node = None;
    operator.shell.run_ok("freeze --reason drill");

    operator.node = None;
    operator.resume();
    wait_for_freeze(&operator, false);

    second.resume();
    third.resume();
    wait_for_freeze(&second, true);
}
