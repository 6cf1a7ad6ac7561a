//! Readiness check: waits until the mesh is ready and reports what is still missing.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};
use mesh30k_api::mesh::MeshTree;
use mesh30k_api::routes;
use mesh30k_api::status::Status;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::visible;
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_terminal::Console;

use crate::launcher::Fleet;
use crate::layout::Layout;
use crate::stop::StopFlag;

/// Minimum polling interval. The interval grows by `POLL_PER_NODE` for each node, because polling
/// costs the nodes CPU time.
const POLL: Duration = Duration::from_millis(150);
const POLL_PER_NODE: Duration = Duration::from_millis(10);
/// Timeout for one status request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Base startup timeout. Each node adds `DEADLINE_PER_NODE_US`.
const DEADLINE_US: u64 = 90_000_000;
const DEADLINE_PER_NODE_US: u64 = 5_000_000;
/// Minimum interval between progress lines when there is no progress bar.
const LINE_PACE_US: u64 = 1_000_000;

/// The state of a mesh that has become ready.
#[derive(Debug)]
pub struct Ready {
    /// Time from the start of the first process until the last node was ready, in milliseconds.
    pub ready_ms: u64,
    /// The sectors and clusters, as reported by the first node.
    pub tree: MeshTree,
    /// Each node's status at the time it became ready.
    pub statuses: Vec<Status>,
}

/// Waits until every node is ready, all agents are registered and all roles are filled.
/// `started_us` is the [`monotonic_us`] time at which the first process started.
///
/// # Errors
/// Fails if a node exits, the user interrupts the wait, or the timeout expires. A timeout error
/// lists everything that is missing.
pub fn wait(
    fleet: &mut Fleet,
    layout: &Layout,
    console: &Console,
    stop: &StopFlag,
    started_us: u64,
) -> Result<Ready> {
    let clients: Vec<ApiClient> = layout
        .nodes
        .iter()
        .map(|node| ApiClient::with_timeout(&node.api_url(), ANSWER_TIMEOUT))
        .collect();
    let deadline_us = DEADLINE_US + DEADLINE_PER_NODE_US * u64::from(layout.size.nodes);
    let mut statuses: Vec<Option<Status>> = vec![None; clients.len()];
    let mut progress = Progress::new(console, u64::from(layout.size.nodes));
    let pace = POLL.max(POLL_PER_NODE.saturating_mul(layout.size.nodes));

    loop {
        stop.check()?;
        fleet.check()?;

        // Poll only the nodes that have been started.
        let started = fleet.processes().len();
        refresh_statuses(clients.get(..started).unwrap_or(&clients), &mut statuses);
        fleet.start_waiting(
            statuses
                .iter()
                .flatten()
                .filter(|status| has_joined(status))
                .count(),
        )?;

        let is_each_ready = statuses.iter().all(is_ready);
        // It is enough to fetch the topology from the first node. If it does not replicate a
        // sector, it queries that sector's voters.
        let tree = match clients.first() {
            Some(first) if is_each_ready => first.call(routes::MESH_TREE).ok(),
            _ => None,
        };
        let missing = missing(&statuses, tree.as_ref(), layout.size.agents);
        let elapsed_us = monotonic_us().saturating_sub(started_us);

        if let Some(tree) = tree
            && missing.is_empty()
        {
            progress.finish();
            return Ok(Ready {
                ready_ms: elapsed_us / 1_000,
                tree,
                statuses: statuses.into_iter().flatten().collect(),
            });
        }
        if elapsed_us > deadline_us {
            progress.finish();
            return Err(anyhow!(
                "the mesh was not ready within {} s: {}",
                deadline_us / 1_000_000,
                missing.join("; ")
            ));
        }

        progress.show(
            elapsed_us,
            statuses.iter().filter(|status| is_ready(status)).count() as u64,
            &missing,
        );
        stop.pause(pace)?;
    }
}

/// Returns true if the node is registered on the ledger and is hosting agents.
fn has_joined(status: &Status) -> bool {
    status.node.is_some() && status.hosted_agents > 0
}

fn is_ready(status: &Option<Status>) -> bool {
    status
        .as_ref()
        .is_some_and(|status| status.not_ready.is_empty())
}

/// Fetches the status of all nodes that are not yet ready, in parallel.
fn refresh_statuses(clients: &[ApiClient], statuses: &mut [Option<Status>]) {
    thread::scope(|scope| {
        for (client, status) in clients
            .iter()
            .zip(statuses)
            .filter(|(_, status)| !is_ready(status))
        {
            // If a node is too busy to respond, keep its previous status for the progress report.
            scope.spawn(|| *status = client.status().ok().or_else(|| status.take()));
        }
    });
}

/// Describes each readiness condition that is not met. The list is empty when the mesh is ready.
fn missing(statuses: &[Option<Status>], tree: Option<&MeshTree>, agents: u32) -> Vec<String> {
    let mut missing = Vec::new();
    for (number, status) in (1..).zip(statuses) {
        match status {
            None => missing.push(format!("node-{number}: not responding yet")),
            Some(status) if status.not_ready.is_empty() => {}
            Some(status) => missing.push(format!("node-{number}: {}", status.not_ready.join(", "))),
        }
    }

    let Some(tree) = tree else {
        if missing.is_empty() {
            missing.push("node-1: mesh topology not available yet".to_owned());
        }
        return missing;
    };

    let placed: usize = tree.sectors.iter().map(|sector| sector.agents).sum();
    // Allow more agents than expected, because external nodes may have added some.
    if placed < agents as usize {
        missing.push(format!("{placed} of {agents} agents registered"));
    }

    for sector in tree
        .sectors
        .iter()
        .filter(|sector| sector.coordinator.is_none())
    {
        missing.push(format!("sector {}: no coordinator yet", sector.sector));
    }

    let clusters = tree.sectors.iter().flat_map(|sector| &sector.clusters);
    let leaderless: BTreeSet<String> = clusters
        .filter(|cluster| cluster.lead.is_none())
        .map(|cluster| cluster.cluster.to_string())
        .collect();
    if let Some(first) = leaderless.first() {
        missing.push(format!(
            "{} clusters have no cluster lead yet (first: {first})",
            leaderless.len()
        ));
    }
    missing
}

/// Shows a progress bar on a terminal, and otherwise prints at most one line per second.
struct Progress<'a> {
    console: &'a Console,
    bar: indicatif::ProgressBar,
    nodes: u64,
    last_line_us: u64,
    last_line: String,
}

impl<'a> Progress<'a> {
    fn new(console: &'a Console, nodes: u64) -> Self {
        Self {
            console,
            bar: console.progress(nodes),
            nodes,
            last_line_us: 0,
            last_line: String::new(),
        }
    }

    fn show(&mut self, elapsed_us: u64, ready: u64, missing: &[String]) {
        let first = missing.first().map_or("", String::as_str);
        self.bar.set_position(ready);
        self.bar.set_message(visible(first).into_owned());

        let line = format!("{ready} of {} nodes ready; {first}", self.nodes);
        let is_due = elapsed_us.saturating_sub(self.last_line_us) >= LINE_PACE_US;
        if self.console.is_terminal() || !is_due || line == self.last_line {
            return;
        }

        let seconds = elapsed_us / 100_000;
        self.console
            .text(&format!("{}.{} s  {line}", seconds / 10, seconds % 10));
        self.last_line_us = elapsed_us;
        self.last_line = line;
    }

    fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_api::mesh::{ClusterRow, SectorRow};
    use mesh30k_api::status::{DiskRow, ProtocolRow};
    use mesh30k_ledger::types::{ClusterId, Hash, Height, NodeId, SectorId, TimeMs};

    use super::*;

    fn status(not_ready: &[&str]) -> Option<Status> {
        Some(Status {
            conflicts: Default::default(),
            version: String::new(),
            peer_versions: Vec::new(),
            chain: String::new(),
            genesis: Hash::ZERO,
            kind: Default::default(),
            one_party: Vec::new(),
            name: None,
            must_stay: Vec::new(),
            addresses: Vec::new(),
            node: None,
            registration_failure: None,
            peer_id: String::new(),
            role: "observer".into(),
            hubs: Vec::new(),
            usage: None,
            retention_ms: None,
            peers: 0,
            reachability: Default::default(),
            nat: None,
            paths: Default::default(),
            final_height: Height(0),
            final_time: TimeMs(0),
            clock: TimeMs(0),
            mesh_offset_ms: 0,
            ordered_height: Height(0),
            leader: None,
            halted: None,
            protocol: ProtocolRow::default(),
            disk: DiskRow::default(),
            mempool: 0,
            hosted_agents: 0,
            health: Default::default(),
            duties: Vec::new(),
            slis: Default::default(),
            replay: String::new(),
            verdict: None,
            offline: Vec::new(),
            alerts: Vec::new(),
            not_ready: not_ready.iter().map(|&reason| reason.to_owned()).collect(),
            warnings: Vec::new(),
            freezes: Vec::new(),
            offenders: Vec::new(),
            peak_rss_kib: None,
        })
    }

    fn tree(coordinator: Option<NodeId>, lead: Option<NodeId>) -> MeshTree {
        let cluster = ClusterRow {
            cluster: ClusterId {
                sector: SectorId(0),
                index: 0,
            },
            lead,
            deputy: None,
            agents: 30,
        };
        let sector = SectorRow {
            sector: SectorId(0),
            voters: Vec::new(),
            coordinator,
            term: 1,
            agents: 30,
            active: 30,
            clusters: vec![cluster],
        };
        MeshTree {
            sectors: vec![sector],
            freezes: Vec::new(),
        }
    }

    #[test]
    fn ready_mesh_reports_nothing_missing() {
        let whole = tree(Some(NodeId(1)), Some(NodeId(2)));
        assert!(missing(&[status(&[])], Some(&whole), 30).is_empty());
    }

    #[test]
    fn reports_each_unmet_condition() {
        let statuses = [None, status(&["not registered", "no coordinator"])];
        let named = missing(&statuses, None, 30);
        assert_eq!(
            named,
            [
                "node-1: not responding yet",
                "node-2: not registered, no coordinator"
            ]
        );
        let named = missing(&[status(&[])], Some(&tree(None, None)), 31);
        let expected = [
            "30 of 31 agents registered",
            "sector 0: no coordinator yet",
            "1 clusters have no cluster lead yet (first: 0-0)",
        ];
        assert_eq!(named, expected);
    }
}
