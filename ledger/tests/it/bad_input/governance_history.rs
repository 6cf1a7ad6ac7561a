//! The part of the pinned history that triggers the rejections of governance. It runs on a ledger
//! of its own.

use super::history::History;
use crate::common::tasks::escrow_terms;
use crate::common::{alice, bob, genesis, id_of, key, operator};
use crate::governance::examples::{canary, report, sector_voter, stream, two_sectors};
use crate::governance::{propose, set, vote};
use mesh30k_ledger::features::governance::{
    Choice, ElectedRole, FailureReason, FreezeChange, PolicyChange, PolicyTarget, ProposalKind,
    RoleChange,
};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::outcome::DueEvent;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, ProposalId, Scope, SectorId, Uftns};

pub(super) fn run(h: &mut History) {
    let mut genesis = genesis();
    genesis.constitution.treasury_limit = Uftns::ftns(10);
    genesis.parameters.set(Parameter::MaxConsecutiveTerms, 2);
    h.scene.world = two_sectors(genesis);
    for chapter in [treasury, delegations, offices, canaries, emergencies] {
        chapter(h);
    }
}

fn open(h: &mut History, kind: ProposalKind) -> ProposalId {
    let id = query::globals(&h.world().state)
        .unwrap()
        .counters
        .next_proposal;
    h.accept(&alice(), propose(kind));
    id
}

/// Opens a proposal for which Alice votes.
fn approve(h: &mut History, kind: ProposalKind) -> ProposalId {
    let id = open(h, kind);
    h.accept(&alice(), vote(id, Choice::Yes));
    id
}

fn pass(h: &mut History, kind: ProposalKind) -> ProposalId {
    let id = approve(h, kind);
    h.block(5_000, vec![]);
    h.block(2_000, vec![]);
    id
}

fn treasury(h: &mut History) {
    h.reject(
        "parameter_conflict",
        &alice(),
        propose(set(&[(Parameter::BaseFee, 101)])),
    );
    h.reject("treasury_short", &alice(), propose(stream(101)));
    approve(h, stream(6));
    // Only the execution of a proposal can produce this rejection. It is stored with the proposal,
    // so it affects the state root instead of the outcomes root.
    let second = pass(h, stream(6));
    let Some(FailureReason::Rejected(over_limit)) = h.world().proposal(second).reason else {
        panic!("paid twice")
    };
    h.rejections.push(over_limit);
    let (_, later) = h.world().try_run(60_000, vec![]).unwrap();
    assert!(
        matches!(later.due[..], [DueEvent::InstalmentPaid { .. }]),
        "{:?}",
        later.due
    );
}

fn delegations(h: &mut History) {
    let to = |n| {
        Operation::DelegateVotes(DelegateVotes {
            to: Some(id_of(&key(n))),
            topic: None,
        })
    };
    h.reject("delegation_cycle", &key(1), to(1));
    let transfers = (160..169)
        .map(|n| TransferItem {
            to: id_of(&key(n)),
            amount: Uftns(1_000),
        })
        .collect();
    h.accept(
        &alice(),
        Operation::BatchTransfer(BatchTransfer { transfers }),
    );
    for n in 160..168 {
        h.accept(&key(n), to(n + 1));
    }
    h.reject("delegation_too_deep", &bob(), to(160));
}

fn offices(h: &mut History) {
    let guardian = |appointed| {
        ProposalKind::Role(RoleChange {
            role: ElectedRole::Guardian,
            account: id_of(&bob()),
            appointed,
        })
    };
    let proposal = approve(h, guardian(true));
    h.reject(
        "not_queued",
        &operator(),
        Operation::CancelProposal(CancelProposal { proposal }),
    );
    h.reject(
        "not_enactable",
        &operator(),
        Operation::EnactProposal(EnactProposal { proposal }),
    );
    h.block(5_000, vec![]);
    h.reject(
        "not_cancelable",
        &operator(),
        Operation::CancelProposal(CancelProposal { proposal }),
    );
    h.block(2_000, vec![]);
    h.reject("in_office", &alice(), propose(guardian(true)));
    for appointed in [false, true, false] {
        pass(h, guardian(appointed));
    }
    h.reject("term_limit", &alice(), propose(guardian(true)));
    h.reject(
        "still_seated",
        &key(1),
        Operation::Unbond(Unbond {
            role: StakeRole::Validator,
            amount: Uftns(1),
        }),
    );
}

fn canaries(h: &mut History) {
    let margin = |sectors| canary(Parameter::HoldMarginMs, sectors);
    h.reject(
        "not_tunable",
        &alice(),
        propose(canary(Parameter::BaseFee, &[0])),
    );
    h.reject("canary_covers_mesh", &alice(), propose(margin(&[0, 1])));
    let id = pass(h, margin(&[0]));
    h.reject("canary_overlaps", &alice(), propose(margin(&[0])));
    h.reject("canary_measuring", &sector_voter(h.world()), report(id));
}

fn emergencies(h: &mut History) {
    let scope = Scope::Sector(SectorId(1));
    let denial = PolicyChange {
        target: PolicyTarget::Module(Hash::of(b"module")),
        denied: true,
    };
    let enact = |proposal| Operation::EnactProposal(EnactProposal { proposal });
    let proposal = open(h, ProposalKind::Policy(denial));
    h.accept(&operator(), enact(proposal));
    h.reject(
        "not_withdrawable",
        &alice(),
        Operation::WithdrawProposal(WithdrawProposal { proposal }),
    );
    h.reject(
        "denied",
        &alice(),
        Operation::EscrowOpen(escrow_terms(h.world(), 1, 60_000)),
    );
    h.block(5_000, vec![]);
    let freeze = approve(
        h,
        ProposalKind::Freeze(FreezeChange {
            scope,
            duration_ms: 600_000,
        }),
    );
    h.reject("guardian_suspended", &operator(), enact(freeze));
    h.block(5_000, vec![]);
    h.block(2_000, vec![]);
    h.reject(
        "frozen_by_proposal",
        &operator(),
        Operation::Thaw(Thaw {
            scope,
            reason: "x".into(),
        }),
    );
    pass(h, ProposalKind::Thaw(scope));
    let until = h.world().now().plus_ms(9_000);
    h.reject(
        "freeze_barred",
        &operator(),
        Operation::Freeze(Freeze {
            scope,
            reason: "x".into(),
            until,
        }),
    );
}
