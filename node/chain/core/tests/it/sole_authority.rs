//! The recovery of a public network by its only validator, while that is also its only operator.

use std::sync::Arc;

use mesh30k_chain_core::{
    Fence, LedgerStore, RecoverAloneError, RecoveryFollower, StatementError, ValidatorSetProof,
    check_statement, proves_fork, recover_alone,
};
use mesh30k_consensus::finality::sign_file::MemorySignFile;
use mesh30k_consensus::finality::{SignLog, SignLogExpectation, VoteKey};
use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::raft::{Durability, RaftLog};
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::finality::Validator;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Epoch, Hash, Height, NodeId, Round};

use crate::export::{account, genesis, key, newcomer, pay};

/// Key 1 is the founder's account key, and key 9 its validator key.
fn test_network() -> Genesis {
    Genesis {
        operators: Operators {
            threshold: 1,
            keys: vec![key(1).public()],
        },
        ..genesis("harbour")
    }
}

fn two_validators() -> Genesis {
    let mut genesis = test_network();
    let mut node = genesis.nodes[0].clone();
    node.account = account(2);
    node.registration.transport_key = vec![2; 38];
    node.registration.host_key = key(7).public();
    node.registration.store_id = Hash([2; 32]);
    genesis.nodes.push(node);
    genesis.validators.0.push(Validator {
        node: NodeId(2),
        key: key(7).public(),
        account: account(2),
    });
    genesis
}

/// Returns the store of a node that has this many blocks.
fn node_at(genesis: &Genesis, height: u64) -> LedgerStore {
    let store = newcomer(genesis);
    for _ in 0..height {
        pay(&store, genesis, &key(9), (1, 2));
    }
    store
}

/// Recovers the network after block 2 with this validator key, and returns the proof that other
/// nodes receive.
fn restarted(genesis: &Genesis, validator_key: u8) -> ValidatorSetProof {
    let founder = node_at(genesis, 2);
    recover_alone(
        &founder,
        NodeId(1),
        &key(validator_key),
        &key(1),
        genesis.time,
    )
    .unwrap();
    pay(&founder, genesis, &key(validator_key), (2, 3));
    let certificate = founder
        .block(Height(3))
        .unwrap()
        .map(|stored| stored.certificate);
    ValidatorSetProof {
        validator_set_changes: founder.validator_set_changes().unwrap(),
        certificate,
    }
}

#[test]
fn node_follows_the_restart_unless_it_has_a_later_final_block() {
    let genesis = test_network();
    // An old backup may have an earlier validator key.
    for validator_key in [9, 8] {
        let proof = restarted(&genesis, validator_key);
        for (height, follows) in [(1, true), (2, true), (3, false)] {
            let node = node_at(&genesis, height);
            let tip = node.final_tip().unwrap().unwrap();
            let followed = RecoveryFollower::default().on_proof(
                &proof,
                Authority::of(&genesis),
                &tip,
                (Epoch(0), Round(0)),
            );
            assert_eq!(
                followed == Ok(true),
                follows,
                "block {height}: {followed:?}"
            );
            let question = proof
                .restart_by_operators(Authority::of(&genesis), &node)
                .unwrap();
            assert_eq!(
                question
                    .filter(|restart| restart.drops(tip.height, tip.block))
                    .map(|restart| restart.last),
                (!follows).then_some(Height(2))
            );
        }
    }
}

#[test]
fn restart_by_a_replaced_operator_does_not_stop_a_node() {
    let genesis = test_network();
    let proof = restarted(&genesis, 9);
    let successor = Operators {
        threshold: 1,
        keys: vec![key(2).public()],
    };
    let handed_over = node_at(
        &Genesis {
            operators: successor,
            ..test_network()
        },
        3,
    );
    assert_eq!(
        proof.restart_by_operators(Authority::of(&genesis), &handed_over),
        Ok(None)
    );
    assert_eq!(proof.contradicts(&handed_over), Ok(true));
}

#[test]
fn key_cannot_recover_alone_beside_another_operator_or_validator() {
    let mut two_operators = test_network();
    two_operators.operators.keys.push(key(2).public());
    for genesis in [two_operators, two_validators()] {
        let founder = node_at(&genesis, 1);
        let refused = recover_alone(&founder, NodeId(1), &key(9), &key(1), genesis.time);
        assert!(matches!(refused, Err(RecoverAloneError::NotSoleAuthority)));
        assert_eq!(query::tip(&founder).unwrap().round, Round(0));
    }
}

#[test]
fn fenced_validator_beside_others_states_only_once_it_has_the_blocks_of_its_votes() {
    let genesis = two_validators();
    let me = NodeId(1);
    let last = node_at(&genesis, 2).block(Height(2)).unwrap().unwrap();
    let vote = last.certificate.vote_of(me);
    let fresh = SignLogExpectation::Fresh {
        first_epoch: Epoch(0),
    };
    let mut sign_log = SignLog::over(MemorySignFile::new(), key(9).public(), fresh).unwrap();
    sign_log
        .record(VoteKey::of(&vote), vote.signing_hash())
        .unwrap();
    let empty = Arc::new(MemDisk::new(FlushMode::Immediate).open());
    let log = RaftLog::open(empty, GroupId::global(0, 0), Durability::Synced).unwrap();

    let [behind, caught_up] = [1, 2].map(|height| {
        let rebuilt = node_at(&genesis, height);
        rebuilt.set_fence(Some(Fence::Blocks)).unwrap();
        check_statement(&rebuilt, &log, &sign_log, me, genesis.time)
    });
    assert!(matches!(behind, Err(StatementError::LostBlocks { .. })));
    caught_up.unwrap();
}

#[test]
fn only_the_current_validator_can_prove_a_fork() {
    let genesis = test_network();
    let second_block = |payment| {
        let node = node_at(&genesis, 1);
        pay(&node, &genesis, &key(9), payment);
        node.block(Height(2)).unwrap().unwrap().certificate
    };
    let own = second_block((1, 2));
    let theirs = second_block((1, 3));
    let mut forged = theirs.clone();
    forged.block = Hash::ZERO;

    let current = Authority::of(&genesis);
    assert!(proves_fork(&current, &own, &theirs));
    assert!(!proves_fork(&current, &own, &own));
    assert!(!proves_fork(&current, &own, &forged));
    let recovered = restarted(&genesis, 9).verify(current).unwrap();
    assert!(!proves_fork(&recovered, &own, &theirs));
}
