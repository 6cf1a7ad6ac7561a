//! Regression tests for attacks on governance. The numbered findings were reproduced on a running
//! mesh.

use super::crowd::{Crowd, genesis_of, pay};
use super::{opened, propose, set, vote};
use crate::common::{World, alice, bob, genesis, id_of, key, operator};
use mesh30k_ledger::execute::{Urgency, Zip215, select, urgency};
use mesh30k_ledger::features::governance::{
    Choice, ElectedRole, FailureReason, ProposalKind, ProposalStatus, RoleChange, Track,
    TreasuryPayment,
};
use mesh30k_ledger::operation::{CancelProposal, Freeze, Operation, Transfer};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{ProposalId, Scope, Uftns};

const FOUNDER: u64 = 100_000 * Uftns::PER_FTNS;

/// Returns seven equal founders, accounts 0 to 6, under a quorum of 33.4 %. The `others` follow
/// from account 7.
fn founders(others: &[u64]) -> Crowd {
    let mut genesis = genesis_of(&[&[FOUNDER; 7], others].concat());
    genesis.parameters.extend([
        (Parameter::QuorumPpm, 334_000),
        (Parameter::ProposalDeposit, Uftns::PER_FTNS),
    ]);
    genesis.parameters.set(Parameter::TimelockMs, 5_000);
    Crowd::of(genesis)
}

fn cast(
    crowd: &mut Crowd,
    id: ProposalId,
    voters: impl IntoIterator<Item = usize>,
    choice: Choice,
) {
    crowd.all(voters.into_iter().map(|n| (n, vote(id, choice))));
}

// Finding C1: three of seven founders split over six accounts beat the other four, because each
// account was capped at 10 %. A simple majority then changed the voting rules and the emission.
#[test]
fn minority_cannot_win_by_splitting_accounts() {
    let takeover = set(&[
        (Parameter::VotingMs, 1_000),
        (Parameter::TimelockMs, 0),
        (Parameter::QuorumPpm, 10_000),
        (Parameter::AwardsPerPeriod, 1_000_000 * Uftns::PER_FTNS),
    ]);
    for kind in [takeover.clone(), ProposalKind::Text] {
        let mut crowd = founders(&[]);
        crowd.all((0..3).map(|n| (n, pay(7 + n, FOUNDER / 2))));
        let id = crowd.open(0, kind);
        cast(&mut crowd, id, [0, 1, 2, 7, 8, 9], Choice::Yes);
        cast(&mut crowd, id, 3..7, Choice::No);
        let proposal = crowd.end_vote(id);
        assert_eq!(
            (proposal.status, proposal.tally.no),
            (ProposalStatus::Defeated, 4 * FOUNDER)
        );
    }
    // Four of seven are a majority, but not two thirds.
    let mut crowd = founders(&[]);
    let id = crowd.open(0, takeover);
    cast(&mut crowd, id, 0..4, Choice::Yes);
    cast(&mut crowd, id, 4..7, Choice::No);
    assert_eq!(
        crowd.end_vote(id).reason,
        Some(FailureReason::NoSupermajority)
    );
}

// Finding C1, second part: no vote, however large, can go below the floors of the genesis.
#[test]
fn genesis_floors_bind_every_vote() {
    let mut genesis = genesis();
    let floors = &mut genesis.constitution;
    floors.min_quorum_ppm = 100_000;
    floors.min_voting_ms = 4_000;
    floors.min_timelock_ms = 1_000;
    let mut world = World::of(genesis.clone());
    for (parameter, floor) in [
        (Parameter::QuorumPpm, 100_000),
        (Parameter::VotingMs, 4_000),
        (Parameter::TimelockMs, 1_000),
    ] {
        assert_eq!(
            world.refusal(&alice(), propose(set(&[(parameter, floor - 1)]))),
            "parameter_bounds"
        );
        assert_eq!(
            world.pass(set(&[(parameter, floor)])).status,
            ProposalStatus::Executed
        );
        let mut below = genesis.clone();
        below.parameters.set(parameter, floor - 1);
        assert!(below.initial_changes().is_err(), "{parameter}");
    }
}

// Finding C1, second part: every change to power or to spending needs two thirds.
#[test]
fn voting_rules_spending_and_upgrades_are_constitutional() {
    use Parameter::*;
    for parameter in [
        VotingMs,
        TimelockMs,
        QuorumPpm,
        ProposalDeposit,
        TermMs,
        MaxConsecutiveTerms,
        ValidatorBond,
        ProtocolVersion,
        // These pay from the treasury, so they would bypass its quarterly limit.
        DividendTreasuryPpm,
        DividendQuarterMs,
        AwardsPerPeriod,
        FaucetPerPeriod,
        GrantsPerPeriod,
    ] {
        assert_eq!(parameter.track(), Track::Constitutional, "{parameter}");
    }
    let mut world = World::new();
    let mixed = world.open(&alice(), set(&[(HoldMarginMs, 1), (QuorumPpm, 10_000)]));
    assert_eq!(world.proposal(mixed).track, Track::Constitutional);

    let operators = ProposalKind::Operators(Operators {
        threshold: 1,
        keys: vec![bob().public()],
    });
    let guardian = ProposalKind::Role(RoleChange {
        role: ElectedRole::Guardian,
        account: id_of(&bob()),
        appointed: true,
    });
    for kind in [operators, guardian] {
        let id = world.open(&alice(), kind);
        assert_eq!(world.proposal(id).track, Track::Constitutional);
    }
}

// Finding C2: 20 junk proposals took every place, and got their deposits back.
#[test]
fn spam_forfeits_its_deposit_and_takes_no_place() {
    let mut crowd = founders(&[50 * Uftns::PER_FTNS]);
    let junk: Vec<_> = (0..50).map(|_| crowd.open(7, ProposalKind::Text)).collect();
    assert_eq!(
        crowd
            .one(7, propose(ProposalKind::Text))
            .rejection()
            .unwrap()
            .code(),
        "overdrawn"
    );
    let real = opened(&crowd.one(0, propose(ProposalKind::Text)));
    cast(&mut crowd, real, 0..3, Choice::Yes);
    assert_eq!(crowd.end_vote(real).status, ProposalStatus::Queued);
    assert!(
        junk.into_iter()
            .all(|id| crowd.end_vote(id).reason == Some(FailureReason::NoQuorum))
    );
    let totals = query::totals(&crowd.world.state).unwrap();
    assert_eq!(
        (totals.treasury, totals.deposits, totals.balances.0),
        (Uftns::ftns(50), Uftns::ZERO, 7 * FOUNDER)
    );
}

// Finding C2, second part: seven accounts of 200 uFTNS voted yes, the cap came into force, and the
// quorum was missed.
#[test]
fn dust_voting_yes_cannot_defeat_proposal() {
    let mut crowd = founders(&[200; 7]);
    let id = crowd.open(0, set(&[(Parameter::HoldMarginMs, 40)]));
    cast(&mut crowd, id, (0..3).chain(7..14), Choice::Yes);
    assert_eq!(crowd.end_vote(id).status, ProposalStatus::Queued);
}

// Finding M3: no proposal could pay from the treasury, so a newcomer got funds only from a founder.
#[test]
fn treasury_can_pay_newcomer() {
    let mut genesis = genesis();
    genesis.pools.treasury = Uftns::ftns(500);
    let mut world = World::of(genesis);
    let newcomer = key(200);
    let payment = TreasuryPayment {
        to: id_of(&newcomer),
        amount: Uftns::ftns(20),
        stream: None,
    };
    assert_eq!(
        world.pass(ProposalKind::Treasury(payment)).status,
        ProposalStatus::Executed
    );
    assert_eq!(world.balance(&id_of(&newcomer)), Uftns::ftns(20).0);
    assert_eq!(
        query::totals(&world.state).unwrap().treasury,
        Uftns::ftns(480)
    );
    world.must(&newcomer, pay(0, 1));
}

// Findings M4 and G1: a proposal that opened under a quorum of 33.4 % passed with 14 %, and without
// its timelock.
#[test]
fn rules_are_fixed_when_proposal_opens() {
    let mut crowd = founders(&[]);
    let looser = crowd.open(
        0,
        set(&[(Parameter::QuorumPpm, 100_000), (Parameter::TimelockMs, 0)]),
    );
    cast(&mut crowd, looser, 0..7, Choice::Yes);
    crowd.end_vote(looser);
    crowd.block(4_000, vec![]);
    let [lonely, popular] = [1, 2].map(|n| crowd.open(n, ProposalKind::Text));
    cast(&mut crowd, lonely, [1], Choice::Yes);
    cast(&mut crowd, popular, 0..7, Choice::Yes);
    crowd.block(1_000, vec![]);
    assert_eq!(
        query::parameter(&crowd.world.state, Parameter::QuorumPpm).unwrap(),
        100_000
    );
    assert_eq!(crowd.end_vote(lonely).reason, Some(FailureReason::NoQuorum));
    let popular = crowd.end_vote(popular);
    assert!(
        popular.executes_at.unwrap() >= popular.voting_ends.plus_ms(5_000),
        "{popular:?}"
    );
}

// Finding G2: a legal fee locked out every client, a minimum above the maximum was accepted, and
// nothing could stop a queued proposal.
#[test]
fn fees_cannot_lock_governance_and_queued_proposal_can_be_canceled() {
    let fees = |min, max| set(&[(Parameter::BaseFee, min), (Parameter::BaseFeeMax, max)]);
    let mut world = World::new();
    let refusals = [fees(1_000_000, 1_000_000), fees(1_000, 10)]
        .map(|kind| world.refusal(&bob(), propose(kind)));
    assert_eq!(refusals, ["parameter_bounds", "parameter_conflict"]);
    let highest = Parameter::BaseFee
        .bounds()
        .1
        .min(Parameter::BaseFeeMax.bounds().1);
    let slip = world.approve(fees(highest, highest));
    assert_eq!(world.end_vote(slip), ProposalStatus::Queued);
    world.must(
        &operator(),
        Operation::CancelProposal(CancelProposal { proposal: slip }),
    );
    world.run(10_000, vec![]);
    assert_eq!(world.status(slip), ProposalStatus::Canceled);
    assert_eq!(
        query::parameter(&world.state, Parameter::BaseFee).unwrap(),
        1
    );
    // The test client has the default fee limit of 1 FTNS.
    let undo = world.pass(fees(highest, highest)).undo.unwrap();
    assert_eq!(world.pass(undo).status, ProposalStatus::Executed);
    assert_eq!(
        query::parameter(&world.state, Parameter::BaseFee).unwrap(),
        1
    );
}

fn global_freeze(world: &World) -> Operation {
    Operation::Freeze(Freeze {
        scope: Scope::Global,
        reason: "no".into(),
        until: world.now().plus_ms(60_000),
    })
}

// The operators have lost their right at the start of the block that replaces them.
#[test]
fn outgoing_operator_cannot_invalidate_block_that_replaces_it() {
    let mut world = World::new();
    let id = world.approve(ProposalKind::Operators(Operators {
        threshold: 1,
        keys: vec![alice().public()],
    }));
    world.end_vote(id);
    let command = world
        .tx(&bob(), global_freeze(&world))
        .sign(&[&bob(), &operator()]);
    let at = world.proposal(id).executes_at.unwrap();
    let after_ms = at.since_ms(world.now());
    let (_, execution) = world.try_run(after_ms, vec![command.clone()]).unwrap();
    assert!(!execution.outcomes[0].is_executed());
    let selection = select(&world.state, at, vec![command], &Zip215).unwrap();
    assert!(selection.included.is_empty());
    world.run(after_ms, selection.included);
    assert_eq!(world.status(id), ProposalStatus::Executed);
}

#[test]
fn dust_votes_are_not_urgent() {
    let mut crowd = Crowd::new(&[998_001, 1_000, 999]);
    let id = crowd.open(0, ProposalKind::Text);
    let state = &crowd.world.state;
    let now = crowd.world.now();
    let class = |n| urgency(state, now, &crowd.transaction(n, 0, vote(id, Choice::No))).unwrap();
    assert_eq!([1, 2].map(class), [Urgency::Vote, Urgency::None]);
}

#[test]
fn guardian_has_highest_urgency_for_one_transaction_at_a_time() {
    let mut world = World::new();
    let proposal = world.approve(ProposalKind::Text);
    world.end_vote(proposal);
    let class = |ahead: u64| {
        let mut tx = world.tx(
            &operator(),
            Operation::CancelProposal(CancelProposal { proposal }),
        );
        tx.nonce += ahead;
        urgency(&world.state, world.now(), &tx.sign(&[&operator()])).unwrap()
    };
    assert_eq!([0, 1].map(class), [Urgency::Signal, Urgency::Vote]);
}

#[test]
fn dust_cannot_spam_thaws_during_global_freeze() {
    let mut world = World::new();
    let dust = key(200);
    let payment = Transfer {
        to: id_of(&dust),
        amount: Uftns(1_000),
        memo: String::new(),
    };
    world.must(&alice(), Operation::Transfer(payment));
    world.must(&operator(), global_freeze(&world));
    assert_eq!(
        world.refusal(&dust, propose(ProposalKind::Thaw(Scope::Global))),
        "overdrawn"
    );
}
