//! `bench speed`: times everyday work beside the tools that people use for it today.
//!
//! `workloads.toml` is the table of workloads. Each gets its own private mesh, and a `shell` for
//! its commands. In each `round`, both sides do the same work, and their results must be equal.

mod report;
mod round;
mod shell;
mod sshd;
mod toolbox;
mod workload;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_terminal::Console;
use mesh30k_testnet::stop::StopFlag;

pub use self::report::{Outcome, Row, SpeedReport};
pub use self::round::Round;
use self::shell::Shell;
use self::toolbox::{Toolbox, missing_packages};
use self::workload::{Need, Workload};
use crate::folder::Folder;
use crate::program;

/// Arguments of the speed benchmark.
#[derive(Args, Debug)]
pub struct SpeedArgs {
    /// Run only the workloads whose names contain one of these words. Default: all.
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
    /// Number of timed runs of each side; the median is reported.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: u32,
    /// Multiply the sizes of the inputs by this number, from 0.0001 to 10.
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

impl SpeedArgs {
    /// Runs the benchmark. A workload that fails does not stop the others. After Ctrl-C, the report
    /// has the finished ones. The first run installs Python packages in `~/.cache/mesh30k`.
    ///
    /// # Errors
    /// Fails if an argument is invalid, or the tools cannot be installed.
    pub fn run(&self, json: bool) -> Result<SpeedReport> {
        ensure!(
            (0.0001..=10.0).contains(&self.scale),
            "--scale is {}, but must be from 0.0001 to 10",
            self.scale
        );
        let workloads = Workload::select(&self.filters)?;
        let program = program::mesh30k(self.program.as_deref())?;
        let stop = StopFlag::install().context("cannot install the Ctrl-C handler")?;
        let console = Console::new(json);
        let folder = Folder::of(None)?;
        let tools = Toolbox::create(folder.path.join("tools"), program)?;

        let mut rows = Vec::new();
        for workload in workloads {
            let outcome = match workload
                .needs
                .iter()
                .find_map(|need| missing_packages(*need))
            {
                Some(packages) => Outcome::Skipped {
                    reason: format!("run `apt-get install {packages}`"),
                },
                None => {
                    if workload.needs.contains(&Need::Python) {
                        tools.install_packages(&console)?;
                    }
                    console.text(&format!("Timing {}", workload.name));
                    match self.measure(&folder, &tools, &workload) {
                        Ok(rounds) => Outcome::of(rounds, workload.target),
                        Err(error) => Outcome::Failed {
                            reason: format!("{error:#}"),
                        },
                    }
                }
            };
            if stop.is_set() {
                return Ok(SpeedReport {
                    rows,
                    is_interrupted: true,
                });
            }

            rows.push(Row {
                input: workload.input(self.scale),
                name: workload.name,
                baseline: workload.baseline_name,
                target: workload.target,
                outcome,
            });
        }
        Ok(SpeedReport {
            rows,
            is_interrupted: false,
        })
    }

    fn measure(&self, folder: &Folder, tools: &Toolbox, workload: &Workload) -> Result<Vec<Round>> {
        let dir = folder.path.join("run");
        let start = || {
            if dir.exists() {
                fs::remove_dir_all(&dir).context("cannot delete the previous workload's files")?;
            }
            Shell::start(&dir, tools, workload, workload.size(self.scale))
        };

        let numbers = 1..=self.runs;
        if workload.is_cold {
            return numbers
                .map(|number| Round::run(&start()?, workload, number))
                .collect();
        }
        let shell = start()?;
        Round::run(&shell, workload, 0)?;
        numbers
            .map(|number| Round::run(&shell, workload, number))
            .collect()
    }
}
