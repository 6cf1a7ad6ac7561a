//! The event schedule. It is open-loop: a slow response never delays the next event.

use std::sync::OnceLock;

use crate::config::{SimConfig, SimError, Workload};
use crate::environment::draw::{Draws, Label};
use crate::trace::{field, rows};

/// Default lead time, from an event's dispatch to its target time.
pub(crate) const AHEAD_US: i64 = 10_000_000;
/// Minimum interval between immediate cascades, so that each one finishes before the next starts.
const CASCADE_GAP_US: i64 = 10_000_000;
/// Interval between events for programs. One event ends before the next sender connects.
const PROGRAMS_GAP_US: i64 = 40_000_000;
const ARRIVALS: (&str, &[u8]) = ("arrivals.csv.gz", include_bytes!("../data/arrivals.csv.gz"));

/// One scheduled event for all agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WavePlan {
    pub(crate) target_us: i64,
    pub(crate) weight_milli: u32,
    pub(crate) effects: bool,
}

/// Returns the events of a run that starts at `start_us`, earliest first.
pub(crate) fn waves(config: &SimConfig, start_us: i64) -> Result<Vec<WavePlan>, SimError> {
    let draws = Draws::new(config.seed, u64::MAX);
    let trace = if config.uses_traces() {
        arrivals()?
    } else {
        &[]
    };

    let offset = draws.bits(Label::Schedule, u64::MAX) as usize;
    let mut target_us = start_us + config.warm_up_us + AHEAD_US;
    let mut waves = Vec::new();
    for index in 0..config.waves {
        let turn = u64::from(index);
        let (share, weight_milli) = match trace.len() {
            _ if config.workload == Workload::Immediate => (1.0, 0),
            _ if config.workload == Workload::Programs => (0.0, 0),
            // Without a trace, use Poisson arrivals and weight zero.
            0 => (draws.exponential(Label::Schedule, turn, 1.0), 0),
            len => trace[(offset % len + index as usize) % len],
        };

        // Keep events at least 1 ms apart, because an event id is derived from its millisecond.
        let least_us = match config.workload {
            Workload::Emulated => 1_000,
            Workload::Immediate => CASCADE_GAP_US,
            Workload::Programs => PROGRAMS_GAP_US,
        };
        target_us += least_us + (share * config.interval_us as f64) as i64;

        let effects =
            config.effects_every > 0 && index % config.effects_every == config.effects_every - 1;
        waves.push(WavePlan {
            target_us,
            weight_milli,
            effects,
        });
    }
    Ok(waves)
}

/// Loads the LLM request trace as `(interval, work weight)` pairs. Intervals are divided by their
/// mean. A request that generates 1,000 tokens has a weight of one.
fn arrivals() -> Result<&'static [(f64, u32)], SimError> {
    static TRACE: OnceLock<Vec<(f64, u32)>> = OnceLock::new();
    if let Some(trace) = TRACE.get() {
        return Ok(trace);
    }

    let mut gaps = Vec::new();
    for (line, row) in rows(ARRIVALS)? {
        let gap_ms: f64 = field(ARRIVALS.0, line, &row, 0)?;
        let tokens: u32 = field(ARRIVALS.0, line, &row, 1)?;
        gaps.push((gap_ms, tokens.min(1_000)));
    }

    let mean_ms = gaps.iter().map(|(gap, _)| gap).sum::<f64>() / gaps.len().max(1) as f64;
    let trace = gaps
        .into_iter()
        .map(|(gap, weight)| (gap / mean_ms.max(1e-9), weight))
        .collect();
    Ok(TRACE.get_or_init(|| trace))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Scenario;

    #[test]
    fn schedules_increase_and_keep_mean_interval() {
        for scenario in [Scenario::Mixed, Scenario::Replayed] {
            let config = SimConfig {
                scenario,
                waves: 1_000,
                ..SimConfig::default()
            };
            let waves = waves(&config, 0).unwrap();
            assert!(
                waves
                    .windows(2)
                    .all(|pair| pair[0].target_us < pair[1].target_us)
            );
            let span = waves.last().unwrap().target_us - waves[0].target_us;
            let mean = span as f64 / 999.0 / config.interval_us as f64;
            assert!((0.8..1.2).contains(&mean), "{scenario}: {mean}");
        }
    }
}
