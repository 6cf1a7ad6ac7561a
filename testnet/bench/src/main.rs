//! Command-line entry point of `mesh30k-bench`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, Parser, Subcommand};
use mesh30k_bench::arrival::command::{self as arrival, ArrivalOptions};
use mesh30k_bench::cascade::CascadeArgs;
use mesh30k_bench::chart::ChartArgs;
use mesh30k_bench::council::CouncilArgs;
use mesh30k_bench::drafts::DraftsArgs;
use mesh30k_bench::freeze::{FreezeArgs, FreezeCase};
use mesh30k_bench::ledger::write_time::WriteTimeArgs;
use mesh30k_bench::ledger::{self, LedgerOptions, replica};
use mesh30k_bench::mesh::{self, MeshOptions};
use mesh30k_bench::models::ModelsArgs;
use mesh30k_bench::plans::PlansArgs;
use mesh30k_bench::registry::{self, RegistryOptions};
use mesh30k_bench::repair::RepairArgs;
use mesh30k_bench::replay::{DeferralArgs, ReplayArgs};
use mesh30k_bench::scale::ScaleArgs;
use mesh30k_bench::sim::{self, SimArgs};
use mesh30k_bench::tasks::TaskBench;
use mesh30k_bench::tasks::native::NativeArgs;
use mesh30k_bench::tasks::speed::SpeedArgs;
use mesh30k_sim::Scenario;
use mesh30k_sim::StrategyKind;
use serde::Serialize;

/// Run reproducible benchmarks and simulations of mesh30k.
#[derive(Parser)]
#[command(name = "mesh30k-bench", version)]
struct Cli {
    /// Print JSON instead of text.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    bench: Bench,
}

#[derive(Subcommand)]
enum Bench {
    /// Benchmark the registry with 30,000 agents and 6,000 updates per second.
    #[command(after_help = "Example: mesh30k-bench registry --runs 5")]
    Registry(RegistryArgs),
    /// Simulate event timing for each strategy and scenario; write tables, CSV, JSON and charts.
    #[command(after_help = "Examples:\n  \
        mesh30k-bench arrival --out arrival\n  \
        mesh30k-bench arrival --agents 3000 --waves 20 --runs 3 --scenarios mixed,replayed --out \
        small")]
    Arrival(ArrivalArgs),
    /// Simulate a mesh of any size in virtual time, and compare delivery strategies.
    #[command(after_help = "Examples:\n  \
        mesh30k-bench sim --agents 3000 --waves 20\n  \
        mesh30k-bench sim --scenario liars --seed 7 --explain\n  \
        mesh30k-bench sim --delays rtt_ms_slices.csv.gz --json")]
    Sim(SimArgs),
    /// Simulate how soon a sender knows that 95 % of a network's programs are ready and have acted.
    #[command(after_help = "Examples:\n  \
        mesh30k-bench cascade\n  \
        mesh30k-bench cascade --nodes 3000 --try continent-sectors,continent-hubs")]
    Cascade(CascadeArgs),
    /// Replay a month of recorded work through the ledger, with and without green placement and
    /// deferral.
    #[command(after_help = "Examples:\n  mesh30k-bench replay --plot month.svg\n  \
         mesh30k-bench replay --month 2022-10 --grids autumn.csv.gz --days 7 --json")]
    Replay(ReplayArgs),
    /// Compare the emissions that deferral saves on recorded grid data with those that perfect
    /// knowledge would save.
    #[command(after_help = "Examples:\n  \
        mesh30k-bench deferral\n  \
        mesh30k-bench deferral --grids autumn.csv.gz --json")]
    Deferral(DeferralArgs),
    /// Simulate how fast a freeze reaches the nodes of a public network, on measured delays.
    #[command(after_help = "Example: mesh30k-bench freeze --nodes 30000")]
    Freeze(FreezeArgs),
    /// Benchmark startup, idle cost and event timing of a mesh of real node processes.
    #[command(after_help = "Example: mesh30k-bench mesh --nodes 100 --agents 30000 --cascades 20")]
    Mesh(MeshArgs),
    /// Measure real validators, hubs and ordinary nodes under the generated load of up to 30,000
    /// nodes.
    #[command(after_help = "Example: mesh30k-bench scale --nodes 100,30000 --kill-hub --out scale")]
    Scale(ScaleArgs),
    /// Benchmark ledger writes, transfers, failover and catch-up against etcd.
    #[command(after_help = "Example: mesh30k-bench ledger --out ledger")]
    Ledger(LedgerArgs),
    /// Measure the seconds per write of the ledger or of etcd.
    #[command(after_help = "Example: mesh30k-bench writes etcd --clients 64")]
    Writes(WriteTimeArgs),
    /// Benchmark streamed model calls against LiteLLM's proxy, which the first run installs with
    /// pip.
    #[command(after_help = "Example: mesh30k-bench models")]
    Models(ModelsArgs),
    /// Benchmark plans against Temporal, which must be on PATH, and Snakemake, which the first run
    /// installs with pip.
    #[command(after_help = "Example: mesh30k-bench plans")]
    Plans(PlansArgs),
    /// Evaluate `plan draft` with a real small model; run .tools/clients.sh and
    /// .tools/wasi-programs.sh first.
    #[command(after_help = "Example: mesh30k-bench drafts")]
    Drafts(DraftsArgs),
    /// Compare real models with councils of them; run .tools/clients.sh first.
    #[command(
        after_help = "Example: mesh30k-bench council --model small.gguf --model medium.gguf \
            --model large.gguf"
    )]
    Council(CouncilArgs),
    /// Run the example plan `repair` on HumanEval with a real model; run .tools/clients.sh first.
    #[command(after_help = "Example: mesh30k-bench repair --model SmolLM2-360M-Instruct.gguf")]
    Repair(RepairArgs),
    /// Benchmark native jobs against GNU parallel, and against HyperQueue and Dask, which the first
    /// run installs with pip.
    #[command(after_help = "Example: mesh30k-bench native empty=1000 numpy")]
    Native(NativeArgs),
    /// Time everyday work beside ssh, rsync, Dask and other tools, and compare each ratio with its
    /// target.
    #[command(after_help = "Examples:\n  \
        mesh30k-bench speed\n  \
        mesh30k-bench speed project pipe --runs 3 --scale 0.1")]
    Speed(SpeedArgs),
    /// Draw the chart of comparisons from its table in the documentation.
    #[command(after_help = "Example: mesh30k-bench chart")]
    Chart(ChartArgs),
    #[command(flatten)]
    Tasks(TaskBench),
}

/// Arguments of the ledger benchmark.
#[derive(Args)]
struct LedgerArgs {
    /// Comma-separated parts to run: writes, transfers, gaps (failover), catch-up. Default: all.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    parts: Vec<ledger::Part>,
    /// Duration of each write measurement in seconds, excluding warm-up.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=600))]
    write_seconds: u64,
    /// Duration of each transfer measurement in seconds, excluding warm-up.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Comma-separated validator counts at which to measure transfers.
    #[arg(long, value_delimiter = ',', default_values_t = [4, 3])]
    validators: Vec<usize>,
    /// Number of times to kill the leader of each system.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u64).range(1..=15))]
    kills: u64,
    /// Number of accounts in the state for the catch-up measurement.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    accounts: u64,
    /// Number of write and transfer runs; the median is reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    runs: u64,
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Write CSV and JSON results to this directory.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Run as one member of the replicated log, with this JSON configuration (internal).
    #[arg(long, hide = true)]
    member: Option<String>,
}

/// Arguments of the registry benchmark.
#[derive(Args)]
struct RegistryArgs {
    /// Duration of each measurement in seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Number of runs; the median is reported.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    runs: u64,
}

/// Arguments of the mesh benchmark.
#[derive(Args)]
struct MeshArgs {
    /// Number of node processes, up to 128.
    #[arg(long, default_value_t = 100)]
    nodes: usize,
    /// Total number of emulated agents, spread evenly over the nodes.
    #[arg(long, default_value_t = 30_000)]
    agents: u32,
    /// Number of nodes that are validators.
    #[arg(long, default_value_t = 4)]
    validators: usize,
    /// Number of cascades to run in sequence, with the hold strategy.
    #[arg(long, default_value_t = 20)]
    cascades: u32,
    /// Time to observe the idle mesh, in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    idle: u64,
    /// Keep the network's files in this directory. Default: a temporary directory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// Arguments of the arrival benchmark.
#[derive(Args)]
struct ArrivalArgs {
    /// Number of emulated agents, up to 1,000,000.
    #[arg(long, default_value_t = 30_000)]
    agents: u32,
    /// Events per run, each sent to all agents; 100 events are about one simulated hour.
    #[arg(long, default_value_t = 100)]
    waves: u32,
    /// Number of runs; the median is reported.
    #[arg(long, default_value_t = 5)]
    runs: u32,
    /// Seed of the first run; each later run adds 1.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Comma-separated scenarios. Default: mixed, replayed, liars, slowdown, coordinator-killed.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    scenarios: Vec<Scenario>,
    /// Comma-separated strategies. Default: all four.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    strategies: Vec<StrategyKind>,
    /// Target probabilities for calibration. Each is compared with the observed on-time rate in the
    /// mixed and replayed scenarios.
    #[arg(long, value_delimiter = ',', value_name = "P", default_values_t = [0.5, 0.9, 0.95, 0.99, 0.999])]
    calibration: Vec<f64>,
    /// Skip the calibration runs.
    #[arg(long, conflicts_with = "calibration")]
    no_calibration: bool,
    /// Skip the latency measurement of immediate cascades.
    #[arg(long)]
    no_cascades: bool,
    /// Number of parallel runs. More runs need more memory. Default: one per core.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=64))]
    threads: Option<u8>,
    /// Directory for tables, charts, CSV and JSON.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

impl Bench {
    fn run(self, json: bool) -> Result<()> {
        match self {
            Self::Registry(args) => args.run(json),
            Self::Arrival(args) => arrival::run(&args.options(json)),
            Self::Sim(args) => sim::run(&args, json),
            Self::Cascade(args) => args.run(json),
            Self::Replay(args) => args.run(json),
            Self::Deferral(args) => args.run(json),
            Self::Freeze(args) => {
                let cases = args.run()?;
                print(
                    json,
                    &cases,
                    &cases.iter().map(FreezeCase::line).collect::<Vec<_>>(),
                )
            }
            Self::Mesh(args) => args.run(json),
            Self::Scale(args) => {
                let report = args.run(json)?;
                print(json, &report, &report.lines())
            }
            Self::Ledger(args) => args.run(json),
            Self::Models(args) => args.run(json),
            Self::Plans(args) => args.run(json),
            Self::Drafts(args) => args.run(json),
            Self::Council(args) => args.run(json),
            Self::Repair(args) => args.run(json),
            Self::Native(args) => args.run(json),
            Self::Speed(args) => {
                let report = args.run(json)?;
                print(json, &report, &report.lines())?;
                report.check()
            }
            Self::Writes(args) => {
                let seconds = args.run(json)?;
                print(
                    json,
                    &seconds,
                    &[format!("{:.3} ms per write", seconds * 1e3)],
                )
            }
            Self::Chart(args) => args.run(),
            Self::Tasks(bench) => {
                let report = bench.run(json)?;
                print(json, &report, &report.lines())
            }
        }
    }
}

impl ArrivalArgs {
    fn options(self, json: bool) -> ArrivalOptions {
        ArrivalOptions {
            agents: self.agents,
            waves: self.waves,
            runs: self.runs,
            seed: self.seed,
            scenarios: self.scenarios,
            strategies: self.strategies,
            calibration: if self.no_calibration {
                Vec::new()
            } else {
                self.calibration
            },
            cascades: !self.no_cascades,
            threads: self.threads.map(usize::from),
            out: self.out,
            json,
        }
    }
}

impl RegistryArgs {
    fn run(self, json: bool) -> Result<()> {
        let options = RegistryOptions {
            duration: Duration::from_secs(self.seconds),
            runs: usize::try_from(self.runs).unwrap_or(usize::MAX),
        };
        let report = registry::run(&options, |text| tell(json, text))?;
        print(json, &report, &report.lines())
    }
}

impl LedgerArgs {
    fn run(self, json: bool) -> Result<()> {
        if let Some(part) = self.member {
            return replica::run(&serde_json::from_str(&part)?);
        }
        let report = ledger::run(&LedgerOptions {
            parts: if self.parts.is_empty() {
                ledger::Part::ALL.to_vec()
            } else {
                self.parts
            },
            writes: Duration::from_secs(self.write_seconds),
            transfers: Duration::from_secs(self.seconds),
            validators: self.validators,
            kills: usize::try_from(self.kills).unwrap_or(usize::MAX),
            accounts: self.accounts,
            runs: usize::try_from(self.runs).unwrap_or(usize::MAX),
            json,
            program: self.program,
            out: self.out,
        })?;
        print(json, &report, &report.lines())
    }
}

impl MeshArgs {
    fn run(self, json: bool) -> Result<()> {
        let report = mesh::run(&MeshOptions {
            nodes: self.nodes,
            agents: self.agents,
            validators: self.validators,
            cascades: self.cascades,
            idle: Duration::from_secs(self.idle),
            json,
            dir: self.dir,
            program: self.program,
        })?;
        print(json, &report, &report.lines())
    }
}

/// Prints the report as JSON or as text.
fn print(json: bool, report: &impl Serialize, lines: &[String]) -> Result<()> {
    let mut out = std::io::stdout();
    if json {
        writeln!(out, "{}", serde_json::to_string(report)?)?;
    } else {
        for line in lines {
            writeln!(out, "{line}")?;
        }
    }
    Ok(())
}

/// Prints a progress message, unless the output is JSON.
fn tell(json: bool, text: &str) {
    if !json {
        println!("{text}");
    }
}

/// Fails if any earlier write to stdout failed.
fn check_output() -> Result<()> {
    if let Some(error) = mesh30k_terminal::failure() {
        bail!("the output could not be written: {error}");
    }
    Ok(())
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    match cli.bench.run(cli.json).and_then(|()| check_output()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("mesh30k-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn every_subcommand_has_parsable_examples() {
        Cli::command().debug_assert();
        for command in Cli::command().get_subcommands() {
            let help = command
                .get_after_help()
                .map(ToString::to_string)
                .unwrap_or_default();
            let examples: Vec<&str> = help
                .lines()
                .filter_map(|line| line.find("mesh30k-bench ").map(|at| &line[at..]))
                .collect();
            assert!(
                help.starts_with("Example") && !examples.is_empty(),
                "{} has no example",
                command.get_name()
            );
            for example in examples {
                assert!(Cli::try_parse_from(example.split(' ')).is_ok(), "{example}");
            }
        }
    }
}
