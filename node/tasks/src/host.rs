//! Host-side task execution: admits a part, runs it, meters its energy and signs the receipt.

mod conflicts;
mod skill;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use mesh30k_arrival::ArrivalHandle;
use mesh30k_chain::LedgerHandle;
use mesh30k_grid::GridHandle;
use mesh30k_keys::host_keys::ActiveHostKey;
use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport, carbon_ug};
use mesh30k_ledger::features::topology::{AgentRecord, NodeRecord};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{EscrowId, Hash, NodeId, TimeMs, TxId};
use mesh30k_p2p::PeerId;
use mesh30k_runtime::clock;
use mesh30k_runtime::telemetry::{Metrics, TaskOutcome};
use mesh30k_sandbox::energy::Energy;
use mesh30k_sandbox::{ExecutionError, HostFunction, Job, Runner};

pub(super) use self::skill::PartFailures;
use mesh30k_membership::mesh::MeshHandle;

use super::admission::{Admission, HostView, admit};
use super::agent_keys::AgentKeys;
use super::allowance::Allowance;
use super::meter::EnergyMeter;
use super::receipt_cache::{DonePart, ReceiptCache};
use super::refusal::TaskRefusal;
use super::running::{Running, RunningParts};
use super::seal::{AnswerKeys, paid_by};
use super::wire::{TaskAnswer, TaskCall, TaskModule, TaskRequest, WorkId};
use crate::attached::Attached;

/// Time to wait for an escrow or payment to become final on this node. It is long enough for a few blocks.
const ESCROW_WAIT: Duration = Duration::from_secs(5);

/// The state that a host needs to execute parts.
pub(super) struct Host {
    pub(super) ledger: LedgerHandle,
    pub(super) mesh: MeshHandle,
    pub(super) arrival: ArrivalHandle,
    pub(super) allowance: Allowance,
    pub(super) is_enabled: bool,
    pub(super) grants: Vec<HostFunction>,
    pub(super) runner: Runner,
    pub(super) attached: Attached,
    pub(super) endings: PartFailures,
    pub(super) host_key: ActiveHostKey,
    pub(super) agent_keys: AgentKeys,
    pub(super) seal: AnswerKeys,
    pub(super) meter: EnergyMeter,
    /// The source of carbon intensity data for this machine's power grid, if configured.
    pub(super) grid: Option<GridHandle>,
    pub(super) running: RunningParts,
    pub(super) done: Mutex<ReceiptCache>,
    pub(super) metrics: Metrics,
}

/// A part that passed admission.
struct Admitted {
    task: Hash,
    agent: AgentRecord,
    host: NodeRecord,
    module_hash: Hash,
}

/// The resources used to run a part.
#[derive(Clone, Copy)]
struct ResourceUse {
    fuel: u64,
    wall_us: u64,
    peak_memory_bytes: u64,
    energy: Energy,
}

impl Host {
    /// Handles a request and returns the result or a refusal. `asker` is `None` for requests from this node.
    pub(super) async fn handle(self: Arc<Self>, call: TaskCall, asker: Option<PeerId>) -> TaskAnswer {
        let answer = match call {
            TaskCall::Work(request) => self.work(request, asker).await,
            TaskCall::Key { release } => self.key(release).await,
        };
        answer.unwrap_or_else(|refusal| {
            tracing::debug!(%refusal, "task request refused or failed");
            TaskAnswer::Refused(refusal)
        })
    }

    async fn work(self: &Arc<Self>, request: TaskRequest, asker: Option<PeerId>) -> Result<TaskAnswer, TaskRefusal> {
        let part = match &request.module {
            TaskModule::Skill(call) => self.run_skill(&request, call).await,
            TaskModule::Builtin(_) | TaskModule::Bytes(_) => self.run(request, asker).await,
        }?;
        Ok(TaskAnswer::Done { receipt: Box::new(part.receipt), output: part.output, usage: part.usage })
    }

    async fn key(&self, release: TxId) -> Result<TaskAnswer, TaskRefusal> {
        self.ledger.wait_final(&release, ESCROW_WAIT).await.map_err(|error| host_fault(&error))?;
        let paid = paid_by(&self.ledger, release)?;
        Ok(TaskAnswer::Key(self.seal.key(&paid.escrow, &paid.receipt.report)))
    }

    /// Stops the running tasks of agents that are currently frozen.
    pub(super) fn stop_frozen(&self) {
        let (view, now) = (self.mesh.freezes().view(), self.mesh.now());
        let stopped = self.running.stop(|agent, cluster| view.is_frozen(agent, cluster, now));
        if stopped > 0 {
            tracing::info!(stopped, "stopped tasks of frozen agents");
        }
    }

    async fn run(&self, request: TaskRequest, asker: Option<PeerId>) -> Result<DonePart, TaskRefusal> {
        let work = request.work();
        if let Some(done) = self.remembered(&work) {
            return done;
        }
        let admitted = self.admitted(&request).await.inspect_err(|_| self.refused())?;
        let agents = admitted.host.agents.iter().map(|range| range.count).fold(0, u32::saturating_add);
        // Check that the agent's signing key exists before doing any work. The key is looked up again for signing,
        // because it may be rotated in the meantime.
        self.agent_keys.find(&admitted.agent.key, agents).ok_or(TaskRefusal::NoKey(admitted.agent.id))?;
        let running = self.running.enter(work, admitted.agent.id, admitted.agent.cluster);
        let running = running.ok_or(TaskRefusal::InProgress)?;
        // The part is now registered, so any later freeze cancels it. Check again for a freeze that arrived between
        // admission and registration.
        if let Some(reason) = self.frozen(&admitted.agent) {
            return Err(TaskRefusal::Frozen { agent: admitted.agent.id, reason });
        }
        if let Some(asker) = asker {
            self.allowance.take(asker, work).inspect_err(|_| self.refused())?;
        }
        let part = self.execute(&request, &admitted, &running).await;
        match (&part, asker) {
            (Ok(_) | Err(TaskRefusal::Host(_)), _) => self.arrival.note_outcome(request.agent, part.is_ok()),
            (Err(TaskRefusal::Busy(_)), Some(asker)) => self.allowance.refund(asker, work),
            // Do not count a module's failure against the agent. Otherwise any requester could ruin the agent's
            // reputation by sending a faulty module.
            (Err(_), _) => {}
        }
        let part = part.inspect_err(|refusal| self.report_failure(&request, refusal))?;
        self.cache().insert(work, part.clone());
        Ok(part)
    }

    fn remembered(&self, work: &WorkId) -> Option<Result<DonePart, TaskRefusal>> {
        let done = self.cache().get(work).cloned()?;
        Some(self.signed(done.receipt.report).map(|receipt| DonePart { receipt, ..done }))
    }

    async fn admitted(&self, request: &TaskRequest) -> Result<Admitted, TaskRefusal> {
        let node = self.mesh.me();
        if self.mesh.sectors().quarantined().contains(&request.agent) {
            return Err(TaskRefusal::Quarantined(request.agent));
        }
        let module_hash = request.module.hash().ok_or_else(|| unknown_module(request))?;
        let mut finals = self.ledger.finals();
        let admission = tokio::time::timeout(ESCROW_WAIT, async {
            loop {
                finals.borrow_and_update();
                let (view, host) = self.admission_view(request, node)?;
                match admit(request, module_hash, &view) {
                    Admission::Run { task, agent } => return Ok((task, agent, host)),
                    Admission::Refuse(refusal) => return Err(refusal),
                    Admission::Wait if finals.changed().await.is_err() => break,
                    Admission::Wait => {}
                }
            }
            Err(TaskRefusal::NoEscrow(request.escrow))
        });
        let (task, agent, host) = admission.await.unwrap_or(Err(TaskRefusal::NoEscrow(request.escrow)))?;
        Ok(Admitted { task, agent, host, module_hash })
    }

    fn admission_view(&self, request: &TaskRequest, node: NodeId) -> Result<(HostView, NodeRecord), TaskRefusal> {
        let read = self.ledger.read(|state| read_view(state, request, node)).map_err(|error| host_fault(&error))?;
        let (mut view, host) =
            read.ok_or_else(|| TaskRefusal::Host("the host is not registered on the ledger".to_owned()))?;
        view.is_enabled = self.is_enabled;
        view.frozen = view.agent.and_then(|agent| self.frozen(&agent));
        Ok((view, host))
    }

    fn frozen(&self, agent: &AgentRecord) -> Option<String> {
        self.mesh.freezes().view().active().why(agent.id, agent.cluster, self.mesh.now()).map(|frozen| frozen.reason)
    }

    async fn execute(
        &self,
        request: &TaskRequest,
        admitted: &Admitted,
        running: &Running,
    ) -> Result<DonePart, TaskRefusal> {
        let standing = self.ledger.read(|state| query::standing(state, &request.escrow, &admitted.host));
        let job = Job {
            module: Bytes::copy_from_slice(request.module.binary().ok_or_else(|| unknown_module(request))?),
            input: Bytes::copy_from_slice(&request.input),
            limits: self.runner.ceiling(),
            grants: self.grants.clone(),
            cancel: running.cancel(),
            standing: standing.map_err(|error| host_fault(&error))?,
        };
        let started = self.meter.start();
        let execution = self.runner.run(job).await.inspect_err(|error| self.count_error(error))?;
        let (fuel, wall_us, peak_memory_bytes) = (execution.fuel, execution.wall_us, execution.peak_memory_bytes);
        let energy = self.meter.finish(started, Some(fuel), wall_us, admitted.agent.class);
        if execution.exit.code() != 0 {
            self.metrics.count_task(TaskOutcome::Failed, execution.wall_us, energy.energy_mj);
            return Err(TaskRefusal::Failed(execution.exit.code()));
        }
        let effort = ResourceUse { fuel, wall_us, peak_memory_bytes, energy };
        let receipt = self.receipt(request, admitted, Hash(execution.output_hash), effort)?;
        self.with_injected_fault(DonePart { receipt, output: execution.output, usage: None })
    }

    fn receipt(
        &self,
        request: &TaskRequest,
        admitted: &Admitted,
        output: Hash,
        effort: ResourceUse,
    ) -> Result<TaskReceipt, TaskRefusal> {
        let ResourceUse { fuel, wall_us, peak_memory_bytes, energy } = effort;
        let intensity = self.ledger.read(|state| query::intensity_mg_per_kwh(state, admitted.host.region));
        let in_force = intensity.map_err(|error| host_fault(&error))?;
        let now = TimeMs(clock::wall_ms());
        let intensity_mg_per_kwh = self.grid.as_ref().map_or(in_force, |grid| grid.choose(now, in_force));
        let renewable_ppm = admitted.host.renewable_ppm;
        let carbon_ug = carbon_ug(energy.energy_mj, intensity_mg_per_kwh, renewable_ppm)
            .ok_or_else(|| TaskRefusal::Host("the carbon footprint calculation overflowed".to_owned()))?;
        self.must_be_payable(&request.escrow, carbon_ug)?;
        let report = TaskReport {
            task: admitted.task,
            part: request.part,
            module: admitted.module_hash,
            input: Hash::of(&request.input),
            output,
            exit_code: 0,
            fuel,
            wall_us,
            peak_memory_bytes,
            energy_mj: energy.energy_mj,
            energy_method: energy.method,
            intensity_mg_per_kwh,
            renewable_ppm,
            carbon_ug,
            host: admitted.host.id,
            agent: admitted.agent.id,
        };
        self.metrics.count_task(TaskOutcome::Completed, wall_us, energy.energy_mj);
        self.signed(report)
    }

    /// Fails if the escrow cannot cover the carbon charge. The ledger would reject the payment, so the host withholds
    /// the output.
    fn must_be_payable(&self, id: &EscrowId, carbon_ug: u64) -> Result<(), TaskRefusal> {
        let escrow = self.ledger.read(|state| query::escrow(state, id)).map_err(|error| host_fault(&error))?;
        let escrow = escrow.ok_or(TaskRefusal::NoEscrow(*id))?;
        escrow.must_cover(carbon_ug).map_err(|rejection| TaskRefusal::ReserveShort(rejection.to_string()))
    }

    /// Signs a report with the keys that are currently registered on the ledger. The ledger would not pay for a receipt
    /// signed before a key rotation.
    ///
    /// Signing is deterministic: the same keys produce the same receipt.
    fn signed(&self, report: TaskReport) -> Result<TaskReceipt, TaskRefusal> {
        let roster = self.ledger.roster();
        let agents = u32::try_from(roster.hosted_by(report.host).count()).unwrap_or(u32::MAX);
        let agent_key = roster.agents.get(&report.agent).and_then(|agent| self.agent_keys.find(&agent.key, agents));
        let agent_key = agent_key.ok_or(TaskRefusal::NoKey(report.agent))?;
        Ok(report.sign(&self.ledger.context(), &self.host_key.get(), &agent_key))
    }

    fn count_error(&self, error: &ExecutionError) {
        let outcome = match error {
            ExecutionError::BadModule { .. }
            | ExecutionError::NotGranted { .. }
            | ExecutionError::AboveCeiling { .. }
            | ExecutionError::Busy { .. } => TaskOutcome::Refused,
            _ => TaskOutcome::Stopped,
        };
        self.metrics.count_task(outcome, 0, 0);
    }

    fn refused(&self) {
        self.metrics.count_task(TaskOutcome::Refused, 0, 0);
    }

    pub(super) fn parts_of(&self, escrow: &EscrowId) -> Vec<u32> {
        self.cache().parts_of(escrow)
    }

    pub(super) fn receipts_of(&self, escrow: &EscrowId) -> Vec<TaskReceipt> {
        let receipts = self.cache().receipts_of(escrow);
        receipts.into_iter().map(|receipt| self.signed(receipt.report).unwrap_or(receipt)).collect()
    }

    pub(super) fn cache(&self) -> MutexGuard<'_, ReceiptCache> {
        self.done.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_view(
    state: &dyn StateRead,
    request: &TaskRequest,
    node: NodeId,
) -> Result<Option<(HostView, NodeRecord)>, StateError> {
    let Some(host) = query::node(state, node)? else { return Ok(None) };
    let escrow = query::escrow(state, &request.escrow)?;
    let now = query::tip(state)?.time;
    let frozen_ms = query::globals(state)?.frozen_ms_at(now);
    let deadline = escrow.as_ref().map_or(TimeMs(0), |escrow| escrow.effective_deadline(frozen_ms));
    let agent = query::agent(state, request.agent)?;
    let seller = query::order(state, &request.escrow)?.map(|order| order.seller);
    let payee = seller.or(query::auction(state, &request.escrow)?.and_then(|auction| auction.winner));
    let (is_ordered, pays_another) = (seller.is_some(), payee.is_some_and(|payee| payee != host.account));
    let view =
        HostView { host: node, is_enabled: true, escrow, is_ordered, pays_another, deadline, now, agent, frozen: None };
    Ok(Some((view, host)))
}

fn unknown_module(request: &TaskRequest) -> TaskRefusal {
    match &request.module {
        TaskModule::Builtin(name) => TaskRefusal::UnknownModule(name.chars().take(64).collect()),
        TaskModule::Bytes(_) | TaskModule::Skill(_) => {
            TaskRefusal::Malformed("the request contains no module".to_owned())
        }
    }
}

fn host_fault(error: &StateError) -> TaskRefusal {
    TaskRefusal::Host(error.to_string())
}
