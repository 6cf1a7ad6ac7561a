//! Benchmark of plans against Temporal and Snakemake. `plans.py` does the work.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::program;
use crate::script::Script;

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
    /// Runs the benchmark and prints its report. The first run installs Python packages in
    /// `~/.cache/mesh30k/workflows`.
    ///
    /// # Errors
    /// Fails if `python3` or `temporal` is missing, or if a process of the benchmark fails.
    pub fn run(&self, json: bool) -> Result<()> {
        let program = program::mesh30k(self.program.as_deref())?;
        let mut script = Script::write(("plans.py", include_str!("plans.py")), &[])?;
        script
            .command
            .arg("--program")
            .arg(program)
            .arg("--runs")
            .arg(self.runs.to_string());
        script.command.args(json.then_some("--json"));
        script.run()
    }
}
