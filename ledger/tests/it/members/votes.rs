//! Equal votes.

use super::rejection;
use crate::common::mesh::{admit, claim, invite, mesh, remove};
use crate::common::{World, agents, key, register};
use mesh30k_ledger::features::governance::{Choice, ParameterChange, Proposal, ProposalKind, ProposalStatus};
use mesh30k_ledger::operation::{Operation, Propose, Vote};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{PERIOD_MS, ProposalId, Uftns};
use proptest::prelude::*;

/// Opens proposal 1, which introduces a fee.
fn propose(world: &mut World) {
    let kind = ProposalKind::Parameter(vec![ParameterChange { parameter: Parameter::BaseFee, value: 1 }]);
    world.must(&key(1), Operation::Propose(Propose { title: "fees".into(), kind }));
}

fn vote(choice: Choice) -> Operation {
    Operation::Vote(Vote { proposal: ProposalId(1), choice })
}

/// Returns the proposal after two more blocks: one to count the votes, and one to execute the change.
fn soon(world: &mut World) -> Proposal {
    (0..2).for_each(|_| drop(world.run(1, vec![])));
    query::proposal(&world.state, ProposalId(1)).unwrap().unwrap()
}

#[test]
fn sole_member_decides_at_once_and_fees_do_not_lock_it_out() {
    let mut world = mesh(1);
    propose(&mut world);
    assert!(world.must(&key(1), vote(Choice::Yes)).1.to_string().ends_with("1 vote"));
    assert_eq!(soon(&mut world).status, ProposalStatus::Executed);
    assert_eq!(rejection(&mut world, &key(1), register(None, agents(0..1))).code(), "fee_unaffordable");
    world.must(&key(1), claim());
    assert!(world.must(&key(1), register(None, agents(0..1))).1.fee() > Uftns::ZERO);
    assert_eq!(world.run(PERIOD_MS, vec![]).1.due, [], "the votes are counted only once");
}

#[test]
fn electorate_excludes_later_and_removed_members() {
    let mut world = mesh(3);
    propose(&mut world);
    world.must(&key(1), invite(&world, 4, 1, false));
    world.must(&key(1), admit(&world, 4, 4));
    assert_eq!(rejection(&mut world, &key(4), vote(Choice::No)).code(), "no_voting_power");
    world.must(&key(1), vote(Choice::Yes));
    world.must(&key(2), vote(Choice::No));
    world.must(&key(1), remove(4));
    world.must(&key(1), remove(2));
    let open = soon(&mut world);
    assert_eq!((open.status, open.tally.counted(), open.snapshot_weight.0), (ProposalStatus::Active, [1, 0, 0, 0], 2));
    world.must(&key(3), remove(3));
    assert_eq!(soon(&mut world).status, ProposalStatus::Executed);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn voting_ends_exactly_when_result_is_certain(
        choices in prop::collection::vec(prop::sample::select(&[Choice::Yes, Choice::No, Choice::Abstain, Choice::NoWithVeto][..]), 1..=5),
    ) {
        let mut world = mesh(u8::try_from(choices.len()).unwrap());
        propose(&mut world);
        let (mut yes, mut no, mut missing) = (0, 0, choices.len());
        for (n, choice) in (1..).zip(choices) {
            world.must(&key(n), vote(choice));
            yes += usize::from(choice == Choice::Yes);
            no += usize::from(matches!(choice, Choice::No | Choice::NoWithVeto));
            missing -= 1;
            let expected = match () {
                () if yes > no + missing => ProposalStatus::Executed,
                () if yes + missing <= no => ProposalStatus::Defeated,
                () => ProposalStatus::Active,
            };
            prop_assert_eq!(soon(&mut world).status, expected);
            if expected != ProposalStatus::Active {
                break;
            }
        }
    }
}
