//! A host updates the class and the subscription of its attached agents.

use crate::common::{World, agents, alice, id_of, key, register};
use mesh30k_ledger::features::policy::{Denial, Policy};
use mesh30k_ledger::features::topology::{AgentRecord, TopologyChanges};
use mesh30k_ledger::operation::{AgentUpdate, MAX_AGENTS_PER_BATCH, Operation, UpdateAgents};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{
    AgentClass, AgentId, Capabilities, PolicyTarget, ProposalId, Skill, TimeMs,
};

/// Returns a ledger in which node 1 hosts the attached agent 1 and the built-in agent 2.
pub fn world() -> World {
    let mut world = World::new();
    let mut hosted = agents(0..2);
    hosted[0].capabilities = Skill::Run.capabilities();
    world.must(&key(1), register(None, hosted));
    world
}

/// Moves agents to class B.
pub fn update(ids: &[u64], is_subscriber: bool) -> Operation {
    let agents = ids.iter().map(|id| AgentUpdate {
        agent: AgentId(*id),
        class: AgentClass::B,
        is_subscriber,
    });
    Operation::UpdateAgents(UpdateAgents {
        agents: agents.collect(),
    })
}

fn record(world: &World) -> AgentRecord {
    query::agent(&world.state, AgentId(1)).unwrap().unwrap()
}

#[test]
fn update_changes_only_class_and_subscription() {
    let mut world = world();
    let unsubscribed = AgentRecord {
        class: AgentClass::B,
        ..record(&world)
    };
    let capabilities = unsubscribed.capabilities.union(Capabilities::ACTUATE);
    let signed = world.signed(&key(1), update(&[1], true));
    let changes = TopologyChanges::of(&world.run(10, vec![signed]).1.changes).unwrap();
    assert_eq!(
        changes.agents,
        [AgentRecord {
            capabilities,
            ..unsubscribed
        }]
    );
    assert_eq!(
        Skill::of(capabilities),
        Some(Skill::Run),
        "the safety policy denies by skill"
    );
    world.must(&key(1), update(&[1], false));
    assert_eq!(record(&world), unsubscribed);
}

#[test]
fn sponsor_can_pay_for_an_update() {
    let mut world = world();
    let before = world.balance(&id_of(&key(2)));
    assert!(
        world
            .sponsored(&key(1), update(&[1], true), 2)
            .is_executed()
    );
    assert!(world.balance(&id_of(&key(2))) < before);
    assert!(record(&world).capabilities.contains(Capabilities::ACTUATE));
}

#[test]
fn denial_of_run_covers_subscribers_without_a_skill() {
    let target = PolicyTarget::Skill(Skill::Run);
    let denial = Denial {
        target,
        proposal: ProposalId(1),
        since: TimeMs(0),
        is_provisional: false,
    };
    let policy = Policy::from_iter([denial]);
    assert_eq!(
        policy.of_agent(
            AgentId(1),
            Capabilities::ATTACHED.union(Capabilities::ACTUATE)
        ),
        Some(denial)
    );
    assert_eq!(policy.of_agent(AgentId(1), Capabilities::ACTUATE), None);
}

#[test]
fn invalid_batch_changes_nothing() {
    let mut world = world();
    let before = record(&world);
    let cases = [
        ("OutOfBounds", key(1), vec![]),
        ("OutOfBounds", key(1), vec![1; MAX_AGENTS_PER_BATCH + 1]),
        ("NodeMissing", alice(), vec![1]),
        ("WrongHost", key(2), vec![1]),
        ("NotCapable", key(1), vec![1, 2]),
        ("UnknownAgent", key(1), vec![1, 3]),
    ];
    for (expected, sender, ids) in cases {
        let outcome = world.one(&sender, update(&ids, true));
        assert!(
            format!("{:?}", outcome.rejection()).contains(expected),
            "{expected}: {outcome:?}"
        );
        assert_eq!(record(&world), before);
    }
}
