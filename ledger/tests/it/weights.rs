//! Block weight limit, enforced when a block is proposed and when it is executed.

use crate::common::{World, agent_key, agents, id_of, key, node_registration, register};
use mesh30k_ledger::block::MAX_BLOCK_WEIGHT;
use mesh30k_ledger::execute::{BlockError, Zip215, select};
use mesh30k_ledger::operation::MAX_AGENTS_PER_BATCH;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::transaction::SignedTransaction;

/// Returns a sponsored registration of a new host with `agents_each` agents.
fn host(world: &World, n: u16, agents_each: u16) -> SignedTransaction {
    let owner = agent_key(n);
    let first = n * agents_each;
    let node = node_registration(10 + n as u8);
    let mut tx = world.tx(
        &owner,
        register(Some(node), agents(first..first + agents_each)),
    );
    tx.sponsor = Some(id_of(&key(1)));
    let mut signed = tx.sign(&[&owner]);
    signed.add_sponsor_signature(&key(1));
    signed
}

#[test]
fn registration_flood_is_spread_over_blocks() {
    let world = World::new();
    let all: Vec<_> = (0..20)
        .map(|n| host(&world, n, MAX_AGENTS_PER_BATCH as u16))
        .collect();
    let time = world.now().plus_ms(10);
    let picked = select(&world.state, time, all.clone(), &Zip215).unwrap();
    let weight: u64 = picked
        .included
        .iter()
        .map(|signed| signed.tx.weight())
        .sum();
    assert!(
        weight <= MAX_BLOCK_WEIGHT && (1..20).contains(&picked.included.len()),
        "{weight}"
    );
    assert_eq!(picked.included.len() + picked.left.len(), 20);
    assert!(world.try_run(10, picked.included).is_ok());
    // Validators reject an overweight block even if a proposer builds one.
    let refused = world.try_run(10, all).unwrap_err();
    assert!(
        matches!(
            refused,
            BlockError::TooHeavy {
                max: MAX_BLOCK_WEIGHT,
                ..
            }
        ),
        "{refused}"
    );
}

#[test]
fn overweight_transaction_is_rejected_at_admission() {
    let world = World::new();
    let checked =
        mesh30k_ledger::execute::check(&world.state, world.now(), &host(&world, 0, 3_000), &Zip215)
            .unwrap();
    assert!(
        matches!(checked, Err(Rejection::OutOfBounds { .. })),
        "{checked:?}"
    );
}
