//! The table of workloads.

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;

/// One piece of work, as mesh30k and as another tool do it. Each command is Bash.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Workload {
    pub(super) name: String,
    /// Describes the input. `{size}` is the size as a count, and `{bytes}` as an amount of data.
    input: String,
    /// The commands get this number, scaled, as `$SIZE`.
    #[serde(default)]
    size: u64,
    pub(super) needs: Vec<Need>,
    /// Whether each round gets a new mesh and new directories. Otherwise the rounds share them,
    /// and an untimed one comes first.
    #[serde(default)]
    pub(super) is_cold: bool,
    /// Commands that run in the background. Each ends with `exec`, so that it can be killed.
    #[serde(default)]
    pub(super) servers: Vec<String>,
    /// Runs once, after the servers have started.
    #[serde(default)]
    pub(super) setup: String,
    /// Runs before each round.
    #[serde(default)]
    pub(super) before: String,
    /// The timed command. Its result is its stdout, and the files that it writes to `$OUT`.
    pub(super) ours: String,
    /// Follows `ours` untimed. It may complete the result, and clean up.
    #[serde(default)]
    pub(super) ours_after: String,
    pub(super) baseline: String,
    #[serde(default)]
    pub(super) baseline_after: String,
    pub(super) baseline_name: String,
    /// The highest ratio of our time to the baseline's that meets the goal.
    pub(super) target: f64,
}

/// Something that a workload's commands use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Need {
    /// A private mesh of a requester and a host.
    Mesh,
    /// An open ssh connection to `host`, which rsync also uses.
    Ssh,
    /// `python` with the baselines' packages, and NumPy's wheel.
    Python,
    Parallel,
    Etcd,
}

#[derive(Deserialize)]
struct Table {
    workload: Vec<Workload>,
}

impl Workload {
    /// Returns the workloads whose names contain one of `filters`, or all if there is none.
    pub(super) fn select(filters: &[String]) -> Result<Vec<Self>> {
        let table: Table =
            toml::from_str(include_str!("workloads.toml")).context("invalid table of workloads")?;
        let mut workloads = table.workload;

        let names: Vec<_> = workloads.iter().map(|it| it.name.as_str()).collect();
        for filter in filters {
            ensure!(
                names.iter().any(|name| name.contains(filter)),
                "no workload's name contains `{filter}`; the names are {}",
                names.join(", ")
            );
        }

        if !filters.is_empty() {
            workloads.retain(|it| filters.iter().any(|filter| it.name.contains(filter)));
        }
        Ok(workloads)
    }

    /// Returns the scaled size, which is at least 1.
    pub(super) fn size(&self, scale: f64) -> u64 {
        ((self.size as f64 * scale).round() as u64).max(1)
    }

    pub(super) fn input(&self, scale: f64) -> String {
        let size = self.size(scale);
        let bytes = format!("{:.1} MB", size as f64 / 1e6);
        self.input
            .replace("{size}", &size.to_string())
            .replace("{bytes}", &bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::process::Command;

    use super::*;

    #[test]
    fn names_are_unique_and_commands_are_bash() {
        let mut names = BTreeSet::new();
        for it in Workload::select(&[]).unwrap() {
            let timed = [it.ours, it.baseline];
            let untimed = [it.setup, it.before, it.ours_after, it.baseline_after];
            let script = [&timed[..], &untimed, &it.servers].concat().join("\n");
            let status = Command::new("bash").args(["-n", "-c", &script]).status();
            assert!(status.unwrap().success(), "{}", it.name);
            assert!(names.insert(it.name));
        }
    }

    #[test]
    fn filter_selects_rows_and_scale_shrinks_them() {
        let selected = Workload::select(&["pipe".to_owned(), "python-calls".to_owned()]).unwrap();
        let inputs: Vec<_> = selected.iter().map(|it| it.input(0.01)).collect();
        assert_eq!(inputs, ["1 calls, one after another", "5.0 MB through cat"]);
        Workload::select(&["pipe".to_owned(), "typo".to_owned()]).unwrap_err();
    }
}
