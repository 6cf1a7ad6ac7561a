//! Declared regions and renewable shares, their attestation, and the daily limit on regional discounts.

use crate::common::tasks::{PART, RESERVE, mesh, open, receipt, report};
use crate::common::{self, World, alice, bob, genesis, id_of, key, operator, region};
use mesh30k_ledger::features::accounts::Declaration;
use mesh30k_ledger::features::escrow::carbon_ug;
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    Attest, Attested, Declare, Declared, Effect, EscrowOpen, EscrowRelease, Operation, PartReleased,
};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::query::needed_reserve;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Capabilities, EscrowId, Hash, NodeId, PERIOD_MS, Uftns};

fn declare(what: Declaration) -> Operation {
    Operation::Declare(Declare { what, evidence: Hash::of(b"bill") })
}

fn attest(who: &SecretKey, what: Declaration) -> Operation {
    Operation::Attest(Attest { account: id_of(who), what })
}

fn in_force(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Executed {
            effect: Effect::Declared(Declared { in_force, .. }) | Effect::Attested(Attested { in_force, .. }),
            ..
        } => *in_force,
        other => panic!("{other:?}"),
    }
}

/// Returns a declaration for Kenya, which is on the access list.
fn ke() -> Declaration {
    Declaration::Region(region("KE"))
}

fn pay(world: &mut World, who: &SecretKey, escrow: EscrowId, part: u32) -> Price {
    let receipt = receipt(world, report(part));
    let (_, outcome) = world.must(who, Operation::EscrowRelease(EscrowRelease { escrow, receipt }));
    let Outcome::Executed { effect: Effect::PartReleased(PartReleased { price, .. }), .. } = outcome else {
        panic!("{outcome:?}")
    };
    price
}

#[test]
fn declared_region_needs_two_attestations() {
    let mut world = mesh(World::new());
    let premium =
        |world: &World| needed_reserve(&world.state, &id_of(&bob()), PART, &Hash::of(b"module")).unwrap().premium;
    assert_eq!(premium(&world), Uftns(2_000));
    assert!(!in_force(&world.one(&bob(), declare(ke()))));
    let account = query::account(&world.state, &id_of(&bob())).unwrap().unwrap();
    assert_eq!(
        (account.region, account.attested_region()),
        (Some(region("KE")), None),
        "not where it was before either"
    );
    assert_eq!(premium(&world), Uftns(2_000));
    assert!(matches!(world.one(&operator(), attest(&bob(), ke())).rejection(), Some(Rejection::MissingRole { .. })));
    // A reviewer and an oracle attest. A repeated attestation does not count twice.
    assert!(!in_force(&world.one(&key(4), attest(&bob(), ke()))));
    assert!(matches!(world.one(&key(4), attest(&bob(), ke())).rejection(), Some(Rejection::AlreadyDone(_))));
    assert_eq!(premium(&world), Uftns(2_000));
    assert!(in_force(&world.one(&key(1), attest(&bob(), ke()))));
    assert_eq!(premium(&world), Uftns::ZERO);
    assert!(matches!(world.one(&key(2), attest(&bob(), ke())).rejection(), Some(Rejection::Unknown(_))), "it is done");

    // After a change of region, the account has no attested region until the new one is attested. Old attestations do
    // not carry over.
    let de = Declaration::Region(region("DE"));
    assert!(!in_force(&world.one(&bob(), declare(de))));
    assert_eq!(premium(&world), Uftns(2_000));
    world.must(&key(2), attest(&bob(), de));
    assert!(!in_force(&world.one(&bob(), declare(ke()))));
    assert!(matches!(world.one(&key(3), attest(&bob(), de)).rejection(), Some(Rejection::Unknown(_))));
    assert!(!in_force(&world.one(&key(2), attest(&bob(), ke()))), "the attestation count restarts");
}

#[test]
fn only_renewable_share_increase_needs_attestation() {
    let mut world = mesh(World::new());
    let share = |world: &World| query::node(&world.state, NodeId(1)).unwrap().unwrap().renewable_ppm;
    assert_eq!(share(&world), 500_000);
    assert!(!in_force(&world.one(&key(1), declare(Declaration::RenewablePpm(800_000)))));
    assert_eq!(share(&world), 500_000);
    let greener = |world: &mut World| {
        let mut report = report(0);
        (report.renewable_ppm, report.carbon_ug) = (800_000, carbon_ug(90_000, 380_000, 800_000).unwrap());
        let escrow = open(world, 1, 600_000);
        let receipt = report.sign(&world.context, &key(1), &common::agent_key(0));
        world.one(&alice(), Operation::EscrowRelease(EscrowRelease { escrow, receipt }))
    };
    assert!(matches!(greener(&mut world).rejection(), Some(Rejection::RenewableNotAttested { attested: 500_000, .. })));
    world.must(&key(2), attest(&key(1), Declaration::RenewablePpm(800_000)));
    assert!(in_force(&world.one(&key(3), attest(&key(1), Declaration::RenewablePpm(800_000)))));
    assert_eq!(share(&world), 800_000);
    assert!(greener(&mut world).is_executed());
    assert!(
        in_force(&world.one(&key(1), declare(Declaration::RenewablePpm(100_000)))),
        "a lower share needs no attestation"
    );
    assert_eq!(share(&world), 100_000);
    assert!(matches!(
        world.one(&bob(), declare(Declaration::RenewablePpm(1))).rejection(),
        Some(Rejection::NodeMissing(_))
    ));
}

#[test]
fn regional_discount_has_daily_limit() {
    let mut genesis = genesis();
    genesis.parameters.0.insert(Parameter::AccessAllowance, 4_000);
    let mut world = mesh(World::of(genesis));
    // Each discount is 30 % of a base price of 5,000.
    let escrow = open(&mut world, 6, 3 * PERIOD_MS);
    let discounts: Vec<u64> = (0..4).map(|part| pay(&mut world, &alice(), escrow, part).discount.0).collect();
    assert_eq!(discounts, [1_500, 1_500, 1_000, 0]);
    let price = pay(&mut world, &alice(), escrow, 4);
    // The base price drops slightly after each paid part.
    let share = |price: &Price| Uftns(price.base.0 * 3 / 10);
    assert_eq!((price.discount, price.unfunded, price.premium), (Uftns::ZERO, share(&price), Uftns::ZERO));
    world.run(PERIOD_MS, vec![]);
    let price = pay(&mut world, &alice(), escrow, 5);
    assert_eq!((price.discount, price.unfunded), (share(&price), Uftns::ZERO), "a new day");
}

/// Access-list membership is recorded when the escrow is opened. An account that leaves the access list afterwards pays
/// no premium and gets no discount.
#[test]
fn later_changes_do_not_exhaust_reserve() {
    let mut world = mesh(World::new());
    let open = EscrowOpen {
        task: Hash::of(b"task"),
        module: Hash::of(b"module"),
        capability: Capabilities::COMPUTE,
        parts: 1,
        amount_per_part: PART,
        // This covers the carbon charge but not a premium.
        reserve_per_part: Uftns(1_500),
        release_deadline: world.now().plus_ms(600_000),
        mandate: None,
    };
    assert!(RESERVE > open.reserve_per_part);
    let (escrow, _) = world.must(&alice(), Operation::EscrowOpen(open));
    world.must(&alice(), declare(Declaration::Region(region("DE"))));
    let price = pay(&mut world, &alice(), escrow, 0);
    assert_eq!(
        (price.carbon, price.premium, price.discount, price.uncovered),
        (Uftns(713), Uftns(0), Uftns(0), Uftns(0))
    );
}
