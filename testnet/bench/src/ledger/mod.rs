//! Ledger benchmark (`bench ledger`): compares the ledger with etcd.
//!
//! Each [`Part`] starts real server processes on this host. One client program drives both systems
//! in the same session.
//!
//! - [`writes`]: durable replicated writes, compared with etcd. [`replica`] runs our Raft log
//!   without the ledger.
//! - [`transfers`]: sustained signed transfers until finality.
//! - [`gaps`]: failover time after the leader is killed, compared with etcd.
//! - [`catch_up`]: time to synchronise a large state.
//!
//! [`run`] returns the results as a [`LedgerReport`]. A comparison is skipped if etcd is not
//! installed.

pub mod catch_up;
pub mod closed_loop;
pub mod cluster;
pub mod gaps;
pub mod http;
pub mod limit;
pub mod ours;
pub mod replica;
pub mod result;
pub mod transfers;
pub mod write_time;
pub mod writes;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_terminal::Console;
use mesh30k_testnet::stop::StopFlag;

use self::cluster::NO_ETCD;
use self::limit::CpuLimit;
use self::ours::BenchContext;
pub use self::result::LedgerReport;
use crate::program;

/// A selectable part of the ledger benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Replicated writes, compared with etcd.
    Writes,
    /// Signed transfers until finality.
    Transfers,
    /// Failover time after the leader is killed, compared with etcd.
    FailoverTimes,
    /// Time for a node to join or restart with a large state.
    CatchUp,
}

impl Part {
    /// All parts.
    pub const ALL: [Self; 4] = [
        Self::Writes,
        Self::Transfers,
        Self::FailoverTimes,
        Self::CatchUp,
    ];
}

impl std::str::FromStr for Part {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "writes" => Ok(Self::Writes),
            "transfers" => Ok(Self::Transfers),
            "gaps" => Ok(Self::FailoverTimes),
            "catch-up" => Ok(Self::CatchUp),
            _ => Err("expected one of: writes, transfers, gaps, catch-up".to_owned()),
        }
    }
}

/// Options of `bench ledger`.
#[derive(Clone, Debug)]
pub struct LedgerOptions {
    /// Parts to run, in any order.
    pub parts: Vec<Part>,
    /// Duration of each write measurement, excluding warm-up.
    pub writes: Duration,
    /// Duration of each transfer measurement, excluding warm-up.
    pub transfers: Duration,
    /// Validator counts at which to measure transfers.
    pub validators: Vec<usize>,
    /// Number of times to kill the leader of each system.
    pub kills: usize,
    /// Number of accounts in the state for the catch-up measurement.
    pub accounts: u64,
    /// Number of write and transfer runs; the median is reported.
    pub runs: usize,
    /// Whether to print text to stderr, which leaves stdout free for JSON.
    pub json: bool,
    /// Node binary to measure. Defaults to the `mesh30k` next to this executable.
    pub program: Option<PathBuf>,
    /// Directory for CSV and JSON output. If `None`, no files are written.
    pub out: Option<PathBuf>,
}

/// Number of validators in the failover measurement. Four is the minimum that keeps a quorum when
/// one validator is down.
const GAP_VALIDATORS: usize = 4;
/// Number of times that the catch-up measurement repeats the join and the restart.
const RESTARTS: usize = 3;

/// Runs the selected parts of the benchmark.
///
/// # Errors
/// Fails if any measured operation fails, because the results would be invalid.
pub fn run(options: &LedgerOptions) -> Result<LedgerReport> {
    let program = program::mesh30k(options.program.as_deref())?;
    let stop = StopFlag::install().context("cannot install the Ctrl-C handler")?;
    let bench_context = BenchContext {
        program,
        console: Console::new(options.json),
        stop,
    };
    let mut report = LedgerReport {
        limit: CpuLimit::measure()?,
        ..LedgerReport::default()
    };

    let repeats = options
        .parts
        .iter()
        .any(|part| matches!(part, Part::Writes | Part::Transfers));
    if repeats {
        for run in 1..=options.runs {
            bench_context
                .console
                .text(&format!("run {run} of {}", options.runs));
            measure_once(options, &mut report, &bench_context)?;
        }
    }

    if options.parts.contains(&Part::FailoverTimes) {
        let folder = Folder::new()?;
        report.gaps = gaps::run(&folder.0, GAP_VALIDATORS, options.kills, &bench_context)?;
    }
    if options.parts.contains(&Part::CatchUp) {
        let folder = Folder::new()?;
        report.catch_up = catch_up::run(&folder.0, options.accounts, RESTARTS, &bench_context)?;
    }

    if let Some(out) = &options.out {
        report.write(out)?;
    }
    Ok(report)
}

fn measure_once(
    options: &LedgerOptions,
    report: &mut LedgerReport,
    bench_context: &BenchContext,
) -> Result<()> {
    if options.parts.contains(&Part::Writes) {
        let folder = Folder::new()?;
        let writes = writes::run(&folder.0, options.writes, bench_context)?;
        if writes.etcd.is_empty() {
            bench_context.console.text(NO_ETCD);
        }
        report.writes.push(writes);
    }

    if !options.parts.contains(&Part::Transfers) {
        return Ok(());
    }
    for validators in &options.validators {
        let folder = Folder::new()?;
        let done = transfers::ours(&folder.0, *validators, options.transfers, bench_context)?;
        bench_context.console.text(&format!(
            "{validators} validators: {:.0} finalised transfers/s",
            done.load.per_s()
        ));
        report.transfers.push(done);
    }
    Ok(())
}

/// Builds a single-threaded runtime, so that the clients use at most one core.
fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the client runtime")
}

/// A temporary directory, deleted with its contents on drop.
struct Folder(PathBuf);

impl Folder {
    fn new() -> Result<Self> {
        let path =
            std::env::temp_dir().join(format!("mesh30k-bench-ledger-{}", std::process::id()));
        std::fs::create_dir_all(&path)
            .with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            let _ = writeln!(
                std::io::stderr(),
                "could not remove {}: {error}",
                self.0.display()
            );
        }
    }
}
