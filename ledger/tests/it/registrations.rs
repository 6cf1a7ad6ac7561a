//! Node registration: its price, and protection against theft of a new node's keys.

use crate::common::{World, agents, alice, bob, id_of, key, node_registration, register};
use mesh30k_ledger::operation::{Operation, RegisterHost};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{AccountId, Uftns};

/// Registers node `n`, with the fee paid by node `sponsor`.
pub fn sponsored(world: &mut World, n: u8, sponsor: u8) -> Outcome {
    world.sponsored(
        &key(n),
        register(Some(node_registration(n)), agents(0..2)),
        sponsor,
    )
}

#[test]
fn pending_registration_cannot_be_front_run() {
    let mut world = World::new();
    let seen = world
        .tx(&key(9), register(Some(node_registration(9)), agents(0..2)))
        .op;
    let Operation::RegisterHost(RegisterHost {
        node: Some(node),
        agents,
    }) = seen
    else {
        panic!("{seen:?}")
    };
    // The attacker resubmits the signed registration unchanged from its own account.
    let mut stolen = world.tx(&alice(), register(None, agents.clone()));
    stolen.op = Operation::RegisterHost(RegisterHost {
        node: Some(node.clone()),
        agents: agents.clone(),
    });
    let outcome = world
        .run(10, vec![stolen.sign(&[&alice()])])
        .1
        .outcomes
        .remove(0);
    assert_eq!(outcome.rejection(), Some(&Rejection::TransportKeyUnproven));
    // The attacker copies the other fields and uses its own transport key. This does not block the
    // real node.
    let mut own = node_registration(8);
    own.store_id = node.registration.store_id;
    own.host_key = node.registration.host_key;
    assert!(
        world
            .one(&alice(), register(Some(own), agents))
            .is_executed()
    );
    assert!(sponsored(&mut world, 9, 1).is_executed());
    let again = world.one(&bob(), register(Some(node_registration(9)), vec![]));
    assert!(
        matches!(again.rejection(), Some(Rejection::TransportKeyTaken(_))),
        "{again:?}"
    );
}

#[test]
fn only_validator_sponsorship_waives_price() {
    let mut world = World::new();
    let price = Parameter::RegistrationPrice.default_value();
    let treasury = |world: &World| query::totals(&world.state).unwrap().treasury;
    let balance = |world: &World, id| world.balance(id);
    // Use a validator other than the proposer, which earns a share of the fees.
    let validator: AccountId = id_of(&key(2));
    let before = (treasury(&world), balance(&world, &validator));
    let outcome = sponsored(&mut world, 20, 2);
    assert!(outcome.is_executed());
    assert_eq!(
        (treasury(&world), balance(&world, &validator)),
        (before.0, before.1 - outcome.fee().0)
    );
    // An unsponsored node pays the registration price.
    let before = world.balance(&id_of(&alice()));
    let outcome = world.one(&alice(), register(Some(node_registration(21)), vec![]));
    assert_eq!(
        world.balance(&id_of(&alice())),
        before - price - outcome.fee().0
    );
    assert_eq!(treasury(&world), Uftns(price));
    // A sponsor that is not a validator does not waive the price.
    let poor = key(30);
    world.must(
        &bob(),
        Operation::Transfer(mesh30k_ledger::operation::Transfer {
            to: id_of(&poor),
            amount: Uftns(price),
            memo: String::new(),
        }),
    );
    let outcome = sponsored(&mut world, 22, 30);
    assert!(
        matches!(outcome.rejection(), Some(Rejection::Overdrawn { .. })),
        "{outcome:?}"
    );
}
