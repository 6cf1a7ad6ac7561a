//! Starter grants, which pay a new node's fees and nothing else. `World::run` checks conservation
//! after each block.

use crate::common::{World, agents, alice, genesis, id_of, key, node_registration, register};
use crate::hosts::day;
use crate::registrations::sponsored;
use mesh30k_ledger::execute::{Zip215, assess, select};
use mesh30k_ledger::features::governance::{Choice, ParameterChange, ProposalKind};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::operation::{Bond, Declare, Operation, Propose, Transfer, Vote};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Declaration, Hardware, Hash, PERIOD_MS, ProposalId, Uftns};

const STARTER: u64 = 50;
const SERVED: u64 = 80;
const CAP: u64 = 120;
const TREASURY: u64 = 1_000;
/// An operation that costs only its fee.
const DECLARE: Operation = Operation::Declare(Declare {
    what: Declaration::Hardware(Hardware {
        embodied_g: 9,
        lifespan_h: 9,
        slots: 9,
    }),
    evidence: Hash::ZERO,
});
/// The fee of `DECLARE`.
const FEE: u64 = 20;

/// Returns a ledger in which node 5 has just registered, sponsored by a validator.
fn world(treasury: u64) -> World {
    let mut genesis = genesis();
    genesis.pools.treasury = Uftns(treasury);
    genesis.parameters.extend([
        (Parameter::StarterGrant, STARTER),
        (Parameter::ServiceGrant, SERVED),
        (Parameter::GrantsPerPeriod, CAP),
        (Parameter::DeregisterAfterMs, PERIOD_MS),
    ]);
    let mut world = World::of(genesis);
    world.must(&key(1), register(None, agents(10..12)));
    join(&mut world, 5);
    world
}

/// Registers node `n` and returns its grant.
fn join(world: &mut World, n: u8) -> u64 {
    assert!(sponsored(world, n, 2).is_executed());
    grant(world, n)
}

fn grant(world: &World, n: u8) -> u64 {
    query::grant(&world.state, &id_of(&key(n))).unwrap().0
}

fn treasury(world: &World) -> u64 {
    query::totals(&world.state).unwrap().treasury.0
}

fn pay(to: u8, amount: u64) -> Operation {
    Operation::Transfer(Transfer {
        to: id_of(&key(to)),
        amount: Uftns(amount),
        memo: String::new(),
    })
}

#[test]
fn grant_pays_fees_which_are_burned() {
    let mut world = world(TREASURY);
    assert_eq!(
        (grant(&world, 5), treasury(&world)),
        (STARTER, TREASURY - STARTER)
    );
    let before = query::totals(&world.state).unwrap();
    for left in [STARTER, STARTER - FEE] {
        let waiting = vec![world.signed(&key(5), DECLARE)];
        assert_eq!(
            assess(&world.state, world.now(), &waiting)
                .unwrap()
                .remove(0)
                .unwrap()
                .balance,
            Uftns(left)
        );
        assert_eq!(
            select(&world.state, world.now(), waiting, &Zip215)
                .unwrap()
                .included
                .len(),
            1
        );
        assert_eq!(world.must(&key(5), DECLARE).1.fee(), Uftns(FEE));
    }
    let after = query::totals(&world.state).unwrap();
    assert_eq!(
        (after.balances, after.burned.0),
        (before.balances, before.burned.0 + 2 * FEE)
    );
    let short = Rejection::FeeUnaffordable {
        fee: Uftns(FEE),
        balance: Uftns(STARTER - 2 * FEE),
    };
    assert_eq!(
        assess(&world.state, world.now(), &[world.signed(&key(5), DECLARE)]).unwrap(),
        [Err(short)]
    );
    assert_eq!(world.one(&key(5), DECLARE).rejection(), Some(&short));
    assert_eq!(grant(&world, 5), 0);
}

#[test]
fn grant_covers_balance_shortfall() {
    let mut world = world(TREASURY);
    world.must(&alice(), pay(5, 2 * FEE - 7));
    for left in [(FEE - 7, STARTER), (0, STARTER - 7)] {
        world.must(&key(5), DECLARE);
        assert_eq!((world.balance(&id_of(&key(5))), grant(&world, 5)), left);
    }
}

#[test]
fn grant_cannot_be_spent_except_on_fees() {
    let mut world = world(TREASURY);
    let for_another = sponsored(&mut world, 6, 5);
    assert!(matches!(
        for_another.rejection(),
        Some(Rejection::FeeUnaffordable {
            balance: Uftns(0),
            ..
        })
    ));
    assert_eq!(grant(&world, 5), STARTER);
    let kind = ProposalKind::Parameter(vec![ParameterChange {
        parameter: Parameter::HoldMarginMs,
        value: 1,
    }]);
    world.must(&alice(), Operation::Propose(Propose::new("a change", kind)));
    let overdrawn = Rejection::Overdrawn {
        needed: Uftns(1),
        balance: Uftns::ZERO,
    };
    let vote = Operation::Vote(Vote::new(ProposalId(1), Choice::Yes));
    for (op, why) in [
        (pay(1, 1), overdrawn),
        (
            Operation::Bond(Bond {
                role: StakeRole::Host,
                amount: Uftns(1),
            }),
            overdrawn,
        ),
        (vote, Rejection::NoVotingPower(id_of(&key(5)))),
    ] {
        assert_eq!(world.one(&key(5), op).rejection(), Some(&why));
    }
}

#[test]
fn grant_limits_do_not_block_registration() {
    let mut world = world(CAP + STARTER + 3);
    assert_eq!(
        [6, 7, 8].map(|n| join(&mut world, n)),
        [STARTER, CAP - 2 * STARTER, 0]
    );
    world.run(PERIOD_MS, vec![]);
    assert_eq!([9, 10, 11].map(|n| join(&mut world, n)), [STARTER, 3, 0]);
}

#[test]
fn service_refills_grant_and_removal_returns_it() {
    let mut world = world(TREASURY);
    // The day of registration does not count, and unused grants do not accumulate.
    for level in [STARTER, SERVED, SERVED] {
        day(&mut world, &[]);
        assert_eq!(
            (grant(&world, 5), treasury(&world)),
            (level, TREASURY - level)
        );
    }
    world.must(&key(5), DECLARE);
    day(&mut world, &[5]);
    assert_eq!(grant(&world, 5), SERVED - FEE, "nothing for a day away");
    assert_eq!(day(&mut world, &[5]), 1);
    assert_eq!((grant(&world, 5), treasury(&world)), (0, TREASURY - FEE));
}

#[test]
fn only_sponsored_nodes_get_late_grants() {
    let mut world = world(0);
    world.must(&alice(), pay(6, 2_000_000));
    // The registration price funds the treasury.
    world.must(
        &key(6),
        register(Some(node_registration(6)), agents(20..22)),
    );
    assert_eq!((grant(&world, 5), grant(&world, 6)), (0, 0));
    day(&mut world, &[]);
    day(&mut world, &[]);
    assert_eq!((grant(&world, 5), grant(&world, 6)), (SERVED, 0));
}
