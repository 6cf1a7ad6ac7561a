//! Accuracy, tokens and time of real models, and of councils of them. `council.py` does the work.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;

use crate::program;
use crate::script::{LAB, Script};

/// Arguments of the council benchmark.
#[derive(Args, Debug)]
pub struct CouncilArgs {
    /// A GGUF model; repeat it, with the strongest last.
    #[arg(long, value_name = "FILE", required = true)]
    model: Vec<PathBuf>,
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Number of questions.
    #[arg(long, default_value_t = 100)]
    questions: u32,
}

impl CouncilArgs {
    /// Runs the benchmark and prints its report. It installs the generator of the questions with
    /// pip.
    ///
    /// # Errors
    /// Fails with `json`, if `python3` or the llama.cpp of `.tools/clients.sh` is missing, or if a
    /// model has no score.
    pub fn run(&self, json: bool) -> Result<()> {
        ensure!(!json, "this benchmark prints only text; remove --json");
        let program = program::mesh30k(self.program.as_deref())?;
        let mut script = Script::write(("council.py", include_str!("council.py")), &[LAB])?;
        script
            .command
            .arg("--program")
            .arg(program)
            .arg("--questions")
            .arg(self.questions.to_string());
        for model in &self.model {
            script.command.arg("--model").arg(model);
        }
        script.run()
    }
}
