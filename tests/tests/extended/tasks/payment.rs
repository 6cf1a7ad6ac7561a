//! What a task locks and pays, according to the ledger.

use std::collections::BTreeSet;

use mesh30k_tests::audit::Audit;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;

use super::two_nodes;

#[test]
fn little_is_locked_and_one_key_pays_many_tasks() {
    let mesh = two_nodes();
    let user = Requester::at(&mesh, 1);
    long_part_raises_its_order(&mesh, &user);
    agent_locks_about_its_price(&mesh, &user);
    fifty_commands_share_one_key(&mesh, &user);
}

fn long_part_raises_its_order(mesh: &TestMesh, user: &Requester) {
    let audit = Audit::begin(mesh, 1, "alice");
    let command = "run toolbox.wasm --remote --key alice --verify never --text done -- spin 20000";
    assert_eq!(user.ok(command), "done");
    let statement = audit.finish();
    let [payment] = statement.payments[..] else {
        panic!("{statement:?}")
    };
    // The default rate is 1 uFTNS per million fuel, and each part has a base charge of 100 million
    // fuel.
    let fuel = payment.receipt.report.fuel;
    assert!(
        fuel > 15_000_000_000 && payment.price.base.0.abs_diff(fuel / 1_000_000 + 100) <= 1,
        "{payment:?}"
    );
    assert!(
        statement.escrows.len() > 1,
        "the first order was large enough: {statement:?}"
    );
    assert!(
        statement.locked_uftns() <= 4 * statement.cost_uftns(),
        "{statement:?}"
    );
}

fn agent_locks_about_its_price(mesh: &TestMesh, user: &Requester) {
    let host = Requester::at(mesh, 2);
    let _agent = host.attach("shout", "--price 0.01 -- tr a-z A-Z");
    user.wait_for_agents("shout", 1);
    let audit = Audit::begin(mesh, 1, "alice");
    assert_eq!(user.ok("run shout --text hello --key alice"), "HELLO");
    let statement = audit.finish();
    let [payment] = statement.payments[..] else {
        panic!("{statement:?}")
    };
    assert!(
        payment.price.base.0 == 10_000 && statement.locked_uftns() < 20_000,
        "{statement:?}"
    );
}

fn fifty_commands_share_one_key(mesh: &TestMesh, user: &Requester) {
    let audit = Audit::begin(mesh, 1, "alice");
    let start = |number: usize| {
        let command = format!("run toolbox.wasm --remote --key alice --text job{number} -- upper");
        user.start(&format!("job{number}"), &command)
    };
    let commands: Vec<_> = (0..50).map(start).collect();
    for (number, command) in commands.into_iter().enumerate() {
        let answer = command.ended();
        assert!(
            answer.code == Some(0) && answer.stdout == format!("JOB{number}"),
            "{number}: {answer:?}"
        );
    }
    let payments = audit.finish().payments;
    let jobs: BTreeSet<_> = payments
        .iter()
        .map(|payment| payment.receipt.report.input)
        .collect();
    assert_eq!((payments.len(), jobs.len()), (50, 50));
}
