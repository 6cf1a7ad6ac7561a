//! Properties of the task price formula, and prices at the limits of funds and amounts.

use crate::common::economy::{
    FUND, content, offer, one_part, publish, settle, task, totals, world,
};
use crate::common::tasks::{PART, report, sum_report};
use crate::common::{World, alice, bob, id_of, key};
use mesh30k_ledger::features::carbon::carbon_ug;
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::features::market::Item;
use mesh30k_ledger::features::pricing::{ChargeTerms, Price, PriceInput, price};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{EscrowOpen, Operation, RetireCredits};
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, NodeId, Uftns};
use proptest::prelude::*;

fn input() -> impl Strategy<Value = PriceInput> {
    let money = || prop_oneof![0..1_000_u64, 0..10_000_000_000_u64].prop_map(Uftns);
    (
        money(),
        money(),
        0..100_000_000_u64,
        any::<bool>(),
        0..=200_000_u32,
    )
        .prop_map(|(base, reserve, carbon_ug, access, royalty_ppm)| {
            let terms = ChargeTerms::now(&Parameters::default(), access, royalty_ppm);
            PriceInput {
                base,
                reserve,
                carbon_ug,
                terms,
            }
        })
}

proptest! {
    /// The oracle restates the default rates: a premium of 20 %, and 1 uFTNS per 10 ug.
    #[test]
    fn accepted_reserve_cuts_only_carbon(input in input(), spare in 0..10_000_u64) {
        let base = input.base.0;
        let access = input.terms.premium_ppm == 0;
        let paid = price(&PriceInput { reserve: Uftns(input.terms.reserve(input.base).total().0 + spare), ..input });
        let premium = if access { 0 } else { base.div_ceil(5) };
        prop_assert_eq!((paid.premium.0, paid.royalty.0), (premium, base * input.terms.royalty_ppm / 1_000_000));
        let carbon = input.carbon_ug.div_ceil(10);
        let covered = (base * 15).div_ceil(100).max(5) + spare;
        prop_assert_eq!((paid.carbon.0, paid.carbon.0 + paid.uncovered.0), (carbon.min(covered), carbon));
    }

    #[test]
    fn sums_balance_within_reserve(input in input()) {
        let price = price(&input);
        let charges = price.carbon.0 + price.premium.0 + price.royalty.0;
        prop_assert_eq!(price.base.0 + charges, price.total.0);
        prop_assert!(price.base == input.base && charges <= input.reserve.0);
    }

    #[test]
    fn royalty_and_premium_precede_carbon(input in input()) {
        let with = price(&input);
        let clean = price(&PriceInput { carbon_ug: 0, ..input });
        prop_assert_eq!((with.royalty, with.premium), (clean.royalty, clean.premium));
        prop_assert_eq!(with.total.0, clean.total.0 + with.carbon.0);
    }

    #[test]
    fn access_list_never_pays_more(input in input(), royalty_ppm in 0..=200_000_u32) {
        let terms = |access| ChargeTerms::now(&Parameters::default(), access, royalty_ppm);
        let [inside, outside] = [true, false].map(|access| price(&PriceInput { terms: terms(access), ..input }).total);
        prop_assert!(inside <= outside);
    }

    #[test]
    fn price_is_monotonic_in_renewables_and_carbon(
        input in input(), shares in [0..=1_000_000_u32, 0..=1_000_000], energy in 0..10_000_000_u64, more: u16,
    ) {
        let total = |carbon_ug| price(&PriceInput { carbon_ug, ..input }).total;
        let at = |renewable_ppm| total(carbon_ug(energy, 400_000, renewable_ppm));
        prop_assert!(at(shares[0].max(shares[1])) <= at(shares[0].min(shares[1])));
        prop_assert!(total(input.carbon_ug) <= total(input.carbon_ug + u64::from(more)));
    }

    #[test]
    fn extremes_do_not_overflow(base: u64, carbon_ug: u64, access: bool) {
        let highest = Parameter::ALL.iter().map(|parameter| (*parameter, parameter.bounds().1));
        let parameters = Parameters::defaults_with(highest);
        let base = Uftns(base);
        let max = Uftns(u64::MAX);
        let terms = ChargeTerms::now(&parameters, access, u32::MAX);
        let paid = price(&PriceInput { base, reserve: max, carbon_ug, terms });
        prop_assert!(paid.base == base && paid.total >= base);
    }
}

#[test]
fn access_list_saves_the_whole_premium_at_any_price() {
    let mut world = world();
    let base = Uftns::ftns(5);
    let [inside, outside] =
        [alice(), bob()].map(|who| task(&mut world, &who, base, report(0)).price.total);
    assert_eq!([inside, outside], [5_000_476, 6_000_476].map(Uftns));
    assert_eq!(
        [totals(&world).treasury.0, totals(&world).carbon_pool.0],
        [FUND.0 + 1_000_000, FUND.0 + 2 * 476]
    );
}

#[test]
fn escrow_takes_a_price_of_zero_and_rejects_the_maximum() {
    let mut world = world();
    let free = task(&mut world, &bob(), Uftns::ZERO, report(0)).price;
    assert_eq!([free.base, free.total], [Uftns::ZERO, free.carbon]);
    for (amount, reserve, code) in [
        (u64::MAX, 1, "amount_overflow"),
        (u64::MAX, 0, "reserve_short"),
        (0, u64::MAX, "overdrawn"),
    ] {
        let open = EscrowOpen {
            amount_per_part: Uftns(amount),
            reserve_per_part: Uftns(reserve),
            ..one_part(&world, PART)
        };
        assert_eq!(world.refusal(&bob(), Operation::EscrowOpen(open)), code);
    }
}

/// Pays a report from an escrow for exactly its price, and asserts that `expected_price` has
/// predicted the result.
fn pay_as_expected(
    world: &mut World,
    payer: &SecretKey,
    listing: Option<Hash>,
    report: TaskReport,
) -> Price {
    let account = id_of(payer);
    let expected = query::expected_price(&world.state, &account, listing, &report).unwrap();

    let reserve = query::needed_reserve(&world.state, &account, report.price, listing).unwrap();
    let open = EscrowOpen {
        reserve_per_part: reserve.total(),
        listing,
        ..one_part(world, report.price)
    };
    let paid = settle(world, payer, open, report).price;
    assert_eq!(expected, Some(paid), "{report:?}");
    paid
}

#[test]
fn expected_price_equals_the_price_of_the_release() {
    let mut world = world();
    let program = offer(Item::Program(content("module")), 0, 0, 100_000);
    let program = publish(&mut world, &key(4), program);
    let above_reserve = TaskReport {
        tokens: 1_000_000,
        ..report(0)
    };
    let free = TaskReport {
        price: Uftns::ZERO,
        ..report(0)
    };

    // Alice pays no premium, and node 1 pays itself.
    for payer in [alice(), bob(), key(1)] {
        for listing in [None, Some(program)] {
            for report in [report(0), sum_report(7), above_reserve, free] {
                pay_as_expected(&mut world, &payer, listing, report);
            }
        }
    }
}

#[test]
fn expected_price_includes_retired_credits() {
    let mut world = world();
    let full = pay_as_expected(&mut world, &bob(), None, report(0));
    world.must(
        &bob(),
        Operation::RetireCredits(RetireCredits { amount_ug: 1_000 }),
    );

    let offset = pay_as_expected(&mut world, &bob(), None, report(0));
    assert_eq!(offset.carbon.0, full.carbon.0 - 100);
    assert_eq!(pay_as_expected(&mut world, &bob(), None, report(0)), full);
}

#[test]
fn unknown_host_has_no_expected_price() {
    let report = TaskReport {
        host: NodeId(99),
        ..report(0)
    };
    let expected = query::expected_price(&world().state, &id_of(&bob()), None, &report);
    assert_eq!(expected.unwrap(), None);
}
