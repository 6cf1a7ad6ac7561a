//! Awards: endorsement by a majority of the reviewers, the timelock, and the daily limit.

use crate::common::economy::*;
use crate::common::{World, alice, bob, id_of, key, operator};
use mesh30k_ledger::execute::{Urgency, urgency};
use mesh30k_ledger::features::awards::{AwardStatus, AwardTerms};
use mesh30k_ledger::features::governance::{ElectedRole, ProposalKind, RoleChange};
use mesh30k_ledger::operation::{CancelAward, EndorseAward, Operation};
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Contribution, PERIOD_MS, Uftns};

const TIMELOCK_MS: u64 = 2_000;

const fn endorse(terms: AwardTerms) -> Operation {
    Operation::EndorseAward(EndorseAward(terms))
}

fn status(world: &World, terms: AwardTerms) -> Option<AwardStatus> {
    query::award(&world.state, &terms.id())
        .unwrap()
        .map(|award| award.status)
}

#[test]
fn award_is_paid_once_from_its_fund_after_the_timelock() {
    let mut world = world();
    let data = award(&bob(), Uftns(7));
    for terms in [
        data,
        AwardTerms {
            kind: Contribution::Climate,
            amount: Uftns(9),
            ..data
        },
    ] {
        assert!(endorse_twice(&mut world, terms).is_executed());
        let paid = [TIMELOCK_MS - 1, 1]
            .map(|ms| gains(&mut world, [bob()], |world| _ = world.run(ms, vec![]))[0]);
        assert_eq!(
            (paid, status(&world, terms)),
            ([0, terms.amount.0 as i64], Some(AwardStatus::Paid))
        );
        assert_eq!(world.refusal(&key(4), endorse(terms)), "already_done");
        assert_eq!(
            world.refusal(
                &operator(),
                Operation::CancelAward(CancelAward { award: terms.id() })
            ),
            "already_done"
        );
    }
    assert_eq!(
        [totals(&world).treasury.0, totals(&world).carbon_pool.0],
        [FUND.0 - 7, FUND.0 - 9]
    );
}

#[test]
fn guardian_cancels_queued_award() {
    let mut world = world();
    let terms = award(&bob(), Uftns(7));
    let cancel = || Operation::CancelAward(CancelAward { award: terms.id() });
    endorse_twice(&mut world, terms);
    assert_eq!(
        (status(&world, terms), world.refusal(&key(4), cancel())),
        (Some(AwardStatus::Queued), "missing_role")
    );
    world.must(&operator(), cancel());
    assert_eq!(
        gains(&mut world, [bob()], |world| _ =
            world.run(TIMELOCK_MS, vec![])),
        [0]
    );
    assert_eq!(
        (
            totals(&world).treasury,
            world.refusal(&key(2), endorse(terms))
        ),
        (FUND, "already_done")
    );
}

/// Signals rank above freezes in the mempool, which does not limit them.
#[test]
fn guardian_cannot_flood_the_mempool_with_urgent_cancellations() {
    let mut world = world();
    let terms = award(&bob(), Uftns(7));
    endorse_twice(&mut world, terms);
    let class = |ahead: u64| {
        let mut tx = world.tx(
            &operator(),
            Operation::CancelAward(CancelAward { award: terms.id() }),
        );
        tx.nonce += ahead;
        urgency(&world.state, world.now(), &tx.sign(&[&operator()])).unwrap()
    };
    assert_eq!([0, 1].map(class), [Urgency::Signal, Urgency::Vote]);
}

#[test]
fn one_of_two_guardians_cannot_cancel_award() {
    let mut world = world();
    let guardian = RoleChange {
        role: ElectedRole::Guardian,
        account: id_of(&key(1)),
        appointed: true,
    };
    world.pass(ProposalKind::Role(guardian));
    let terms = award(&bob(), Uftns(7));
    let cancel = || Operation::CancelAward(CancelAward { award: terms.id() });
    endorse_twice(&mut world, terms);
    world.must(&operator(), cancel());
    assert_eq!(status(&world, terms), Some(AwardStatus::Queued));
    assert_eq!(world.refusal(&operator(), cancel()), "already_done");
    world.must(&key(1), cancel());
    assert_eq!(status(&world, terms), Some(AwardStatus::Canceled));
}

#[test]
fn award_without_majority_of_current_reviewers_is_forgotten() {
    let mut world = world();
    let terms = award(&bob(), Uftns(7));
    assert_eq!(world.refusal(&alice(), endorse(terms)), "missing_role");
    assert_eq!(
        world.refusal(&key(2), endorse(award(&key(2), Uftns(7)))),
        "self_reference"
    );
    world.must(&key(2), endorse(terms));
    assert_eq!(world.refusal(&key(2), endorse(terms)), "already_done");
    world.pass(ProposalKind::Role(RoleChange {
        role: ElectedRole::Reviewer,
        account: id_of(&key(2)),
        appointed: false,
    }));
    world.must(&key(3), endorse(terms));
    assert_eq!(status(&world, terms), Some(AwardStatus::Proposed));
    world.run(14 * PERIOD_MS, vec![]);
    assert_eq!(
        (status(&world, terms), totals(&world).treasury),
        (None, FUND)
    );
}

#[test]
fn award_is_bounded_by_daily_limit_and_by_its_fund() {
    let mut world = world_with(|genesis| genesis.pools.carbon_pool = Uftns::ZERO);
    let amounts =
        [0, u64::MAX].map(|amount| world.refusal(&key(2), endorse(award(&bob(), Uftns(amount)))));
    assert_eq!(amounts, ["zero_amount", "award_limit"]);
    let climate = AwardTerms {
        kind: Contribution::Climate,
        ..award(&bob(), Uftns::ftns(100))
    };
    let unfunded = Rejection::AwardUnfunded {
        needed: climate.amount,
        held: Uftns::ZERO,
    };
    assert_eq!(
        endorse_twice(&mut world, climate).rejection(),
        Some(&unfunded)
    );
    assert!(endorse_twice(&mut world, award(&bob(), Uftns::ftns(60))).is_executed());
    let second = award(&alice(), Uftns::ftns(41));
    let limit = Rejection::AwardLimit {
        needed: second.amount,
        left: Uftns::ftns(40),
        limit: Uftns::ftns(100),
    };
    assert_eq!(endorse_twice(&mut world, second).rejection(), Some(&limit));
    world.run(PERIOD_MS, vec![]);
    world.must(&key(3), endorse(second));
    assert_eq!(status(&world, second), Some(AwardStatus::Queued));
}
