//! `GET /v1/report`: the key figures against their targets.

use mesh30k_core::event::EventId;
use mesh30k_core::figures::{Counts, KeyFigure, Target};
use mesh30k_ledger::types::{NodeId, SectorId, SpanMs, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::events::ReleaseErrorRow;

/// `GET /v1/report`: what the coordinators counted, added up.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FigureReport {
    /// Of all periods together.
    pub total: KeyFigures,
    /// The hours or days in which something was counted, the oldest first.
    pub periods: Vec<FigurePeriod>,
    /// The newest event with a common instant, wherever it was started.
    pub last_event: Option<LastEventRow>,
}

/// The figures of some sectors.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct KeyFigures {
    pub sectors: Vec<SectorId>,
    /// Voters that did not answer: what they counted as coordinators is missing.
    pub silent: Vec<NodeId>,
    /// Empty until the node has asked for the first time.
    pub rows: Vec<FigureRow>,
}

/// An hour or a day.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FigurePeriod {
    pub start: TimeMs,
    pub rows: Vec<FigureRow>,
}

/// An event around its T.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LastEventRow {
    pub event: EventId,
    pub at: TimeMs,
    /// In the sectors that counted it.
    pub enrolled: u64,
    pub errors: Vec<ReleaseErrorRow>,
}

/// Parts per million, or milliseconds at the 95th percentile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FigureUnit {
    Ppm,
    Ms,
}

/// One figure beside its target.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FigureRow {
    pub figure: KeyFigure,
    /// Its name for people.
    pub label: String,
    pub unit: FigureUnit,
    /// None where nothing was counted.
    pub value: Option<u64>,
    pub target: u64,
    /// Whether more is better.
    pub at_least: bool,
    /// None where nothing was counted.
    pub met: Option<bool>,
    /// What the value rests on: summaries of sectors, agents, minutes of agents, or recoveries.
    pub samples: u64,
}

impl KeyFigures {
    /// Those that miss their targets.
    pub fn missed(&self) -> impl Iterator<Item = &FigureRow> {
        self.rows.iter().filter(|row| row.met == Some(false))
    }

    /// How many are met, then each that is missed.
    #[must_use]
    pub fn sentences(&self) -> Vec<String> {
        let counted = self.rows.iter().filter(|row| row.met.is_some()).count();
        let gap = if self.silent.is_empty() { "" } else { " (without nodes that did not answer)" };
        let sum = match (counted - self.missed().count(), self.rows.len() - counted) {
            _ if counted == 0 => format!("nothing counted yet{gap}"),
            (met, 0) => format!("{met} met{gap}"),
            (met, open) => format!("{met} met, {open} not counted yet{gap}"),
        };
        let miss =
            |row: &FigureRow| format!("missed: {} is {}, not {}", row.label, row.value_text(), row.target_text());
        std::iter::once(sum).chain(self.missed().map(miss)).collect()
    }
}

impl FigureRow {
    /// Reads a figure from `counts` and judges it.
    #[must_use]
    pub fn new(figure: KeyFigure, counts: &Counts) -> Self {
        let label = match figure {
            KeyFigure::Quorum => "quorum reached",
            KeyFigure::Arrival => "arrival in window",
            KeyFigure::Foretold => "foretold within 50 ms",
            KeyFigure::Conflicts => "conflicts in events",
            KeyFigure::Availability => "availability",
            KeyFigure::Cascade => "cascade p95",
            KeyFigure::HostRecovery => "host recovery p95",
            KeyFigure::SectorRecovery => "sector recovery p95",
        };
        let (unit, at_least, target) = match figure.target() {
            Target::AtLeastPpm(ppm) => (FigureUnit::Ppm, true, ppm),
            Target::AtMostPpm(ppm) => (FigureUnit::Ppm, false, ppm),
            Target::AtMostMs(ms) => (FigureUnit::Ms, false, ms),
        };
        let (value, samples) = figure.read(counts).unzip();
        let met = value.map(|value| if at_least { value >= target } else { value <= target });
        Self { figure, label: label.to_owned(), unit, value, target, at_least, met, samples: samples.unwrap_or(0) }
    }

    /// `99.95 %`, `412 ms`, or a dash.
    #[must_use]
    pub fn value_text(&self) -> String {
        self.value.map_or_else(|| "-".to_owned(), |value| self.text(value))
    }

    /// `≥ 99 %`.
    #[must_use]
    pub fn target_text(&self) -> String {
        format!("{} {}", if self.at_least { '≥' } else { '≤' }, self.text(self.target))
    }

    /// Rounded to the bad side, so that a miss never reads as its target.
    fn text(&self, value: u64) -> String {
        match (self.unit, value) {
            (FigureUnit::Ppm, ppm) if self.at_least => format!("{} %", (ppm / 100) as f64 / 100.0),
            (FigureUnit::Ppm, ppm) => format!("{} %", ppm.div_ceil(100) as f64 / 100.0),
            (FigureUnit::Ms, 1_000..60_000) => format!("{} s", value.div_ceil(100) as f64 / 10.0),
            (FigureUnit::Ms, ms) => SpanMs(ms).to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mesh30k_core::figures::Share;

    #[test]
    fn neither_nothing_nor_a_near_miss_reads_as_met() {
        let said = |counts: &Counts| {
            let rows = KeyFigure::ALL.map(|figure| FigureRow::new(figure, counts)).into();
            KeyFigures { rows, ..KeyFigures::default() }.sentences()
        };
        assert_eq!(said(&Counts::default()), ["nothing counted yet"]);
        let [quorum, arrival, conflicts] = [990_000, 949_999, 10_001].map(|part| Share { part, whole: 1_000_000 });
        assert_eq!(
            said(&Counts { quorum, arrival, conflicts, ..Counts::default() }),
            [
                "1 met, 5 not counted yet",
                "missed: arrival in window is 94.99 %, not ≥ 95 %",
                "missed: conflicts in events is 1.01 %, not ≤ 1 %"
            ]
        );
    }
}
