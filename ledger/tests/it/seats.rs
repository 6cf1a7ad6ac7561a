//! Validator-set changes. A vote requests a change, which applies between two blocks after a
//! readiness check. Each block is certified by the set named in its parent's header.

use crate::common::{
    World, agents, alice, genesis, id_of, key, node_registration, operator, register,
};
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::{BlockError, execute};
use mesh30k_ledger::features::governance::{
    Choice, Proposal, ProposalKind, ProposalStatus, SeatChange, Tally,
};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::features::validators::{MAX_SEATS, ends_epoch};
use mesh30k_ledger::finality::{Header, ValidatorSet};
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    Bond, ChangeAddresses, Effect, Operation, Propose, Proposed, Transfer, Vote,
};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::restart::restart;
use mesh30k_ledger::types::{Epoch, NodeId, ProposalId, Round, SectorId, Uftns};
use mesh30k_ledger::validator_set_change::{
    ValidatorSetChange, ValidatorSetChangeError, VotedSetChange,
};
use proptest::prelude::*;

const VOTING_MS: u64 = 5_000;
const TIMELOCK_MS: u64 = 2_000;

fn world() -> World {
    let mut genesis = genesis();
    genesis.parameters.extend([
        (Parameter::VotingMs, VOTING_MS),
        (Parameter::TimelockMs, TIMELOCK_MS),
    ]);
    World::of(genesis)
}

/// Registers node `n` and bonds enough stake for a validator seat.
pub fn candidate(world: &mut World, n: u8) {
    let amount = Uftns::ftns(200);
    world.must(
        &alice(),
        Operation::Transfer(Transfer {
            to: id_of(&key(n)),
            amount,
            memo: String::new(),
        }),
    );
    assert!(
        world
            .sponsored(&key(n), register(Some(node_registration(n)), vec![]), 1)
            .is_executed()
    );
    world.must(
        &key(n),
        Operation::Bond(Bond {
            role: StakeRole::Validator,
            amount: Uftns::ftns(100),
        }),
    );
}

pub fn seat(node: u64, by: Option<&SecretKey>) -> ProposalKind {
    ProposalKind::Seat(SeatChange {
        node: NodeId(node),
        key: by.map(SecretKey::public),
    })
}

fn voted(world: &mut World, kind: ProposalKind) -> ProposalId {
    let opened = world.one(&alice(), Operation::Propose(Propose::new("a seat", kind)));
    let Outcome::Executed {
        effect: Effect::Proposed(Proposed { proposal, .. }),
        ..
    } = opened
    else {
        panic!("{opened:?}")
    };
    world.must(&alice(), Operation::Vote(Vote::new(proposal, Choice::Yes)));
    proposal
}

/// Proposes and votes for `kind`, and lets all nodes answer the readiness check. Returns the
/// proposal's status.
pub fn passed(world: &mut World, kind: ProposalKind) -> ProposalStatus {
    let proposal = voted(world, kind);
    world.run(VOTING_MS, vec![]);
    world.run(TIMELOCK_MS, vec![]);
    world.answer_all();
    status(world, proposal)
}

/// Returns the code of the rejection with which the ledger refuses to open a proposal.
fn refused(world: &mut World, kind: ProposalKind) -> &'static str {
    world.refusal(&alice(), Operation::Propose(Propose::new("a seat", kind)))
}

fn status(world: &World, id: ProposalId) -> ProposalStatus {
    query::proposal(&world.state, id).unwrap().unwrap().status
}

fn set(world: &World) -> (Epoch, ValidatorSet) {
    (
        query::epoch(&world.state).unwrap(),
        query::validator_set(&world.state).unwrap(),
    )
}

fn nodes(set: &ValidatorSet) -> Vec<u64> {
    set.0.iter().map(|seat| seat.node.0).collect()
}

fn signed(world: &World, header: Header, by: u8) -> Block {
    Block::sign(header, vec![], &world.context, &key(by))
}

#[test]
fn new_validator_takes_a_free_seat_of_a_sector_at_once() {
    let mut world = world();
    for n in [3, 4] {
        let addresses = Vec::new();
        world.must(
            &key(n),
            Operation::ChangeAddresses(ChangeAddresses { addresses }),
        );
    }
    world.must(&key(1), register(None, agents(0..1)));
    candidate(&mut world, 5);
    let sector = |world: &World| query::sector(&world.state, SectorId(0)).unwrap().unwrap();
    assert_eq!(
        sector(&world).voters,
        [1, 2].map(NodeId),
        "only two validators are reachable"
    );
    assert_eq!(
        passed(&mut world, seat(5, Some(&key(55)))),
        ProposalStatus::Executed
    );
    world.run(10, vec![]);
    world.run(10, vec![]);
    assert_eq!(
        (sector(&world).voters, sector(&world).generation),
        ([1, 2, 5].map(NodeId).into(), 1)
    );
}

#[test]
fn seat_takes_effect_at_epoch_boundary() {
    let mut world = world();
    candidate(&mut world, 5);
    let before = set(&world).1;
    assert_eq!(
        passed(&mut world, seat(5, Some(&key(55)))),
        ProposalStatus::Executed
    );
    assert_eq!(
        set(&world),
        (Epoch(0), before.clone()),
        "the block that carried it out belongs to the old set"
    );

    // The last block of the epoch must name the new set. A block that names the old set is invalid.
    let own = Header {
        next_validators_hash: before.hash(),
        ..world.header(10)
    };
    let refused = execute(&world.state, &signed(&world, own, 51)).unwrap_err();
    assert!(
        matches!(refused, BlockError::WrongValidators { .. }),
        "{refused:?}"
    );
    let early = execute(
        &world.state,
        &Block::sign(
            Header {
                proposer: NodeId(5),
                ..world.header(10)
            },
            vec![],
            &world.context,
            &key(55),
        ),
    );
    assert_eq!(early.unwrap_err(), BlockError::UnknownProposer(NodeId(5)));
    let (last, execution) = world.run(10, vec![]);
    assert!(ends_epoch(&execution.changes));
    assert!(
        world
            .certify(&last, &execution)
            .verify(&before, &world.context)
            .is_ok(),
        "the old set certifies it"
    );

    let (epoch, now) = set(&world);
    assert_eq!((epoch, nodes(&now)), (Epoch(1), vec![1, 2, 3, 4, 5]));
    assert_eq!(last.header.next_validators_hash, now.hash());
    assert_eq!(now.get(NodeId(5)).unwrap().account, id_of(&key(5)));
    assert_eq!(
        query::validators_of(&world.state, Epoch(0)).unwrap(),
        Some(before)
    );

    // The next block belongs to the new epoch, and the new validator may propose it.
    let old = Header {
        epoch: Epoch(0),
        ..world.header(10)
    };
    let refused = execute(&world.state, &signed(&world, old, 51)).unwrap_err();
    assert_eq!(
        refused,
        BlockError::WrongEpoch {
            found: Epoch(0),
            expected: Epoch(1)
        }
    );
    let by_five = Header {
        proposer: NodeId(5),
        ..world.header(10)
    };
    let execution = execute(&world.state, &signed(&world, by_five, 55)).unwrap();
    assert!(!ends_epoch(&execution.changes));
}

/// A light client can follow the change from the genesis alone, because the old set certifies the
/// header that names the new set.
#[test]
fn last_block_of_epoch_proves_change() {
    let mut world = world();
    candidate(&mut world, 5);
    assert_eq!(
        passed(&mut world, seat(5, Some(&key(55)))),
        ProposalStatus::Executed
    );
    let (last, executed) = world.run(10, vec![]);
    let validators = set(&world).1;
    let voted = VotedSetChange {
        header: last.header,
        certificate: world.certify_by(&[1, 2, 3], &last, &executed),
        validators,
    };
    let (next, executed) = world.run(10, vec![]);
    // The new set needs four of five votes. Three were a quorum only in the old set.
    let proof = |voters: &[u8], voted: &VotedSetChange| FinalityProof {
        header: next.header,
        commitment: executed.commitment,
        certificate: world.certify_by(voters, &next, &executed),
        validator_set_changes: vec![ValidatorSetChange::Voted(voted.clone())],
    };
    assert_eq!(proof(&[1, 2, 3, 4], &voted).verify(&world.genesis), Ok(()));
    assert!(proof(&[1, 2, 3], &voted).verify(&world.genesis).is_err());

    let refused = |change: &dyn Fn(&mut VotedSetChange)| {
        let mut changed = voted.clone();
        change(&mut changed);
        Authority::of(&world.genesis)
            .pass(&ValidatorSetChange::Voted(changed))
            .unwrap_err()
    };
    let height = last.header.height;
    let old = world.genesis.validators.clone();
    assert_eq!(
        refused(&|voted| voted.validators = old.clone()),
        ValidatorSetChangeError::Validators
    );
    assert_eq!(
        refused(&|voted| voted.validators.0.truncate(3)),
        ValidatorSetChangeError::NotNamed(height)
    );
    assert_eq!(
        refused(&|voted| voted.header = next.header),
        ValidatorSetChangeError::NotNamed(next.header.height)
    );
    let few = world.certify_by(&[1, 2], &last, &executed);
    assert_eq!(
        refused(&|voted| voted.certificate.signatures.truncate(2)),
        ValidatorSetChangeError::Base(height)
    );
    assert_eq!(
        refused(&|voted| voted.certificate = few.clone()),
        ValidatorSetChangeError::Base(height)
    );
    // A change applies only once, and certificates of the old set are rejected after it.
    let mut authority = Authority::of(&world.genesis);
    authority
        .pass(&ValidatorSetChange::Voted(voted.clone()))
        .unwrap();
    assert_eq!(authority.place(), (Epoch(1), Round(0)));
    assert!(
        authority
            .pass(&ValidatorSetChange::Voted(voted.clone()))
            .is_err()
    );
    assert!(authority.check(&voted.certificate).is_err());
}

#[test]
fn invalid_seat_changes_are_refused() {
    let mut world = world();
    assert_eq!(refused(&mut world, seat(5, Some(&key(55)))), "unknown_node");
    assert_eq!(
        refused(&mut world, seat(9, None)),
        "unknown",
        "it has no seat"
    );
    world.must(
        &key(4),
        Operation::Bond(Bond {
            role: StakeRole::Validator,
            amount: Uftns::ftns(100),
        }),
    );
    assert_eq!(
        refused(&mut world, seat(4, Some(&key(51)))),
        "already_done",
        "the key of node 1"
    );
    assert_eq!(
        refused(&mut world, seat(3, Some(&key(60)))),
        "bond_too_small"
    );
    assert_eq!(set(&world).0, Epoch(0));
    // Replace an existing validator's key.
    assert_eq!(
        passed(&mut world, seat(4, Some(&key(60)))),
        ProposalStatus::Executed
    );
    world.answer_with([(4, key(60))]);
    for n in 1..=3 {
        world.must(&key(n), world.report(n, &key(n + 50)));
    }
    world.run(10, vec![]);
    let (epoch, now) = set(&world);
    assert_eq!(
        (epoch, now.len(), now.get(NodeId(4)).unwrap().key),
        (Epoch(1), 4, key(60).public())
    );
}

#[test]
fn simultaneous_changes_share_an_epoch() {
    let mut world = world();
    candidate(&mut world, 5);
    candidate(&mut world, 6);
    let both =
        [(5_u8, 55), (6, 56)].map(|(n, by)| voted(&mut world, seat(n.into(), Some(&key(by)))));
    world.run(VOTING_MS, vec![]);
    world.run(TIMELOCK_MS, vec![]);
    assert_eq!(
        both.map(|id| status(&world, id)),
        [ProposalStatus::Executed; 2]
    );
    world.answer_all();
    world.run(10, vec![]);
    let (epoch, now) = set(&world);
    assert_eq!((epoch, nodes(&now)), (Epoch(1), vec![1, 2, 3, 4, 5, 6]));
}

#[test]
fn operator_restart_overrides_pending_change() {
    let mut world = world();
    candidate(&mut world, 5);
    assert_eq!(
        passed(&mut world, seat(5, Some(&key(55)))),
        ProposalStatus::Executed
    );
    let mut ordered = set(&world).1;
    ordered.0.remove(0);
    let changes = restart(&world.state, Epoch(1), Round(1), &ordered).unwrap();
    world.state.apply(changes);
    assert_eq!(query::next_validator_set(&world.state).unwrap(), ordered);
    assert_eq!(
        query::validators_of(&world.state, Epoch(0))
            .unwrap()
            .map(|set| set.len()),
        Some(4)
    );
    let header = Header {
        round: Round(1),
        proposer: NodeId(2),
        ..world.header(10)
    };
    let execution = execute(&world.state, &signed(&world, header, 52)).unwrap();
    assert!(!ends_epoch(&execution.changes));
}

#[test]
fn validator_set_is_capped_at_twenty_one() {
    let mut world = world();
    for n in 5..=22_u8 {
        world.must(
            &operator(),
            Operation::Transfer(Transfer {
                to: id_of(&key(n)),
                amount: Uftns::ftns(1),
                memo: String::new(),
            }),
        );
        world.must(
            &alice(),
            Operation::Transfer(Transfer {
                to: id_of(&key(n)),
                amount: Uftns::ftns(101),
                memo: String::new(),
            }),
        );
        assert!(
            world
                .sponsored(&key(n), register(Some(node_registration(n)), vec![]), 1)
                .is_executed()
        );
        world.must(
            &key(n),
            Operation::Bond(Bond {
                role: StakeRole::Validator,
                amount: Uftns::ftns(100),
            }),
        );
        let kind = seat(n.into(), Some(&key(n + 50)));
        if usize::from(n) <= MAX_SEATS {
            assert_eq!(passed(&mut world, kind), ProposalStatus::Executed);
        } else {
            assert_eq!(refused(&mut world, kind), "too_many");
        }
        world.run(10, vec![]);
    }
    assert_eq!(set(&world).1.len(), MAX_SEATS);
}

/// The majority is two thirds of the yes and no votes. Abstentions count only towards the quorum.
#[test]
fn seat_change_needs_two_thirds_majority() {
    let mut world = world();
    let id = voted(&mut world, seat(4, None));
    let proposal = Proposal {
        total_power: 1,
        ..world.proposal(id)
    };
    proptest!(|(yes in 0..30_u64, no in 0..30_u64, abstain in 0..1_000_u64)| {
        let tally = Tally { yes, no, abstain, ..Tally::default() };
        prop_assert_eq!(proposal.verdict(&tally).is_ok(), yes > 0 && 3 * yes >= 2 * (yes + no));
    });
}

#[test]
fn unreachable_node_gets_no_seat() {
    let mut world = world();
    candidate(&mut world, 5);
    let moved = || {
        Operation::ChangeAddresses(ChangeAddresses {
            addresses: vec!["/ip4/192.0.2.5/tcp/7430".into()],
        })
    };
    let opened_before = voted(&mut world, seat(5, Some(&key(55))));
    world.must(&key(5), moved());
    assert_eq!(
        refused(&mut world, seat(5, Some(&key(55)))),
        "node_unreachable"
    );
    assert_eq!(world.execute(opened_before), ProposalStatus::Failed);
    assert!(world.sponsored(&key(5), moved(), 1).is_executed());
    assert_eq!(
        passed(&mut world, seat(5, Some(&key(55)))),
        ProposalStatus::Executed
    );
}
