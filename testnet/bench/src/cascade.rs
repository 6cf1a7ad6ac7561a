//! The `bench cascade` command: simulates how soon a sender knows that the programs of a large
//! network are ready, and that they have acted. `mesh30k_sim::run_programs` has the model.

use anyhow::{Context as _, Result, bail};
use clap::Args;
use mesh30k_sim::{Design, MAX_NODES, MAX_WAVES, ProgramsReport, SimConfig, run_programs};
use mesh30k_terminal::{Console, grouped, percent};

/// Arguments of the cascade simulation.
#[derive(Args, Debug)]
pub struct CascadeArgs {
    /// Number of nodes, each with one program; up to 100,000.
    #[arg(long, default_value_t = 30_000, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_NODES)))]
    nodes: u32,
    /// Number of events, up to 1,000; each has a sender in another city.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_WAVES)))]
    events: u32,
    /// Random seed; the same seed reproduces a run exactly.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Try these comma-separated designs, which the product does not have: continent-sectors,
    /// continent-hubs or near-leads.
    #[arg(long = "try", value_delimiter = ',', value_name = "NAMES")]
    designs: Vec<Design>,
    /// Make every node a server. By default, 12 % are personal devices.
    #[arg(long)]
    servers_only: bool,
    /// Send each event this many milliseconds before T, up to 10,000. Default: the sender's plan.
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(i64).range(0..=10_000))]
    lead_ms: Option<i64>,
}

impl CascadeArgs {
    /// Runs the simulation and prints the results. With `json`, the report is the last line of
    /// stdout, and text goes to stderr.
    ///
    /// # Errors
    /// Fails if an invariant is violated.
    pub fn run(&self, json: bool) -> Result<()> {
        let config = SimConfig {
            seed: self.seed,
            waves: self.events,
            designs: self.designs.clone(),
            has_devices: !self.servers_only,
            lead_us: self.lead_ms.map(|ms| ms * 1_000),
            ..SimConfig::of_size(self.nodes)
        };

        let console = Console::new(json);
        let bar = console.progress(self.events.into());
        let report = run_programs(&config, &|_| bar.inc(1));
        bar.finish_and_clear();
        let report = report.context("the simulation failed")?;

        show(&console, &report);
        if json {
            console.report(&serde_json::to_string(&report)?);
        }
        if !report.violations.is_empty() {
            bail!(
                "{}; reproduce with --seed {}",
                report.violations.join("; "),
                report.seed
            );
        }
        Ok(())
    }
}

fn show(console: &Console, report: &ProgramsReport) {
    console.heading(&format!(
        "Time from sending until this holds for 95 % of {} programs, over {} events",
        grouped(report.nodes.into()),
        report.events.len()
    ));
    let rows = report.steps.iter().map(|(step, latency)| {
        vec![
            step.description().to_owned(),
            time(latency.p50_us),
            time(latency.p95_us),
        ]
    });
    console.table(&["step", "median", "p95"], &[1, 2], rows.collect());

    let counts = report.counts;
    console.text(&format!(
        "{} of the programs acted, and {} within 10 ms of T.",
        percent(counts.released, counts.enrolled),
        percent(counts.within_10ms, counts.enrolled)
    ));
}

fn time(us: Option<i64>) -> String {
    match us {
        Some(us) => format!("{} ms", grouped(us.unsigned_abs().div_ceil(1_000))),
        None => "never".to_owned(),
    }
}
