//! Mesh benchmark (`bench mesh`): measures a full mesh of real node processes on this machine.
//!
//! [`run`] starts a local testnet and records its startup time. It then measures idle CPU and
//! memory use ([`usage`]) and the propagation delay of registry updates ([`visible`]). Finally it
//! runs cascades and compares the agents' actual release times with the target time.
//!
//! Before each cascade, baseline processes ([`Witness`]) sleep until a common deadline. They do no
//! other work, so their wake-up accuracy is the best that this machine can achieve.

pub mod usage;
pub mod visible;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::events::{self, EventRequest};
use mesh30k_runtime::clock::{monotonic_us, wall_us};
use mesh30k_terminal::{Console, grouped, millis, percent, table};
use mesh30k_testnet::demo::DemoContext;
use mesh30k_testnet::demo::cascades::{self, Cascade};
use mesh30k_testnet::demo::truth::Score;
use mesh30k_testnet::launcher::Fleet;
use mesh30k_testnet::layout::Layout;
use mesh30k_testnet::ready;
use mesh30k_testnet::size::Size;
use mesh30k_testnet::stop::StopFlag;
use mesh30k_testnet::witness::Witness;
use serde::Serialize;

use self::usage::{Memory, Usage};
use self::visible::{DelayHistogram, PropagationDelay};
use crate::folder::Folder;
use crate::program;

/// Settling time before measuring. A new mesh exchanges extra messages for about a minute.
const SETTLE: Duration = Duration::from_secs(75);
/// Timeout for a cascade's summary, measured from the target time T.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause before and after each baseline measurement, to let the machine become idle.
const REST: Duration = Duration::from_millis(500);

/// Options of `bench mesh`.
#[derive(Clone, Debug)]
pub struct MeshOptions {
    /// Number of node processes.
    pub nodes: usize,
    /// Total number of emulated agents.
    pub agents: u32,
    /// Number of nodes that are validators.
    pub validators: usize,
    /// Number of cascades to run in sequence, with the hold strategy.
    pub cascades: u32,
    /// Time to observe the idle mesh.
    pub idle: Duration,
    /// Whether to print text to stderr, which leaves stdout free for JSON.
    pub json: bool,
    /// Node binary to measure. Defaults to the `mesh30k` next to this executable.
    pub program: Option<PathBuf>,
    /// Directory for the network's files. Defaults to a temporary directory.
    pub dir: Option<PathBuf>,
}

/// Raw counts from one cascade and from the baseline measurement just before it.
#[derive(Clone, Debug, Serialize)]
pub struct Round {
    pub cascade: Cascade,
    /// Time from the target time T until the client received the aggregated summary, in
    /// microseconds.
    pub folded_us: i64,
    /// Number of baseline processes. They only sleep until a common deadline.
    pub bare: u64,
    /// Number of baseline processes that woke within 10 ms of the deadline.
    pub bare_within_10ms: u64,
}

/// The results of a mesh benchmark.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MeshReport {
    /// Number of node processes.
    pub nodes: u32,
    /// Total number of emulated agents.
    pub agents: u32,
    /// Number of sectors.
    pub sectors: usize,
    /// Time from the start of the first process until the mesh was ready, in milliseconds.
    pub ready_ms: u64,
    /// CPU use of all nodes during startup.
    pub forming: Usage,
    /// CPU use of all nodes while idle.
    pub idle: Usage,
    /// Memory use of all nodes at the end of the idle period.
    pub idle_memory: Memory,
    /// Propagation delay of registry updates while idle.
    pub visible: PropagationDelay,
    /// The rounds, in the order they ran.
    pub rounds: Vec<Round>,
    /// Memory use of all nodes at the end of the benchmark.
    pub memory: Memory,
}

/// Runs the benchmark.
///
/// # Errors
/// Fails if the mesh does not start, an event or its ground truth cannot be fetched, or the user
/// interrupts it.
pub fn run(options: &MeshOptions) -> Result<MeshReport> {
    let size = Size::new(options.nodes, options.validators, options.agents)?;
    let stop = StopFlag::install().context("cannot install the Ctrl-C handler")?;
    let console = Console::new(options.json);
    let folder = Folder::of(options.dir.as_deref())?;
    let layout = Layout::create(&folder.path, size)?;
    let program = program::mesh30k(options.program.as_deref())?;

    let mut sleepers = Witness::start(&program, options.nodes)?;
    let started_us = monotonic_us();
    let mut fleet = Fleet::start(&layout, &program)?;

    let result = measure(
        options,
        &layout,
        &mut fleet,
        &mut sleepers,
        &console,
        &stop,
        started_us,
    );
    fleet.stop();
    result.with_context(|| format!("benchmark failed (log directory: {})", layout.dir.display()))
}

fn measure(
    options: &MeshOptions,
    layout: &Layout,
    fleet: &mut Fleet,
    sleepers: &mut Witness,
    console: &Console,
    stop: &StopFlag,
    started_us: u64,
) -> Result<MeshReport> {
    let formed = ready::wait(fleet, layout, console, stop, started_us)
        .context("the mesh failed to start")?;
    let pids: Vec<u32> = fleet
        .processes()
        .iter()
        .map(mesh30k_testnet::process::NodeProcess::pid)
        .collect();
    let mut report = MeshReport {
        nodes: layout.size.nodes,
        agents: layout.size.agents,
        sectors: formed.tree.sectors.len(),
        ready_ms: formed.ready_ms,
        forming: Usage::since_start(&pids, Duration::from_millis(formed.ready_ms)),
        ..MeshReport::default()
    };
    console.text(&format!(
        "mesh ready after {}; CPU time: {}",
        millis(formed.ready_ms * 1_000),
        report.forming
    ));

    stop.pause(SETTLE)?;
    let stage = DemoContext::open(layout, console, stop)?;
    let seen = DelayHistogram::by(&stage.clients)?;
    report.idle = Usage::during(&pids, || stop.pause(options.idle))?;
    report.idle_memory = Memory::of(&pids);
    report.visible = DelayHistogram::by(&stage.clients)?.since(&seen);
    console.text(&format!(
        "idle: {}; {}; registry update delay: {}",
        report.idle, report.idle_memory, report.visible
    ));

    for _ in 0..options.cascades {
        stop.pause(REST)?;
        let (bare, bare_within_10ms) = wake_together(sleepers)?;
        stop.pause(REST)?;
        let (cascade, folded_us) = hold_cascade(&stage)?;
        let round = Round {
            cascade,
            folded_us,
            bare,
            bare_within_10ms,
        };
        console.line(&format!("  {}", round_line(&round)));
        report.rounds.push(round);
        fleet.check()?;
    }

    report.memory = Memory::of(&pids);
    Ok(report)
}

/// Makes all baseline processes sleep for one second, until a common deadline. Returns the number
/// of processes, and how many woke within 10 ms of the deadline.
fn wake_together(sleepers: &mut Witness) -> Result<(u64, u64)> {
    let late_us = sleepers.sleep_until(wall_us().saturating_add(1_000_000))?;
    let hits = late_us
        .iter()
        .filter(|late_us| late_us.unsigned_abs() <= 10_000)
        .count();
    Ok((late_us.len() as u64, hits as u64))
}

/// Runs and scores one cascade with the hold strategy. Also returns the time from T until its
/// summary, in microseconds.
pub(crate) fn hold_cascade(stage: &DemoContext<'_>) -> Result<(Cascade, i64)> {
    let started = events::start(&stage.operator, &EventRequest::cascade(Strategy::Hold))?;
    let report = events::wait(stage.operator.client(), &started, SUMMARY_TIMEOUT)?;
    // The first node's clock defines mesh time, and all nodes on this machine share that clock.
    let folded_us = wall_us().saturating_sub(started.at_us);

    let rows = cascades::truth(stage, started.id, report.selected)?;
    let score = Score::of(report.selected, report.conflict, &Default::default(), &rows);
    let lead_us = started.at_us.saturating_sub(started.plan.now_us);
    let cascade = Cascade::new(score, report.conflict, report.transit, lead_us);
    Ok((cascade, folded_us))
}

fn round_line(round: &Round) -> String {
    let cascade = &round.cascade;
    let share = |count| percent(count, cascade.enrolled);
    format!(
        "emulated agents: ±5 ms {}, ±10 ms {}, ±50 ms {}; baseline ±10 ms {}; summary after {}; \
         lead time {}{}",
        share(cascade.within_5ms),
        share(cascade.within_10ms),
        share(cascade.within_50ms),
        percent(round.bare_within_10ms, round.bare),
        millis(round.folded_us.unsigned_abs()),
        millis(cascade.lead_us.unsigned_abs()),
        missed(&cascade.misses),
    )
}

/// Formats the number of agents that missed the ±10 ms window, grouped by cause.
fn missed(misses: &BTreeMap<String, u64>) -> String {
    let causes = misses
        .iter()
        .map(|(cause, count)| format!("{} {}", cause.replace('_', " "), grouped(*count)));
    let causes = causes.collect::<Vec<_>>().join(", ");
    if causes.is_empty() {
        causes
    } else {
        format!("; missed: {causes}")
    }
}

impl MeshReport {
    /// Returns four totals over all rounds:
    /// `[enrolled agents, on-time agents, baseline processes, on-time baseline processes]`. On time
    /// means within ±10 ms.
    pub fn shares(&self) -> [u64; 4] {
        let sum = |value: fn(&Round) -> u64| self.rounds.iter().map(value).sum();
        [
            sum(|round| round.cascade.enrolled),
            sum(|round| round.cascade.within_10ms),
            sum(|round| round.bare),
            sum(|round| round.bare_within_10ms),
        ]
    }

    pub fn lines(&self) -> Vec<String> {
        let [enrolled, hits, bare, bare_hits] = self.shares();
        let sum = |value: fn(&Round) -> u64| self.rounds.iter().map(value).sum::<u64>();
        let folded_us = self
            .rounds
            .iter()
            .map(|round| round.folded_us.unsigned_abs())
            .max()
            .unwrap_or(0);

        let row = |name: &str, value: String| vec![name.to_owned(), value];
        let rows = vec![
            row(
                "nodes, emulated agents, sectors",
                format!(
                    "{}, {}, {}",
                    self.nodes,
                    grouped(self.agents.into()),
                    self.sectors
                ),
            ),
            row("startup time", millis(self.ready_ms.saturating_mul(1_000))),
            row("CPU time, startup", self.forming.to_string()),
            row("idle", self.idle.to_string()),
            row("memory, idle", self.idle_memory.to_string()),
            row("registry update delay, idle", self.visible.to_string()),
            row("memory, at the end", self.memory.to_string()),
            row(
                &format!("within ±10 ms, {} cascades", self.rounds.len()),
                percent(hits, enrolled),
            ),
            row(
                "within ±5 ms",
                percent(sum(|round| round.cascade.within_5ms), enrolled),
            ),
            row(
                "within ±50 ms",
                percent(sum(|round| round.cascade.within_50ms), enrolled),
            ),
            row(
                "within ±10 ms, baseline (sleeping processes)",
                percent(bare_hits, bare),
            ),
            row("slowest summary after T", millis(folded_us)),
        ];
        table(&["metric", "value"], &[1], rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(hits: u64, bare_hits: u64, folded_us: i64) -> Round {
        let rows: Vec<_> = (0..hits)
            .map(|agent| mesh30k_api::harness::ReleaseRow {
                agent: mesh30k_ledger::types::AgentId(agent),
                class: mesh30k_ledger::types::AgentClass::A,
                error_us: 9_000,
                armed_us: Some(-5),
                clock_error_us: None,
                turnaround_us: None,
            })
            .collect();
        let score = Score::of(100, 0, &Default::default(), &rows);
        Round {
            cascade: Cascade::new(score, 0, 100 - hits, 0),
            folded_us,
            bare: 10,
            bare_within_10ms: bare_hits,
        }
    }

    #[test]
    fn percentages_cover_all_rounds_and_agents() {
        let report = MeshReport {
            rounds: vec![round(90, 10, 400_000), round(70, 9, 900_000)],
            ..MeshReport::default()
        };
        assert_eq!(report.shares(), [200, 160, 20, 19]);
        let lines = report.lines().join("\n");
        for part in ["80.0 %", "95.0 %", "900 ms"] {
            assert!(lines.contains(part), "{part} is missing in {lines}");
        }
        let object = serde_json::to_value(&report).unwrap();
        for pointer in [
            "/ready_ms",
            "/idle/cpu_percent",
            "/idle_memory/pss_mib",
            "/rounds/1/cascade/within_10ms",
        ] {
            assert!(object.pointer(pointer).is_some(), "{pointer} is missing");
        }
    }
}
