//! Overdraft protection: 1,000 payments compete for a balance that covers only some of them.
//! Exactly that many succeed, regardless of order and block size.

use crate::common::{self, World, agent_key, bob, id_of, key};
use mesh30k_ledger::execute::{Zip215, select};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::Uftns;
use rand::SeedableRng;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;

const RACERS: u64 = 1_000;
const PRICE: u64 = 1_000;
/// The number of payments that the balance covers.
const AFFORDABLE: u64 = 137;

/// Returns a ledger without fees, and an account whose balance is 1 uFTNS short of `AFFORDABLE + 1`
/// payments.
fn chain() -> (World, SecretKey) {
    let mut genesis = common::genesis();
    genesis
        .parameters
        .extend([(Parameter::BaseFee, 0), (Parameter::BaseFeeMax, 0)]);
    let mut world = World::of(genesis);
    let payer = key(77);
    let owned = AFFORDABLE * PRICE + PRICE - 1;
    let fund = Operation::Transfer(Transfer {
        to: id_of(&payer),
        amount: Uftns(owned),
        memo: String::new(),
    });
    assert!(world.one(&common::alice(), fund).is_executed());
    (world, payer)
}

/// Returns a payment to a recipient that is unique to `nonce`.
fn payment(world: &World, payer: &SecretKey, nonce: u64) -> SignedTransaction {
    let to = id_of(&agent_key(u16::try_from(nonce).unwrap()));
    let op = Operation::Transfer(Transfer {
        to,
        amount: Uftns(PRICE),
        memo: String::new(),
    });
    Transaction::new(
        &world.context,
        id_of(payer),
        nonce,
        common::FOREVER,
        Uftns::ftns(1),
        op,
    )
    .sign(&[payer])
}

/// Shuffles the payments with `seed` and executes them, at most `a_block` per block, using the
/// proposer's selection logic. Returns the number of successful payments and the remaining balance.
fn race(a_block: usize, seed: u64) -> (u64, u64) {
    let (mut world, payer) = chain();
    let mut waiting: Vec<SignedTransaction> = (0..RACERS)
        .map(|nonce| payment(&world, &payer, nonce))
        .collect();
    waiting.shuffle(&mut ChaCha8Rng::seed_from_u64(seed));
    let mut paid = 0;
    let mut refused = 0;
    while !waiting.is_empty() {
        let selection = select(
            &world.state,
            world.now().plus_ms(10),
            std::mem::take(&mut waiting),
            &Zip215,
        )
        .unwrap();
        assert!(
            selection.refused.is_empty(),
            "{:?}",
            selection.refused.first()
        );
        let mut taken = selection.included;
        waiting = taken.split_off(a_block.min(taken.len()));
        waiting.extend(selection.left);
        let mut rng = ChaCha8Rng::seed_from_u64(seed + waiting.len() as u64);
        waiting.shuffle(&mut rng);
        for outcome in world.run(10, taken).1.outcomes {
            if outcome.is_executed() {
                paid += 1;
            } else {
                assert!(
                    outcome.to_string().contains("FTNS"),
                    "{}",
                    outcome.to_string()
                );
                refused += 1;
            }
        }
    }
    assert_eq!(paid + refused, RACERS);
    let received = (0..RACERS)
        .map(|n| world.balance(&id_of(&agent_key(u16::try_from(n).unwrap()))))
        .sum::<u64>();
    assert_eq!(received, paid * PRICE, "who was paid has it");
    (paid, world.balance(&id_of(&payer)))
}

#[test]
fn only_affordable_concurrent_payments_succeed() {
    for (a_block, seed) in [(1_000, 1), (1_000, 2), (100, 3)] {
        assert_eq!(
            race(a_block, seed),
            (AFFORDABLE, PRICE - 1),
            "{a_block} a block, seed {seed}"
        );
    }
}

#[test]
fn duplicate_nonce_is_rejected_without_charge() {
    let (mut world, payer) = chain();
    let first = payment(&world, &payer, 0);
    let second = {
        let op = Operation::Transfer(Transfer {
            to: id_of(&bob()),
            amount: Uftns(PRICE),
            memo: String::new(),
        });
        Transaction::new(
            &world.context,
            id_of(&payer),
            0,
            common::FOREVER,
            Uftns::ftns(1),
            op,
        )
        .sign(&[&payer])
    };
    let before = (world.balance(&id_of(&payer)), world.balance(&id_of(&bob())));
    let selection = select(
        &world.state,
        world.now().plus_ms(10),
        vec![first, second],
        &Zip215,
    )
    .unwrap();
    assert_eq!((selection.included.len(), selection.refused.len()), (1, 1));
    world.run(10, selection.included);
    assert_eq!(world.balance(&id_of(&payer)), before.0 - PRICE, "paid once");
    assert_eq!(world.balance(&id_of(&bob())), before.1);
}
