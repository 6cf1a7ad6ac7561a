//! Benchmark of the model `auto` against fixed and random routing. `run.py` does the work.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use crate::folder::Folder;
use crate::program;

const SCRIPTS: [(&str, &str); 2] = [("run.py", include_str!("run.py")), ("questions.py", include_str!("questions.py"))];
const CONVERTER: &str = include_str!("../../../../.tools/small-model.py");

/// Arguments of the triage benchmark.
#[derive(Args, Debug)]
pub struct TriageArgs {
    /// A small and a large GGUF model. Default: download SmolLM2 with 360M and 1.7B parameters (4 GB).
    #[arg(long, num_args = 2, value_names = ["SMALL", "LARGE"])]
    models: Vec<PathBuf>,
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

impl TriageArgs {
    /// Runs the benchmark and prints its report. Models and their answers are cached in `~/.cache/mesh30k/triage`.
    ///
    /// # Errors
    /// Fails with `json`, if `python3` or llama.cpp is missing, or if a download or a request fails.
    pub fn run(&self, json: bool) -> Result<()> {
        run_script(&SCRIPTS, self.program.as_deref(), &self.models, json)
    }
}

/// Writes `scripts` and `harness.py` to a temporary folder, and runs `run.py MESH30K CONVERTER FILES...` there.
pub(crate) fn run_script(
    scripts: &[(&str, &str)],
    program: Option<&Path>,
    files: &[PathBuf],
    json: bool,
) -> Result<()> {
    ensure!(!json, "this benchmark prints only text; remove --json");
    let program = program::mesh30k(program)?;
    let folder = Folder::of(None)?;
    fs::create_dir_all(&folder.path)?;
    for (name, text) in scripts.iter().chain([&("harness.py", include_str!("harness.py"))]) {
        fs::write(folder.path.join(name), text).with_context(|| format!("cannot write {name}"))?;
    }
    let mut python = Command::new("python3");
    python.arg(folder.path.join("run.py")).arg(program).arg(CONVERTER).args(files);
    let status = python.status().context("cannot start python3")?;
    ensure!(status.success(), "the benchmark failed ({status})");
    Ok(())
}
