//! Encodes each agent's state as one character (a "cell" of the dashboard's grid) and computes the
//! latency of each agent class. Sans-IO.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::{repeat, repeat_n};
use std::sync::Arc;

use mesh30k_api::live::{Cell, ClassDelayRow, Source};
use mesh30k_api::mesh::{ClusterLayout, MeshLayout};
use mesh30k_ledger::types::{AgentClass, AgentId, Scope};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::freeze::FreezeView;
use mesh30k_membership_core::registry::{LogSketch, Record, SectorSummary, SectorView, Summary};
use mesh30k_types::time::TimeUs;

/// The level of detail available on this node for a sector.
pub(super) enum SectorData {
    /// A copy of the sector's per-agent data, current as of `at`.
    Copy {
        view: Arc<SectorView>,
        at: TimeUs,
    },
    Summary(Arc<SectorSummary>),
    Nothing,
}

impl SectorData {
    pub(super) const fn source(&self) -> Source {
        match self {
            Self::Copy { .. } => Source::Copy,
            Self::Summary(_) => Source::Summary,
            Self::Nothing => Source::Nothing,
        }
    }
}

/// Returns one character per agent, in layout order. `data` must have one entry per sector of the
/// layout.
pub(super) fn cells(
    layout: &MeshLayout,
    data: &[SectorData],
    freezes: &FreezeView,
    now: TimeUs,
) -> String {
    let frozen = freezes.list(now);
    let frozen_agents = frozen.iter().filter_map(|frozen| match frozen.scope {
        Scope::Agent(agent) => Some(agent),
        Scope::Global | Scope::Sector(_) | Scope::Cluster(_) => None,
    });
    let frozen_agents: BTreeSet<AgentId> = frozen_agents.collect();

    let mut cells = String::new();
    for (sector, data) in layout.sectors.iter().zip(data) {
        for cluster in &sector.clusters {
            if freezes.covers(Scope::Cluster(cluster.cluster), now) {
                cells.extend(repeat_n(Cell::Frozen.letter(), cluster.agents.len()));
            } else {
                cells.push_str(&of_cluster(cluster, data, &frozen_agents));
            }
        }
    }
    cells
}

fn of_cluster(cluster: &ClusterLayout, data: &SectorData, frozen: &BTreeSet<AgentId>) -> String {
    let of_agent = |view: &SectorView, at, agent: &AgentId| {
        if frozen.contains(agent) {
            return Cell::Frozen;
        }
        view.get(*agent)
            .map_or(Cell::Silent, |record| cell(record, view.state(record, at)))
    };

    match data {
        SectorData::Copy { view, at } => cluster
            .agents
            .iter()
            .map(|agent| of_agent(view, *at, agent).letter())
            .collect(),
        SectorData::Summary(summary) => cells_from_summary(
            summary.clusters.get(&cluster.cluster.index),
            cluster.agents.len(),
        ),
        SectorData::Nothing => repeat_n(Cell::Silent.letter(), cluster.agents.len()).collect(),
    }
}

fn cell(record: &Record, state: AgentState) -> Cell {
    match state {
        AgentState::Active => Cell::Active { z_us: record.z_us },
        AgentState::Degraded => Cell::Degraded { z_us: record.z_us },
        AgentState::Offline => Cell::Offline,
        AgentState::Quarantined => Cell::Quarantined,
        AgentState::Frozen => Cell::Frozen,
    }
}

/// Builds exactly `agents` cells from a coordinator's summary. The summary has only the number of
/// agents in each state, so the cells do not correspond to specific agents.
fn cells_from_summary(summary: Option<&Summary>, agents: usize) -> String {
    let groups = summary.map(|summary| {
        let z_us = summary.z_p50_us().unwrap_or_default();
        [
            (Cell::Active { z_us }, summary.active),
            (Cell::Degraded { z_us }, summary.degraded),
            (Cell::Frozen, summary.frozen),
            (Cell::Quarantined, summary.quarantined),
            (Cell::Offline, summary.offline),
        ]
    });
    let letters = groups
        .into_iter()
        .flatten()
        .flat_map(|(cell, count)| repeat_n(cell.letter(), count as usize));
    letters
        .chain(repeat(Cell::Silent.letter()))
        .take(agents)
        .collect()
}

/// Returns the latency of each agent class. Only online agents with a latency measurement are
/// counted. Sectors without per-agent data on this node are skipped.
pub(super) fn class_delays(data: &[SectorData]) -> Vec<ClassDelayRow> {
    let mut sketches: BTreeMap<AgentClass, LogSketch> = BTreeMap::new();
    for data in data {
        let SectorData::Copy { view, at } = data else {
            continue;
        };
        let measured = view
            .iter()
            .filter(|record| record.z_us > 0 && view.state(record, *at) != AgentState::Offline);
        for record in measured {
            sketches.entry(record.class).or_default().add(record.z_us);
        }
    }

    let row = |(class, sketch): (AgentClass, LogSketch)| {
        let quantile = |ppm| sketch.quantile(ppm).unwrap_or_default();
        ClassDelayRow {
            class,
            agents: sketch.count(),
            p50_us: quantile(500_000),
            p95_us: quantile(950_000),
        }
    };
    sketches.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use mesh30k_api::mesh::SectorLayout;
    use mesh30k_ledger::features::freeze::{FreezeRecord, Freezer};
    use mesh30k_ledger::keys::Signature;
    use mesh30k_ledger::types::{ClusterId, Height, NodeId, Region, SectorId, TimeMs};
    use mesh30k_membership_core::fencing::FencingToken;
    use mesh30k_membership_core::freeze::ActiveFreezes;
    use mesh30k_membership_core::heartbeat::{
        AgentReport, BatchKind, HostBatch, SignedHostBatch, VerifiedBatch,
    };
    use mesh30k_membership_core::impedance::Impedance;
    use mesh30k_membership_core::registry::{AgentRegistration, Capabilities, Registry};
    use mesh30k_types::wire::Hlc;

    use super::*;

    const NOW: TimeUs = TimeUs(1_000_000);

    const fn cluster(sector: u32, index: u32) -> ClusterId {
        ClusterId {
            sector: SectorId(sector),
            index,
        }
    }

    /// Builds three sectors, each with two clusters of three agents. Agent ids are 1 to 18.
    fn mesh() -> MeshLayout {
        let of_cluster = |sector, index| {
            let first = u64::from(sector * 6 + index * 3 + 1);
            let agents = (first..first + 3).map(AgentId).collect();
            ClusterLayout {
                cluster: cluster(sector, index),
                agents,
                classes: "ABC".into(),
                hosts: vec![NodeId(1); 3],
            }
        };
        let sector = |sector| {
            let clusters = vec![of_cluster(sector, 0), of_cluster(sector, 1)];
            SectorLayout {
                sector: SectorId(sector),
                clusters,
            }
        };
        MeshLayout {
            version: "1".into(),
            sectors: (0..3).map(sector).collect(),
        }
    }

    /// Builds the first sector's view: agents 1 to 4 have measured delays, 5 is quarantined and 6
    /// has not reported.
    fn reported(layout: &MeshLayout) -> Arc<SectorView> {
        let clusters = &layout.sectors[0].clusters;
        let mut registry = Registry::new(SectorId(0));
        registry.set_registrations(clusters.iter().flat_map(|cluster| &cluster.agents).map(
            |agent| AgentRegistration {
                agent: *agent,
                class: if agent.0 == 4 {
                    AgentClass::D
                } else {
                    AgentClass::A
                },
                host: NodeId(1),
                cluster: cluster(0, u32::from(agent.0 > 3)),
                capabilities: Capabilities::COMPUTE,
                region: Region::new(*b"KE").unwrap(),
            },
        ));
        let report = |(agent, one_way_p50_us)| AgentReport {
            impedance: Impedance {
                one_way_p50_us,
                one_way_p95_us: one_way_p50_us,
                ..Impedance::default()
            },
            state: if agent == 5 {
                AgentState::Quarantined
            } else {
                AgentState::Active
            },
            ..AgentReport::unmeasured(AgentId(agent))
        };
        let reports = [(1, 0), (2, 900), (3, 5_000), (4, 9_000_000), (5, 5_000)]
            .map(report)
            .to_vec();
        let sent = Hlc {
            wall: NOW,
            logical: 0,
        };
        let batch = HostBatch {
            host: NodeId(1),
            sequence: 1,
            sent,
            kind: BatchKind::Full,
            reports,
        };
        let signed = SignedHostBatch {
            batch,
            signature: Signature([0; 64]),
        };
        assert!(
            registry
                .apply(
                    FencingToken::new(1, 1),
                    [VerifiedBatch::trusted(signed).unwrap()]
                )
                .is_empty()
        );
        Arc::clone(registry.view())
    }

    fn frozen(scopes: &[Scope]) -> FreezeView {
        let mut active = ActiveFreezes::new();
        let by = Freezer::Operators;
        let until = TimeMs(9_000_000);
        let freeze = |scope: &Scope| FreezeRecord {
            scope: *scope,
            by,
            reason: "drill".into(),
            until,
        };
        active.on_ledger(Height(1), scopes.iter().map(freeze));
        FreezeView::new(active, None, 1)
    }

    fn known(layout: &MeshLayout) -> [SectorData; 3] {
        let counted = Summary {
            agents: 3,
            active: 1,
            offline: 2,
            ..Summary::default()
        };
        let summary = SectorSummary {
            sector: SectorId(1),
            clusters: [(1, counted)].into(),
            ..SectorSummary::default()
        };
        [
            SectorData::Copy {
                view: reported(layout),
                at: NOW,
            },
            SectorData::Summary(Arc::new(summary)),
            SectorData::Nothing,
        ]
    }

    #[test]
    fn every_agent_gets_cell_at_each_detail_level() {
        let layout = mesh();
        let known = known(&layout);
        assert_eq!(
            cells(&layout, &known, &FreezeView::default(), NOW),
            "-ADo?....-!!......"
        );
        let freezes = frozen(&[Scope::Agent(AgentId(2)), Scope::Sector(SectorId(2))]);
        assert_eq!(cells(&layout, &known, &freezes, NOW), "-*Do?....-!!******");
        let much_later = NOW.plus_us(60_000_000);
        let [SectorData::Copy { view, .. }, ..] = known else {
            panic!("a copy")
        };
        let silent = [SectorData::Copy {
            view,
            at: much_later,
        }];
        assert_eq!(
            cells(&layout, &silent, &FreezeView::default(), much_later),
            "!!!!!.",
            "their host says nothing"
        );
    }

    #[test]
    fn class_delays_include_only_measured_agents() {
        let rows = class_delays(&known(&mesh()));
        let seen: Vec<_> = rows.iter().map(|row| (row.class, row.agents)).collect();
        assert_eq!(seen, [(AgentClass::A, 3), (AgentClass::D, 1)]);
        assert!(
            rows[0].p50_us.abs_diff(5_000) < 100 && rows[1].p95_us > 8_000_000,
            "{rows:?}"
        );
    }

    #[test]
    fn inflated_summary_cannot_add_cells() {
        let boast = Summary {
            active: u32::MAX,
            offline: u32::MAX,
            ..Summary::default()
        };
        assert_eq!(cells_from_summary(Some(&boast), 4), "----");
        assert_eq!(cells_from_summary(None, 2), "..");
    }
}
