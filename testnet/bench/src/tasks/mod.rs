//! Task benchmarks: real programs and files on a local testnet, compared with the tools that people
//! use today.
//!
//! | command | measures | baseline |
//! |---|---|---|
//! | `sqlite` | a CPU-bound program in the sandbox | the same source, compiled natively |
//! | `map` | the memory of a map over a large CSV file, and its rerun after an append | |
//! | `parts` | the overhead of paid parts | activities on Temporal's dev server |
//! | `queue` | memory, traffic and recovery with many waiting tasks | the idle mesh |
//! | `subscribers` | how close to T real programs act, by their own logs | |
//! | `blob` | the transfer of a large file to four nodes | |
//! | `green` | the emissions with `--prefer green` | even placement |
//! | `load` | event timing while all nodes run tasks | the idle mesh |
//! | `owner` | the owner's program on every core, while the host runs foreign jobs | the idle mesh |
//!
//! Each benchmark measures the baseline and mesh30k in the same run, first with `--verify never`
//! and then with the default verification. If the baseline is not installed, it says so and
//! measures only mesh30k.
//!
//! [`native`] compares native jobs with HyperQueue, GNU parallel and Dask. It is a script, and
//! prints its own report. [`speed`] times everyday commands beside ssh, rsync, Dask and others.

mod blob;
mod green;
mod load;
mod map;
pub mod native;
mod owner;
mod parts;
mod private_mesh;
mod queue;
mod report;
pub mod speed;
mod sqlite;
mod subscribers;
mod testbed;
mod timed;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;

pub use self::queue::QueueArgs;
pub use self::report::{Measurement, TaskReport};
pub use self::subscribers::SubscribersArgs;
pub use self::testbed::TestbedArgs;

/// A task benchmark and its arguments.
#[derive(Debug, Subcommand)]
pub enum TaskBench {
    /// Benchmark SQLite as a task against native SQLite.
    #[command(after_help = "Example: mesh30k-bench sqlite --rows 100000")]
    Sqlite {
        /// Number of rows to insert, index and query.
        #[arg(long, default_value_t = 500_000)]
        rows: u64,
        /// Directory of the two SQLite builds. Default: build them with .tools/wasi-programs.sh.
        #[arg(long, value_name = "DIR")]
        programs: Option<PathBuf>,
        #[command(flatten)]
        testbed: TestbedArgs,
    },
    /// Measure the memory of a map over a CSV file on four nodes, and its rerun after an append.
    #[command(after_help = "Example: mesh30k-bench map --megabytes 50")]
    Map {
        /// Size of the CSV file, in MB.
        #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..=5_000))]
        megabytes: u64,
        #[command(flatten)]
        testbed: TestbedArgs,
    },
    /// Benchmark empty paid parts against activities on Temporal's dev server.
    #[command(after_help = "Example: mesh30k-bench parts --parts 200")]
    Parts {
        /// Number of parts, and of activities.
        #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        parts: u32,
        #[command(flatten)]
        testbed: TestbedArgs,
    },
    /// Measure the memory and traffic of many waiting tasks, and their recovery after kill -9.
    #[command(after_help = "Example: mesh30k-bench queue --tasks 1000")]
    Queue(QueueArgs),
    /// Measure how close to T real programs act, and compare the reports with their logs.
    #[command(
        after_help = "Examples:\n  mesh30k-bench subscribers --nodes 4 --agents 2000 --events 5\n  \
            mesh30k-bench subscribers --scenarios groups --agents 3000,12000"
    )]
    Subscribers(SubscribersArgs),
    /// Measure how many copies of a blob its origin sends to reach four nodes.
    #[command(after_help = "Example: mesh30k-bench blob --megabytes 100")]
    Blob {
        /// Size of the blob, in MB.
        #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=3_000))]
        megabytes: u64,
        #[command(flatten)]
        testbed: TestbedArgs,
    },
    /// Compare the emissions of `--prefer green` with those of even placement.
    #[command(after_help = "Example: mesh30k-bench green --parts-per-host 3")]
    Green {
        /// Number of parts that even placement gives to each of the four hosts.
        #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        parts_per_host: u32,
        #[command(flatten)]
        testbed: TestbedArgs,
    },
    /// Compare event timing under full task load with that of an idle mesh.
    #[command(after_help = "Example: mesh30k-bench load --cascades 3")]
    Load {
        /// Number of cascades in each state, with the hold strategy.
        #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=100))]
        cascades: u32,
        /// Total number of agents on the four nodes.
        #[arg(long, default_value_t = 600)]
        agents: u32,
        #[command(flatten)]
        testbed: TestbedArgs,
    },
    /// Measure how much other nodes' jobs slow a program that uses every core.
    #[command(after_help = "Example: mesh30k-bench owner --rounds 3")]
    Owner {
        /// Number of runs in each state. The states alternate.
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
        /// Loop iterations of the owner's program on each core, in millions.
        #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=100_000))]
        millions: u32,
        #[command(flatten)]
        testbed: TestbedArgs,
    },
}

impl TaskBench {
    /// Runs the benchmark. With `json`, progress goes to stderr.
    ///
    /// # Errors
    /// Fails if the testnet or an installed baseline does not start, a task fails, or an output is
    /// wrong.
    pub fn run(self, json: bool) -> Result<TaskReport> {
        match self {
            Self::Sqlite {
                rows,
                programs,
                testbed,
            } => {
                let builds = sqlite::Builds::find(programs)?;
                sqlite::run(&testbed.start(2, None, json)?, &builds, rows)
            }
            Self::Map { megabytes, testbed } => map::run(&testbed.start(4, None, json)?, megabytes),
            Self::Parts { parts, testbed } => parts::run(&testbed.start(4, None, json)?, parts),
            Self::Queue(args) => args.run(),
            Self::Subscribers(args) => args.run(json),
            Self::Blob { megabytes, testbed } => {
                blob::run(&testbed.start(5, None, json)?, megabytes)
            }
            Self::Green {
                parts_per_host,
                testbed,
            } => green::run(&testbed.start(5, None, json)?, parts_per_host),
            Self::Load {
                cascades,
                agents,
                testbed,
            } => load::run(&testbed.start(4, Some(agents), json)?, cascades),
            Self::Owner {
                rounds,
                millions,
                testbed,
            } => owner::run(
                &testbed.start_with(2, None, json, &owner::SETTINGS)?,
                rounds,
                millions,
            ),
        }
    }
}
