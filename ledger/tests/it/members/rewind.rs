//! Block time goes back after a wrong clock was corrected.

use super::{freeze, rejection};
use crate::common::mesh::{admit, claim, invite, mesh};
use crate::common::tasks::{escrow_terms, mandate_terms, open_with};
use crate::common::{World, id_of, key};
use crate::governance::set;
use mesh30k_ledger::features::escrow::{
    CLOSED_ESCROW_MS, MAX_ESCROW_MS, MAX_MANDATE_MS, Mandate, MandateTerms,
};
use mesh30k_ledger::features::governance::Choice;
use mesh30k_ledger::operation::{EscrowCancel, EscrowOpen, Operation, Propose, Vote};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{PERIOD_MS, ProposalId};

const YEAR_MS: u64 = 365 * PERIOD_MS;

fn join(world: &mut World, member: u8) {
    world.must(&key(1), invite(world, member.into(), 1, false));
    world.must(&key(1), admit(world, member, member.into()));
}

#[test]
fn rewind_keeps_each_electorate() {
    let fees = || set(&[(Parameter::BaseFee, 1), (Parameter::BaseFeeMax, 100)]);
    let yes = |id| Operation::Vote(Vote::new(ProposalId(id), Choice::Yes));
    let mut world = mesh(2);
    let today = world.now();
    world.jump(YEAR_MS, vec![]);
    join(&mut world, 3);
    world.must(&key(1), Operation::Propose(Propose::new("before", fees())));
    join(&mut world, 4);
    world.rewind(today);
    join(&mut world, 5);

    world.must(&key(3), yes(1));
    for later in [4, 5] {
        assert_eq!(
            rejection(&mut world, &key(later), yes(1)).code(),
            "no_voting_power"
        );
    }
    world.must(&key(1), Operation::Propose(Propose::new("after", fees())));
    world.must(&key(4), yes(2));
}

#[test]
fn rewind_admits_no_expired_or_postdated_invitation() {
    let mut world = mesh(1);
    world.must(&key(1), invite(&world, 2, 1, false));
    let today = world.now();
    world.jump(YEAR_MS, vec![]);
    world.must(&key(1), invite(&world, 3, 1, false));
    world.rewind(today);

    let expired = admit(&world, 2, 2);
    assert_eq!(
        rejection(&mut world, &key(1), expired).code(),
        "unknown_invitation"
    );
    let postdated = admit(&world, 3, 3);
    assert_eq!(
        rejection(&mut world, &key(1), postdated.clone()).code(),
        "deadline_too_far"
    );
    world.must(&key(1), invite(&world, 4, 1, false));
    assert_eq!(
        rejection(&mut world, &key(1), postdated).code(),
        "unknown_invitation"
    );
}

/// Signs a mandate of member 1, and lets member 2 lock its whole limit for as long as possible.
fn exhausted_mandate(world: &mut World) -> Mandate {
    let terms = MandateTerms {
        payer: id_of(&key(1)),
        ..mandate_terms(world)
    };
    let mandate = terms.sign(&world.context, &[&key(1)]);
    let open = EscrowOpen {
        mandate: Some(mandate.clone()),
        ..escrow_terms(world, 3, MAX_ESCROW_MS)
    };
    world.must(&key(2), Operation::EscrowOpen(open));
    mandate
}

fn has_record(world: &World, mandate: &Mandate) -> bool {
    query::mandate(&world.state, &mandate.terms.id(&world.context))
        .unwrap()
        .is_some()
}

#[test]
fn no_error_of_the_clock_renews_the_limit_of_a_mandate() {
    for days in [1, 29, 31, 32, 45] {
        let mut world = mesh(2);
        world.must(&key(1), claim());
        let mandate = exhausted_mandate(&mut world);
        let today = world.now();
        for _ in 0..days {
            world.run(PERIOD_MS, vec![]);
        }
        world.rewind(today);

        let again = open_with(&world, &mandate, 1);
        let expected = if has_record(&world, &mandate) {
            "mandate_exceeded"
        } else {
            "bad_mandate"
        };
        assert_eq!(
            rejection(&mut world, &key(2), again).code(),
            expected,
            "after {days} days"
        );
    }
}

#[test]
fn mandate_signed_under_a_wrong_clock_keeps_its_record_until_it_expires() {
    let mut world = mesh(2);
    world.must(&key(1), claim());
    let today = world.now();
    world.jump(60 * PERIOD_MS, vec![]);
    let mandate = exhausted_mandate(&mut world);
    world.run(mandate.terms.expires.since_ms(world.now()), vec![]);
    world.rewind(today);

    while world.now() < mandate.terms.expires {
        assert!(has_record(&world, &mandate));
        world.run(PERIOD_MS, vec![]);
    }
    world.run(MAX_MANDATE_MS, vec![]);
    assert!(!has_record(&world, &mandate));
    exhausted_mandate(&mut world);
}

#[test]
fn expired_mandate_is_deleted_after_the_longest_lifetime() {
    let mut world = mesh(2);
    world.must(&key(1), claim());
    let mandate = exhausted_mandate(&mut world);
    // The wait starts when the ledger notices the expiry, and leaps do not count.
    world.jump(YEAR_MS, vec![]);
    world.jump(YEAR_MS, vec![]);
    world.run(MAX_MANDATE_MS - 1, vec![]);
    assert!(has_record(&world, &mandate));
    world.run(1, vec![]);
    assert!(!has_record(&world, &mandate));
}

#[test]
fn wrong_clock_neither_hastens_nor_delays_the_deletion_of_an_escrow() {
    for is_corrected in [true, false] {
        let mut world = mesh(2);
        world.must(&key(1), claim());
        let (escrow, _) = world.must(
            &key(1),
            Operation::EscrowOpen(escrow_terms(&world, 1, 600_000)),
        );
        world.must(&key(1), Operation::EscrowCancel(EscrowCancel { escrow }));
        let exists = |world: &World| query::escrow(&world.state, &escrow).unwrap().is_some();
        let today = world.now();
        world.jump(YEAR_MS, vec![]);
        if is_corrected {
            world.rewind(today);
        }

        world.run(CLOSED_ESCROW_MS - 1, vec![]);
        assert!(exists(&world));
        assert_eq!(
            query::next_due(&world.state).unwrap(),
            Some(world.now().plus_ms(1))
        );
        world.run(1, vec![]);
        assert!(!exists(&world));
    }
}

#[test]
fn freezes_and_votes_keep_their_remaining_time_across_leaps() {
    let left_ms = |world: &World| {
        let freezes = query::freezes(&world.state).unwrap();
        let proposals = query::unsettled_proposals(&world.state, None, 1).unwrap();
        [freezes[0].until, proposals[0].voting_ends].map(|end| end.since_ms(world.now()))
    };
    let mut world = mesh(2);
    let today = world.now();
    world.jump(YEAR_MS, vec![]);
    let fees = set(&[(Parameter::BaseFee, 1), (Parameter::BaseFeeMax, 100)]);
    world.must(&key(1), Operation::Propose(Propose::new("fees", fees)));
    world.must(&key(1), freeze(&world));
    let before_ms = left_ms(&world);

    world.jump(YEAR_MS, vec![]);
    assert_eq!(left_ms(&world), before_ms);
    world.rewind(today);
    assert_eq!(left_ms(&world), before_ms);

    world.run(before_ms[1].max(before_ms[0]), vec![]);
    assert!(query::freezes(&world.state).unwrap().is_empty());
    assert!(
        query::unsettled_proposals(&world.state, None, 1)
            .unwrap()
            .is_empty()
    );
}

#[test]
fn faucet_neither_renews_nor_waits_after_a_rewind() {
    for days in [3, 365] {
        let mut world = mesh(2);
        let today = world.now();
        world.jump(days * PERIOD_MS, vec![]);
        world.must(&key(1), claim());
        world.rewind(today);
        assert_eq!(
            rejection(&mut world, &key(1), claim()).code(),
            "faucet_already_claimed"
        );
        world.run(PERIOD_MS, vec![]);
        world.must(&key(1), claim());
    }
}
