//! `bench native`: the overhead of native jobs on another member. `native.py` does the work.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::program;
use crate::script::{LAB, Script};

const HYPERQUEUE: (&str, &str) = ("hq_baseline.py", include_str!("hq_baseline.py"));
const REGISTRY: (&str, &str) = (
    "registry.py",
    include_str!("../../../../tests/tests/extended/native/registry.py"),
);
pub(super) const SDK_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../cli/sdk");

/// Arguments of the native benchmark.
#[derive(Args, Debug)]
pub struct NativeArgs {
    /// Scenarios, each with an optional count: empty, files, numpy, inputs, image, sleep, large.
    /// Default: all.
    #[arg(value_name = "NAME[=COUNT]")]
    scenarios: Vec<String>,
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

impl NativeArgs {
    /// Runs the benchmark and prints its report. The first run installs Python packages in
    /// `~/.cache/mesh30k`.
    ///
    /// # Errors
    /// Fails if `python3` or GNU parallel is missing, if a process of the benchmark fails, or if a
    /// result is wrong.
    pub fn run(&self, json: bool) -> Result<()> {
        let program = program::mesh30k(self.program.as_deref())?;
        let mut script = Script::write(
            ("native.py", include_str!("native.py")),
            &[LAB, HYPERQUEUE, REGISTRY],
        )?;
        script
            .command
            .arg("--program")
            .arg(program)
            .arg("--sdk")
            .arg(SDK_DIR)
            .args(&self.scenarios);
        script.command.args(json.then_some("--json"));
        script.run()
    }
}
