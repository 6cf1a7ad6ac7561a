//! Compares the reports with the programs' log.
//!
//! | the report says | the log has |
//! |---|---|
//! | finished | one line, at about the reported time |
//! | started | the same, or no line if the test killed the program between its start and its first write |
//! | no answer, or failed | at most one line |
//! | any other reason, or no row | no line |

use std::collections::BTreeMap;

use mesh30k_api::events::EventAgentRow;
use mesh30k_arrival_core::event::{EventId, MissReason, Stage};
use mesh30k_ledger::types::AgentId;
use serde::Deserialize;

use super::faults::{Fault, Injection};

/// T is in mesh time, which hosts estimate. On loopback, their error is usually below 0.5 ms.
const CLOCK_ERROR_US: i64 = 5_000;
/// The longest time from a program's start to its log line, on a busy machine.
const LOG_DELAY_MAX_US: u64 = 500_000;

/// The output of `event broadcast --json`.
#[derive(Deserialize)]
pub(super) struct Report {
    event: EventId,
    at_us: i64,
    acted: usize,
    agents: Option<Vec<EventAgentRow>>,
}

/// Each count is of pairs of an event and an agent.
#[derive(Debug, Default)]
pub(super) struct Counts {
    logged: u64,
    /// Both reported and logged.
    pub(super) confirmed: u64,
    killed_before_logging: u64,
    logged_without_answer: u64,
    pub(super) misses: BTreeMap<MissReason, u64>,
}

#[derive(Default)]
pub(super) struct Audit {
    pub(super) counts: Counts,
    pub(super) violations: Vec<String>,
}

impl Audit {
    pub(super) fn of(
        reports: &[Report],
        log: &str,
        names: &BTreeMap<AgentId, String>,
        faults: &[Injection],
    ) -> Self {
        let mut audit = Self::default();
        let actions = audit.read_log(reports, log);
        for report in reports {
            let Report {
                event,
                at_us,
                acted,
                agents,
                ..
            } = report;
            // The rows are lost if the requester's node restarts just after the summary.
            let Some(rows) = agents else { continue };
            if rows.iter().filter(|row| row.has_acted()).count() < *acted {
                audit.violations.push(format!(
                    "{event}: the report counts {acted} actions, but has {rows:?}"
                ));
            }
            for (agent, name) in names {
                let error_us = actions
                    .get(&(*event, name.as_str()))
                    .map(|acted_us| acted_us - at_us);
                let row = rows.iter().find(|row| row.agent == *agent);
                let started_us = at_us + row.and_then(|row| row.start_error_us).unwrap_or(0);
                let hits = faults
                    .iter()
                    .filter(|it| it.at_us.abs_diff(started_us) <= LOG_DELAY_MAX_US);
                let hits: Vec<Fault> = hits
                    .filter(|it| it.victim == *name)
                    .map(|it| it.fault)
                    .collect();
                if !row.map_or(error_us.is_none(), |row| {
                    audit.check_row(row, error_us, &hits)
                }) {
                    audit.violations.push(format!(
                        "{event} at {at_us}: {name} logged {error_us:?}, against {row:?}"
                    ));
                }
            }
        }
        audit
    }

    /// Returns the time of each action, and checks that none is repeated or early.
    fn read_log<'a>(
        &mut self,
        reports: &[Report],
        log: &'a str,
    ) -> BTreeMap<(EventId, &'a str), i64> {
        let mut actions = BTreeMap::new();
        for line in log.lines() {
            let fields: Vec<&str> = line.split(' ').collect();
            let [event, name, told_us, acted_us] = fields[..] else {
                panic!("invalid log line `{line}`")
            };
            let event: EventId = event.parse().unwrap();
            let acted_us: i64 = acted_us.parse().unwrap();
            let report = reports.iter().find(|report| report.event == event);
            let at_us: i64 = report.map_or_else(|| told_us.parse().unwrap(), |report| report.at_us);
            if acted_us < at_us - CLOCK_ERROR_US {
                self.violations.push(format!(
                    "{event} at {at_us}: {name} acted {} µs early",
                    at_us - acted_us
                ));
            }
            if actions.insert((event, name), acted_us).is_some() {
                self.violations
                    .push(format!("{event} at {at_us}: {name} acted twice"));
            }
            self.counts.logged += 1;
        }
        actions
    }

    /// Counts a row, and returns whether it agrees with the log. `hits` are the program's faults
    /// around its start.
    fn check_row(
        &mut self,
        row: &EventAgentRow,
        logged_error_us: Option<i64>,
        hits: &[Fault],
    ) -> bool {
        let reason = row.miss.as_ref().map(|miss| miss.reason);
        if let Some(reason) = reason {
            *self.counts.misses.entry(reason).or_default() += 1;
        }
        match (row.has_acted(), logged_error_us) {
            (true, Some(logged_us)) => {
                self.counts.confirmed += 1;
                let is_close = row
                    .start_error_us
                    .is_none_or(|us| us.abs_diff(logged_us) <= LOG_DELAY_MAX_US);
                is_close || hits.contains(&Fault::SuspendProgram)
            }
            (true, None) => {
                let was_killed = row.stage == Stage::Started && hits.contains(&Fault::KillProgram);
                self.counts.killed_before_logging += u64::from(was_killed);
                was_killed
            }
            (false, Some(_)) => {
                self.counts.logged_without_answer += 1;
                matches!(reason, Some(MissReason::NoAnswer | MissReason::Failed))
            }
            (false, None) => reason.is_some(),
        }
    }
}
