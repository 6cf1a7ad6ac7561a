//! A node prunes old blocks, keeps its clients' receipts, and says where to get the rest.

use std::fs;
use std::time::Duration;

use mesh30k_api::routes;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::types::{Height, TxId, Uftns};
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{wait_closely, wait_until};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);
const VALIDATOR: u32 = 1;
const PRUNING: u32 = 2;

fn says_pruned(error: &str, height: Height) -> bool {
    error.contains(&format!("block {height} was pruned"))
        && error.contains("an archive node")
        && !error.contains("--")
}

#[test]
fn node_prunes_old_blocks_but_keeps_own_receipts() {
    let mesh = TestMesh::start_with(2, 1, 4, |layout| {
        for node in &layout.nodes {
            let config = fs::read_to_string(&node.config).unwrap();
            fs::write(
                &node.config,
                config + "\n[ledger]\nretention_s = 1\nsnapshot_after_blocks = 4\n",
            )
            .unwrap();
        }
    });
    let pay_self = |name: &str, number: u32| {
        let transfer = Transfer {
            to: mesh.account(name),
            amount: Uftns(1),
            memo: String::new(),
        };
        mesh.wallet(name, number)
            .execute(Operation::Transfer(transfer), TIMEOUT)
            .unwrap()
    };
    let own = pay_self("alice", PRUNING);
    // A node keeps its latest blocks whatever their age, so add some.
    let mut others = Vec::new();
    let (pruned, id) = wait_closely("a block is pruned", TIMEOUT, || {
        let row = pay_self("bob", VALIDATOR);
        others.push((row.height.unwrap(), row.id));
        let is_pruned = |(height, _): &(Height, TxId)| {
            mesh.api(PRUNING)
                .block(*height)
                .is_err_and(|error| says_pruned(&error.to_string(), *height))
        };
        others
            .iter()
            .copied()
            .find(is_pruned)
            .ok_or_else(|| format!("it has not pruned {others:?}"))
    });
    assert!(own.height.unwrap() < pruned);
    mesh.api(PRUNING)
        .get::<Value>(&format!("/v1/receipts/{}", own.id))
        .unwrap();
    wait_until("the validator prunes too", TIMEOUT, || {
        match mesh.api(VALIDATOR).block(pruned) {
            Err(error) if says_pruned(&error.to_string(), pruned) => Ok(()),
            _ => Err(format!("it has not pruned block {pruned}")),
        }
    });
    mesh.api(VALIDATOR).receipt(&id).unwrap();
    let no_receipt = mesh.api(PRUNING).receipt(&id).unwrap_err().to_string();
    assert!(says_pruned(&no_receipt, pruned), "{no_receipt}");

    let api = mesh.api(PRUNING);
    api.call(routes::TRANSACTION_CONTENT.at(&own.id)).unwrap();
    let no_content = api.call(routes::TRANSACTION_CONTENT.at(&id)).unwrap_err();
    assert!(says_pruned(&no_content.to_string(), pruned), "{no_content}");
    let blocks = api.call(routes::BLOCKS).unwrap();
    assert!(blocks.complete_from > pruned, "{blocks:?}");

    let home = tempfile::tempdir().unwrap();
    for number in [PRUNING, VALIDATOR] {
        let api = mesh.node(number).api_url();
        let history = Shell::of(home.path(), &mesh).run(&[
            "wallet",
            "history",
            "bob",
            "--limit=200",
            "--api",
            &api,
        ]);
        assert_eq!(
            (history.code, history.stderr.contains("has pruned")),
            (Some(0), true),
            "{history:?}"
        );
        assert_eq!(mesh.status(number).unwrap().retention_ms, Some(1_000));
    }
}
