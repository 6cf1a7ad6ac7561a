//! Runs work on this machine, for a paying requester, for this node itself, or to check a receipt.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use mesh30k_blobs::{BlobError, Lease, Ticket};
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::features::priority::SchedulingPriority;
use mesh30k_ledger::types::{AgentClass, AgentId, Hash, NodeId, Purpose, Skill};
use mesh30k_runtime::telemetry::TaskOutcome;
use mesh30k_sandbox::energy::Energy;
use mesh30k_sandbox::{FuelMeter, Run};
use mesh30k_tasks_core::attached::{CALL_DEPTH_MAX, CallChain, Offer, OfferKind, Usage, WorkError};
use mesh30k_tasks_core::order::{AgentCall, RunId, Work};
use mesh30k_tasks_core::placement::PlacementError;
use mesh30k_types::blob::{TREE_BYTES_MAX, Tree};
use mesh30k_types::failure::{Failure, FailureCode, Retry};
use mesh30k_types::job::Job;
use mesh30k_types::output::{Exit, archive};

use crate::attached;
use crate::meter::EnergyMeter;
use crate::services::{Services, blocking, now};

/// Interval at which running work is checked for a freeze that began without a notification.
const FREEZE_CHECK: Duration = Duration::from_secs(1);

/// Delay before a check tries again to enter a full sandbox queue.
const BUSY_PAUSE: Duration = Duration::from_millis(100);

/// The scheduling priority of work that has no escrow.
pub(crate) const DEFAULT_PRIORITY: SchedulingPriority = SchedulingPriority {
    purpose: Purpose::GeneralResearch,
    access: false,
    vulnerable: false,
    emergency: false,
    renewable_ppm: 0,
    waited_ms: 0,
};

/// Who a job runs for. The owner's limits apply only to foreign jobs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    Own,
    /// Another node, with the job's priority in the queue.
    Foreign(SchedulingPriority),
}

/// The files of a piece of work. They stay in the blob store while this value exists.
#[derive(Clone, Debug)]
pub(crate) struct Inputs {
    /// The node that requested the work.
    requester: NodeId,
    /// One tree per mount.
    trees: Vec<Tree>,
    leases: BTreeMap<Hash, Lease>,
}

/// A finished run.
#[derive(Clone, Debug)]
pub(crate) struct Finished {
    /// The output archive.
    pub(crate) output: Lease,
    pub(crate) exit: Exit,
    pub(crate) fuel: u64,
    /// The billed token counts. Set only for language models.
    pub(crate) usage: Option<Usage>,
    pub(crate) wall_us: u64,
    pub(crate) compile_us: u64,
    pub(crate) peak_memory_bytes: u64,
    pub(crate) energy: Energy,
}

/// Runs jobs in the sandbox and calls attached agents.
pub(crate) struct Executor {
    services: Arc<Services>,
    energy: EnergyMeter,
}

impl Inputs {
    pub(crate) fn leases(&self) -> impl Iterator<Item = &Lease> {
        self.leases.values()
    }

    fn path(&self, hash: &Hash) -> Result<std::path::PathBuf, Failure> {
        Ok(self.leases.get(hash).ok_or(BlobError::Missing(*hash))?.path().to_owned())
    }
}

impl Executor {
    pub(crate) fn new(services: Arc<Services>) -> Self {
        Self { services, energy: EnergyMeter::new() }
    }

    /// Fetches the work's blobs from the ticket's owner and other holders.
    pub(crate) async fn fetch(&self, work: &Work, ticket: &Ticket) -> Result<Inputs, Failure> {
        let blobs = &self.services.blobs;
        let holders = [ticket.owner];
        let files = try_join_all(work.files().into_iter().map(|blob| blobs.fetch(ticket, blob, &holders)));
        let trees = try_join_all(work.mounts().iter().map(|mount| blobs.fetch_tree(ticket, mount.tree, &holders)));
        let (_files, _trees) = tokio::try_join!(files, trees)?;
        self.stored(work, ticket.owner).await
    }

    /// Returns the work's blobs if the store has all of them from `owner`.
    pub(crate) async fn stored(&self, work: &Work, owner: NodeId) -> Result<Inputs, Failure> {
        let blobs = self.services.blobs.clone();
        let work = work.clone();
        blocking(move || {
            let mut trees = Vec::new();
            let mut leases = Vec::new();
            for blob in work.files() {
                leases.push(blobs.get(owner, &blob).ok_or(BlobError::Missing(blob.hash))?);
            }
            for mount in work.mounts() {
                let (tree, files) = blobs.tree(owner, &mount.tree)?;
                trees.push(tree);
                leases.extend(files);
            }
            let leases = leases.into_iter().map(|lease| (lease.blob().hash, lease)).collect();
            Ok(Inputs { requester: owner, trees, leases })
        })
        .await
    }

    /// Runs the work. `meter` and `origin` apply only to a job, and `chain` only to a call. Dropping the future stops
    /// the run.
    pub(crate) async fn run(
        &self,
        id: RunId,
        work: &Work,
        inputs: &Inputs,
        meter: FuelMeter,
        origin: Origin,
        chain: CallChain,
    ) -> Result<Finished, Failure> {
        let finished = match work {
            Work::Job(job) => self.unless_denied(work.module(), self.run_job(job, inputs, meter, origin)).await,
            Work::Call(call) => self.unless_denied(work.module(), self.call_agent(id, call, inputs, chain)).await,
        };
        let (outcome, wall_us, energy_mj) = match &finished {
            Ok(Finished { exit: Exit::Code(0), wall_us, energy, .. }) => {
                (TaskOutcome::Completed, *wall_us, energy.energy_mj)
            }
            Ok(Finished { wall_us, energy, .. }) => (TaskOutcome::Failed, *wall_us, energy.energy_mj),
            Err(failure) if failure.code.retry() == Retry::Later => (TaskOutcome::Refused, 0, 0),
            Err(Failure { code: FailureCode::Frozen | FailureCode::Forbidden, .. }) => (TaskOutcome::Refused, 0, 0),
            Err(_) => (TaskOutcome::Stopped, 0, 0),
        };
        self.services.metrics.count_task(outcome, wall_us, energy_mj);
        finished
    }

    /// Runs a job again to check a receipt. Returns `None` if the job is still running after about `fuel_max`.
    pub(crate) async fn rerun(
        &self,
        job: &Job,
        inputs: &Inputs,
        fuel_max: u64,
        origin: Origin,
    ) -> Result<Option<Finished>, Failure> {
        loop {
            let meter = FuelMeter::new(fuel_max);
            tokio::select! {
                finished = self.unless_denied(job.module.hash, self.run_job(job, inputs, meter.clone(), origin)) => {
                    if !matches!(finished, Err(Failure { code: FailureCode::Busy, .. })) {
                        return finished.map(Some);
                    }
                }
                () = meter.paused() => return Ok(None),
            }
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    }

    /// Checks that a job from another node is within the limits that this node's owner has set.
    pub(crate) fn check_limits(&self, job: &Job) -> Result<(), Failure> {
        job.check().map_err(|error| Failure::declined(error.to_string()))?;
        let listing_bytes = job.mounts.iter().fold(0, |sum: u64, mount| sum.saturating_add(mount.tree.size));
        if listing_bytes > TREE_BYTES_MAX as u64 {
            let reason = format!(
                "the listings of the mounts have {listing_bytes} bytes, but the limit is {TREE_BYTES_MAX}; mount fewer files"
            );
            return Err(Failure::declined(reason));
        }
        let settings = &self.services.settings;
        let limits = [
            ("memory", job.limits.memory_bytes, self.services.resources.limits().memory_mib),
            ("max-output", job.limits.output_bytes, settings.output_mib),
        ];
        for (option, bytes, limit_mib) in limits {
            let mib = bytes.div_ceil(1 << 20);
            if mib > limit_mib {
                let reason = format!("--{option} is {mib} MiB, but the host allows at most {limit_mib} MiB");
                return Err(Failure::declined(reason));
            }
        }
        Ok(())
    }

    /// Returns the freeze or the denial that stops an agent from working, if any.
    pub(crate) fn check_agent(&self, agent: AgentId) -> Result<(), PlacementError> {
        let mesh = &self.services.mesh;
        let roster = mesh.roster();
        let view = mesh.freezes().view();
        let Some(record) = roster.agents.get(&agent) else { return Ok(()) };
        let denied = view.policy().of_agent(agent, record.capabilities).map(PlacementError::Denied);
        let frozen = || view.active().why(agent, record.cluster, mesh.now()).map(PlacementError::Frozen);
        denied.or_else(frozen).map_or(Ok(()), Err)
    }

    /// Returns whether this node knows of a freeze that covers an agent, which may be on any host.
    pub(crate) fn is_frozen(&self, agent: AgentId) -> bool {
        matches!(self.check_agent(agent), Err(PlacementError::Frozen(_)))
    }

    /// Returns the denial of a module, or of the skill that the hash stands for, if any.
    pub(crate) fn check_module(&self, module: Hash) -> Result<(), PlacementError> {
        let denial = self.services.mesh.freezes().view().policy().of_module(module);
        denial.map_or(Ok(()), |denial| Err(PlacementError::Denied(denial)))
    }

    /// The kill switch for an agent: returns once it is frozen or denied.
    pub(crate) async fn stopped(&self, agent: AgentId) -> Failure {
        self.first_refusal(|| self.check_agent(agent)).await
    }

    /// The kill switch for a module: returns once it is denied.
    pub(crate) async fn denied(&self, module: Hash) -> Failure {
        self.first_refusal(|| self.check_module(module)).await
    }

    pub(crate) const fn energy(&self) -> &EnergyMeter {
        &self.energy
    }

    /// Drives `run`, unless the module is or becomes denied.
    async fn unless_denied<T>(
        &self,
        module: Hash,
        run: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            refusal = self.denied(module) => Err(refusal),
            finished = run => finished,
        }
    }

    /// Repeats `check` whenever the freezes or the policy change, until it fails.
    async fn first_refusal(&self, check: impl Fn() -> Result<(), PlacementError>) -> Failure {
        let mut changes = self.services.mesh.freezes().watch();
        loop {
            if let Err(obstacle) = check() {
                return obstacle.into();
            }
            if let Ok(Err(_)) = tokio::time::timeout(FREEZE_CHECK, changes.changed()).await {
                return Failure::unavailable("the node is shutting down");
            }
        }
    }

    async fn run_job(&self, job: &Job, inputs: &Inputs, meter: FuelMeter, origin: Origin) -> Result<Finished, Failure> {
        let services = &self.services;
        let output = self.services.blobs.temp_file();
        let run = Run {
            job: job.clone(),
            module: inputs.path(&job.module.hash)?,
            stdin: inputs.path(&job.stdin.hash)?,
            mounts: inputs.trees.clone(),
            files: inputs.leases.iter().map(|(hash, lease)| (*hash, lease.path().to_owned())).collect(),
            output: output.path().to_owned(),
            priority: if let Origin::Foreign(priority) = origin { priority } else { DEFAULT_PRIORITY },
            is_foreign: matches!(origin, Origin::Foreign(_)),
            timeout: Duration::from_millis(services.settings.wall_ms),
            meter,
        };
        let started = self.energy.start();
        let execution = services.sandbox.run(run).await?;
        let energy = self.energy.finish(started, Some(execution.fuel), execution.wall_us, AgentClass::C);
        let blobs = services.blobs.clone();
        let me = services.me();
        Ok(Finished {
            output: blocking(move || blobs.import(me, output.path())).await?,
            exit: execution.exit,
            fuel: execution.fuel,
            usage: None,
            wall_us: execution.wall_us,
            compile_us: execution.compile_us,
            peak_memory_bytes: execution.peak_memory_bytes,
            energy,
        })
    }

    async fn call_agent(
        &self,
        id: RunId,
        call: &AgentCall,
        inputs: &Inputs,
        chain: CallChain,
    ) -> Result<Finished, Failure> {
        let deadline = chain.deadline(now());
        let depth = chain.callers.len();
        if depth > CALL_DEPTH_MAX {
            return Err(Failure::declined(format!("the call has depth {depth}; the limit is {CALL_DEPTH_MAX}")));
        }
        let services = &self.services;
        let path = inputs.path(&call.input.hash)?;
        let input = blocking(move || fs::read(path)).await?;
        let key = Hash::derive("mesh30k work key v1", &[id.task.as_bytes(), &id.part.to_le_bytes()]);
        let input_bytes = input.len();
        let started = self.energy.start();
        let refusal = |error: WorkError| error.into_failure(call.agent);
        let origin = attached::Origin::of(services.node(inputs.requester).map(|node| node.account));
        let CallChain { callers, at_most_once, .. } = chain;
        let offer = Offer { deadline, callers, at_most_once, ..Offer::new(OfferKind::Task, key, input) };
        let mut pending = services.attached.offer(call.agent, offer, origin).map_err(|error| match error {
            // Two jobs may each hold the slot that the other needs. A requester waits for a busy agent without limit,
            // but gives up on an unavailable one.
            WorkError::Busy if depth > 0 && services.attached.is_blocked(call.agent) => Failure::unavailable(format!(
                "all slots of agent {} wait for other calls, which may be a deadlock; give it more slots",
                call.name
            )),
            error => refusal(error),
        })?;
        let done = pending.outcome().await.map_err(refusal)?;
        let usage = (call.skill == Skill::Infer).then(|| Usage::plausible(done.usage, input_bytes, done.output.len()));
        // The machine does no work for the task while a person thinks.
        let energy = if call.skill == Skill::Review {
            Energy { energy_mj: 0, method: EnergyMethod::ClassDefault }
        } else {
            self.energy.finish(started, None, done.wall_us, call.skill.class())
        };
        let blobs = services.blobs.clone();
        let me = services.me();
        let exit = Exit::Code(0);
        let bytes = archive(exit.clone(), &done.output, b"");
        let output = blocking(move || blobs.put(me, &bytes)).await?;
        Ok(Finished {
            output,
            exit,
            fuel: 0,
            usage,
            wall_us: done.wall_us,
            compile_us: 0,
            peak_memory_bytes: 0,
            energy,
        })
    }
}
