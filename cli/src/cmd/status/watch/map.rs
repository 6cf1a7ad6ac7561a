//! Map of agent states by sector and cluster.

use std::cmp::Reverse;

use mesh30k_api::live::LiveMesh;
use mesh30k_api::mesh::{ClusterLayout, MeshLayout};
use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};
use mesh30k_terminal::{Line, Tone, count};

use crate::screen::{AgentCounts, AgentMark, label};

/// Agent states from the live stream, arranged by sector and cluster.
pub(super) struct Map {
    agent_counts: AgentCounts,
    sectors: Vec<Sector>,
}

struct Sector {
    id: SectorId,
    coordinator: Option<NodeId>,
    agent_counts: AgentCounts,
    clusters: Vec<Cluster>,
}

struct Cluster {
    id: ClusterId,
    lead: Option<NodeId>,
    cells: Vec<u8>,
}

impl Map {
    pub(super) fn new(layout: &MeshLayout, mesh: &LiveMesh) -> Self {
        let mut cells = mesh.cells.bytes();
        let mut leads = mesh.leads.iter().copied();
        let mut cluster = |one: &ClusterLayout| Cluster {
            id: one.cluster,
            lead: leads.next().flatten(),
            cells: cells.by_ref().take(one.agents.len()).collect(),
        };

        let sectors = layout
            .sectors
            .iter()
            .zip(&mesh.coordinators)
            .map(|(sector, coordinator)| {
                let clusters: Vec<Cluster> = sector.clusters.iter().map(&mut cluster).collect();
                let cells: Vec<u8> = clusters
                    .iter()
                    .flat_map(|cluster| &cluster.cells)
                    .copied()
                    .collect();
                Sector {
                    id: sector.sector,
                    coordinator: *coordinator,
                    agent_counts: AgentCounts::of(&cells),
                    clusters,
                }
            });

        Self {
            agent_counts: AgentCounts::of(mesh.cells.as_bytes()),
            sectors: sectors.collect(),
        }
    }

    pub(super) const fn agent_counts(&self) -> AgentCounts {
        self.agent_counts
    }

    fn heading(&self, columns: usize) -> Vec<Line> {
        self.agent_counts.legend(
            label(Tone::Dim, "mesh").and(
                Tone::Plain,
                format!("{}:", count(self.agent_counts.all(), "agent")),
            ),
            columns,
        )
    }

    /// Renders a heading and one bar per sector. If there are more than `rows` sectors, shows only
    /// the total and the sectors with the most agents down.
    pub(super) fn sectors(&self, columns: usize, rows: usize) -> Vec<Line> {
        let censuses = self
            .sectors
            .iter()
            .map(|sector| &sector.agent_counts)
            .chain([&self.agent_counts]);
        let share_columns = censuses
            .map(|agent_counts| agent_counts.share().len())
            .max()
            .unwrap_or(0);

        let bar = |name: String, agent_counts: &AgentCounts| {
            let head = label(Tone::Dim, "").and(Tone::Plain, format!("{name:<12}"));
            let share = format!(" {:>share_columns$}", agent_counts.share());
            let room = columns.saturating_sub(head.width() + share.len());
            agent_counts.bar(head, room).and(Tone::Plain, share)
        };

        let mut lines = self.heading(columns);
        let mut shown: Vec<&Sector> = self.sectors.iter().collect();
        if shown.len() > rows {
            lines.push(bar(count(shown.len(), "sector"), &self.agent_counts));
            shown.retain(|sector| sector.agent_counts.up() < sector.agent_counts.all());
            shown.sort_by_key(|sector| {
                Reverse(sector.agent_counts.all() - sector.agent_counts.up())
            });
            shown.truncate(rows.saturating_sub(2));
            if !shown.is_empty() {
                lines.push(
                    label(Tone::Dim, "").and(Tone::Dim, "most agents down (press 3 for all):"),
                );
            }
        }

        lines.extend(
            shown
                .iter()
                .map(|sector| bar(format!("sector {}", sector.id), &sector.agent_counts)),
        );
        lines
    }

    /// Renders one line per cluster, with one character per agent.
    pub(super) fn clusters(&self, columns: usize) -> Vec<Line> {
        let who = |node: Option<NodeId>| match node {
            Some(node) => format!("node {node}"),
            None => "unknown".to_owned(),
        };

        let mut lines = self.heading(columns);
        for Sector {
            id,
            coordinator,
            agent_counts,
            clusters,
        } in &self.sectors
        {
            let about = format!(
                "  coordinator {}, {}",
                who(*coordinator),
                agent_counts.sentence()
            );
            lines.extend([
                Line::default(),
                Tone::Strong
                    .of(format!("sector {id}"))
                    .and(Tone::Plain, about),
            ]);

            lines.extend(clusters.iter().map(|Cluster { id, lead, cells }| {
                let head = Tone::Plain
                    .of(format!("  cluster {:<6}", id.to_string()))
                    .and(Tone::Dim, format!("lead {:<10}", who(*lead)));
                cells
                    .iter()
                    .fold(head, |line, cell| AgentMark::of(*cell).draw(line, 1))
            }));
        }
        lines
    }
}
