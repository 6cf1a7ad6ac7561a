use crate::registry::*;
use mesh30k_ledger::types::{AgentClass, AgentId, SectorId};
use mesh30k_types::time::MeshTimeUs;

use crate::fencing::FencingToken;
use crate::heartbeat::{BatchKind, VerifiedBatch};
use crate::test_support::{batch, context, key, registration, report};

const SECTOR: SectorId = SectorId(0);

/// Builds a sector with two hosts that both reported at `now`. Each tuple is (agent, host,
/// impedance).
fn registry(now: MeshTimeUs, agents: &[(u64, u64, u64)]) -> Registry {
    let mut registry = Registry::new(SECTOR);
    registry.set_registrations(
        agents
            .iter()
            .map(|(agent, host, _)| registration(*agent, *host, AgentClass::C)),
    );
    for host in [1, 2] {
        let of_host = agents.iter().filter(|(_, own, _)| *own == host);
        let reports = of_host
            .map(|(agent, _, z_us)| report(*agent, *z_us))
            .collect();
        let batch = batch(host, 1, BatchKind::Full, now, reports);
        let trusted = VerifiedBatch::trusted(batch.sign(&context(), &key(1))).unwrap();
        assert!(
            registry
                .apply(FencingToken::new(1, host), [trusted])
                .is_empty()
        );
    }
    registry
}

#[test]
fn trends_show_slowdown_and_skip_offline_agents() {
    let minutes = |n: i64| MeshTimeUs(n * HISTORY_STEP_US);
    let mut trends = Trends::new();
    let agents = |z_us| {
        [
            (1, 1, z_us),
            (2, 1, 100_000),
            (3, 2, 50_000),
            (4, 2, 50_000),
        ]
    };
    for minute in 1_000..1_060 {
        let now = minutes(minute);
        trends.record(now, registry(now, &agents(100_000)).view());
    }
    for minute in 1_060..1_065 {
        let now = minutes(minute);
        trends.record(now, registry(now, &agents(200_000)).view());
    }
    assert_eq!(trends.agents(), 4);
    let of = |trends: &Trends, agent| trends.agent(AgentId(agent)).unwrap().trend(1_064);
    let slower = of(&trends, 1).change_ppm().unwrap();
    // The half-hour means are 100, 100 and (10 x 100 + 5 x 200) / 15 = 133 ms, so the daily mean is
    // 111 ms. The current 200 ms is about 80 % higher.
    assert!((770_000..830_000).contains(&slower), "{slower}");
    assert_eq!(of(&trends, 2).change_ppm(), Some(0));
    let whole = trends.sector(SECTOR).unwrap().trend(1_064);
    assert!(whole.now_us.is_some() && whole.week_us.is_some());

    // After ten minutes without heartbeats, all agents in the old view are offline, so nothing is
    // recorded.
    let old = registry(minutes(1_064), &agents(200_000));
    trends.record(minutes(1_074), old.view());
    assert_eq!(trends.agent(AgentId(1)).unwrap().trend(1_074).now_us, None);

    trends.record(
        minutes(1_075),
        registry(minutes(1_075), &[(1, 1, 5), (3, 2, 5)]).view(),
    );
    assert_eq!(
        (trends.agents(), trends.agent(AgentId(2)).is_none()),
        (2, true),
        "who is gone is forgotten"
    );
    trends.retain(|sector| sector != SECTOR);
    assert_eq!(
        (trends.agents(), trends.agent(AgentId(1)).is_none()),
        (0, true)
    );
}
