//! The rows of an action's report, and the counts that follow from them.

use mesh30k_api::events::{EventAgentRow, ON_TIME_US};
use mesh30k_arrival_core::event::{AgentOutcome, Miss, MissReason, Stage, Tally};
use mesh30k_ledger::features::topology::AgentRecord;
use serde::{Deserialize, Serialize};
use tracing::debug;

/// Number of misses that a report itself names.
const MISSES_MAX: usize = 10;

/// The counts that [`mesh30k_api::events::EventReport`] describes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Counts {
    pub(super) selected: u64,
    pub(super) received: u64,
    pub(super) prepared: u64,
    pub(super) acted: u64,
    pub(super) on_time: u64,
    pub(super) failed: u64,
    pub(super) conflict: u64,
    pub(super) no_answer: u64,
    pub(super) misses: Vec<EventAgentRow>,
}

impl Counts {
    /// Counts a question or a progress report, neither of which names agents.
    pub(super) fn of_tally(tally: &Tally) -> Self {
        let states = tally.trinary();
        Self {
            selected: states.enrolled(),
            received: states.answered(),
            prepared: states.ready,
            acted: states.ready,
            on_time: tally.errors.within(ON_TIME_US),
            failed: 0,
            conflict: states.conflict,
            no_answer: states.transit,
            misses: Vec::new(),
        }
    }

    pub(super) fn of_rows(rows: &[EventAgentRow]) -> Self {
        let count = |is_counted: &dyn Fn(&EventAgentRow) -> bool| {
            rows.iter().filter(|row| is_counted(row)).count() as u64
        };
        let missed = |reason: MissReason| {
            count(&|row| {
                !row.has_acted() && row.miss.as_ref().is_some_and(|miss| miss.reason == reason)
            })
        };

        Self {
            selected: rows.len() as u64,
            received: count(&|row| row.stage >= Stage::Received),
            prepared: count(&|row| row.stage >= Stage::Prepared),
            acted: count(&EventAgentRow::has_acted),
            on_time: count(&EventAgentRow::is_on_time),
            failed: count(&|row| row.has_acted() && row.miss.is_some()),
            conflict: missed(MissReason::Conflict),
            no_answer: missed(MissReason::NoAnswer),
            misses: rows
                .iter()
                .filter(|row| row.miss.is_some())
                .take(MISSES_MAX)
                .cloned()
                .collect(),
        }
    }
}

/// Returns the row of an agent that has reported nothing yet.
pub(super) const fn selected(agent: &AgentRecord) -> EventAgentRow {
    EventAgentRow {
        agent: agent.id,
        name: None,
        host: agent.node,
        member: None,
        stage: Stage::Selected,
        start_error_us: None,
        miss: None,
        by_standby: false,
    }
}

/// Applies a summary to `rows`, which are sorted by id. Every agent that has not acted then has a
/// reason.
pub(super) fn apply(rows: &mut [EventAgentRow], outcomes: Vec<AgentOutcome>) {
    for outcome in outcomes {
        let index = rows.binary_search_by_key(&outcome.agent, |row| row.agent);
        if let Some(row) = index.ok().and_then(|index| rows.get_mut(index)) {
            let is_changed =
                row.miss != outcome.miss || row.stage < Stage::Started && outcome.has_started();
            row.stage = outcome.stage;
            row.start_error_us = outcome.start_error_us;
            row.miss = outcome.miss;
            row.by_standby = outcome.by_standby;
            if is_changed && (row.miss.is_some() || !row.is_on_time()) {
                log_miss(row);
            }
        }
    }

    for row in rows
        .iter_mut()
        .filter(|row| !row.has_acted() && row.miss.is_none())
    {
        row.miss = Some(Miss::from(MissReason::NoAnswer));
        debug!(agent = %row.agent, host = %row.host, "no cluster lead or host reported on the agent");
    }
}

fn log_miss(row: &EventAgentRow) {
    debug!(
        agent = %row.agent,
        name = row.name.as_ref().map(ToString::to_string),
        host = %row.host,
        stage = %row.stage,
        reason = row.miss.as_ref().map(ToString::to_string),
        start_error_us = row.start_error_us,
        "report lists a miss"
    );
}
