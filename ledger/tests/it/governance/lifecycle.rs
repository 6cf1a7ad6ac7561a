//! From opening to execution: deposits, late swings, withdrawal, cancellation, findings and timing.

use super::{opened, propose, set, vote};
use crate::common::{World, alice, bob, genesis, id_of, key, operator};
use mesh30k_ledger::features::governance::{
    Assessment, Choice, ElectedRole, FailureReason, ProposalKind, ProposalStatus, RoleChange,
};
use mesh30k_ledger::genesis::GenesisRole;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    AttachFinding, CancelProposal, Operation, Propose, Vote, WithdrawProposal,
};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{ProposalId, TimeMs, Uftns};

fn margin(ms: u64) -> ProposalKind {
    set(&[(Parameter::HoldMarginMs, ms)])
}

fn value(world: &World, parameter: Parameter) -> u64 {
    query::parameter(&world.state, parameter).unwrap()
}

fn treasury(world: &World) -> u64 {
    query::totals(&world.state).unwrap().treasury.0
}

const fn cancel(proposal: ProposalId) -> Operation {
    Operation::CancelProposal(CancelProposal { proposal })
}

const fn withdraw(proposal: ProposalId) -> Operation {
    Operation::WithdrawProposal(WithdrawProposal { proposal })
}

#[test]
fn deposit_is_refunded_only_with_quorum_and_a_tenth_of_yes() {
    let result = |votes: &[(SecretKey, Choice)]| {
        let mut world = World::new();
        let id = world.open(&operator(), margin(40));
        let before = world.balance(&id_of(&operator()));
        for (voter, choice) in votes {
            world.cast(voter, id, *choice);
        }
        world.end_vote(id);
        let refund = world.balance(&id_of(&operator())) - before;
        assert_eq!(refund + treasury(&world), Uftns::PER_FTNS);
        (world.proposal(id).reason, refund > 0)
    };
    let no_quorum = Some(FailureReason::NoQuorum);
    let no_majority = Some(FailureReason::NoMajority);
    assert_eq!(result(&[]), (no_quorum, false));
    assert_eq!(result(&[(key(1), Choice::Yes)]), (no_quorum, false));
    assert_eq!(
        result(&[(alice(), Choice::No), (key(1), Choice::Yes)]),
        (no_majority, false)
    );
    assert_eq!(
        result(&[(alice(), Choice::No), (bob(), Choice::Yes)]),
        (no_majority, true)
    );
    assert_eq!(result(&[(bob(), Choice::Yes)]), (None, true));
}

#[test]
fn deposit_is_at_most_a_thousandth_of_all_power() {
    let mut genesis = genesis();
    genesis.parameters.set(
        Parameter::ProposalDeposit,
        Parameter::ProposalDeposit.bounds().1,
    );
    let mut world = World::of(genesis);
    let id = world.open(&operator(), ProposalKind::Text);
    assert!((19_000_000..=19_100_000).contains(&world.proposal(id).deposit.0));
}

#[test]
fn late_swing_extends_vote_once() {
    let mut world = World::new();
    let id = world.open(&bob(), margin(40));
    let ends = world.proposal(id).voting_ends;
    world.cast(&bob(), id, Choice::No);
    world.run_at(TimeMs(ends.0 - 100));
    world.cast(&alice(), id, Choice::Yes);
    world.run_at(ends);
    let extended = world.proposal(id);
    assert_eq!(
        (extended.status, extended.is_extended),
        (ProposalStatus::Active, true)
    );
    assert_eq!(extended.voting_ends, ends.plus_ms(2_500));
    world.run_at(TimeMs(extended.voting_ends.0 - 50));
    world.cast(&alice(), id, Choice::No);
    world.run_at(extended.voting_ends);
    assert_eq!(world.status(id), ProposalStatus::Defeated);
}

#[test]
fn late_vote_that_changes_nothing_does_not_extend() {
    let mut world = World::new();
    let id = world.open(&bob(), margin(40));
    let ends = world.proposal(id).voting_ends;
    world.cast(&alice(), id, Choice::Yes);
    world.run_at(TimeMs(ends.0 - 100));
    world.cast(&bob(), id, Choice::No);
    world.run_at(ends);
    assert_eq!(world.status(id), ProposalStatus::Queued);
}

#[test]
fn author_withdraws_for_half_the_deposit() {
    let mut world = World::new();
    let id = world.approve(margin(40));
    assert_eq!(world.refusal(&bob(), withdraw(id)), "not_owner");
    let before = world.balance(&id_of(&alice()));
    let fee = world.must(&alice(), withdraw(id)).1.fee().0;
    assert_eq!(
        (
            world.balance(&id_of(&alice())) + fee - before,
            treasury(&world)
        ),
        (500_000, 500_000)
    );
    assert_eq!(world.refusal(&alice(), withdraw(id)), "voting_ended");
    assert_eq!(world.refusal(&bob(), vote(id, Choice::No)), "voting_ended");
    for _ in 0..3 {
        assert_eq!(world.run(5_000, vec![]).1.due, []);
    }
    assert_eq!(
        (world.status(id), value(&world, Parameter::HoldMarginMs)),
        (ProposalStatus::Withdrawn, 0)
    );
}

/// Returns a ledger whose guardians are the operator and nodes 1 and 2.
fn three_guardians() -> World {
    let mut genesis = genesis();
    genesis.roles.extend([1, 2].map(|n| GenesisRole {
        role: ElectedRole::Guardian,
        account: id_of(&key(n)),
    }));
    World::of(genesis)
}

#[test]
fn two_thirds_of_guardians_cancel_queued_proposal() {
    let mut world = three_guardians();
    let id = world.approve(margin(40));
    assert_eq!(world.refusal(&operator(), cancel(id)), "not_queued");
    world.end_vote(id);
    assert_eq!(world.refusal(&bob(), cancel(id)), "missing_role");
    world.must(&operator(), cancel(id));
    world.one(&operator(), cancel(id));
    assert_eq!(
        world.status(id),
        ProposalStatus::Queued,
        "one guardian counts once"
    );
    world.must(&key(1), cancel(id));
    assert_eq!(world.run(10_000, vec![]).1.due, []);
    assert_eq!(
        (world.status(id), value(&world, Parameter::HoldMarginMs)),
        (ProposalStatus::Canceled, 0)
    );
}

#[test]
fn guardian_who_cancels_everything_is_dismissed() {
    let mut world = World::new();
    let mut under_attack = |kind| {
        let id = world.approve(kind);
        world.end_vote(id);
        world.one(&operator(), cancel(id));
        world.execute(id)
    };
    let guardian = |key: &SecretKey, appointed| {
        ProposalKind::Role(RoleChange {
            role: ElectedRole::Guardian,
            account: id_of(key),
            appointed,
        })
    };
    assert_eq!(under_attack(margin(40)), ProposalStatus::Canceled);
    assert_eq!(
        under_attack(guardian(&bob(), true)),
        ProposalStatus::Executed
    );
    assert_eq!(
        under_attack(guardian(&operator(), false)),
        ProposalStatus::Executed
    );
    assert_eq!(under_attack(margin(40)), ProposalStatus::Executed);
}

#[test]
fn description_reason_and_findings_are_stored() {
    let mut world = World::new();
    let proposal = Propose {
        description: "Why.\n\nAnd how.".into(),
        ..Propose::new("a title", margin(40))
    };
    let id = opened(&world.one(&alice(), Operation::Propose(proposal)));
    assert_eq!(world.proposal(id).description, "Why.\n\nAnd how.");
    world.must(
        &bob(),
        Operation::Vote(Vote {
            reason: "too slow".into(),
            ..Vote::new(id, Choice::No)
        }),
    );
    assert_eq!(
        query::vote(&world.state, id, &id_of(&bob()))
            .unwrap()
            .unwrap()
            .reason,
        "too slow"
    );

    let finding = |assessment| {
        Operation::AttachFinding(AttachFinding {
            proposal: id,
            assessment,
            text: "x".into(),
        })
    };
    assert_eq!(
        world.refusal(&bob(), finding(Assessment::Sound)),
        "missing_role"
    );
    world.must(&key(2), finding(Assessment::Concerns));
    let (transaction, _) = world.must(&key(2), finding(Assessment::Unsafe));
    let findings = query::findings(&world.state, id).unwrap();
    let found: Vec<_> = findings
        .iter()
        .map(|(by, finding)| (*by, finding.assessment, finding.transaction))
        .collect();
    assert_eq!(found, [(id_of(&key(2)), Assessment::Unsafe, transaction)]);
    world.execute(id);
    assert_eq!(
        world.refusal(&key(3), finding(Assessment::Sound)),
        "already_done"
    );
}

#[test]
fn execution_waits_for_later_of_timelock_and_stated_time() {
    for (stated_ms, executes_ms) in [(5_500, 7_000), (60_000, 60_000)] {
        let mut world = World::new();
        let opens = world.now().plus_ms(10);
        let proposal = Propose {
            not_before: Some(opens.plus_ms(stated_ms)),
            ..Propose::new("later", margin(40))
        };
        let id = opened(&world.one(&alice(), Operation::Propose(proposal)));
        world.cast(&alice(), id, Choice::Yes);
        world.end_vote(id);
        world.run_at(opens.plus_ms(executes_ms - 1));
        assert_eq!(value(&world, Parameter::HoldMarginMs), 0);
        world.run(1, vec![]);
        assert_eq!(value(&world, Parameter::HoldMarginMs), 40);
    }
}

#[test]
fn later_of_two_conflicting_proposals_wins() {
    let mut world = World::new();
    let ids = [margin(40), margin(50)].map(|kind| world.approve(kind));
    assert!(
        margin(40).conflicts_with(&margin(50)) && !margin(40).conflicts_with(&ProposalKind::Text)
    );
    world.run(5_000, vec![]);
    world.run(2_000, vec![]);
    assert_eq!(
        ids.map(|id| world.status(id)),
        [ProposalStatus::Executed; 2]
    );
    assert_eq!(value(&world, Parameter::HoldMarginMs), 50);
}

/// Each proposal is valid alone. Together they would put the minimum fee above the maximum.
#[test]
fn invalid_combination_fails_and_changes_nothing() {
    let mut world = World::new();
    let first = world.approve(set(&[(Parameter::BaseFeeMax, 10)]));
    let second = world.approve(set(&[
        (Parameter::HoldMarginMs, 40),
        (Parameter::BaseFee, 50),
    ]));
    world.run(5_000, vec![]);
    // The second runs in the same block as the first, and a transaction follows both.
    let after = world.signed(&bob(), propose(ProposalKind::Text));
    assert!(world.run(2_000, vec![after]).1.outcomes[0].is_executed());
    assert_eq!(
        [first, second].map(|id| world.status(id)),
        [ProposalStatus::Executed, ProposalStatus::Failed]
    );
    assert!(matches!(
        world.proposal(second).reason,
        Some(FailureReason::Rejected(_))
    ));
    let values = [
        Parameter::BaseFeeMax,
        Parameter::HoldMarginMs,
        Parameter::BaseFee,
    ]
    .map(|each| value(&world, each));
    assert_eq!((values, world.proposal(second).undo), ([10, 0, 1], None));
}

#[test]
fn simulation_agrees_with_opening() {
    let mut world = World::new();
    let simulate =
        |world: &World, kind: &ProposalKind| query::simulate_proposal(&world.state, kind).unwrap();
    let simulation = simulate(&world, &margin(40)).unwrap();
    assert!(
        simulation.changes[0].contains("hold_margin_ms"),
        "{simulation:?}"
    );
    let invalid = set(&[(Parameter::BaseFee, 101)]);
    let predicted = simulate(&world, &invalid).unwrap_err();
    assert_eq!(
        world.one(&alice(), propose(invalid)).rejection(),
        Some(&predicted)
    );
}
