//! Evaluation of `mesh30k plan draft` with a real small model. `run.py` does the work.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::triage::run_script;

const SCRIPTS: [(&str, &str); 2] = [("run.py", include_str!("run.py")), ("cases.py", include_str!("cases.py"))];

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
    /// Runs the benchmark and prints its report.
    ///
    /// # Errors
    /// Fails with `json`, if `python3`, llama.cpp or `sqlite.wasm` is missing, or if an invalid draft is printed.
    pub fn run(&self, json: bool) -> Result<()> {
        run_script(&SCRIPTS, self.program.as_deref(), self.model.as_slice(), json)
    }
}
