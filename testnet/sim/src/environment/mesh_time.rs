//! Errors of mesh time on a public network. A hub takes the median of three validators' clocks, and
//! every other node takes the median of three hubs' mesh time.
//!
//! Each node runs the production [`TimeSources`] for a minute over measured, asymmetric paths, and
//! then keeps the resulting error. The nodes of a sector follow the same hubs, so they share the
//! hubs' errors.

use mesh30k_arrival_core::clock::{Exchange, TimeSources};
use mesh30k_emulator::ReplayedLink;
use mesh30k_ledger::types::{AgentClass, NodeId, TimeMs};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs, round_us};

use super::draw::Draws;
use super::node_clock;
use super::wide_area::WideArea;
use crate::config::SimError;
use crate::layout::{Layout, class_of};

/// Number of clocks that a node measures. It is also the number of hubs per sector.
const SOURCES: u32 = 3;
const MEASURED_MS: u64 = 60_000;

/// The error of mesh time at each coordinator, cluster lead and host, in microseconds.
#[derive(Debug)]
pub(crate) struct MeshTimeErrors {
    pub(crate) coordinators_us: Vec<i64>,
    pub(crate) leads_us: Vec<i64>,
    /// Empty unless each agent has its own host.
    pub(crate) hosts_us: Vec<i64>,
}

impl MeshTimeErrors {
    /// Synchronises the hubs with the validators, and the cluster leads and hosts with their
    /// sectors' hubs.
    pub(crate) fn through_hubs(seed: u64, layout: &Layout) -> Result<Self, SimError> {
        let paths = WideArea::embedded()?;
        // Nodes are numbered in this order: validators, hubs, cluster leads, hosts.
        let follow = |errors_us: &[i64], node: u32, first: u32, is_device: bool| {
            let source = |other: u32| {
                (
                    errors_us[other as usize],
                    paths.path(seed, (node, other), is_device),
                )
            };
            median_error_us(&(first..first + SOURCES).map(source).collect::<Vec<_>>())
        };

        let validator =
            |node: u32| node_clock::error_us(Draws::new(seed, 5 << 40 | u64::from(node)));
        let mut errors_us: Vec<i64> = (0..SOURCES).map(validator).collect();
        let first_hub = |sector: u32| SOURCES * (sector + 1);
        let first_lead = first_hub(layout.sectors);
        for hub in SOURCES..first_lead {
            errors_us.push(follow(&errors_us, hub, 0, false));
        }

        let lead_us = |lead: u32| {
            follow(
                &errors_us,
                first_lead + lead,
                first_hub(layout.sector_of(lead)),
                class_of(lead) == AgentClass::E,
            )
        };
        let host_us = |agent: u32| {
            let hub = first_hub(layout.sector_of(layout.lead_of(agent)));
            follow(
                &errors_us,
                first_lead + layout.leads() + agent,
                hub,
                class_of(agent) == AgentClass::E,
            )
        };

        let own_hosts = if layout.has_host_per_agent {
            layout.hosts()
        } else {
            0
        };
        Ok(Self {
            coordinators_us: (0..layout.sectors)
                .map(|sector| errors_us[first_hub(sector) as usize])
                .collect(),
            leads_us: (0..layout.leads()).map(lead_us).collect(),
            hosts_us: (0..own_hosts).map(host_us).collect(),
        })
    }
}

/// Returns the error of a node's mesh time, given the error of each source and the path to it. The
/// node's own clock shows true time, so the estimated offset is the error.
fn median_error_us(clocks: &[(i64, ReplayedLink)]) -> i64 {
    let mut sources = TimeSources::new(NodeId(u64::MAX));
    sources.set_sources((0..clocks.len() as u64).map(NodeId).collect());

    let at = |now: TimeMs| MeshTimeUs(now.0 as i64 * 1_000);
    let mut now = TimeMs(0);
    while now.0 < MEASURED_MS {
        for node in sources.take_due(now) {
            let (error_us, path) = &clocks[node.0 as usize];
            let t1 = at(now);
            let there_us = t1.0 + path.forward_us(t1.0);
            let t2 = LocalTimeUs(there_us + error_us);
            let t4 = MeshTimeUs(there_us + path.return_us(there_us));
            sources.on_exchange(now, node, Some(Exchange { t1, t2, t3: t2, t4 }));
        }

        now = sources
            .next_due()
            .unwrap_or(TimeMs(MEASURED_MS))
            .max(now.plus_ms(1));
    }

    sources
        .median(now, at(now))
        .map_or(0, |median| round_us(median.estimate.offset_us))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn asymmetric_paths_leave_errors_of_a_few_milliseconds() {
        let errors = MeshTimeErrors::through_hubs(1, &Layout::new(6_000)).unwrap();
        let mut sizes_us: Vec<i64> = errors.leads_us.iter().map(|us| us.abs()).collect();
        sizes_us.sort_unstable();
        assert!(
            (500..6_000).contains(&sizes_us[sizes_us.len() / 2]),
            "{sizes_us:?}"
        );
    }
}
