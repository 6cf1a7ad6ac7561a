//! Latency of the delivery tree, measured with immediate cascades. These events are dispatched
//! without a lead time and require no work.

use std::collections::BTreeMap;

use mesh30k_ledger::types::Scope;
use serde::Serialize;

use crate::config::{SimConfig, SimError, Workload};
use crate::strategy::StrategyKind;
use crate::world;

/// Latency quantiles (nearest rank), in microseconds. Lost messages have infinite latency, and an
/// infinite quantile is null.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Latency {
    pub p50_us: Option<i64>,
    pub p95_us: Option<i64>,
    pub p99_us: Option<i64>,
    pub p999_us: Option<i64>,
}

/// The results of a cascade run. Agents that were dead or had left are excluded. Any other agent
/// that does not respond counts as infinite latency.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct CascadeReport {
    pub seed: u64,
    pub agents: u32,
    pub waves: u32,
    /// Number of agents that were alive and present, summed over all events.
    pub alive: u64,
    /// Latency from the orchestrator to an agent.
    pub delivery: Latency,
    /// Round-trip latency between the orchestrator and an agent. It excludes the aggregation delay
    /// at cluster leads and coordinators.
    pub round_trip: Latency,
    /// Time from dispatch to the orchestrator's first summary, with one sample per event. An
    /// unresponsive agent delays the summary until the deadline.
    pub folded: Latency,
    /// Number of releases counted in the first summaries.
    pub folded_released: u64,
    /// Number of enrolled agents, summed over all events.
    pub enrolled: u64,
}

/// Simulates `config.waves` immediate cascades to all agents, with no work.
pub fn run_cascades(
    config: &SimConfig,
    progress: &(dyn Fn(u32) + Sync),
) -> Result<CascadeReport, SimError> {
    config.check()?;
    let config = SimConfig {
        workload: Workload::Immediate,
        ..config.clone()
    };
    // Use the throw strategy with a target time in the past. Each cluster lead then forwards the
    // event immediately.
    world::run_cascades(&config, StrategyKind::LearnedThrow, &|_, counted| {
        progress(counted)
    })
}

/// One agent's timestamps for the current event, in microseconds since dispatch.
#[derive(Clone, Copy, Debug, Default)]
struct AgentTimes {
    received_us: Option<i64>,
    /// Time at which the agent's reply reached its cluster lead.
    heard_us: Option<i64>,
}

/// Timestamps of the event in flight.
#[derive(Debug, Default)]
struct Flight {
    sent_us: i64,
    stops: Vec<AgentTimes>,
    /// Maps each cluster or sector to the send time of its first summary. `way_up_us` holds that
    /// summary's transit time.
    left_us: BTreeMap<Scope, i64>,
    way_up_us: BTreeMap<Scope, i64>,
    folded: Option<(i64, u32)>,
}

/// Records the latencies of a cascade run. It tracks one event at a time, because events never
/// overlap.
#[derive(Debug, Default)]
pub(crate) struct CascadeRecorder {
    flight: Flight,
    delivery_us: Vec<i64>,
    round_trip_us: Vec<i64>,
    folded_us: Vec<i64>,
    folded_released: u64,
    enrolled: u64,
}

/// Sentinel for a message that never arrived.
pub(crate) const NEVER: i64 = i64::MAX;

impl CascadeRecorder {
    /// Records that the orchestrator dispatched an event.
    pub(crate) fn sent(&mut self, now_us: i64, agents: u32) {
        let stops = vec![AgentTimes::default(); agents as usize];
        self.flight = Flight {
            sent_us: now_us,
            stops,
            ..Flight::default()
        };
    }

    /// Records that the prepare message reached an agent.
    pub(crate) fn received(&mut self, agent: u32, at_us: i64) {
        let since_us = at_us - self.flight.sent_us;
        if let Some(stop) = self.flight.stops.get_mut(agent as usize) {
            stop.received_us = stop.received_us.or(Some(since_us));
        }
    }

    /// Records that an agent's ARMED reply reached its cluster lead.
    pub(crate) fn heard(&mut self, agent: u32, at_us: i64) {
        let since_us = at_us - self.flight.sent_us;
        if let Some(stop) = self.flight.stops.get_mut(agent as usize) {
            stop.heard_us = stop.heard_us.or(Some(since_us));
        }
    }

    /// Records that a summary was sent.
    pub(crate) fn folded(&mut self, from: Scope, now_us: i64, released: u32) {
        self.flight.left_us.entry(from).or_insert(now_us);
        if from == Scope::Global && self.flight.folded.is_none() {
            self.flight.folded = Some((now_us - self.flight.sent_us, released));
        }
    }

    /// Records that a summary reached its parent.
    pub(crate) fn delivered(&mut self, from: Scope, now_us: i64) {
        if let Some(left_us) = self.flight.left_us.get(&from) {
            self.flight
                .way_up_us
                .entry(from)
                .or_insert(now_us - left_us);
        }
    }

    /// Finishes the event. `alive` yields each live agent with its cluster and sector.
    pub(crate) fn close(
        &mut self,
        enrolled: u32,
        alive: impl Iterator<Item = (u32, Scope, Scope)>,
    ) {
        let flight = std::mem::take(&mut self.flight);
        for (agent, cluster, sector) in alive {
            let stop = flight
                .stops
                .get(agent as usize)
                .copied()
                .unwrap_or_default();

            let up_us = |from| flight.way_up_us.get(&from).copied();
            let round_trip_us = || Some(stop.heard_us? + up_us(cluster)? + up_us(sector)?);
            self.delivery_us.push(stop.received_us.unwrap_or(NEVER));
            self.round_trip_us.push(round_trip_us().unwrap_or(NEVER));
        }

        let (folded_us, released) = flight.folded.unwrap_or((NEVER, 0));
        self.folded_us.push(folded_us);
        self.folded_released += u64::from(released);
        self.enrolled += u64::from(enrolled);
    }

    pub(crate) fn report(self, config: &SimConfig) -> CascadeReport {
        CascadeReport {
            seed: config.seed,
            agents: config.agents,
            waves: config.waves,
            alive: self.delivery_us.len() as u64,
            delivery: Latency::of(self.delivery_us),
            round_trip: Latency::of(self.round_trip_us),
            folded: Latency::of(self.folded_us),
            folded_released: self.folded_released,
            enrolled: self.enrolled,
        }
    }
}

impl Latency {
    pub(crate) fn of(mut taken_us: Vec<i64>) -> Self {
        taken_us.sort_unstable();
        let rank = |permille: usize| {
            let at = (taken_us.len() * permille).div_ceil(1_000).checked_sub(1)?;
            taken_us.get(at).copied().filter(|us| *us != NEVER)
        };
        Self {
            p50_us: rank(500),
            p95_us: rank(950),
            p99_us: rank(990),
            p999_us: rank(999),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_treat_missing_replies_as_infinite() {
        let latency = Latency::of((1..=1_000).rev().collect());
        let all = [
            latency.p50_us,
            latency.p95_us,
            latency.p99_us,
            latency.p999_us,
        ];
        assert_eq!(all, [Some(500), Some(950), Some(990), Some(999)]);
        let silent = Latency::of((1..=980).chain([NEVER; 20]).collect());
        assert_eq!((silent.p95_us, silent.p99_us), (Some(950), None));
        assert_eq!(Latency::of(Vec::new()), Latency::default());
    }

    #[test]
    fn round_trip_requires_reply_and_both_summaries() {
        use mesh30k_ledger::types::{ClusterId, SectorId};
        let sector = Scope::Sector(SectorId(0));
        let cluster = Scope::Cluster(ClusterId {
            sector: SectorId(0),
            index: 0,
        });
        let mut watch = CascadeRecorder::default();
        watch.sent(1_000, 2);
        watch.received(0, 1_060);
        watch.heard(0, 1_075);
        watch.received(1, 1_070);
        watch.folded(cluster, 9_000, 1);
        watch.delivered(cluster, 9_005);
        watch.folded(sector, 9_006, 1);
        watch.delivered(sector, 9_040);
        watch.folded(Scope::Global, 9_040, 1);
        watch.close(2, [(0, cluster, sector), (1, cluster, sector)].into_iter());
        let report = watch.report(&SimConfig::default());
        assert_eq!(
            (report.alive, report.enrolled, report.folded_released),
            (2, 2, 1)
        );
        assert_eq!(
            (report.delivery.p50_us, report.delivery.p95_us),
            (Some(60), Some(70))
        );
        assert_eq!(
            (report.round_trip.p50_us, report.round_trip.p95_us),
            (Some(75 + 5 + 34), None)
        );
        assert_eq!(report.folded.p50_us, Some(8_040));
    }
}
