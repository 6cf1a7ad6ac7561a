//! The state fee: every operation pays for what it stores, and floods stay within the stated bound.

use std::collections::BTreeSet;

use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::execute::{apply, check, execute_with};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operation::{BatchTransfer, Operation, Transfer, TransferItem};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::{ChangeSet, MemoryState, StateRead};
use mesh30k_ledger::state_fee::{ACCOUNT_BYTES, SURCHARGE_MAX_UFTNS};
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Hash, PERIOD_MS, Uftns};
use proptest::prelude::*;

use crate::bad_input::for_examples;
use crate::common::economy::{one_part, release};
use crate::common::recording::{Entry, record};
use crate::common::tasks::{PART, escrow_terms, mesh, report};
use crate::common::{World, agents, alice, bob, genesis, id_of, key, node_registration, register};
use crate::sequence::{Driver, Trusting};

/// A record's leaf in the Merkle tree: its path and its hash.
const LEAF_BYTES: i64 = 64;
/// The operations that pay no state fee.
const EXEMPT: [&str; 6] = [
    "freeze",
    "thaw",
    "enact proposal",
    "cancel proposal",
    "prove equivocation",
    "claim faucet",
];

fn world(allowance_bytes: u64) -> World {
    let mut genesis = genesis();
    genesis
        .parameters
        .set(Parameter::StateGrowthPerDay, allowance_bytes);
    World::of(genesis)
}

fn pay(to: AccountId, amount: u64) -> Operation {
    Operation::Transfer(Transfer {
        to,
        amount: Uftns(amount),
        memo: String::new(),
    })
}

fn new_account(world: &World, index: u64) -> AccountId {
    AccountId(
        *Hash::of(&encode(&(world.height(), index)))
            .0
            .first_chunk()
            .unwrap(),
    )
}

fn dust(world: &World, accounts: u64) -> Operation {
    let item = |index| TransferItem {
        to: new_account(world, index),
        amount: Uftns(1),
    };
    Operation::BatchTransfer(BatchTransfer {
        transfers: (0..accounts).map(item).collect(),
    })
}

/// Returns the size of everything that a node stores of the state. The tree's pages are only in
/// memory.
fn stored_bytes(world: &World) -> u64 {
    let stored = world
        .state
        .entries()
        .filter(|(key, _)| !mesh30k_ledger::smt::is_page(key));
    stored
        .map(|(key, value)| (key.len() + value.len()) as u64)
        .sum()
}

/// Returns the growth of the records and their leaves, without the records of the two fees.
fn growth_bytes(before: &MemoryState, changes: &ChangeSet) -> i64 {
    let size = |key: &[u8], value: Option<&Vec<u8>>| {
        value.map_or(0, |value| (key.len() + value.len()) as i64 + LEAF_BYTES)
    };
    let records = changes
        .iter()
        .filter(|(key, _)| !matches!(key.as_slice(), b"cS" | b"cb"));
    records
        .map(|(key, after)| {
            size(key, after.as_ref()) - size(key, before.get(key).unwrap().as_ref())
        })
        .sum()
}

/// Executes `block` with this allowance, and returns the bytes that its transactions add without
/// paying the highest surcharge. An allowance of 1 gives every byte that surcharge.
fn unpaid_bytes(state: &MemoryState, block: &Block, allowance_bytes: u64) -> i64 {
    let mut parameters = query::parameters(state).unwrap();
    parameters.set(Parameter::StateGrowthPerDay, allowance_bytes);
    let mut state = state.clone();
    state.apply([(b"gP".to_vec(), Some(encode(&parameters)))].into());
    let mut empty = Block {
        transactions: Vec::new(),
        ..block.clone()
    };
    empty.header.tx_root = Block::transactions_root(&[]);
    let [with, without] = [block, &empty].map(|block| apply(&state, block, &Trusting).unwrap());
    let paid: u64 = with.outcomes.iter().map(|outcome| outcome.fee().0).sum();
    // The proposer's share of the fees can add an entry to its voting-weight history.
    let proposer_bytes = 16;
    growth_bytes(&state, &with.changes)
        - growth_bytes(&state, &without.changes)
        - (paid / SURCHARGE_MAX_UFTNS) as i64
        - proposer_bytes
}

/// Returns the operations whose example stores bytes that it does not pay for.
fn underpaying_examples(allowance_bytes: u64) -> BTreeSet<&'static str> {
    let mut names = BTreeSet::new();
    for_examples(|world, sender, op| {
        let name = op.name();
        let block = world.block(1, vec![world.signed(&sender, op)]);
        if world.genesis.kind().is_work_paid()
            && unpaid_bytes(&world.state, &block, allowance_bytes) > 0
        {
            names.insert(name);
        }
    });
    names.retain(|name| !EXEMPT.contains(name));
    names
}

#[test]
fn every_operation_pays_for_what_it_stores() {
    assert_eq!(underpaying_examples(1), BTreeSet::new());
    assert!(
        underpaying_examples(0).contains("escrow open"),
        "the check must notice free state"
    );
}

#[test]
fn random_history_pays_for_what_it_stores() {
    let mut state = MemoryState::new();
    for entry in record(|| Driver::new(6).run(1_000, 1_000, |_| {})) {
        match entry {
            Entry::Genesis(bytes) => {
                state.apply(
                    decode::<Genesis>(&bytes, bytes.len())
                        .unwrap()
                        .initial_changes()
                        .unwrap(),
                );
            }
            Entry::Block { bytes, .. } => {
                let block: Block = decode(&bytes, bytes.len()).unwrap();
                if block
                    .transactions
                    .iter()
                    .all(|signed| !EXEMPT.contains(&signed.tx.op.name()))
                {
                    let unpaid = unpaid_bytes(&state, &block, 1);
                    assert!(unpaid <= 0, "{unpaid} bytes are free: {block:?}");
                }
                state.apply(execute_with(&state, &block, &Trusting).unwrap().changes);
            }
        }
    }
}

#[test]
fn tasks_and_payments_between_existing_accounts_keep_their_fees() {
    let fees = |allowance_bytes| {
        let mut world = mesh(world(allowance_bytes));
        let mut fees = Vec::new();
        for _ in 0..2 {
            fees.clear();
            let (escrow, opened) =
                world.must(&bob(), Operation::EscrowOpen(one_part(&world, PART)));
            fees.push(opened.fee());
            fees.push(
                world
                    .must(&bob(), release(&world, escrow, report(0)))
                    .1
                    .fee(),
            );
            fees.push(world.must(&bob(), pay(id_of(&alice()), 1)).1.fee());
        }
        // The first task also creates the record of Bob's carbon credits.
        fees
    };
    assert_eq!(fees(10 << 20), fees(0));
}

#[test]
fn sender_pays_for_a_new_account_once_and_the_fee_is_burned() {
    let mut world = world(10 << 20);
    let burned = |world: &World| query::totals(&world.state).unwrap().burned.0;
    assert_eq!(
        world.must(&alice(), pay(id_of(&key(200)), 100)).1.fee(),
        Uftns(15 + ACCOUNT_BYTES)
    );
    assert_eq!(
        (world.balance(&id_of(&key(200))), burned(&world)),
        (100, 8 + ACCOUNT_BYTES)
    );
    assert_eq!(
        world.must(&key(200), pay(id_of(&alice()), 1)).1.fee(),
        Uftns(15)
    );

    let refused = world.one(&key(200), pay(id_of(&key(201)), 1));
    let unaffordable = Rejection::StateFeeUnaffordable {
        fee: Uftns(ACCOUNT_BYTES),
        left: Uftns(68),
    };
    assert_eq!(
        (refused.rejection(), refused.fee()),
        (Some(&unaffordable), Uftns(15))
    );
    assert_eq!(
        query::account(&world.state, &id_of(&key(201))).unwrap(),
        None
    );
}

#[test]
fn sponsored_registrations_have_their_own_allowance() {
    let mut world = world(2_000);
    let join = |n| register(Some(node_registration(n)), agents(0..2));
    for _ in 0..8 {
        world.must(&alice(), dust(&world, 10));
    }
    let joined = (20..60)
        .take_while(|n| world.sponsored(&key(*n), join(*n), 2).is_executed())
        .count();
    assert!(
        (5..20).contains(&joined),
        "a flood of accounts leaves room for {joined} nodes"
    );

    // A rejected registration creates its account too, so the mempool must refuse it in the end.
    for n in 60..70 {
        world.sponsored(&key(n), join(n), 2);
    }
    let mut signed = Transaction {
        sponsor: Some(id_of(&key(2))),
        ..world.tx(&key(70), join(70))
    }
    .sign(&[&key(70)]);
    signed.add_sponsor_signature(&key(2));
    let verdict = check(&world.state, world.now(), &signed, &Trusting).unwrap();
    assert_eq!(
        verdict,
        Err(Rejection::SponsoredStateFull {
            bytes_per_day: 1_000
        })
    );

    world.run(8 * PERIOD_MS, Vec::new());
    assert_eq!(
        world.sponsored(&key(70), join(70), 2).fee(),
        Uftns(70),
        "the validator pays no state fee"
    );
}

#[test]
fn deleted_records_make_room() {
    let mut world = world(5_000);
    let open = |world: &World| Operation::EscrowOpen(escrow_terms(world, 1, 1_000));
    let mut fees = Vec::new();
    // Twelve escrows exceed the allowance. They fit in one hour only because the first six are
    // deleted in that hour.
    for (after_ms, escrows) in [
        (0, 6),
        (2_000, 0),
        (30 * PERIOD_MS - 3_600_000, 6),
        (3_600_000, 6),
    ] {
        world.run(after_ms + 1, Vec::new());
        fees.extend((0..escrows).map(|_| world.must(&alice(), open(&world)).1.fee()));
    }
    assert_eq!(fees, [Uftns(20); 18]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    /// Includes what later blocks add, and the real size of the Merkle tree.
    #[test]
    fn flood_stays_within_the_allowances_and_what_it_pays(
        steps in prop::collection::vec((0..3_u8, prop_oneof![9 => 1..60_000_u64, 1 => 0..PERIOD_MS]), 150),
    ) {
        const ALLOWANCE_BYTES: u64 = 500;
        let mut world = world(ALLOWANCE_BYTES);
        let opening_bytes = stored_bytes(&world);
        let start = world.now();
        for (kind, after_ms) in steps {
            match kind {
                0 => world.one(&alice(), dust(&world, 10)),
                1 => world.one(&alice(), Operation::EscrowOpen(escrow_terms(&world, 4_096, 1_000))),
                _ => world.one(&key(2), register(None, agents(0..8))),
            };
            world.run(after_ms + 1, Vec::new());
            let days = world.now().since_ms(start).div_ceil(PERIOD_MS);
            let paid_bytes = query::totals(&world.state).unwrap().burned.0 / SURCHARGE_MAX_UFTNS;
            let grown_bytes = stored_bytes(&world).saturating_sub(opening_bytes);
            prop_assert!(grown_bytes <= (days + 8) * ALLOWANCE_BYTES + paid_bytes, "{grown_bytes} > {paid_bytes}");
        }
    }
}
