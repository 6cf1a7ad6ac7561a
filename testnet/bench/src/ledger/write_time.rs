//! `bench writes`: the time per write of one system, for the ledger's rows in `bench speed`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum};
use mesh30k_terminal::Console;
use mesh30k_testnet::stop::StopFlag;

use super::cluster::Side;
use super::ours::BenchContext;
use super::{Folder, writes};
use crate::program;

/// Duration of the measurement, excluding warm-up.
const DURATION: Duration = Duration::from_secs(3);

/// Arguments of the write benchmark.
#[derive(Args, Debug)]
pub struct WriteTimeArgs {
    /// The system to measure, with three replicas.
    system: System,
    /// Number of clients, each with one write in flight.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    clients: u16,
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum System {
    Ledger,
    Etcd,
}

impl WriteTimeArgs {
    /// Returns the seconds per write, which is the inverse of the throughput.
    ///
    /// # Errors
    /// Fails if the system is not installed, or does not acknowledge a write.
    pub fn run(&self, json: bool) -> Result<f64> {
        let context = BenchContext {
            program: program::mesh30k(self.program.as_deref())?,
            console: Console::new(json),
            stop: StopFlag::install().context("cannot install the Ctrl-C handler")?,
        };
        let folder = Folder::new()?;
        let clients = [self.clients.into()];
        let loads = match self.system {
            System::Ledger => writes::transfers(&folder.0, &clients, DURATION, &context)?.ours,
            System::Etcd => writes::values(Side::Etcd, &folder.0, &clients, DURATION, &context)?,
        };

        let load = loads
            .first()
            .context("etcd is not installed; run `apt-get install etcd-server`")?;
        ensure!(load.writes > 0, "no write completed in {DURATION:?}");
        Ok(load.per_s().recip())
    }
}
