//! Default latency statistics (priors) per agent class, used until an agent has been measured.

use mesh30k_ledger::types::AgentClass;

use super::tail::ClassTail;

/// Assumed network delay and processing time of an agent class, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClassPrior {
    /// Median one-way delay.
    pub delay_us: f64,
    /// 90th percentile minus median of the one-way delay.
    pub delay_spread_us: f64,
    /// Median processing time for an event with a work weight of zero.
    pub work_us: f64,
    /// 90th percentile minus median of the processing time.
    pub work_spread_us: f64,
    /// Maximum lead time granted to an agent of this class.
    pub lead_max_us: f64,
}

/// Maximum lead time for a non-human agent. Beyond this limit, it is better to let one agent be
/// late than to delay the event for all agents.
pub const MAX_LEAD_US: f64 = 6_000_000.0;
/// Maximum lead time for human agents. They take part only on request and may need minutes.
const HUMAN_LEAD_MAX_US: f64 = 600_000_000.0;
/// Weight of the prior distribution, as an equivalent number of samples.
const TAIL_WEIGHT: f64 = 50.0;
/// Quantiles of the normalised latency (see `ClassTail`) for stable links with log-normal
/// processing time.
const STABLE_TAIL: [(f64, f64); 6] = [
    (0.5, 0.05),
    (0.9, 1.0),
    (0.95, 1.4),
    (0.99, 2.6),
    (0.995, 3.5),
    (1.0, 8.0),
];
/// Quantiles of the normalised processing time. The model is log-normal with a sigma of 0.15 to
/// 0.3, and 0.3 % of runs take up to four times as long. The normalisation uses a spread estimated
/// from twenty samples.
const WORK_TAIL: [(f64, f64); 6] = [
    (0.5, 0.05),
    (0.9, 1.0),
    (0.95, 1.45),
    (0.99, 2.6),
    (0.998, 4.8),
    (1.0, 16.0),
];
/// Quantiles of the normalised latency in the Seattle data set (1,486 links between personal
/// devices, windows of 64 samples).
const JITTERY_TAIL: [(f64, f64); 6] = [
    (0.5, 0.05),
    (0.9, 1.05),
    (0.95, 1.5),
    (0.99, 3.1),
    (0.995, 4.5),
    (1.0, 20.0),
];

impl ClassPrior {
    /// Returns the prior for `class`.
    pub const fn of(class: AgentClass) -> Self {
        let (delay_us, delay_spread_us, work_us, work_spread_us) = match class {
            AgentClass::A => (5_000.0, 3_000.0, 6_000.0, 3_000.0),
            AgentClass::B => (25_000.0, 10_000.0, 65_000.0, 25_000.0),
            AgentClass::C => (35_000.0, 15_000.0, 140_000.0, 60_000.0),
            AgentClass::D => (35_000.0, 15_000.0, 270_000.0, 100_000.0),
            AgentClass::E => (110_000.0, 200_000.0, 80_000.0, 50_000.0),
            AgentClass::F => (50_000.0, 50_000.0, 8_000_000.0, 20_000_000.0),
        };
        let lead_max_us = if matches!(class, AgentClass::F) {
            HUMAN_LEAD_MAX_US
        } else {
            MAX_LEAD_US
        };

        Self {
            delay_us,
            delay_spread_us,
            work_us,
            work_spread_us,
            lead_max_us,
        }
    }

    /// Returns the prior distribution of processing times: log-normal with rare pauses.
    pub fn work_tail() -> ClassTail {
        ClassTail::from_quantiles(&WORK_TAIL, TAIL_WEIGHT)
    }

    /// Returns the prior latency distribution for `class`.
    pub fn tail(class: AgentClass) -> ClassTail {
        match class {
            AgentClass::E | AgentClass::F => ClassTail::from_quantiles(&JITTERY_TAIL, TAIL_WEIGHT),
            AgentClass::A | AgentClass::B | AgentClass::C | AgentClass::D => {
                ClassTail::from_quantiles(&STABLE_TAIL, TAIL_WEIGHT)
            }
        }
    }
}
