//! The metrics by which a canary is judged.

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;
use std::str::FromStr;

use crate::types::serde_as_text;

/// A service-level indicator that each sector measures and that the tunable parameters affect.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    std::hash::Hash,
    BorshSerialize,
    BorshDeserialize,
)]
pub enum Metric {
    /// Share of agents that released their result on time, in ppm.
    ArrivalRate,
    /// Share of events that reached their quorum, in ppm.
    QuorumRate,
    /// 95th percentile of the time from an event's dispatch to its quorum decision, in ms.
    CascadeLatency,
}

impl Metric {
    /// All metrics.
    pub const ALL: [Self; 3] = [Self::ArrivalRate, Self::QuorumRate, Self::CascadeLatency];

    /// Returns the metric's name, which ends with its unit.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ArrivalRate => "arrival_rate_ppm",
            Self::QuorumRate => "quorum_rate_ppm",
            Self::CascadeLatency => "cascade_p95_ms",
        }
    }

    /// Returns what the metric measures.
    pub const fn description(self) -> &'static str {
        match self {
            Self::ArrivalRate => "share of agents that released their result on time",
            Self::QuorumRate => "share of events that reached their quorum",
            Self::CascadeLatency => {
                "95th percentile of the time from an event's dispatch to its quorum decision"
            }
        }
    }

    /// Returns whether a bound on the metric is a minimum. Otherwise it is a maximum.
    pub const fn is_higher_better(self) -> bool {
        matches!(self, Self::ArrivalRate | Self::QuorumRate)
    }

    /// Returns the largest value of a bound or a measurement: 100 % for a share, and one hour for a
    /// latency.
    pub const fn max_value(self) -> u64 {
        match self {
            Self::ArrivalRate | Self::QuorumRate => 1_000_000,
            Self::CascadeLatency => 3_600_000,
        }
    }

    /// Returns the number of samples that a measurement needs. A sample of the arrival rate is one
    /// agent in one event. A sample of the other metrics is one event.
    pub const fn min_samples(self) -> u64 {
        match self {
            Self::ArrivalRate => 100,
            Self::QuorumRate | Self::CascadeLatency => 20,
        }
    }

    /// Returns whether `value` is at least as good as `bound`.
    pub const fn is_within(self, value: u64, bound: u64) -> bool {
        if self.is_higher_better() {
            value >= bound
        } else {
            value <= bound
        }
    }

    /// Formats a value with its unit, such as `99.5 %` or `800 ms`.
    pub fn format_value(self, value: u64) -> String {
        match self {
            Self::ArrivalRate | Self::QuorumRate => {
                let percent = format!("{}.{:04}", value / 10_000, value % 10_000);
                format!("{} %", percent.trim_end_matches('0').trim_end_matches('.'))
            }
            Self::CascadeLatency => format!("{value} ms"),
        }
    }

    /// Formats a bound, such as `at least 95 %`.
    pub fn format_bound(self, bound: u64) -> String {
        format!(
            "{} {}",
            if self.is_higher_better() {
                "at least"
            } else {
                "at most"
            },
            self.format_value(bound)
        )
    }
}

/// Error parsing a metric name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("metric `{0}` is not one of {all}", all = Metric::ALL.map(Metric::name).join(", "))]
pub struct MetricError(pub String);

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Metric {
    type Err = MetricError;
    fn from_str(text: &str) -> Result<Self, MetricError> {
        let found = Self::ALL.into_iter().find(|metric| metric.name() == text);
        found.ok_or_else(|| MetricError(text.chars().take(40).collect()))
    }
}

serde_as_text!(Metric, "enum": Self::ALL);
