//! Latency metrics of hosted agents: locally measured processing times, combined with the cluster
//! leads' estimates. Sans-IO.

use std::collections::BTreeMap;

use mesh30k_arrival_core::delay::QuantileRing;
use mesh30k_arrival_core::event::{AgentAnswer, AnswerBody};
use mesh30k_ledger::types::AgentId;
use mesh30k_membership_core::impedance::Impedance;
use mesh30k_membership_core::reliability::DriftWindow;

use super::super::wire::Estimate;

/// Ratio (p95 - median) / (p90 - median) of a normal distribution, in thousandths.
const Q95_OF_Q90_MILLI: u64 = 1_284;
/// Latency drift is rounded down to a multiple of 10 %, so that noise does not count as drift.
const DRIFT_STEP_PPM: u32 = 100_000;

#[derive(Clone, Debug, Default)]
struct Measured {
    work: QuantileRing,
    /// Latest latency estimate from the cluster lead, as (median, spread). The spread is the 90th
    /// percentile minus the median.
    seen: Option<(u64, u64)>,
    /// Cached impedance, computed from `work` and `seen`. The host reads it twice a second, and the
    /// inputs rarely change that often.
    impedance: Option<Impedance>,
    /// Tracks the change between successive estimates from the cluster lead.
    drift: DriftWindow,
    drift_ppm: u32,
}

/// Latency metrics of all hosted agents.
#[derive(Debug, Default)]
pub(super) struct AgentLatencies {
    agents: BTreeMap<AgentId, Measured>,
}

impl AgentLatencies {
    /// Sets the hosted agents. Keeps the metrics of existing agents and discards those of removed
    /// ones.
    pub(super) fn retain(&mut self, agents: impl Iterator<Item = AgentId>) {
        let mut old = std::mem::take(&mut self.agents);
        self.agents = agents
            .map(|agent| (agent, old.remove(&agent).unwrap_or_default()))
            .collect();
    }

    /// Records the processing time from an outgoing answer. `weightless` means that the event had a
    /// work weight of zero.
    pub(super) fn on_answer(&mut self, answer: &AgentAnswer, weightless: bool) {
        let work_us = match answer.body {
            AnswerBody::Probe {
                work_us: Some(work_us),
                ..
            } => i64::from(work_us),
            AnswerBody::Armed { started, armed, .. } if weightless => armed.since_us(started),
            _ => return,
        };
        if let Some(measured) = self.agents.get_mut(&answer.agent) {
            measured.work.push(work_us.max(0) as f64);
            measured.impedance = None;
        }
    }

    /// Records a cluster lead's latency estimate for an agent.
    pub(super) fn on_estimate(&mut self, estimate: &Estimate) {
        if let Some(measured) = self.agents.get_mut(&estimate.agent) {
            measured.seen = Some((u64::from(estimate.median_us), u64::from(estimate.spread_us)));
            let impedance = measured.impedance();
            measured.impedance = Some(impedance);
            measured.drift.push(impedance.z_us());
            measured.drift_ppm =
                (measured.drift.drift_ppm() / DRIFT_STEP_PPM).saturating_mul(DRIFT_STEP_PPM);
        }
    }

    pub(super) fn drift_ppm(&self, agent: AgentId) -> u32 {
        self.agents
            .get(&agent)
            .map_or(0, |measured| measured.drift_ppm)
    }

    /// Returns each agent's impedance for the heartbeat. The one-way delay is the cluster lead's
    /// estimate minus the processing time.
    pub(super) fn impedances(&mut self) -> BTreeMap<AgentId, Impedance> {
        let cached_impedance = |measured: &mut Measured| {
            let impedance = measured.impedance.unwrap_or_else(|| measured.impedance());
            measured.impedance = Some(impedance);
            impedance
        };
        self.agents
            .iter_mut()
            .map(|(agent, measured)| (*agent, cached_impedance(measured)))
            .collect()
    }
}

impl Measured {
    fn impedance(&self) -> Impedance {
        let work = self.work.sorted();
        let at = |ppm: usize| {
            work.get(work.len().saturating_mul(ppm) / 1_000_000)
                .map_or(0, |us| *us as u64)
        };
        let processing_p50_us = at(500_000);
        let processing_p95_us = at(950_000);

        // The cluster lead measures the total latency, so the network delay is what remains without
        // the processing time.
        let (one_way_p50_us, one_way_p95_us) = match self.seen {
            Some((median_us, spread_us)) => {
                let p50 = median_us.saturating_sub(processing_p50_us);
                let spread95_us = spread_us.saturating_mul(Q95_OF_Q90_MILLI) / 1_000;
                (
                    p50,
                    p50.saturating_add(
                        spread95_us
                            .saturating_sub(processing_p95_us.saturating_sub(processing_p50_us)),
                    ),
                )
            }
            None => (0, 0),
        };

        Impedance {
            one_way_p50_us,
            one_way_p95_us,
            processing_p50_us,
            processing_p95_us,
            ..Impedance::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_arrival_core::event::EventId;
    use mesh30k_types::time::{LocalTimeUs, TimeUs};

    use super::*;

    #[test]
    fn one_way_delay_is_estimate_minus_processing() {
        let agent = AgentId(4);
        let mut latencies = AgentLatencies::default();
        latencies.retain([agent].into_iter());
        let event = EventId::new(TimeUs(1), &[1; 32]);
        for work_us in 1..=20 {
            let received = LocalTimeUs(0);
            let armed = LocalTimeUs(work_us * 1_000);
            let body = AnswerBody::Armed {
                event,
                received,
                started: received,
                armed,
            };
            latencies.on_answer(
                &AgentAnswer {
                    agent,
                    slot: agent,
                    body: body.clone(),
                },
                true,
            );
            latencies.on_answer(
                &AgentAnswer {
                    agent: AgentId(9),
                    slot: AgentId(9),
                    body,
                },
                true,
            );
        }
        assert_eq!(
            latencies.impedances()[&agent].one_way_p50_us,
            0,
            "not seen by a lead yet"
        );
        latencies.on_estimate(&Estimate {
            agent,
            median_us: 51_000,
            spread_us: 20_000,
        });
        let seen = latencies.impedances()[&agent];
        assert_eq!(
            (seen.processing_p50_us, seen.processing_p95_us),
            (11_000, 20_000)
        );
        assert_eq!((seen.one_way_p50_us, seen.one_way_p95_us), (40_000, 56_680));
        assert_eq!(latencies.impedances().len(), 1);
    }

    #[test]
    fn drift_detects_jump_and_ignores_noise() {
        let agent = AgentId(4);
        let mut latencies = AgentLatencies::default();
        latencies.retain([agent].into_iter());
        let drifts = [100_000, 104_000, 98_000, 220_000].map(|median_us| {
            latencies.on_estimate(&Estimate {
                agent,
                median_us,
                spread_us: 0,
            });
            latencies.drift_ppm(agent)
        });
        assert_eq!(drifts, [0, 0, 0, 500_000]);
    }
}
