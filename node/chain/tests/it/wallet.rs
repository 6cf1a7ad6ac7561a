//! The node's wallet on a running chain.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use futures::future::join_all;
use mesh30k_chain::{TxStatus, WalletError};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::query;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_runtime::clock;

use super::FINAL;
use super::fixture::{BALANCE, Mesh};

const CALLS: usize = 300;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_operations_execute_once_despite_gaps_and_rivals() {
    let mesh = Mesh::start(4, 1).await;
    let ledger = &mesh.nodes[0].ledger;
    let wallet = mesh.nodes[0].ledger.wallet();
    let pay = |to| {
        Operation::Transfer(Transfer {
            to,
            amount: Uftns(1),
            memo: String::new(),
        })
    };

    // Another program uses the same key through another node.
    let key = NodeIdentity::load_or_create(&mesh.home(0).join("keys"))
        .unwrap()
        .account();
    let context = ledger.reader().context();
    let valid_until = TimeMs(clock::wall_ms() + 60_000);
    let rival = |nonce| {
        let tx = Transaction::new(
            &context,
            wallet.account(),
            nonce,
            valid_until,
            Uftns::ftns(1),
            pay(wallet.account()),
        );
        mesh.nodes[4]
            .ledger
            .transactions()
            .submit(tx.sign(&[&key]))
            .unwrap()
    };
    ledger
        .transactions()
        .wait_final(&rival(0), FINAL)
        .await
        .unwrap();

    // Nonce 1 is abandoned after later ones were submitted. The caller of nonce 2 leaves, and a
    // rival wants nonce 3.
    let abandoned = wallet.reserve_turn(FINAL).await.unwrap();
    assert_eq!(abandoned.nonce(), 1);
    let mut dropped = None;
    assert!(
        wallet
            .execute(pay(wallet.account()), |id| dropped = Some(id))
            .now_or_never()
            .is_none()
    );
    rival(3);
    let mut calls =
        Vec::from_iter((0..CALLS).map(|_| Box::pin(wallet.execute(pay(mesh.bob()), |_| ()))));
    for call in &mut calls {
        assert!(call.now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    drop(abandoned);

    let mut heights = BTreeSet::new();
    for executed in join_all(calls).await.into_iter().map(Result::unwrap) {
        assert!(executed.outcome.is_executed(), "{executed:?}");
        let TxStatus::Final(height, _) = ledger.transactions().status_of(&executed.id).unwrap()
        else {
            panic!("{executed:?}")
        };
        heights.insert(height);
        assert_eq!(wallet.executed(&executed.id).unwrap(), Some(executed));
    }
    assert!(heights.len() < CALLS / 2, "calls share blocks: {heights:?}");
    assert!(wallet.executed(&dropped.unwrap()).unwrap().is_some());
    let balance = ledger
        .reader()
        .read(|state| query::account(state, &mesh.bob()))
        .unwrap()
        .unwrap()
        .balance;
    assert_eq!(balance, Uftns(BALANCE.0 + CALLS as u64));

    let unfunded = mesh.nodes[4]
        .ledger
        .wallet()
        .execute(pay(mesh.bob()), |_| ())
        .await;
    assert!(
        matches!(unfunded, Err(WalletError::CannotPay { .. })),
        "{unfunded:?}"
    );
}
