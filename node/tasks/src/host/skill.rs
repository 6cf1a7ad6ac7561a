//! Host-side execution by attached agents.
//!
//! A part may take hours, so it keeps running after the initial request has returned. The requester polls by repeating
//! the same request.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_runtime::supervise;
use mesh30k_runtime::telemetry::TaskOutcome;
use mesh30k_tasks_core::attached::{Done, Offer, OfferKind, WorkError};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{Admitted, Host, ResourceUse, host_fault};
use crate::admission::{Admission, admit};
use crate::attached::Pending;
use crate::bill::Bill;
use crate::receipt_cache::DonePart;
use crate::refusal::TaskRefusal;
use crate::running::Running;
use crate::seal::apply_keystream;
use crate::wire::{SkillCall, TaskRequest, WorkId};

/// Long-poll timeout. If there is no result by then, the host responds that the work is in progress.
const HOLD: Duration = Duration::from_secs(1);
/// Interval at which a running part is checked for a freeze or a closed escrow.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Maximum number of failures stored for requesters to collect. The oldest is evicted first.
const FAILURES_MAX: usize = 1_024;

/// Stores the error of each failed part until its requester polls again.
#[derive(Default)]
pub(crate) struct PartFailures {
    failures: Mutex<VecDeque<(WorkId, AgentId, TaskRefusal)>>,
    /// Notified whenever a part ends, with or without a receipt.
    ended: Notify,
}

impl PartFailures {
    fn keep(&self, work: WorkId, agent: AgentId, refusal: TaskRefusal) {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        failures.truncate(FAILURES_MAX - 1);
        failures.push_front((work, agent, refusal));
    }

    fn take(&self, work: WorkId, agent: AgentId) -> Option<TaskRefusal> {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let at = failures.iter().position(|failure| (failure.0, failure.1) == (work, agent))?;
        failures.remove(at).map(|(.., refusal)| refusal)
    }
}

impl Host {
    pub(super) async fn run_skill(
        self: &Arc<Self>,
        request: &TaskRequest,
        call: &SkillCall,
    ) -> Result<DonePart, TaskRefusal> {
        let work = request.work();
        if let Some(outcome) = self.outcome(work, request.agent) {
            return outcome;
        }
        let admitted = self.admitted(request).await.inspect_err(|_| self.refused())?;
        if let Some(running) = self.running.enter(work, admitted.agent.id, admitted.agent.cluster) {
            // The part may have finished since the first check.
            if let Some(outcome) = self.outcome(work, request.agent) {
                return outcome;
            }
            self.begin(request.clone(), call, admitted, running)?;
        }
        let outcome = timeout(HOLD, async {
            loop {
                let ended = self.endings.ended.notified();
                match self.outcome(work, request.agent) {
                    Some(outcome) => return outcome,
                    None => ended.await,
                }
            }
        });
        outcome.await.unwrap_or(Err(TaskRefusal::InProgress))
    }

    fn outcome(&self, work: WorkId, agent: AgentId) -> Option<Result<DonePart, TaskRefusal>> {
        self.remembered(&work).or_else(|| self.endings.take(work, agent).map(Err))
    }

    fn begin(
        self: &Arc<Self>,
        request: TaskRequest,
        call: &SkillCall,
        admitted: Admitted,
        running: Running,
    ) -> Result<(), TaskRefusal> {
        let (work, agent) = (request.work(), request.agent);
        // Check that the agent still matches the request. The requester's registry may be a few seconds old, and
        // another program may now use this agent id.
        let row = self.attached.row(agent).filter(|row| {
            row.skill == call.skill
                && call.name.is_none_or(|name| name == row.name)
                && row.price_uftns.0 <= call.price_uftns
        });
        let row = row.ok_or(TaskRefusal::NotAttached(agent))?;
        let input = String::from_utf8(request.input.clone());
        let input = input.map_err(|_| TaskRefusal::Malformed("the input is not valid UTF-8".to_owned()))?;
        let key = Hash::derive("mesh30k work key v1", &[work.escrow.as_bytes(), &work.part.to_le_bytes()]);
        let pending = self.attached.offer(agent, Offer::new(OfferKind::Task, key, input));
        let pending = pending.map_err(|error| refusal(agent, error))?;
        let (host, started) = (Arc::clone(self), self.meter.start());
        supervise::spawn("task", async move {
            let part = host.await_result(&request, pending).await.and_then(|Done { output, usage, wall_us }| {
                let bill = Bill::new(row.skill, row.price_uftns.0, usage, request.input.len(), output.len());
                let fuel = host.ledger.read(|state| bill.fuel(state)).map_err(|error| host_fault(&error))?;
                let energy = host.meter.finish(started, None, wall_us, admitted.agent.class);
                let effort = ResourceUse { fuel, wall_us, peak_memory_bytes: 0, energy };
                let receipt = host.receipt(&request, &admitted, Hash::of(output.as_bytes()), effort)?;
                let output = apply_keystream(&host.seal.key(&work.escrow, &receipt.report), output.as_bytes());
                Ok(DonePart { receipt, output, usage: bill.usage })
            });
            match part {
                Ok(part) => host.cache().insert(work, part),
                Err(refusal) => {
                    host.metrics.count_task(TaskOutcome::Failed, 0, 0);
                    host.report_failure(&request, &refusal);
                    host.endings.keep(work, agent, refusal);
                }
            }
            drop(running);
            host.endings.ended.notify_waiters();
        });
        Ok(())
    }

    /// Waits for the agent's result, and periodically repeats the admission check.
    ///
    /// A freeze or a closed escrow cancels the part, even if the result has just arrived.
    async fn await_result(&self, request: &TaskRequest, mut pending: Pending) -> Result<Done, TaskRefusal> {
        let module = request.module.hash().unwrap_or(Hash::ZERO);
        loop {
            let outcome = timeout(CHECK_EVERY, pending.outcome()).await;
            if let Admission::Refuse(refusal) = admit(request, module, &self.admission_view(request, self.mesh.me())?.0)
            {
                return Err(refusal);
            }
            if let Ok(outcome) = outcome {
                return outcome.map_err(|error| refusal(request.agent, error));
            }
        }
    }
}

fn refusal(agent: AgentId, error: WorkError) -> TaskRefusal {
    match error {
        WorkError::Absent => TaskRefusal::NotAttached(agent),
        WorkError::Busy => TaskRefusal::Occupied(agent),
        WorkError::Failed { reason, retry } => TaskRefusal::AgentFailed { agent, reason, retry },
        WorkError::Lost | WorkError::NoLease => {
            TaskRefusal::AgentFailed { agent, reason: error.to_string(), retry: true }
        }
    }
}
