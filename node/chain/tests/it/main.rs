//! Integration tests of the ledger service, with four validators and an observer on the in-memory
//! network.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod checkpoint;
mod evidence;
mod fixture;
mod panicking_store;
mod sources;
mod sponsor;
mod upgrades;
mod wallet;

use std::sync::Arc;
use std::time::Duration;

use fixture::{Mesh, SNAPSHOT_AFTER_BLOCKS, in_memory, transfer};
use mesh30k_chain::{EvidenceKind, EvidenceState, LedgerHandle, SubmitError, TxStatus};
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Height, NodeId, Uftns};

const FINAL: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payment_via_observer_becomes_final_with_receipt() {
    let mesh = Mesh::start(4, 1).await;
    let signed = transfer(&mesh, 0, Uftns::ftns(3));
    let observer = mesh.nodes.last().unwrap();
    let id = observer.ledger.transactions().submit(signed).unwrap();
    for node in &mesh.nodes {
        let status = node
            .ledger
            .transactions()
            .wait_final(&id, FINAL)
            .await
            .unwrap();
        assert!(
            matches!(&status, TxStatus::Final(_, outcome) if outcome.is_executed()),
            "{status:?}"
        );
        let balance = node
            .ledger
            .reader()
            .read(|state| query::account(state, &mesh.bob()))
            .unwrap()
            .unwrap()
            .balance;
        assert_eq!(
            balance,
            fixture::BALANCE.checked_add(Uftns::ftns(3)).unwrap()
        );
    }
    let receipt = observer.ledger.reader().receipt(&id).unwrap().unwrap();
    receipt.verify(&mesh.genesis).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ledger_survives_leader_failure() {
    let mut mesh = Mesh::start(4, 0).await;
    let first = mesh.nodes[0]
        .ledger
        .transactions()
        .submit(transfer(&mesh, 0, Uftns::ftns(1)))
        .unwrap();
    mesh.nodes[0]
        .ledger
        .transactions()
        .wait_final(&first, FINAL)
        .await
        .unwrap();
    let leader = mesh.nodes[0].ledger.health().chain_status().leader.unwrap();
    let gone = mesh.nodes.remove(usize::try_from(leader.0).unwrap() - 1);
    gone.control.shutdown().await;
    drop(gone);
    let second = transfer(&mesh, 1, Uftns::ftns(1));
    let id = mesh.nodes[0].ledger.transactions().submit(second).unwrap();
    for node in &mesh.nodes {
        let status = node
            .ledger
            .transactions()
            .wait_final(&id, FINAL)
            .await
            .unwrap();
        assert!(matches!(status, TxStatus::Final(..)), "{status:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_transactions_get_individual_results() {
    let mesh = Mesh::start(4, 1).await;
    let observer = mesh.nodes.last().unwrap();
    let mut batch: Vec<_> = (0..40)
        .map(|nonce| transfer(&mesh, nonce, Uftns::ftns(1)))
        .collect();
    // A transaction with a later nonce and a forged signature.
    let mut forged = transfer(&mesh, 41, Uftns::ftns(1));
    forged.signatures[0].signature = batch[0].signatures[0].signature;
    batch.insert(7, forged);
    let mut answers = observer.ledger.transactions().admit(batch).await.unwrap();
    let refused = answers.remove(7);
    assert!(
        matches!(
            refused,
            Err(SubmitError::Rejected(Rejection::BadSignature(_)))
        ),
        "{refused:?}"
    );
    let ids: Vec<_> = answers.into_iter().map(Result::unwrap).collect();
    let done = observer
        .ledger
        .transactions()
        .wait_all(ids.clone(), FINAL)
        .await;
    assert!(
        done.len() == 40 && done.iter().all(|(_, outcome)| outcome.is_executed()),
        "{done:?}"
    );
    let last = observer
        .ledger
        .transactions()
        .wait_final(ids.last().unwrap(), FINAL)
        .await
        .unwrap();
    assert!(matches!(last, TxStatus::Final(..)), "{last:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_node_syncs_snapshot_then_follows() {
    let mut mesh = Mesh::start(4, 0).await;
    let paid = SNAPSHOT_AFTER_BLOCKS + 2;
    let first = transfer(&mesh, 0, Uftns::ftns(1));
    for nonce in 0..paid {
        let signed = if nonce == 0 {
            first.clone()
        } else {
            transfer(&mesh, nonce, Uftns::ftns(1))
        };
        let id = mesh.nodes[0].ledger.transactions().submit(signed).unwrap();
        for node in &mesh.nodes {
            node.ledger
                .transactions()
                .wait_final(&id, FINAL)
                .await
                .unwrap();
        }
    }
    mesh.join().await;
    let newcomer = &mesh.nodes.last().unwrap().ledger;
    let mut finals = newcomer.reader().finals();
    let arrived = finals.wait_for(|tip| tip.height.0 > SNAPSHOT_AFTER_BLOCKS);
    let begun = tokio::time::timeout(FINAL, arrived)
        .await
        .unwrap()
        .unwrap()
        .height;
    assert!(
        newcomer
            .reader()
            .store()
            .block(Height(1))
            .unwrap()
            .is_none(),
        "it has the history, tip {begun}"
    );
    let next = transfer(&mesh, paid, Uftns::ftns(1));
    assert_eq!(
        newcomer.transactions().status_of(&first.id()).unwrap(),
        TxStatus::Unknown
    );
    let id = newcomer.transactions().submit(next).unwrap();
    newcomer
        .transactions()
        .wait_final(&id, FINAL)
        .await
        .unwrap();
    let of = |node: &mesh30k_chain::base_services::BaseServices| {
        node.ledger
            .reader()
            .read(|state| query::account(state, &mesh.bob()))
            .unwrap()
            .unwrap()
            .balance
    };
    assert_eq!(
        of(mesh.nodes.last().unwrap()),
        fixture::BALANCE.checked_add(Uftns::ftns(paid + 1)).unwrap()
    );
}

/// Node 4 signs two votes at one height. Nodes that receive both store and gossip the evidence, one
/// validator pays to submit it, and the chain continues with the offender jailed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn double_voter_is_reported_and_jailed() {
    let mesh = Mesh::start(4, 1).await;
    let id = mesh.nodes[0]
        .ledger
        .transactions()
        .submit(transfer(&mesh, 0, Uftns::ftns(1)))
        .unwrap();
    mesh.nodes[0]
        .ledger
        .transactions()
        .wait_final(&id, FINAL)
        .await
        .unwrap();
    mesh.vote_twice(3, Height(40));

    let offender = mesh.genesis.validators.0[3].account;
    for node in mesh
        .nodes
        .iter()
        .filter(|node| node.validator != Some(NodeId(4)))
    {
        let mut finals = node.ledger.reader().finals();
        let jailed = || {
            node.ledger
                .reader()
                .read(|state| query::jail(state, &offender))
                .unwrap()
                .is_some()
        };
        // A node may see the punishment before it has received both votes.
        let punished = || {
            node.ledger
                .evidence()
                .rows()
                .iter()
                .any(|row| matches!(row.state, EvidenceState::Punished(_)))
        };
        let wait = async {
            while !jailed() || !punished() {
                finals.changed().await.unwrap()
            }
        };
        tokio::time::timeout(FINAL, wait)
            .await
            .expect("no node submitted the evidence");
        let rows = node.ledger.evidence().rows();
        assert!(
            rows.iter()
                .all(|row| row.height == Height(40) && row.offender == Some(NodeId(4))),
            "{rows:?}"
        );
        assert!(
            matches!(rows[0].state, EvidenceState::Punished(_)),
            "{rows:?}"
        );
        assert_eq!(rows[0].kind, EvidenceKind::DoubleVote);
    }
    let submitted: u64 = mesh
        .nodes
        .iter()
        .map(|node| {
            node.ledger
                .evidence()
                .rows()
                .iter()
                .map(|row| u64::from(row.tries))
                .sum::<u64>()
        })
        .sum();
    assert_eq!(submitted, 1, "one pays the fee");
    // The chain continues, and the evidence is persisted.
    let id = mesh.nodes[1]
        .ledger
        .transactions()
        .submit(transfer(&mesh, 1, Uftns::ftns(1)))
        .unwrap();
    assert!(matches!(
        mesh.nodes[4]
            .ledger
            .transactions()
            .wait_final(&id, FINAL)
            .await
            .unwrap(),
        TxStatus::Final(..)
    ));
    assert!(mesh.home(0).join("evidence.json").exists());
}

/// Two of three followers complain of censorship, so the leader is suspended. The evidence reaches
/// the observer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_steps_down_after_majority_complains() {
    let mesh = Mesh::start(4, 1).await;
    let id = mesh.nodes[0]
        .ledger
        .transactions()
        .submit(transfer(&mesh, 0, Uftns::ftns(1)))
        .unwrap();
    let TxStatus::Final(height, _) = mesh.nodes[4]
        .ledger
        .transactions()
        .wait_final(&id, FINAL)
        .await
        .unwrap()
    else {
        panic!()
    };
    let header = mesh.nodes[4]
        .ledger
        .reader()
        .store()
        .block(height)
        .unwrap()
        .unwrap()
        .block
        .header;
    let leads = |node: NodeId| {
        mesh.nodes[..4]
            .iter()
            .all(|one| one.ledger.health().chain_status().leader == Some(node))
    };
    assert!(leads(header.proposer));
    let followers = || (0..4).filter(|index| mesh.nodes[*index].validator != Some(header.proposer));
    let is_named = |ledger: &LedgerHandle| {
        ledger
            .health()
            .offences()
            .iter()
            .any(|one| one.member == header.proposer.0)
    };
    let complain = async {
        while leads(header.proposer) || !mesh.nodes.iter().all(|node| is_named(&node.ledger)) {
            for index in followers().take(2) {
                mesh.broadcast(index, &mesh.complaint(index, &header));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(FINAL, complain)
        .await
        .expect("it goes");
    assert!(
        mesh.metrics
            .iter()
            .any(|metrics| metrics.conduct.recalls.get() >= 1)
    );
    assert!(
        matches!(&mesh.nodes[4].ledger.evidence().rows()[..], [row] if row.kind == EvidenceKind::Complaints)
    );
    let id = mesh.nodes[1]
        .ledger
        .transactions()
        .submit(transfer(&mesh, 1, Uftns::ftns(1)))
        .unwrap();
    assert!(matches!(
        mesh.nodes[2]
            .ledger
            .transactions()
            .wait_final(&id, FINAL)
            .await
            .unwrap(),
        TxStatus::Final(..)
    ));
}

/// A validator receives a vote that is signed with its key but that it never cast. It concludes
/// that a copy of it is running, stops signing and alerts its operator.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn validator_stops_signing_when_key_is_duplicated() {
    let mesh = Mesh::start(4, 0).await;
    let id = mesh.nodes[0]
        .ledger
        .transactions()
        .submit(transfer(&mesh, 0, Uftns::ftns(1)))
        .unwrap();
    mesh.nodes[3]
        .ledger
        .transactions()
        .wait_final(&id, FINAL)
        .await
        .unwrap();
    assert_eq!(
        (
            mesh.nodes[3].ledger.health().silent(),
            mesh.metrics[3].conduct.silent.get()
        ),
        (None, 0)
    );
    mesh.broadcast(0, &mesh.vote(3, Height(40), b"a copy's"));
    let mut finals = mesh.nodes[3].ledger.reader().finals();
    let wait = async {
        while mesh.nodes[3].ledger.health().silent().is_none() {
            finals.changed().await.unwrap();
        }
    };
    tokio::time::timeout(FINAL, wait)
        .await
        .expect("it says nothing");
    let said = mesh.nodes[3].ledger.health().silent().unwrap();
    assert!(
        said.contains("signs no blocks") && said.contains("stop one of the two"),
        "{said}"
    );
    assert_eq!(mesh.metrics[3].conduct.silent.get(), 1);
    assert_eq!(mesh.nodes[0].ledger.health().silent(), None);

    let fellow = &mesh.nodes[0].ledger;
    let missed = async {
        let mut nonce = 0;
        while fellow.health().missing_votes().is_empty() {
            nonce += 1;
            let id = fellow
                .transactions()
                .submit(transfer(&mesh, nonce, Uftns::ftns(1)))
                .unwrap();
            fellow.transactions().wait_final(&id, FINAL).await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::time::timeout(2 * FINAL, missed)
        .await
        .expect("the others notice nothing");
    let said = fellow.health().missing_votes();
    let named = format!("validator {} ", NodeId(4));
    assert!(
        matches!(&said[..], [one] if one.contains(&named)),
        "{said:?}"
    );
    assert_eq!(mesh.metrics[0].conduct.missed.get(), 1);
    assert!(fellow.health().missed_blocks(NodeId(4)) >= 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn validator_with_a_slow_disk_is_not_reported() {
    let slow = MemDisk::new(FlushMode::Manual);
    let stores = vec![in_memory(), in_memory(), in_memory(), Arc::new(slow.open())];
    mesh30k_runtime::supervise::spawn("slow-disk", async move {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            slow.flush();
        }
    });
    let mesh = Mesh::start_on(4, stores, Vec::new(), SNAPSHOT_AFTER_BLOCKS).await;

    // These are enough blocks, over enough time, to report a validator that misses them all.
    let fast = &mesh.nodes[0].ledger;
    for nonce in 0..12 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let signed = transfer(&mesh, nonce, Uftns::ftns(1));
        let id = fast.transactions().submit(signed).unwrap();
        for node in &mesh.nodes {
            let transactions = node.ledger.transactions();
            transactions.wait_final(&id, FINAL).await.unwrap();
        }
        assert_eq!(fast.health().missing_votes(), Vec::<String>::new());
    }
}
