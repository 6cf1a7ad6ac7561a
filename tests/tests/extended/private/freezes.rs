//! Freezes of an operator whose account has other transactions pending.

use mesh30k_tests::member::three_members;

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
