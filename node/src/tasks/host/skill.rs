//! A part for an attached agent. It may take hours, so it outlives the request that began it, and is asked after by the same request.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use mesh30k_core::attached::{Done, Offer, OfferKind, WorkError};
use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_runtime::supervise;
use mesh30k_runtime::telemetry::TaskOutcome;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{Admitted, Effort, Host, host_fault};
use crate::attached::Pending;
use crate::tasks::admission::{Admission, admit};
use crate::tasks::bill::Bill;
use crate::tasks::book::DonePart;
use crate::tasks::refusal::TaskRefusal;
use crate::tasks::running::Running;
use crate::tasks::seal::apply_keystream;
use crate::tasks::wire::{SkillCall, TaskRequest, WorkId};

/// How long a request waits for the outcome before it is told to ask again.
const HOLD: Duration = Duration::from_secs(1);
/// How often work is checked against freezes and its escrow.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Failures that nobody has asked for yet, the oldest forgotten first.
const FAILURES_MAX: usize = 1_024;

/// How parts ended that have no receipt.
#[derive(Default)]
pub(in crate::tasks) struct Endings {
    failures: Mutex<VecDeque<(WorkId, AgentId, TaskRefusal)>>,
    /// Told of every end, with a receipt or without.
    ended: Notify,
}

impl Endings {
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
            // It may have ended since the first look.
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
        // The requester's registry may be seconds old, and the seat somebody else's by now.
        let row = self.attached.row(agent).filter(|row| {
            row.skill == call.skill
                && call.name.is_none_or(|name| name == row.name)
                && row.price_uftns.0 <= call.price_uftns
        });
        let row = row.ok_or(TaskRefusal::NotAttached(agent))?;
        let input = String::from_utf8(request.input.clone());
        let input = input.map_err(|_| TaskRefusal::Malformed("an input that is no UTF-8 text".to_owned()))?;
        let key = Hash::derive("mesh30k work key v1", &[work.escrow.as_bytes(), &work.part.to_le_bytes()]);
        let pending = self.attached.offer(agent, Offer::new(OfferKind::Task, key, input));
        let pending = pending.map_err(|error| refusal(agent, error))?;
        let (host, started) = (Arc::clone(self), self.meter.start());
        supervise::spawn("task", async move {
            let part = host.see_through(&request, pending).await.and_then(|Done { output, usage, wall_us }| {
                let bill = Bill::new(row.skill, row.price_uftns.0, usage, request.input.len(), output.len());
                let fuel = host.ledger.read(|state| bill.fuel(state)).map_err(|error| host_fault(&error))?;
                let energy = host.meter.finish(started, None, wall_us, admitted.agent.class);
                let effort = Effort { fuel, wall_us, peak_memory_bytes: 0, energy };
                let receipt = host.receipt(&request, &admitted, Hash::of(output.as_bytes()), effort)?;
                let output = apply_keystream(&host.seal.key(&work.escrow, &receipt.report), output.as_bytes());
                Ok(DonePart { receipt, output, usage: bill.usage })
            });
            match part {
                Ok(part) => host.book().insert(work, part),
                Err(refusal) => {
                    host.metrics.count_task(TaskOutcome::Failed, 0, 0);
                    host.admit_failure(&request, &refusal);
                    host.endings.keep(work, agent, refusal);
                }
            }
            drop(running);
            host.endings.ended.notify_waiters();
        });
        Ok(())
    }

    /// Waits for the agent while the part would still be admitted: a freeze or the end of the escrow calls it off, also at the last moment.
    async fn see_through(&self, request: &TaskRequest, mut pending: Pending) -> Result<Done, TaskRefusal> {
        let module = request.module.hash().unwrap_or(Hash::ZERO);
        loop {
            let outcome = timeout(CHECK_EVERY, pending.outcome()).await;
            if let Admission::Refuse(refusal) = admit(request, module, &self.look(request, self.mesh.me())?.0) {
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
