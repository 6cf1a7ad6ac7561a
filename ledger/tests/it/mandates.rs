//! Mandates: a spender opens escrows with the payer's funds, up to a signed limit.

use crate::common::tasks::{mandate_terms, mesh, open_with, receipt, report};
use crate::common::{World, alice, bob, id_of, key, operator};
use mesh30k_ledger::features::escrow::{MAX_MANDATE_MS, Mandate, MandateTerms};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{MandateFlaw, Rejection};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{EscrowId, Hash, Scope, Uftns};

fn signed(world: &World) -> Mandate {
    mandate_terms(world).sign(&world.context, &[&alice()])
}

fn spend(world: &mut World, mandate: &Mandate, parts: u32) -> Result<EscrowId, Rejection> {
    match world.one(&key(2), open_with(world, mandate, parts)) {
        Outcome::Executed {
            effect: Effect::EscrowOpened(opened),
            ..
        } => Ok(opened.escrow),
        other => Err(*other.rejection().unwrap()),
    }
}

fn used(world: &World, mandate: &Mandate) -> Option<u64> {
    query::mandate(&world.state, &mandate.terms.id(&world.context))
        .unwrap()
        .map(|record| record.used.0)
}

fn release(world: &mut World, escrow: EscrowId) {
    world.must(
        &key(2),
        Operation::EscrowRelease(EscrowRelease {
            escrow,
            receipt: receipt(world, report(0)),
            deficit_ug: 0,
            extra_ug: 0,
        }),
    );
}

#[test]
fn mandate_limit_bounds_locked_plus_spent() {
    let mut world = mesh(World::new());
    let mandate = signed(&world);
    let before = world.balance(&id_of(&alice()));
    let exceeded = |needed, left| {
        Err(Rejection::MandateExceeded {
            needed: Uftns(needed),
            left: Uftns(left),
            limit: Uftns(45_000),
        })
    };
    assert_eq!(spend(&mut world, &mandate, 4), exceeded(60_000, 45_000));
    let escrow = spend(&mut world, &mandate, 2).unwrap();
    let record = query::escrow(&world.state, &escrow).unwrap().unwrap();
    assert_eq!(
        (record.opener, record.manager),
        (id_of(&alice()), id_of(&key(2)))
    );
    assert_eq!(spend(&mut world, &mandate, 2), exceeded(30_000, 15_000));
    // The part costs 5,476, because Alice's region pays no premium. The spender's region would.
    release(&mut world, escrow);
    assert_eq!(used(&world, &mandate), Some(15_000 + 5_476));
    world.must(&key(2), Operation::EscrowCancel(EscrowCancel { escrow }));
    assert_eq!(
        (used(&world, &mandate), world.balance(&id_of(&alice()))),
        (Some(5_476), before - 5_476)
    );
    assert_eq!(
        spend(&mut world, &mandate, 3),
        exceeded(45_000, 45_000 - 5_476)
    );
    assert!(spend(&mut world, &mandate, 2).is_ok());
}

#[test]
fn query_checks_a_mandate_without_using_it() {
    let mut world = mesh(World::new());
    let mandate = signed(&world);
    let terms = mandate.terms;
    let check = |world: &World, mandate: &Mandate, amount| {
        query::check_mandate(
            &world.state,
            mandate,
            &terms.spender,
            &terms.task,
            Uftns(amount),
        )
        .unwrap()
    };
    assert_eq!(check(&world, &mandate, 45_000), Ok(()));
    assert_eq!(used(&world, &mandate), None);

    spend(&mut world, &mandate, 2).unwrap();
    assert_eq!(check(&world, &mandate, 15_000), Ok(()));
    let exceeded = check(&world, &mandate, 30_000).unwrap_err();
    assert_eq!(spend(&mut world, &mandate, 2), Err(exceeded));

    let forged = terms.sign(&world.context, &[&bob()]);
    let flaw = MandateFlaw::Signature(bob().public());
    assert_eq!(check(&world, &forged, 1), Err(Rejection::BadMandate(flaw)));

    for (spender, task, flaw) in [
        (
            id_of(&bob()),
            terms.task,
            MandateFlaw::Spender(terms.spender),
        ),
        (terms.spender, Hash::ZERO, MandateFlaw::Task(terms.task)),
    ] {
        let checked = query::check_mandate(&world.state, &mandate, &spender, &task, Uftns(1));
        assert_eq!(checked.unwrap(), Err(Rejection::BadMandate(flaw)));
    }

    world.run(terms.expires.since_ms(world.now()), vec![]);
    let flaw = MandateFlaw::Expired(terms.expires);
    assert_eq!(check(&world, &mandate, 1), Err(Rejection::BadMandate(flaw)));
}

#[test]
fn expired_mandate_leaves_no_record() {
    let mut world = mesh(World::new());
    let mandate = signed(&world);
    let before = world.balance(&id_of(&alice()));
    let escrow = spend(&mut world, &mandate, 3).unwrap();
    // The next block has exactly the expiry time.
    world.run(mandate.terms.expires.since_ms(world.now()) - 10, vec![]);
    assert_eq!(
        spend(&mut world, &mandate, 1),
        Err(Rejection::BadMandate(MandateFlaw::Expired(
            mandate.terms.expires
        )))
    );
    // The open escrow still pays and refunds.
    release(&mut world, escrow);
    world.run(600_000, vec![]);
    assert_eq!(world.balance(&id_of(&alice())), before - 5_476);
    world.run(mesh30k_ledger::features::escrow::MAX_MANDATE_MS, vec![]);
    assert_eq!(used(&world, &mandate), None);
}

#[test]
fn mandate_is_bound_to_its_terms_and_chain() {
    let mut world = World::new();
    let terms = mandate_terms(&world);
    let context = world.context;
    let sign = |terms: MandateTerms| terms.sign(&context, &[&alice()]);
    let spender = id_of(&bob());
    let expires = world.now().plus_ms(MAX_MANDATE_MS + 11);
    let forged = MandateFlaw::Signature(alice().public());
    for (mandate, flaw) in [
        (
            sign(MandateTerms { expires, ..terms }),
            MandateFlaw::TooLong {
                expires,
                latest: world.now().plus_ms(MAX_MANDATE_MS + 10),
            },
        ),
        (
            sign(MandateTerms { spender, ..terms }),
            MandateFlaw::Spender(spender),
        ),
        (
            sign(MandateTerms {
                task: Hash::ZERO,
                ..terms
            }),
            MandateFlaw::Task(Hash::ZERO),
        ),
        (
            Mandate {
                terms: MandateTerms {
                    limit: Uftns::ftns(1),
                    ..terms
                },
                ..sign(terms)
            },
            forged,
        ),
        (
            terms.sign(
                &ChainContext {
                    genesis: Hash::ZERO,
                    ..context
                },
                &[&alice()],
            ),
            forged,
        ),
        (
            terms.sign(&context, &[&key(2)]),
            MandateFlaw::Signature(key(2).public()),
        ),
        (
            terms.sign(&context, &[]),
            MandateFlaw::BelowThreshold {
                found: 0,
                threshold: 1,
            },
        ),
    ] {
        assert_eq!(
            spend(&mut world, &mandate, 1),
            Err(Rejection::BadMandate(flaw))
        );
    }
}

#[test]
fn mandate_follows_current_key_policy() {
    let mut world = World::new();
    let old = signed(&world);
    let terms = mandate_terms(&world);
    let context = world.context;
    let policy = KeyPolicy::new(2, (7..=9).map(|n| key(n).public()).collect());
    world.must(&alice(), Operation::RotateKey(RotateKey::Account(policy)));
    let one = terms.sign(&context, &[&key(7)]);
    let twice = Mandate {
        signatures: one.signatures.repeat(2),
        terms,
    };
    for (mandate, flaw) in [
        (old, MandateFlaw::Signature(alice().public())),
        (
            one,
            MandateFlaw::BelowThreshold {
                found: 1,
                threshold: 2,
            },
        ),
        (twice, MandateFlaw::Signature(key(7).public())),
    ] {
        assert_eq!(
            spend(&mut world, &mandate, 1),
            Err(Rejection::BadMandate(flaw))
        );
    }
    assert!(spend(&mut world, &terms.sign(&context, &[&key(7), &key(8)]), 3).is_ok());
    // Other signatures over the same terms share the limit.
    let again = spend(&mut world, &terms.sign(&context, &[&key(8), &key(9)]), 1);
    assert!(
        matches!(again, Err(Rejection::MandateExceeded { .. })),
        "{again:?}"
    );
}

#[test]
fn new_account_can_sign_mandate_up_to_its_balance() {
    let mut world = World::new();
    let payer = id_of(&key(200));
    world.must(
        &bob(),
        Operation::Transfer(Transfer {
            to: payer,
            amount: Uftns(20_000),
            memo: String::new(),
        }),
    );
    let terms = MandateTerms {
        payer,
        ..mandate_terms(&world)
    };
    let own = terms.sign(&world.context, &[&key(200)]);
    let foreign = terms.sign(&world.context, &[&key(2)]);
    assert_eq!(
        spend(&mut world, &foreign, 1),
        Err(Rejection::BadMandate(MandateFlaw::UnknownPolicy(payer)))
    );
    assert!(matches!(
        spend(&mut world, &own, 2),
        Err(Rejection::Overdrawn { .. })
    ));
    assert_eq!(used(&world, &own), None);
    assert!(spend(&mut world, &own, 1).is_ok());
}

#[test]
fn global_freeze_blocks_mandate() {
    let mut world = World::new();
    let mandate = signed(&world);
    let until = world.now().plus_ms(9_000);
    world.must(
        &operator(),
        Operation::Freeze(Freeze {
            scope: Scope::Global,
            reason: "drill".into(),
            until,
        }),
    );
    assert!(matches!(
        spend(&mut world, &mandate, 1),
        Err(Rejection::Frozen { .. })
    ));
}
