//! Evaluation of `mesh30k plan draft` with a real model. `run.py` does the work.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use crate::folder::Folder;
use crate::program;

const SCRIPTS: [(&str, &str); 3] = [
    ("run.py", include_str!("run.py")),
    ("cases.py", include_str!("cases.py")),
    ("harness.py", include_str!("harness.py")),
];
const CONVERTER: &str = include_str!("../../../../.tools/small-model.py");

/// Arguments of the drafts benchmark.
#[derive(Args, Debug)]
pub struct DraftsArgs {
    /// A GGUF model. Default: download SmolLM2 with 1.7B parameters.
    #[arg(long, value_name = "FILE")]
    model: Option<PathBuf>,
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

impl DraftsArgs {
    /// Runs the benchmark and prints its report. The default model is cached in `~/.cache/mesh30k/drafts`.
    ///
    /// # Errors
    /// Fails with `json`, if `python3`, llama.cpp or `sqlite.wasm` is missing, or if an invalid draft is printed.
    pub fn run(&self, json: bool) -> Result<()> {
        ensure!(!json, "this benchmark prints only text; remove --json");
        let program = program::mesh30k(self.program.as_deref())?;
        let folder = Folder::of(None)?;
        fs::create_dir_all(&folder.path)?;
        for (name, text) in SCRIPTS {
            fs::write(folder.path.join(name), text).with_context(|| format!("cannot write {name}"))?;
        }
        let mut python = Command::new("python3");
        python.arg(folder.path.join("run.py")).arg(program).arg(CONVERTER).args(&self.model);
        let status = python.status().context("cannot start python3")?;
        ensure!(status.success(), "the benchmark failed ({status})");
        Ok(())
    }
}
