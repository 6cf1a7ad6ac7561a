//! Equal votes.

use super::rejection;
use crate::common::mesh::{admit, claim, invite, mesh, remove};
use crate::common::{World, agents, key, register};
use crate::governance::set;
use mesh30k_ledger::features::governance::{Choice, Proposal, ProposalKind, ProposalStatus};
use mesh30k_ledger::operation::{Operation, Propose, Vote};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{PERIOD_MS, ProposalId, Scope, Uftns};
use proptest::prelude::*;

/// Opens proposal 1, which introduces a fee. It needs two thirds of the votes.
fn propose(world: &mut World) {
    let kind = set(&[(Parameter::BaseFee, 1), (Parameter::BaseFeeMax, 100)]);
    world.must(&key(1), Operation::Propose(Propose::new("fees", kind)));
}

fn vote(choice: Choice) -> Operation {
    Operation::Vote(Vote::new(ProposalId(1), choice))
}

/// Returns the proposal after two more blocks: one to count the votes, and one to execute the
/// change.
fn soon(world: &mut World) -> Proposal {
    for _ in 0..2 {
        world.run(1, vec![]);
    }
    query::proposal(&world.state, ProposalId(1))
        .unwrap()
        .unwrap()
}

#[test]
fn sole_member_decides_at_once_and_fees_do_not_lock_it_out() {
    let mut world = mesh(1);
    propose(&mut world);
    assert!(
        world
            .must(&key(1), vote(Choice::Yes))
            .1
            .to_string()
            .ends_with("1 vote")
    );
    assert_eq!(soon(&mut world).status, ProposalStatus::Executed);
    assert_eq!(
        rejection(&mut world, &key(1), register(None, agents(0..1))).code(),
        "fee_unaffordable"
    );
    world.must(&key(1), claim());
    assert!(world.must(&key(1), register(None, agents(0..1))).1.fee() > Uftns::ZERO);
    assert_eq!(
        world.run(PERIOD_MS, vec![]).1.due,
        [],
        "the votes are counted only once"
    );
}

#[test]
fn electorate_excludes_later_and_removed_members() {
    let mut world = mesh(3);
    propose(&mut world);
    world.must(&key(1), invite(&world, 4, 1, false));
    world.must(&key(1), admit(&world, 4, 4));
    assert_eq!(
        rejection(&mut world, &key(4), vote(Choice::No)).code(),
        "no_voting_power"
    );
    world.must(&key(1), vote(Choice::Yes));
    world.must(&key(2), vote(Choice::No));
    world.must(&key(1), remove(4));
    world.must(&key(1), remove(2));
    let open = soon(&mut world);
    let (tally, _) = query::tally(&world.state, &open, 9).unwrap();
    assert_eq!(
        (open.status, tally.yes, tally.no, open.total_power),
        (ProposalStatus::Active, 1, 0, 2)
    );
    world.must(&key(3), remove(3));
    assert_eq!(soon(&mut world).status, ProposalStatus::Executed);
}

#[test]
fn plain_member_proposes_only_texts() {
    let mut world = mesh(2);
    let fees = set(&[(Parameter::BaseFee, 1), (Parameter::BaseFeeMax, 100)]);
    for kind in [fees, ProposalKind::Thaw(Scope::Global)] {
        let op = Operation::Propose(Propose::new("coup", kind));
        assert_eq!(rejection(&mut world, &key(2), op).code(), "not_operator");
    }
    world.open(&key(2), ProposalKind::Text);
}

#[test]
fn plain_member_cannot_open_unlimited_proposals() {
    let mut world = mesh(2);
    for _ in 0..100 {
        world.open(&key(2), ProposalKind::Text);
    }
    let op = Operation::Propose(Propose::new("spam", ProposalKind::Text));
    assert_eq!(rejection(&mut world, &key(2), op).code(), "too_many");
    world.open(&key(1), ProposalKind::Text);
}

#[test]
fn proposal_of_removed_operator_fails() {
    let mut world = mesh(1);
    world.must(&key(1), invite(&world, 2, 1, true));
    world.must(&key(1), admit(&world, 2, 2));
    propose(&mut world);
    world.must(&key(2), remove(1));
    world.must(&key(2), vote(Choice::Yes));
    assert_eq!(soon(&mut world).status, ProposalStatus::Failed);
}

#[test]
fn replaced_operator_cannot_reuse_the_token_that_admitted_it() {
    let mut world = mesh(1);
    world.must(&key(1), invite(&world, 2, 2, true));
    world.must(&key(1), invite(&world, 3, 1, true));
    world.must(&key(1), admit(&world, 2, 2));
    world.open(
        &key(1),
        ProposalKind::Operators(Operators {
            threshold: 1,
            keys: vec![key(1).public()],
        }),
    );
    world.must(&key(1), vote(Choice::Yes));
    world.must(&key(2), vote(Choice::Yes));
    assert_eq!(soon(&mut world).status, ProposalStatus::Executed);
    let op = admit(&world, 3, 2);
    assert_eq!(
        rejection(&mut world, &key(2), op).code(),
        "unknown_invitation"
    );
    world.must(&key(1), admit(&world, 3, 3));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn voting_ends_exactly_when_result_is_certain(
        choices in prop::collection::vec(prop::sample::select(&[Choice::Yes, Choice::No, Choice::Abstain][..]), 1..=5),
        is_constitutional in any::<bool>(),
    ) {
        let mut world = mesh(u8::try_from(choices.len()).unwrap());
        if is_constitutional {
            propose(&mut world);
        } else {
            world.open(&key(1), ProposalKind::Text);
        }
        let wins = |yes: usize, no: usize| yes > no && (!is_constitutional || 3 * yes >= 2 * (yes + no));
        let mut yes = 0;
        let mut no = 0;
        let mut missing = choices.len();
        for (n, choice) in (1..).zip(choices) {
            world.must(&key(n), vote(choice));
            yes += usize::from(choice == Choice::Yes);
            no += usize::from(choice == Choice::No);
            missing -= 1;
            let expected = match () {
                () if wins(yes, no + missing) => ProposalStatus::Executed,
                () if !wins(yes + missing, no) => ProposalStatus::Defeated,
                () => ProposalStatus::Active,
            };
            prop_assert_eq!(soon(&mut world).status, expected);
            if expected != ProposalStatus::Active {
                break;
            }
        }
    }
}
