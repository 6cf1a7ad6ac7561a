//! `mesh30k node export` and `mesh30k node import`: a stopped node's ledger as a file.

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Args;
use mesh30k_chain::database::export;
use mesh30k_node::data_format;
use mesh30k_platform::files::Access;
use serde_json::json;

use super::recover::NodeArgs;
use crate::files::create_with;
use crate::output::note;
use crate::render::Output;

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    mesh30k node export --out ledger.jsonl --config node.toml\n  \
    mesh30k node export --out ledger.journal --journal --config node.toml")]
pub(crate) struct Export {
    /// Output file, which must not exist yet.
    #[arg(long = "out", short = 'o')]
    file: PathBuf,
    /// Write all transfers as a double-entry journal for hledger instead. Every block is
    /// re-executed and compared with its certified result.
    #[arg(long)]
    journal: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Export {
    pub(super) fn run(self) -> Result<Output> {
        let file = self.file.to_string_lossy();
        create_with(&self.file, Access::Shared, |writer| {
            let config = self.node.read()?;
            let (what, last) = if self.journal {
                let last = export::journal(&config, writer)?;
                (format!("transfers up to block {last}"), last)
            } else {
                let last = export::state(&config, writer)?;
                (format!("the state after block {last}"), last)
            };
            Ok(Output::new(&json!({ "file": file, "height": last }))
                .with_line(format!("{what} written to {file}")))
        })
    }
}

#[derive(Args)]
#[command(after_help = "Example: mesh30k node import ledger.jsonl --config node.toml")]
pub(crate) struct Import {
    /// File written by `node export`. You need not trust its source, because the file is verified
    /// against this node's genesis.
    file: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
}

impl Import {
    pub(super) fn run(self) -> Result<Output> {
        let lines = File::open(&self.file)
            .with_context(|| format!("cannot read {}", self.file.display()))?;
        let height = data_format::import(&self.node.read()?, BufReader::new(lines), &|notice| {
            note(format_args!("{notice}"));
        })?;
        let mut out = Output::new(&json!({ "height": height }));
        out.line(format!(
            "imported the state after block {height}; start the node to continue from there"
        ));
        Ok(out)
    }
}
