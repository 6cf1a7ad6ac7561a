//! The faucet on a public network.

use super::rejection;
use crate::common::economy::{attested, declare, gains, world_with};
use crate::common::mesh::claim;
use crate::common::{World, alice, genesis, id_of, key, node_registration, region, register};
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Declaration, PERIOD_MS, Uftns};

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

#[test]
fn access_fund_remains_after_others_have_used_up_their_part() {
    let mut world = world_with(|genesis| {
        genesis.regions.vulnerable_list.insert(region("BD"));
        genesis.parameters.extend([
            (Parameter::FaucetAmount, 10),
            (Parameter::FaucetPerPeriod, 110),
        ]);
    });
    let bangladesh = Declaration::Region(region("BD"));
    for n in [1, 2] {
        attested(&mut world, &key(n), bangladesh);
    }
    world.must(&key(3), declare(bangladesh));

    for n in 5..14 {
        let node = register(Some(node_registration(n)), vec![]);
        assert!(world.sponsored(&key(n), node, 1).is_executed());
        world.must(&key(n), claim());
    }
    assert_eq!(world.refusal(&key(3), claim()), "faucet_cap_reached");

    let paid = gains(&mut world, [key(1)], |world| {
        _ = world.must(&key(1), claim())
    });
    assert_eq!(paid, [20]);
    assert_eq!(world.refusal(&key(2), claim()), "faucet_cap_reached");
}
