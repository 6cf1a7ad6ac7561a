//! Carbon credits: how tasks earn them, and their transfer, sale, retirement and import.

use crate::common::economy::*;
use crate::common::tasks::{PART, mandate_terms, receipt, report};
use crate::common::{World, alice, bob, id_of, key, operator, region};
use crate::governance::propose;
use mesh30k_ledger::features::escrow::{MandateTerms, TaskReport};
use mesh30k_ledger::features::governance::{CreditImport, ProposalKind, ProposalStatus};
use mesh30k_ledger::features::market::Item;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    EscrowOpen, EscrowRelease, Operation, RetireCredits, TransferCredits,
};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Declaration, Uftns};
use proptest::prelude::*;

/// What one part saves for Bob: his baseline is 9,502 ug, and node 1 is 50 % renewable.
const SAVED_UG: u64 = 4_751;

fn earn(world: &mut World, requester: &SecretKey) -> u64 {
    task(world, requester, PART, report(0)).credits_ug
}

fn held(world: &World, who: &SecretKey) -> u64 {
    query::credits(&world.state, &id_of(who))
        .unwrap()
        .unwrap_or_default()
        .held_ug
}

const fn retire(amount_ug: u64) -> Operation {
    Operation::RetireCredits(RetireCredits { amount_ug })
}

#[test]
fn only_savings_on_another_attested_host_earn_credits() {
    let mut world = world();
    assert_eq!(
        (earn(&mut world, &bob()), held(&world, &bob())),
        (SAVED_UG, SAVED_UG)
    );
    assert_eq!(
        earn(&mut world, &alice()),
        0,
        "Kenya's grid is cleaner than the host"
    );
    assert_eq!(earn(&mut world, &key(1)), 0, "own node");
    world.must(&key(1), declare(Declaration::Region(region("FR"))));
    assert_eq!(
        earn(&mut world, &bob()),
        0,
        "the host's location is no longer attested"
    );
    let mut free = world_with(|genesis| genesis.parameters.set(Parameter::CarbonPrice, 0));
    assert_eq!(earn(&mut free, &bob()), 0, "no carbon price");
}

#[test]
fn credits_need_a_saving_beyond_the_deficit_of_the_task() {
    for (deficit_ug, credits_ug) in [(1_000, SAVED_UG - 1_000), (SAVED_UG, 0), (u64::MAX, 0)] {
        let mut world = world();
        let open = one_part(&world, PART);
        let (escrow, _) = world.must(&bob(), Operation::EscrowOpen(open));
        let receipt = receipt(&world, report(0));
        world.must(
            &bob(),
            Operation::EscrowRelease(EscrowRelease {
                escrow,
                receipt,
                deficit_ug,
                extra_ug: 0,
            }),
        );
        assert_eq!(held(&world, &bob()), credits_ug);
    }
}

#[test]
fn credits_are_transferred_sold_and_retired_once() {
    let mut world = world();
    earn(&mut world, &bob());
    let give = |to: &SecretKey, amount_ug| {
        Operation::TransferCredits(TransferCredits {
            to: id_of(to),
            amount_ug,
        })
    };
    assert_eq!(world.refusal(&bob(), give(&bob(), 1)), "self_reference");
    for (amount_ug, code) in [
        (0, "out_of_bounds"),
        (SAVED_UG + 1, "credits_short"),
        (u64::MAX, "credits_short"),
    ] {
        assert_eq!(
            [give(&alice(), amount_ug), retire(amount_ug)].map(|op| world.refusal(&bob(), op)),
            [code; 2]
        );
    }
    let sale = publish(&mut world, &bob(), offer(Item::Credits, 80_000, 4_000, 0));
    // 3,001 ug at 0.08 FTNS/g cost 240.08 uFTNS. The price and the fee round up.
    assert_eq!(
        gains(&mut world, [alice(), bob()], |world| _ =
            world.must(&alice(), buy(sale, 3_001))),
        [-244, 241]
    );
    world.must(&bob(), give(&alice(), 1_000));
    assert_eq!(
        world.refusal(&alice(), buy(sale, 999)),
        "credits_short",
        "the seller has given them away"
    );
    world.must(&alice(), retire(4_001));
    assert_eq!(world.refusal(&alice(), retire(1)), "credits_short");
    let totals = query::credit_totals(&world.state).unwrap();
    assert_eq!(
        (totals.issued_ug, totals.held_ug, totals.retired_ug),
        (SAVED_UG, 750, 4_001)
    );
    assert_eq!(query::credit_accounts(&world.state, 9).unwrap().len(), 2);
}

#[test]
fn imported_and_retired_credits_offset_charges_once() {
    let mut world = world();
    let import = |amount_ug, source: &str| {
        ProposalKind::CreditImport(CreditImport {
            to: id_of(&operator()),
            amount_ug,
            source: source.into(),
        })
    };
    for kind in [import(0, "x"), import(u64::MAX, "x"), import(1, "")] {
        assert_eq!(world.refusal(&alice(), propose(kind)), "out_of_bounds");
    }
    assert_eq!(
        world.pass(import(7_000, "registry X, 1 to 7")).status,
        ProposalStatus::Executed
    );
    assert_eq!(held(&world, &operator()), 7_000);
    world.must(&operator(), retire(6_000));
    let parts = [(); 3].map(|()| task(&mut world, &operator(), PART, report(0)));
    assert_eq!(
        parts.map(|part| (part.offset_ug, part.price.carbon.0)),
        [(4_751, 0), (1_249, 351), (0, 476)]
    );
    assert_eq!(
        parts.map(|part| part.footprint.carbon_ug),
        [4_751; 3],
        "an offset does not hide the emissions"
    );
}

#[test]
fn spender_cannot_use_more_retired_credits_than_its_mandate_is_worth() {
    let mut world = world();
    let import = CreditImport {
        to: id_of(&alice()),
        amount_ug: 1_000_000_000,
        source: "registry X".into(),
    };
    world.pass(ProposalKind::CreditImport(import));
    world.must(&alice(), retire(1_000_000_000));
    let terms = MandateTerms {
        limit: Uftns(1_000),
        ..mandate_terms(&world)
    };
    let mandate = Some(terms.sign(&world.context, &[&alice()]));
    let open = |world: &World| EscrowOpen {
        mandate: mandate.clone(),
        reserve_per_part: Uftns(500),
        ..one_part(world, Uftns(0))
    };
    let offsets = [300, u64::MAX].map(|tokens| {
        let open = open(&world);
        settle(
            &mut world,
            &key(2),
            open,
            TaskReport {
                price: Uftns(0),
                tokens,
                ..report(0)
            },
        )
        .offset_ug
    });
    assert_eq!(
        offsets,
        [4_751, 5_000],
        "at most what the reserve could pay"
    );
    let used = query::mandate(&world.state, &terms.id(&world.context))
        .unwrap()
        .unwrap()
        .used;
    assert_eq!(
        used,
        Uftns(476 + 500 + 500),
        "both offsets, and the second part's charge"
    );
    assert_eq!(
        world.refusal(&key(2), Operation::EscrowOpen(open(&world))),
        "mandate_exceeded"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    /// A requester and a host invent work together, and retire the credits to lower their next
    /// charges.
    #[test]
    fn invented_work_costs_twice_what_its_credits_are_worth(
        renewable_ppm in prop_oneof![0..1_000_000_u32, Just(1_000_000)],
        parts in proptest::collection::vec((0..10_000_000_u64, any::<u64>(), 0..64_u32, any::<bool>()), 1..6),
    ) {
        let mut world = world_with(|genesis| genesis.nodes[0].renewable_ppm = renewable_ppm);
        for (price, work, shift, retires) in parts {
            let mut credits_ug = 0;
            let net = gains(&mut world, [bob(), key(1)], |world| {
                let report = TaskReport { fuel: work >> shift, tokens: work >> shift, ..report(0) };
                credits_ug = task(world, &bob(), Uftns(price), report).credits_ug;
            });
            // A microgram is worth 0.1 uFTNS.
            prop_assert!(2 * credits_ug as i64 <= -10 * net.iter().sum::<i64>(), "{credits_ug} ug for {net:?}");
            if retires && credits_ug > 0 {
                world.must(&bob(), retire(credits_ug));
            }
        }
    }
}
