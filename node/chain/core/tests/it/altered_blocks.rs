//! A peer cannot halt a lagging validator by altering the parts of a block that its certificate
//! does not cover.

use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::execute::execute;
use mesh30k_ledger::finality::{Certificate, Header, Phase, Vote};
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::operation::{Operation, RemoveMember};
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Height, NodeId, TimeMs, Uftns};

use super::invariant_violation::{block, genesis, key, validator};

const PEER: NodeId = NodeId(2);

#[test]
fn validator_skips_altered_blocks_and_adopts_the_certified_one() {
    let genesis = genesis();
    let context = genesis.context();
    let lagging = validator(&genesis, 0);
    let bytes = block(&lagging, &genesis);
    let real: Block = decode(&bytes, bytes.len()).unwrap();
    let commitment = execute(lagging.core().state(), &real).unwrap().commitment;
    let vote = Vote {
        phase: Phase::First,
        context,
        epoch: real.header.epoch,
        round: real.header.round,
        height: real.header.height,
        block: real.id(),
        parent: real.header.parent,
        commitment: commitment.hash(),
        lock: None,
        validator: NodeId(1),
    };
    let certificate = Certificate::assemble(&[vote.sign(&key(9))]).unwrap();

    let op = Operation::RemoveMember(RemoveMember { node: PEER });
    let added = Transaction::new(&context, AccountId([1; 20]), 0, TimeMs(1), Uftns::ZERO, op)
        .sign(&[&key(1)]);
    let rival = Block::sign(
        Header {
            term: 2,
            ..real.header
        },
        Vec::new(),
        &context,
        &key(9),
    );
    let rival_certificate = Certificate {
        block: rival.id(),
        ..certificate.clone()
    };
    for altered in [
        (
            Block {
                proposer_signature: Signature([1; 64]),
                ..real.clone()
            },
            certificate.clone(),
        ),
        (
            Block {
                transactions: vec![added],
                ..real
            },
            certificate.clone(),
        ),
        // The validator has kept the real certificate for this height by now.
        (rival, rival_certificate),
    ] {
        lagging.adopt(PEER, vec![altered]);
        assert!(lagging.core().tracker.halted().is_none());
        assert_eq!(lagging.core().tracker.executed_tip().0, Height(0));
    }
    lagging.adopt(PEER, vec![(real, certificate)]);
    assert_eq!(lagging.core().tracker.tip().height, Height(1));
}
