//! The results of `bench speed`.

use anyhow::{Result, ensure};
use mesh30k_terminal::table;
use serde::Serialize;

use super::round::Round;
use crate::tools::median;

/// The result of one workload.
#[derive(Debug, Serialize)]
pub struct Row {
    pub name: String,
    pub input: String,
    pub baseline: String,
    /// The highest ratio that meets the goal.
    pub target: f64,
    #[serde(flatten)]
    pub outcome: Outcome,
}

/// What became of a workload.
#[derive(Debug, Serialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Outcome {
    /// The medians of both sides in seconds, and ours divided by the baseline's.
    Measured {
        ours_s: f64,
        baseline_s: f64,
        ratio: f64,
        is_met: bool,
        rounds: Vec<Round>,
    },
    /// A baseline is not installed.
    Skipped { reason: String },
    /// A command has failed, or the results differ.
    Failed { reason: String },
}

/// The rows, in the order of the table of workloads.
#[derive(Debug, Serialize)]
pub struct SpeedReport {
    pub rows: Vec<Row>,
    /// True if the user has stopped the benchmark, so that rows are missing.
    pub is_interrupted: bool,
}

impl Outcome {
    pub(super) fn of(rounds: Vec<Round>, target: f64) -> Self {
        let ours_s = median(rounds.iter().map(|round| round.ours_s).collect());
        let baseline_s = median(rounds.iter().map(|round| round.baseline_s).collect());
        let ratio = ours_s / baseline_s;
        Self::Measured {
            ours_s,
            baseline_s,
            ratio,
            is_met: ratio <= target,
            rounds,
        }
    }
}

impl SpeedReport {
    /// Fails if a workload has failed or was interrupted. A missed target is no failure.
    pub fn check(&self) -> Result<()> {
        ensure!(!self.is_interrupted, "interrupted by Ctrl-C or SIGTERM");
        let failed = self
            .rows
            .iter()
            .filter(|row| matches!(row.outcome, Outcome::Failed { .. }));
        let names: Vec<_> = failed.map(|row| row.name.as_str()).collect();
        ensure!(
            names.is_empty(),
            "these workloads have failed: {}",
            names.join(", ")
        );
        Ok(())
    }

    /// Formats the report as a table, followed by the reasons for missing figures.
    pub fn lines(&self) -> Vec<String> {
        let header = [
            "workload", "input", "baseline", "our ms", "its ms", "ratio", "target", "result",
        ];
        let mut lines = table(
            &header,
            &[3, 4, 5, 6],
            self.rows.iter().map(Row::cells).collect(),
        );
        for row in &self.rows {
            if let Outcome::Skipped { reason } | Outcome::Failed { reason } = &row.outcome {
                lines.push(format!("{}: {reason}", row.name));
            }
        }
        lines
    }
}

impl Row {
    fn cells(&self) -> Vec<String> {
        let (figures, result) = match self.outcome {
            Outcome::Measured {
                ours_s,
                baseline_s,
                ratio,
                is_met,
                ..
            } => (
                [ours_s * 1e3, baseline_s * 1e3, ratio].map(|figure| format!("{figure:.2}")),
                if is_met { "met" } else { "missed" },
            ),
            Outcome::Skipped { .. } => (Default::default(), "skipped"),
            Outcome::Failed { .. } => (Default::default(), "failed"),
        };

        let mut cells = vec![self.name.clone(), self.input.clone(), self.baseline.clone()];
        cells.extend(figures);
        cells.extend([self.target.to_string(), result.to_owned()]);
        cells
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_of_the_medians_decides() {
        let rounds = [(9.0, 2.0), (1.0, 1.0), (0.5, 3.0)]
            .map(|(ours_s, baseline_s)| Round { ours_s, baseline_s });
        for (target, result) in [(0.5, "met"), (0.4, "missed")] {
            let row = Row {
                name: String::new(),
                input: String::new(),
                baseline: String::new(),
                target,
                outcome: Outcome::of(rounds.to_vec(), target),
            };
            assert_eq!(
                row.cells()[3..],
                ["1000.00", "2000.00", "0.50", &target.to_string(), result]
            );
        }
    }
}
