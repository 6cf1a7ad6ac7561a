//! `mesh30k node export` and `mesh30k node import`: a stopped node's ledger as a file.

use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::Args;
use mesh30k_chain::archive::{self, Archived, History};
use mesh30k_files::Access;

use super::recover::NodeArgs;
use crate::files::create_with;
use crate::output::line;

#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k node export ledger.jsonl --config node.toml\n  \
                        mesh30k node export ledger.journal --journal --config node.toml")]
pub(crate) struct Export {
    /// Output file, which must not exist yet.
    file: PathBuf,
    /// Omit the blocks. A node initialised from such a file cannot serve receipts for earlier transactions.
    #[arg(long)]
    state_only: bool,
    /// Write all transfers as a double-entry journal for hledger instead. Every block is re-executed and compared with
    /// its certified result.
    #[arg(long, conflicts_with = "state_only")]
    journal: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Export {
    pub(super) fn run(self) -> Result<()> {
        write_new(&self.file, |out| {
            let config = self.node.read()?;
            if self.journal {
                return Ok(format!("transfers up to block {}", archive::journal(&config, out)?));
            }
            let history = if self.state_only { History::StateOnly } else { History::Kept };
            Ok(held(archive::export(&config, history, out)?))
        })
    }
}

#[derive(Args)]
#[command(after_help = "Example: mesh30k node import ledger.jsonl --config node.toml")]
pub(crate) struct Import {
    /// File written by `node export`. You need not trust its source, because the file is verified against this node's
    /// genesis.
    file: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
}

impl Import {
    pub(super) fn run(self) -> Result<()> {
        let lines = File::open(&self.file).with_context(|| format!("cannot read {}", self.file.display()))?;
        let height = archive::import(&self.node.read()?, BufReader::new(lines))?;
        line(format!("imported the ledger up to block {height}; start the node to continue from there"));
        Ok(())
    }
}

fn held(archived: Archived) -> String {
    let Archived { first, last } = archived;
    match first {
        Some(first) if first == last => format!("block {last} and the state after it"),
        Some(first) => format!("blocks {first} to {last} and the state after them"),
        None => format!("the state after block {last}, without blocks,"),
    }
}

/// Writes a new output file with `fill`, and prints the summary that `fill` returns.
fn write_new(path: &Path, fill: impl FnOnce(&mut BufWriter<&File>) -> Result<String>) -> Result<()> {
    let what = create_with(path, Access::Shared, fill)?;
    line(format!("{what} written to {}", path.display()));
    Ok(())
}
