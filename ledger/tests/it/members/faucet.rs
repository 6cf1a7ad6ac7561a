//! The faucet on a public network.

use super::rejection;
use crate::common::mesh::claim;
use crate::common::{World, alice, genesis, id_of, key, node_registration, register};
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{PERIOD_MS, Uftns};

#[test]
fn newcomer_claims_daily_with_only_its_starter_grant() {
    let mut genesis = genesis();
    genesis.pools.treasury = Uftns::ftns(100);
    genesis.parameters.extend([
        (Parameter::FaucetAmount, 5_000_000),
        (Parameter::FaucetPerPeriod, 10_000_000),
    ]);
    let mut world = World::of(genesis);
    assert!(
        world
            .sponsored(&key(5), register(Some(node_registration(5)), vec![]), 1)
            .is_executed()
    );
    let pay = Operation::Transfer(Transfer {
        to: id_of(&alice()),
        amount: Uftns(1),
        memo: String::new(),
    });
    assert!(
        rejection(&mut world, &key(5), pay)
            .to_string()
            .contains("mesh30k wallet faucet")
    );
    world.must(&key(5), claim());
    assert_eq!(world.balance(&id_of(&key(5))), 5_000_000);
    assert_eq!(
        rejection(&mut world, &alice(), claim()),
        Rejection::NodeMissing(id_of(&alice()))
    );
    let Rejection::FaucetAlreadyClaimed { next } = rejection(&mut world, &key(5), claim()) else {
        panic!()
    };
    assert!(next.since_ms(world.now()) <= PERIOD_MS);
    world.must(&key(2), claim());
    assert_eq!(
        rejection(&mut world, &key(3), claim()),
        Rejection::FaucetCapReached {
            cap: Uftns::ftns(10),
            next
        }
    );
    world.run(next.since_ms(world.now()), vec![]);
    world.must(&key(5), claim());
    world.must(&key(3), claim());
}
