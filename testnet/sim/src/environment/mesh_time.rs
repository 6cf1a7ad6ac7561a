//! Errors of mesh time on a public network. A hub takes the median of three validators' clocks, and
//! every other node takes the median of three hubs' mesh time.
//!
//! Each node runs the production [`TimeSources`] for a minute over measured, asymmetric paths, and
//! then keeps the resulting error. The nodes of a sector follow the same hubs, so they share the
//! hubs' errors.

use mesh30k_arrival_core::clock::{Exchange, TimeSources};
use mesh30k_emulator::ReplayedLink;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs, round_us};

use super::draw::Draws;
use super::node_clock;
use super::wide_area::Site;
use crate::layout::Layout;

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
    /// Synchronises the hubs with the validators, and the hosts with their sectors' hubs. Each
    /// agent must have its own host.
    pub(crate) fn through_hubs(seed: u64, layout: &Layout) -> Self {
        let mut clocks = Clocks {
            seed,
            layout,
            paths: 0,
        };

        let mut validators = Vec::new();
        for (node, site) in (0_u64..).zip(&layout.validators) {
            let error_us = node_clock::error_us(Draws::new(seed, 5 << 40 | node));
            validators.push((*site, error_us));
        }

        let mut hubs = Vec::new();
        for sector in &layout.sectors {
            let sites = sector.hubs.iter();
            let synchronised = sites.map(|site| (*site, clocks.follow(*site, &validators)));
            hubs.push(synchronised.collect::<Vec<_>>());
        }

        let mut hosts_us = Vec::new();
        for (agent, site) in (0..).zip(&layout.hosts) {
            let sector = layout.sector_of(layout.lead_of(agent));
            hosts_us.push(clocks.follow(*site, &hubs[sector as usize]));
        }

        Self {
            coordinators_us: hubs.iter().map(|hubs| hubs[0].1).collect(),
            leads_us: (0..layout.leads())
                .map(|lead| hosts_us[layout.host_of_lead(lead) as usize])
                .collect(),
            hosts_us,
        }
    }
}

/// Synchronises clocks, each over paths with their own asymmetry.
struct Clocks<'a> {
    seed: u64,
    layout: &'a Layout,
    /// Number of paths so far.
    paths: u64,
}

impl Clocks<'_> {
    /// Returns the error of a node at `site`, given the site and the error of each of its sources.
    fn follow(&mut self, site: Site, sources: &[(Site, i64)]) -> i64 {
        let mut clocks = Vec::new();
        for (source, error_us) in sources {
            self.paths += 1;
            let rtts_us = self.layout.wide_area.rtts_us(site, *source);
            let path = ReplayedLink::new(rtts_us, self.seed, 1 << 63 | self.paths);
            clocks.push((*error_us, path));
        }
        median_error_us(&clocks)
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
    use crate::config::{Scenario, SimConfig};

    #[test]
    fn asymmetric_paths_leave_errors_of_a_few_milliseconds() {
        let config = SimConfig {
            scenario: Scenario::Hubs,
            ..SimConfig::of_size(1_200)
        };
        let errors = MeshTimeErrors::through_hubs(1, &Layout::new(&config).unwrap());
        let mut sizes_us: Vec<i64> = errors.leads_us.iter().map(|us| us.abs()).collect();
        sizes_us.sort_unstable();
        assert!(
            (500..6_000).contains(&sizes_us[sizes_us.len() / 2]),
            "{sizes_us:?}"
        );
    }
}
