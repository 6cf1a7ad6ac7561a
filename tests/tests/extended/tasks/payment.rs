//! What a task locks and pays, according to the ledger.

use std::collections::BTreeSet;

use mesh30k_api::tasks::Stage;
use mesh30k_tests::audit::Audit;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

use super::{debtor, two_nodes};

#[test]
fn tasks_are_paid_once_and_credit_is_limited() {
    let mut mesh = two_nodes();
    let user = Requester::at(&mesh, 1);
    long_part_raises_its_order(&mesh, &user);
    agent_locks_about_its_price(&mesh, &user);
    result_above_the_credit_is_paid_first(&mesh, &user);
    fifty_commands_share_one_key(&mesh, &user);
    wallets_show_an_open_tab_and_its_payment(&mesh, &user);
    debtor::modified_node_gets_only_its_credit(&mut mesh);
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
    assert_eq!(statement.escrows.len(), 1, "{statement:?}");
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

/// The credit is 0.1 FTNS, plus half of the few hundredths that the earlier steps have paid.
fn result_above_the_credit_is_paid_first(mesh: &TestMesh, user: &Requester) {
    let host = Requester::at(mesh, 2);
    let _agent = host.attach("dear", "--price 0.2 -- tr a-z A-Z");
    user.wait_for_agents("dear", 1);
    let audit = Audit::begin(mesh, 1, "alice");
    let done = user.report(0, "run dear --text hello --key alice");
    assert_eq!(done.stdout, "HELLO");

    let places = [Stage::Paid, Stage::Done]
        .map(|stage| done.timeline.iter().position(|entry| entry.stage == stage));
    assert!(places[0].is_some() && places.is_sorted(), "{done:?}");
    let statement = audit.finish();
    let [payment] = statement.payments[..] else {
        panic!("{statement:?}")
    };
    assert_eq!(payment.price.base.0, 200_000);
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

/// Part 0 ends at once. Its tab stays open, because part 1 keeps the task running.
fn wallets_show_an_open_tab_and_its_payment(mesh: &TestMesh, user: &Requester) {
    let audit = Audit::begin(mesh, 1, "alice");
    let job = "toolbox.wasm --remote --key alice --verify never";
    let task = user.detach(&format!("{job} --array 0-1 -- spin {{index}}000000"));
    wait_until("alice owes the host", OUTCOME_TIMEOUT, || {
        match user.ok("wallet balance alice") {
            shown if shown.contains("owes hosts") => Ok(()),
            shown => Err(shown),
        }
    });
    let host = Requester::at(mesh, 2);
    let id = mesh.id(2);
    let shown = host.ok(&format!("wallet balance node:{id}"));
    assert!(shown.contains("requesters owe it"), "{shown}");

    user.ok(&format!("task cancel {task}"));
    audit.finish();
    let shown = user.ok("wallet balance alice");
    assert!(!shown.contains("owes hosts"), "{shown}");
    let history = user.ok(&format!("wallet history node:{id}"));
    assert!(
        history.contains(&format!("1 run on node {id}")),
        "{history}"
    );
}
