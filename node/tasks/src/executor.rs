//! Runs work on this machine, for another node, for this node itself, or to check a receipt.

mod archive;
mod calls;
mod checkpoint;
mod environment;
mod jobs;
mod listings;
mod live_runs;
mod load;
mod model_reservation;
mod native;
mod projects;
mod reservations;
mod rights;
mod token_jobs;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use mesh30k_agents_core::{CallChain, Usage};
use mesh30k_blobs::{BlobError, BlobLease, Blobs, LeasedTree, Ticket};
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::features::priority::SchedulingPriority;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AccountId, Hash, NodeId, Purpose};
use mesh30k_native::{InputTree, TreeSource};
use mesh30k_runtime::budget::BudgetPermit;
use mesh30k_runtime::telemetry::TaskOutcome;
use mesh30k_sandbox::energy::Energy;
use mesh30k_sandbox::{DiskGuard, FuelMeter, Reserved, Run, SandboxError, StartGate};
use mesh30k_tasks_core::host::queue::{Displacer, GivingWay};
use mesh30k_tasks_core::host::reservations::Reservations;
use mesh30k_tasks_core::order::{ReservationId, RunId, Work};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::{BlobRef, Tree};
use mesh30k_types::checkpoint::Checkpoint;
use mesh30k_types::failure::{Failure, FailureCode, Retry};
use mesh30k_types::job::{Job, Mount};
use mesh30k_types::output::{Exit, LogStream};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

pub(crate) use self::archive::Archive;
use self::calls::WaitingCalls;
pub(crate) use self::checkpoint::{HeldCheckpoint, RunCheckpoints, stopped_by_host};
pub use self::jobs::{JobTable, ListedJob, NewJob};
pub(crate) use self::listings::check_task_listings;
use self::listings::{ListingBudget, Listings, check_listings};
use self::live_runs::LiveRuns;
pub(crate) use self::live_runs::{DialingJob, LiveRun};
pub use self::model_reservation::{ModelLimits, ModelNeeds, ModelReservation, Pressure};
pub(crate) use self::native::NativeOffer;
pub use self::rights::{Access, AgentAccess};
use mesh30k_agents::kill_switch::KillSwitch;
use mesh30k_tasks_wire::{LOG_BYTES_MAX, RunKey};

use crate::data_sets::DataSets;
use crate::meter::{EnergyMeter, with_machine_usage};
use crate::services::{Services, blocking};

/// Delay before the check of a receipt tries again to enter a full sandbox queue.
const BUSY_PAUSE: Duration = Duration::from_millis(100);

/// The scheduling priority of checks and of loaded models.
pub(crate) const DEFAULT_PRIORITY: SchedulingPriority = SchedulingPriority {
    purpose: Purpose::GeneralResearch,
    access: false,
    vulnerable: false,
    emergency: false,
    renewable_ppm: 0,
};

/// Who a job runs for. The owner's limits apply only to foreign jobs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    /// True if another node or another user of this node has sent the job.
    pub(crate) is_foreign: bool,
    pub(crate) priority: SchedulingPriority,
    pub(crate) giving_way: GivingWay,
    /// The named token that submitted the task on the requester's node.
    pub(crate) token: Option<AgentName>,
    /// The grant whose resources the run takes over.
    pub(crate) reservation: Option<ReservationId>,
    /// True if the run prepares everything, and then waits for a start time.
    pub(crate) is_held: bool,
}

impl Origin {
    /// The origin of a job from this node's owner, without a reservation.
    pub(crate) const OWN: Self = Self {
        is_foreign: false,
        priority: DEFAULT_PRIORITY,
        giving_way: GivingWay::Never,
        token: None,
        reservation: None,
        is_held: false,
    };

    /// Returns the origin of a job from another node's owner, without a reservation.
    pub(crate) const fn foreign(priority: SchedulingPriority) -> Self {
        Self {
            is_foreign: true,
            priority,
            ..Self::OWN
        }
    }
}

/// How a run is executed.
#[derive(Clone, Debug)]
pub(crate) struct RunOptions {
    /// Applies only to a WASI job.
    pub(crate) meter: FuelMeter,
    pub(crate) origin: Origin,
    /// Applies only to a call.
    pub(crate) chain: CallChain,
    pub(crate) gate: StartGate,
    /// True if the requester can move the run elsewhere while it is queued.
    pub(crate) is_withdrawable: bool,
    /// The checkpoint from which a native job continues.
    pub(crate) resume: Option<Checkpoint>,
    /// True if a native job gets its stdin through a tunnel.
    pub(crate) streams_stdin: bool,
    /// Receives the job's new checkpoints.
    pub(crate) checkpoints: watch::Sender<RunCheckpoints>,
}

/// The files of a piece of work. They stay in the blob store while this value exists.
#[derive(Clone, Debug)]
pub(crate) struct Inputs {
    /// The node that requested the work.
    requester: NodeId,
    files: Vec<BlobLease>,
    /// The leased directories, which the parts of a task share.
    trees: Vec<Arc<LeasedTree>>,
    /// The permit for the memory of the listings that the run will read. Only fetched inputs have
    /// one.
    listings: Option<Arc<BudgetPermit>>,
}

/// A finished run.
#[derive(Clone, Debug)]
pub(crate) struct Finished<Output = Archive> {
    /// The output archive.
    pub(crate) output: Output,
    pub(crate) exit: Exit,
    pub(crate) fuel: u64,
    /// The billed token counts. Set only for language models.
    pub(crate) usage: Option<Usage>,
    pub(crate) wall_us: u64,
    /// Measured only for native jobs, and otherwise 0.
    pub(crate) cpu_us: u64,
    pub(crate) compile_us: u64,
    pub(crate) peak_memory_bytes: u64,
    pub(crate) energy: Energy,
}

/// Runs WASI jobs and native jobs, and calls attached agents.
pub struct Executor {
    pub(crate) services: Arc<Services>,
    pub kill_switch: Arc<KillSwitch>,
    pub job_table: Arc<JobTable>,
    pub(crate) data_sets: DataSets,
    energy: EnergyMeter,
    live: LiveRuns,
    /// Announces the jobs that may open tunnels.
    dialing: mpsc::Sender<DialingJob>,
    calls: WaitingCalls,
    listings: Listings,
    reservations: Mutex<Reservations<Reserved>>,
    totals: Mutex<load::Totals>,
}

impl Finished {
    /// Returns the result of a stopped run that has no output and no measurements.
    pub(crate) fn stopped() -> Self {
        Self {
            output: Archive::Small(mesh30k_types::output::archive(Exit::Stopped, b"", b"")),
            exit: Exit::Stopped,
            fuel: 0,
            usage: None,
            wall_us: 0,
            cpu_us: 0,
            compile_us: 0,
            peak_memory_bytes: 0,
            energy: Energy {
                energy_mj: 0,
                method: EnergyMethod::ClassDefault,
            },
        }
    }
}

impl Finished<BlobLease> {
    async fn with_archive(self) -> Result<Finished, Failure> {
        let Self {
            output,
            exit,
            fuel,
            usage,
            wall_us,
            cpu_us,
            compile_us,
            peak_memory_bytes,
            energy,
        } = self;
        let output = Archive::of_blob(output).await?;
        Ok(Finished {
            output,
            exit,
            fuel,
            usage,
            wall_us,
            cpu_us,
            compile_us,
            peak_memory_bytes,
            energy,
        })
    }
}

impl Inputs {
    /// Returns the inputs if the store has checked all of them already. Does not block, and reads
    /// no listing.
    fn if_verified(blobs: &Blobs, work: &Work, owner: NodeId) -> Option<Self> {
        let files = work
            .files()
            .iter()
            .map(|blob| blobs.get_if_verified(owner, blob))
            .collect::<Option<_>>()?;
        let trees = work
            .trees()
            .map(|tree| blobs.shared_tree(owner, &tree))
            .collect::<Option<_>>()?;
        Some(Self {
            requester: owner,
            files,
            trees,
            listings: None,
        })
    }

    /// Returns the work's own files, such as its stdin, and then each mount's listing and files. A
    /// blob may repeat.
    pub(crate) fn leases(&self) -> impl Iterator<Item = &BlobLease> {
        self.files
            .iter()
            .chain(self.trees.iter().flat_map(|tree| tree.leases()))
    }

    /// Returns the blobs of `stdin` and of the directories after the first `shared_trees`. They
    /// differ between parts.
    pub(crate) fn of_part(
        &self,
        stdin: BlobRef,
        shared_trees: usize,
    ) -> impl Iterator<Item = &BlobLease> {
        let stdin = self.files.iter().find(move |lease| lease.blob() == stdin);
        stdin.into_iter().chain(
            self.trees
                .iter()
                .skip(shared_trees)
                .flat_map(|tree| tree.leases()),
        )
    }

    fn paths(&self) -> BTreeMap<Hash, PathBuf> {
        paths_of(self.leases())
    }

    fn path(&self, hash: &Hash) -> Result<PathBuf, Failure> {
        Ok(self.lease(hash)?.path().to_owned())
    }

    fn lease(&self, hash: &Hash) -> Result<&BlobLease, BlobError> {
        let file = self.files.iter().find(|lease| lease.blob().hash == *hash);
        file.or_else(|| self.trees.iter().find_map(|tree| tree.find(hash)))
            .ok_or(BlobError::Missing(*hash))
    }

    /// Waits until the listings fit into `budget`, unless the fetch has already counted them.
    async fn count_listings(
        &self,
        budget: &ListingBudget,
        mounts: &[Mount],
    ) -> Option<BudgetPermit> {
        if self.listings.is_some() {
            None
        } else {
            budget.acquire(self.requester, mounts).await
        }
    }
}

fn paths_of<'a>(leases: impl Iterator<Item = &'a BlobLease>) -> BTreeMap<Hash, PathBuf> {
    leases
        .map(|lease| (lease.blob().hash, lease.path().to_owned()))
        .collect()
}

impl Executor {
    pub(crate) fn new(
        services: Arc<Services>,
        job_table: Arc<JobTable>,
        data_sets: DataSets,
        dialing: mpsc::Sender<DialingJob>,
    ) -> Self {
        let kill_switch = Arc::new(KillSwitch::new(services.mesh.clone()));
        Self {
            services,
            kill_switch,
            job_table,
            data_sets,
            energy: EnergyMeter::new(),
            live: LiveRuns::default(),
            dialing,
            calls: WaitingCalls::default(),
            listings: Listings::default(),
            reservations: Mutex::default(),
            totals: Mutex::default(),
        }
    }

    /// Fetches the work's blobs from the ticket's owner and other holders.
    pub(crate) async fn fetch(
        &self,
        work: &Work,
        ticket: &Ticket,
        is_reserved: bool,
    ) -> Result<Inputs, Failure> {
        let budget = if is_reserved {
            &self.listings.reserved
        } else {
            &self.listings.queued
        };
        self.fetch_within(budget, work, ticket).await
    }

    /// Like [`Self::fetch`], for [`Self::rerun`].
    pub(crate) async fn fetch_for_check(
        &self,
        work: &Work,
        ticket: &Ticket,
    ) -> Result<Inputs, Failure> {
        self.fetch_within(&self.listings.checks, work, ticket).await
    }

    async fn fetch_within(
        &self,
        budget: &ListingBudget,
        work: &Work,
        ticket: &Ticket,
    ) -> Result<Inputs, Failure> {
        let blobs = &self.services.blobs;
        let holders = [ticket.owner];
        let listings = budget
            .acquire(ticket.owner, work.mounts())
            .await
            .map(Arc::new);
        let files = try_join_all(
            work.files()
                .into_iter()
                .map(|blob| blobs.fetch(ticket, blob, &holders)),
        );
        let trees = try_join_all(
            work.trees()
                .map(|tree| blobs.fetch_shared_tree(ticket, tree, &holders)),
        );
        let fetched = tokio::try_join!(files, trees);
        // The blob store cannot evict kept projects. The host tries a failed fetch again.
        if let Err(BlobError::DiskFull | BlobError::DiskTooSmall { .. }) = &fetched {
            self.services.native.remove_projects().await;
        }
        let (files, trees) = fetched?;
        Ok(Inputs {
            requester: ticket.owner,
            files,
            trees,
            listings,
        })
    }

    /// Returns the work's blobs if the store has all of them from `owner`. Keeps no listing in
    /// memory.
    pub(crate) async fn stored(&self, work: &Work, owner: NodeId) -> Result<Inputs, Failure> {
        let blobs = &self.services.blobs;
        if let Some(inputs) = Inputs::if_verified(blobs, work, owner) {
            return Ok(inputs);
        }

        let mut trees = Vec::new();
        for tree in work.trees() {
            trees.push(Box::pin(self.listings.share_tree(blobs, owner, tree)).await?);
        }

        let mut files = Vec::new();
        for blob in work.files() {
            let mut lease = blobs.get_if_verified(owner, &blob);
            if lease.is_none() {
                let blobs = blobs.clone();
                lease = blocking(move || blobs.get(owner, &blob)).await;
            }
            files.push(lease.ok_or(BlobError::Missing(blob.hash))?);
        }

        Ok(Inputs {
            requester: owner,
            files,
            trees,
            listings: None,
        })
    }

    /// Returns a function that reads a mount of `inputs` and checks its files. It keeps all mounts
    /// leased.
    fn tree_source(&self, inputs: &Inputs) -> TreeSource {
        let blobs = self.services.blobs.clone();
        let owner = inputs.requester;
        let trees = inputs.trees.clone();
        Arc::new(move |hash, wanted| {
            let tree = trees.iter().find(|tree| tree.root().blob().hash == *hash);
            let tree = tree.ok_or(BlobError::Missing(*hash))?;
            let (listing, leases) = match wanted {
                None => blobs.tree(owner, &tree.root().blob())?,
                Some(files) => {
                    let leases = files.iter().map(|file| {
                        let lease = tree.find(&file.hash).and_then(|_| blobs.get(owner, file));
                        lease.ok_or(BlobError::Missing(file.hash))
                    });
                    (
                        blobs.listing(tree.root())?,
                        leases.collect::<Result<_, _>>()?,
                    )
                }
            };
            Ok(InputTree {
                listing,
                files: paths_of(leases.iter()),
            })
        })
    }

    /// Runs blocking `work` that reads `bytes` of listings for one of this node's tasks, once they
    /// fit in memory.
    pub(crate) async fn read_task_listings<T: Send + 'static>(
        &self,
        bytes: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.listings
            .tasks
            .read(self.services.me(), bytes, work)
            .await
    }

    /// Reads the listing of each mount.
    async fn trees(&self, mounts: &[Mount], inputs: &Inputs) -> Result<Vec<Tree>, Failure> {
        let mut trees = Vec::new();
        for mount in mounts {
            let blobs = self.services.blobs.clone();
            let root = inputs.lease(&mount.tree.hash)?.clone();
            trees.push(blocking(move || blobs.listing(&root)).await?);
        }
        Ok(trees)
    }

    /// Runs work that [`Self::list_run`] has listed. Dropping the future kills the run at once.
    pub(crate) async fn run(
        &self,
        mut listed: ListedJob,
        id: RunId,
        work: &Work,
        inputs: &Inputs,
        options: RunOptions,
    ) -> Result<Finished, Failure> {
        let _claimed = self.claim(inputs.requester, options.origin.reservation);

        // An at-most-once run skips the disk check: it cannot be retried later, and its side
        // effects may matter more than its output.
        if !options.chain.at_most_once {
            self.check_disk()?;
        }

        let (registration, file_queries) =
            self.live.register((inputs.requester, id), &options.gate);
        let live = &registration.run;
        let gate = options.gate.clone();
        let count_start = self.count_run_start(inputs.requester, work, &options);

        let mut run = Box::pin(async {
            match work {
                Work::Job(job) => {
                    // A job of another node or a token holds its listings in memory while it is
                    // queued, so it needs a permit. With a reservation, the number of cores bounds
                    // that memory.
                    let is_limited =
                        options.origin.is_foreign || !options.chain.caller.has_owner_rights();
                    let _permit = if is_limited && options.origin.reservation.is_none() {
                        inputs
                            .count_listings(&self.listings.queued, &job.mounts)
                            .await
                    } else {
                        None
                    };
                    let trees = self.trees(&job.mounts, inputs).await?;
                    self.run_job(
                        job,
                        inputs,
                        trees,
                        options.meter,
                        options.origin,
                        options.gate,
                    )
                    .await?
                    .with_archive()
                    .await
                }
                Work::Native(job) => {
                    self.run_native(id, job, inputs, &options, live, file_queries)
                        .await
                }
                Work::Call(call) => self.call_agent(id, call, inputs, &options).await,
            }
        });

        // An interruption lets a native program end in its grace period. A kill does not wait for
        // that.
        let killed = listed.killed();
        let interruptible = async {
            let reason = tokio::select! {
                biased;
                reason = listed.interrupted() => reason,
                finished = &mut run => return finished,
            };
            // A native program gets its grace period, although its part runs again elsewhere.
            if matches!(work, Work::Native(_)) && gate.has_started() {
                gate.stop();
                let finished = (&mut run).await;
                // Return a result, because it keeps the last checkpoint on this host until the
                // requester has copied it.
                if work.checkpoint_policy().is_some() {
                    return finished;
                }
            }
            Err(reason)
        };

        let finished = tokio::select! {
            biased;
            never = count_start => match never {},
            reason = killed => Err(reason),
            finished = interruptible => finished,
        };

        if gate.has_started() {
            self.count_run_end(work, &finished);
        }
        let (outcome, wall_us, energy_mj) = outcome_of(&finished);
        self.services
            .metrics
            .count_task(outcome, wall_us, energy_mj);
        finished
    }

    /// Reads the live log of a native run. Before the run starts and after it ends, there is
    /// nothing new to read.
    pub(crate) async fn log(
        &self,
        key: RunKey,
        stream: LogStream,
        offset: u64,
    ) -> Result<Vec<u8>, Failure> {
        let Some(run) = self.live.get(&key) else {
            return Ok(Vec::new());
        };
        Ok(blocking(move || run.logs.read(stream, offset, LOG_BYTES_MAX)).await?)
    }

    /// Returns the priority that an account's jobs and model calls have on this host.
    ///
    /// # Errors
    /// Fails if the ledger cannot be read, or this node is not registered.
    pub fn priority(
        &self,
        account: &AccountId,
        purpose: Purpose,
    ) -> Result<SchedulingPriority, Failure> {
        let services = &self.services;
        let me = services
            .node(services.me())
            .ok_or_else(|| Failure::failed("the host is not registered"))?;
        Ok(services
            .ledger
            .reader()
            .read(|state| query::scheduling_priority(state, account, purpose, &me))?)
    }

    /// Returns the priority in this node's separate pool for its own WASI jobs, which needs no
    /// attestation.
    const fn own_wasi_priority(purpose: Purpose) -> SchedulingPriority {
        SchedulingPriority {
            purpose,
            ..DEFAULT_PRIORITY
        }
    }

    /// Returns why a job that gave way has no result.
    fn displaced_by(
        &self,
        Displacer {
            person, purpose, ..
        }: Displacer,
    ) -> Failure {
        let user = person.label(self.services.name_of(person.node));
        tracing::debug!(%user, %purpose, "a job gave way to one with a higher priority");
        Failure::displaced(format!("the job gave way to a job of {user} for {purpose}"))
    }

    /// Runs a job again to check a receipt. Returns `None` if the job is still running after about
    /// `fuel_max`.
    pub(crate) async fn rerun(
        &self,
        job: &Job,
        inputs: &Inputs,
        fuel_max: u64,
        origin: Origin,
    ) -> Result<Option<Finished<BlobLease>>, Failure> {
        let _permit = inputs
            .count_listings(&self.listings.checks, &job.mounts)
            .await;
        let trees = self.trees(&job.mounts, inputs).await?;

        // A check must not be skipped because the queue is full, so it tries until it gets a place.
        loop {
            let meter = FuelMeter::new(fuel_max);
            let run = Box::pin(self.run_job(
                job,
                inputs,
                trees.clone(),
                meter.clone(),
                origin,
                StartGate::default(),
            ));
            tokio::select! {
                finished = self.kill_switch.unless_denied(job.module.hash, run) => {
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
        job.check()
            .map_err(|error| Failure::declined(error.to_string()))?;
        check_listings(&job.mounts)?;

        let settings = &self.services.settings;
        let limits = [
            (
                "memory",
                job.limits.memory_bytes,
                self.services.resources.limits().memory_mib,
            ),
            ("max-output", job.limits.output_bytes, settings.output_mib),
        ];
        for (option, bytes, limit_mib) in limits {
            let mib = bytes.div_ceil(1 << 20);
            if mib > limit_mib {
                let reason =
                    format!("--{option} is {mib} MiB, but the host allows at most {limit_mib} MiB");
                return Err(Failure::declined(reason));
            }
        }
        Ok(())
    }

    /// Fails while the disk has no room for any output. The requester may try again as often as it
    /// likes.
    pub(crate) fn check_disk(&self) -> Result<(), Failure> {
        self.services
            .blobs
            .make_disk_room(0)
            .map_err(|error| match error {
                BlobError::DiskFull => Failure::unavailable(format!(
                    "the disk has less than {} MiB free (node.disk_resume_mib); free up disk space",
                    self.services.ledger.disk().limits().resume_bytes >> 20
                )),
                other => other.into(),
            })
    }

    /// Returns whether a freeze keeps this node from running any job.
    pub(crate) fn is_frozen(&self) -> bool {
        self.kill_switch.check_node_thawed().is_err()
    }

    fn disk_guard(&self) -> DiskGuard {
        let blobs = self.services.blobs.clone();
        DiskGuard::new(move |bytes| {
            let mib = bytes.div_ceil(1 << 20);
            let no_room = |error: BlobError| {
                SandboxError::Host(format!("cannot write {mib} MiB for the job: {error}"))
            };
            blobs.make_disk_room(bytes).map_err(no_room)
        })
    }

    async fn run_job(
        &self,
        job: &Job,
        inputs: &Inputs,
        trees: Vec<Tree>,
        meter: FuelMeter,
        origin: Origin,
        gate: StartGate,
    ) -> Result<Finished<BlobLease>, Failure> {
        let services = &self.services;
        let output = self.services.blobs.temp_file();
        let run = Run {
            job: job.clone(),
            module: inputs.path(&job.module.hash)?,
            stdin: inputs.path(&job.stdin.hash)?,
            mounts: trees,
            files: inputs.paths(),
            output: output.path().to_owned(),
            disk: self.disk_guard(),
            person: self.shareholder(inputs.requester, origin.token),
            reserved: self.reserved_ticket(inputs.requester, origin.reservation),
            priority: origin.priority,
            giving_way: origin.giving_way,
            is_foreign: origin.is_foreign,
            timeout: Duration::from_millis(services.settings.wall_ms),
            meter,
            gate,
        };

        let (execution, machine) = with_machine_usage(Box::pin(services.sandbox.run(run))).await;
        let execution = execution.map_err(|error| match error {
            SandboxError::Displaced(displacer) => self.displaced_by(displacer),
            other => other.into(),
        })?;

        let energy = self.energy.of_wasi(&execution, machine);
        let blobs = services.blobs.clone();
        let me = services.me();
        Ok(Finished {
            output: blocking(move || blobs.import_result(me, output.path())).await?,
            exit: execution.exit,
            fuel: execution.fuel,
            usage: None,
            wall_us: execution.wall_us,
            cpu_us: 0,
            compile_us: execution.compile_us,
            peak_memory_bytes: execution.peak_memory_bytes,
            energy,
        })
    }
}

/// Returns how a run counts in the metrics, with its wall time in µs and its energy in mJ.
fn outcome_of(finished: &Result<Finished, Failure>) -> (TaskOutcome, u64, u64) {
    match finished {
        Ok(finished) => {
            let outcome = match finished.exit {
                Exit::Code(0) => TaskOutcome::Completed,
                Exit::Stopped => TaskOutcome::Stopped,
                _ => TaskOutcome::Failed,
            };
            (outcome, finished.wall_us, finished.energy.energy_mj)
        }
        Err(failure) => {
            let outcome = match failure.code {
                FailureCode::Preempted | FailureCode::Displaced => TaskOutcome::Stopped,
                FailureCode::Frozen | FailureCode::Forbidden => TaskOutcome::Refused,
                code if code.retry() == Retry::Later => TaskOutcome::Refused,
                _ => TaskOutcome::Stopped,
            };
            (outcome, 0, 0)
        }
    }
}
