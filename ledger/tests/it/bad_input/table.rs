//! Table of invalid operations. Each case lists the expected rejection, the sender and the
//! operation.

use super::scene::{Scene, refused, scene};
use crate::common::tasks::{escrow_terms, receipt, report};
use crate::common::{
    agent_key, alice, bob, id_of, key, operator, prove, region, two_headers, two_votes,
};
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::features::governance::{Choice, CreditImport, ProposalKind, SeatChange};
use mesh30k_ledger::finality::Equivocation;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::operation::*;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::types::*;

pub type Case = (&'static str, SecretKey, Operation);

pub fn check(cases: impl Fn(&Scene) -> Vec<Case>) {
    let scene = scene();
    for (expected, who, op) in cases(&scene) {
        let found = refused(&scene, &who, op.clone());
        assert!(
            found.starts_with(expected),
            "{op:?}: expected {expected}, found {found}"
        );
    }
}

/// Returns an invalid public key: no point on the curve has y = 2.
fn off_curve() -> PublicKey {
    let mut key = [0; 32];
    key[0] = 2;
    PublicKey(key)
}

#[test]
fn rejects_invalid_transfers() {
    check(|_| {
        let to = id_of(&bob());
        let pay = |amount, memo: &str| {
            Operation::Transfer(Transfer {
                to,
                amount: Uftns(amount),
                memo: memo.into(),
            })
        };
        let batch = |amounts: &[u64]| {
            let transfers = amounts
                .iter()
                .map(|amount| TransferItem {
                    to,
                    amount: Uftns(*amount),
                })
                .collect();
            Operation::BatchTransfer(BatchTransfer { transfers })
        };
        vec![
            ("ZeroAmount", alice(), pay(0, "")),
            ("Overdrawn", alice(), pay(u64::MAX, "")),
            (
                "OutOfBounds { field: Memo",
                alice(),
                pay(1, &"m".repeat(129)),
            ),
            // The memo is checked before the amount.
            (
                "OutOfBounds { field: Memo",
                alice(),
                pay(0, &"m".repeat(129)),
            ),
            ("OutOfBounds { field: Transfers", alice(), batch(&[])),
            (
                "OutOfBounds { field: Transfers",
                alice(),
                batch(&[1; 1_001]),
            ),
            ("ZeroAmount", alice(), batch(&[1, 0])),
            ("Overdrawn", alice(), batch(&[1, u64::MAX])),
        ]
    });
}

#[test]
fn rejects_invalid_bonds_and_evidence() {
    check(|scene| {
        let bond = |amount| {
            Operation::Bond(Bond {
                role: StakeRole::Host,
                amount: Uftns(amount),
            })
        };
        let unbond = |role, amount| {
            Operation::Unbond(Unbond {
                role,
                amount: Uftns(amount),
            })
        };
        let context = scene.world.context;
        let same = |shown| match shown {
            Equivocation::Votes { first, .. } => Equivocation::Votes {
                first,
                second: first,
            },
            Equivocation::Headers { first, .. } => Equivocation::Headers {
                first,
                second: first,
            },
        };
        vec![
            ("ZeroAmount", alice(), bond(0)),
            ("Overdrawn", alice(), bond(u64::MAX)),
            ("ZeroAmount", bob(), unbond(StakeRole::Reviewer, 0)),
            ("BondTooSmall", bob(), unbond(StakeRole::Reviewer, 500_001)),
            ("BondTooSmall", bob(), unbond(StakeRole::Host, 1)),
            (
                "BondTooSmall",
                alice(),
                unbond(StakeRole::Reviewer, u64::MAX),
            ),
            (
                "BadEvidence(VotesIdentical",
                bob(),
                prove(same(two_votes(context, 2, 7))),
            ),
            (
                "BadEvidence(HeadersIdentical",
                bob(),
                prove(same(two_headers(context, 2, 7))),
            ),
        ]
    });
}

#[test]
fn rejects_invalid_escrow_operations() {
    check(|scene| {
        let open = |parts, amount, deadline| {
            Operation::EscrowOpen(EscrowOpen {
                parts,
                amount_per_part: Uftns(amount),
                reserve_per_part: Uftns(1),
                release_deadline: deadline,
                ..escrow_terms(&scene.world, 1, 1)
            })
        };
        let soon = scene.world.now().plus_ms(9_000);
        let needing = |capability| match open(0, 0, soon) {
            Operation::EscrowOpen(op) => Operation::EscrowOpen(EscrowOpen {
                capability: Capabilities(capability),
                ..op
            }),
            other => other,
        };
        let release = |escrow, report| {
            Operation::EscrowRelease(EscrowRelease {
                escrow,
                receipt: receipt(&scene.world, report),
                deficit_ug: 0,
                extra_ug: 0,
            })
        };
        let absurd = TaskReport {
            intensity_mg_per_kwh: Some(u64::MAX),
            ..report(1)
        };
        vec![
            // The required capability is checked first.
            ("BadCapability", alice(), needing(0)),
            ("BadCapability", alice(), needing(6)),
            ("BadCapability", alice(), needing(u64::MAX)),
            ("OutOfBounds { field: Parts", alice(), open(0, 1, soon)),
            (
                "OutOfBounds { field: Parts",
                alice(),
                open(u32::MAX, 1, soon),
            ),
            ("DeadlinePassed", alice(), open(1, 1, TimeMs(0))),
            ("DeadlineTooFar", alice(), open(1, 1, TimeMs(u64::MAX))),
            ("AmountOverflow", alice(), open(2, u64::MAX, soon)),
            (
                "ReserveShort { needed: Uftns(5), reserved: Uftns(1)",
                alice(),
                open(1, 1, soon),
            ),
            (
                "ReserveShort { needed: Uftns(35000), reserved: Uftns(1)",
                bob(),
                open(1, 100_000, soon),
            ),
            ("UnknownEscrow", alice(), release(Hash::ZERO, report(1))),
            ("NotOpener", bob(), release(scene.task, report(1))),
            (
                "OutOfBounds { field: Intensity",
                alice(),
                release(scene.task, absurd),
            ),
        ]
    });
}

/// No value of a metered quantity can overflow a charge, or raise it above the reserve.
#[test]
fn extreme_work_costs_at_most_the_reserve() {
    let Scene {
        world,
        task: escrow,
        ..
    } = scene();
    for (amount, carbon) in [(0, Uftns::ZERO), (u64::MAX, crate::common::tasks::RESERVE)] {
        let report = TaskReport {
            fuel: amount,
            tokens: amount,
            energy_mj: !amount,
            ..report(1)
        };
        let op = Operation::EscrowRelease(EscrowRelease {
            escrow,
            receipt: receipt(&world, report),
            deficit_ug: 0,
            extra_ug: 0,
        });
        let outcome = world
            .try_run(1, vec![world.signed(&alice(), op)])
            .unwrap()
            .1
            .outcomes
            .remove(0);
        let Outcome::Executed {
            effect: Effect::PartReleased(part),
            ..
        } = outcome
        else {
            panic!("{outcome}")
        };
        assert_eq!((part.price.carbon, part.credits_ug), (carbon, 0));
    }
}

#[test]
fn rejects_invalid_key_rotations() {
    check(|_| {
        let keys = |n: u8| -> Vec<PublicKey> { (1..=n).map(|n| key(n).public()).collect() };
        let raw = |threshold, keys| {
            Operation::RotateKey(RotateKey::Account(KeyPolicy {
                threshold,
                keys: Vec::into(keys),
            }))
        };
        let policy = |threshold, keys| {
            Operation::RotateKey(RotateKey::Account(KeyPolicy::new(threshold, keys)))
        };
        let host = |key| Operation::RotateKey(RotateKey::Host(key));
        let agent = |agent, key| {
            Operation::RotateKey(RotateKey::Agent {
                agent: AgentId(agent),
                key,
            })
        };
        let none = off_curve();
        let same = vec![key(1).public(), key(1).public()];
        vec![
            ("OutOfBounds { field: Keys", alice(), raw(1, vec![])),
            ("OutOfBounds { field: Keys", alice(), policy(1, keys(17))),
            (
                "OutOfBounds { field: Threshold",
                alice(),
                policy(0, keys(2)),
            ),
            (
                "OutOfBounds { field: Threshold",
                alice(),
                policy(3, keys(2)),
            ),
            (
                "OutOfBounds { field: Threshold",
                alice(),
                policy(u8::MAX, keys(16)),
            ),
            ("BadKey", alice(), policy(1, vec![none])),
            ("KeyOrder", alice(), raw(1, same)),
            ("AlreadyDone", alice(), policy(1, vec![alice().public()])),
            ("BadKey", key(1), host(none)),
            ("NodeMissing", alice(), host(key(9).public())),
            ("AlreadyDone", key(1), host(key(1).public())),
            ("BadKey", key(1), agent(1, none)),
            ("UnknownAgent", key(1), agent(0, key(9).public())),
            ("UnknownAgent", key(1), agent(u64::MAX, key(9).public())),
            ("NotOwner { what: Agent", bob(), agent(1, key(9).public())),
            ("AlreadyDone", key(1), agent(1, agent_key(0).public())),
        ]
    });
}

#[test]
fn rejects_invalid_carbon_operations_and_declarations() {
    check(|scene| {
        let now = scene.world.now();
        let zone = Zone::from(region("DE"));
        let report = |mg_per_kwh| Operation::ReportIntensity(ReportIntensity { zone, mg_per_kwh });
        let give = |to, amount_ug| Operation::TransferCredits(TransferCredits { to, amount_ug });
        let retire = |amount_ug| Operation::RetireCredits(RetireCredits { amount_ug });
        let declare = |what| {
            Operation::Declare(Declare {
                what,
                evidence: Hash::ZERO,
            })
        };
        let confirm = |who: &SecretKey, what| {
            Operation::Attest(Attest {
                account: id_of(who),
                what,
            })
        };
        let signal = |until| {
            Operation::SignalEmergency(SignalEmergency {
                region: region("BD"),
                kind: Disaster::Flood,
                until,
            })
        };
        vec![
            ("OutOfBounds { field: Intensity", key(1), report(u64::MAX)),
            ("MissingRole", alice(), report(1)),
            // The value is checked before the sender's role.
            ("OutOfBounds { field: Intensity", alice(), report(u64::MAX)),
            (
                "OutOfBounds { field: Credits",
                alice(),
                give(id_of(&bob()), 0),
            ),
            ("SelfReference", alice(), give(id_of(&alice()), 1)),
            ("CreditsShort", bob(), give(id_of(&alice()), u64::MAX)),
            ("CreditsShort", alice(), give(id_of(&bob()), 1)),
            ("OutOfBounds { field: Credits", alice(), retire(0)),
            (
                "CreditsShort { needed_ug: 3751, held_ug: 3750",
                bob(),
                retire(3_751),
            ),
            ("CreditsShort", bob(), retire(u64::MAX)),
            ("DeadlinePassed", key(1), signal(Some(now))),
            ("DeadlineTooFar", key(1), signal(Some(TimeMs(u64::MAX)))),
            ("MissingRole", alice(), signal(None)),
            (
                "AlreadyDone(RegionAttested",
                alice(),
                declare(Declaration::Region(region("KE"))),
            ),
            (
                "OutOfBounds { field: RenewableShare",
                key(1),
                declare(Declaration::RenewablePpm(1_000_001)),
            ),
            (
                "OutOfBounds { field: RenewableShare",
                alice(),
                declare(Declaration::RenewablePpm(u32::MAX)),
            ),
            (
                "NodeMissing",
                alice(),
                declare(Declaration::RenewablePpm(0)),
            ),
            (
                "AlreadyDone(RenewableShareSet",
                key(2),
                declare(Declaration::RenewablePpm(500_000)),
            ),
            ("NodeMissing", alice(), declare(Declaration::Zone(zone))),
            // Checks run in this order: the declared value, the sender's role, self-attestation.
            (
                "Unknown(Declaration",
                key(1),
                confirm(&key(1), Declaration::RenewablePpm(1)),
            ),
            (
                "MissingRole",
                operator(),
                confirm(&operator(), Declaration::Region(region("BD"))),
            ),
            (
                "SelfReference(Endorse",
                key(4),
                confirm(&key(4), Declaration::Purpose(Purpose::Education)),
            ),
            (
                "Unknown(",
                key(2),
                confirm(&key(1), Declaration::RenewablePpm(700_001)),
            ),
            (
                "Unknown(",
                key(2),
                confirm(&operator(), Declaration::Region(region("KE"))),
            ),
            (
                "Unknown(",
                key(2),
                confirm(&bob(), Declaration::Region(region("KE"))),
            ),
        ]
    });
}

#[test]
fn rejects_invalid_proposals_votes_and_freezes() {
    check(|scene| {
        let now = scene.world.now();
        let propose = |title: &str, kind| Operation::Propose(Propose::new(title, kind));
        let none = || ProposalKind::Parameter(vec![]);
        let import = |amount_ug| CreditImport {
            to: id_of(&bob()),
            amount_ug,
            source: "x".into(),
        };
        let vote = |proposal| Operation::Vote(Vote::new(ProposalId(proposal), Choice::Yes));
        let freeze = |scope, reason: &str, until| {
            Operation::Freeze(Freeze {
                scope,
                reason: reason.into(),
                until,
            })
        };
        let thaw = |scope| {
            Operation::Thaw(Thaw {
                scope,
                reason: "x".into(),
            })
        };
        let agent = |n| Scope::Agent(AgentId(n));
        vec![
            ("OutOfBounds { field: Title", bob(), propose("", none())),
            (
                "OutOfBounds { field: Title",
                bob(),
                propose(&"t".repeat(201), none()),
            ),
            ("OutOfBounds { field: Changes", bob(), propose("a", none())),
            (
                "OutOfBounds { field: Credits",
                bob(),
                propose("a", ProposalKind::CreditImport(import(0))),
            ),
            (
                "OutOfBounds { field: Credits",
                bob(),
                propose("a", ProposalKind::CreditImport(import(u64::MAX))),
            ),
            (
                "BadKey",
                bob(),
                propose(
                    "a",
                    ProposalKind::Seat(SeatChange {
                        node: NodeId(1),
                        key: Some(off_curve()),
                    }),
                ),
            ),
            ("UnknownProposal", bob(), vote(0)),
            ("UnknownProposal", bob(), vote(u64::MAX)),
            (
                "OutOfBounds { field: Reason",
                operator(),
                freeze(Scope::Global, "", now.plus_ms(1_000)),
            ),
            (
                "DeadlinePassed",
                operator(),
                freeze(Scope::Global, "x", now),
            ),
            (
                "DeadlineTooFar",
                operator(),
                freeze(Scope::Global, "x", TimeMs(u64::MAX)),
            ),
            (
                "NotEnoughOperators",
                alice(),
                freeze(Scope::Global, "x", now.plus_ms(1_000)),
            ),
            (
                "UnknownScope",
                operator(),
                freeze(agent(u64::MAX), "x", now.plus_ms(1_000)),
            ),
            ("NotFrozen", operator(), thaw(Scope::Global)),
            ("NotFrozen", operator(), thaw(agent(1))),
        ]
    });
}
