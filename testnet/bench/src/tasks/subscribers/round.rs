//! Sends one event, and compares its report with the programs' log.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_api::events::{EventAgentRow, ON_TIME_US, PlanAnswer};
use mesh30k_arrival_core::event::EventId;
use serde::Deserialize;

use super::super::private_mesh::PrivateMesh;
use super::super::report::TaskReport;
use crate::tools::{LatencyStats, median};

/// The time after a report by which every client has written its log.
const LOG_DELAY: Duration = Duration::from_secs(2);

/// The output of `event broadcast --json`.
#[derive(Deserialize)]
struct Broadcast {
    event: EventId,
    at_us: i64,
    clock_bound_us: Option<u32>,
    agents: Vec<EventAgentRow>,
    plan: PlanAnswer,
}

/// One line of the log. A plain program does not see its preparation.
struct Action {
    acted_us: i64,
    prepared_us: Option<i64>,
    /// The start time that the agent's node gave it. Only the Rust program logs it.
    due_us: Option<i64>,
}

/// The measurements of one event.
#[derive(Default)]
pub(super) struct Round {
    agents: usize,
    lead_us: i64,
    /// The time from planning until the last program had prepared.
    prepare_us: Option<i64>,
    /// Each logged start minus T.
    errors_us: Vec<i64>,
    /// For each agent, the start time that its node gave it minus the true T. This is the error of
    /// the node's clock, plus the node's allowance for that error.
    timer_offsets_us: Vec<i64>,
    /// For each agent, its start minus the time that its node gave it.
    wake_delays_us: Vec<i64>,
    /// The distance between each reported start and the logged one.
    differences: Vec<Duration>,
    /// Agents that the report calls on time, but whose log line is not. The two clock readings can
    /// straddle the limit.
    unnamed: usize,
}

impl Round {
    /// Fails if an agent acts twice or early, if the report and the log disagree on who acted, or
    /// if the report's text omits an agent that missed T.
    pub(super) fn run(
        mesh: &PrivateMesh,
        options: &str,
        log: &Path,
        names: &[String],
    ) -> Result<Self> {
        // The command also prints a report when it fails because too few agents acted.
        let output = mesh
            .requester
            .command(&format!("event broadcast --json {options}"))
            .output()?;
        let sent: Broadcast = serde_json::from_slice(&output.stdout)
            .with_context(|| format!("an event has no report: {output:?}"))?;

        let text = String::from_utf8(
            mesh.requester
                .run(&format!("event show {}", sent.event))?
                .stdout,
        )?;

        mesh.stop.pause(LOG_DELAY)?;
        let actions = parse_log(&fs::read_to_string(log)?, &sent.event.to_string())?;
        Self::compare(&sent, &text, &actions, names)
            .with_context(|| format!("event {}", sent.event))
    }

    /// Measures an event by the log alone. Fails if an agent acts twice, or before the time that its
    /// node gave it.
    pub(super) fn of_log(
        event: EventId,
        (planned_us, at_us): (i64, i64),
        log: &str,
        agents: usize,
    ) -> Result<Self> {
        let mut round = Self {
            agents,
            lead_us: at_us - planned_us,
            ..Self::default()
        };

        for (name, action) in parse_log(log, &event.to_string())? {
            let due_us = action.due_us.context("a log line is too short")?;
            let delay_us = action.acted_us - due_us;
            ensure!(delay_us >= 0, "{name} acted {} µs early", -delay_us);

            let prepare_us = action.prepared_us.map(|us| us - planned_us);
            round.prepare_us = round.prepare_us.max(prepare_us);
            round.errors_us.push(action.acted_us - at_us);
            round.timer_offsets_us.push(due_us - at_us);
            round.wake_delays_us.push(delay_us);
        }
        Ok(round)
    }

    fn compare(
        sent: &Broadcast,
        text: &str,
        actions: &BTreeMap<String, Action>,
        names: &[String],
    ) -> Result<Self> {
        let rows: BTreeMap<_, _> = sent
            .agents
            .iter()
            .filter_map(|row| Some((row.name?.to_string(), row)))
            .collect();
        let words: BTreeSet<&str> = text.split([' ', '\n', '@']).collect();
        let bound_us = sent.clock_bound_us.map_or(0, i64::from);
        let last_prepared_us = actions
            .values()
            .filter_map(|action| action.prepared_us)
            .max();

        let mut round = Self {
            agents: names.len(),
            lead_us: sent.at_us - sent.plan.now_us,
            prepare_us: last_prepared_us.map(|prepared_us| prepared_us - sent.plan.now_us),
            ..Self::default()
        };

        for name in names {
            let row = rows
                .get(name)
                .with_context(|| format!("the report has no row for {name}"))?;
            let is_named = words.contains(name.as_str());
            let Some(action) = actions.get(name) else {
                ensure!(
                    !row.has_acted(),
                    "{name} logged no action, but the report has {row:?}"
                );
                ensure!(
                    is_named,
                    "{name} did not act, but the report does not name it"
                );
                continue;
            };

            let error_us = action.acted_us - sent.at_us;
            let is_denied = !row.has_acted()
                && row
                    .miss
                    .as_ref()
                    .is_some_and(|miss| miss.reason.rules_out_start());
            ensure!(!is_denied, "{name} acted, but the report has {row:?}");
            ensure!(
                error_us >= -bound_us,
                "{name} acted {} µs early; the clock bound is {bound_us} µs",
                -error_us
            );
            if error_us.abs() > ON_TIME_US && !is_named {
                ensure!(
                    row.is_on_time(),
                    "{name} was late, but the report does not name it"
                );
                round.unnamed += 1;
            }

            round.errors_us.push(error_us);
            round.differences.extend(
                row.start_error_us
                    .map(|us| Duration::from_micros(us.abs_diff(error_us))),
            );
        }

        ensure!(
            !round.errors_us.is_empty(),
            "no agent acted; the first row is {:?}",
            sent.agents.first()
        );
        Ok(round)
    }

    fn on_time_percent(&self) -> f64 {
        let on_time = self
            .errors_us
            .iter()
            .filter(|error_us| error_us.abs() <= ON_TIME_US)
            .count();
        100.0 * on_time as f64 / self.agents as f64
    }

    fn spread_us(&self) -> Option<i64> {
        Some(self.errors_us.iter().max()? - self.errors_us.iter().min()?)
    }
}

/// Returns the action of each agent in one event.
fn parse_log(log: &str, event: &str) -> Result<BTreeMap<String, Action>> {
    let mut actions = BTreeMap::new();
    for line in log.lines().filter(|line| line.starts_with(event)) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, name, acted_us, rest @ ..] = fields.as_slice() else {
            bail!("the log line `{line}` has no time; plain programs need bash 5");
        };
        let prepared_us = rest.first().map(|field| field.parse::<i64>()).transpose()?;
        let due_us = rest.get(1).map(|field| field.parse::<i64>()).transpose()?;
        let earlier = actions.insert(
            (*name).to_owned(),
            Action {
                acted_us: acted_us.parse()?,
                prepared_us,
                due_us,
            },
        );
        ensure!(earlier.is_none(), "{name} acted twice in event {event}");
    }
    Ok(actions)
}

/// Adds the measurements of a scenario's events to `report`.
pub(super) fn summarise(rounds: &[Round], report: &mut TaskReport) {
    let sorted = |measure: fn(&Round) -> Option<i64>| {
        let mut times_us: Vec<i64> = rounds.iter().filter_map(measure).collect();
        times_us.sort_unstable();
        times_us
    };
    let spreads_us = sorted(Round::spread_us);
    let mut errors_us: Vec<i64> = rounds
        .iter()
        .flat_map(|round| &round.errors_us)
        .copied()
        .collect();
    errors_us.sort_unstable();

    let times_us = [
        (
            "lead time, shortest",
            sorted(|round| Some(round.lead_us)).first().copied(),
        ),
        (
            "lead time, longest",
            sorted(|round| Some(round.lead_us)).last().copied(),
        ),
        (
            "time to prepare, longest",
            sorted(|round| round.prepare_us).last().copied(),
        ),
        ("start after T, earliest", errors_us.first().copied()),
        (
            "start after T, median",
            errors_us.get(errors_us.len() / 2).copied(),
        ),
        (
            "start after T, p99",
            errors_us.get(errors_us.len() * 99 / 100).copied(),
        ),
        (
            "spread, median event",
            spreads_us.get(spreads_us.len() / 2).copied(),
        ),
        ("spread, worst event", spreads_us.last().copied()),
    ];
    for (name, time_us) in times_us {
        if let Some(time_us) = time_us {
            report.add(format!("  {name}"), time_us as f64 / 1e3, "ms");
        }
    }

    let pooled = |of: fn(&Round) -> &Vec<i64>| rounds.iter().flat_map(of).copied().collect();
    add_ranks(
        report,
        "timer set after T",
        pooled(|round| &round.timer_offsets_us),
    );
    add_ranks(
        report,
        "start after the timer",
        pooled(|round| &round.wake_delays_us),
    );

    let shares = || rounds.iter().map(Round::on_time_percent);
    report.add(
        "  within 10 ms of T, all events",
        shares().sum::<f64>() / rounds.len() as f64,
        "%",
    );
    report.add(
        "  within 10 ms of T, median event",
        median(shares().collect()),
        "%",
    );
    report.add(
        "  within 10 ms of T, worst event",
        shares().fold(100.0, f64::min),
        "%",
    );

    let missing: usize = rounds
        .iter()
        .map(|round| round.agents - round.errors_us.len())
        .sum();
    let unnamed: usize = rounds.iter().map(|round| round.unnamed).sum();
    let early = errors_us.partition_point(|error_us| *error_us < 0);
    report.add("  acted before T, all events", early as f64, "");
    report.add("  did not act, all events", missing as f64, "");
    report.add(
        "  reported on time but logged late, all events",
        unnamed as f64,
        "",
    );

    let differences = LatencyStats::of(
        rounds
            .iter()
            .flat_map(|round| &round.differences)
            .copied()
            .collect(),
    );
    let ranks = [
        ("median", differences.p50_us),
        ("p99", differences.p99_us),
        ("largest", differences.max_us),
    ];
    if differences.count > 0 {
        for (rank, difference_us) in ranks {
            report.add(
                format!("  difference between report and log, {rank}"),
                difference_us / 1e3,
                "ms",
            );
        }
    }
}

/// Adds the range, the median and the 95th percentile (nearest rank) of some times to `report`.
pub(super) fn add_ranks(report: &mut TaskReport, name: &str, mut times_us: Vec<i64>) {
    times_us.sort_unstable();
    for (rank, percent) in [("least", 0), ("median", 50), ("p95", 95), ("most", 100)] {
        let index = (times_us.len() * percent).div_ceil(100).saturating_sub(1);
        if let Some(time_us) = times_us.get(index) {
            report.add(format!("  {name}, {rank}"), *time_us as f64 / 1e3, "ms");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_action_in_one_event_is_an_error() {
        assert_eq!(
            parse_log("e1 a 5 1\ne2 a 6\ne1 b 7\n", "e1").unwrap().len(),
            2
        );
        assert!(parse_log("e1 a 5\ne1 a 6\n", "e1").is_err());
    }

    #[test]
    fn log_alone_shows_early_and_missing_actions() {
        let id = EventId([1; 16]);
        let measure = |lines: &[&str]| {
            let log: String = lines.iter().map(|line| format!("{id} {line}\n")).collect();
            Round::of_log(id, (0, 1_000), &log, 4)
        };

        let round = measure(&["a 950 10 900", "b 12000 20 1100"]).unwrap();
        assert_eq!(round.errors_us, [-50, 11_000]);
        assert_eq!(round.timer_offsets_us, [-100, 100]);
        assert_eq!(round.on_time_percent(), 25.0);
        assert!(measure(&["a 1099 10 1100"]).is_err());
    }

    #[test]
    fn agent_without_action_is_not_on_time() {
        let round = Round {
            agents: 4,
            errors_us: vec![100, 10_000, 10_001],
            ..Round::default()
        };
        assert_eq!(round.on_time_percent(), 50.0);
        assert_eq!(round.spread_us(), Some(9_901));
    }
}
