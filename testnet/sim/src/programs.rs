//! Latency of events for attached programs, each on its own node.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::cascade::{Latency, NEVER};
use crate::config::{Scenario, SimConfig, SimError, Workload};
use crate::design::Design;
use crate::steps::{EventTimes, Step};
use crate::tally::Counts;
use crate::world;

/// The results of a run with programs. All fractions are of the enrolled programs, so a dead
/// program counts as one that is not ready.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ProgramsReport {
    pub seed: u64,
    pub nodes: u32,
    pub designs: Vec<Design>,
    pub has_devices: bool,
    /// Quantiles over the events of the time from dispatch to each step. An event that never
    /// reached a step counts as infinite.
    pub steps: BTreeMap<Step, Latency>,
    /// The programs by their true distance from T, over all events.
    pub counts: Counts,
    pub events: Vec<EventTimes>,
    /// Invariant violations; empty if there were none.
    pub violations: Vec<String>,
}

/// Simulates `config.waves` events for `config.agents` programs. The run uses the network of
/// [`Scenario::Hubs`] without churn, whatever `config.scenario` says. `progress` gets the number of
/// finished events.
///
/// # Errors
/// Fails if the configuration is invalid.
pub fn run_programs(
    config: &SimConfig,
    progress: &(dyn Fn(u32) + Sync),
) -> Result<ProgramsReport, SimError> {
    let config = SimConfig {
        scenario: Scenario::Hubs,
        workload: Workload::Programs,
        ..config.clone()
    };
    config.check()?;
    let (report, events) = world::run_programs(&config, &|_, counted| progress(counted))?;

    let mut steps = BTreeMap::new();
    for step in Step::ALL {
        let times_us = events.iter().map(|event| event.reached_us.get(&step));
        let times_us = times_us.map(|us| us.copied().unwrap_or(NEVER)).collect();
        steps.insert(step, Latency::of(times_us));
    }

    Ok(ProgramsReport {
        seed: config.seed,
        nodes: config.agents,
        designs: config.designs,
        has_devices: config.has_devices,
        steps,
        counts: report.counts,
        events,
        violations: report.violations,
    })
}
