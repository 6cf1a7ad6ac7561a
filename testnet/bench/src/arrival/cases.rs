//! Splits a benchmark into independent runs.

use std::fmt;

use mesh30k_sim::StrategyKind;
use mesh30k_sim::{Scenario, SimConfig};

use super::BenchError;

/// Maximum value of `runs`.
pub(super) const MAX_RUNS: u32 = 100;
/// Maximum number of cascades in a cascade run.
const MAX_CASCADES: u32 = 20;

/// Configuration of an arrival benchmark. The same configuration always gives the same report.
#[derive(Clone, Debug)]
pub struct ArrivalBench {
    /// Mesh size, number of events and first seed. Run k uses the first seed plus k.
    pub base: SimConfig,
    /// Scenarios to run, each with every strategy.
    pub scenarios: Vec<Scenario>,
    /// Strategies to compare on identical events.
    pub strategies: Vec<StrategyKind>,
    /// Number of runs; the median is reported.
    pub runs: u32,
    /// Target probabilities at which to measure calibration. Calibration uses the `hold` strategy
    /// in the mixed and replayed scenarios. If the list is empty, each strategy runs only at its
    /// default probability.
    pub calibration: Vec<f64>,
    /// Whether to also measure the latency of immediate cascades.
    pub cascades: bool,
}

/// One simulation run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Case {
    /// One strategy in one scenario.
    Arrival {
        scenario: Scenario,
        seed: u64,
        kind: StrategyKind,
        /// Target probability; `None` uses the strategy's default.
        target_p: Option<f64>,
    },
    /// Immediate cascades in the mixed scenario.
    Cascades { seed: u64 },
}

impl fmt::Display for Case {
    /// Formats the case's name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Arrival {
                scenario,
                seed,
                kind,
                target_p: None,
            } => write!(f, "{scenario}-{seed}-{kind}"),
            Self::Arrival {
                scenario,
                seed,
                kind,
                target_p: Some(p),
            } => write!(f, "{scenario}-{seed}-{kind}-p{p}"),
            Self::Cascades { seed } => write!(f, "cascades-{seed}"),
        }
    }
}

impl ArrivalBench {
    /// Returns the default benchmark for a mesh of `agents` agents.
    pub fn of_size(agents: u32) -> Self {
        Self {
            base: SimConfig::of_size(agents),
            scenarios: vec![
                Scenario::Mixed,
                Scenario::Replayed,
                Scenario::Liars,
                Scenario::Slowdown,
                Scenario::CoordinatorKilled,
            ],
            strategies: StrategyKind::ALL.to_vec(),
            runs: 5,
            calibration: vec![0.5, 0.9, 0.95, 0.99, 0.999],
            cascades: true,
        }
    }

    pub(super) fn check(&self) -> Result<(), BenchError> {
        if self.runs == 0 || self.runs > MAX_RUNS {
            return Err(BenchError::Runs(self.runs));
        }
        for (name, empty) in [
            ("scenarios", self.scenarios.is_empty()),
            ("strategies", self.strategies.is_empty()),
        ] {
            if empty {
                return Err(BenchError::Empty(name));
            }
        }
        self.base.check()?;
        for p in &self.calibration {
            SimConfig {
                target_p: Some(*p),
                ..self.base.clone()
            }
            .check()?;
        }
        Ok(())
    }

    /// Returns the seed of each run.
    pub fn seeds(&self) -> Vec<u64> {
        (0..u64::from(self.runs))
            .map(|run| self.base.seed.wrapping_add(run))
            .collect()
    }

    /// Returns the scenarios in which calibration is measured.
    pub(super) fn calibrated(&self) -> impl Iterator<Item = Scenario> + '_ {
        let is_calibrated = |s: &Scenario| matches!(s, Scenario::Mixed | Scenario::Replayed);
        self.scenarios.iter().copied().filter(is_calibrated)
    }

    /// Returns the case that measures calibration at target probability `p`. If `p` is the default
    /// for `hold`, this is the regular `hold` case.
    pub(super) fn calibration_case(&self, scenario: Scenario, seed: u64, p: f64) -> Case {
        let kind = StrategyKind::Hold;
        let usual = self.strategies.contains(&kind) && p == kind.usual_p();
        Case::Arrival {
            scenario,
            seed,
            kind,
            target_p: (!usual).then_some(p),
        }
    }

    /// Returns all cases, ordered by seed.
    pub fn cases(&self) -> Vec<Case> {
        let mut cases: Vec<Case> = Vec::new();
        let mut add = |case: Case| {
            if !cases.contains(&case) {
                cases.push(case);
            }
        };

        for seed in self.seeds() {
            for scenario in self.scenarios.iter().copied() {
                // Schedule the slowest first, so that the threads finish at about the same time.
                let kinds = self.strategies.iter().rev().copied();
                for kind in kinds {
                    add(Case::Arrival {
                        scenario,
                        seed,
                        kind,
                        target_p: None,
                    });
                }
            }

            for scenario in self.calibrated() {
                for p in &self.calibration {
                    add(self.calibration_case(scenario, seed, *p));
                }
            }
            if self.cascades {
                add(Case::Cascades { seed });
            }
        }

        cases
    }

    /// Returns the simulator configuration for a case.
    pub(super) fn config(&self, case: &Case) -> SimConfig {
        let base = SimConfig {
            threads: 1,
            ..self.base.clone()
        };
        match *case {
            Case::Arrival {
                scenario,
                seed,
                kind,
                target_p,
            } => SimConfig {
                scenario,
                seed,
                strategies: vec![kind],
                target_p,
                ..base
            },
            Case::Cascades { seed } => SimConfig {
                scenario: Scenario::Mixed,
                seed,
                waves: base.waves.min(MAX_CASCADES),
                ..base
            },
        }
    }

    /// Returns the command line that reproduces this benchmark.
    pub fn command(&self, out: &str) -> String {
        let names = |names: Vec<String>| names.join(",");
        let scenarios = names(self.scenarios.iter().map(ToString::to_string).collect());
        let strategies = names(self.strategies.iter().map(ToString::to_string).collect());
        let mut command = format!(
            "make bench ARGS=\"arrival --agents {} --waves {} --runs {} --seed {} --scenarios \
             {scenarios}",
            self.base.agents, self.base.waves, self.runs, self.base.seed
        );

        if self.strategies != StrategyKind::ALL {
            command.push_str(&format!(" --strategies {strategies}"));
        }

        let calibration = names(self.calibration.iter().map(ToString::to_string).collect());
        match calibration.as_str() {
            "" => command.push_str(" --no-calibration"),
            "0.5,0.9,0.95,0.99,0.999" => {}
            other => command.push_str(&format!(" --calibration {other}")),
        }

        if !self.cascades {
            command.push_str(" --no-cascades");
        }
        format!("{command} --out {out}\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_combination_runs_once_per_seed() {
        let bench = ArrivalBench::of_size(300);
        let cases = bench.cases();
        // Per seed: 5 scenarios × 4 strategies, 4 extra probabilities in 2 scenarios, and the
        // cascades. The regular `hold` run covers the fifth probability.
        assert_eq!(cases.len(), 5 * (5 * 4 + 2 * 4 + 1));
        let names: std::collections::BTreeSet<String> =
            cases.iter().map(ToString::to_string).collect();
        assert_eq!(names.len(), cases.len());
        assert!(names.contains("replayed-5-hold-p0.95") && !names.contains("mixed-1-hold-p0.999"));
        assert_eq!(
            bench.config(&cases[0]).strategies,
            [StrategyKind::HoldHedge]
        );
        let without_hold = ArrivalBench {
            strategies: vec![StrategyKind::HoldHedge],
            runs: 1,
            ..bench
        };
        assert!(
            without_hold
                .cases()
                .iter()
                .any(|case| case.to_string() == "mixed-1-hold-p0.999")
        );
    }

    #[test]
    fn invalid_option_is_named_in_error() {
        let usual = || ArrivalBench::of_size(300);
        assert!(matches!(
            ArrivalBench { runs: 0, ..usual() }.check(),
            Err(BenchError::Runs(0))
        ));
        assert!(matches!(
            ArrivalBench {
                strategies: vec![],
                ..usual()
            }
            .check(),
            Err(BenchError::Empty("strategies"))
        ));
        let refused = ArrivalBench {
            calibration: vec![1.5],
            ..usual()
        }
        .check()
        .unwrap_err();
        assert!(refused.to_string().contains("1.5"), "{refused}");
        assert!(usual().check().is_ok());
    }
}
