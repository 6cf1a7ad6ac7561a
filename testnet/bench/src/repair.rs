//! Evaluation of the example plan `repair` on HumanEval, with a real model. `repair.py` does the
//! work.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;

use crate::program;
use crate::script::{LAB, Script};

/// Arguments of the repair benchmark.
#[derive(Args, Debug)]
pub struct RepairArgs {
    /// A GGUF model.
    #[arg(long, value_name = "FILE")]
    model: PathBuf,
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Number of problems.
    #[arg(long, default_value_t = 20)]
    problems: u32,
    /// Number of programs for each problem.
    #[arg(long, default_value_t = 3)]
    drafts: u32,
    /// Rounds of repair for each program that fails.
    #[arg(long, default_value_t = 2)]
    repairs: u32,
}

impl RepairArgs {
    /// Runs the benchmark and prints its report. It downloads the problems with pip.
    ///
    /// # Errors
    /// Fails with `json`, if `python3` or the llama.cpp of `.tools/clients.sh` is missing, or if a
    /// run of the plan fails.
    pub fn run(&self, json: bool) -> Result<()> {
        ensure!(!json, "this benchmark prints only text; remove --json");
        let program = program::mesh30k(self.program.as_deref())?;
        let mut script = Script::write(("repair.py", include_str!("repair.py")), &[LAB])?;
        script
            .command
            .arg("--program")
            .arg(program)
            .arg("--model")
            .arg(&self.model);
        for (option, value) in [
            ("--problems", self.problems),
            ("--drafts", self.drafts),
            ("--repairs", self.repairs),
        ] {
            script.command.arg(option).arg(value.to_string());
        }
        script.run()
    }
}
