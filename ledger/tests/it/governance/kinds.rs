//! What proposals do: treasury payments, carbon tables, validator seats, and the undoing of each.

use super::{propose, set};
use crate::common::{World, alice, bob, genesis, id_of, key, operator, region};
use crate::seats::seat;
use mesh30k_ledger::features::governance::{
    CarbonTableChange, Choice, ElectedRole, ProposalKind, ProposalStatus, RoleChange, Stream,
    Track, TreasuryPayment,
};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::operation::{Bond, Freeze, Operation, Thaw, Unbond};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{PERIOD_MS, Scope, Uftns};
use proptest::prelude::*;

/// Returns a ledger with 1,000 FTNS in the treasury, a quarterly limit of 100 FTNS, and no
/// dividends.
fn funded() -> World {
    let mut genesis = genesis();
    genesis.pools.treasury = Uftns::ftns(1_000);
    genesis.constitution.treasury_limit = Uftns::ftns(100);
    genesis.parameters.set(Parameter::DividendTreasuryPpm, 0);
    World::of(genesis)
}

fn payment(amount: Uftns, stream: Option<Stream>) -> ProposalKind {
    ProposalKind::Treasury(TreasuryPayment {
        to: id_of(&key(200)),
        amount,
        stream,
    })
}

fn pay(ftns: u64) -> ProposalKind {
    payment(Uftns::ftns(ftns), None)
}

fn received(world: &World) -> Uftns {
    Uftns(world.balance(&id_of(&key(200))))
}

fn treasury(world: &World) -> Uftns {
    query::totals(&world.state).unwrap().treasury
}

#[test]
fn payments_above_quarterly_limit_are_constitutional() {
    let mut world = funded();
    assert_eq!(world.pass(pay(101)).track, Track::Constitutional);
    assert_eq!(
        [60, 41, 40, 1].map(|ftns| world.pass(pay(ftns)).track == Track::Ordinary),
        [true, false, true, false]
    );
    assert_eq!(
        (
            received(&world),
            query::treasury_allowance(&world.state).unwrap()
        ),
        (Uftns::ftns(243), Uftns::ZERO)
    );
    world.run(90 * PERIOD_MS, vec![]);
    assert_eq!(
        query::treasury_allowance(&world.state).unwrap(),
        Uftns::ftns(100)
    );
}

/// Alice has a majority, but not two thirds.
#[test]
fn many_small_payments_cannot_exceed_quarterly_limit() {
    let mut world = funded();
    let ids = [30; 10].map(|ftns| world.open(&alice(), pay(ftns)));
    for id in ids {
        for (voter, choice) in [
            (alice(), Choice::Yes),
            (bob(), Choice::No),
            (key(1), Choice::No),
        ] {
            world.cast(&voter, id, choice);
        }
    }
    let executed = ids
        .iter()
        .filter(|id| world.execute(**id) == ProposalStatus::Executed)
        .count();
    assert_eq!((executed, received(&world)), (3, Uftns::ftns(90)));
}

#[test]
fn emptying_treasury_needs_two_thirds_and_cannot_overdraw_it() {
    let mut world = funded();
    assert_eq!(
        world.refusal(&alice(), propose(pay(1_001))),
        "treasury_short"
    );
    let ids = [pay(1_000), pay(1_000)].map(|kind| world.approve(kind));
    assert_eq!(world.proposal(ids[0]).track, Track::Constitutional);
    assert_eq!(
        ids.map(|id| world.execute(id)),
        [ProposalStatus::Executed, ProposalStatus::Failed]
    );
    assert_eq!(
        (received(&world), treasury(&world)),
        (Uftns::ftns(1_000), Uftns::ZERO)
    );
    assert_eq!(
        world.pass(ProposalKind::Text).status,
        ProposalStatus::Executed
    );
}

#[test]
fn stream_pays_its_total_in_instalments() {
    let mut world = funded();
    let stream = Some(Stream {
        payments: 4,
        every_ms: PERIOD_MS,
    });
    let whole = world.open(&alice(), payment(Uftns::ftns(104), stream));
    assert_eq!(
        world.proposal(whole).track,
        Track::Constitutional,
        "the limit applies to the total"
    );
    world.pass(payment(Uftns::ftns(40), stream));
    for paid in [10, 20, 30, 40, 40] {
        world.run(1, vec![]);
        assert_eq!(received(&world), Uftns::ftns(paid));
        world.run(PERIOD_MS, vec![]);
    }
}

#[test]
fn stopped_stream_returns_rest_to_treasury() {
    let mut world = funded();
    let stream = world.pass(payment(
        Uftns::ftns(40),
        Some(Stream {
            payments: 4,
            every_ms: PERIOD_MS,
        }),
    ));
    assert_eq!(stream.undo, Some(ProposalKind::StopStream(stream.id)));
    assert_eq!(
        world.pass(ProposalKind::StopStream(stream.id)).status,
        ProposalStatus::Executed
    );
    assert_eq!(world.run(PERIOD_MS, vec![]).1.due, []);
    assert_eq!(
        (received(&world), treasury(&world)),
        (Uftns::ftns(10), Uftns::ftns(990))
    );
    assert_eq!(
        world.refusal(&alice(), propose(ProposalKind::StopStream(stream.id))),
        "unknown"
    );
}

/// Returns a ledger whose last block has paid the first instalment of a stream. Each instalment is
/// 1 FTNS.
fn streaming(payments: u32, every_ms: u64) -> World {
    let mut world = funded();
    world.pass(payment(
        Uftns::ftns(payments.into()),
        Some(Stream { payments, every_ms }),
    ));
    world
}

#[test]
fn freeze_delays_instalments_without_losing_any() {
    let mut world = streaming(3, 60_000);
    let until = world.now().plus_ms(160_000);
    world.must(
        &operator(),
        Operation::Freeze(Freeze {
            scope: Scope::Global,
            reason: "drill".into(),
            until,
        }),
    );
    world.run(130_000, vec![]);
    assert_eq!(received(&world), Uftns::ftns(1));

    // The freeze ends. Both instalments are overdue and are paid one after the other.
    for _ in 0..4 {
        world.run(40_000, vec![]);
    }
    assert_eq!(received(&world), Uftns::ftns(3));
}

#[test]
fn stream_keeps_its_remaining_time_across_leaps() {
    for is_corrected in [false, true] {
        let mut world = streaming(3, PERIOD_MS);
        let today = world.now();
        world.jump(365 * PERIOD_MS, vec![]);
        if is_corrected {
            world.rewind(today);
        }

        for paid in [1, 2] {
            world.run(PERIOD_MS - 1, vec![]);
            assert_eq!(received(&world), Uftns::ftns(paid));
            world.run(1, vec![]);
            assert_eq!(received(&world), Uftns::ftns(paid + 1));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn instalments_are_paid_once_at_any_block_rate(
        payments in 2..7_u32, every_ms in 60_000..90_000_u64, steps in proptest::collection::vec(1..200_000_u64, 1..40)
    ) {
        let mut world = streaming(payments, every_ms);
        let start = world.now();
        for step in steps {
            world.run(step, vec![]);
            let due = world.now().since_ms(start) / every_ms + 1;
            prop_assert!(received(&world) <= Uftns::ftns(due));
        }

        for _ in 0..payments {
            world.run(90_000, vec![]);
        }
        prop_assert_eq!(received(&world), Uftns::ftns(payments.into()));
    }
}

#[test]
fn vote_ends_during_freeze_and_only_payment_waits_for_thaw() {
    let mut world = funded();
    let freeze = Freeze {
        scope: Scope::Global,
        reason: "drill".into(),
        until: world.now().plus_ms(PERIOD_MS),
    };
    world.must(&operator(), Operation::Freeze(freeze));
    let ids = [pay(5), set(&[(Parameter::HoldMarginMs, 40)])].map(|kind| world.approve(kind));
    assert_eq!(world.execute(ids[1]), ProposalStatus::Executed);
    world.run(60_000, vec![]);
    assert_eq!(
        (world.status(ids[0]), received(&world)),
        (ProposalStatus::Queued, Uftns::ZERO)
    );
    world.must(
        &operator(),
        Operation::Thaw(Thaw {
            scope: Scope::Global,
            reason: "over".into(),
        }),
    );
    world.run(60_000, vec![]);
    assert_eq!(
        (world.status(ids[0]), received(&world)),
        (ProposalStatus::Executed, Uftns::ftns(5))
    );
}

#[test]
fn carbon_tables_change_and_revert() {
    let mut world = World::new();
    let tables = |world: &World| {
        let regions = query::regions(&world.state).unwrap();
        (
            regions.intensities_mg_per_kwh,
            regions.access_list,
            regions.vulnerable_list,
        )
    };
    let before = tables(&world);
    let [de, ke, bd] = ["DE", "KE", "BD"].map(region);
    let change = CarbonTableChange {
        source: "Ember 2026".into(),
        intensities: [(de, Some(300_000)), (ke, None), (bd, Some(600_000))].into(),
        access: [(ke, false), (bd, true)].into(),
        vulnerable: [(bd, true)].into(),
    };
    let undo = world.pass(ProposalKind::CarbonTables(change)).undo.unwrap();
    assert_eq!(
        tables(&world),
        (
            [(de, 300_000), (bd, 600_000)].into(),
            [bd].into(),
            [bd].into()
        )
    );
    world.pass(undo);
    assert_eq!(tables(&world), before);
}

#[test]
fn undo_holds_values_from_just_before_execution() {
    let mut world = World::new();
    let ids = [40, 50].map(|ms| world.approve(set(&[(Parameter::HoldMarginMs, ms)])));
    world.execute(ids[1]);
    assert_eq!(
        ids.map(|id| world.proposal(id).undo),
        [0, 40].map(|ms| Some(set(&[(Parameter::HoldMarginMs, ms)])))
    );
    let role = |appointed| {
        ProposalKind::Role(RoleChange {
            role: ElectedRole::Oracle,
            account: id_of(&bob()),
            appointed,
        })
    };
    assert_eq!(world.pass(role(true)).undo, Some(role(false)));
    assert_eq!(world.pass(ProposalKind::Text).undo, None);
}

#[test]
fn proposals_cannot_empty_validator_set() {
    let mut world = World::new();
    let ids = [4, 3, 2, 1].map(|node| world.approve(seat(node, None)));
    let executed = ProposalStatus::Executed;
    assert_eq!(
        ids.map(|id| world.execute(id)),
        [executed, executed, executed, ProposalStatus::Failed]
    );
    world.answer_all();
    assert_eq!(
        world.refusal(&alice(), propose(seat(1, None))),
        "last_validator"
    );
    assert_eq!(query::validator_set(&world.state).unwrap().len(), 1);
}

#[test]
fn seated_validator_cannot_unbond() {
    let mut world = World::new();
    let role = StakeRole::Validator;
    let amount = Uftns::ftns(100);
    for role in [role, StakeRole::Host] {
        world.must(&key(4), Operation::Bond(Bond { role, amount }));
    }
    let unbond = |role| Operation::Unbond(Unbond { role, amount });
    assert_eq!(world.refusal(&key(4), unbond(role)), "still_seated");
    world.must(&key(4), unbond(StakeRole::Host));
    world.pass(seat(4, None));
    world.answer_all();
    // The next block is the last one that node 4 signs.
    assert_eq!(world.refusal(&key(4), unbond(role)), "still_seated");
    world.must(&key(4), unbond(role));

    // A candidate cannot unbond either.
    world.must(&key(4), Operation::Bond(Bond { role, amount }));
    world.pass(seat(4, Some(&key(54))));
    assert_eq!(world.refusal(&key(4), unbond(role)), "still_seated");
}
