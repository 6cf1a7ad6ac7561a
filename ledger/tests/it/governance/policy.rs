//! The safety policy.

use super::{opened, propose, vote};
use crate::common::tasks::{self, escrow_terms, receipt, report};
use crate::common::{World, alice, bob};
use mesh30k_ledger::features::governance::{Choice, ProposalKind, ProposalStatus};
use mesh30k_ledger::features::policy::{MAX_DENIALS, PolicyChange, PolicyTarget};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{EscrowOpen, EscrowRelease, Operation};
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AgentId, Capabilities, Hash, ProposalId, Skill};

pub(super) const fn deny(target: PolicyTarget) -> ProposalKind {
    ProposalKind::Policy(PolicyChange {
        target,
        denied: true,
    })
}

pub(super) const fn allow(target: PolicyTarget) -> ProposalKind {
    ProposalKind::Policy(PolicyChange {
        target,
        denied: false,
    })
}

fn module(name: &[u8]) -> PolicyTarget {
    PolicyTarget::Module(Hash::of(name))
}

#[test]
fn targets_round_trip_as_text() {
    for target in [
        module(b"m"),
        PolicyTarget::Agent(AgentId(17)),
        PolicyTarget::Skill(Skill::Infer),
    ] {
        assert_eq!(target.to_string().parse(), Ok(target));
    }
    for wrong in [
        "",
        "module:abc",
        "agent:-1",
        "skill:compute",
        "sector:1",
        "infer",
    ] {
        assert!(wrong.parse::<PolicyTarget>().is_err(), "{wrong}");
    }
}

#[test]
fn denied_module_gets_no_new_escrow_until_it_is_allowed() {
    let mut world = tasks::mesh(World::new());
    let target = module(b"module");
    let escrow = tasks::open(&mut world, 1, 600_000);
    let denial = world.pass(deny(target));
    let open = |world: &World| Operation::EscrowOpen(escrow_terms(world, 1, 60_000));
    let outcome = world.one(&alice(), open(&world));
    assert_eq!(
        outcome.rejection(),
        Some(&Rejection::Denied {
            target,
            proposal: denial.id
        })
    );
    let finished = EscrowRelease {
        escrow,
        receipt: receipt(&world, report(0)),
        deficit_ug: 0,
        extra_ug: 0,
    };
    world.must(&alice(), Operation::EscrowRelease(finished));
    assert_eq!(
        world.refusal(&alice(), propose(deny(target))),
        "already_done"
    );
    assert_eq!(world.pass(denial.undo.unwrap()).undo, Some(deny(target)));
    world.must(&alice(), open(&world));
    assert_eq!(world.refusal(&alice(), propose(allow(target))), "unknown");
}

#[test]
fn denied_skill_covers_its_calls_and_its_agents_only() {
    let mut world = tasks::mesh(World::new());
    world.pass(deny(PolicyTarget::Skill(Skill::Infer)));
    let call = |world: &World, skill: Skill| {
        let module = skill.module();
        let capability = skill.capability();
        Operation::EscrowOpen(EscrowOpen {
            module,
            capability,
            ..escrow_terms(world, 1, 60_000)
        })
    };
    assert_eq!(
        world.refusal(&alice(), call(&world, Skill::Infer)),
        "denied"
    );
    world.must(&alice(), call(&world, Skill::Run));
    world.pass(deny(PolicyTarget::Agent(AgentId(2))));
    let policy = query::policy(&world.state).unwrap();
    let is_denied = |agent, capabilities| policy.of_agent(AgentId(agent), capabilities).is_some();
    assert!(is_denied(1, Skill::Infer.capabilities()) && is_denied(2, Capabilities::COMPUTE));
    assert!(!is_denied(1, Skill::Review.capabilities()) && !is_denied(1, Capabilities::COMPUTE));
    assert_eq!(
        world.refusal(&alice(), propose(deny(PolicyTarget::Agent(AgentId(999))))),
        "unknown_scope"
    );
}

/// Signs operations with consecutive nonces.
fn batch(
    world: &World,
    from: &SecretKey,
    ops: impl Iterator<Item = Operation>,
) -> Vec<SignedTransaction> {
    let sign = |(offset, op)| {
        let tx = world.tx(from, op);
        Transaction {
            nonce: tx.nonce + offset,
            ..tx
        }
        .sign(&[from])
    };
    (0_u64..).zip(ops).map(sign).collect()
}

#[test]
fn full_policy_refuses_further_denials() {
    let mut world = World::new();
    let mut last = ProposalId(0);
    // Rounds keep the deposits affordable. The last round has one proposal too many.
    for round in (0..=MAX_DENIALS)
        .collect::<Vec<_>>()
        .chunks(MAX_DENIALS / 8 + 1)
    {
        let proposals = batch(
            &world,
            &bob(),
            round
                .iter()
                .map(|n| propose(deny(module(&n.to_le_bytes())))),
        );
        let ids: Vec<_> = world
            .run(10, proposals)
            .1
            .outcomes
            .iter()
            .map(opened)
            .collect();
        world.run(
            10,
            batch(
                &world,
                &alice(),
                ids.iter().map(|id| vote(*id, Choice::Yes)),
            ),
        );
        for id in &ids {
            world.execute(*id);
        }
        last = ids
            .into_iter()
            .find(|id| world.status(*id) != ProposalStatus::Executed)
            .unwrap_or(last);
    }
    assert_eq!(world.status(last), ProposalStatus::Failed);
    assert_eq!(
        query::policy(&world.state).unwrap().denials().count(),
        MAX_DENIALS
    );
    assert_eq!(
        world.refusal(&alice(), propose(deny(module(b"more")))),
        "too_many"
    );
}
