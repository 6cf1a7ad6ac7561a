//! In-process tests with several nodes: real gossip, lanes and Raft over a memory transport, and a
//! ledger without consensus.

pub(super) mod until;
mod world;

use std::collections::BTreeSet;
use std::time::Duration;

use mesh30k_consensus::raft::OffenceKind;
use mesh30k_ledger::features::freeze::FreezeCommandError;
use mesh30k_ledger::operation::{Freeze, Operation, Thaw};
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{ClusterId, NodeId, Scope, SectorId, TimeMs};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::conflict::Quarantine;
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::freeze::orders::closes_at;
use mesh30k_membership_core::lead::Lease;
use mesh30k_p2p::{RequestError, ValidationResult};
use mesh30k_runtime::lanes;

use super::{FreezeError, MeshHandle};
use until::until;
use world::{AGENTS_EACH, TestNode, World};

const SECTOR: SectorId = SectorId(0);
const CLUSTER: ClusterId = ClusterId {
    sector: SECTOR,
    index: 0,
};
/// Nodes 1 to 4 host agents, and the first three are the sector's voters. Node 5 hosts no agents.
const HOSTS: u64 = 4;

fn active_in(mesh: &MeshHandle) -> usize {
    mesh.tree_now()
        .sectors
        .first()
        .map_or(0, |sector| sector.active)
}

fn agreed_coordinator<'a>(nodes: impl IntoIterator<Item = &'a TestNode>) -> Option<(u64, NodeId)> {
    let words: Option<BTreeSet<_>> = nodes
        .into_iter()
        .map(|node| node.handle().coordinator_of(SECTOR))
        .collect();
    let words = words?;
    words
        .first()
        .filter(|_| words.len() == 1)
        .map(|word| (word.term, word.node))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sector_forms_and_fails_over_to_new_coordinator() {
    let world = World::new(5, HOSTS);
    let mut nodes = world.start().await;
    let all = usize::try_from(HOSTS).unwrap() * AGENTS_EACH;
    let forming = Duration::from_secs(15);
    until("one coordinator, known to all", forming, || {
        agreed_coordinator(&nodes).is_some()
    })
    .await;
    until("every replica shows every agent active", forming, || {
        nodes
            .iter()
            .take(4)
            .all(|node| active_in(node.handle()) == all)
    })
    .await;
    until("all replicas agree on the cluster lead", forming, || {
        let leads: BTreeSet<_> = nodes
            .iter()
            .take(4)
            .map(|node| node.handle().lead_of(CLUSTER))
            .collect();
        leads.len() == 1 && !leads.contains(&None)
    })
    .await;
    let is_ready = |mesh: &MeshHandle| mesh.not_ready().is_empty() && mesh.unformed().is_empty();
    until("all are ready", forming, || {
        nodes.iter().all(|node| is_ready(node.handle()))
    })
    .await;
    let outsider = nodes.last().unwrap().handle().tree().await;
    assert_eq!(
        outsider.sectors.first().map(|sector| sector.active),
        Some(all),
        "a node without a replica fetches the sector"
    );
    let best = mesh30k_membership_core::registry::Query {
        n: 1,
        state: None,
        ..Default::default()
    };
    let first = nodes[0].handle().found(&best).await[0].agent;
    let others = nodes[0]
        .handle()
        .found_where(&best, |record| record.agent != first)
        .await;
    assert!(
        others.len() == 1 && others[0].agent != first,
        "the filter applies before the limit"
    );

    let (term, dead) = agreed_coordinator(&nodes).unwrap();
    let position = nodes
        .iter()
        .position(|node| node.handle().me() == dead)
        .unwrap();
    let witness = nodes
        .iter()
        .position(|node| node.handle().me() == NodeId(4))
        .unwrap();
    let heard = nodes[witness]
        .handle()
        .sectors()
        .registry()
        .committed(SECTOR, NodeId(4));
    nodes.remove(position).crash().await;
    until(
        "a new coordinator is elected in a later term",
        Duration::from_secs(15),
        || agreed_coordinator(&nodes).is_some_and(|(later, node)| later > term && node != dead),
    )
    .await;
    until(
        "a live node leads the cluster and heartbeats resume",
        Duration::from_secs(20),
        || {
            nodes
                .iter()
                .filter(|node| node.handle().me() != NodeId(5))
                .all(|node| {
                    let mesh = node.handle();
                    mesh.lead_of(CLUSTER).is_some_and(|(lead, _)| lead != dead)
                        && mesh.sectors().registry().committed(SECTOR, NodeId(4)) > heard
                })
        },
    )
    .await;
}

/// Waits until the sector has formed. Returns its coordinator and another voter.
async fn formed(nodes: &[TestNode]) -> (&TestNode, &TestNode) {
    until(
        "all nodes know the coordinator and a lease",
        Duration::from_secs(30),
        || {
            agreed_coordinator(nodes).is_some()
                && nodes
                    .iter()
                    .all(|node| node.handle().lead_of(CLUSTER).is_some())
        },
    )
    .await;
    let coordinator = nodes.iter().find(|node| is_coordinator(node)).unwrap();
    (
        coordinator,
        nodes.iter().find(|node| !is_coordinator(node)).unwrap(),
    )
}

fn is_coordinator(node: &TestNode) -> bool {
    node.handle()
        .sectors()
        .voter_groups()
        .coordinated()
        .contains(&SECTOR)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn coordinator_steps_down_although_it_does_not_follow_its_successor() {
    let nodes = World::new(3, 3).start().await;
    let (old, next) = formed(&nodes).await;
    let group = old.group();
    let successor = next.handle().me().0;
    // The old leader now refuses every request from its successor for 40 s.
    group.suspend(successor, OffenceKind::Stalled, group.term(), String::new());
    group.transfer_leader(successor).await.unwrap();
    until(
        "the old coordinator steps down",
        Duration::from_secs(20),
        || !is_coordinator(old),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_restarts_after_a_storage_error() {
    let nodes = World::new(3, 3).start().await;
    let (full, _) = formed(&nodes).await;
    let term = full.group().term();
    let patience = Duration::from_secs(30);
    full.fill_disk(true);
    until("the coordinator steps down", patience, || {
        !is_coordinator(full)
    })
    .await;
    full.fill_disk(false);
    until(
        "its voter applies entries of a later term",
        patience,
        || {
            let voter_state = full.handle().sectors().voter_groups().state(SECTOR);
            voter_state.is_some_and(|voter_state| voter_state.lock().state.applied().term > term)
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_only_voter_of_private_mesh_keeps_its_registry_current() {
    let mut world = World::new(4, HOSTS);
    world.is_membership_closed = true;
    let nodes = world.start().await;
    let (_, voter) = formed(&nodes).await;
    voter.group().set_read_only(true);
    let sectors = voter.handle().sectors();
    let voter_state = sectors.voter_groups().state(SECTOR).unwrap();
    until(
        "the replica is ahead of the voter",
        Duration::from_secs(30),
        || {
            let version = sectors.registry().version(SECTOR);
            version > voter_state.lock().state.applied()
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_gets_changes_but_no_routine_heartbeats_across_a_failover() {
    let mut world = World::new(5, 5);
    world.is_membership_closed = true;
    let mut nodes = world.start().await;
    let patience = Duration::from_secs(60);
    let first = formed(&nodes).await.0.handle().me();
    let reader = nodes.pop().unwrap();
    let host = nodes.pop().unwrap();
    let registry = reader.handle().sectors().registry();
    let host_id = host.handle().me();
    let agent = host.reports.lock()[0].agent;
    let state = || registry.snapshot().state(agent, reader.handle().now());

    host.reports.lock()[0].state = AgentState::Frozen;
    until("the reader sees the freeze", patience, || {
        state() == Some(AgentState::Frozen)
    })
    .await;

    // The host learns of its commits, although nobody gets the heartbeats themselves.
    until("a heartbeat is left out", patience, || {
        let own = host.handle().sectors().registry();
        let stored = own.view(SECTOR).host(host_id).map(|it| it.sequence);
        stored.is_some_and(|stored| stored < own.committed(SECTOR, host_id))
    })
    .await;

    let position = nodes.iter().position(|node| node.handle().me() == first);
    nodes.remove(position.unwrap()).crash().await;
    host.reports.lock()[0].state = AgentState::Active;
    until("the next coordinator sends the thaw", patience, || {
        state() == Some(AgentState::Active)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_node_follows_failover_without_a_replica() {
    let mut nodes = World::new(4, HOSTS).start().await;
    let patience = Duration::from_secs(60);
    let ordinary = nodes.pop().unwrap();
    ordinary.set_hubs(&[1, 2, 3]);
    let mesh = ordinary.handle();
    let all = usize::try_from(HOSTS).unwrap() * AGENTS_EACH;
    until("the ordinary node is ready", patience, || {
        mesh.sectors().registry().kept().is_empty()
            && mesh.not_ready().is_empty()
            && mesh.unformed().is_empty()
    })
    .await;
    until("a voter shows every agent active", patience, || {
        active_in(nodes[0].handle()) == all
    })
    .await;
    until("the voters agree on a coordinator", patience, || {
        agreed_coordinator(&nodes).is_some()
    })
    .await;

    let (term, dead) = agreed_coordinator(&nodes).unwrap();
    nodes
        .remove(
            nodes
                .iter()
                .position(|node| node.handle().me() == dead)
                .unwrap(),
        )
        .crash()
        .await;
    until("the feed names the new coordinator", patience, || {
        mesh.coordinator_of(SECTOR)
            .is_some_and(|new| new.term > term && new.node != dead)
    })
    .await;
    let committed = mesh.sectors().registry().committed(SECTOR, mesh.me());
    let later = mesh.coordinator_of(SECTOR).unwrap().term;
    until(
        "the feed has a new lease and a new heartbeat",
        patience,
        || {
            mesh.lead_of(CLUSTER)
                .is_some_and(|(lead, tenure)| lead != dead && tenure.fencing.term >= later)
                && mesh.sectors().registry().committed(SECTOR, mesh.me()) > committed
        },
    )
    .await;
    assert!(
        mesh.sectors().registry().version(SECTOR).term < later,
        "an ordinary node must not follow the registry"
    );

    ordinary.set_hubs(&[]);
    until("the node replicates its sector again", patience, || {
        mesh.sectors().registry().version(SECTOR).term >= later
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_node_rejects_forged_lease_and_quarantine() {
    let mut nodes = World::new(4, HOSTS).start().await;
    let patience = Duration::from_secs(60);
    let ordinary = nodes.pop().unwrap();
    until(
        "the voters know the coordinator and a lease",
        patience,
        || {
            agreed_coordinator(&nodes).is_some()
                && nodes
                    .iter()
                    .all(|node| node.handle().lead_of(CLUSTER).is_some())
        },
    )
    .await;
    let liar = nodes
        .iter()
        .map(|node| node.handle().sectors())
        .find(|it| it.voter_groups().coordinated().is_empty())
        .unwrap();
    let real = liar.leases().lease_of(CLUSTER).unwrap();
    let false_lead = NodeId(99);
    let fencing = FencingToken::new(real.fencing.term, u64::MAX);
    let until_then = liar.transport().now().plus_us(50_000_000);
    let quarantine = Quarantine {
        since: fencing,
        agents: liar
            .transport()
            .roster()
            .load()
            .agents
            .keys()
            .copied()
            .collect(),
    };
    liar.registry().forge(
        Lease {
            lead: false_lead,
            until: until_then,
            fencing,
            ..real
        },
        quarantine,
    );

    // The node polls its first hub first.
    let mut hubs = [1, 2, 3];
    hubs.sort_by_key(|hub| NodeId(*hub) != liar.transport().me());
    ordinary.set_hubs(&hubs);
    let sectors = ordinary.handle().sectors();
    until("the feed names the real lead", patience, || {
        let has_feed = sectors.feeds().second_hub(SECTOR).is_some();
        let lead = sectors.leases().lease_of(CLUSTER).map(|it| it.lead);
        assert_ne!(lead, Some(false_lead));
        assert_eq!(sectors.registry().quarantined(), BTreeSet::new());
        has_feed && lead.is_some()
    })
    .await;
    assert!(
        !liar.registry().quarantined().is_empty(),
        "the hub must have lied throughout"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_node_leaves_a_hub_that_hides_a_quarantine() {
    let mut nodes = World::new(4, HOSTS).start().await;
    let ordinary = nodes.pop().unwrap();
    until(
        "the voters know the coordinator and a lease",
        Duration::from_secs(60),
        || {
            agreed_coordinator(&nodes).is_some()
                && nodes
                    .iter()
                    .all(|node| node.handle().lead_of(CLUSTER).is_some())
        },
    )
    .await;
    let (_, hider) = agreed_coordinator(&nodes).unwrap();
    for voter in nodes
        .iter()
        .map(|node| node.handle().sectors())
        .filter(|voter| voter.transport().me() != hider)
    {
        let lease = voter.leases().lease_of(CLUSTER).unwrap();
        let since = FencingToken::new(lease.fencing.term, u64::MAX);
        voter.registry().forge(
            lease,
            Quarantine {
                since,
                agents: voter
                    .transport()
                    .roster()
                    .load()
                    .agents
                    .keys()
                    .copied()
                    .collect(),
            },
        );
    }

    let mut hubs = [1, 2, 3];
    hubs.sort_by_key(|hub| NodeId(*hub) != hider);
    ordinary.set_hubs(&hubs);
    let sectors = ordinary.handle().sectors();
    // A regular turn takes 60 s.
    until(
        "the feed has the quarantine",
        Duration::from_secs(40),
        || !sectors.registry().quarantined().is_empty(),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_waits_for_failover_despite_reconnected_hosts() {
    let mut nodes = World::new(5, HOSTS).start().await;
    until(
        "one coordinator, known to all",
        Duration::from_secs(15),
        || agreed_coordinator(&nodes).is_some(),
    )
    .await;
    let asker = nodes[4].handle().clone();
    let (_, dead) = agreed_coordinator(&nodes).unwrap();
    nodes
        .remove(
            nodes
                .iter()
                .position(|node| node.handle().me() == dead)
                .unwrap(),
        )
        .crash()
        .await;
    until(
        "the crashed coordinator is disconnected",
        Duration::from_secs(15),
        || !asker.transport().reaches(dead),
    )
    .await;
    for host in 1..=HOSTS {
        asker.departures.note(NodeId(host));
    }

    let plan = serde_json::from_value(serde_json::json!({ "purpose": "action" })).unwrap();
    let is_held = tokio::time::timeout(Duration::from_millis(900), asker.await_failover(&plan))
        .await
        .is_err();
    assert!(
        is_held || asker.holder_of(Scope::Sector(SECTOR)) != Some(dead),
        "the plan would go to node {dead}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacing_absent_voter_restores_fault_tolerance() {
    let world = World::new(5, HOSTS);
    let mut nodes = world.start().await;
    let forming = Duration::from_secs(15);
    until("one coordinator, known to all", forming, || {
        agreed_coordinator(&nodes).is_some()
    })
    .await;
    assert_eq!(nodes[0].voters(), [1, 2, 3].into());
    nodes.remove(1).crash().await;
    world.say_away(&[1, 3], NodeId(2), &nodes);
    let next = [1, 3, 4].into();
    until(
        "node 4 replaces node 2 as voter",
        Duration::from_secs(30),
        || nodes.iter().take(3).all(|node| node.voters() == next),
    )
    .await;
    nodes.remove(1).crash().await;
    let heard = nodes[0]
        .handle()
        .sectors()
        .registry()
        .committed(SECTOR, NodeId(4));
    until(
        "two of three voters commit heartbeats without nodes 2 and 3",
        Duration::from_secs(30),
        || {
            nodes[0]
                .handle()
                .sectors()
                .registry()
                .committed(SECTOR, NodeId(4))
                > heard
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn freeze_applies_on_receipt_and_thaw_reaches_all_nodes() {
    let world = World::new(3, 3);
    let nodes = world.start().await;
    until(
        "all nodes are synchronised and agree on a coordinator",
        Duration::from_secs(15),
        || {
            nodes.iter().all(|node| node.handle().clock().is_synced())
                && agreed_coordinator(&nodes).is_some()
        },
    )
    .await;
    let is_frozen = |node: &TestNode| {
        let mesh = node.handle();
        mesh.freezes()
            .view()
            .covers(Scope::Cluster(CLUSTER), mesh.now())
    };
    let until_ms = TimeMs(mesh30k_runtime::clock::wall_ms() + 60_000);
    let scope = Scope::Sector(SECTOR);
    let reason = "drill".to_owned();
    let freeze = Operation::Freeze(Freeze {
        scope,
        reason: reason.clone(),
        until: until_ms,
    });
    let signed = world.signed(freeze, 0);
    nodes[0].handle().freezes().submit(signed.clone()).unwrap();
    assert!(
        is_frozen(&nodes[0]),
        "the freeze applies immediately on the submitting node"
    );
    until(
        "the freeze reaches all nodes",
        Duration::from_secs(3),
        || nodes.iter().all(is_frozen),
    )
    .await;
    let thaw = world.signed(
        Operation::Thaw(Thaw {
            scope,
            reason: reason.clone(),
        }),
        1,
    );
    nodes[1].handle().freezes().submit(thaw).unwrap();
    until("the thaw reaches all nodes", Duration::from_secs(3), || {
        nodes.iter().all(|node| !is_frozen(node))
    })
    .await;
    let _ = nodes[2].handle().freezes().on_gossip(&signed.to_bytes());
    assert!(
        !is_frozen(&nodes[2]),
        "a recorded command must not be applied again"
    );
    let stranger = world.signed_by_non_operator(Operation::Thaw(Thaw { scope, reason }));
    let refused = nodes[0].handle().freezes().submit(stranger);
    assert!(matches!(refused, Err(FreezeError::Order(_))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kept_signature_cannot_complete_a_closed_order() {
    let world = World::with_two_operators();
    let nodes = world.start().await;
    let mesh = nodes[0].handle();
    let freezes = mesh.freezes();
    let now = mesh.now().to_ms();
    let freeze = Operation::Freeze(Freeze {
        scope: Scope::Global,
        reason: "drill".to_owned(),
        until: now.plus_ms(86_400_000),
    });

    // The ledger accepts an order up to its close, and no longer.
    let [.., command] = world.order(freeze.clone(), now.plus_ms(60_000));
    let closes = closes_at(&command.tx);
    assert_eq!(world.check(&command, closes), Ok(()));
    let late = world.check(&command, closes.plus_ms(1));
    assert!(matches!(late, Err(Rejection::Expired { .. })), "{late:?}");

    let [kept, second, command] = world.order(freeze, TimeMs(now.0 - 1_000));
    let verdicts = [
        freezes.on_order_gossip(&kept.to_bytes()),
        freezes.on_order_gossip(&second.to_bytes()),
        freezes.on_gossip(&command.to_bytes()),
    ];
    assert!(matches!(
        verdicts,
        [
            ValidationResult::Ignore,
            ValidationResult::Ignore,
            ValidationResult::Ignore
        ]
    ));
    let refused = freezes.submit(command);
    assert!(
        matches!(
            refused,
            Err(FreezeError::Order(FreezeCommandError::Expired { .. }))
        ),
        "{refused:?}"
    );
    assert_eq!(freezes.view().list(mesh.now()), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gossiped_freeze_applies_while_ledger_reads_hang() {
    let world = World::new(3, 3);
    let scope = Scope::Sector(SECTOR);
    let reason = "drill".to_owned();
    let freeze = Operation::Freeze(Freeze {
        scope,
        reason: reason.clone(),
        until: TimeMs(mesh30k_runtime::clock::wall_ms() + 3_600_000),
    });
    let old = world.signed(freeze.clone(), 0);
    let new = world.signed(freeze, 2);
    world.record(old.clone());
    world.record(world.signed(Operation::Thaw(Thaw { scope, reason }), 1));
    let nodes = world.start().await;
    let mesh = nodes[0].handle();

    let frozen_after = world.with_hanging_disk(|| {
        [old, new].map(|signed| {
            let _ = mesh.freezes().on_gossip(&signed.to_bytes());
            mesh.freezes().view().covers(scope, mesh.now())
        })
    });

    assert_eq!(frozen_after, [false, true]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_version_messages_are_rate_limited() {
    let nodes = World::new(5, HOSTS).start().await;
    let asker = nodes[4].handle().transport().control();
    let asked = nodes[0].handle().transport().control().local_peer_id();
    until("the two are connected", Duration::from_secs(60), || {
        asker.is_connected(&asked)
    })
    .await;
    let ask = || {
        asker.request(
            asked,
            lanes::CONTROL,
            vec![200_u8, 0].into(),
            Duration::from_secs(20),
        )
    };
    let per_minute = 600;
    let mut answered = 0;
    let refusal = loop {
        match ask().await {
            Err(RequestError::Unsupported) => answered += 1,
            other => break format!("{other:?}"),
        }
        // The rate limit window may roll over during the test.
        assert!(
            answered <= 2 * per_minute,
            "the rate limit was not enforced"
        );
    };
    assert!(
        answered > 0 && refusal.contains("rate limit exceeded"),
        "after {answered}: {refusal}"
    );
    assert!(
        asker.is_connected(&asked),
        "a newer version must not cause a disconnect"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outdated_node_stops_hosting_and_leading() {
    let nodes = World::new(5, HOSTS).start().await;
    let mesh = nodes[0].handle();
    let patience = Duration::from_secs(60);
    let all = usize::try_from(HOSTS).unwrap() * AGENTS_EACH;
    let lead = || mesh.lead_of(CLUSTER).map(|(lead, _)| lead);
    until("all agents are active and led", patience, || {
        active_in(mesh) == all && lead().is_some()
    })
    .await;
    let old = lead().unwrap_or(NodeId(HOSTS));
    nodes
        .iter()
        .find(|node| node.handle().me() == old)
        .unwrap()
        .leave_behind();
    until("its agents have left", patience, || {
        active_in(mesh) == all - AGENTS_EACH
    })
    .await;
    until("another node leads", patience, || {
        lead().is_some_and(|lead| lead != old)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_fetch_does_not_block_later_ones() {
    let nodes = World::new(5, HOSTS).start().await;
    let all = usize::try_from(HOSTS).unwrap() * AGENTS_EACH;
    until(
        "a voter shows every agent active",
        Duration::from_secs(30),
        || active_in(nodes[0].handle()) == all,
    )
    .await;
    let outsider = nodes[4].handle();
    // Start a fetch and drop it, as the server does when an API client disconnects.
    let _ = futures::FutureExt::now_or_never(outsider.sectors().fetcher().refresh(SECTOR));
    let fetched = async {
        while active_in(outsider) < all {
            outsider.sectors().fetcher().refresh(SECTOR).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), fetched)
        .await
        .expect("the sector is fetched again");
}
