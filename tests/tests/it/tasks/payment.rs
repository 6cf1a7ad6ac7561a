//! What a task locks and pays, according to the ledger.

use std::collections::BTreeSet;

use mesh30k_client::ApiClient;
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::features::market::{Item, ListingTerms};
use mesh30k_ledger::operation::{Buy, ClosePrepaid, Operation, Publish};
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_tests::audit::Audit;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::OUTCOME_TIMEOUT;

use super::{MESH_FAILED, Requester, two_nodes};

#[test]
fn little_is_locked_and_one_key_pays_many_tasks() {
    let mesh = two_nodes();
    let user = Requester::at(&mesh, 1);
    long_part_raises_its_order(&mesh, &user);
    agent_locks_about_its_price(&mesh, &user);
    fifty_commands_share_one_key(&mesh, &user);
    prepaid_rate_holds_on_a_more_expensive_host(&mesh, &user);
}

fn long_part_raises_its_order(mesh: &TestMesh, user: &Requester) {
    let audit = Audit::begin(mesh, 1, "alice");
    let command = "run toolbox.wasm --remote --key alice --verify never --text done -- spin 20000";
    assert_eq!(user.ok(command), "done");
    let statement = audit.finish();
    let [payment] = statement.payments[..] else { panic!("{statement:?}") };
    // The default rate is 1 uFTNS per million fuel, and each part has a base charge of 100 million fuel.
    let fuel = payment.receipt.report.fuel;
    assert!(fuel > 15_000_000_000 && payment.price.base.0.abs_diff(fuel / 1_000_000 + 100) <= 1, "{payment:?}");
    assert!(statement.escrows.len() > 1, "the first order was large enough: {statement:?}");
    assert!(statement.locked_uftns() <= 4 * statement.cost_uftns(), "{statement:?}");
}

fn agent_locks_about_its_price(mesh: &TestMesh, user: &Requester) {
    let host = Requester::at(mesh, 2);
    let _agent = host.attach("shout", "--price 0.01 -- tr a-z A-Z");
    user.wait_for_agents("shout", 1);
    let audit = Audit::begin(mesh, 1, "alice");
    assert_eq!(user.ok("run shout --text hello --key alice"), "HELLO");
    let statement = audit.finish();
    let [payment] = statement.payments[..] else { panic!("{statement:?}") };
    assert!(payment.price.base.0 == 10_000 && statement.locked_uftns() < 20_000, "{statement:?}");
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
        assert!(answer.code == Some(0) && answer.stdout == format!("JOB{number}"), "{number}: {answer:?}");
    }
    let payments = audit.finish().payments;
    let jobs: BTreeSet<_> = payments.iter().map(|payment| payment.receipt.report.input).collect();
    assert_eq!((payments.len(), jobs.len()), (50, 50));
}

/// Executes an operation and returns the id of its transaction.
fn execute(wallet: &Wallet, operation: Operation) -> Hash {
    wallet.execute(operation, OUTCOME_TIMEOUT).unwrap().id
}

fn prepaid_rate_holds_on_a_more_expensive_host(mesh: &TestMesh, user: &Requester) {
    let host = Wallet::open(ApiClient::new(&mesh.node(1).api_url()), mesh.node(2).account_key().unwrap()).unwrap();
    let alice = mesh.wallet("alice", 1);
    let rate = Uftns(100);
    let title = "A tenth of the usual rate".to_owned();
    let terms = ListingTerms { title, about: String::new(), price: rate, stock: 1_000_000, royalty_ppm: 0, node: None };
    execute(&host, Operation::Publish(Publish { item: Item::Compute, terms, parents: Vec::new() }));
    let listing = Item::Compute.listing_id(&host.account());
    let buy = |quantity| execute(&alice, Operation::Buy(Buy { listing, quantity, max_price: rate, deliver_to: None }));
    let prepaid = buy(100_000);
    let tiny = buy(1);
    let quotes = user.api().quotes().unwrap().quotes;
    assert!(quotes.iter().any(|quote| quote.host == mesh.id(2) && quote.rate_uftns.0 >= 10 * rate.0), "{quotes:?}");

    // The job outgrows its first order, so the rate must also hold for a second escrow.
    let run = |prepaid: Hash, key: &str| {
        format!("run toolbox.wasm --prepaid {prepaid} --key {key} --verify never --no-cache --text x -- spin 3000")
    };
    let before = alice.row().unwrap().balance_uftns;
    let report = user.report(0, &run(prepaid, "alice"));
    let bill = user.api().wait_task(&report.task.id).unwrap().bill;
    let part = report.parts[0].result.as_ref().unwrap().run.unwrap();
    let paid = alice.client().receipt(&part.payment.unwrap()).unwrap().transaction.tx.op;
    let Operation::EscrowRelease(release) = paid else { panic!("{paid:?}") };
    assert_eq!(release.receipt.report.price.0, (part.fuel + 100_000_000).div_ceil(10_000_000), "{part:?}");
    assert_eq!(alice.client().prepaid(&prepaid.to_string()).unwrap().record.left.0, 100_000 - bill.cost_uftns.0);
    assert_eq!((part.host, alice.row().unwrap().balance_uftns), (mesh.id(2), before));

    user.exits(MESH_FAILED, &run(prepaid, "bob"), "is held by account");
    user.exits(MESH_FAILED, &run(tiny, "alice"), "has only 0.000001 FTNS left");
    execute(&alice, Operation::ClosePrepaid(ClosePrepaid { prepaid }));
    user.exits(MESH_FAILED, &run(prepaid, "alice"), "ended");
}
