use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_ledger::types::{ClusterId, Height, Scope, SectorId, TimeMs};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::freeze::Frozen;
use mesh30k_membership_core::health::{BreakerCause, BreakerState, BreakerStatus};
use mesh30k_membership_core::heartbeat::{AgentReport, BatchKind, VerifiedBatch};
use mesh30k_membership_core::registry::{AgentRegistration, Registry};
use mesh30k_membership_core::test_support::{batch, context, key, registration, report};
use proptest::prelude::*;

use super::*;

const NOW: MeshTimeUs = MeshTimeUs(1_000_000_000);

/// Builds a view from these reports. Agent n runs on host n % 3 + 1.
fn view(reports: &[AgentReport]) -> RegistryView {
    let mut registry = Registry::new(SectorId(0));
    registry.set_registrations(reports.iter().map(|r| registration(r.agent.0, r.agent.0 % 3 + 1, AgentClass::C)));
    for host in 1..=3 {
        let own = reports.iter().filter(|r| r.agent.0 % 3 + 1 == host).copied().collect();
        let batch = batch(host, 1, BatchKind::Full, NOW, own).sign(&context(), &key(1));
        assert!(registry.apply(FencingToken::new(1, host), [VerifiedBatch::trusted(batch).unwrap()]).is_empty());
    }
    RegistryView::new().with_sector(Arc::clone(registry.view()))
}

fn agents(view: &RegistryView, active: &ActiveFreezes, request: &PlacementRequest) -> Result<Vec<u64>, PlacementError> {
    let choices = place(view, active, &CarbonTable::default(), request, NOW)?;
    Ok(choices.iter().map(|choice| choice.agent.0).collect())
}

#[test]
fn price_and_carbon_count_only_when_weighted() {
    let fast = report(1, 100_000);
    let cheap = AgentReport { price_uftns: 50, ..report(2, 120_000) };
    let green = AgentReport { energy: EnergySource::Wind, ..report(3, 130_000) };
    let view = view(&[fast, cheap, green]);
    let carbon = CarbonTable { regions: BTreeMap::new(), default_g_per_kwh: 400 };
    let best =
        |request: &PlacementRequest| place(&view, &ActiveFreezes::new(), &carbon, request, NOW).unwrap()[0].agent.0;
    let mut request = PlacementRequest { parts: 1, ..PlacementRequest::default() };
    assert_eq!(best(&request), 1);
    request.price_weight_ppm = 1_000_000;
    assert_eq!(best(&request), 2);
    request.price_weight_ppm = 0;
    request.carbon_weight_ppm = 1_000_000;
    assert_eq!(best(&request), 3);
}

#[test]
fn unreliable_agent_ranks_lower_unless_named() {
    let name = "poet".parse().ok();
    let view = view(&[AgentReport { reliability_ppm: 400_000, name, ..report(1, 100_000) }, report(2, 150_000)]);
    let request = PlacementRequest { parts: 1, ..PlacementRequest::default() };
    assert_eq!(agents(&view, &ActiveFreezes::new(), &request), Ok(vec![2]));
    assert_eq!(agents(&view, &ActiveFreezes::new(), &PlacementRequest { name, ..request }), Ok(vec![1]));
}

#[test]
fn drift_at_most_doubles_cost() {
    let drifting = AgentReport { drift_ppm: 9_000_000, ..report(1, 100_000) };
    let view = view(&[drifting, report(2, 150_000), report(3, 300_000)]);
    let request = PlacementRequest { parts: 3, ..PlacementRequest::default() };
    assert_eq!(agents(&view, &ActiveFreezes::new(), &request), Ok(vec![2, 1, 3]));
}

#[test]
fn frozen_excluded_and_quarantined_agents_are_skipped() {
    let quarantined = AgentReport { state: AgentState::Quarantined, ..report(1, 1) };
    let view = view(&[quarantined, report(2, 5), report(3, 6), report(4, 7)]);
    let mut active = ActiveFreezes::new();
    let freeze = Frozen { scope: Scope::Agent(AgentId(2)), reason: "drill".into(), until: TimeMs(u64::MAX) };
    active.on_ledger(Height(1), [freeze], []);
    let mut request =
        PlacementRequest { parts: 1, exclude: BTreeSet::from([AgentId(3)]), ..PlacementRequest::default() };
    assert_eq!(agents(&view, &active, &request), Ok(vec![4]));
    request.exclude.insert(AgentId(4));
    assert_eq!(
        agents(&view, &active, &request),
        Err(PlacementError::NoEligibleAgent { able: 2, active: 1, unfrozen: 0 })
    );
}

#[test]
fn ties_spread_over_hosts_then_by_id() {
    let reports: Vec<_> = (1..=6).map(|agent| report(agent, 1_000)).collect();
    let request = PlacementRequest { parts: 3, ..PlacementRequest::default() };
    assert_eq!(agents(&view(&reports), &ActiveFreezes::new(), &request), Ok(vec![1, 2, 3]));
    let request = PlacementRequest { parts: 0, ..request };
    assert!(matches!(
        agents(&view(&reports), &ActiveFreezes::new(), &request),
        Err(PlacementError::Parts { parts: 0, .. })
    ));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn parts_go_to_distinct_agents_fastest_first(zs in prop::collection::vec(1..1_000_000_u64, 1..20), parts in 1..40_usize) {
        let reports: Vec<_> = zs.iter().enumerate().map(|(at, z)| report(at as u64 + 1, *z)).collect();
        let request = PlacementRequest { parts, ..PlacementRequest::default() };
        let placed = place(&view(&reports), &ActiveFreezes::new(), &CarbonTable::default(), &request, NOW).unwrap();
        prop_assert_eq!(placed.len(), parts);
        let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
        placed.iter().for_each(|choice| *counts.entry(choice.agent.0).or_default() += 1);
        let (most, least) = (*counts.values().max().unwrap(), parts / zs.len());
        prop_assert!(most <= parts.div_ceil(zs.len()) && (parts < zs.len() || counts.values().all(|n| *n >= least)));
        let first: Vec<u64> = placed.iter().take(zs.len()).map(|choice| zs[choice.agent.0 as usize - 1]).collect();
        prop_assert!(first.is_sorted());
        let mut sorted = zs;
        sorted.sort_unstable();
        prop_assert_eq!(first, sorted.into_iter().take(parts).collect::<Vec<_>>());
    }
}

#[test]
fn avoids_slow_agents_and_open_breakers() {
    let isolated = ClusterId { sector: SectorId(0), index: 0 };
    let cluster = |agent| ClusterId { index: u32::from(agent >= 30), ..isolated };
    let mut registry = Registry::new(SectorId(0));
    let register = |agent| AgentRegistration { cluster: cluster(agent), ..registration(agent, 1, AgentClass::C) };
    registry.set_registrations((0..100).map(register));
    let batch = batch(1, 1, BatchKind::Full, NOW, (0..100).map(|agent| report(agent, 100_000)).collect());
    let batch = VerifiedBatch::trusted(batch.sign(&context(), &key(1))).unwrap();
    assert!(registry.apply(FencingToken::new(1, 1), [batch]).is_empty());
    let view = RegistryView::new().with_sector(Arc::clone(registry.view()));

    // Agents 0 to 29 are behind an open breaker, and agent 30 is slow.
    let mut health = HealthView::default();
    health.breakers.insert(Scope::Cluster(isolated), BreakerStatus { cause: BreakerCause::Cascade, since: NOW });
    health.slow.insert(SectorId(0), [AgentId(30)].into());
    let among_first = |agents| {
        let request =
            PlacementRequest { parts: 100, exclude: (agents..100).map(AgentId).collect(), ..Default::default() };
        let plain = |request: &_| place(&view, &ActiveFreezes::new(), &CarbonTable::default(), request, NOW);
        let choices = place_around(&view, (&health, 1), &request, plain);
        choices.map(|choices| choices.iter().map(|choice| choice.agent.0).collect::<BTreeSet<u64>>())
    };
    assert_eq!([100, 31].map(among_first), [Ok((31..100).collect()), Ok([30].into())]);
    let refusal = Restricted::Breaker { scope: Scope::Cluster(isolated), state: BreakerState::Open };
    assert_eq!(among_first(30), Err(refusal.into()));
}
