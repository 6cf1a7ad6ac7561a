//! Host-side support for conflict resolution: reports the host's own failures and re-executes disputed tasks.

use mesh30k_api::harness::Fault;
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::features::purpose::{Purpose, SchedulingPriority};
use mesh30k_ledger::types::Hash;
use mesh30k_membership_core::conflict::{Observation, Suspicion, Work};
use mesh30k_sandbox::{Cancel, Job};

use super::Host;
use crate::receipt_cache::DonePart;
use crate::refusal::TaskRefusal;
use crate::wire::TaskRequest;

/// Re-executions are unpaid, so they have lower priority than ordinary work.
const UNPAID: SchedulingPriority = SchedulingPriority {
    purpose: Purpose::Luxury,
    access: false,
    vulnerable: false,
    emergency: false,
    renewable_ppm: 0,
    waited_ms: 0,
};

impl Host {
    pub(crate) async fn re_execute(&self, work: Work) -> Option<Hash> {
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

    /// Reports a suspected conflict if an agent accepted a part and then failed to complete it.
    pub(super) fn report_failure(&self, request: &TaskRequest, refusal: &TaskRefusal) {
        if matches!(refusal, TaskRefusal::AgentFailed { .. } | TaskRefusal::Host(_)) {
            self.arrival.suspect(Suspicion::new(request.agent, Observation::Failure { escrow: request.escrow }));
        }
    }

    /// Corrupts the output if the test harness has injected a fault for this agent. Otherwise returns the part
    /// unchanged.
    pub(super) fn with_injected_fault(&self, mut part: DonePart) -> Result<DonePart, TaskRefusal> {
        let report = part.receipt.report;
        let has = |fault| self.arrival.harness().has(report.agent, fault);
        if has(Fault::WrongOutput) || has(Fault::Forge) {
            part.output.push(b'?');
        }
        if has(Fault::WrongOutput) {
            part.receipt = self.signed(TaskReport { output: Hash::of(&part.output), ..report })?;
        }
        Ok(part)
    }
}
