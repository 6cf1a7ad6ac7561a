//! The demo step that shows the elected leader, coordinators and cluster leads.

use anyhow::Result;
use mesh30k_api::mesh::{ClusterRow, SectorRow};
use mesh30k_ledger::types::NodeId;
use mesh30k_terminal::{count, grouped};
use serde::Serialize;

use super::DemoContext;
use crate::ready::Ready;

/// The elected roles of a newly started mesh.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Forming {
    /// The leader of the validators' Raft group.
    pub leader: Option<NodeId>,
    /// Number of sectors that have a coordinator.
    pub coordinators: usize,
    pub sectors: usize,
    /// Number of clusters that have a cluster lead.
    pub leads: usize,
    pub clusters: usize,
    /// Description of how agent delays are generated.
    pub replay: String,
}

/// Default description, used if no node provides one.
const REPLAY: &str = "Agent delays are replayed from real internet measurements (Seattle, \
    PlanetLab, WonderNetwork) and added to the delays between nodes.";

impl Forming {
    /// Returns the checks that failed.
    pub fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        if self.leader.is_none() {
            failures.push("the validators have not elected a leader".to_owned());
        }
        if self.sectors == 0 || self.coordinators < self.sectors {
            failures.push(format!(
                "only {} of {} sectors have a coordinator",
                self.coordinators, self.sectors
            ));
        }
        if self.leads < self.clusters {
            failures.push(format!(
                "only {} of {} clusters have a cluster lead",
                self.leads, self.clusters
            ));
        }
        failures
    }
}

/// Prints the sectors and their elected roles.
///
/// # Errors
/// Never fails. It returns `Result` to match the other steps.
pub fn run(stage: &DemoContext<'_>, ready: &Ready) -> Result<Forming> {
    let clusters = || {
        ready
            .tree
            .sectors
            .iter()
            .flat_map(|sector| &sector.clusters)
    };
    let notice = ready
        .statuses
        .iter()
        .map(|status| status.replay.as_str())
        .find(|text| !text.is_empty());
    let forming = Forming {
        leader: ready.statuses.iter().find_map(|status| status.leader),
        coordinators: ready
            .tree
            .sectors
            .iter()
            .filter(|sector| sector.coordinator.is_some())
            .count(),
        sectors: ready.tree.sectors.len(),
        leads: clusters().filter(|cluster| cluster.lead.is_some()).count(),
        clusters: clusters().count(),
        replay: notice.unwrap_or(REPLAY).to_owned(),
    };

    let console = &stage.details;
    let leader = forming
        .leader
        .map_or_else(|| "none".to_owned(), |node| format!("node {node}"));
    console.text(&format!(
        "{} validators order and certify the ledger's blocks; their elected leader is {leader}. \
         The emulated agents are grouped into {}, and clusters into sectors. Each cluster has a \
         cluster lead, and each sector has a coordinator.",
        stage.layout.size.validators,
        count(forming.clusters, "cluster")
    ));

    let rows = ready.tree.sectors.iter().map(row).collect();
    console.table(
        &[
            "sector",
            "coordinator",
            "term",
            "voters",
            "agents",
            "clusters",
            "led by",
        ],
        &[0, 2, 4, 5],
        rows,
    );
    console.note(&forming.replay);
    Ok(forming)
}

fn row(sector: &SectorRow) -> Vec<String> {
    let voters: Vec<String> = sector.voters.iter().map(ToString::to_string).collect();
    vec![
        sector.sector.to_string(),
        sector
            .coordinator
            .map_or_else(|| "-".to_owned(), |node| format!("node {node}")),
        sector.term.to_string(),
        voters.join(" "),
        grouped(sector.agents as u64),
        sector.clusters.len().to_string(),
        led_by(&sector.clusters),
    ]
}

/// Formats the number of clusters that each node leads, for example `nodes 1 (3), 2 (2)`.
fn led_by(clusters: &[ClusterRow]) -> String {
    let mut counts = std::collections::BTreeMap::<NodeId, usize>::new();
    for lead in clusters.iter().filter_map(|cluster| cluster.lead) {
        *counts.entry(lead).or_default() += 1;
    }
    let parts: Vec<String> = counts
        .iter()
        .map(|(node, count)| format!("{node} ({count})"))
        .collect();
    if parts.is_empty() {
        "-".to_owned()
    } else {
        format!("nodes {}", parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfilled_role_fails_step() {
        let whole = Forming {
            leader: Some(NodeId(1)),
            coordinators: 2,
            sectors: 2,
            leads: 20,
            clusters: 20,
            ..Forming::default()
        };
        assert!(whole.failures().is_empty());
        let vacant = Forming {
            coordinators: 1,
            leads: 19,
            leader: None,
            ..whole
        };
        assert_eq!(vacant.failures().len(), 3);
    }
}
