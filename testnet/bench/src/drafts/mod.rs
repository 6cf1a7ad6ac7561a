//! Evaluation of `mesh30k plan draft` with a real model. `run.py` does the work.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;

use crate::program;
use crate::script::Script;

const MODULES: [(&str, &str); 2] = [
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
    /// Runs the benchmark and prints its report. The default model is cached in
    /// `~/.cache/mesh30k/drafts`.
    ///
    /// # Errors
    /// Fails with `json`, if `python3`, llama.cpp or `sqlite.wasm` is missing, or if an invalid
    /// draft is printed.
    pub fn run(&self, json: bool) -> Result<()> {
        ensure!(!json, "this benchmark prints only text; remove --json");
        let program = program::mesh30k(self.program.as_deref())?;
        let mut script = Script::write(("run.py", include_str!("run.py")), &MODULES)?;
        script.command.arg(program).arg(CONVERTER).args(&self.model);
        script.run()
    }
}
