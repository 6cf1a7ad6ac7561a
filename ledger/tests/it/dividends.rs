//! Dividends, which are based on an account's lowest balance in the quarter.
//!
//! The ledger pays them lazily, the next time that a block touches (updates) the account. Idle
//! accounts therefore add no processing cost.

use crate::common::{World, alice, bob, genesis, id_of, key, operator};
use mesh30k_ledger::features::dividends::QUARTERS_KEPT;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::genesis::GenesisAccount;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::operation::{Bond, Operation, Transfer};
use mesh30k_ledger::outcome::DueEvent;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AccountId, Hash, Uftns};

const QUARTER_MS: u64 = 1_000_000;
const TREASURY: u64 = 1_000_000_000;

fn world(holders: u64) -> World {
    let mut genesis = genesis();
    genesis.pools.treasury = Uftns(TREASURY);
    genesis
        .parameters
        .set(Parameter::DividendQuarterMs, QUARTER_MS);
    genesis
        .parameters
        .extend([(Parameter::BaseFee, 0), (Parameter::BaseFeeMax, 0)]);
    for n in 0..holders {
        let policy = KeyPolicy::single(PublicKey(Hash::of(&n.to_le_bytes()).0));
        genesis.accounts.push(GenesisAccount {
            policy,
            balance: Uftns(100),
            region: None,
        });
    }
    World::of(genesis)
}

fn pay(world: &mut World, from: &SecretKey, to: &AccountId, amount: u64) {
    let op = Operation::Transfer(Transfer {
        to: *to,
        amount: Uftns(amount),
        memo: String::new(),
    });
    assert!(world.one(from, op).is_executed());
}

/// Executes an empty block after the end of the quarter and returns its due events.
fn end_quarter(world: &mut World) -> Vec<DueEvent> {
    world.run(QUARTER_MS, vec![]).1.due
}

fn pool_of(events: &[DueEvent]) -> u64 {
    let pools = events.iter().filter_map(|event| match event {
        DueEvent::QuarterEnded { pool, .. } => Some(pool.0),
        _ => None,
    });
    pools.sum()
}

#[test]
fn quarter_end_cost_is_independent_of_holders() {
    let changed = |holders| {
        let (_, execution) = world(holders).try_run(QUARTER_MS, vec![]).unwrap();
        execution
            .changes
            .keys()
            .filter(|key| b"acegt".contains(&key[0]))
            .count()
    };
    assert_eq!(changed(0), changed(2_000));
}

#[test]
fn dividend_uses_lowest_balance_of_quarter() {
    let mut world = world(0);
    let rich = id_of(&alice());
    let poor = id_of(&bob());
    let late = id_of(&operator());
    let held = |world: &World| query::globals(&world.state).unwrap().quarter.low.0;
    let all = held(&world);
    // Bob's balance drops to 1,000 FTNS for one block, while the operator holds the rest.
    pay(&mut world, &bob(), &late, Uftns::ftns(4_000).0);
    pay(&mut world, &operator(), &poor, Uftns::ftns(4_000).0);
    // A round trip within one block has no effect, because only end-of-block balances count.
    let there = world.signed(
        &alice(),
        Operation::Transfer(Transfer {
            to: late,
            amount: Uftns::ftns(9_000),
            memo: String::new(),
        }),
    );
    let back = world.signed(
        &operator(),
        Operation::Transfer(Transfer {
            to: rich,
            amount: Uftns::ftns(9_000),
            memo: String::new(),
        }),
    );
    world.run(1, vec![there, back]);
    assert_eq!(held(&world), all - Uftns::ftns(4_000).0);
    let was_rich = world.balance(&rich);
    let was_poor = world.balance(&poor);
    let pool = pool_of(&end_quarter(&mut world));
    assert_eq!(pool, TREASURY / 2);
    assert_eq!(
        (world.balance(&rich), world.balance(&poor)),
        (was_rich, was_poor),
        "no account is paid until it is accessed"
    );
    let events = {
        let op = Operation::Transfer(Transfer {
            to: poor,
            amount: Uftns(1),
            memo: String::new(),
        });
        let signed = world.signed(&alice(), op);
        world.run(1, vec![signed]).1.due
    };
    let share = |low: u64| {
        let low = u128::from(Uftns::ftns(low).0);
        u64::try_from(u128::from(pool) * low / u128::from(all - Uftns::ftns(4_000).0)).unwrap()
    };
    assert_eq!(world.balance(&rich), was_rich - 1 + share(10_000));
    assert_eq!(world.balance(&poor), was_poor + 1 + share(1_000));
    assert!(events.contains(&DueEvent::DividendPaid {
        account: poor,
        amount: Uftns(share(1_000))
    }));
    // Touching the account again pays nothing more.
    pay(&mut world, &alice(), &poor, 1);
    assert_eq!(world.balance(&poor), was_poor + 2 + share(1_000));
}

#[test]
fn stake_earns_the_same_dividend_as_balance() {
    let mut world = world(0);
    world.must(
        &key(2),
        Operation::Bond(Bond {
            role: StakeRole::Host,
            amount: Uftns::ftns(1_000),
        }),
    );
    let pool = pool_of(&end_quarter(&mut world));
    let earned = [key(1), key(2)].map(|holder| {
        let before = world.balance(&id_of(&holder));
        pay(&mut world, &alice(), &id_of(&holder), 1);
        world.balance(&id_of(&holder)) - before - 1
    });
    assert_eq!(
        earned,
        [pool * 1_000 / 19_100; 2],
        "each holds 1,000 of 19,100 FTNS"
    );
}

#[test]
fn unclaimed_dividends_return_to_treasury() {
    let mut world = world(3);
    let sleeper = KeyPolicy::single(PublicKey(Hash::of(&0_u64.to_le_bytes()).0)).account();
    let first = pool_of(&end_quarter(&mut world));
    for quarter in 1..=QUARTERS_KEPT {
        assert!(
            query::dividend(&world.state, 0).unwrap().is_some(),
            "quarter {quarter}"
        );
        end_quarter(&mut world);
    }
    // The ledger pays a dividend only when a block updates the account. Fees are zero, so not even
    // the proposer's account was updated, and no account collected the first quarter's dividend.
    assert!(query::dividend(&world.state, 0).unwrap().is_none());
    assert!(first > 0);
    // The idle account is still owed quarters 1 to 8, each rounded down.
    let owed: u64 = (1..=QUARTERS_KEPT)
        .map(|n| {
            let record = query::dividend(&world.state, n).unwrap().unwrap();
            u64::try_from(u128::from(record.pool.0) * 100 / u128::from(record.low.0)).unwrap()
        })
        .sum();
    pay(&mut world, &alice(), &sleeper, 1);
    assert_eq!(world.balance(&sleeper), 101 + owed);
    // An account that was idle for a long time catches up in a bounded number of steps.
    for _ in 0..200 {
        world.run(QUARTER_MS, vec![]);
    }
    pay(&mut world, &alice(), &sleeper, 1);
    let quarter = query::globals(&world.state).unwrap().quarter.number;
    assert_eq!(
        query::account(&world.state, &sleeper)
            .unwrap()
            .unwrap()
            .holding
            .quarter,
        quarter
    );
}

#[test]
fn wrong_clock_neither_pays_nor_postpones_a_dividend() {
    let mut world = world(1);
    let today = world.now();
    assert_eq!(
        pool_of(
            &world
                .jump(365 * mesh30k_ledger::types::PERIOD_MS, vec![])
                .1
                .due
        ),
        0
    );
    world.rewind(today);
    assert!(pool_of(&end_quarter(&mut world)) > 0);
}
