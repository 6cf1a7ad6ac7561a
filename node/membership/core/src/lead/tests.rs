use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentClass, ClusterId, NodeId, SectorId};
use mesh30k_types::time::MeshTimeUs;
use mesh30k_types::wire::Hlc;
use proptest::prelude::*;

use super::*;
use crate::fencing::FencingToken;
use crate::heartbeat::{BatchKind, FORWARD_EVERY_US, VerifiedBatch};
use crate::registry::{HostHeartbeat, Registry};
use crate::test_support::{batch, context, key, registration, report};

const T0: MeshTimeUs = MeshTimeUs(1_000_000_000);
const CLUSTER: ClusterId = ClusterId {
    sector: SectorId(0),
    index: 0,
};

fn grant(lead: u64, deputy: u64, from: MeshTimeUs, after: FencingToken) -> LeaseGrant {
    let deputy = (deputy > 0).then_some(NodeId(deputy));
    LeaseGrant {
        cluster: CLUSTER,
        lead: NodeId(lead),
        deputy,
        from,
        until: from.plus_us(LEASE_US),
        after,
    }
}

fn manager(hosts: &[u64], others: &[u64]) -> LeaseManager {
    let mut manager = LeaseManager::new();
    let hosts = hosts.iter().map(|host| (NodeId(*host), 10)).collect();
    manager.set_members(
        BTreeMap::from([(CLUSTER, hosts)]),
        others.iter().map(|n| NodeId(*n)).collect(),
        T0,
    );
    manager
}

#[test]
fn deputy_takes_over_only_after_lease_ends() {
    let mut table = LeaseTable::new();
    let lease = table
        .grant(FencingToken::new(1, 1), grant(1, 2, T0, FencingToken::NONE))
        .unwrap();
    let who = |now| {
        lease
            .holder(now)
            .map(|(node, tenure)| (node.0, tenure.rank))
    };
    assert_eq!(who(T0.plus_us(-1)), None);
    assert_eq!(who(T0), Some((1, Rank::Lead)));
    assert_eq!(who(lease.until.plus_us(-1)), Some((1, Rank::Lead)));
    assert_eq!(who(lease.until), None);
    assert_eq!(
        who(lease.until.plus_us(DEPUTY_MARGIN_US)),
        Some((2, Rank::Deputy))
    );
    assert_eq!(who(lease.until.plus_us(DEPUTY_MARGIN_US + LEASE_US)), None);
}

#[test]
fn stale_fencing_tokens_are_rejected() {
    let mut table = LeaseTable::new();
    let first = FencingToken::new(1, 1);
    let second = FencingToken::new(2, 5);
    let old = table
        .grant(first, grant(1, 2, T0, FencingToken::NONE))
        .unwrap();
    assert!(matches!(
        table.grant(second, grant(2, 1, T0, first)),
        Err(LeaseError::Held { .. })
    ));
    table.grant(second, grant(2, 3, old.until, first)).unwrap();
    let stale = LeaseError::Stale {
        cluster: CLUSTER,
        found: first,
        newest: second,
    };
    assert_eq!(
        table.grant(FencingToken::new(2, 6), grant(1, 2, old.until, first)),
        Err(stale)
    );
    let claim = Tenure {
        fencing: first,
        rank: Rank::Lead,
    };
    assert_eq!(table.check(CLUSTER, NodeId(1), claim, T0), Err(stale));
    assert_eq!(table.follow(old), Err(stale));
    let newest = Tenure {
        fencing: second,
        rank: Rank::Lead,
    };
    assert!(table.check(CLUSTER, NodeId(2), newest, old.until).is_ok());
    assert!(matches!(
        table.check(CLUSTER, NodeId(9), newest, old.until),
        Err(LeaseError::NotHolder { .. })
    ));
}

#[test]
fn previous_token_stays_valid_after_renewal() {
    let mut table = LeaseTable::new();
    let first = FencingToken::new(1, 1);
    let second = FencingToken::new(1, 4);
    let third = FencingToken::new(1, 9);
    let lease = table
        .grant(first, grant(1, 2, T0, FencingToken::NONE))
        .unwrap();
    let claim = |fencing, rank| Tenure { fencing, rank };
    let renewed = table
        .grant(second, grant(1, 2, T0.plus_us(1), first))
        .unwrap();
    assert!(
        table
            .check(CLUSTER, NodeId(1), claim(first, Rank::Lead), T0.plus_us(2))
            .is_ok()
    );
    assert!(
        table
            .check(
                CLUSTER,
                NodeId(2),
                claim(first, Rank::Deputy),
                T0.plus_us(2)
            )
            .is_err(),
        "no deputy of an old lease"
    );
    assert!(
        table
            .check(CLUSTER, NodeId(1), claim(first, Rank::Lead), renewed.until)
            .is_err(),
        "not after its lease"
    );
    table
        .grant(third, grant(2, 1, renewed.until, second))
        .unwrap();
    assert!(
        table
            .check(CLUSTER, NodeId(1), claim(second, Rank::Lead), renewed.until)
            .is_err(),
        "not once deposed"
    );
    assert!(lease.until < renewed.until);
}

#[test]
fn unknown_token_cannot_displace_a_running_lease() {
    let mut table = LeaseTable::new();
    let lease = table
        .grant(FencingToken::new(1, 1), grant(1, 2, T0, FencingToken::NONE))
        .unwrap();
    let claim = Tenure {
        fencing: FencingToken::new(1, u64::MAX),
        rank: Rank::Lead,
    };
    assert!(matches!(
        table.check(CLUSTER, NodeId(9), claim, T0),
        Err(LeaseError::NotHolder { .. })
    ));
    assert!(matches!(
        table.check(CLUSTER, NodeId(2), claim, T0),
        Err(LeaseError::NotHolder { .. })
    ));
    assert!(
        table.check(CLUSTER, NodeId(1), claim, T0).is_ok(),
        "the table may lack a renewal"
    );
    for now in [lease.until, lease.until.plus_us(DEPUTY_MARGIN_US)] {
        assert!(
            table.check(CLUSTER, NodeId(2), claim, now).is_ok(),
            "the table may lack the deputy's own lease"
        );
    }
}

#[test]
fn member_without_a_lease_cannot_pose_as_lead() {
    let mut table = LeaseTable::new();
    let poser = NodeId(9);
    let claim = Tenure {
        fencing: FencingToken::new(1, 7),
        rank: Rank::Lead,
    };
    assert!(
        table.check(CLUSTER, poser, claim, T0).is_err(),
        "no lease is known"
    );
    let lease = table
        .grant(FencingToken::new(1, 1), grant(1, 2, T0, FencingToken::NONE))
        .unwrap();
    for after_us in [0, DEPUTY_MARGIN_US, 10 * LEASE_US] {
        assert!(
            table
                .check(CLUSTER, poser, claim, lease.until.plus_us(after_us))
                .is_err(),
            "{after_us} us"
        );
    }
    table
        .grant(claim.fencing, grant(poser.0, 0, lease.until, lease.fencing))
        .unwrap();
    assert!(
        table.check(CLUSTER, poser, claim, lease.until).is_ok(),
        "its own lease has arrived"
    );
}

/// Commits the manager's proposed grants in order.
fn commit(manager: &mut LeaseManager, table: &mut LeaseTable, index: &mut u64, now: MeshTimeUs) {
    for grant in manager.decide(table, now) {
        *index += 1;
        table.grant(FencingToken::new(1, *index), grant).unwrap();
    }
}

#[test]
fn distant_lead_keeps_its_lease_despite_lost_packets() {
    const STEP_US: i64 = 100_000;
    const ROUND_TRIP_US: i64 = 600_000;
    const RETRANSMISSION_US: i64 = 1_000_000;
    // The lead's loop may send a keepalive half a second late.
    const KEEPALIVE_GAP_US: i64 = FORWARD_EVERY_US + 500_000 + RETRANSMISSION_US + STEP_US;
    // A renewal is committed, and then travels through a hub.
    const RENEWAL_US: i64 = 2 * ROUND_TRIP_US + RETRANSMISSION_US;

    let mut manager = manager(&[1, 2], &[]);
    let mut table = LeaseTable::new();
    let mut index = 0;
    let mut history = Vec::new();
    for step in 0..1_000 {
        let now = T0.plus_us(step * STEP_US);
        manager.on_seen(NodeId(2), now);
        if step * STEP_US % KEEPALIVE_GAP_US == 0 {
            manager.on_seen(NodeId(1), now);
        }
        commit(&mut manager, &mut table, &mut index, now);
        history.push((now, *table.get(CLUSTER).unwrap()));
    }

    for (decided_at, lease) in history {
        let holder = lease.holder(decided_at.plus_us(RENEWAL_US));
        assert_eq!(holder.map(|(node, _)| node), Some(NodeId(1)));
    }
}

#[test]
fn only_dead_lead_is_replaced_within_10s() {
    let mut manager = manager(&[1, 2, 3], &[]);
    let mut table = LeaseTable::new();
    let mut index = 0;
    let mut now = T0;
    let mut first = None;
    let mut dead_since = None;
    for step in 0..400 {
        now = T0.plus_us(step * 100_000);
        for node in [1, 2, 3].map(NodeId) {
            if dead_since.is_none() || Some(node) != first {
                manager.on_seen(node, now);
            }
        }
        commit(&mut manager, &mut table, &mut index, now);
        let holder = table.holder(CLUSTER, now).map(|(node, _)| node);
        match dead_since {
            None => {
                first = first.or(holder);
                assert_eq!(holder, first, "no change and no pause while the lead lives");
                if step == 200 {
                    dead_since = Some(now);
                }
            }
            Some(since) if now.since_us(since) >= 10_000_000 => {
                assert!(holder.is_some() && holder != first);
            }
            Some(_) => {}
        }
    }
    assert_eq!(
        table.get(CLUSTER).map(|lease| lease.deputy.is_some()),
        Some(true),
        "a new deputy is named"
    );
    assert!(now > T0);
}

#[test]
fn busy_lead_hands_over_without_a_pause_but_leads_if_nobody_else_can() {
    let mut manager = manager(&[1, 2, 3], &[]);
    let mut table = LeaseTable::new();
    let mut index = 0;
    let mut holders = Vec::new();
    for step in 0..900 {
        let now = T0.plus_us(step * 100_000);
        if step == 100 {
            manager.set_busy(BTreeSet::from([NodeId(1), NodeId(2)]));
        }
        let alive = if step < 400 { 1..=3 } else { 1..=2 };
        for node in alive {
            manager.on_seen(NodeId(node), now);
        }
        commit(&mut manager, &mut table, &mut index, now);
        holders.push(table.holder(CLUSTER, now).map(|(node, _)| node.0));
    }

    let mut while_alive = holders[..400].to_vec();
    while_alive.dedup();
    while_alive.retain(Option::is_some);
    assert_eq!(while_alive, [Some(1), Some(3)]);
    let pause = holders[..400].iter().filter(|it| it.is_none()).count();
    assert!(
        pause as i64 * 100_000 <= DEPUTY_MARGIN_US + 100_000,
        "{pause}"
    );
    assert!(holders[700..].iter().all(|it| matches!(it, Some(1 | 2))));
}

#[test]
fn sector_node_leads_cluster_without_live_hosts() {
    let mut manager = manager(&[1], &[8, 9]);
    manager.on_down(NodeId(1));
    let grants = manager.decide(&LeaseTable::new(), T0);
    assert_eq!(
        grants
            .iter()
            .map(|g| (g.lead.0, g.deputy.map(|d| d.0)))
            .collect::<Vec<_>>(),
        [(8, Some(9))]
    );
    assert!(
        manager.decide(&LeaseTable::new(), T0.plus_us(1)).is_empty(),
        "proposed once, and again only after a while"
    );
    assert_eq!(
        manager
            .decide(&LeaseTable::new(), T0.plus_us(1_000_000))
            .len(),
        1
    );
}

#[test]
fn leads_are_spread_across_hosts() {
    let mut manager = LeaseManager::new();
    let hosts: BTreeMap<NodeId, u32> = (1..=4).map(|n| (NodeId(n), 10)).collect();
    let clusters = (0..4)
        .map(|index| {
            (
                ClusterId {
                    sector: SectorId(0),
                    index,
                },
                hosts.clone(),
            )
        })
        .collect();
    manager.set_members(clusters, BTreeSet::new(), T0);
    let leads: BTreeSet<u64> = manager
        .decide(&LeaseTable::new(), T0)
        .iter()
        .map(|grant| grant.lead.0)
        .collect();
    assert_eq!(leads.len(), 4);
}

fn signed(host: u64, sequence: u64, kind: BatchKind) -> crate::heartbeat::SignedHostBatch {
    batch(
        host,
        sequence,
        kind,
        T0,
        vec![report(host, sequence * 1_000)],
    )
    .sign(&context(), &key(1))
}

#[test]
fn reader_follows_coordinator_deltas() {
    let mut state = SectorState::new(SectorId(0));
    let mut coordinator = SectorCoordinator::new(SectorId(0));
    let mut ours = Registry::new(SectorId(0));
    let mut reader = Registry::new(SectorId(0));
    ours.set_registrations([registration(1, 1, AgentClass::A)]);
    reader.set_registrations([registration(1, 1, AgentClass::A)]);
    coordinator.set_members(
        BTreeMap::from([(CLUSTER, BTreeMap::from([(NodeId(1), 1), (NodeId(2), 1)]))]),
        BTreeSet::new(),
        T0,
    );
    assert!(
        coordinator
            .poll(T0, Hlc::default(), &state, ours.view())
            .is_empty(),
        "idle until elected"
    );
    coordinator.on_elected(3, &state, T0);
    coordinator.on_forward(
        NodeId(1),
        [VerifiedBatch::trusted(signed(1, 1, BatchKind::Full)).unwrap()],
        T0,
    );
    let mut index = 0;
    let mut leases = LeaseTable::new();
    let mut summaries = 0;
    let mut now = T0;
    for _ in 0..50 {
        for action in coordinator.poll(now, Hlc::default(), &state, ours.view()) {
            match action {
                CoordinatorAction::Propose(entry) => {
                    index += 1;
                    let position = FencingToken::new(3, index);
                    let effects = state.apply(position, &entry.encode());
                    assert!(
                        effects.iter().all(|it| matches!(
                            it,
                            SectorEffect::Batch(_) | SectorEffect::Lease(_)
                        )),
                        "{effects:?}"
                    );
                    let batches = effects.iter().filter_map(|effect| match effect {
                        SectorEffect::Batch(b) => {
                            Some(VerifiedBatch::trusted(b.signed.clone()).unwrap())
                        }
                        _ => None,
                    });
                    assert!(ours.apply(position, batches).is_empty());
                    coordinator.on_applied(&effects);
                }
                CoordinatorAction::GossipDelta(news) => {
                    let news = SectorDelta::decode(&news.encode()).unwrap();
                    let told = news
                        .batches
                        .into_iter()
                        .map(|b| (b.position, VerifiedBatch::trusted(b.signed).unwrap()));
                    reader
                        .follow(news.sector, (news.from, news.to), told)
                        .unwrap();
                    for lease in news.leases {
                        assert!(leases.follow(lease).unwrap());
                    }
                }
                CoordinatorAction::GossipSummary(_) => summaries += 1,
                CoordinatorAction::AskFull { .. } => panic!("nothing is missing"),
                CoordinatorAction::UpdateMembers(_) => panic!("the mesh is not private"),
            }
        }
        now = now.max(coordinator.next_wakeup(&state, now).unwrap());
    }
    assert!(summaries >= 1 && leases == *state.leases() && leases.get(CLUSTER).is_some());
    assert_eq!(
        reader.view().get(1.into_agent()),
        ours.view().get(1.into_agent())
    );
    assert!(reader.view().get(1.into_agent()).is_some());
    coordinator.on_deposed();
    assert_eq!(coordinator.next_wakeup(&state, now), None);
}

/// Returns the seconds at which a coordinator proposes heartbeats. Its only host sends one every
/// second, with the kind and the latency of `heartbeat(second)`.
fn entry_seconds(heartbeat: impl Fn(u32) -> (BatchKind, u64)) -> Vec<u32> {
    let mut state = SectorState::new(SectorId(0));
    let registry = Registry::new(SectorId(0));
    let mut coordinator = SectorCoordinator::new(SectorId(0));
    let clusters = BTreeMap::from([(CLUSTER, BTreeMap::from([(NodeId(1), 1)]))]);
    coordinator.defer_routine_heartbeats();
    coordinator.set_members(clusters, BTreeSet::new(), T0);
    coordinator.on_elected(1, &state, T0);

    let mut seconds = Vec::new();
    for second in 0..10 {
        let now = T0.plus_us(i64::from(second) * 1_000_000);
        let sequence = u64::from(second) + 1;
        let (kind, z_us) = heartbeat(second);
        let reports = Vec::from_iter((kind == BatchKind::Full).then(|| report(1, z_us)));
        let signed = batch(1, sequence, kind, now, reports).sign(&context(), &key(1));
        coordinator.on_batch(VerifiedBatch::trusted(signed).unwrap(), now);

        for action in coordinator.poll(now, Hlc::default(), &state, registry.view()) {
            if let CoordinatorAction::Propose(entry) = action {
                state.apply(FencingToken::new(1, sequence), &entry.encode());
                assert_eq!(state.batches().newest_sequence(NodeId(1)), sequence);
                seconds.push(second);
            }
        }
    }
    seconds
}

#[test]
fn only_routine_heartbeats_wait_for_the_lease_renewal() {
    let drifting = entry_seconds(|second| (BatchKind::Full, 1_000 + u64::from(second)));
    assert_eq!(drifting, [0, 3, 6, 9]);

    let jumping_to =
        |z_us| entry_seconds(|second| (BatchKind::Full, if second < 4 { 1_000 } else { z_us }));
    assert_eq!(jumping_to(25_000), [0, 3, 4, 6, 9]);
    assert_eq!(jumping_to(5_000), [0, 3, 6, 9], "the jitter of a link");

    let restarting = entry_seconds(|second| match second {
        4 => (BatchKind::Leave, 0),
        _ => (BatchKind::Full, 1_000),
    });
    assert_eq!(restarting, [0, 3, 4, 5, 6, 9]);
}

/// Returns the seconds at which a coordinator of one of 100 sectors publishes summaries, if its
/// agent has `name(second)`.
fn summary_seconds(name: impl Fn(u32) -> Option<u32>) -> Vec<u32> {
    let state = SectorState::new(SectorId(0));
    let mut registry = Registry::new(SectorId(0));
    registry.set_registrations([registration(1, 1, AgentClass::A)]);
    let mut coordinator = SectorCoordinator::new(SectorId(0));
    coordinator.set_sectors(100);
    coordinator.on_elected(1, &state, T0);
    let publishes = |second: &u32| {
        let now = T0.plus_us(i64::from(*second) * 1_000_000);
        let sequence = u64::from(*second) + 1;
        let mut report = report(1, 1_000);
        report.name = name(*second).map(|number| format!("agent-{number}").parse().unwrap());
        let signed =
            batch(1, sequence, BatchKind::Full, now, vec![report]).sign(&context(), &key(1));
        assert!(
            registry
                .apply(
                    FencingToken::new(1, sequence),
                    [VerifiedBatch::trusted(signed).unwrap()]
                )
                .is_empty()
        );
        let actions = coordinator.poll(now, Hlc::default(), &state, registry.view());
        actions
            .iter()
            .any(|action| matches!(action, CoordinatorAction::GossipSummary(_)))
    };
    (0..400).filter(publishes).collect()
}

#[test]
fn only_additions_cause_early_summaries_at_a_limited_rate() {
    assert_eq!(
        summary_seconds(|second| (second >= 42).then_some(0)),
        [0, 42, 142, 242, 342]
    );
    assert_eq!(
        summary_seconds(|second| (second < 42).then_some(0)),
        [0, 100, 200, 300]
    );
    let renaming = summary_seconds(Some);
    assert!(
        renaming.starts_with(&[0, 10, 20, 30]) && renaming.len() <= 3 + 2 * 4,
        "{renaming:?}"
    );
}

trait IntoAgent {
    fn into_agent(self) -> mesh30k_ledger::types::AgentId;
}
impl IntoAgent for u64 {
    fn into_agent(self) -> mesh30k_ledger::types::AgentId {
        mesh30k_ledger::types::AgentId(self)
    }
}

fn arb_entry() -> impl Strategy<Value = Vec<u8>> {
    let lease = (1..4_u64, 0..4_u64, 0..20_i64, 0..12_u64).prop_map(|(lead, deputy, at, after)| {
        let after = if after == 0 {
            FencingToken::NONE
        } else {
            FencingToken::new(1, after)
        };
        SectorEntry::Leases(vec![grant(lead, deputy, T0.plus_us(at * 1_000_000), after)]).encode()
    });
    let batches = (1..4_u64, 1..12_u64, any::<bool>()).prop_map(|(host, sequence, full)| {
        let kind = if full || sequence == 1 {
            BatchKind::Full
        } else {
            BatchKind::Delta { base: sequence - 1 }
        };
        SectorEntry::HostBatches(vec![signed(host, sequence, kind)]).encode()
    });
    prop_oneof![lease, batches, prop::collection::vec(any::<u8>(), 0..40)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn voters_agree_across_replay_and_snapshot_restore(entries in prop::collection::vec(arb_entry(), 1..40), cut in 0..40_usize) {
        let mut one = SectorState::new(SectorId(0));
        let mut two = SectorState::new(SectorId(0));
        let mut holders: BTreeMap<Tenure, NodeId> = BTreeMap::new();
        for (at, entry) in entries.iter().enumerate() {
            let position = FencingToken::new(1, at as u64 + 1);
            if at == cut {
                two = SectorState::restore(SectorId(0), &two.snapshot()).unwrap();
            }
            let effects = one.apply(position, entry);
            prop_assert_eq!(&effects, &two.apply(position, entry));
            prop_assert!(two.apply(position, entry).is_empty());
            prop_assert_eq!(one.snapshot(), two.snapshot());
            for second in 0..40 {
                if let Some((node, tenure)) = one.leases().holder(CLUSTER, T0.plus_us(second * 1_000_000)) {
                    prop_assert_eq!(*holders.entry(tenure).or_insert(node), node, "two hold one right");
                }
            }
        }
        prop_assert!(SectorState::restore(SectorId(1), &one.snapshot()).is_err());
    }

    #[test]
    fn leases_of_different_leads_never_overlap(grants in prop::collection::vec((1..4_u64, 0..20_i64), 1..30)) {
        let mut table = LeaseTable::new();
        let mut past: Vec<Lease> = Vec::new();
        for (index, (lead, at)) in grants.into_iter().enumerate() {
            let after = table.fencing(CLUSTER);
            if let Ok(lease) = table.grant(FencingToken::new(1, index as u64 + 1), grant(lead, 0, T0.plus_us(at * 1_000_000), after)) {
                let overlaps = past.last().is_some_and(|old| old.lead != lease.lead && old.until > lease.from);
                prop_assert!(!overlaps);
                past.push(lease);
            }
        }
    }
}

#[test]
fn mesh_sends_at_most_one_summary_per_second() {
    assert_eq!(summary_period_us(0), SUMMARY_EVERY_US);
    assert_eq!(
        summary_period_us(10),
        SUMMARY_EVERY_US,
        "a small mesh hears of each sector every 10 s"
    );
    for sectors in [50, 100, 1_000] {
        let per_second = sectors as f64 * 1e6 / summary_period_us(sectors) as f64;
        assert!((0.9..=1.0).contains(&per_second), "{sectors}: {per_second}");
    }
}

#[test]
fn postdated_lease_is_replaced_at_once() {
    let next_hour = T0.plus_us(3_600_000_000);
    for live in [1, 2] {
        let mut table = LeaseTable::new();
        table
            .grant(
                FencingToken::new(1, 1),
                grant(1, 0, next_hour, FencingToken::NONE),
            )
            .unwrap();
        let grants = manager(&[live], &[]).decide(&table, T0);
        assert!(
            !grants.is_empty(),
            "the cluster has no lead until the postdated lease begins"
        );
        table.grant(FencingToken::new(1, 2), grants[0]).unwrap();
        assert_eq!(table.holder(CLUSTER, T0).unwrap().0, NodeId(live));
    }
}

#[test]
fn postdated_heartbeat_does_not_keep_a_host_live() {
    let last_heartbeat = Hlc {
        wall: T0.plus_us(3_600_000_000),
        logical: 0,
    };
    assert!(
        !HostHeartbeat {
            sequence: 1,
            last_heartbeat,
            left: false
        }
        .is_live(T0)
    );
}
