//! Benchmark of plans against Temporal and Snakemake. `plans.py` does the work.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use crate::folder::Folder;
use crate::program;

/// Arguments of the plan benchmark.
#[derive(Args, Debug)]
pub struct PlansArgs {
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Number of runs. The report has their medians.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

impl PlansArgs {
    /// Runs the benchmark and prints its report. The first run installs Python packages in `~/.cache/mesh30k/workflows`.
    ///
    /// # Errors
    /// Fails if `python3` or `temporal` is missing, or if a process of the benchmark fails.
    pub fn run(&self, json: bool) -> Result<()> {
        let program = program::mesh30k(self.program.as_deref())?;
        let folder = Folder::of(None)?;
        let script = folder.path.join("plans.py");
        std::fs::create_dir_all(&folder.path)?;
        std::fs::write(&script, include_str!("plans.py")).context("cannot write plans.py")?;
        let mut python = Command::new("python3");
        python.arg(script).arg("--program").arg(program).arg("--runs").arg(self.runs.to_string());
        let status = python.args(json.then_some("--json")).status().context("cannot start python3")?;
        ensure!(status.success(), "the benchmark failed ({status})");
        Ok(())
    }
}
