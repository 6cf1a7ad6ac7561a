//! Evidence gossip tests: valid evidence reaches all nodes and the ledger, and invalid evidence is
//! counted against its sender.

use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain::{EvidenceKind, EvidenceState};
use mesh30k_consensus::finality::Evidence;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::finality::{Header, Phase, SignedHeader, Vote};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Epoch, Hash, Height, NodeId, Round, TimeMs};
use mesh30k_p2p::{Control, RequestError, ValidationResult};
use mesh30k_runtime::lanes;

use super::FINAL;
use super::fixture::{Mesh, bare_peer};

/// Returns evidence of two votes by node 4 at one height, signed with `key`.
fn two_votes(mesh: &Mesh, key: &SecretKey, height: u64) -> Evidence {
    let signed = |block: &[u8]| {
        let vote = Vote {
            phase: Phase::First,
            context: mesh.genesis.context(),
            epoch: Epoch(0),
            round: Round(0),
            height: Height(height),
            block: Hash::of(block),
            parent: Hash::ZERO,
            commitment: Hash::ZERO,
            lock: None,
            validator: NodeId(4),
        };
        vote.sign(key)
    };
    Evidence::DoubleVote {
        first: signed(b"one"),
        second: signed(b"other"),
    }
}

/// Returns evidence of two headers by node 4 at one height and term, signed with `key`.
fn two_headers(mesh: &Mesh, key: &SecretKey, height: u64) -> Evidence {
    let context = mesh.genesis.context();
    let signed = |parent: &[u8]| {
        let header = Header {
            chain: context.chain,
            epoch: Epoch(0),
            round: Round(0),
            height: Height(height),
            parent: Hash::of(parent),
            tx_root: Hash::ZERO,
            parent_state_root: Hash::ZERO,
            next_validators_hash: Hash::ZERO,
            time: TimeMs(1),
            term: 1,
            proposer: NodeId(4),
            reset: None,
        };
        SignedHeader {
            header,
            signature: key.sign(header.signing_hash(&context).as_bytes()),
        }
    };
    Evidence::DoubleHeader {
        first: signed(b"one"),
        second: signed(b"other"),
    }
}

/// Publishes evidence repeatedly until `is_done`, because gossip subscriptions take a moment to
/// propagate.
async fn tell(peer: &Control, evidence: impl Fn(u64) -> Vec<u8>, is_done: impl Fn() -> bool) {
    let tell = async {
        for height in 1_000.. {
            if is_done() {
                return;
            }
            // Gossip deduplicates identical messages, so each attempt uses a new height.
            let _ = peer.publish(lanes::TOPIC_EVIDENCE, Bytes::from(evidence(height)));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(FINAL, tell)
        .await
        .expect("it has its effect");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gossiped_equivocation_reaches_all_nodes_and_is_punished() {
    let mesh = Mesh::start(4, 1).await;
    let witness = bare_peer(&mesh, 60).await;
    witness.subscribe(lanes::TOPIC_EVIDENCE).await.unwrap();
    let key = NodeIdentity::load_or_create(&mesh.home(3).join("keys"))
        .unwrap()
        .validator();
    let everybody_holds = |kind| {
        mesh.nodes.iter().all(|node| {
            node.ledger
                .evidence()
                .rows()
                .iter()
                .any(|row| row.kind == kind)
        })
    };
    tell(
        &witness,
        |height| two_votes(&mesh, &key, height).encode(),
        || everybody_holds(EvidenceKind::DoubleVote),
    )
    .await;
    let headers = |height| two_headers(&mesh, &key, height).encode();
    tell(&witness, headers, || {
        everybody_holds(EvidenceKind::DoubleHeader)
    })
    .await;

    let offender = mesh.genesis.validators.0[3].account;
    for node in &mesh.nodes {
        let mut finals = node.ledger.reader().finals();
        let wait = async {
            while !node
                .ledger
                .evidence()
                .rows()
                .iter()
                .all(|row| matches!(row.state, EvidenceState::Punished(_)))
            {
                finals.changed().await.unwrap();
            }
        };
        tokio::time::timeout(FINAL, wait)
            .await
            .expect("the ledger punishes it");
        assert!(
            node.ledger
                .reader()
                .read(|state| query::jail(state, &offender))
                .unwrap()
                .is_some()
        );
        assert!(
            node.ledger
                .evidence()
                .rows()
                .iter()
                .all(|row| row.offender == Some(NodeId(4)))
        );
    }
    assert!(
        mesh.metrics
            .iter()
            .all(|metrics| metrics.conduct.false_evidence.get() == 0)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_cannot_suppress_evidence_by_exhausting_its_rate_limit_first() {
    let mesh = Mesh::start(4, 0).await;
    let ledger = &mesh.nodes[0].ledger;
    let flooder = mesh30k_p2p::PeerId::random();
    let key = NodeIdentity::load_or_create(&mesh.home(3).join("keys"))
        .unwrap()
        .validator();
    let forger = SecretKey::from_seed([9; 32]);
    let honest = mesh30k_p2p::PeerId::random();
    let mut of_later_epoch = two_votes(&mesh, &key, 1_000);
    if let Evidence::DoubleVote { first, .. } = &mut of_later_epoch {
        first.vote.epoch = Epoch(1_000);
    }
    for _ in 0..2 * mesh30k_runtime::access::TOPIC_EVIDENCE.quota.per_minute {
        assert_eq!(
            ledger
                .evidence()
                .on_gossip(honest, &of_later_epoch.encode()),
            ValidationResult::Ignore
        );
    }
    assert_eq!(
        mesh.nodes[0].control.counters().node.misbehaviour,
        0,
        "a node that is behind must not ban its hubs"
    );
    for _ in 0..mesh30k_runtime::access::TOPIC_EVIDENCE.quota.per_minute {
        let _ = ledger
            .evidence()
            .on_gossip(flooder, &two_votes(&mesh, &forger, 1_000).encode());
    }
    assert!(ledger.evidence().rows().is_empty());
    let _ = ledger
        .evidence()
        .on_gossip(flooder, &two_votes(&mesh, &key, 1_000).encode());
    assert!(
        ledger
            .evidence()
            .rows()
            .iter()
            .any(|row| row.kind == EvidenceKind::DoubleVote)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_evidence_is_rejected_and_not_relayed() {
    let mesh = Mesh::start(4, 1).await;
    let liar = bare_peer(&mesh, 61).await;
    liar.subscribe(lanes::TOPIC_EVIDENCE).await.unwrap();
    let refused = || {
        mesh.metrics
            .iter()
            .map(|metrics| metrics.conduct.false_evidence.get())
            .sum::<u64>()
    };
    let forger = SecretKey::from_seed([9; 32]);
    tell(
        &liar,
        |height| two_votes(&mesh, &forger, height).encode(),
        || refused() > 0,
    )
    .await;
    let before = refused();
    tell(
        &liar,
        |height| height.to_be_bytes().to_vec(),
        || refused() > before,
    )
    .await;
    assert!(
        mesh.nodes
            .iter()
            .all(|node| node.ledger.evidence().rows().is_empty())
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_evidence_and_validator_messages_are_not_penalised() {
    let mesh = Mesh::start(4, 0).await;
    let later = &mesh.nodes[0].control;
    let node = &mesh.nodes[1];
    assert_eq!(
        node.ledger
            .evidence()
            .on_gossip(later.local_peer_id(), &[u8::MAX]),
        ValidationResult::Ignore
    );
    assert_eq!(
        node.ledger
            .evidence()
            .on_gossip(later.local_peer_id(), &[0]),
        ValidationResult::Reject
    );

    let ask = || {
        later.request(
            node.control.local_peer_id(),
            lanes::VOTE,
            Bytes::from_static(&[u8::MAX]),
            FINAL,
        )
    };
    let is_unsupported = async {
        // A validator serves the lane once its epoch has started.
        while ask().await != Err(RequestError::Unsupported) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(FINAL, is_unsupported)
        .await
        .expect("the vote lane answers");
    assert_eq!(node.control.counters().node.misbehaviour, 0);
}
