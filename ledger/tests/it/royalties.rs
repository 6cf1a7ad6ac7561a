//! Royalties for content used in tasks, impact scores, and the impact bonus.

use crate::common::tasks::{PART, mesh, open, receipt, report};
use crate::common::{World, alice, bob, id_of, key};
use mesh30k_ledger::features::content::{
    ContentParent, ContentRecord, ContentShare, IMPACT_HALF, IMPACT_OF_USE, Impact, ImpactKind, quality_ppm,
};
use mesh30k_ledger::features::emission::Contribution;
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Capabilities, EscrowId, Hash, PERIOD_MS, Uftns};
use proptest::prelude::*;

/// Returns a ledger with Bob's module. The module earns 10 % of each part's base price. It passes 20 % of that to its
/// parent, a data set owned by key 3.
fn world() -> World {
    let mut world = mesh(World::new());
    let content = |name: &[u8], who: &SecretKey, parents, price, royalty_ppm| {
        let owners = vec![ContentShare { owner: id_of(who), ppm: 1_000_000 }];
        Operation::RegisterContent(RegisterContent { content: Hash::of(name), owners, parents, price, royalty_ppm })
    };
    world.must(&key(3), content(b"data", &key(3), vec![], Uftns(0), 0));
    let parents = vec![ContentParent { content: Hash::of(b"data"), royalty_ppm: 200_000 }];
    world.must(&bob(), content(b"module", &bob(), parents, Uftns(10), 100_000));
    world
}

fn record(world: &World, name: &[u8]) -> ContentRecord {
    query::content(&world.state, &Hash::of(name)).unwrap().unwrap()
}

fn pay(world: &mut World, who: &SecretKey, escrow: EscrowId, part: u32) -> Price {
    let receipt = receipt(world, report(part));
    let (_, outcome) = world.must(who, Operation::EscrowRelease(EscrowRelease { escrow, receipt }));
    let Outcome::Executed { effect: Effect::PartReleased(PartReleased { price, .. }), .. } = outcome else {
        panic!("{outcome:?}")
    };
    price
}

fn collect(world: &mut World, name: &[u8]) -> Outcome {
    world.one(&alice(), Operation::CollectRoyalties(CollectRoyalties { content: Hash::of(name) }))
}

#[test]
fn royalties_accrue_and_are_collected_with_parents() {
    let mut world = world();
    let escrow = open(&mut world, 3, 600_000);
    for part in 0..2 {
        pay(&mut world, &alice(), escrow, part);
    }
    let third = pay(&mut world, &alice(), escrow, 2);
    // The royalty is 10 % of the base.
    assert_eq!((third.base, third.royalty), (Uftns(5_000), Uftns(500)));
    assert_eq!(third.total.0, third.base.0 + third.carbon.0 + 500 - third.discount.0 - third.green.0);
    let totals = query::totals(&world.state).unwrap();
    assert_eq!(totals.escrows, Uftns(1_500), "royalties stay in escrow until collected");
    let module = record(&world, b"module");
    assert_eq!((module.uses, module.earned, module.earned_uses), (3, Uftns(1_500), 3));

    let (owner, parent) = (world.balance(&id_of(&bob())), world.balance(&id_of(&key(3))));
    let collected = collect(&mut world, b"module");
    let Outcome::Executed {
        effect: Effect::RoyaltiesCollected(RoyaltiesCollected { amount, uses, reached, .. }), ..
    } = collected
    else {
        panic!("{collected:?}")
    };
    assert_eq!((amount, uses, reached), (Uftns(1_500), 3, 2));
    assert_eq!(world.balance(&id_of(&bob())) - owner, 1_200);
    assert_eq!(world.balance(&id_of(&key(3))) - parent, 300);
    assert_eq!(query::totals(&world.state).unwrap().escrows, Uftns::ZERO);
    assert_eq!(record(&world, b"data").cited, 3, "one citation a use, not a collection");
    assert!(matches!(collect(&mut world, b"module").rejection(), Some(Rejection::AlreadyDone(_))));
    // An account that paid a royalty may rate the module.
    world.must(&alice(), Operation::RateContent(RateContent { content: Hash::of(b"module"), stars: 5 }));
}

#[test]
fn ratings_scale_royalty_and_reserve_covers_it() {
    let mut world = world();
    let escrow = open(&mut world, 2, 600_000);
    pay(&mut world, &alice(), escrow, 0);
    world.must(&alice(), Operation::RateContent(RateContent { content: Hash::of(b"module"), stars: 5 }));
    // The quality factor is (5 + 24 + 9) / 9 / 4 = 1.0555, applied to the 10 % royalty.
    assert_eq!(pay(&mut world, &alice(), escrow, 1).royalty, Uftns(527));
    let op = EscrowOpen {
        task: Hash::of(b"task"),
        module: Hash::of(b"module"),
        capability: Capabilities::COMPUTE,
        parts: 1,
        amount_per_part: PART,
        reserve_per_part: Uftns::ZERO,
        release_deadline: world.now().plus_ms(60_000),
        mandate: None,
    };
    // The reserve must cover a 20 % premium (Bob is not on the access list), a royalty of up to 15 %, and 15 % for
    // carbon.
    let open = |reserve| EscrowOpen { amount_per_part: Uftns(5_000), reserve_per_part: Uftns(reserve), ..op.clone() };
    let (needed, reserved) = (Uftns(1_000 + 750 + 750), Uftns(2_499));
    let short = world.one(&bob(), Operation::EscrowOpen(open(2_499)));
    assert_eq!(short.rejection(), Some(&Rejection::ReserveShort { needed, reserved }));
    let (enough, _) = world.must(&bob(), Operation::EscrowOpen(open(2_500)));
    let price = pay(&mut world, &bob(), enough, 0);
    assert_eq!((price.base, price.premium, price.carbon), (Uftns(5_000), Uftns(1_000), Uftns(713)));
    assert_eq!((price.royalty, price.uncovered), (Uftns(527), Uftns::ZERO));
}

#[test]
fn impact_from_other_users_earns_bonus() {
    let mut world = world();
    let buy = |world: &mut World, who: &SecretKey| {
        world.must(who, Operation::BuyUse(BuyUse { content: Hash::of(b"module"), max_price: Uftns(10) }));
    };
    buy(&mut world, &bob());
    assert_eq!(record(&world, b"module").impact.score(), 0, "an owner who uses its own proves nothing");
    for _ in 0..25 {
        buy(&mut world, &alice());
    }
    assert_eq!(record(&world, b"module").impact.score(), 25 * IMPACT_OF_USE);
    let claim = |world: &mut World, who: &SecretKey, evidence: &[u8]| {
        let (kind, evidence) = (Contribution::Model, Hash::of(evidence));
        world.must(who, Operation::ClaimContribution(ClaimContribution { kind, evidence, amount: Uftns(1_000) }));
        world.must(&key(2), Operation::AttestContribution(AttestContribution { evidence }));
        world.must(&key(3), Operation::AttestContribution(AttestContribution { evidence }));
        query::contribution(&world.state, &evidence).unwrap().unwrap().paid
    };
    // The bonus is 25 % x 25 / 125 = 5 %.
    assert_eq!(claim(&mut world, &bob(), b"module"), Uftns(1_050));
    assert_eq!(claim(&mut world, &bob(), b"else"), Uftns(1_000));
    assert_eq!(claim(&mut world, &bob(), b"data"), Uftns(1_000), "it is not Bob's");
    world.run(PERIOD_MS, vec![]);
    buy(&mut world, &alice());
    assert_eq!(record(&world, b"module").impact.score(), 25_000 - 782 + IMPACT_OF_USE, "a day costs a 32nd");
}

#[test]
fn self_citations_add_no_impact() {
    let mut world = world();
    let impact = |world: &World, name| record(world, name).impact;
    // Purchases by Bob or by the parent data set's owner are self-citations and add no citation impact.
    for (who, cited, module_uses) in [(bob(), 1, 0), (key(3), 2, 1)] {
        world.must(&who, Operation::BuyUse(BuyUse { content: Hash::of(b"module"), max_price: Uftns(10) }));
        assert_eq!((record(&world, b"data").cited, impact(&world, b"data").citations), (cited, 0));
        assert_eq!(impact(&world, b"module").uses, module_uses * IMPACT_OF_USE);
    }
    world.must(&alice(), Operation::BuyUse(BuyUse { content: Hash::of(b"module"), max_price: Uftns(10) }));
    assert_eq!((record(&world, b"data").cited, impact(&world, b"data").citations), (3, IMPACT_OF_USE));
    // Repeat with tasks: Bob pays for two parts and Alice for one. Citations are counted when the royalties are
    // collected.
    let own = EscrowOpen {
        task: Hash::of(b"task"),
        module: Hash::of(b"module"),
        capability: Capabilities::COMPUTE,
        parts: 2,
        amount_per_part: Uftns(5_000),
        reserve_per_part: Uftns(5_000),
        release_deadline: world.now().plus_ms(600_000),
        mandate: None,
    };
    let (own, _) = world.must(&bob(), Operation::EscrowOpen(own));
    let others = open(&mut world, 1, 600_000);
    for (who, escrow, part) in [(bob(), own, 0), (bob(), own, 1), (alice(), others, 0)] {
        pay(&mut world, &who, escrow, part);
    }
    let module = record(&world, b"module");
    assert_eq!((module.earned_uses, module.earned_by_others), (3, 1));
    collect(&mut world, b"module");
    let (data, module) = (record(&world, b"data"), record(&world, b"module"));
    assert_eq!((data.cited, data.impact.citations), (6, 2 * IMPACT_OF_USE));
    assert_eq!((data.impact.uses, data.impact.downloads), (0, 0), "it was never used itself");
    // Three uses count: the purchases by key 3 and Alice, and Alice's part.
    assert_eq!((module.uses, module.impact.uses, module.earned_by_others), (6, 3 * IMPACT_OF_USE, 0));
}

#[test]
fn hardware_declaration_replaces_previous_one() {
    let mut world = World::new();
    let declare = |embodied_g| Operation::DeclareHardware(DeclareHardware { embodied_g, lifespan_h: 35_040, slots: 8 });
    world.must(&key(2), declare(1));
    world.must(&key(2), declare(1_200_000));
    let node = query::node_of_account(&world.state, &id_of(&key(2))).unwrap().unwrap();
    let found = query::hardware(&world.state, node).unwrap();
    assert_eq!(found, Some(HardwareRecord { embodied_g: 1_200_000, lifespan_h: 35_040, slots: 8 }));
    // 1.2 t over four years is 34.2 g per hour. The hardware can run 8 parts at once, so one part accounts for an
    // eighth of that.
    assert_eq!(found.unwrap().embodied_ug(3_600_000_000), 4_280_822);
    assert_eq!(query::hardware(&world.state, mesh30k_ledger::types::NodeId(1)).unwrap(), None);
}

proptest! {
    #[test]
    fn impact_decays_to_zero(scores: [u64; 3], period in 0..1_000_000_u64, ages in 0..3_000_u64, more in 0..3_000_u64) {
        let [uses, downloads, citations] = scores;
        let impact = Impact { uses, downloads, citations, period };
        let score = impact.score();
        let (young, old) = (impact.at(period + ages), impact.at(period + ages + more));
        prop_assert_eq!(young.at(period + ages + more), old, "in one go or in two");
        prop_assert!(old.score() <= young.score() && young.score() <= score);
        prop_assert_eq!(impact.at(period + 2_000).score(), 0);
        prop_assert_eq!(impact.at(period.saturating_sub(ages)).score(), score, "time does not run back");
        for (at, kind) in [ImpactKind::Use, ImpactKind::Download, ImpactKind::Citation].into_iter().enumerate() {
            let counted = impact.counted(kind, period, more);
            let mut expected = scores;
            expected[at] = expected[at].saturating_add(more * IMPACT_OF_USE);
            prop_assert_eq!([counted.uses, counted.downloads, counted.citations], expected, "a kind moves itself alone");
        }
    }

    #[test]
    fn bonus_grows_with_impact_below_maximum(score: u64, more: u64, highest in 1..=1_000_000_u64) {
        let of = |score| Impact { uses: score, ..Impact::default() }.share_of(highest);
        prop_assert!(of(score) < highest && of(score) <= of(score.saturating_add(more)));
        prop_assert_eq!((of(0), of(IMPACT_HALF)), (0, highest / 2));
    }

    #[test]
    fn quality_factor_is_bounded_and_monotonic(stars in proptest::collection::vec(1..=5_u64, 0..200)) {
        let (sum, ratings) = (stars.iter().sum::<u64>(), stars.len() as u64);
        let quality = quality_ppm(sum, ratings);
        prop_assert!((500_000..=1_500_000).contains(&quality));
        prop_assert!(quality_ppm(sum + 5, ratings + 1) >= quality && quality_ppm(sum + 1, ratings + 1) <= quality);
        prop_assert_eq!(quality_ppm(3 * ratings, ratings), 1_000_000);
    }

    #[test]
    fn embodied_carbon_grows_with_run_time(embodied_g in 1..=MAX_EMBODIED_G, lifespan_h in 1..=MAX_LIFESPAN_H, slots in 1..=MAX_SLOTS, wall_us: u64, more: u64) {
        let machine = HardwareRecord { embodied_g, lifespan_h, slots };
        prop_assert!(machine.embodied_ug(wall_us) <= machine.embodied_ug(wall_us.saturating_add(more)));
        prop_assert_eq!(machine.embodied_ug(0), 0);
        // Over the full lifespan, all slots add up to the total, plus less than 1 ug of rounding per slot.
        let life_us = u64::from(lifespan_h) * 3_600_000_000;
        let all = u128::from(machine.embodied_ug(life_us)) * u128::from(slots);
        let whole = u128::from(embodied_g) * 1_000_000;
        prop_assert!(all >= whole && all < whole + u128::from(slots));
    }
}
