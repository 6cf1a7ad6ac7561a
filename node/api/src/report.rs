//! `GET /v1/report`: service-level indicators (SLIs) and their SLO targets.

use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, SectorId, SpanMs, TimeMs};
use mesh30k_membership_core::sli::{Counts, Granularity, SCHEDULED_ABOVE_US, Sli, Target};
use mesh30k_membership_core::work::WorkCounts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::events::{EventReport, ReleaseErrorRow};

/// Response of `GET /v1/report`: SLIs aggregated from the coordinators' counters.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SliReport {
    /// SLIs over all periods.
    pub total: SliSet,
    /// Hours or days that have data, oldest first.
    pub periods: Vec<SliPeriod>,
    /// The most recent action, regardless of which node started it.
    pub last_event: Option<LastEventRow>,
    /// How long this node's own actions took. Null if it has started none in the reported time, or
    /// if the report is for one sector.
    #[serde(default)]
    pub own_actions: Option<ActionTimes>,
}

/// The 95th percentiles of `ready_after_us` and `acted_after_us` over a node's event reports.
/// Cancelled actions, and those scheduled over 5 s ahead, are excluded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActionTimes {
    /// Number of actions.
    pub actions: u64,
    /// Null if over 5 % of the actions never had 95 % of their agents ready.
    pub ready_after_p95_us: Option<u64>,
    /// Null if over 5 % of the actions never had 95 % of their agents start.
    pub acted_after_p95_us: Option<u64>,
}

impl ActionTimes {
    /// Summarises the actions whose T is `since_us` or later. Returns `None` if there is none.
    pub fn of(reports: &[EventReport], since_us: i64) -> Option<Self> {
        let counted = reports.iter().filter(|report| {
            report.is_ended_action()
                && report.at_us >= since_us
                && report.lead_us <= SCHEDULED_ABOVE_US
        });
        let (ready_us, acted_us): (Vec<_>, Vec<_>) = counted
            .map(|report| (report.ready_after_us, report.acted_after_us))
            .unzip();

        (!ready_us.is_empty()).then(|| Self {
            actions: ready_us.len() as u64,
            ready_after_p95_us: p95(ready_us),
            acted_after_p95_us: p95(acted_us),
        })
    }
}

/// Returns the 95th percentile by nearest rank. `None` counts as an infinite time.
fn p95(mut times_us: Vec<Option<u64>>) -> Option<u64> {
    times_us.sort_unstable_by_key(|time_us| time_us.unwrap_or(u64::MAX));
    let rank = (times_us.len() * 95).div_ceil(100);
    *times_us.get(rank.checked_sub(1)?)?
}

/// The SLIs of a set of sectors.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SliSet {
    pub sectors: Vec<SectorId>,
    /// Sector Raft voters that did not respond. SLI data from their time as coordinators is
    /// missing.
    pub unresponsive: Vec<NodeId>,
    /// One row per SLI. Empty until the node has collected data for the first time.
    pub rows: Vec<SliRow>,
    /// Number of arrival samples that come from emulated agents.
    #[serde(default)]
    pub emulated: u64,
    /// WASI jobs, native jobs, and calls to agents other than models, as their hosts count them.
    #[serde(default)]
    pub jobs: WorkCounts,
    /// Calls to models, as their hosts count them.
    #[serde(default)]
    pub model_calls: WorkCounts,
}

/// The SLIs of one hour or one day.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SliPeriod {
    pub start: TimeMs,
    pub rows: Vec<SliRow>,
}

/// Histogram data for the most recent event: its agents' release times relative to T.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LastEventRow {
    pub event: EventId,
    pub at: TimeMs,
    /// Number of agents enrolled in the sectors that reported the event.
    pub enrolled: u64,
    /// Number of enrolled agents that are emulated.
    pub emulated: u64,
    pub errors: Vec<ReleaseErrorRow>,
}

/// Unit of an SLI: parts per million, or milliseconds. Durations are 95th percentiles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SliUnit {
    Ppm,
    Ms,
}

/// One SLI and its SLO target.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SliRow {
    pub sli: Sli,
    /// Display name.
    pub label: String,
    pub unit: SliUnit,
    /// Measured value. Absent if there is no data.
    pub value: Option<u64>,
    pub target: u64,
    /// True if the target is a minimum, false if it is a maximum.
    pub at_least: bool,
    /// Whether the target is met. Absent if there is no data.
    pub met: Option<bool>,
    /// Number of samples. Depending on the SLI, a sample is a sector's event summary, an agent, an
    /// agent-minute or a recovery.
    pub samples: u64,
}

impl SliSet {
    /// Returns the SLIs that miss their targets.
    pub fn missed(&self) -> impl Iterator<Item = &SliRow> {
        self.rows.iter().filter(|row| row.met == Some(false))
    }

    /// Returns whether a coordinator was replaced or restarted. Actions during its outage are not
    /// counted.
    pub fn has_coordinator_outage(&self) -> bool {
        self.rows
            .iter()
            .any(|row| row.sli == Sli::SectorRecovery && row.samples > 0)
    }

    /// Returns display lines: the number of targets met, then one line per missed target.
    pub fn sentences(&self) -> Vec<String> {
        let counted = self.rows.iter().filter(|row| row.met.is_some()).count();
        let gap = match (self.unresponsive.is_empty(), self.has_coordinator_outage()) {
            (false, _) => " (excluding nodes that did not respond)",
            (true, true) => " (excluding events during failovers)",
            (true, false) => "",
        };

        let sum = match (counted - self.missed().count(), self.rows.len() - counted) {
            _ if counted == 0 => format!("no data yet{gap}"),
            (met, 0) => format!("{met} met{gap}"),
            (met, open) => format!("{met} met, {open} without data{gap}"),
        };
        let sum = if self.emulated > 0 {
            format!("{sum}; includes emulated agents")
        } else {
            sum
        };

        let mut lines = vec![sum];
        for row in self.missed() {
            lines.push(format!(
                "missed: {} is {}, target {}",
                row.label,
                row.value_text(),
                row.target_text()
            ));
        }
        lines
    }
}

impl SliRow {
    /// Returns whether there are enough samples that a single bad one does not miss the target. A
    /// 99 % target needs 100 samples, and a 95th percentile needs 20.
    pub const fn is_conclusive(&self) -> bool {
        const ALL_PPM: u64 = 1_000_000;
        let tolerated_ppm = match self.unit {
            SliUnit::Ms => ALL_PPM / 20,
            SliUnit::Ppm if self.at_least => ALL_PPM.saturating_sub(self.target),
            SliUnit::Ppm => self.target,
        };
        self.samples.saturating_mul(tolerated_ppm) >= ALL_PPM
    }

    /// Computes an SLI from `counts` and compares it with its target.
    pub fn new(sli: Sli, counts: &Counts) -> Self {
        let label = match sli {
            Sli::Quorum => "quorum reached",
            Sli::Arrival => "arrival in window",
            Sli::Predicted => "predicted within 50 ms",
            Sli::Conflicts => "conflicts in events",
            Sli::Availability => "availability",
            Sli::Cascade => "cascade p95",
            Sli::HostRecovery => "host recovery p95",
            Sli::SectorRecovery => "sector recovery p95",
        };

        let (unit, at_least, target) = match sli.target() {
            Target::AtLeastPpm(ppm) => (SliUnit::Ppm, true, ppm),
            Target::AtMostPpm(ppm) => (SliUnit::Ppm, false, ppm),
            Target::AtMostMs(ms) => (SliUnit::Ms, false, ms),
        };

        let (value, samples) = sli.read(counts).unzip();
        let met = value.map(|value| {
            if at_least {
                value >= target
            } else {
                value <= target
            }
        });

        Self {
            sli,
            label: label.to_owned(),
            unit,
            value,
            target,
            at_least,
            met,
            samples: samples.unwrap_or(0),
        }
    }

    /// Formats the value, such as `99.95 %` or `412 ms`, or a dash if there is no data.
    pub fn value_text(&self) -> String {
        match self.value {
            Some(value) => self.text(value),
            None => "-".to_owned(),
        }
    }

    /// Formats the target, such as `≥ 99 %`.
    pub fn target_text(&self) -> String {
        format!(
            "{} {}",
            if self.at_least { '≥' } else { '≤' },
            self.text(self.target)
        )
    }

    /// Formats a value. Rounds towards failure, so that a near miss never appears to meet the
    /// target.
    fn text(&self, value: u64) -> String {
        match (self.unit, value) {
            (SliUnit::Ppm, 1..100) if self.at_least => "< 0.01 %".to_owned(),
            (SliUnit::Ppm, 999_901..1_000_000) if !self.at_least => "> 99.99 %".to_owned(),
            (SliUnit::Ppm, ppm) if self.at_least => format!("{} %", (ppm / 100) as f64 / 100.0),
            (SliUnit::Ppm, ppm) => format!("{} %", ppm.div_ceil(100) as f64 / 100.0),
            (SliUnit::Ms, 1_000..60_000) => format!("{} s", value.div_ceil(100) as f64 / 10.0),
            (SliUnit::Ms, ms) => SpanMs(ms).to_string(),
        }
    }
}

/// Query parameters of `GET /v1/report`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SliParams {
    #[serde(default)]
    pub by: Granularity,
    /// Restricts the report to one sector.
    pub sector: Option<SectorId>,
}

/// Query parameters of `GET /v1/mesh/slow`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SlowParams {
    /// Restricts the list to one sector.
    pub sector: Option<SectorId>,
    pub cluster: Option<ClusterId>,
    pub agent: Option<AgentId>,
    pub limit: Option<u16>,
}

#[cfg(test)]
mod tests {
    use mesh30k_membership_core::sli::Share;

    use super::*;

    #[test]
    fn action_that_never_reached_a_milestone_is_the_slowest() {
        let times = |reached: u64, missed: usize| {
            let times_us = (1..=reached).map(Some);
            p95(std::iter::repeat_n(None, missed).chain(times_us).collect())
        };
        assert_eq!(
            [
                times(1, 0),
                times(20, 0),
                times(19, 1),
                times(18, 2),
                times(0, 0)
            ],
            [Some(1), Some(19), Some(19), None, None]
        );
    }

    #[test]
    fn partial_share_is_shown_as_neither_zero_nor_complete() {
        for at_least in [true, false] {
            let row = SliRow {
                unit: SliUnit::Ppm,
                at_least,
                ..SliRow::new(Sli::ALL[0], &Counts::default())
            };
            assert_eq!([row.text(0), row.text(1_000_000)], ["0 %", "100 %"]);
            let expected = if at_least {
                ["< 0.01 %", "99.99 %"]
            } else {
                ["0.01 %", "> 99.99 %"]
            };
            assert_eq!([row.text(1), row.text(999_999)], expected);
        }
    }

    #[test]
    fn missing_data_and_near_miss_are_not_met() {
        let said = |counts: &Counts| {
            let rows = Sli::ALL.map(|sli| SliRow::new(sli, counts)).into();
            SliSet {
                rows,
                ..SliSet::default()
            }
            .sentences()
        };
        assert_eq!(said(&Counts::default()), ["no data yet"]);
        let mut failover = Counts::default();
        failover.sector_recovery_ms.add(2_000);
        assert_eq!(
            said(&failover),
            ["1 met, 7 without data (excluding events during failovers)"]
        );
        let [quorum, arrival, conflicts] = [990_000, 949_999, 10_001].map(|part| Share {
            part,
            whole: 1_000_000,
        });
        assert_eq!(
            said(&Counts {
                quorum,
                arrival,
                conflicts,
                ..Counts::default()
            }),
            [
                "1 met, 5 without data",
                "missed: arrival in window is 94.99 %, target ≥ 95 %",
                "missed: conflicts in events is 1.01 %, target ≤ 1 %"
            ]
        );
    }
}
