//! Table of invalid governance operations. Alice is the author of proposal 1, which is open.

use super::table::check;
use crate::common::{alice, bob, id_of, key, operator, region};
use crate::governance::propose;
use mesh30k_ledger::features::governance::{
    Assessment, CarbonTableChange, Choice, ProposalKind, Stream, TreasuryPayment,
};
use mesh30k_ledger::operation::*;
use mesh30k_ledger::types::{ProposalId, TimeMs, Uftns};

const OPEN: ProposalId = ProposalId(1);
const UNKNOWN: ProposalId = ProposalId(9);

#[test]
fn rejects_invalid_proposal_contents() {
    check(|_| {
        let text = || Propose::new("a", ProposalKind::Text);
        let pay = |amount, stream: Option<(u32, u64)>| {
            let stream = stream.map(|(payments, every_ms)| Stream { payments, every_ms });
            propose(ProposalKind::Treasury(TreasuryPayment {
                to: id_of(&bob()),
                amount: Uftns(amount),
                stream,
            }))
        };
        let tables = |source: &str, value: Option<u32>| {
            let intensities = value
                .map(|value| (region("DE"), Some(value)))
                .into_iter()
                .collect();
            let change = CarbonTableChange {
                source: source.into(),
                intensities,
                ..CarbonTableChange::default()
            };
            propose(ProposalKind::CarbonTables(change))
        };
        let long = Propose {
            description: "d".repeat(4_097),
            ..text()
        };
        vec![
            (
                "OutOfBounds { field: About",
                bob(),
                Operation::Propose(long),
            ),
            (
                "DeadlineTooFar",
                bob(),
                Operation::Propose(Propose {
                    not_before: Some(TimeMs(u64::MAX)),
                    ..text()
                }),
            ),
            ("ZeroAmount", bob(), pay(0, None)),
            ("TreasuryShort", bob(), pay(u64::MAX, None)),
            (
                "OutOfBounds { field: Payments",
                bob(),
                pay(9, Some((0, 60_000))),
            ),
            (
                "OutOfBounds { field: Payments",
                bob(),
                pay(9, Some((u32::MAX, 60_000))),
            ),
            ("OutOfBounds { field: Interval", bob(), pay(9, Some((2, 0)))),
            (
                "OutOfBounds { field: Interval",
                bob(),
                pay(9, Some((2, u64::MAX))),
            ),
            ("ZeroAmount", bob(), pay(2, Some((3, 60_000)))),
            (
                "Unknown(Stream",
                bob(),
                propose(ProposalKind::StopStream(OPEN)),
            ),
            ("OutOfBounds { field: Source", bob(), tables("", Some(1))),
            (
                "OutOfBounds { field: TableEntries",
                bob(),
                tables("x", None),
            ),
            (
                "OutOfBounds { field: Intensity",
                bob(),
                tables("x", Some(u32::MAX)),
            ),
        ]
    });
}

#[test]
fn rejects_invalid_actions_on_proposals() {
    check(|_| {
        let withdraw = |proposal| Operation::WithdrawProposal(WithdrawProposal { proposal });
        let cancel = |proposal| Operation::CancelProposal(CancelProposal { proposal });
        let delegate = |to| Operation::DelegateVotes(DelegateVotes { to, topic: None });
        let finding = |proposal, bytes| {
            Operation::AttachFinding(AttachFinding {
                proposal,
                assessment: Assessment::Sound,
                text: "f".repeat(bytes),
            })
        };
        let wordy = Vote {
            reason: "r".repeat(501),
            ..Vote::new(OPEN, Choice::No)
        };
        vec![
            ("OutOfBounds { field: Reason", bob(), Operation::Vote(wordy)),
            ("UnknownProposal", alice(), withdraw(UNKNOWN)),
            ("NotOwner { what: Proposal", bob(), withdraw(OPEN)),
            ("UnknownProposal", operator(), cancel(UNKNOWN)),
            ("NotQueued", operator(), cancel(OPEN)),
            ("Unknown(Delegate(", bob(), delegate(Some(id_of(&key(200))))),
            ("Unknown(Delegation", bob(), delegate(None)),
            ("DelegationCycle", bob(), delegate(Some(id_of(&bob())))),
            ("OutOfBounds { field: Finding", key(2), finding(OPEN, 0)),
            ("OutOfBounds { field: Finding", key(2), finding(OPEN, 2_001)),
            ("MissingRole", bob(), finding(OPEN, 1)),
            ("UnknownProposal", key(2), finding(UNKNOWN, 1)),
        ]
    });
}
