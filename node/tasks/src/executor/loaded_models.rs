//! Reserves memory and GPUs for loaded language models, in the pool that native jobs use.
//!
//! A reservation ends when its agent reports that the model is not loaded, and when the agent's process is gone. Every
//! member can cause a load, so a model counts against the owner's limit for other nodes' jobs.

use mesh30k_api::jobs::JobKind;
use mesh30k_api::work::{ModelOrders, ModelReport, ReserveAnswer, ReserveRequest};
use mesh30k_ledger::types::AgentId;
use mesh30k_native::GpuLease;
use mesh30k_sandbox::{Grant, StartGate};
use mesh30k_tasks_core::models::ModelState;
use mesh30k_tasks_core::person::Person;
use mesh30k_tasks_core::queue::Claim;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::Capacity;

use super::{DEFAULT_PRIORITY, Executor, ListedJob, NewJob};

/// What one model holds. The GPUs are dropped first, because dropping the grant starts the job that takes them.
pub(super) struct LoadedModel {
    _gpus: GpuLease,
    grant: Grant,
    listed: ListedJob,
}

impl Executor {
    /// Replaces an agent's reservation. It does not wait: the refusal is `Busy` if there may be room later.
    pub(crate) fn reserve_model(&self, agent: AgentId, wanted: ReserveRequest) -> Result<ReserveAnswer, Failure> {
        let services = &self.services;
        let row = services.attached.row(agent).ok_or_else(|| Failure::absent("the agent is not attached"))?;
        let pool = services.sandbox.pool();
        let limit = pool.capacity(true);
        let gpus = wanted.gpus;
        let needs = Capacity { cpus: 0, memory_bytes: wanted.memory_bytes, gpus };
        let amount = format!("{} MiB and {gpus} GPUs", needs.memory_bytes.div_ceil(1 << 20));
        if !limit.contains(needs) {
            return Err(Failure::declined(format!(
                "the model needs {amount}, but the host offers {} MiB and {} GPUs; its owner can raise \
                 `resources.memory_mib`, or lower --gpus",
                limit.memory_bytes >> 20,
                limit.gpus
            )));
        }
        let mut loaded = self.loaded_models.lock();
        loaded.remove(&agent);
        // The model has its own fair share, so that it does not delay the owner's jobs.
        let person = Person { node: services.me(), token: Some(row.name) };
        let gate = StartGate::default();
        gate.start()?;
        let program = row.name.to_string();
        let job = NewJob { person, kind: JobKind::Model, program, run: None, needs, gate, may_be_nested: false };
        let listed = self.job_table.enter(job)?;
        let busy = || Failure::busy(format!("the model needs {amount}, but jobs or other models hold them"));
        let grant =
            pool.hold(Claim { person, priority: DEFAULT_PRIORITY, needs, is_foreign: true }).ok_or_else(busy)?;
        let lease = services.native.lease_gpus(gpus)?;
        let variables = lease.variables();
        loaded.insert(agent, LoadedModel { _gpus: lease, grant, listed });
        Ok(ReserveAnswer { variables })
    }

    /// Records an agent's report, and ends its reservation unless the model is loading, loaded or lending.
    pub(crate) fn report_model(&self, agent: AgentId, report: ModelReport) -> ModelOrders {
        let mut loaded = self.loaded_models.lock();
        if !matches!(report.state, ModelState::Loading | ModelState::Loaded | ModelState::Lending) {
            loaded.remove(&agent);
        }
        self.services.attached.report_model(agent, report);
        let must_give_way = |model: &LoadedModel| model.listed.is_interrupted() || model.grant.is_awaited();
        let limit = self.services.sandbox.pool().capacity(true);
        ModelOrders {
            must_unload: self.is_draining() || loaded.get(&agent).is_none_or(must_give_way),
            memory_limit_bytes: limit.memory_bytes,
            gpu_limit: limit.gpus,
        }
    }

    /// Ends the reservations of agents that are detached, or whose process has died.
    pub(super) fn sweep_loaded_models(&self) {
        self.loaded_models
            .lock()
            .retain(|agent, _| self.services.attached.row(*agent).is_some_and(|row| row.is_present));
    }
}
