//! One attached agent: what its owner declared, its work and its log.

use std::collections::VecDeque;

use mesh30k_api::agents::{AttachedRow, Declaration, LogRow};
use mesh30k_core::attached::Worker;
use mesh30k_core::heartbeat::{AgentReport, MAX_DELAY_US};
use mesh30k_core::registry::AgentState;
use mesh30k_ledger::types::{AgentId, TimeMs};
use mesh30k_runtime::clock;
use serde::{Deserialize, Serialize};

use super::supervision::Supervision;
use super::tokens::TokenId;

/// Lines of a log, the oldest forgotten first.
const LOG_LINES_MAX: usize = 200;
/// Characters of a line, at most.
const LINE_CHARS_MAX: usize = 300;

/// What of an agent outlives the process, so that its program goes on after a restart of the node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Seat {
    pub(super) agent: AgentId,
    pub(super) token: TokenId,
    pub(super) declared: Declaration,
}

pub(super) struct Attachment {
    pub(super) seat: Seat,
    pub(super) worker: Worker,
    pub(super) supervision: Supervision,
    pub(super) log: VecDeque<LogRow>,
}

/// The beginning of a program's words, without what would steer a terminal.
#[must_use]
pub fn one_line(text: &str) -> String {
    text.chars().take(LINE_CHARS_MAX).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

impl Attachment {
    pub(super) fn new(seat: Seat, log: VecDeque<LogRow>) -> Self {
        let worker = Worker::new(usize::from(seat.declared.slots), seat.declared.lease_ms.saturating_mul(1_000));
        Self { seat, worker, supervision: Supervision::default(), log }
    }

    pub(super) fn note(&mut self, text: &str) {
        let at = TimeMs(clock::wall_ms());
        self.log.extend(text.lines().take(LOG_LINES_MAX).map(|line| LogRow { at, text: one_line(line) }));
        self.log.drain(..self.log.len().saturating_sub(LOG_LINES_MAX));
    }

    /// Median and 95th percentile of the time it is expected to take.
    pub(super) fn work_us(&self) -> (u64, u64) {
        let prior_us = self.seat.declared.skill.prior_work_us();
        self.worker.record().work_us().unwrap_or((prior_us, prior_us))
    }

    pub(super) fn row(&self, now_us: u64) -> AttachedRow {
        let Declaration { name, skill, price_uftns, slots, energy, .. } = self.seat.declared;
        let record = self.worker.record();
        AttachedRow {
            name,
            agent: self.seat.agent,
            skill,
            price_uftns,
            energy,
            slots,
            is_present: self.worker.is_present(now_us),
            queue_depth: u32::try_from(self.worker.queue_depth()).unwrap_or(u32::MAX),
            done: record.done,
            failed: record.failed,
            reliability_ppm: record.reliability_ppm(now_us),
            work_us: record.work_us(),
        }
    }

    /// Writes what it did and what its owner declared into its heartbeat.
    pub(super) fn describe(&self, now_us: u64, report: &mut AgentReport) {
        let (row, (p50_us, p95_us)) = (self.row(now_us), self.work_us());
        report.impedance.processing_p50_us = p50_us.min(MAX_DELAY_US);
        report.impedance.processing_p95_us = p95_us.min(MAX_DELAY_US);
        report.impedance.queue_depth = row.queue_depth;
        report.reliability_ppm = row.reliability_ppm;
        report.drift_ppm = self.worker.record().drift_ppm();
        (report.name, report.price_uftns, report.energy) = (Some(row.name), row.price_uftns.0, row.energy);
        if !row.is_present {
            report.state = AgentState::Offline;
        }
    }
}
