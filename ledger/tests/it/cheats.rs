//! Economic attacks that once succeeded, each replayed as closely as the operations allow. A test's
//! prefix is the finding's number in the review that reported it. Coalitions use node 1 as their
//! host.

use crate::common::economy::*;
use crate::common::tasks::{self, PART, false_receipt, receipt, report};
use crate::common::{World, agent_key, alice, bob, id_of, key, operator, region};
use crate::governance::examples::stream;
use crate::governance::{propose, set};
use mesh30k_ledger::features::awards::AwardTerms;
use mesh30k_ledger::features::escrow::{EscrowStatus, TaskReport};
use mesh30k_ledger::features::governance::{ElectedRole, ProposalStatus};
use mesh30k_ledger::features::market::{Content, Item};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::genesis::GenesisRole;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::outcome::DueEvent;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{
    Contribution, Declaration, Hash, PERIOD_MS, Purpose, Scope, Skill, TimeMs, Uftns,
};

#[test]
fn h1_paying_own_host_from_an_access_region_is_a_loss() {
    let mut world = world_with(|genesis| genesis.nodes[0].renewable_ppm = 0);
    for _day in 0..2 {
        let net = gains(&mut world, [alice(), key(1)], |world| {
            for _ in 0..3 {
                task(world, &alice(), Uftns::ftns(6_600), report(0));
            }
        });
        assert!(net[0] + net[1] < 0, "gained {} uFTNS", net[0] + net[1]);
        world.run(PERIOD_MS, vec![]);
    }
}

#[test]
fn h1_paying_own_solar_host_takes_nothing_from_carbon_pool() {
    let mut world = world_with(|genesis| genesis.nodes[0].renewable_ppm = 1_000_000);
    let net = gains(&mut world, [alice(), key(1)], |world| {
        _ = task(world, &alice(), Uftns::ftns(66_667), report(0))
    });
    let pool = totals(&world).carbon_pool;
    assert!(
        pool >= FUND && net[0] + net[1] <= 0,
        "gained {} uFTNS, and the pool holds {pool}",
        net[0] + net[1]
    );
}

#[test]
fn h1_paying_own_account_earns_nothing() {
    let mut world = world();
    attested(&mut world, &key(1), Declaration::Region(region("KE")));
    let [net] = gains(&mut world, [key(1)], |world| {
        _ = task(world, &key(1), Uftns::ftns(500), report(0))
    });
    assert!(net <= 0, "gained {net} uFTNS");
}

#[test]
fn validator_that_does_nothing_earns_nothing() {
    let mut world = World::new();
    let minted = totals(&world).minted;
    let net = gains(&mut world, [key(4)], |world| {
        for _ in 0..72 {
            world.run(HOUR_MS, vec![]);
        }
    });
    assert_eq!((net, totals(&world).minted), ([0], minted));
}

#[test]
fn h2_squatter_cannot_tax_attached_agents() {
    let mut world = world();
    for module in [Skill::Run, Skill::Infer, Skill::Review].map(Skill::module) {
        publish(
            &mut world,
            &bob(),
            offer(
                Item::Program(Content {
                    hash: module,
                    size: 1,
                }),
                0,
                0,
                200_000,
            ),
        );
        let open = EscrowOpen {
            module,
            ..one_part(&world, PART)
        };
        let price = settle(
            &mut world,
            &alice(),
            open,
            TaskReport {
                module,
                price: PART,
                ..report(0)
            },
        )
        .price;
        assert_eq!(
            price.royalty,
            Uftns::ZERO,
            "on a base price of {}",
            price.base
        );
    }
}

#[test]
fn h2_squatter_cannot_block_the_author() {
    let mut world = world();
    for who in [bob(), alice()] {
        publish(
            &mut world,
            &who,
            offer(Item::Data(content("paper")), 0, 0, 0),
        );
        assert!(endorse_twice(&mut world, award(&who, Uftns(1))).is_executed());
    }
}

/// Returns a ledger with four reviewers, as on a new network.
fn four_reviewers() -> World {
    world_with(|genesis| {
        genesis.roles.push(GenesisRole {
            role: ElectedRole::Reviewer,
            account: id_of(&key(1)),
        })
    })
}

/// Reviewers 2 and 3 award Bob as much as they can for made-up hashes. Returns his gain and the
/// amount minted.
fn award_a_friend(mut world: World) -> (i64, u64) {
    let minted = totals(&world).minted.0;
    let [net] = gains(&mut world, [bob()], |world| {
        for (n, &kind) in (0_u8..).zip(Contribution::ALL) {
            endorse_twice(
                world,
                AwardTerms {
                    kind,
                    evidence: Hash::of(&[n]),
                    ..award(&bob(), Uftns::ftns(100))
                },
            );
        }
        world.run(HOUR_MS, vec![]);
    });
    (net, totals(&world).minted.0 - minted)
}

#[test]
fn h4_two_reviewers_cannot_mint() {
    assert_eq!(award_a_friend(four_reviewers()), (0, 0));
    assert_eq!(
        award_a_friend(world()),
        (100_000_000, 0),
        "even a majority gets only the daily limit"
    );
}

#[test]
fn h4_two_reviewers_cannot_fine() {
    let mut world = world();
    let open = EscrowOpen {
        purpose: Purpose::ClimateAdaptation,
        ..one_part(&world, Uftns::ftns(1_000))
    };
    let escrow = settle(
        &mut world,
        &bob(),
        open,
        TaskReport {
            price: Uftns(1_000),
            ..report(0)
        },
    )
    .escrow;
    let net = gains(&mut world, [bob()], |world| {
        for reviewer in [key(2), key(3)] {
            world.one(
                &reviewer,
                attest(&bob(), Declaration::Purpose(Purpose::ProofOfWork)),
            );
            world.one(&reviewer, release(world, escrow, report(0)));
            world.one(
                &reviewer,
                Operation::ProveFalseReceipt(false_receipt(
                    world,
                    receipt(world, report(0)),
                    &[2, 3],
                )),
            );
        }
        world.run(HOUR_MS, vec![]);
    });
    assert_eq!(net, [0]);
}

#[test]
fn h4_two_of_four_reviewers_cannot_waive_the_premium() {
    let mut world = four_reviewers();
    attested(&mut world, &bob(), Declaration::Region(region("KE")));
    assert_eq!(
        task(&mut world, &bob(), PART, report(0)).price.premium,
        Uftns(PART.0 / 5)
    );
}

#[test]
fn m1_accounts_without_node_cannot_shut_out_a_cheap_host() {
    let mut world = world();
    let limit = Uftns::ftns(100);
    let sybils: Vec<_> = (1_000..1_064).map(agent_key).collect();
    let transfers = sybils
        .iter()
        .map(|sybil| TransferItem {
            to: id_of(sybil),
            amount: Uftns::ftns(2),
        })
        .collect();
    world.must(
        &bob(),
        Operation::BatchTransfer(BatchTransfer { transfers }),
    );
    let (escrow, _) = world.must(&alice(), Operation::EscrowOpen(one_part(&world, limit)));
    let bids = sybils.iter().map(|sybil| {
        world.signed(
            sybil,
            Operation::Publish(offer(Item::Agent("bid".into()), 0, 0, 0)),
        )
    });
    let outcomes = world.run(10, bids.collect()).1.outcomes;
    assert!(outcomes.iter().all(|outcome| {
        outcome
            .rejection()
            .is_some_and(|why| why.code() == "node_missing")
    }));
    let paid = pay(
        &mut world,
        &alice(),
        escrow,
        TaskReport {
            price: PART,
            ..report(0)
        },
    );
    assert_eq!(
        (paid.worker == id_of(&key(1)), paid.price.base),
        (true, PART)
    );
}

#[test]
fn m2_top_rating_cannot_be_bought_for_a_cent() {
    let mut world = world();
    let id = publish(
        &mut world,
        &key(1),
        offer(Item::Agent("junk".into()), 0, 0, 0),
    );
    let net = gains(&mut world, [bob(), key(1)], |world| {
        let open = EscrowOpen {
            parts: 250,
            listing: Some(id),
            ..one_part(world, Uftns(150))
        };
        let (escrow, _) = world.must(&bob(), Operation::EscrowOpen(open));
        let tiny = |part| {
            release(
                world,
                escrow,
                TaskReport {
                    price: Uftns(150),
                    tokens: 0,
                    ..report(part)
                },
            )
        };
        let parts = (0..250).map(tiny).collect();
        must_all(world, &bob(), parts);
        world.must(&bob(), rate(id, 5));
    });
    let neutral = 3_000;
    let score = listing(&world, id).rating.rank_milli();
    let top = 5_000;
    assert!(
        (score - neutral) * 100 <= top - neutral,
        "{score} of {top} for {} uFTNS",
        -net[0] - net[1]
    );
}

#[test]
fn forged_rating_costs_at_least_its_weight() {
    let mut world = world();
    let id = publish(
        &mut world,
        &key(1),
        offer(Item::Agent("junk".into()), 0, 0, 0),
    );
    let mut credits_ug = 0;
    let net = gains(&mut world, [bob(), key(1)], |world| {
        let open = EscrowOpen {
            listing: Some(id),
            ..one_part(world, PART)
        };
        credits_ug = settle(world, &bob(), open, report(0)).credits_ug;
        world.must(&bob(), rate(id, 5));
    });
    // At the default carbon price, 10 ug of credits are worth 1 uFTNS.
    let cost = (net[0] + net[1]).unsigned_abs() - credits_ug / 10;
    let weight = listing(&world, id).rating.weight.0;
    assert!(
        credits_ug > 0 && weight <= cost,
        "a weight of {weight} for {cost} uFTNS and {credits_ug} ug of credits"
    );
}

#[test]
fn m5_declaring_a_purpose_buys_no_priority() {
    let mut world = world();
    let default = priority(&world, &alice(), Purpose::GeneralResearch);
    for &purpose in Purpose::ALL {
        world.must(&alice(), declare(Declaration::Purpose(purpose)));
        let found = priority(&world, &alice(), purpose);
        assert!(
            found <= default,
            "{purpose} gives {found} instead of {default}"
        );
    }
}

#[test]
fn f9_asserted_fuel_and_prices_do_not_change_what_others_pay() {
    let mut world = world();
    let bill = |world: &mut World| {
        (
            query::parameters(&world.state).unwrap(),
            task(world, &bob(), PART, report(0)).price,
        )
    };
    let before = bill(&mut world);
    for (price, fuel) in [
        (Uftns(1), u64::MAX),
        (Uftns(1), u64::MAX),
        (Uftns::ftns(500), 1),
    ] {
        task(&mut world, &key(1), price, TaskReport { fuel, ..report(0) });
        world.run(HOUR_MS, vec![]);
    }
    assert_eq!(bill(&mut world), before);
}

#[test]
fn f9_asserted_energy_and_intensity_move_no_money() {
    let mut world = world();
    let bills =
        [(90_000, 380_000), (0, 95_000), (u64::MAX, 2_000_000)].map(|(energy_mj, mg_per_kwh)| {
            let report = TaskReport {
                energy_mj,
                intensity_mg_per_kwh: Some(mg_per_kwh),
                ..report(0)
            };
            let paid = task(&mut world, &bob(), PART, report);
            (paid.price.total, paid.credits_ug)
        });
    assert_eq!(bills, [bills[0]; 3]);
}

/// Freezes the ledger for two days, and asserts that a deadline at `planned` passes exactly that
/// much later.
fn assert_freeze_postpones(mut world: World, planned: TimeMs, is_pending: impl Fn(&World) -> bool) {
    let until = world.now().plus_ms(10 + 2 * PERIOD_MS);
    world.must(
        &operator(),
        Operation::Freeze(Freeze {
            scope: Scope::Global,
            reason: "drill".into(),
            until,
        }),
    );
    let frozen_at = world.now();
    let postponed = planned.plus_ms(2 * PERIOD_MS);
    for time in [
        frozen_at.plus_ms(PERIOD_MS),
        until,
        TimeMs(postponed.0 - 1),
        postponed,
    ] {
        world.run_at(time);
        assert_eq!(
            is_pending(&world),
            time < postponed,
            "{} ms before the deadline",
            postponed.since_ms(time)
        );
    }
}

#[test]
fn f17_freeze_postpones_escrow() {
    let mut world = world();
    let planned = world.now().plus_ms(HOUR_MS);
    let id = tasks::open(&mut world, 1, HOUR_MS);
    let is_open = |world: &World| {
        query::escrow(&world.state, &id).unwrap().unwrap().status == EscrowStatus::Open
    };
    assert_freeze_postpones(world, planned, is_open);
}

#[test]
fn f17_freeze_postpones_award() {
    let mut world = world();
    let before = world.balance(&id_of(&bob()));
    endorse_twice(&mut world, award(&bob(), Uftns(7)));
    let planned = world.now().plus_ms(Parameter::TimelockMs.default_value());
    assert_freeze_postpones(world, planned, |world| {
        world.balance(&id_of(&bob())) == before
    });
}

#[test]
fn f17_freeze_postpones_unbonding() {
    let mut world = world();
    let role = StakeRole::Host;
    let amount = Uftns(7);
    world.must(&key(1), Operation::Bond(Bond { role, amount }));
    world.must(&key(1), Operation::Unbond(Unbond { role, amount }));
    let planned = world.now().plus_ms(Parameter::UnbondingMs.default_value());
    let is_staked = |world: &World| {
        query::account(&world.state, &id_of(&key(1)))
            .unwrap()
            .unwrap()
            .stake
            == amount
    };
    assert_freeze_postpones(world, planned, is_staked);
}

#[test]
fn f17_freeze_keeps_retired_host_key_slashable() {
    let mut world = world();
    let signed = receipt(&world, report(0));
    world.must(
        &key(1),
        Operation::RotateKey(RotateKey::Host(key(150).public())),
    );
    let planned = world.now().plus_ms(Parameter::UnbondingMs.default_value());
    assert_freeze_postpones(world, planned, |world| {
        query::is_slashable_receipt(&world.state, &signed).unwrap()
    });
}

#[test]
fn f19_flood_of_refunds_delays_neither_governance_nor_instalments() {
    let mut world = world();
    world.pass(stream(6));
    world.run(56_000, vec![]);
    let open = tasks::escrow_terms(&world, 1, 1_000);
    must_all(&mut world, &bob(), vec![Operation::EscrowOpen(open); 600]);
    let proposal = world.approve(set(&[(Parameter::HoldMarginMs, 1)]));

    let due = world.run(5_000, vec![]).1.due;
    let refunds = due
        .iter()
        .filter(|event| matches!(event, DueEvent::EscrowRefunded { .. }))
        .count();
    assert_eq!(
        (refunds, world.status(proposal)),
        (256, ProposalStatus::Queued)
    );
    assert!(
        due.iter()
            .any(|event| matches!(event, DueEvent::InstalmentPaid { .. }))
    );
}

#[test]
fn f19_flood_of_refunds_does_not_delay_awards() {
    let mut world = world();
    let open = tasks::escrow_terms(&world, 1, 1_000);
    must_all(&mut world, &bob(), vec![Operation::EscrowOpen(open); 600]);
    endorse_twice(&mut world, award(&bob(), Uftns(7)));
    let due = world.run(5_000, vec![]).1.due;
    assert!(
        due.iter()
            .any(|event| matches!(event, DueEvent::AwardPaid { .. }))
    );
}

#[test]
fn f19_flood_of_proposals_does_not_extend_a_freeze() {
    let mut world = world();
    must_all(
        &mut world,
        &alice(),
        vec![propose(set(&[(Parameter::HoldMarginMs, 1)])); 600],
    );
    let until = world.now().plus_ms(HOUR_MS);
    world.must(
        &operator(),
        Operation::Freeze(Freeze {
            scope: Scope::Global,
            reason: "drill".into(),
            until,
        }),
    );
    world.run_at(until);
    assert_eq!(query::freezes(&world.state).unwrap(), []);
}
