//! The state of one attached agent: its declaration, work queue and log.

use std::collections::VecDeque;

use mesh30k_api::agents::{AttachedRow, Declaration, LogRow};
use mesh30k_ledger::types::{AccountId, AgentId, TimeMs};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::heartbeat::{AgentReport, MAX_DELAY_US};
use mesh30k_runtime::clock;
use mesh30k_tasks_core::attached::Worker;
use serde::{Deserialize, Serialize};

use super::supervision::Supervision;
use super::tokens::TokenId;

/// Maximum number of log lines per agent. The oldest lines are dropped first.
const LOG_LINES_MAX: usize = 200;
/// Maximum number of characters per log line.
const LINE_CHARS_MAX: usize = 300;

/// The persisted registration of an attached agent. It lets the program continue after a node restart.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct AttachedRegistration {
    pub(super) agent: AgentId,
    pub(super) token: TokenId,
    pub(super) declared: Declaration,
}

pub(super) struct Attachment {
    pub(super) registration: AttachedRegistration,
    pub(super) worker: Worker,
    pub(super) supervision: Supervision,
    pub(super) log: VecDeque<LogRow>,
}

/// Truncates untrusted text to one log line and replaces control characters with spaces.
#[must_use]
pub fn one_line(text: &str) -> String {
    text.chars().take(LINE_CHARS_MAX).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

impl Attachment {
    pub(super) fn new(registration: AttachedRegistration, log: VecDeque<LogRow>) -> Self {
        let worker =
            Worker::new(usize::from(registration.declared.slots), registration.declared.lease_ms.saturating_mul(1_000));
        Self { registration, worker, supervision: Supervision::default(), log }
    }

    pub(super) fn note(&mut self, text: &str) {
        let at = TimeMs(clock::wall_ms());
        self.log.extend(text.lines().take(LOG_LINES_MAX).map(|line| LogRow { at, text: one_line(line) }));
        self.log.drain(..self.log.len().saturating_sub(LOG_LINES_MAX));
    }

    /// Returns the expected processing time in microseconds, as (median, 95th percentile).
    pub(super) fn work_us(&self) -> (u64, u64) {
        let prior_us = self.registration.declared.skill.prior_work_us();
        self.worker.record().work_us().unwrap_or((prior_us, prior_us))
    }

    pub(super) fn row(&self, now_us: u64, owner: AccountId) -> AttachedRow {
        let Declaration { name, skill, price_uftns, slots, energy, .. } = self.registration.declared;
        let record = self.worker.record();
        AttachedRow {
            name,
            owner,
            allow: self.registration.declared.allow.clone(),
            agent: self.registration.agent,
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

    /// Fills in the agent's heartbeat report with its measured performance and its declared name, price and energy
    /// source.
    pub(super) fn describe(&self, now_us: u64, owner: AccountId, report: &mut AgentReport) {
        let (row, (p50_us, p95_us)) = (self.row(now_us, owner), self.work_us());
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
