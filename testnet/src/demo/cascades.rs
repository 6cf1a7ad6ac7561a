//! The demo step that schedules all emulated agents to act at the same time, three times.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::harness::{ReleaseParams, ReleaseRow};
use mesh30k_api::mesh::AgentParams;
use mesh30k_api::routes;
use mesh30k_arrival_core::event::{EventId, MissCause, Strategy};
use mesh30k_client::events::{self, EventRequest};
use mesh30k_ledger::types::AgentClass;
use mesh30k_runtime::clock::wall_us;
use mesh30k_terminal::{grouped, histogram, millis, percent};
use serde::Serialize;

pub use super::truth::Score;
use super::truth::{Tally, describe};
use super::{DemoContext, stalls};
use crate::witness::Witness;

/// Number of cascades.
const ROUNDS: usize = 3;
/// Timeout for the summary, measured from the target time T.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(20);
/// Polling interval while waiting for late releases. Polling stops after `GRACE_POLLS` polls,
/// because any later release would be a miss anyway.
const GRACE_PACE: Duration = Duration::from_millis(250);
const GRACE_POLLS: usize = 4;
/// Maximum number of agents fetched per class.
const AGENTS_MAX: usize = 10_000;
/// Minimum share of enrolled agents that must act within ±10 ms of T, in parts per million.
pub(super) const HOLD_PPM_MIN: u64 = 950_000;

/// The results of one cascade, as raw counts.
#[derive(Clone, Debug, Serialize)]
pub struct Cascade {
    /// Number of agents enrolled at dispatch. This is the denominator for all other counts.
    pub enrolled: u64,
    /// Number of agents that released within 5 ms of the target time, according to the test
    /// harness's ground truth.
    pub within_5ms: u64,
    /// Number of agents that released within 10 ms of the target time.
    pub within_10ms: u64,
    /// Number of agents that released within 50 ms of the target time.
    pub within_50ms: u64,
    /// Median absolute error of all enrolled agents, in microseconds; null if more than half never
    /// released.
    pub median_abs_us: Option<u64>,
    /// Number of agents that reported that they could not comply (CONFLICT).
    pub conflicts: u64,
    /// Number of agents that never answered, as reported by the mesh.
    pub transit: u64,
    /// Number of agents that released at any time.
    pub released: u64,
    /// Lead time, from planning to the target time, in microseconds.
    pub lead_us: i64,
    /// Maps each cause to the number of agents that missed the ±10 ms window.
    pub misses: BTreeMap<String, u64>,
    /// Whether this cascade is discarded because the machine stalled at the target time. See
    /// [`stalls`].
    pub void: bool,
    #[serde(skip)]
    score: Score,
}

impl Cascade {
    /// Builds the result from a score. `conflicts` and `transit` are the counts reported by the
    /// mesh.
    pub fn new(score: Score, conflicts: u64, transit: u64, lead_us: i64) -> Self {
        let total = &score.total;
        Self {
            enrolled: total.enrolled,
            within_5ms: total.within(5),
            within_10ms: total.within(10),
            within_50ms: total.within(50),
            median_abs_us: total.median_abs_us(),
            conflicts,
            transit,
            released: total.errors_us.len() as u64,
            lead_us,
            misses: score
                .causes
                .iter()
                .map(|(cause, count)| (cause_name(*cause).to_owned(), *count))
                .collect(),
            void: false,
            score,
        }
    }

    pub const fn score(&self) -> &Score {
        &self.score
    }
}

const fn cause_name(cause: MissCause) -> &'static str {
    match cause {
        MissCause::LeadTooShort => "lead_too_short",
        MissCause::ClockError => "clock_error",
        MissCause::WokenLate => "woken_late",
        MissCause::DelaySpread => "delay_spread",
        MissCause::Conflict => "conflict",
        MissCause::Silent => "silent",
    }
}

/// Checks the combined results of all cascades and returns the failures.
pub fn failures(cascades: &[Cascade]) -> Vec<String> {
    let total = sum(cascades).total;
    let mut failures = Vec::new();
    if total.enrolled == 0 {
        failures.push("no agents were enrolled".to_owned());
        return failures;
    }

    let ppm = |tally: &Tally| {
        u128::from(tally.within(10)) * 1_000_000 / u128::from(tally.enrolled.max(1))
    };
    if ppm(&total) < u128::from(HOLD_PPM_MIN) {
        let hits = total.within(10);
        let all = total.enrolled;
        let share = percent(hits, all);
        failures.push(format!(
            "{hits} of {all} emulated agents acted within ±10 ms ({share}), expected at least 95 %"
        ));
    }
    failures
}

/// Sums the scores of all valid cascades.
fn sum(cascades: &[Cascade]) -> Score {
    let mut score = Score::default();
    let valid = cascades.iter().filter(|cascade| !cascade.void);
    for cascade in valid {
        score.add(&cascade.score);
    }
    score
}

/// Runs and prints the cascades. Each result is pushed to `done` immediately, so an
/// error does not lose earlier results.
pub fn run(stage: &DemoContext<'_>, done: &mut Vec<Cascade>) -> Result<()> {
    let by_class = agents_by_class(stage)?;
    let mut witness = Witness::per_cpu(
        &std::env::current_exe().context("cannot locate the current executable")?,
    )?;

    stage.details.text(
        "Each event (a cascade) asks all emulated agents, except the human class, to act at the \
         same time T. The agents get ready early and wait until T on their own clocks. The table \
         shows how many acted within 5, 10 and 50 ms of T, and the median error.",
    );
    stage.details.line("");
    stage.details.line(&line(
        [
            "lead time",
            "enrolled",
            "±5 ms",
            "±10 ms",
            "±50 ms",
            "median",
        ]
        .map(str::to_owned),
    ));

    for _ in 0..ROUNDS {
        loop {
            stage.stop.check()?;
            let cascade = run_one(stage, &by_class, &mut witness)?;
            let is_void = cascade.void;
            done.push(cascade);
            if !is_void || stalls::too_many(done) {
                break;
            }
        }
    }

    if stalls::too_many(done) {
        stage.console.text(
            "The timing check is inconclusive, because this machine stalled too often. Run the \
             demo again when the machine is idle.",
        );
    }

    let score = sum(done);
    let total = &score.total;
    stage.console.text(&format!(
        "In {ROUNDS} events, {} of {} actions were within 10 ms of T. These agents have no program, \
         and their network delays are replayed from real measurements.",
        percent(total.within(10), total.enrolled),
        grouped(total.enrolled)
    ));
    show_classes(stage, &score);
    super::predictions::show(stage)?;
    stage.details.note(
        "Errors are measured by the test harness against the true time, which the mesh does not \
         know. An enrolled agent that never acts counts as a miss. Agent delays are replayed from \
         real measurements (Seattle, PlanetLab, WonderNetwork).",
    );
    Ok(())
}

/// Returns the number of participating agents in each class.
fn agents_by_class(stage: &DemoContext<'_>) -> Result<BTreeMap<AgentClass, u64>> {
    let mut counts = BTreeMap::new();
    for class in AgentClass::ALL
        .into_iter()
        .filter(|class| *class != AgentClass::F)
    {
        let query = AgentParams {
            class: Some(class),
            limit: Some(AGENTS_MAX),
            ..AgentParams::default()
        };
        let rows = stage
            .operator
            .client()
            .call(routes::MESH_AGENTS.query(&query))?;
        counts.insert(class, rows.len() as u64);
    }
    Ok(counts)
}

fn run_one(
    stage: &DemoContext<'_>,
    by_class: &BTreeMap<AgentClass, u64>,
    witness: &mut Witness,
) -> Result<Cascade> {
    let started = events::start(&stage.operator, &EventRequest::cascade(Strategy::Hold))?;
    // Mesh time is this machine's wall clock. If the target time has already passed, it is too late
    // to detect a stall, so the cascade is never discarded.
    let is_witnessed = started.at_us > wall_us();
    let late_us = if is_witnessed {
        witness.worst_delay_us(started.at_us)?
    } else {
        0
    };

    let report = events::wait(stage.operator.client(), &started, SUMMARY_TIMEOUT)?;
    let rows = truth(stage, started.id, report.selected)?;
    let score = Score::of(report.selected, report.conflict, by_class, &rows);
    let lead_us = started.at_us.saturating_sub(started.plan.now_us);
    let mut cascade = Cascade::new(score, report.conflict, report.transit, lead_us);
    cascade.void = stalls::is_void(&cascade, late_us);

    show_line(stage, &cascade);
    if cascade.void {
        let late = millis(late_us.unsigned_abs());
        stage.console.text(&format!(
            "This cascade is not counted: the machine stalled at T, and even an idle process woke \
             {late} late."
        ));
    }
    Ok(cascade)
}

/// Fetches the true release times from every node, waiting briefly for late releases.
pub fn truth(stage: &DemoContext<'_>, event: EventId, enrolled: u64) -> Result<Vec<ReleaseRow>> {
    let releases = routes::HARNESS_RELEASES.query(&ReleaseParams { event });
    let mut rows: Vec<ReleaseRow> = Vec::new();
    for _ in 0..GRACE_POLLS {
        rows = stage.ask_all(&releases)?.into_iter().flatten().collect();
        if rows.len() as u64 >= enrolled {
            break;
        }
        stage.stop.pause(GRACE_PACE)?;
    }
    Ok(rows)
}

/// Formats one row. Rows are printed as results arrive, so the column widths are fixed.
fn line([lead, enrolled, five, ten, fifty, median]: [String; 6]) -> String {
    format!("  {lead:>10}{enrolled:>10}{five:>10}{ten:>10}{fifty:>10}{median:>10}")
}

fn show_line(stage: &DemoContext<'_>, cascade: &Cascade) {
    stage.details.line(&line([
        millis(u64::try_from(cascade.lead_us).unwrap_or(0)),
        grouped(cascade.enrolled),
        percent(cascade.within_5ms, cascade.enrolled),
        percent(cascade.within_10ms, cascade.enrolled),
        percent(cascade.within_50ms, cascade.enrolled),
        cascade.median_abs_us.map_or_else(|| "-".to_owned(), millis),
    ]));
}

fn show_classes(stage: &DemoContext<'_>, score: &Score) {
    let console = &stage.details;
    let mut rows: Vec<Vec<String>> = score
        .classes
        .iter()
        .map(|(class, tally)| class_row(class_name(*class), tally))
        .collect();
    rows.push(class_row("all", &score.total));

    console.heading(&format!(
        "Results of {ROUNDS} cascades by class of emulated agent"
    ));
    console.table(
        &[
            "class",
            "enrolled",
            "±5 ms",
            "±10 ms",
            "±50 ms",
            "median |error|",
        ],
        &[1, 2, 3, 4, 5],
        rows,
    );

    console.line("");
    for line in histogram(&score.total.errors_us, score.total.missing()) {
        console.line(&format!("  {line}"));
    }
    console.text(&describe_misses(score));
}

fn class_row(label: &str, tally: &Tally) -> Vec<String> {
    let share = |ms| percent(tally.within(ms), tally.enrolled);
    let median = tally.median_abs_us().map_or_else(|| "-".to_owned(), millis);
    vec![
        label.to_owned(),
        grouped(tally.enrolled),
        share(5),
        share(10),
        share(50),
        median,
    ]
}

const fn class_name(class: AgentClass) -> &'static str {
    match class {
        AgentClass::A => "A edge",
        AgentClass::B => "B serverless",
        AgentClass::C => "C persistent",
        AgentClass::D => "D gpu",
        AgentClass::E => "E local",
        AgentClass::F => "F human",
    }
}

/// Summarises the misses by cause.
fn describe_misses(score: &Score) -> String {
    let hits = score.total.within(10);
    let all = score.total.enrolled;
    if score.causes.is_empty() {
        return format!("All {} releases were within ±10 ms.", grouped(all));
    }
    let parts: Vec<String> = score
        .causes
        .iter()
        .map(|(cause, count)| format!("{} {}", grouped(*count), describe(*cause)))
        .collect();
    let missed = all.saturating_sub(hits);
    format!(
        "{} of {} releases were outside ±10 ms: {}.",
        grouped(missed),
        grouped(all),
        parts.join("; ")
    )
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::AgentId;

    use super::*;

    fn cascade(enrolled: u64, hits: u64) -> Cascade {
        let rows: Vec<ReleaseRow> = (0..hits)
            .map(|agent| ReleaseRow {
                agent: AgentId(agent),
                class: AgentClass::A,
                error_us: 1_000,
                armed_us: Some(-5),
                clock_error_us: None,
                turnaround_us: None,
            })
            .collect();
        let score = Score::of(
            enrolled,
            0,
            &BTreeMap::from([(AgentClass::A, enrolled)]),
            &rows,
        );
        Cascade::new(score, 0, enrolled - hits, 0)
    }

    #[test]
    fn hold_must_reach_threshold() {
        let good = [cascade(1_000, 950)];
        assert!(failures(&good).is_empty());
        let short = [cascade(1_000, 949)];
        assert_eq!(
            failures(&short),
            ["949 of 1000 emulated agents acted within ±10 ms (94.9 %), expected at least 95 %"]
        );
        assert_eq!(failures(&[]), ["no agents were enrolled"]);
    }

    #[test]
    fn summary_names_every_miss_cause() {
        let text = describe_misses(cascade(1_000, 990).score());
        assert_eq!(
            text,
            "10 of 1,000 releases were outside ±10 ms: 10 never acted."
        );
        assert_eq!(
            describe_misses(cascade(10, 10).score()),
            "All 10 releases were within ±10 ms."
        );
    }

    #[test]
    fn table_columns_align() {
        let first = line(
            [
                "lead time",
                "enrolled",
                "±5 ms",
                "±10 ms",
                "±50 ms",
                "median",
            ]
            .map(str::to_owned),
        );
        let second =
            line(["2,345 ms", "560", "97.1 %", "99.1 %", "100.0 %", "0.94 ms"].map(str::to_owned));
        assert_eq!(first.chars().count(), second.chars().count());
        assert!(first.chars().count() <= mesh30k_terminal::COLUMNS);
    }
}
