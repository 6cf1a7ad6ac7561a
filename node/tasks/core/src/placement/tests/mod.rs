mod simulation;

use mesh30k_ledger::features::freeze::Freezer;
use mesh30k_ledger::types::{
    AgentId, ClusterId, Height, PolicyTarget, ProposalId, Scope, SectorId, TimeMs,
};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::health::{
    BreakerCause, BreakerCommand, BreakerState, BreakerStatus, Mode,
};
use mesh30k_membership_core::heartbeat::{AgentReport, BatchKind, VerifiedBatch};
use mesh30k_membership_core::registry::{AgentRegistration, Registry};
use mesh30k_membership_core::test_support::{batch, context, key, registration, report};
use mesh30k_types::command::SignedCommand;
use proptest::prelude::*;

use super::*;

const NOW: MeshTimeUs = MeshTimeUs(1_000_000_000);

/// Builds a view from these reports. Agent n runs on host n % 3 + 1.
fn view(reports: &[AgentReport]) -> RegistryView {
    let mut registry = Registry::new(SectorId(0));
    registry.set_registrations(
        reports
            .iter()
            .map(|r| registration(r.agent.0, r.agent.0 % 3 + 1, AgentClass::C)),
    );
    for host in 1..=3 {
        let own = reports
            .iter()
            .filter(|r| r.agent.0 % 3 + 1 == host)
            .copied()
            .collect();
        let batch = batch(host, 1, BatchKind::Full, NOW, own).sign(&context(), &key(1));
        assert!(
            registry
                .apply(
                    FencingToken::new(1, host),
                    [VerifiedBatch::trusted(batch).unwrap()]
                )
                .is_empty()
        );
    }
    RegistryView::new().with_sector(Arc::clone(registry.view()))
}

fn ranked(
    registry: &RegistryView,
    (freezes, health): (&ActiveFreezes, &HealthView),
    request: &PlacementRequest,
) -> Result<Vec<u64>, PlacementError> {
    let policy = &Policy::default();
    let agents = rank(
        MeshView {
            registry,
            freezes,
            policy,
            health,
            now: NOW,
            order: Order::Reported,
        },
        request,
        1,
    )?;
    Ok(agents.iter().map(|record| record.agent.0).collect())
}

fn agents(view: &RegistryView, request: &PlacementRequest) -> Vec<u64> {
    ranked(
        view,
        (&ActiveFreezes::new(), &HealthView::default()),
        request,
    )
    .unwrap()
}

#[test]
fn price_counts_only_when_weighted() {
    let view = view(&[
        report(1, 100_000),
        AgentReport {
            price_uftns: 50,
            ..report(2, 120_000)
        },
    ]);
    let best = |price_weight_ppm| {
        agents(
            &view,
            &PlacementRequest {
                price_weight_ppm,
                ..Default::default()
            },
        )[0]
    };
    assert_eq!([0, 1_000_000].map(best), [1, 2]);
}

#[test]
fn unreliable_agent_ranks_lower_unless_named() {
    let name = "poet".parse().ok();
    let view = view(&[
        AgentReport {
            reliability_ppm: Some(400_000),
            name,
            ..report(1, 100_000)
        },
        report(2, 150_000),
    ]);
    assert_eq!(agents(&view, &PlacementRequest::default()), [2, 1]);
    assert_eq!(
        agents(
            &view,
            &PlacementRequest {
                name,
                ..PlacementRequest::default()
            }
        ),
        [1]
    );
}

#[test]
fn reported_speed_does_not_change_the_order_on_a_public_network() {
    let freezes = &ActiveFreezes::new();
    let health = &HealthView::default();
    let policy = &Policy::default();
    let order_with_liar = |liar: u64| -> Vec<AgentId> {
        let reports = [1, 2, 3].map(|agent| report(agent, if agent == liar { 1 } else { 100_000 }));
        let registry = &view(&reports);
        let mesh = MeshView {
            registry,
            freezes,
            policy,
            health,
            now: NOW,
            order: Order::Believed {
                requester: NodeId(9),
                observed: &|_| Observed::default(),
            },
        };
        rank(mesh, &PlacementRequest::default(), 1)
            .unwrap()
            .iter()
            .map(|record| record.agent)
            .collect()
    };
    assert_eq!(
        [order_with_liar(2), order_with_liar(3)],
        [order_with_liar(1), order_with_liar(1)]
    );
}

#[test]
fn public_order_follows_the_round_trip_and_the_longer_of_two_waits() {
    let [near, far, admits_wait, hides_wait] = [1, 2, 3, 4];
    let registry = &view(&[near, far, admits_wait, hides_wait].map(|agent| {
        let mut report = report(agent, 1);
        report.impedance.load.wait_ms = if agent == admits_wait { 5_000 } else { 0 };
        report
    }));
    let observed = |record: &Record| Observed {
        round_trip_ms: Some(if record.agent.0 == far { 400 } else { 20 }),
        wait_ms: if record.agent.0 == hides_wait {
            30_000
        } else {
            0
        },
    };
    for requester in (10..20).map(NodeId) {
        let mesh = MeshView {
            registry,
            freezes: &ActiveFreezes::new(),
            policy: &Policy::default(),
            health: &HealthView::default(),
            now: NOW,
            order: Order::Believed {
                requester,
                observed: &observed,
            },
        };
        let ranked = rank(mesh, &PlacementRequest::default(), 1).unwrap();
        let agents: Vec<_> = ranked.iter().map(|record| record.agent.0).collect();
        assert_eq!(agents, [near, far, admits_wait, hides_wait]);
    }
}

#[test]
fn drift_at_most_doubles_cost() {
    let drifting = AgentReport {
        drift_ppm: 9_000_000,
        ..report(1, 100_000)
    };
    let view = view(&[drifting, report(2, 150_000), report(3, 300_000)]);
    assert_eq!(agents(&view, &PlacementRequest::default()), [2, 1, 3]);
}

#[test]
fn denied_agents_are_skipped_and_the_proposal_is_named() {
    let target = PolicyTarget::Agent(AgentId(1));
    let denial = Denial {
        target,
        proposal: ProposalId(7),
        since: TimeMs(0),
        is_provisional: false,
    };
    let freezes = &ActiveFreezes::new();
    let health = &HealthView::default();
    let best = |reports: &[AgentReport]| {
        let registry = &view(reports);
        let policy = &Policy::from_iter([denial]);
        let mesh = MeshView {
            registry,
            freezes,
            policy,
            health,
            now: NOW,
            order: Order::Reported,
        };
        rank(mesh, &PlacementRequest::default(), 1).map(|agents| agents[0].agent)
    };
    assert_eq!(best(&[report(1, 5), report(2, 6)]), Ok(AgentId(2)));
    // The host of a denied agent reports it as frozen.
    let error = best(&[AgentReport {
        state: AgentState::Frozen,
        ..report(1, 5)
    }])
    .unwrap_err();
    assert!(
        !error.is_transient() && error.to_string().contains("proposal 7"),
        "{error}"
    );
}

#[test]
fn frozen_and_quarantined_agents_are_skipped_and_the_freeze_is_named() {
    let quarantined = AgentReport {
        state: AgentState::Quarantined,
        ..report(1, 1)
    };
    let view = view(&[quarantined, report(2, 5), report(3, 6)]);
    let mut active = ActiveFreezes::new();
    let scope = Scope::Agent(AgentId(2));
    let by = Freezer::Operators;
    let freeze = FreezeRecord {
        scope,
        by,
        reason: "drill".into(),
        until: TimeMs(u64::MAX),
    };
    active.on_ledger(Height(1), [freeze.clone()]);
    let on = |hosts: &[u64]| {
        let hosts = Some(hosts.iter().copied().map(NodeId).collect());
        ranked(
            &view,
            (&active, &HealthView::default()),
            &PlacementRequest {
                hosts,
                ..PlacementRequest::default()
            },
        )
    };
    assert_eq!(on(&[1, 2, 3]), Ok(vec![3]));
    assert_eq!(on(&[2, 3]), Err(PlacementError::Frozen(freeze)));
    assert_eq!(
        on(&[2]),
        Err(PlacementError::Inactive {
            agent: AgentId(1),
            host: NodeId(2),
            state: AgentState::Quarantined
        })
    );
    assert_eq!(on(&[9]), Err(PlacementError::NoAgent));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_agent_is_ranked_fastest_first(zs in prop::collection::vec(1..1_000_000_u64, 1..20)) {
        let reports: Vec<_> = zs.iter().enumerate().map(|(at, z)| report(at as u64 + 1, *z)).collect();
        let ranked = agents(&view(&reports), &PlacementRequest::default());
        let mut sorted = zs.clone();
        sorted.sort_unstable();
        prop_assert_eq!(ranked.iter().map(|agent| zs[*agent as usize - 1]).collect::<Vec<_>>(), sorted);
    }
}

#[test]
fn avoids_slow_agents_and_open_breakers() {
    let isolated = ClusterId {
        sector: SectorId(0),
        index: 0,
    };
    let cluster = |agent| ClusterId {
        index: u32::from(agent >= 30),
        ..isolated
    };
    // Agents 0 to 29 are behind an open breaker, and agent 30 is slow.
    let mut health = HealthView::default();
    health.breakers.insert(
        Scope::Cluster(isolated),
        BreakerStatus {
            cause: BreakerCause::Cascade,
            since: NOW,
        },
    );
    health.slow.insert(SectorId(0), [AgentId(30)].into());
    let among_first = |agents: u64| {
        let mut registry = Registry::new(SectorId(0));
        let register = |agent| AgentRegistration {
            cluster: cluster(agent),
            ..registration(agent, 1, AgentClass::C)
        };
        registry.set_registrations((0..agents).map(register));
        let batch = batch(
            1,
            1,
            BatchKind::Full,
            NOW,
            (0..agents).map(|agent| report(agent, 100_000)).collect(),
        );
        let batch = VerifiedBatch::trusted(batch.sign(&context(), &key(1))).unwrap();
        assert!(registry.apply(FencingToken::new(1, 1), [batch]).is_empty());
        let view = RegistryView::new().with_sector(Arc::clone(registry.view()));
        ranked(
            &view,
            (&ActiveFreezes::new(), &health),
            &PlacementRequest::default(),
        )
    };
    assert_eq!(
        [100, 31].map(among_first),
        [Ok((31..100).collect()), Ok(vec![30])]
    );
    assert_eq!(among_first(30), Ok((0..30).collect()));
}

#[test]
fn only_an_operators_breaker_refuses_agents_that_are_up() {
    let registry = view(&[report(0, 100_000)]);
    let rank = |health: &HealthView| {
        ranked(
            &registry,
            (&ActiveFreezes::new(), health),
            &PlacementRequest::default(),
        )
    };
    let scope = Scope::Sector(SectorId(0));
    let mut health = HealthView::default();
    health.mode = Some(Mode::Emergency);
    for scope in [Scope::Global, scope] {
        health.breakers.insert(
            scope,
            BreakerStatus {
                cause: BreakerCause::Cascade,
                since: NOW,
            },
        );
    }
    assert_eq!(rank(&health), Ok(vec![0]));
    let command = BreakerCommand {
        scope,
        reason: "new switch".into(),
        open_for_ms: 1,
    };
    health.manual_overrides.insert(
        scope,
        SignedCommand::sign(command, TimeMs(0), &context(), &key(1)),
    );
    assert_eq!(
        rank(&health),
        Err(Restricted::Breaker {
            scope,
            state: BreakerState::Open
        }
        .into())
    );
}
