//! Prints an event's report: who acted, when, and why the others did not.

use std::collections::BTreeMap;

use anyhow::Result;
use mesh30k_api::events::{EventAgentRow, EventReport, PlanAnswer};
use mesh30k_api::harness::ReleaseRow;
use mesh30k_arrival_core::event::{Agreement, MissReason, Stage};
use mesh30k_client::{ApiClient, events};
use mesh30k_terminal::{count, grouped, histogram, millis, or_dash, wrap};
use mesh30k_types::time::MeshTimeUs;
use serde::Serialize;

use crate::output::percent;
use crate::render::Output;

/// Maximum number of agents in the table. For a larger event, the report lists only the agents that
/// missed T, failed or are still running.
const TABLE_ROWS_MAX: usize = 32;
/// Number of unnamed agents listed for each result. Named ones are all listed.
const UNNAMED_MAX: usize = 10;
const COLUMNS: usize = 100;

/// The `--json` output.
#[derive(Serialize)]
struct EventJson<'a> {
    #[serde(flatten)]
    report: &'a EventReport,
    /// `None` if the node has kept only the counts.
    agents: Option<&'a [EventAgentRow]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<PlanAnswer>,
    /// The level of agreement among the answers to a question.
    #[serde(skip_serializing_if = "Option::is_none")]
    agreement: Option<&'a Agreement>,
    /// Each agent's actual release time minus T, measured by the system clock. Available only on a
    /// local testnet.
    #[serde(skip_serializing_if = "Option::is_none")]
    true_errors_us: Option<Vec<i64>>,
}

/// Fetches the agents of a report, and returns both as text and JSON.
pub(super) fn output(
    client: &ApiClient,
    testnet_nodes: &[ApiClient],
    plan: Option<PlanAnswer>,
    report: &EventReport,
) -> Result<Output> {
    let has_rows = report.is_action && report.has_summary;
    let rows = if has_rows {
        events::agents(client, report.event)?
    } else {
        Some(Vec::new())
    };

    // The harness observes only emulated agents.
    let truth = if report.emulated > 0 {
        events::truth(testnet_nodes, report.event)?
    } else {
        None
    };
    let true_errors_us = truth
        .as_ref()
        .map(|rows| rows.iter().map(|row| row.error_us).collect());

    let agreement = (!report.is_action).then(|| Agreement::of(&report.answers, report.selected));
    let agents = rows.as_deref();
    let mut out = Output::new(&EventJson {
        report,
        agents,
        plan,
        agreement: agreement.as_ref(),
        true_errors_us,
    });

    match &agreement {
        Some(agreement) => write_answers(&mut out, report, agreement),
        None => write_action(&mut out, report, agents),
    }
    if let Some(rows) = truth
        && !report.at_once
        && report.acted > 0
    {
        write_truth(&mut out, report, &rows);
    }

    if report.state == "cancelled" && report.no_answer > 0 {
        out.hint(
            "Not all hosts have confirmed the cancellation. An agent that it does not reach may \
             still act at T.",
        );
    }
    if report.switches_context && report.state == "complete" {
        if report.acted == 0 {
            out.hint(
                "No agent is known to have switched, so do not expect any to catch up. Send the \
                 context again.",
            );
        } else if agents.unwrap_or(&report.misses).iter().any(will_catch_up) {
            out.hint(
                "Absent agents will catch up with this context when they and this node are online.",
            );
        }
    }
    if !report.has_summary {
        out.hint(format_args!(
            "For the final counts, run `mesh30k event show {}`.",
            report.event
        ));
    }

    Ok(out)
}

/// Returns whether an agent missed a context switch because it was offline, unresponsive or frozen.
/// An agent that declined the switch does not catch up.
fn will_catch_up(row: &EventAgentRow) -> bool {
    use MissReason::{Frozen, NoAnswer, Offline};
    !row.has_acted()
        && row
            .miss
            .as_ref()
            .is_some_and(|miss| matches!(miss.reason, Offline | NoAnswer | Frozen))
}

/// Adds the report of an action. `rows` is `None` if the node has kept only the counts.
pub(super) fn write_action(out: &mut Output, report: &EventReport, rows: Option<&[EventAgentRow]>) {
    let EventReport {
        event,
        state,
        received,
        prepared,
        on_time,
        late,
        failed,
        no_answer,
        ..
    } = report;
    let corrected = if report.corrected {
        ", corrected by late answers"
    } else {
        ""
    };
    out.line(format!(
        "event {event}: {state}{corrected}, T = {}",
        MeshTimeUs(report.at_us)
    ));

    let emulated = if report.emulated > 0 {
        format!(" ({} emulated)", grouped(report.emulated))
    } else {
        String::new()
    };
    let selected = format!("{}{emulated}", count(report.selected as usize, "agent"));
    if !report.has_summary && report.acted == 0 {
        return out.line(format!("{selected} selected; no report has arrived yet"));
    }

    let verb = if report.switches_context {
        "switched"
    } else {
        "acted"
    };
    let acted = grouped(report.acted);
    let timing = format!("{on_time} within 10 ms of T, {late} late");
    out.line(match failed {
        0 => format!("{acted} of {selected} {verb}: {timing}"),
        _ => format!("{acted} of {selected} started ({timing}), but {failed} then failed"),
    });

    out.lines(milestones(report, verb));

    if report.has_summary {
        let absent = report
            .selected
            .saturating_sub(report.acted)
            .saturating_sub(*no_answer);
        out.line(format!(
            "received {received}  prepared {prepared}  did not start {absent}  no answer \
             {no_answer}"
        ));
        write_agents(out, rows.unwrap_or(&report.misses), verb);
    }

    if rows.is_none() {
        out.line("The node has kept only the counts and the first misses of this event.");
    }
    if report.hedged > 0 {
        out.line(format!(
            "Standbys were sent for {} emulated agents; {} acted twice.",
            report.hedged, report.duplicates
        ));
    }

    if report.acted > 0 {
        let bound = match report.clock_bound_us {
            Some(us) => format!("±{}", millis(us.into())),
            None => "unknown".to_owned(),
        };
        out.line(format!(
            "Hosts measured these times on their own clocks; the error bound is {bound}."
        ));
    }
}

/// Says how long after dispatch this node knew that 95 % of the agents were ready, and had acted.
fn milestones(report: &EventReport, verb: &str) -> Option<String> {
    let ready = millis(report.ready_after_us?);
    Some(match report.acted_after_us.map(millis) {
        Some(acted) => format!("95 % were ready after {ready}, and had {verb} after {acted}"),
        None => format!("95 % were ready after {ready}"),
    })
}

fn write_agents(out: &mut Output, rows: &[EventAgentRow], verb: &str) {
    if rows.len() > TABLE_ROWS_MAX {
        return out.lines(exceptions(rows, verb));
    }

    let cells = rows.iter().map(|row| {
        let member = row
            .member
            .clone()
            .unwrap_or_else(|| format!("node {}", row.host));
        vec![
            row.agent.to_string(),
            or_dash(row.name),
            member,
            or_dash(start(row)),
            result(row, verb),
        ]
    });
    out.table(
        &["agent", "name", "member", "start", "result"],
        &[0, 3],
        cells.collect(),
    );
}

/// Lists the agents that did not start on time and finish, grouped by their result.
fn exceptions(rows: &[EventAgentRow], verb: &str) -> Vec<String> {
    let mut groups: BTreeMap<String, Vec<&EventAgentRow>> = BTreeMap::new();
    for row in rows
        .iter()
        .filter(|row| !row.is_on_time() || row.by_standby || row.stage != Stage::Finished)
    {
        groups.entry(result(row, verb)).or_default().push(row);
    }

    let mut lines = Vec::new();
    for (result, rows) in groups {
        let named = rows.iter().filter(|row| row.name.is_some());
        let unnamed = rows
            .iter()
            .filter(|row| row.name.is_none())
            .take(UNNAMED_MAX);
        let mut labels: Vec<String> = named.chain(unnamed).map(|row| label(row)).collect();
        if labels.len() < rows.len() {
            labels.push(format!(
                "and {} more (see --json)",
                rows.len() - labels.len()
            ));
        }

        lines.push(format!("{result} ({})", count(rows.len(), "agent")));
        lines.extend(wrap(&labels.join(", "), "  ", COLUMNS));
    }
    lines
}

fn label(row: &EventAgentRow) -> String {
    let who = match (row.name, &row.member) {
        (Some(name), Some(member)) => format!("{name}@{member}"),
        (Some(name), None) => format!("{name} on node {}", row.host),
        (None, _) => format!("agent {}", row.agent),
    };
    match start(row) {
        Some(start) => format!("{who} {start}"),
        None => who,
    }
}

fn start(row: &EventAgentRow) -> Option<String> {
    row.start_error_us.map(|us| {
        format!(
            "T{}{}",
            if us < 0 { '-' } else { '+' },
            millis(us.unsigned_abs())
        )
    })
}

fn result(row: &EventAgentRow, verb: &str) -> String {
    let timing = match row.start_error_us {
        _ if row.is_on_time() => "",
        Some(..0) => " early",
        Some(_) => " late",
        None => " at an unknown time",
    };

    match &row.miss {
        Some(miss) if row.has_acted() => format!("started{timing}, then {miss}"),
        Some(miss) if miss.reason == MissReason::NoAnswer => {
            format!("{miss}; it may or may not have {verb}")
        }
        Some(miss) => miss.to_string(),
        None if row.by_standby => format!("a standby {verb}{timing} in its place"),
        None if row.stage == Stage::Finished => format!("{verb}{timing}"),
        None if row.has_acted() => format!("started{timing}, still running at its last report"),
        None => row.stage.to_string(),
    }
}

/// Prints each answer with its count, then the level of agreement.
fn write_answers(out: &mut Output, report: &EventReport, agreement: &Agreement) {
    out.line(format!(
        "event {}: nodes answered for {} of {} agents",
        report.event, report.acted, report.selected
    ));
    for (answer, count) in &report.answers {
        out.line(format!("{count:>7}  {answer}"));
    }
    for conflict in &report.conflicts {
        out.line(format!("agent {} {}", conflict.agent, conflict.kind));
    }
    out.line(format!(
        "agreement: {} agree, {} differ ({} of those that answered), {} did not answer",
        agreement.agreeing,
        agreement.differing,
        percent(agreement.divergence_ppm),
        agreement.silent
    ));
}

/// Prints the actual release times, as measured by the local testnet. The output notes that network
/// delays are replayed from recordings.
fn write_truth(out: &mut Output, report: &EventReport, rows: &[ReleaseRow]) {
    let errors_us: Vec<i64> = rows.iter().map(|row| row.error_us).collect();
    let within = |us: u64| {
        errors_us
            .iter()
            .filter(|error| error.unsigned_abs() <= us)
            .count()
    };

    out.line(format!(
        "by the harness (true time, replayed delays): {} within ±5 ms, {} within ±10 ms, {} within \
         ±50 ms",
        within(5_000),
        within(10_000),
        within(50_000)
    ));

    let missing = report.emulated.saturating_sub(errors_us.len() as u64);
    out.lines(histogram(&errors_us, missing));
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AgentId, NodeId};

    use super::*;

    #[test]
    fn large_report_names_every_late_or_silent_program() {
        let row = |id: u64| EventAgentRow {
            agent: AgentId(id),
            name: format!("a{id}").parse().ok(),
            host: NodeId(1),
            member: Some("desk".to_owned()),
            stage: Stage::Finished,
            start_error_us: Some(if id < 50 { 20_000 } else { 0 }),
            miss: None,
            by_standby: false,
        };
        let mut rows: Vec<_> = (0..100).map(row).collect();
        let miss = Some(MissReason::NoAnswer.into());
        rows.push(EventAgentRow {
            stage: Stage::Prepared,
            start_error_us: None,
            miss,
            ..row(100)
        });
        assert_eq!(rows.iter().filter(|row| will_catch_up(row)).count(), 1);
        let text = exceptions(&rows, "switched").join("\n");
        assert_eq!(text.matches("@desk").count(), 51, "{text}");
        assert!(
            text.contains("switched late (50 agents)") && text.contains("may or may not"),
            "{text}"
        );
    }
}
