//! The results of a task benchmark.

use mesh30k_terminal::table;
use serde::Serialize;

/// One measured value.
#[derive(Clone, Debug, Serialize)]
pub struct Measurement {
    pub name: String,
    pub value: f64,
    /// The unit of `value`. Empty for a count.
    pub unit: &'static str,
    /// The value divided by that of the baseline, if there is one.
    pub ratio: Option<f64>,
}

/// The measurements of one benchmark, in the order they were taken.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TaskReport {
    /// The result that the project aims for, with a release build and `--verify never`.
    pub goal: &'static str,
    pub measurements: Vec<Measurement>,
    /// Why the baseline was skipped, and how to install it.
    pub skipped: Option<&'static str>,
}

impl TaskReport {
    pub(super) fn new(goal: &'static str) -> Self {
        Self {
            goal,
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, name: impl Into<String>, value: f64, unit: &'static str) {
        self.compare(name, value, unit, None);
    }

    pub(super) fn compare(
        &mut self,
        name: impl Into<String>,
        value: f64,
        unit: &'static str,
        baseline: Option<f64>,
    ) {
        let ratio = baseline
            .filter(|baseline| *baseline > 0.0)
            .map(|baseline| value / baseline);
        self.measurements.push(Measurement {
            name: name.into(),
            value,
            unit,
            ratio,
        });
    }

    /// Adds the time of the baseline, or `advice` if it is not installed.
    pub(super) fn add_baseline(&mut self, name: &str, seconds: Option<f64>, advice: &'static str) {
        match seconds {
            Some(seconds) => self.add(name, seconds, "s"),
            None => self.skipped = Some(advice),
        }
    }

    /// Formats the report as a table.
    pub fn lines(&self) -> Vec<String> {
        let rows = self.measurements.iter().map(
            |Measurement {
                 name,
                 value,
                 unit,
                 ratio,
             }| {
                let decimals = if unit.is_empty() { 0 } else { 2 };
                let ratio = ratio.map(|ratio| format!("{ratio:.2}")).unwrap_or_default();
                vec![
                    name.clone(),
                    format!("{value:.decimals$}"),
                    (*unit).to_owned(),
                    ratio,
                ]
            },
        );

        let mut lines = table(
            &["metric", "value", "unit", "ratio to baseline"],
            &[1, 3],
            rows.collect(),
        );
        lines.push(format!("Goal: {}.", self.goal));
        lines.extend(
            self.skipped
                .map(|advice| format!("Skipped the comparison. {advice}")),
        );
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_baseline_gives_advice_instead_of_ratio() {
        for (baseline, ratio) in [(Some(2.0), Some(1.5)), (None, None)] {
            let mut report = TaskReport::new("at most 2 times rsync");
            report.add_baseline("rsync", baseline, "Install rsync.");
            report.compare("mesh30k", 3.0, "s", baseline);
            assert_eq!(report.measurements.last().unwrap().ratio, ratio);
            assert_eq!(
                report.lines().concat().contains("Install rsync."),
                baseline.is_none()
            );
        }
    }
}
