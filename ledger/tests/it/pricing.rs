//! Property tests for the task price formula.

use mesh30k_ledger::features::content::{max_royalty_ppm, quality_ppm};
use mesh30k_ledger::features::escrow::carbon_ug;
use mesh30k_ledger::features::pricing::{ChargeTerms, Price, PriceInput, price, quota_capped};
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::types::Uftns;
use proptest::prelude::*;

fn input() -> impl Strategy<Value = PriceInput> {
    let money = || prop_oneof![0..1_000_u64, 0..10_000_000_000_u64];
    (money(), money(), 0..100_000_000_u64, 0..=1_000_000_u32, any::<bool>(), (money(), money()), 0..=300_000_u64)
        .prop_map(|(base, reserve, carbon_ug, renewable_ppm, access, (access_fund, carbon_pool), royalty_ppm)| {
            PriceInput {
                base: Uftns(base),
                reserve: Uftns(reserve),
                carbon_ug,
                renewable_ppm,
                royalty_ppm,
                terms: terms(access),
                access,
                access_fund: Uftns(access_fund),
                carbon_pool: Uftns(carbon_pool),
            }
        })
}

fn terms(access: bool) -> ChargeTerms {
    ChargeTerms::now(&Parameters::default(), access, None)
}

fn of(input: &PriceInput) -> Price {
    price(input, &Parameters::default())
}

proptest! {
    /// Quota never cuts a host below the reference price, and fully covered work never costs more than that.
    #[test]
    fn quota_caps_price_at_reference_price(
        asked in 0..10_000_000_u64, units in 1..10_000_u64, covered in 0..10_000_u64, reference in 0..2_000_u64,
    ) {
        let base = |covered| quota_capped(Uftns(asked), units, covered, Uftns(reference)).0;
        let least = asked.min((units + 100) * reference);
        prop_assert_eq!((base(0), base(units)), (asked, least));
        prop_assert!((least..=asked).contains(&base(covered.min(units))));
    }

    #[test]
    fn sums_balance_and_no_fund_goes_below_zero(input in input()) {
        let price = of(&input);
        prop_assert_eq!(
            [price.base, price.carbon, price.premium, price.royalty].iter().map(|sum| u128::from(sum.0)).sum::<u128>(),
            u128::from(price.total.0) + u128::from(price.discount.0) + u128::from(price.green.0)
        );
        prop_assert!(price.carbon.0 + price.premium.0 + price.royalty.0 <= input.reserve.0);
        prop_assert!(price.discount <= input.access_fund && price.green <= input.carbon_pool);
        // The worker always receives the full base price.
        prop_assert_eq!(price.base, input.base);
    }

    /// The royalty never exceeds its rate, and no footprint displaces it or the premium.
    #[test]
    fn royalty_and_premium_precede_carbon(input in input()) {
        let (with, clean) = (of(&input), of(&PriceInput { carbon_ug: 0, ..input }));
        prop_assert!(u128::from(with.royalty.0) <= u128::from(with.base.0) * u128::from(input.royalty_ppm) / 1_000_000);
        prop_assert_eq!((with.royalty, with.premium), (clean.royalty, clean.premium));
        prop_assert_eq!(with.total.0, clean.total.0 + with.carbon.0);
    }

    #[test]
    fn access_list_never_pays_more(input in input()) {
        let inside = of(&PriceInput { access: true, terms: terms(true), ..input });
        let outside = of(&PriceInput { access: false, terms: terms(false), ..input });
        prop_assert!(inside.total <= outside.total);
    }

    #[test]
    fn price_is_monotonic_in_renewables_and_carbon(
        input in input(), other in 0..=1_000_000_u32, energy in 0..10_000_000_u64, more in 0..1_000_000_u64,
    ) {
        let (low, high) = (input.renewable_ppm.min(other), input.renewable_ppm.max(other));
        let at = |renewable_ppm| {
            let carbon_ug = carbon_ug(energy, 400_000, renewable_ppm).unwrap();
            of(&PriceInput { renewable_ppm, carbon_ug, ..input }).total
        };
        prop_assert!(at(high) <= at(low));
        let dirtier = PriceInput { carbon_ug: input.carbon_ug + more, ..input };
        prop_assert!(of(&input).total <= of(&dirtier).total);
    }

    #[test]
    fn extremes_do_not_overflow(base: u64, carbon_ug: u64, fund: u64) {
        let mut parameters = Parameters::default();
        for parameter in Parameter::ALL {
            parameters.0.insert(*parameter, parameter.bounds().1);
        }
        let (base, fund) = (Uftns(base), Uftns(fund));
        let input = PriceInput {
            base, reserve: Uftns(u64::MAX), carbon_ug, renewable_ppm: 1_000_000,
            royalty_ppm: u64::MAX,
            terms: ChargeTerms::now(&parameters, false, None),
            access: true, access_fund: fund, carbon_pool: fund,
        };
        prop_assert!(price(&input, &parameters).base <= base);
    }
}

proptest! {
    /// An accepted reserve pays the premium and the royalty in full, and at least its carbon share of the footprint.
    #[test]
    fn accepted_reserve_cuts_only_carbon(
        input in input(), spare in 0..10_000_u64, royalty_ppm in 0..=200_000_u32, stars in 1..=5_u64, ratings in 0..1_000_u64,
    ) {
        let parameters = Parameters::default();
        let terms = ChargeTerms { royalty_ppm: max_royalty_ppm(royalty_ppm), ..input.terms };
        let needed = terms.reserve(input.base, &parameters);
        let reserved = Uftns(needed.total().0 + spare);
        let asked = u64::from(royalty_ppm) * quality_ppm(stars * ratings, ratings) / 1_000_000;
        let paid = of(&PriceInput { royalty_ppm: asked, reserve: reserved, terms, ..input });
        let carbon = terms.carbon(input.carbon_ug);
        prop_assert_eq!(paid.carbon.0 + paid.uncovered.0, carbon.0);
        prop_assert!(paid.carbon >= carbon.min(needed.carbon));
        prop_assert_eq!(paid.premium, terms.premium(paid.base));
    }
}

#[test]
fn footprint_follows_formula_and_rounds_up() {
    // 1 kWh at 400 g/kWh is 400 g. With 50 % contracted renewable energy it is 200 g.
    assert_eq!(carbon_ug(3_600_000_000, 400_000, 0), Some(400_000_000));
    assert_eq!(carbon_ug(3_600_000_000, 400_000, 500_000), Some(200_000_000));
    assert_eq!(carbon_ug(1, 1, 0), Some(1));
    assert_eq!(carbon_ug(0, 400_000, 0), Some(0));
    assert_eq!(carbon_ug(1, 1, 1_000_001), None);
    assert_eq!(carbon_ug(u64::MAX, u64::MAX, 0), None);
}
