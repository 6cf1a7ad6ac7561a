//! Benchmark of streamed model calls against LiteLLM's proxy. `models.py` does the work.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use crate::folder::Folder;
use crate::program;

const SCRIPTS: [(&str, &str); 2] = [
    ("models.py", include_str!("models.py")),
    ("stand_in.py", include_str!("../../../tests/tests/it/models/stand_in.py")),
];

/// Arguments of the model benchmark.
#[derive(Args, Debug)]
pub struct ModelsArgs {
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

impl ModelsArgs {
    /// Runs the benchmark and prints its report. The first run installs LiteLLM in `~/.cache/mesh30k/litellm`.
    ///
    /// # Errors
    /// Fails if `python3` is missing, or if a process or a request of the benchmark fails.
    pub fn run(&self, json: bool) -> Result<()> {
        let program = program::mesh30k(self.program.as_deref())?;
        let folder = Folder::of(None)?;
        fs::create_dir_all(&folder.path)?;
        for (name, text) in SCRIPTS {
            fs::write(folder.path.join(name), text).with_context(|| format!("cannot write {name}"))?;
        }
        let mut python = Command::new("python3");
        python.current_dir(&folder.path).args(["models.py", "--stand-in", "stand_in.py", "--program"]).arg(program);
        let status = python.args(json.then_some("--json")).status().context("cannot start python3")?;
        ensure!(status.success(), "the benchmark failed ({status})");
        Ok(())
    }
}
