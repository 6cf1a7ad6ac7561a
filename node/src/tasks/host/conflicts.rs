//! A host's tasks and conflicts: it owns up to failures, and runs again what others disagree on.

use mesh30k_api::harness::Fault;
use mesh30k_core::conflict::{Observation, Suspicion, Work};
use mesh30k_execution::{Cancel, Job};
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::features::purpose::{Purpose, SchedulingPriority};
use mesh30k_ledger::types::Hash;

use super::Host;
use crate::tasks::book::DonePart;
use crate::tasks::refusal::TaskRefusal;
use crate::tasks::wire::TaskRequest;

/// Nobody pays for a repeated run, so it gives way to ordinary work.
const UNPAID: SchedulingPriority = SchedulingPriority {
    purpose: Purpose::Luxury,
    access: false,
    vulnerable: false,
    emergency: false,
    renewable_ppm: 0,
    waited_ms: 0,
};

impl Host {
    pub(in crate::tasks) async fn run_again(&self, work: Work) -> Option<Hash> {
        if !self.is_enabled {
            return None;
        }
        let job = Job {
            module: work.module.into(),
            input: work.input.into(),
            limits: self.runner.ceiling(),
            grants: self.grants.clone(),
            cancel: Cancel::default(),
            standing: UNPAID,
        };
        let execution = self.runner.run(job).await.ok()?;
        (execution.exit.code() == 0).then_some(Hash(execution.output_hash))
    }

    /// Reports an agent that took work which it says it can do, and did not do it.
    pub(super) fn admit_failure(&self, request: &TaskRequest, refusal: &TaskRefusal) {
        if matches!(refusal, TaskRefusal::AgentFailed { .. } | TaskRefusal::Host(_)) {
            self.arrival.suspect(Suspicion::new(request.agent, Observation::Failure { escrow: request.escrow }));
        }
    }

    /// The part as it is, except on a test network whose harness makes its agent lie or forge.
    pub(super) fn with_planted_fault(&self, mut part: DonePart) -> Result<DonePart, TaskRefusal> {
        let report = part.receipt.report;
        let has = |fault| self.arrival.harness().has(report.agent, fault);
        if has(Fault::Lie) || has(Fault::Forge) {
            part.output.push(b'?');
        }
        if has(Fault::Lie) {
            part.receipt = self.signed(TaskReport { output: Hash::of(&part.output), ..report })?;
        }
        Ok(part)
    }
}
