//! The `bench arrival` command: runs every strategy in every scenario with several seeds, then
//! prints tables and writes charts and data files.

use std::path::PathBuf;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use anyhow::Result;
use indicatif::ProgressBar;
use mesh30k_sim::StrategyKind;
use mesh30k_sim::{Scenario, SimConfig};
use mesh30k_terminal::{Console, grouped};
use parking_lot::Mutex;

use crate::arrival::{ArrivalBench, ArrivalReport, Progress, Table, run_bench, tables, write_all};
use crate::tools::now;

/// Options of `bench arrival`.
#[derive(Clone, Debug)]
pub struct ArrivalOptions {
    pub agents: u32,
    /// Number of events per run.
    pub waves: u32,
    /// Number of runs; the median is reported.
    pub runs: u32,
    /// Seed of the first run.
    pub seed: u64,
    /// Scenarios to run; empty selects the defaults.
    pub scenarios: Vec<Scenario>,
    /// Strategies to compare; empty selects all.
    pub strategies: Vec<StrategyKind>,
    /// Target probabilities for calibration; empty skips calibration.
    pub calibration: Vec<f64>,
    /// Whether to measure the latency of immediate cascades, which have no target time.
    pub cascades: bool,
    /// Number of parallel runs; `None` means one per core.
    pub threads: Option<usize>,
    /// Output directory.
    pub out: PathBuf,
    /// Whether to print the report as JSON on the last line of stdout. Text output then goes to
    /// stderr.
    pub json: bool,
}

impl ArrivalOptions {
    fn bench(&self) -> ArrivalBench {
        let usual = ArrivalBench::of_size(self.agents);
        let cores = available_parallelism().map_or(1, usize::from);
        let base = SimConfig {
            waves: self.waves,
            seed: self.seed,
            threads: self.threads.unwrap_or(cores),
            ..usual.base
        };

        let scenarios = if self.scenarios.is_empty() {
            usual.scenarios
        } else {
            self.scenarios.clone()
        };
        let strategies = if self.strategies.is_empty() {
            usual.strategies
        } else {
            self.strategies.clone()
        };
        let calibration = self.calibration.clone();
        ArrivalBench {
            base,
            scenarios,
            strategies,
            runs: self.runs,
            calibration,
            cascades: self.cascades,
        }
    }
}

/// Runs the benchmark, prints the tables and writes the output files.
///
/// # Errors
/// Fails if the options are invalid or the output directory is not writable. A missed goal is
/// reported, but is not an error.
pub fn run(options: &ArrivalOptions) -> Result<()> {
    let bench = options.bench();
    let console = Console::new(options.json);
    console.heading("Arrival benchmark");
    console.text(&format!(
        "{} emulated agents, {} events per run, {} runs of each strategy in each scenario, with \
         identical events, network paths and faults.",
        grouped(u64::from(options.agents)),
        options.waves,
        options.runs
    ));

    let watch = Mutex::new(ProgressPrinter::new());
    let report = run_bench(&bench, &options.out, &|progress| {
        watch.lock().see(&console, progress);
    })?;
    watch.lock().bar.finish_and_clear();

    show(&console, &report);
    for path in write_all(&report, &options.out)? {
        console.note(&path.display().to_string());
    }
    if options.json {
        console.report(&serde_json::to_string(&report)?);
    }
    Ok(())
}

fn show(console: &Console, report: &ArrivalReport) {
    for Table {
        title,
        headings,
        rows,
        names,
    } in tables(report)
    {
        console.heading(&title);
        let right: Vec<usize> = (names..headings.len()).collect();
        let headings: Vec<&str> = headings.iter().map(String::as_str).collect();
        console.table(&headings, &right, rows);
    }
    for breach in report.violations() {
        console.verdict(&[breach]);
    }
    console.heading("Output files");
}

/// Prints the benchmark's progress.
struct ProgressPrinter {
    bar: ProgressBar,
    began: Instant,
    runs: usize,
    over: usize,
    /// Total number of events, of which `counted` have been simulated.
    events: u64,
    counted: u64,
}

impl ProgressPrinter {
    fn new() -> Self {
        Self {
            bar: ProgressBar::hidden(),
            began: now(),
            runs: 0,
            over: 0,
            events: 0,
            counted: 0,
        }
    }

    fn see(&mut self, console: &Console, progress: Progress<'_>) {
        match progress {
            Progress::Begins { events, runs } => {
                self.events = events;
                self.runs = runs;
                self.bar = console.progress(events);
            }
            Progress::Event(case) => {
                self.counted += 1;
                self.bar.inc(1);
                self.bar.set_message(format!("{case}{}", self.left()));
            }
            Progress::Over { case, report } => {
                self.over += 1;
                let share = match report {
                    Some(report) => {
                        let hit = report.counts.within_10ms;
                        let of = report.counts.enrolled.max(1);
                        format!(
                            ": {:.3} % within ±10 ms",
                            (hit * 100_000 / of) as f64 / 1_000.0
                        )
                    }
                    None => String::new(),
                };

                let line = format!(
                    "  run {} of {}, {case}{share}{}",
                    self.over,
                    self.runs,
                    self.left()
                );
                // Print above the progress bar, if one is shown.
                self.bar.suspend(|| console.line(&line));
            }
        }
    }

    /// Formats the elapsed and remaining time. The estimate is rough, because strategies run at
    /// different speeds.
    fn left(&self) -> String {
        let spent = now().saturating_duration_since(self.began);
        let to_go = self.events.saturating_sub(self.counted);
        let left_s = spent.as_secs_f64() * to_go as f64 / self.counted.max(1) as f64;
        format!(
            "; {} elapsed, about {} remaining",
            clock(spent),
            clock(Duration::from_secs_f64(left_s.min(1e6)))
        )
    }
}

/// Formats a duration as hours and minutes, or as minutes and seconds.
fn clock(span: Duration) -> String {
    let seconds = span.as_secs();
    if seconds >= 3_600 {
        format!("{} h {:02} min", seconds / 3_600, seconds / 60 % 60)
    } else {
        format!("{}:{:02} min", seconds / 60, seconds % 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> ArrivalOptions {
        ArrivalOptions {
            agents: 300,
            waves: 2,
            runs: 3,
            seed: 7,
            scenarios: Vec::new(),
            strategies: vec![StrategyKind::Hold],
            calibration: Vec::new(),
            cascades: false,
            threads: Some(1),
            out: PathBuf::from("somewhere"),
            json: true,
        }
    }

    #[test]
    fn omitted_options_use_defaults() {
        let bench = options().bench();
        assert_eq!(bench.scenarios, ArrivalBench::of_size(300).scenarios);
        assert_eq!(
            (bench.strategies, bench.base.seed),
            (vec![StrategyKind::Hold], 7)
        );
        let all = ArrivalOptions {
            strategies: Vec::new(),
            ..options()
        }
        .bench();
        assert_eq!(all.strategies, StrategyKind::ALL);
    }

    #[test]
    fn formats_durations_in_minutes_or_hours() {
        assert_eq!(clock(Duration::from_secs(125)), "2:05 min");
        assert_eq!(clock(Duration::from_secs(3_600 * 3 + 61)), "3 h 01 min");
    }
}
