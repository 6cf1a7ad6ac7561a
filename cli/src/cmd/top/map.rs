//! The mesh by sector and by cluster.

use std::cmp::Reverse;

use mesh30k_api::live::LiveMesh;
use mesh30k_api::mesh::{ClusterLayout, MeshLayout};
use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};
use mesh30k_terminal::{Line, Tone, count};

use crate::screen::{Census, Mark, label};

/// Cells of the stream, each in its place.
pub(super) struct Map {
    census: Census,
    sectors: Vec<Sector>,
}

struct Sector {
    id: SectorId,
    coordinator: Option<NodeId>,
    census: Census,
    clusters: Vec<Cluster>,
}

struct Cluster {
    id: ClusterId,
    lead: Option<NodeId>,
    cells: Vec<u8>,
}

impl Map {
    pub(super) fn new(layout: &MeshLayout, mesh: &LiveMesh) -> Self {
        let (mut cells, mut leads) = (mesh.cells.bytes(), mesh.leads.iter().copied());
        let mut cluster = |one: &ClusterLayout| Cluster {
            id: one.cluster,
            lead: leads.next().flatten(),
            cells: cells.by_ref().take(one.agents.len()).collect(),
        };
        let sectors = layout.sectors.iter().zip(&mesh.coordinators).map(|(sector, coordinator)| {
            let clusters: Vec<Cluster> = sector.clusters.iter().map(&mut cluster).collect();
            let cells: Vec<u8> = clusters.iter().flat_map(|cluster| &cluster.cells).copied().collect();
            Sector { id: sector.sector, coordinator: *coordinator, census: Census::of(&cells), clusters }
        });
        Self { census: Census::of(mesh.cells.as_bytes()), sectors: sectors.collect() }
    }

    pub(super) const fn census(&self) -> Census {
        self.census
    }

    fn heading(&self, columns: usize) -> Vec<Line> {
        self.census.legend(
            label(Tone::Dim, "mesh").and(Tone::Plain, format!("{}:", count(self.census.all(), "agent"))),
            columns,
        )
    }

    /// A heading, and a bar a sector. Of more than `rows`, the whole and those that lack most.
    pub(super) fn sectors(&self, columns: usize, rows: usize) -> Vec<Line> {
        let censuses = self.sectors.iter().map(|sector| &sector.census).chain([&self.census]);
        let share_columns = censuses.map(|census| census.share().len()).max().unwrap_or(0);
        let bar = |name: String, census: &Census| {
            let head = label(Tone::Dim, "").and(Tone::Plain, format!("{name:<12}"));
            let share = format!(" {:>share_columns$}", census.share());
            let room = columns.saturating_sub(head.width() + share.len());
            census.bar(head, room).and(Tone::Plain, share)
        };
        let mut lines = self.heading(columns);
        let mut shown: Vec<&Sector> = self.sectors.iter().collect();
        if shown.len() > rows {
            lines.push(bar(count(shown.len(), "sector"), &self.census));
            shown.retain(|sector| sector.census.up() < sector.census.all());
            shown.sort_by_key(|sector| Reverse(sector.census.all() - sector.census.up()));
            shown.truncate(rows.saturating_sub(2));
            lines.extend(
                shown.first().map(|_| label(Tone::Dim, "").and(Tone::Dim, "those that lack most (3 shows all):")),
            );
        }
        lines.extend(shown.iter().map(|sector| bar(format!("sector {}", sector.id), &sector.census)));
        lines
    }

    /// A line a cluster, a sign an agent.
    pub(super) fn clusters(&self, columns: usize) -> Vec<Line> {
        let who = |node: Option<NodeId>| node.map_or_else(|| "not known".to_owned(), |node| format!("node {node}"));
        let mut lines = self.heading(columns);
        for Sector { id, coordinator, census, clusters } in &self.sectors {
            let about = format!("  coordinator {}, {}", who(*coordinator), census.sentence());
            lines.extend([Line::default(), Tone::Strong.of(format!("sector {id}")).and(Tone::Plain, about)]);
            lines.extend(clusters.iter().map(|Cluster { id, lead, cells }| {
                let head = Tone::Plain
                    .of(format!("  cluster {:<6}", id.to_string()))
                    .and(Tone::Dim, format!("lead {:<10}", who(*lead)));
                cells.iter().fold(head, |line, cell| Mark::of(*cell).draw(line, 1))
            }));
        }
        lines
    }
}
