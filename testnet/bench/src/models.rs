//! Benchmark of streamed model calls against LiteLLM's proxy. `models.py` does the work.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::program;
use crate::script::Script;

const STAND_IN: (&str, &str) = (
    "stand_in.py",
    include_str!("../../../tests/src/stand_in.py"),
);
const TINY_MODELS: (&str, &str) = (
    "tiny_models.py",
    include_str!("../../../tests/tests/extended/serving/tiny_models.py"),
);

/// Arguments of the model benchmark.
#[derive(Args, Debug)]
pub struct ModelsArgs {
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Compare a split model with llama.cpp's RPC over plain TCP; run .tools/clients.sh and
    /// .tools/llama-rpc.sh first.
    #[arg(long)]
    split: bool,
}

impl ModelsArgs {
    /// Runs the benchmark and prints its report. The first run installs LiteLLM in
    /// `~/.cache/mesh30k/litellm`.
    ///
    /// # Errors
    /// Fails if `python3` or the llama.cpp of `.tools/clients.sh` is missing, or if a process or a
    /// request of the benchmark fails.
    pub fn run(&self, json: bool) -> Result<()> {
        let program = program::mesh30k(self.program.as_deref())?;
        let mut script = Script::write(
            ("models.py", include_str!("models.py")),
            &[STAND_IN, TINY_MODELS],
        )?;
        let stand_in = script.folder.path.join(STAND_IN.0);
        script
            .command
            .arg("--stand-in")
            .arg(stand_in)
            .arg("--program")
            .arg(program)
            .args(json.then_some("--json"));
        script.command.args(self.split.then_some("--split"));
        script.run()
    }
}
