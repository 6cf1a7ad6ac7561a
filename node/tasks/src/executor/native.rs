//! Admits native jobs, and runs them with resources from the host's pool.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::Hash;
use mesh30k_native::{CacheLease, FileQueries, NativeRun};
use mesh30k_sandbox::{Grant, StartGate};
use mesh30k_tasks_core::host::queue::{Claim, GpuState};
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_core::users::person::Person;
use mesh30k_types::failure::Failure;
use mesh30k_types::host_dir::HostDir;
use mesh30k_types::native::{
    Capacity, Environment, EnvironmentKind, NativeJob, Requirements, ResourceRequest,
};
use mesh30k_types::output::Exit;
use tokio::sync::watch;

use super::checkpoint::{Importer, stopped_by_host};
use super::{
    Access, Archive, DialingJob, Executor, Finished, Inputs, LiveRun, RunOptions, check_listings,
};
use crate::meter::with_machine_usage;
use crate::services::blocking;

/// The disk space that cached blobs give up before a part starts. The helper that runs it cannot
/// evict them.
const DISK_HEADROOM_BYTES: u64 = 1 << 30;
/// A job with checkpoints moves to another host after it has been suspended for this long because
/// the owner needs its cores. A job with a GPU moves at once.
const PARKED_MAX: Duration = Duration::from_secs(300);

/// This host's room for the parts of a native task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NativeOffer {
    /// Number of such parts that run at the same time, at least 1.
    pub(crate) slots: u32,
    /// The work that is running or waiting, in the unit of `slots`.
    pub(crate) queued: u32,
    /// The hash of the command's file, if it is one of the host's programs.
    pub(crate) fingerprint: Option<Hash>,
}

impl Executor {
    /// Returns this host's room for such parts from `person`, who may be one of this node.
    ///
    /// The refusal is `Declined` if the host can never run them, and `Unavailable` if it cannot
    /// now.
    pub(crate) async fn native_offer(
        &self,
        wanted: &Requirements,
        person: Person,
    ) -> Result<NativeOffer, Failure> {
        let services = &self.services;
        let is_foreign = self.is_foreign(person);
        wanted
            .check()
            .map_err(|error| Failure::invalid(error.to_string()))?;

        // First check that the person may run such jobs here.
        let access = Access::Native {
            needs_network: wanted.needs_network,
            data: wanted.data.clone(),
        };
        self.check_right(person, &access)?;
        if person.node == services.me() && person.token.is_some() {
            self.check_confinement().await?;
        }
        if wanted.needs_confinement {
            self.check_required_confinement().await?;
        }

        // Then check that this machine has what the job needs.
        self.data_sets.links(&wanted.data).await?;
        let needs = self.needs(&wanted.resources, is_foreign)?;
        let fingerprint = match &wanted.environment {
            // Even an absolute path names a program of the image.
            Some(Environment {
                kind: EnvironmentKind::Image,
                ..
            }) => None,
            packages => {
                services
                    .native
                    .check(&wanted.command, packages.is_some())
                    .await?
            }
        };

        if let Some(option) = wanted
            .connectivity
            .option()
            .filter(|_| !services.kind().is_membership_closed())
        {
            return Err(Failure::declined(format!(
                "{option} works only in a private mesh"
            )));
        }
        services.native.check_tunnels(wanted.connectivity).await?;
        if let Some(environment) = &wanted.environment {
            services.environments.check(environment).await?;
        }

        // The remaining obstacles are temporary.
        self.check_not_draining()?;
        if let Some(disk_full) = services.ledger.disk().refusal() {
            return Err(Failure::unavailable(disk_full));
        }

        let pool = services.sandbox.pool();
        let (slots, queued) =
            pool.slots_and_load(needs, wanted.resources.gpu_memory_bytes, is_foreign);
        if slots == 0 {
            let offered = pool.capacity(is_foreign);
            let reason = services.resources.latest().offer.reason;
            return Err(Failure::unavailable(format!(
                "a part needs {needs}, but the host now offers {offered}: {reason}"
            )));
        }
        Ok(NativeOffer {
            slots,
            queued,
            fingerprint,
        })
    }

    /// Returns [`JobView::program_age`](mesh30k_native::JobView::program_age) in milliseconds.
    pub(crate) async fn program_age_ms(&self, command: String) -> Result<Option<u64>, Failure> {
        let view = Box::pin(self.services.native.view()).await?;
        let read = move || view.program_age(&command);
        let age = self.data_sets.probe(None, read).await?;
        Ok(age.map(|age| age.as_millis() as u64))
    }

    /// Checks that this host runs a native job from another node now.
    pub(crate) async fn check_native(
        &self,
        job: &NativeJob,
        person: Person,
    ) -> Result<(), Failure> {
        job.check()
            .map_err(|error| Failure::invalid(error.to_string()))?;
        check_listings(&job.mounts)?;
        self.native_offer(&job.requirements(), person)
            .await
            .map(drop)
    }

    pub(super) async fn run_native(
        &self,
        id: RunId,
        job: &NativeJob,
        inputs: &Inputs,
        options: &RunOptions,
        live: &Arc<LiveRun>,
        file_queries: FileQueries,
    ) -> Result<Finished, Failure> {
        let services = &self.services;
        let is_foreign = options.origin.is_foreign;
        if inputs.requester == services.me() && options.origin.token.is_some() {
            self.check_confinement().await?;
        }
        if job.needs_confinement {
            self.check_required_confinement().await?;
        }
        let needs = self.needs(&job.resources, is_foreign)?;

        options.gate.thawed().await;
        // Building an environment can take minutes, during which the job must not hold cores.
        let prefix = match &job.environment {
            Some(wanted) => Some(self.environment(wanted, inputs, &options.gate).await?),
            None => None,
        };

        let person = self.shareholder(inputs.requester, options.origin.token);
        let reserved = self.reserved_ticket(inputs.requester, options.origin.reservation);
        let claim = Claim {
            person,
            priority: options.origin.priority,
            giving_way: options.origin.giving_way,
            needs,
            gpu_share_bytes: job.resources.gpu_memory_bytes,
            is_foreign,
        };
        let grant = services.sandbox.pool().acquire(claim, reserved).await?;
        live.ticket.get_or_init(|| grant.ticket());

        let mut links = self.data_sets.links(&job.data).await?;
        let caches = self
            .lease_caches(
                Person {
                    node: inputs.requester,
                    token: options.origin.token,
                },
                &job.caches,
            )
            .await?;
        links.extend(caches.iter().map(|cache| cache.link.clone()));

        // A freeze may have begun while the job was queued.
        options.gate.thawed().await;
        options.gate.start()?;

        // Ignore a failure, because the part may need less space. If it does not, its helper
        // reports the full disk.
        if let Err(error) = services.blobs.make_disk_room(DISK_HEADROOM_BYTES) {
            tracing::debug!(%error, "cannot free the disk headroom for a native job");
        }
        let output = services.blobs.temp_file();
        let (suspend, suspended) = watch::channel(false);
        let (stop, stopped) = watch::channel(false);
        let (importer, checkpointing) = job
            .checkpoint
            .as_ref()
            .map(|_| Importer::new(services, options))
            .transpose()?
            .unzip();

        if job.connectivity.is_dialing() || options.streams_stdin {
            let job = DialingJob {
                key: (inputs.requester, id),
                run: Arc::clone(live),
                connectivity: job.connectivity,
                streams_stdin: options.streams_stdin,
            };
            self.dialing
                .send(job)
                .await
                .map_err(|_| Failure::unavailable("the host serves no tunnels"))?;
        }

        let run = NativeRun {
            // A requester chooses its tasks' ids, so the id alone must not open another person's
            // sandbox.
            task: Hash::derive(
                "mesh30k sandbox owner v1",
                &[&encode(&(inputs.requester, options.origin.token, id.task))],
            ),
            submitter: (inputs.requester, options.origin.token),
            job: job.clone(),
            part: id.part,
            stdin: inputs.path(&job.stdin.hash)?,
            stdin_pipe: options.streams_stdin.then(|| live.stdin.clone()),
            trees: self.tree_source(inputs),
            environment: prefix.as_ref().map(|prefix| prefix.path().to_owned()),
            links,
            grant: needs,
            gpus: grant.gpus(),
            scratch_bytes: self.scratch_bytes(),
            output: output.path().to_owned(),
            logs: live.logs.clone(),
            usage: live.usage.clone(),
            file_queries,
            portal: live.portal.clone(),
            checkpointing,
            is_foreign,
            suspended,
            stop: stopped,
            hold: options.gate.progress().cloned(),
        };

        let cards = if job.resources.gpu_memory_bytes.is_some() {
            1
        } else {
            needs.gpus
        };
        // Moving a notebook would lose the variables of its kernels.
        let movable = job.checkpoint.as_ref().filter(|it| it.path.is_some());
        let parked_max = movable.map(|_| {
            if cards > 0 {
                Duration::ZERO
            } else {
                PARKED_MAX
            }
        });

        let running = async {
            tokio::select! {
                measured = with_machine_usage(Box::pin(services.native.run(run))) => measured,
                never = control(&grant, &options.gate, parked_max, &suspend, &stop) => match never {},
            }
        };
        let ((execution, machine), _) =
            tokio::join!(running, OptionFuture::from(importer.map(Importer::run)));
        let displaced = grant.displacer().map(|by| self.displaced_by(by));
        drop(grant);

        // A program that finished before it had to give way has its result.
        let execution = execution.map_err(|failure| displaced.clone().unwrap_or(failure))?;
        if execution.exit == Exit::Stopped {
            let stop = match displaced {
                Some(displaced) if job.checkpoint.is_none() => return Err(displaced),
                Some(displaced) => displaced,
                None => stopped_by_host(),
            };
            options
                .checkpoints
                .send_modify(|checkpoints| checkpoints.stop = Some(stop));
        }

        let energy = self.energy.of_native(&execution, cards, machine);
        let output = match execution.archive {
            mesh30k_native::Archive::InMemory(bytes) => {
                Archive::of_bytes(bytes, &services.blobs, services.me()).await?
            }
            mesh30k_native::Archive::InFile => {
                let blobs = services.blobs.clone();
                let me = services.me();
                Archive::of_blob(blocking(move || blobs.import_result(me, output.path())).await?)
                    .await?
            }
        };
        Ok(Finished {
            output,
            exit: execution.exit,
            fuel: 0,
            usage: None,
            wall_us: execution.wall_us,
            cpu_us: execution.cpu_us,
            compile_us: 0,
            peak_memory_bytes: execution.peak_memory_bytes,
            energy,
        })
    }

    async fn lease_caches(
        &self,
        person: Person,
        wanted: &[HostDir],
    ) -> Result<Vec<CacheLease>, Failure> {
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        // Root's jobs have another user in each confinement, and could not change each other's
        // files.
        let confinement = Box::pin(self.services.native.enforcement())
            .await
            .confinement;
        let owner = Hash::derive("mesh30k cache owner v1", &[&encode(&(person, confinement))]);
        let caches = self.services.caches.clone();
        let wanted = wanted.to_vec();
        blocking(move || {
            wanted
                .into_iter()
                .map(|dir| caches.lease(owner, dir))
                .collect()
        })
        .await
    }

    /// Returns what one part holds on this host. Fails if the idle host would have no room for it.
    pub(super) fn needs(
        &self,
        request: &ResourceRequest,
        is_foreign: bool,
    ) -> Result<Capacity, Failure> {
        if let Some((wanted_bytes, limit_bytes)) = request.output_bytes.zip(self.scratch_bytes())
            && wanted_bytes > limit_bytes
        {
            return Err(Failure::declined(format!(
                "--max-output is {} MiB, but the host allows {} MiB; its owner can raise \
                 `native.scratch_mib`",
                wanted_bytes.div_ceil(1 << 20),
                limit_bytes >> 20
            )));
        }

        let pool = self.services.sandbox.pool();
        if let Some(wanted_bytes) = request.gpu_memory_bytes {
            check_gpu_memory(wanted_bytes, &pool.gpus())?;
        }

        let machine = pool.capacity(false);
        let foreign_limit = Capacity {
            cpus: self.services.resources.limits().cores,
            ..pool.capacity(true)
        };
        let limit = if is_foreign { foreign_limit } else { machine };

        let needs = request.on(limit);
        let options = as_options(request);
        if limit.contains(needs) {
            Ok(needs)
        } else if machine.contains(request.on(machine)) {
            Err(Failure::declined(format!(
                "a part needs {options}, but the host offers {limit}; its owner can raise \
                 `resources.cores` or `resources.memory_mib`"
            )))
        } else {
            Err(Failure::declined(format!(
                "a part needs {options}, but the host has {machine}"
            )))
        }
    }

    fn scratch_bytes(&self) -> Option<u64> {
        let scratch_mib = self.services.native_settings.scratch_mib;
        (scratch_mib > 0).then(|| scratch_mib.saturating_mul(1 << 20))
    }
}

/// Fails unless one of the cards has room for a share while it is idle.
fn check_gpu_memory(wanted_bytes: u64, cards: &[GpuState]) -> Result<(), Failure> {
    let obstacle = match cards.iter().map(GpuState::share_bytes_max).max() {
        Some(bytes) if bytes >= wanted_bytes => return Ok(()),
        None => "the host has no GPU".to_owned(),
        Some(0) => "the host cannot read the memory of its GPUs; use --gpus 1 instead".to_owned(),
        Some(bytes) => {
            format!(
                "the host's largest GPU offers {} MiB; ask for less, or use --gpus 1 instead",
                bytes >> 20
            )
        }
    };
    Err(Failure::declined(format!(
        "a part needs --gpu-memory {}MiB, but {obstacle}",
        wanted_bytes.div_ceil(1 << 20)
    )))
}

/// Describes a request as its user typed it, without the memory that a host adds by default.
fn as_options(request: &ResourceRequest) -> String {
    let memory = request
        .memory_bytes
        .map(|bytes| format!(" --memory {}MiB", bytes.div_ceil(1 << 20)));
    let gpus = (request.gpus > 0).then(|| format!(" --gpus {}", request.gpus));
    [format!("--cpus {}", request.cpus)]
        .into_iter()
        .chain(memory)
        .chain(gpus)
        .collect()
}

/// Suspends a job when it must not run, and stops it when its gate says so or it must give way.
async fn control(
    grant: &Grant,
    gate: &StartGate,
    parked_max: Option<Duration>,
    suspend: &watch::Sender<bool>,
    stop: &watch::Sender<bool>,
) -> Infallible {
    tokio::select! {
        biased;
        () = gate.stopped() => {}
        _ = grant.displaced() => {}
        () = suspend_when_needed(grant, gate, parked_max, suspend) => {}
    }
    // Resume a suspended job, so that it can use its grace period. A frozen job stays suspended,
    // and is killed.
    suspend.send_replace(gate.is_frozen());
    stop.send_replace(true);
    gate.frozen().await;
    suspend.send_replace(true);
    std::future::pending().await
}

/// Suspends a job while it is frozen, and while the owner has taken its cores back. Returns if the
/// owner has had them for `parked_max`, so that the job continues elsewhere.
async fn suspend_when_needed(
    grant: &Grant,
    gate: &StartGate,
    parked_max: Option<Duration>,
    suspend: &watch::Sender<bool>,
) {
    loop {
        let is_preempted = tokio::select! {
            () = grant.preempted() => true,
            () = gate.frozen() => false,
        };
        suspend.send_replace(true);
        let parked = gate.parked_until(grant.resume());
        if is_preempted
            && tokio::time::timeout(parked_max.unwrap_or(Duration::MAX), parked)
                .await
                .is_err()
        {
            return;
        }
        gate.thawed().await;
        suspend.send_replace(false);
    }
}
