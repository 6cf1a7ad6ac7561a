//! Delegation and voting power.

use super::crowd::{Crowd, account, delegate, pay};
use super::{propose, set, vote};
use crate::common::mesh::mesh;
use crate::common::{World, alice, id_of, key, operator};
use mesh30k_ledger::features::governance::{Choice, ProposalKind, ProposalStatus, Topic};
use mesh30k_ledger::operation::{DelegateVotes, Operation};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;

fn delegation(to: Option<usize>, topic: Option<Topic>) -> Operation {
    Operation::DelegateVotes(DelegateVotes {
        to: to.map(account),
        topic,
    })
}

#[test]
fn own_vote_overrides_delegate_and_revoking_works_on_open_proposal() {
    let mut crowd = Crowd::new(&[1, 10, 100, 1_000]);
    crowd.all([(1, delegate(0)), (2, delegate(1)), (3, delegate(0))]);
    let id = crowd.open(0, ProposalKind::Text);
    crowd.all([(0, vote(id, Choice::Yes))]);
    let effective = |crowd: &Crowd, n| {
        query::effective_vote(&crowd.world.state, &crowd.world.proposal(id), &account(n)).unwrap()
    };
    assert_eq!(effective(&crowd, 2), Some((account(0), Choice::Yes)));
    crowd.all([(1, vote(id, Choice::No)), (3, delegation(None, None))]);
    assert_eq!(
        [2, 3].map(|n| effective(&crowd, n)),
        [Some((account(1), Choice::No)), None]
    );
    let tally = crowd.end_vote(id).tally;
    assert_eq!((tally.yes, tally.no), (1, 110));
}

#[test]
fn topic_delegation_applies_only_to_its_topic() {
    let mut crowd = Crowd::new(&[1, 10, 100]);
    crowd.all([(2, delegate(0))]);
    crowd.all([(2, delegation(Some(1), Some(Topic::General)))]);
    let ids =
        [ProposalKind::Text, set(&[(Parameter::HoldMarginMs, 1)])].map(|kind| crowd.open(0, kind));
    for id in ids {
        crowd.all([(0, vote(id, Choice::Yes)), (1, vote(id, Choice::No))]);
    }
    assert_eq!(
        ids.map(|id| crowd.end_vote(id).tally)
            .map(|tally| (tally.yes, tally.no)),
        [(1, 110), (101, 10)]
    );
    let delegators = |to, topic| {
        query::delegators(&crowd.world.state, &account(to), topic, 9)
            .unwrap()
            .len()
    };
    assert_eq!(
        [
            delegators(0, Topic::General),
            delegators(1, Topic::General),
            delegators(0, Topic::Roles)
        ],
        [0, 1, 1]
    );
}

#[test]
fn cycles_of_any_length_are_refused() {
    for length in 1..30 {
        let mut crowd = Crowd::new(&vec![1; length]);
        // Each link extends the chain at its top, where the ledger sees no delegation above.
        crowd.all((1..length).map(|n| (n - 1, delegate(n))));
        assert!(
            !crowd.one(length - 1, delegate(0)).is_executed(),
            "{length}"
        );
    }
}

#[test]
fn delegated_power_travels_eight_levels() {
    let mut crowd = Crowd::new(&[1; 12]);
    crowd.all((1..12).map(|n| (n - 1, delegate(n))));
    let id = crowd.open(0, ProposalKind::Text);
    crowd.all([(11, vote(id, Choice::Yes))]);
    let proposal = crowd.world.proposal(id);
    let is_represented = |n| {
        query::effective_vote(&crowd.world.state, &proposal, &account(n))
            .unwrap()
            .is_some()
    };
    assert_eq!([is_represented(2), is_represented(3)], [false, true]);
    assert_eq!(crowd.end_vote(id).tally.yes, 9);
}

#[test]
fn delegate_without_tokens_can_vote() {
    let mut crowd = Crowd::new(&[100, 0]);
    crowd.all([(0, delegate(1))]);
    let id = crowd.open(0, ProposalKind::Text);
    crowd.all([(1, vote(id, Choice::Yes))]);
    assert_eq!(crowd.end_vote(id).tally.yes, 100);
}

/// Account 0 lends to account 1 for the opening block, for the block of its vote, or for the block
/// of the count.
#[test]
fn tokens_borrowed_for_one_block_give_no_power() {
    for borrowed_in in 0..3 {
        let mut crowd = Crowd::new(&[1_000, 5, 300]);
        let id = mesh30k_ledger::types::ProposalId(1);
        for (block, op) in [
            propose(ProposalKind::Text),
            vote(id, Choice::Yes),
            vote(id, Choice::Yes),
        ]
        .into_iter()
        .enumerate()
        {
            let loan = (block == borrowed_in).then(|| crowd.transaction(0, 0, pay(1, 1_000)));
            let is_repaid = block == borrowed_in + 1;
            let repayment = is_repaid.then(|| crowd.transaction(1, 1, pay(0, 1_000)));
            let transactions = loan
                .into_iter()
                .chain([crowd.transaction(1, 0, op)])
                .chain(repayment)
                .collect();
            assert!(
                crowd
                    .block(1, transactions)
                    .outcomes
                    .iter()
                    .all(|outcome| outcome.is_executed())
            );
        }
        crowd.all([(2, vote(id, Choice::No))]);
        let proposal = crowd.end_vote(id);
        assert_eq!(
            (proposal.tally.yes, proposal.status),
            (5, ProposalStatus::Defeated),
            "block {borrowed_in}"
        );
    }
}

#[test]
fn bonus_is_for_roles_and_service_and_only_on_ordinary_track() {
    let mut world = World::new();
    let ids = [ProposalKind::Text, set(&[(Parameter::QuorumPpm, 10_000)])]
        .map(|kind| world.open(&alice(), kind));
    let mut bonus = |id, voter| {
        world.cast(&voter, id, Choice::Yes);
        query::vote(&world.state, id, &id_of(&voter))
            .unwrap()
            .unwrap()
            .bonus_ppm
    };
    // Node 2 is a validator, an oracle and a reviewer, with 3 days of service: 1.25 x 1.006.
    assert_eq!(
        [alice(), operator(), key(2)].map(|voter| bonus(ids[0], voter)),
        [0, 250_000, 257_500]
    );
    assert_eq!(
        [alice(), operator(), key(2)].map(|voter| bonus(ids[1], voter)),
        [0; 3]
    );
}

#[test]
fn private_mesh_has_no_delegation() {
    let op = DelegateVotes {
        to: Some(id_of(&key(1))),
        topic: None,
    };
    assert_eq!(
        mesh(2).refusal(&key(2), Operation::DelegateVotes(op)),
        "no_delegation"
    );
}
