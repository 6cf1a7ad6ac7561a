//! An order's transaction expires when the order closes. The tests backdate their orders, so that
//! these close within seconds.
//!
//! Node 1 is the only validator, and the operators use the observers 2 and 3. Killing node 1 thus
//! leaves no leader that could put an order into a block that becomes final later.

use mesh30k_api::freezes::FreezeOrderRow;
use mesh30k_client::wallet::WalletError;
use mesh30k_ledger::operation::{Freeze, Operation, Thaw};
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{Scope, TimeMs};
use mesh30k_testnet::links::Links;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

use super::lost_answers::lossy_shell;
use super::{assert_says, operators_mesh};

const HOUR_MS: u64 = 3_600_000;
/// Time in which a backdated order must reach the other node.
const SHORT_MS: u64 = 6_000;
const THAWED_IN_HALT: &str = "sector:0";
const THAWED_LATER: &str = "global";
const REPEATED: &str = "cluster:0-0";

fn now(mesh: &TestMesh) -> TimeMs {
    mesh.status(2).unwrap().mesh_time()
}

fn freeze(mesh: &TestMesh, scope: &str) -> Operation {
    Operation::Freeze(Freeze {
        scope: scope.parse().unwrap(),
        reason: "drill".into(),
        until: now(mesh).plus_ms(24 * HOUR_MS),
    })
}

/// Drafts an order that closes in `left_ms`.
fn draft(mesh: &TestMesh, op: Operation, left_ms: u64) -> Transaction {
    let wallet = mesh.wallet("operator", 2);
    let opened = TimeMs(now(mesh).0 + left_ms - HOUR_MS);
    wallet.draft_order(op, opened).unwrap()
}

fn sign(mesh: &TestMesh, order: Transaction) -> Result<FreezeOrderRow, WalletError> {
    mesh.wallet("operator", 2).sign_order(order)
}

/// Waits until nodes 2 and 3 have exactly these freezes, each with its state.
#[track_caller]
fn wait_for_freezes(mesh: &TestMesh, expected: &[(&str, &str)]) {
    let mut expected: Vec<(Scope, &str)> = expected
        .iter()
        .map(|(scope, state)| (scope.parse().unwrap(), *state))
        .collect();
    expected.sort_unstable();

    for number in [2, 3] {
        wait_until(&format!("{expected:?}"), OUTCOME_TIMEOUT, || {
            let status = mesh.status(number).map_err(|error| error.to_string())?;
            let found = status.freezes.iter().map(|row| match row {
                row if row.recorded => (row.scope, "recorded"),
                row if row.unrecordable => (row.scope, "unrecordable"),
                row => (row.scope, "pending"),
            });
            if found.eq(expected.iter().copied()) {
                return Ok(());
            }
            Err(format!("node {number}: {:?}", status.freezes))
        });
    }
}

/// Completes three freezes and a thaw, which the halted ledger cannot record. Returns when all have
/// expired.
fn complete_orders_that_expire(mesh: &TestMesh) {
    let wallets = ["operator", "alice"].map(|name| mesh.wallet(name, 2));
    let thaw = Operation::Thaw(Thaw {
        scope: THAWED_IN_HALT.parse().unwrap(),
        reason: "over".into(),
    });
    for op in [
        freeze(mesh, THAWED_IN_HALT),
        thaw,
        freeze(mesh, THAWED_LATER),
        freeze(mesh, REPEATED),
    ] {
        let opened = TimeMs(now(mesh).0 + SHORT_MS - HOUR_MS);
        let order = wallets[0].draft_order(op, opened).unwrap();
        let missing = wallets
            .each_ref()
            .map(|wallet| wallet.sign_order(order.clone()).unwrap().missing);
        assert_eq!(missing, [1, 0]);
    }
}

#[test]
fn closed_order_is_void_but_a_complete_one_stays_in_force() {
    let mut mesh = operators_mesh(3, 1, Links::Loopback);
    let home = tempfile::tempdir().unwrap();
    let [first, second] = [2, 3].map(|number| Shell::at(home.path(), &mesh, number));

    let too_long = draft(&mesh, freeze(&mesh, "agent:1"), 2 * HOUR_MS);
    let refusal = sign(&mesh, too_long).unwrap_err().to_string();
    assert!(refusal.contains("within an hour"), "{refusal}");

    // The command opens its own order, and does not complete one that is about to close.
    sign(&mesh, draft(&mesh, freeze(&mesh, "agent:1"), 59_000)).unwrap();
    let late = "freeze --scope agent:1 --reason late --key alice";
    assert_says(&first, late, 7, "Another order closes too soon");

    mesh.kill(1);
    let operator = mesh.wallet("operator", 2);
    let opened = TimeMs(now(&mesh).0 + SHORT_MS - HOUR_MS);
    let kept = operator
        .draft_order(freeze(&mesh, "agent:2"), opened)
        .unwrap();
    assert_eq!(
        operator.sign_order(kept.clone()).unwrap().closes,
        kept.valid_until
    );
    complete_orders_that_expire(&mesh);
    let unrecordable = [(THAWED_LATER, "unrecordable"), (REPEATED, "unrecordable")];
    wait_for_freezes(&mesh, &unrecordable);

    // Signatures are deterministic, so the first of these is the one that the node had published.
    let keys = ["operator", "bob"].map(|name| mesh.layout().unlock(name).unwrap());
    let replayed = mesh.api(3).submit(&kept.sign(&keys.each_ref()));
    let refusal = replayed.unwrap_err().to_string();
    assert!(refusal.contains("expired"), "{refusal}");

    // No peer can send the expired commands again, so node 3 must have kept them.
    mesh.kill(3);
    mesh.restart(3);
    wait_for_freezes(&mesh, &unrecordable);

    let halted_at = mesh.height(2).max(mesh.height(3));
    mesh.restart(1);
    wait_until("the ledger resumes", OUTCOME_TIMEOUT, || {
        let heights = [2, 3].map(|number| mesh.height(number));
        let has_resumed = heights.iter().all(|height| *height > halted_at);
        has_resumed.then_some(()).ok_or(format!("{heights:?}"))
    });
    wait_for_freezes(&mesh, &unrecordable);
    let status = unwrapped(&second.run(&["status"]).stdout);
    assert!(
        status.contains("can no longer record it")
            && status.contains("must repeat `mesh30k freeze --scope global"),
        "{status}"
    );

    // Both operators use one node, which therefore has the first signature in time.
    let both = |command: &str, words: &str| {
        assert_says(&first, command, 7, "not in force yet");
        assert_says(&first, &format!("{command} --key bob"), 0, words);
    };
    both("thaw --reason over", "never recorded the freeze");
    wait_for_freezes(&mesh, &[(REPEATED, "unrecordable")]);
    both(
        &format!("freeze --scope {THAWED_IN_HALT} --reason again"),
        "frozen until",
    );
    both(
        &format!("thaw --scope {THAWED_IN_HALT} --reason over"),
        "thawed; recorded",
    );

    // The command that records the last freeze gets no answer, and must not report a failure.
    let repeat = format!("freeze --scope {REPEATED} --reason again");
    assert_says(&first, &repeat, 7, "not in force yet");
    let unanswered = lossy_shell(home.path(), &mesh, 2);
    assert_says(
        &unanswered,
        &format!("{repeat} --key bob"),
        7,
        "may still take effect",
    );
    wait_for_freezes(&mesh, &[(REPEATED, "recorded")]);
}
