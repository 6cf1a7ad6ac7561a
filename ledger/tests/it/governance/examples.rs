//! One example of each governance operation and each kind of proposal, for the encoding and
//! bad-input tests.

use super::{propose, set};
use crate::common::{World, agents, alice, bob, genesis, id_of, key, operator, region, register};
use mesh30k_ledger::features::governance::canary::Measurement;
use mesh30k_ledger::features::governance::{
    Assessment, Canary, CarbonTableChange, FreezeChange, Metric, ParameterChange, PolicyChange,
    PolicyTarget, ProposalKind, Stream, Topic, TreasuryPayment,
};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    AttachFinding, CancelProposal, DelegateVotes, EnactProposal, Operation, Propose, ReportCanary,
    WithdrawProposal,
};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AgentId, ProposalId, Scope, SectorId, TimeMs, Uftns};

const CANARY: ProposalId = ProposalId(1);
const STREAM: ProposalId = ProposalId(2);
const QUEUED: ProposalId = ProposalId(3);
const OPEN: ProposalId = ProposalId(4);

/// Returns a ledger with two sectors and 100 FTNS in the treasury.
pub fn two_sectors(mut genesis: Genesis) -> World {
    genesis.parameters.set(Parameter::SectorCapacity, 10);
    genesis.pools.treasury = Uftns::ftns(100);
    let mut world = World::of(genesis);
    for n in 1..=2_u16 {
        world.must(&key(n as u8), register(None, agents(n * 10..n * 10 + 10)));
    }
    world
}

/// Returns a canary that sets a parameter to 40 for 5 s.
pub fn canary(parameter: Parameter, sectors: &[u32]) -> ProposalKind {
    let changes = vec![ParameterChange {
        parameter,
        value: 40,
    }];
    let sectors = sectors.iter().copied().map(SectorId);
    let sectors = sectors.collect();
    let metric = Metric::QuorumRate;
    ProposalKind::Canary(Canary {
        changes,
        sectors,
        metric,
        bound: 900_000,
        duration_ms: 5_000,
    })
}

pub fn stream(ftns: u64) -> ProposalKind {
    let stream = Some(Stream {
        payments: 3,
        every_ms: 60_000,
    });
    ProposalKind::Treasury(TreasuryPayment {
        to: id_of(&bob()),
        amount: Uftns::ftns(ftns),
        stream,
    })
}

pub const fn report(proposal: ProposalId) -> Operation {
    let measurement = Measurement {
        value: 950_000,
        samples: 30,
    };
    Operation::ReportCanary(ReportCanary {
        proposal,
        sector: SectorId(0),
        measurement,
    })
}

/// Returns a node's key that may report on sector 0.
pub fn sector_voter(world: &World) -> SecretKey {
    key(query::sector(&world.state, SectorId(0))
        .unwrap()
        .unwrap()
        .voters[0]
        .0 as u8)
}

/// Returns each example with its name and its sender.
fn all(voter: SecretKey) -> Vec<(&'static str, SecretKey, Operation)> {
    let text = Propose {
        description: "d".into(),
        not_before: Some(TimeMs(7)),
        ..Propose::new("a", ProposalKind::Text)
    };
    let tables = CarbonTableChange {
        source: "x".into(),
        intensities: [(region("DE"), Some(5))].into(),
        access: [(region("KE"), false)].into(),
        vulnerable: [(region("BD"), true)].into(),
    };
    let freeze = FreezeChange {
        scope: Scope::Sector(SectorId(1)),
        duration_ms: 9,
    };
    let operators = Operators {
        threshold: 1,
        keys: vec![bob().public()],
    };
    let denial = PolicyChange {
        target: PolicyTarget::Agent(AgentId(3)),
        denied: true,
    };
    let delegation = DelegateVotes {
        to: Some(id_of(&alice())),
        topic: Some(Topic::Safety),
    };
    let finding = AttachFinding {
        proposal: OPEN,
        assessment: Assessment::Concerns,
        text: "f".into(),
    };
    vec![
        ("propose.text", bob(), Operation::Propose(text)),
        (
            "propose.canary",
            bob(),
            propose(canary(Parameter::HoldMarginMs, &[1])),
        ),
        ("propose.treasury", bob(), propose(stream(6))),
        (
            "propose.stop_stream",
            bob(),
            propose(ProposalKind::StopStream(STREAM)),
        ),
        (
            "propose.carbon_tables",
            bob(),
            propose(ProposalKind::CarbonTables(tables)),
        ),
        (
            "propose.freeze",
            bob(),
            propose(ProposalKind::Freeze(freeze)),
        ),
        (
            "propose.thaw",
            bob(),
            propose(ProposalKind::Thaw(Scope::Global)),
        ),
        (
            "propose.operators",
            bob(),
            propose(ProposalKind::Operators(operators)),
        ),
        (
            "propose.policy",
            bob(),
            propose(ProposalKind::Policy(denial)),
        ),
        (
            "withdraw_proposal",
            alice(),
            Operation::WithdrawProposal(WithdrawProposal { proposal: OPEN }),
        ),
        (
            "delegate_votes",
            bob(),
            Operation::DelegateVotes(delegation),
        ),
        ("attach_finding", key(2), Operation::AttachFinding(finding)),
        (
            "cancel_proposal",
            operator(),
            Operation::CancelProposal(CancelProposal { proposal: QUEUED }),
        ),
        (
            "enact_proposal",
            operator(),
            Operation::EnactProposal(EnactProposal { proposal: OPEN }),
        ),
        ("report_canary", voter, report(CANARY)),
    ]
}

pub fn encodings() -> impl Iterator<Item = (&'static str, Operation)> {
    all(key(1)).into_iter().map(|(name, _, op)| (name, op))
}

/// Returns a ledger, and the examples with their senders. Any one of them succeeds on that ledger.
pub fn valid() -> (World, Vec<(SecretKey, Operation)>) {
    let mut world = two_sectors(genesis());
    world.pass(canary(Parameter::HoldMarginMs, &[0]));
    world.pass(stream(3));
    world.approve(set(&[(Parameter::ClusterSize, 9)]));
    world.end_vote(QUEUED);
    world.open(
        &alice(),
        ProposalKind::Freeze(FreezeChange {
            scope: Scope::Global,
            duration_ms: 9_000,
        }),
    );
    let examples = all(sector_voter(&world))
        .into_iter()
        .map(|(_, sender, op)| (sender, op))
        .collect();
    (world, examples)
}
