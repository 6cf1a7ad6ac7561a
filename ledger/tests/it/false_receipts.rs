//! Proofs of false receipts, and attempts to abuse or escape them.

use crate::common::economy::{self, gains, task};
use crate::common::tasks::{false_receipt, mesh, open, receipt, report};
use crate::common::{World, agent_key, alice, bob, id_of, key};
use mesh30k_ledger::features::escrow::Attestation;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::features::topology::MAX_RETIRED_HOST_KEYS;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{Done, Rejection};
use mesh30k_ledger::types::{NodeId, Uftns};

const UNBONDING_MS: u64 = 604_800_000;

/// Returns a ledger in which node 1 has 1 FTNS bonded as a host and 2 FTNS as a validator.
fn world() -> World {
    let mut world = mesh(World::new());
    for (role, ftns) in [(StakeRole::Host, 1), (StakeRole::Validator, 2)] {
        world.must(
            &key(1),
            Operation::Bond(Bond {
                role,
                amount: Uftns::ftns(ftns),
            }),
        );
    }
    world
}

fn proof(world: &World, part: u32) -> ProveFalseReceipt {
    false_receipt(world, receipt(world, report(part)), &[4, 2, 3])
}

/// Returns the slashed amount and the reward.
fn prove(
    world: &mut World,
    from: &SecretKey,
    proof: ProveFalseReceipt,
) -> Result<(u64, u64), Rejection> {
    match world.one(from, Operation::ProveFalseReceipt(proof)) {
        Outcome::Executed {
            effect: Effect::Slashed(slashed),
            ..
        } => Ok((slashed.amount.0, slashed.reward.0)),
        other => Err(*other.rejection().unwrap()),
    }
}

fn is_jailed(world: &World) -> bool {
    query::is_jailed(&world.state, &id_of(&key(1))).unwrap()
}

#[test]
fn false_receipt_costs_whole_host_bond_once() {
    let mut world = world();
    let host = id_of(&key(1));
    world.must(
        &key(1),
        Operation::Unbond(Unbond {
            role: StakeRole::Host,
            amount: Uftns(600_000),
        }),
    );
    assert_eq!(
        (
            query::host_bond(&world.state, &host).unwrap(),
            is_jailed(&world)
        ),
        (Uftns(400_000), false)
    );
    let proof = proof(&world, 0);
    assert_eq!(
        prove(&mut world, &bob(), proof.clone()),
        Ok((1_000_000, 50_000)),
        "unbonding stake is slashed too"
    );
    assert_eq!(
        query::account(&world.state, &host).unwrap().unwrap().stake,
        Uftns::ftns(2)
    );
    assert!(is_jailed(&world));
    // Neither other attestations nor another agent signature make it a new offence.
    world.must(
        &key(1),
        Operation::Bond(Bond {
            role: StakeRole::Host,
            amount: Uftns(7),
        }),
    );
    let varied = false_receipt(
        &world,
        report(0).sign(&world.context, &key(1), &bob()),
        &[1, 2, 3],
    );
    for replay in [proof, varied] {
        assert_eq!(
            prove(&mut world, &alice(), replay),
            Err(Rejection::AlreadyDone(Done::OffencePunished))
        );
    }
}

#[test]
fn unbonded_host_is_jailed_but_can_still_be_paid() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 2, 600_000);
    let proof = proof(&world, 0);
    assert_eq!(
        (prove(&mut world, &alice(), proof), is_jailed(&world)),
        (Ok((0, 0)), true)
    );
    world.must(
        &alice(),
        Operation::EscrowRelease(EscrowRelease {
            escrow,
            receipt: receipt(&world, report(1)),
            deficit_ug: 0,
            extra_ug: 0,
        }),
    );
}

#[test]
fn proof_refunds_no_payment() {
    let mut world = economy::world();
    task(&mut world, &bob(), report(0).price, report(0));
    let proof = proof(&world, 0);

    let refunds = gains(&mut world, [bob(), key(1)], |world| {
        prove(world, &alice(), proof).unwrap();
    });
    assert_eq!(refunds, [0, 0]);
    assert!(is_jailed(&world));
}

#[test]
fn self_accusation_earns_no_reward() {
    let mut world = world();
    let proof = proof(&world, 0);
    assert_eq!(prove(&mut world, &key(1), proof), Ok((1_000_000, 0)));
}

#[test]
fn false_receipt_needs_quorum_of_current_validators() {
    let mut world = world();
    let signed = receipt(&world, report(0));
    let context = world.context;
    let attest =
        |node, part, signer| Attestation::sign(NodeId(node), &report(part), &context, &key(signer));
    // A duplicate, a node without a seat, another validator's key, the host key, and another
    // report.
    for third in [
        attest(3, 0, 53),
        attest(5, 0, 55),
        attest(4, 0, 53),
        attest(4, 0, 4),
        attest(4, 1, 54),
    ] {
        let mut proof = false_receipt(&world, signed, &[2, 3]);
        proof.attestations.push(third);
        assert_eq!(
            prove(&mut world, &bob(), proof),
            Err(Rejection::TooFewAttestations {
                found: 2,
                quorum: 3
            })
        );
    }
    assert!(!is_jailed(&world));
}

#[test]
fn validators_cannot_invent_false_receipt() {
    let mut world = world();
    let forged = false_receipt(
        &world,
        report(0).sign(&world.context, &key(2), &agent_key(0)),
        &[1, 2, 3, 4],
    );
    assert_eq!(
        prove(&mut world, &bob(), forged),
        Err(Rejection::BadHostSignature)
    );
}

#[test]
fn key_rotation_does_not_disown_false_receipt() {
    let mut world = world();
    let recent = proof(&world, 0);
    let stale = proof(&world, 1);
    let rotate = |n: usize| Operation::RotateKey(RotateKey::Host(key(150 + n as u8).public()));
    for n in 0..MAX_RETIRED_HOST_KEYS {
        world.must(&key(1), rotate(n));
    }
    let refused = world.one(&key(1), rotate(MAX_RETIRED_HOST_KEYS));
    assert!(
        matches!(refused.rejection(), Some(Rejection::TooMany { .. })),
        "{refused:?}"
    );
    assert!(query::is_slashable_receipt(&world.state, &recent.receipt).unwrap());
    assert_eq!(prove(&mut world, &bob(), recent), Ok((1_000_000, 50_000)));
    // After the unbonding period, a leaked old key cannot harm the host.
    world.run(UNBONDING_MS, vec![]);
    assert!(!query::is_slashable_receipt(&world.state, &stale.receipt).unwrap());
    assert_eq!(
        prove(&mut world, &bob(), stale),
        Err(Rejection::BadHostSignature)
    );
    world.must(&key(1), rotate(MAX_RETIRED_HOST_KEYS));
}
