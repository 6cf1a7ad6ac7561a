//! The market: listings, purchases, royalties, ratings and impact.

use crate::common::economy::*;
use crate::common::tasks::{PART, report, sum_report};
use crate::common::{World, alice, bob, id_of, key, operator};
use mesh30k_ledger::features::escrow::{MAX_RECEIPT_RUNS, ModelCalls, TaskReport};
use mesh30k_ledger::features::governance::ProposalKind;
use mesh30k_ledger::features::market::{Impact, Item};
use mesh30k_ledger::features::policy::{PolicyChange, PolicyTarget};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, NodeId, Uftns};
use proptest::prelude::*;

fn data(name: &str) -> Publish {
    offer(Item::Data(content(name)), 0, 0, 0)
}

fn program(royalty_ppm: u32) -> Publish {
    offer(Item::Program(content("module")), 0, 0, royalty_ppm)
}

fn derived(offer: Publish, parents: &[(Hash, u32)]) -> Publish {
    Publish {
        parents: parents
            .iter()
            .map(|&(listing, ppm)| Parent { listing, ppm })
            .collect(),
        ..offer
    }
}

/// One gram of credits, in the unit of a purchase's quantity.
const GRAM: u64 = 1_000_000;

/// Bob earns credits, and offers two grams at this price per gram.
fn sell_credits(world: &mut World, price: u64) -> Hash {
    task(
        world,
        &bob(),
        Uftns::ftns(500),
        TaskReport {
            tokens: 1_000_000,
            ..report(0)
        },
    );
    publish(world, &bob(), offer(Item::Credits, price, 2 * GRAM, 0))
}

/// Pays node 1 a base price of 5,000 for a task that names the listing.
fn run(world: &mut World, from: &SecretKey, listing: Hash) -> PartReleased {
    settle(
        world,
        from,
        EscrowOpen {
            listing: Some(listing),
            ..one_part(world, PART)
        },
        report(0),
    )
}

/// A seller took the price of a blob and withheld it.
#[test]
fn blobs_cannot_be_sold() {
    let mut world = world();
    for item in [Item::Model, Item::Data, Item::Program] {
        assert_eq!(
            world.refusal(
                &bob(),
                Operation::Publish(offer(item(content("blob")), 1, 0, 0))
            ),
            "out_of_bounds"
        );
    }
}

#[test]
fn buyer_pays_the_seller_and_the_market_fee() {
    let mut world = world();
    let id = sell_credits(&mut world, 50_000);
    let limited = Operation::Buy(Buy {
        listing: id,
        quantity: GRAM,
        max_price: Uftns(49_999),
        deliver_to: None,
    });
    assert_eq!(world.refusal(&alice(), limited), "price_raised");
    let treasury = totals(&world).treasury;
    let paid = gains(&mut world, [alice(), bob()], |world| {
        _ = world.must(&alice(), buy(id, GRAM))
    });
    assert_eq!(
        (paid, totals(&world).treasury.0 - treasury.0),
        ([-50_500, 50_000], 500)
    );
}

#[test]
fn right_to_download_is_free_and_survives_unlisting() {
    let mut world = world();
    let id = publish(&mut world, &bob(), data("d"));
    let get = |deliver_to| {
        Operation::Buy(Buy {
            listing: id,
            quantity: 1,
            max_price: Uftns::ZERO,
            deliver_to,
        })
    };
    assert_eq!(world.refusal(&alice(), get(None)), "unknown");
    assert_eq!(world.refusal(&bob(), buy(id, 1)), "self_reference");
    let paid = gains(&mut world, [alice(), bob()], |world| {
        _ = world.must(&alice(), buy(id, 1))
    });
    assert_eq!(
        (paid, totals(&world).treasury.0 - FUND.0),
        ([0, 0], 1_000_000)
    );

    let unlist = || Operation::Unlist(Unlist { listing: id });
    assert_eq!(world.refusal(&alice(), unlist()), "not_owner");
    world.must(&bob(), unlist());
    assert_eq!(
        [
            world.refusal(&bob(), unlist()),
            world.refusal(&operator(), buy(id, 1))
        ],
        ["already_done"; 2]
    );
    // Buying again and reopening the listing are free.
    let again = gains(&mut world, [alice(), bob()], |world| {
        world.must(&alice(), get(Some(NodeId(3))));
        publish(world, &bob(), data("d"));
    });
    let purchase = query::purchase(&world.state, &id_of(&alice()), &id)
        .unwrap()
        .unwrap();
    assert_eq!((again, purchase.deliver_to), ([0, 0], Some(NodeId(3))));
    world.must(&operator(), buy(id, 1));
    assert_eq!(
        listing(&world, id).impact,
        Impact {
            buyers: 2,
            ..Impact::default()
        }
    );
}

#[test]
fn royalties_reach_ancestors_through_three_levels() {
    let mut world = world();
    let raw = publish(&mut world, &key(2), data("raw"));
    let clean = publish(
        &mut world,
        &key(3),
        derived(data("clean"), &[(raw, 500_000)]),
    );
    let model = publish(
        &mut world,
        &key(4),
        derived(data("model"), &[(clean, 400_000)]),
    );
    let tool = publish(
        &mut world,
        &bob(),
        derived(program(200_000), &[(model, 250_000)]),
    );
    let sellers = || [key(2), key(3), key(4), bob()];
    world.must(&alice(), buy(tool, 1));
    assert_eq!(
        query::bought_program(&world.state, &id_of(&alice()), &content("module").hash).unwrap(),
        Some(tool)
    );
    let royalty = gains(&mut world, sellers(), |world| {
        assert_eq!(run(world, &alice(), tool).price.royalty.0, 1_000)
    });
    assert_eq!(royalty, [50, 50, 150, 750]);
    // The seller's own run pays the ancestors, but is no evidence of use.
    run(&mut world, &bob(), tool);
    assert_eq!(
        listing(&world, tool).impact,
        Impact {
            buyers: 1,
            runs: 1,
            citations: 0,
            earned: Uftns(1_500)
        }
    );
    assert_eq!(
        listing(&world, raw).impact,
        Impact {
            buyers: 0,
            runs: 0,
            citations: 2,
            earned: Uftns(100)
        }
    );
    let other_module = EscrowOpen {
        listing: Some(tool),
        module: Hash::ZERO,
        ..one_part(&world, PART)
    };
    assert_eq!(
        world.refusal(&alice(), Operation::EscrowOpen(other_module)),
        "wrong_listing"
    );
}

#[test]
fn number_of_runs_changes_the_impact_but_no_payment_or_rating() {
    for runs in [1, MAX_RECEIPT_RUNS] {
        let mut world = world();
        let parent = publish(&mut world, &key(3), data("parent"));
        let offer = derived(program(100_000), &[(parent, 200_000)]);
        let tool = publish(&mut world, &key(4), offer);
        let open = EscrowOpen {
            listing: Some(tool),
            ..one_part(&world, PART)
        };

        // Bob pays a price of 5,000, a royalty of 500, a premium of 1,000 and 476 for carbon.
        let paid = gains(&mut world, [bob(), key(1), key(4), key(3)], |world| {
            settle(world, &bob(), open, sum_report(runs));
        });
        assert_eq!(paid, [-6_976, 5_000, 400, 100]);
        let credits = query::credits(&world.state, &id_of(&bob())).unwrap();
        assert_eq!(credits.unwrap().held_ug, 4_751);

        world.must(&bob(), rate(tool, 5));
        let listed = listing(&world, tool);
        assert_eq!(listed.rating.weight, Uftns((1_000 + 476) / 2));
        assert_eq!(listed.impact.runs, u64::from(runs));
        assert_eq!(listing(&world, parent).impact.citations, u64::from(runs));
    }
}

#[test]
fn host_pays_the_royalty_of_the_model_that_it_names() {
    let mut world = world();
    let model = |name, royalty_ppm| offer(Item::Model(content(name)), 0, 0, royalty_ppm);
    let base = publish(&mut world, &key(3), model("base", 0));
    let tuned = derived(model("tuned", 100_000), &[(base, 200_000)]);
    let tuned = publish(&mut world, &key(4), tuned);
    let tool = publish(&mut world, &key(4), program(100_000));

    // Bob pays a price of 5,000, a premium of 1,000 and 476 for carbon, whatever the host names.
    for (listing, expected) in [
        (tuned, [-6_476, 4_500, 400, 100]),
        (tool, [-6_476, 5_000, 0, 0]),
        (Hash::ZERO, [-6_476, 5_000, 0, 0]),
    ] {
        let open = one_part(&world, PART);
        let report = TaskReport {
            model: Some(ModelCalls { listing, calls: 20 }),
            ..report(0)
        };
        let paid = gains(&mut world, [bob(), key(1), key(4), key(3)], |world| {
            settle(world, &bob(), open, report);
        });
        assert_eq!(paid, expected);
    }
    assert_eq!(listing(&world, tuned).impact.runs, 20);
    assert_eq!(listing(&world, base).impact.citations, 20);
    assert_eq!(listing(&world, tool).impact, Impact::default());
}

#[test]
fn part_is_paid_although_its_listing_is_closed() {
    let mut world = world();
    let id = publish(&mut world, &key(4), program(100_000));
    let open = EscrowOpen {
        listing: Some(id),
        ..one_part(&world, PART)
    };
    let (escrow, _) = world.must(&bob(), Operation::EscrowOpen(open));
    world.must(&key(4), Operation::Unlist(Unlist { listing: id }));

    let paid = gains(&mut world, [key(1), key(4)], |world| {
        pay(world, &bob(), escrow, report(0));
    });
    assert_eq!(paid, [5_000, 500]);
}

#[test]
fn royalty_can_only_fall_and_the_reserve_covers_it() {
    let mut world = world();
    let id = publish(&mut world, &bob(), program(100_000));
    let needed = query::needed_reserve(&world.state, &id_of(&alice()), PART, Some(id))
        .unwrap()
        .total();
    let short = EscrowOpen {
        listing: Some(id),
        reserve_per_part: Uftns(needed.0 - 1),
        ..one_part(&world, PART)
    };
    assert_eq!(
        (
            needed.0,
            world.refusal(&alice(), Operation::EscrowOpen(short))
        ),
        (1_500 + 1_000, "reserve_short")
    );
    assert_eq!(
        world.refusal(&bob(), Operation::Publish(program(100_001))),
        "out_of_bounds"
    );
    publish(&mut world, &bob(), program(10_000));
    assert_eq!(run(&mut world, &alice(), id).price.royalty, Uftns(50));
}

#[test]
fn only_buyers_rate_and_their_fees_are_the_weight() {
    let mut world = world();
    let id = sell_credits(&mut world, 300_000);
    assert_eq!(
        [
            world.refusal(&alice(), rate(id, 5)),
            world.refusal(&bob(), rate(id, 5))
        ],
        ["unknown"; 2]
    );
    world.must(&alice(), buy(id, GRAM));
    assert_eq!(
        [0, 6].map(|stars| world.refusal(&alice(), rate(id, stars))),
        ["out_of_bounds"; 2]
    );
    publish(&mut world, &bob(), offer(Item::Credits, 100_000, GRAM, 0));
    world.must(&operator(), buy(id, GRAM));
    world.must(&operator(), rate(id, 5));
    for (stars, mean_milli) in [(1, 2_000), (3, 3_500)] {
        world.must(&alice(), rate(id, stars));
        let rating = listing(&world, id).rating;
        assert_eq!(
            (rating.count, rating.weight, rating.mean_milli()),
            (2, Uftns(4_000), Some(mean_milli))
        );
    }
}

#[test]
fn agent_is_rated_only_after_a_call_to_its_seller() {
    let mut world = world();
    let agent = || offer(Item::Agent("shout".into()), 0, 0, 0);
    let own = publish(&mut world, &key(1), agent());
    let namesake = publish(&mut world, &key(2), agent());
    assert_eq!(world.refusal(&bob(), buy(own, 1)), "agent_not_for_sale");
    run(&mut world, &bob(), namesake);
    assert_eq!(
        world.refusal(&bob(), rate(namesake, 1)),
        "unknown",
        "node 1 did the work"
    );
    run(&mut world, &bob(), own);
    world.must(&bob(), rate(own, 4));
    let found = listing(&world, own);
    assert_eq!(
        (found.impact.runs, found.impact.earned, found.rating.weight),
        (1, Uftns(5_000), Uftns(738))
    );
}

#[test]
fn denied_content_can_be_neither_listed_nor_bought() {
    let mut world = world();
    let id = publish(&mut world, &bob(), program(0));
    world.must(&alice(), buy(id, 1));
    let target = PolicyTarget::Module(content("module").hash);
    world.pass(ProposalKind::Policy(PolicyChange {
        target,
        denied: true,
    }));
    for (who, op) in [
        (operator(), buy(id, 1)),
        (alice(), buy(id, 1)),
        (key(2), Operation::Publish(data("module"))),
    ] {
        assert_eq!(world.refusal(&who, op), "denied");
    }
}

#[test]
fn invalid_listings_and_extreme_amounts_are_rejected() {
    let mut world = world();
    let parents: Vec<_> = (0..9)
        .map(|n| (publish(&mut world, &bob(), data(&n.to_string())), 1_000))
        .collect();
    let wide = publish(&mut world, &bob(), derived(data("wide"), &parents[..8]));
    for (offer, code) in [
        (derived(data("x"), &parents), "out_of_bounds"),
        (derived(data("x"), &[(wide, 500_000)]), "out_of_bounds"),
        (
            derived(
                data("x"),
                &[(parents[0].0, 300_000), (parents[1].0, 200_001)],
            ),
            "out_of_bounds",
        ),
        (derived(data("0"), &parents[1..2]), "out_of_bounds"),
        (derived(data("x"), &[(Hash::ZERO, 1)]), "unknown"),
        (program(200_001), "out_of_bounds"),
        (offer(Item::Credits, 0, 1, 0), "out_of_bounds"),
        (offer(Item::Credits, 1, 0, 0), "out_of_bounds"),
        (offer(Item::Credits, 1, u64::MAX, 0), "credits_short"),
    ] {
        assert_eq!(
            world.refusal(&bob(), Operation::Publish(offer.clone())),
            code,
            "{offer:?}"
        );
    }
    let dear = sell_credits(&mut world, u64::MAX);
    let purchases = [(dear, GRAM), (dear, 1), (dear, 0), (wide, u64::MAX)];
    let codes = purchases.map(|(id, quantity)| world.refusal(&alice(), buy(id, quantity)));
    assert_eq!(
        codes,
        [
            "amount_overflow",
            "overdrawn",
            "out_of_bounds",
            "out_of_bounds"
        ]
    );
    let all = query::listings(&world.state, &Hash::ZERO, 99).unwrap();
    assert!(all.len() == 11 && all.is_sorted_by_key(|(id, _)| *id));
    assert_eq!(
        query::listings(&world.state, &all[3].0, 2).unwrap(),
        all[3..5]
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    /// The ledger flattens the graph of parents. The oracle instead passes exact shares from each
    /// child to its parents.
    #[test]
    fn royalty_follows_graph_of_parents(price in 0..1_000_000_000_u64, shares: [[u16; 4]; 5]) {
        let mut world = world();
        let sellers = [operator(), key(2), key(3), key(4), bob()];
        let ppm = |child: usize, parent: usize| u32::from(shares[child][parent]) + 1;
        let mut ids = Vec::new();
        for (child, seller) in sellers.iter().enumerate() {
            let parents: Vec<_> = (0..child).map(|parent| (ids[parent], ppm(child, parent))).collect();
            ids.push(publish(&mut world, seller, derived(program(200_000), &parents)));
        }
        let mut exact = [0.0, 0.0, 0.0, 0.0, price as f64];
        for child in (1..5).rev() {
            let revenue = exact[child];
            for parent in 0..child {
                let share = revenue * f64::from(ppm(child, parent)) / 1e6;
                exact[parent] += share;
                exact[child] -= share;
            }
        }
        let base = Uftns(5 * price);
        let open = EscrowOpen { listing: Some(ids[4]), ..one_part(&world, base) };
        let run = TaskReport { price: base, ..report(0) };
        let paid = gains(&mut world, sellers, |world| _ = settle(world, &alice(), open, run));
        prop_assert_eq!(paid.iter().sum::<i64>(), price as i64);
        // Each edge rounds to a ppm, and each payment to a uFTNS.
        let tolerance = price as f64 * 1e-5 + 4.0;
        prop_assert!((0..5).all(|at| (paid[at] as f64 - exact[at]).abs() <= tolerance), "{paid:?} {exact:?}");
    }
}
