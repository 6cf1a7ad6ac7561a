//! The `bench sim` command: runs the simulator and prints the results of each strategy.

use std::path::PathBuf;
use std::thread::available_parallelism;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use mesh30k_sim::{
    Cause, Counts, Miss, Scenario, SimConfig, SimReport, StrategyKind, StrategyReport,
};
use mesh30k_terminal::{Console, grouped, millis, percent};

/// With at least this many agents, strategies run sequentially to limit memory use.
const LARGE_MESH: u32 = 200_000;
const MISSES_SHOWN: usize = 24;

/// Arguments of the simulator.
#[derive(Args, Debug)]
pub struct SimArgs {
    /// Number of agents, up to one million.
    #[arg(long, default_value_t = 30_000)]
    agents: u32,
    /// Number of events, each sent to all agents; 100 events span one simulated hour.
    #[arg(long, default_value_t = 100)]
    waves: u32,
    /// Random seed; the same seed reproduces a run exactly.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Fault scenario: mixed, replayed, liars, slowdown, coordinator-killed, lead-stalled, hubs,
    /// hubs-time-service or timing-attack.
    #[arg(long, default_value = "mixed", value_name = "NAME")]
    scenario: Scenario,
    /// Replay round-trip times from this file; can be repeated. The file must use the format of a
    /// built-in data set.
    #[arg(long, value_name = "FILE")]
    delays: Vec<PathBuf>,
    /// Simulate only this strategy: first_draft, learned_throw, hold or hold_hedge; can be
    /// repeated.
    #[arg(long = "strategy", value_name = "NAME")]
    strategies: Vec<StrategyKind>,
    /// Target probability that an agent is ready by T; overrides each strategy's default.
    #[arg(long, value_name = "P")]
    target_p: Option<f64>,
    /// Explain which agents missed T and why.
    #[arg(long)]
    explain: bool,
}

/// Runs the simulation and prints the results. With `json`, the report is the last line of stdout,
/// and text goes to stderr.
///
/// # Errors
/// Fails if the options or delay files are invalid, or if an invariant is violated.
pub fn run(options: &SimArgs, json: bool) -> Result<()> {
    let config = config(options)?;
    let console = Console::new(json);
    console.heading("Mesh simulation");
    console.text(&format!(
        "{} emulated agents, {} events, scenario {}, seed {}. The real state machines run under a \
         virtual clock. Each strategy gets a separate mesh with identical events, network paths \
         and faults.",
        grouped(u64::from(config.agents)),
        grouped(u64::from(config.waves)),
        config.scenario,
        config.seed
    ));

    let bar = console.progress(u64::from(config.waves) * config.strategies.len() as u64);
    let report = mesh30k_sim::run_with(&config, &|kind, counted| {
        bar.set_message(format!("{kind}: event {counted}"));
        bar.inc(if kind == StrategyKind::FirstDraft {
            u64::from(config.waves)
        } else {
            1
        });
    });
    bar.finish_and_clear();
    let report = report.context("the simulation failed")?;

    show(&console, &report, options.explain);
    if json {
        console.report(&serde_json::to_string(&report)?);
    }

    let violations = report.violations();
    if !violations.is_empty() {
        bail!(
            "{}; reproduce with --seed {} --scenario {}",
            violations.join("; "),
            report.seed,
            report.scenario
        );
    }
    Ok(())
}

fn config(options: &SimArgs) -> Result<SimConfig> {
    let scenario = match options.scenario {
        Scenario::Mixed if !options.delays.is_empty() => Scenario::Replayed,
        other => other,
    };
    if !options.delays.is_empty() && scenario != Scenario::Replayed {
        bail!("--delays requires --scenario replayed, but the scenario is {scenario}");
    }

    let replay = if options.delays.is_empty() {
        None
    } else {
        Some(mesh30k_sim::replay_with(&options.delays)?)
    };
    let strategies = if options.strategies.is_empty() {
        StrategyKind::ALL.to_vec()
    } else {
        options.strategies.clone()
    };
    let cores = available_parallelism().map_or(1, usize::from);
    Ok(SimConfig {
        seed: options.seed,
        waves: options.waves,
        scenario,
        strategies,
        target_p: options.target_p,
        replay,
        threads: if options.agents >= LARGE_MESH {
            1
        } else {
            cores
        },
        ..SimConfig::of_size(options.agents)
    })
}

fn show(console: &Console, report: &SimReport, explain: bool) {
    console.heading("Enrolled agents by true distance from T (no release counts as a miss)");
    let headings = [
        "strategy",
        "±2 ms",
        "±5 ms",
        "±10 ms",
        "±50 ms",
        "median",
        "95 % in",
        "armed by T",
        "held",
        "standbys",
    ];
    let rows = report
        .strategies
        .iter()
        .map(|(kind, strategy)| row(*kind, strategy))
        .collect();
    console.table(&headings, &[1, 2, 3, 4, 5, 6, 7, 8, 9], rows);

    if report.scenario == Scenario::Slowdown.to_string() {
        after_change(console, report);
    }
    causes(console, report);
    for (kind, strategy) in &report.strategies {
        if explain && !strategy.examples.is_empty() {
            console.heading(&format!("Sample misses with {kind}"));
            let rows = strategy
                .examples
                .iter()
                .take(MISSES_SHOWN)
                .map(miss_row)
                .collect();
            console.table(
                &[
                    "event",
                    "agent",
                    "class",
                    "error",
                    "sent before T",
                    "standby before T",
                    "clock error",
                    "cause",
                ],
                &[0, 1, 3, 4, 5, 6],
                rows,
            );
        }
    }

    console.verdict(&report.violations());
    console.note(&format!(
        "Trace hash {}. To reproduce: mesh30k-bench sim --agents {} --waves {} --seed {} \
         --scenario {} --explain",
        report.trace_hash, report.agents, report.waves, report.seed, report.scenario
    ));
}

fn row(kind: StrategyKind, strategy: &StrategyReport) -> Vec<String> {
    let Counts {
        enrolled,
        within_2ms,
        within_5ms,
        within_10ms,
        within_50ms,
        armed_by_t,
        ..
    } = strategy.counts;
    let or_dash =
        |us: Option<i64>| us.map_or_else(|| "-".to_owned(), |us| millis(us.unsigned_abs()));

    vec![
        kind.name().to_owned(),
        share(within_2ms, enrolled),
        share(within_5ms, enrolled),
        share(within_10ms, enrolled),
        share(within_50ms, enrolled),
        or_dash(strategy.median_abs_us),
        or_dash(strategy.width95_us),
        share(armed_by_t, enrolled),
        format!("{:.0} ms", strategy.mean_hold_ms),
        percent(strategy.duplicates, enrolled),
    ]
}

/// Formats a percentage, rounded down to two decimals. The best strategies differ only in the
/// decimals.
fn share(part: u64, whole: u64) -> String {
    let Some(parts) = part.saturating_mul(10_000).checked_div(whole) else {
        return "-".to_owned();
    };
    format!("{}.{:02} %", parts / 100, parts % 100)
}

fn after_change(console: &Console, report: &SimReport) {
    console.heading("First five events after half of the agents became 1.5 times slower");
    let rows = report.strategies.iter().map(|(kind, strategy)| {
        let Counts {
            enrolled,
            within_50ms,
            ..
        } = strategy.after_change();
        vec![kind.name().to_owned(), share(within_50ms, enrolled)]
    });
    console.table(&["strategy", "±50 ms"], &[1], rows.collect());
}

fn causes(console: &Console, report: &SimReport) {
    let held = |kind: &StrategyKind| matches!(kind, StrategyKind::Hold | StrategyKind::HoldHedge);
    let strategies: Vec<_> = report
        .strategies
        .iter()
        .filter(|(kind, _)| held(kind))
        .collect();
    let mut all: Vec<Cause> = strategies
        .iter()
        .flat_map(|(_, s)| s.misses.keys().copied())
        .collect();
    all.sort_unstable();
    all.dedup();
    if all.is_empty() {
        return;
    }

    console.heading("Releases outside ±10 ms, by cause");
    let headings: Vec<&str> = std::iter::once("cause")
        .chain(strategies.iter().map(|(kind, _)| kind.name()))
        .collect();
    let rows = all.iter().map(|cause| {
        let counts = strategies
            .iter()
            .map(|(_, s)| grouped(s.misses.get(cause).copied().unwrap_or(0)));
        std::iter::once(cause.name().replace('_', " "))
            .chain(counts)
            .collect()
    });
    console.table(&headings, &[1, 2], rows.collect());
}

fn miss_row(miss: &Miss) -> Vec<String> {
    let signed = |us: i64| {
        let sign = if us < 0 { "-" } else { "+" };
        format!("{sign}{}", millis(us.unsigned_abs()))
    };

    vec![
        miss.wave.to_string(),
        miss.agent.to_string(),
        miss.class.to_string(),
        miss.error_us.map_or_else(|| "silent".to_owned(), signed),
        miss.lead_us
            .map_or_else(|| "never".to_owned(), |us| millis(us.unsigned_abs())),
        miss.standby_us
            .map_or_else(|| "none".to_owned(), |us| millis(us.unsigned_abs())),
        signed(miss.aim_us),
        miss.cause.name().replace('_', " "),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> SimArgs {
        SimArgs {
            agents: 60,
            waves: 1,
            seed: 1,
            scenario: Scenario::Mixed,
            delays: Vec::new(),
            strategies: Vec::new(),
            target_p: None,
            explain: false,
        }
    }

    #[test]
    fn delay_files_require_replayed_scenario() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            file.path(),
            "src,dst,p50_ms,p90_ms\na,a,2,3\na,b,20,30\nb,a,40,50\n",
        )
        .unwrap();
        let with = SimArgs {
            delays: vec![file.path().to_owned()],
            ..options()
        };
        assert_eq!(config(&with).unwrap().scenario, Scenario::Replayed);
        assert!(
            config(&SimArgs {
                scenario: Scenario::Liars,
                ..with
            })
            .is_err()
        );
    }

    #[test]
    fn json_has_all_documented_fields() {
        let report = mesh30k_sim::run(&config(&options()).unwrap()).unwrap();
        let object = serde_json::to_value(&report).unwrap();
        let counts = "enrolled within_2ms within_5ms within_10ms within_50ms within_250ms \
            median_abs_us width95_us armed_by_t target_p mean_hold_ms duplicates";
        for strategy in ["first_draft", "learned_throw", "hold", "hold_hedge"] {
            for field in counts.split_whitespace() {
                let pointer = format!("/strategies/{strategy}/{field}");
                assert!(
                    object.pointer(&pointer).is_some(),
                    "{pointer} is missing in {object}"
                );
            }
        }
        for field in ["seed", "agents", "waves", "trace_hash"] {
            assert!(object.get(field).is_some(), "{field}");
        }
    }

    #[test]
    fn percentages_round_down() {
        assert_eq!(
            [share(99_999, 100_000), share(1, 1), share(0, 0)],
            ["99.99 %", "100.00 %", "-"]
        );
    }
}
