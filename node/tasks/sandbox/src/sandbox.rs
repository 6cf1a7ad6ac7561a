//! The async front end, which schedules runs and supervises their worker processes.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mesh30k_ledger::types::Hash;
use mesh30k_tasks_core::host::queue::Claim;
use mesh30k_tasks_core::order::IN_PROGRESS_MAX;
use mesh30k_types::blob::Tree;
use mesh30k_types::job::JobError;
use mesh30k_types::native::Capacity;
use tokio::sync::Semaphore;

use crate::cache::Code;
use crate::compiler::Compiler;
use crate::error::{SandboxError, printable};
use crate::hold;
use crate::launcher::Launcher;
use crate::output;
use crate::pool::{Grant, Pool};
use crate::process::{Priority, Process, violation};
use crate::protocol::{ExecuteRequest, HostPath, ProcessLimits, Reply, Request};
use crate::run::{Execution, Run};
use crate::throttle::WorkerThrottle;
use crate::timer::Timer;
use crate::watchdog::Watchdog;

/// How many runs may wait for each slot. The same number may wait for the compiler.
const WAITING_PER_SLOT: usize = 64;
/// How many paused runs per slot may release their slot. Paused runs keep their memory, so further
/// ones must keep their slot, which bounds the total memory.
const PARKED_PER_SLOT: usize = 2;
/// Memory for a worker's own use, in bytes: the stack, the runtime and the index of the mounts.
const WORKER_MEMORY_BYTES: u64 = 512 << 20;

/// The configuration of a [`Sandbox`].
#[derive(Debug, Clone)]
pub struct SandboxSettings {
    /// The program and arguments of a process that calls [`crate::worker::main`]. The sandbox may
    /// append an argument.
    pub worker: Vec<OsString>,
    /// The directory for compiled modules. Its content runs as machine code, so only this node may
    /// write to it.
    pub cache_dir: PathBuf,
    /// How many of the node's own jobs run at once. 0 is treated as 1.
    pub parallel: usize,
    /// What foreign jobs and native jobs may hold together.
    pub machine: Capacity,
    /// The memory of all foreign jobs together, in bytes. A job counts with its limits on memory
    /// and output.
    pub foreign_memory_bytes: u64,
    /// Whether a foreign job pauses while the owner's programs need its core.
    pub backs_off_when_busy: bool,
}

/// The current use of the slots for own jobs, or of those for foreign jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    pub slots: u32,
    /// Runs that hold a slot.
    pub running: u32,
    /// Runs that wait for a slot or for the compiler.
    pub waiting: u32,
}

/// Runs jobs in confined worker processes. An idle sandbox has no worker, and after a few seconds
/// no other process either.
pub struct Sandbox {
    launcher: Launcher,
    compiler: Compiler,
    own: Arc<Pool>,
    shared: Arc<Pool>,
    /// True while other programs need the machine's cores.
    is_machine_busy: AtomicBool,
    backs_off_when_busy: bool,
    parked: Semaphore,
}

impl Sandbox {
    /// Creates a sandbox. It has one slot for foreign jobs until [`Self::offer`] is called.
    ///
    /// # Errors
    /// Fails if the worker command is empty, or the cache directory cannot be created or read.
    pub fn new(settings: SandboxSettings) -> io::Result<Self> {
        let parallel = settings.parallel.clamp(1, usize::from(u16::MAX));
        let own = Capacity {
            cpus: u32::try_from(parallel).unwrap_or(u32::MAX),
            ..Capacity::default()
        };
        let machine = settings.machine;
        let memory_bytes = settings.foreign_memory_bytes.min(machine.memory_bytes);
        let offered = Capacity {
            cpus: 1,
            memory_bytes,
            ..machine
        };

        // A distant requester needs as many queued runs on a small machine as on a large one.
        let shared_waiting_max = (machine.cpus as usize * WAITING_PER_SLOT).max(IN_PROGRESS_MAX);

        Ok(Self {
            launcher: Launcher::new(&settings.worker)?,
            compiler: Compiler::new(&settings.cache_dir, parallel * WAITING_PER_SLOT)?,
            own: Pool::new(own, Capacity::default(), parallel * WAITING_PER_SLOT),
            shared: Pool::new(machine, offered, shared_waiting_max),
            is_machine_busy: AtomicBool::new(false),
            backs_off_when_busy: settings.backs_off_when_busy,
            parked: Semaphore::new(parallel * PARKED_PER_SLOT),
        })
    }

    /// Describes how this system confines the workers, in addition to WebAssembly's own isolation.
    pub fn confinement(&self) -> &'static str {
        crate::worker::confinement()
    }

    /// Returns whether a run of this module can start without compiling.
    pub fn is_compiled(&self, module: &Hash) -> bool {
        self.compiler.cache().contains(module)
    }

    /// Returns the current load of the node's own jobs.
    pub fn load(&self) -> Load {
        self.load_of(&self.own, false)
    }

    /// Returns the slots for foreign jobs, and the load of the pool that they share with native
    /// jobs.
    pub fn foreign_load(&self) -> Load {
        self.load_of(&self.shared, true)
    }

    /// Returns the pool that foreign jobs share with native jobs.
    pub const fn pool(&self) -> &Arc<Pool> {
        &self.shared
    }

    /// Returns where a job waits, and what it holds. A job that wants more memory than its pool has
    /// gets all of it.
    pub fn pool_and_needs(&self, wanted_bytes: u64, is_foreign: bool) -> (&Arc<Pool>, Capacity) {
        let pool = if is_foreign { &self.shared } else { &self.own };
        let memory_bytes = wanted_bytes.min(pool.capacity(is_foreign).memory_bytes);
        (
            pool,
            Capacity {
                cpus: 1,
                memory_bytes,
                gpus: 0,
            },
        )
    }

    /// Sets how many cores foreign jobs may use, which is at least 1. Surplus jobs are suspended
    /// until cores are free.
    pub fn offer(&self, slots: u32, is_machine_busy: bool) {
        self.is_machine_busy
            .store(is_machine_busy, Ordering::Relaxed);
        self.shared.offer(slots.max(1));
    }

    fn load_of(&self, pool: &Pool, is_foreign: bool) -> Load {
        let demand = pool.demand();
        let compiling = u32::try_from(self.compiler.waiting()).unwrap_or(u32::MAX);
        Load {
            slots: pool.capacity(is_foreign).cpus,
            running: demand.running,
            waiting: demand.waiting.saturating_add(compiling),
        }
    }

    /// Runs a job and writes its output archive to `run.output`. Dropping the future kills the
    /// worker.
    ///
    /// A paused run has no timeout. The caller decides how long it may wait for fuel.
    pub async fn run(&self, run: Run) -> Result<Execution, SandboxError> {
        run.job.check().map_err(|error| match error {
            JobError::Engine(_) => SandboxError::Stopped(error.to_string()),
            _ => SandboxError::BadModule(error.to_string()),
        })?;

        let module = run.job.module;
        // The compiler sends no reply while it works, so its priority cannot be lowered later.
        let priority = if run.is_foreign {
            Priority::ForeignAtOnce
        } else {
            Priority::Own
        };

        let mut load_error = String::new();
        // The second attempt compiles the module again.
        for _ in 0..2 {
            let (code, compile_time) = self
                .compiler
                .code(&self.launcher, module, &run.module, priority, &run.disk)
                .await?;
            match Box::pin(self.execute(&run, &code)).await? {
                Ok(execution) => {
                    self.compiler.cache().confirm(&module.hash, &code);
                    return Ok(Execution {
                        compile_us: micros(compile_time),
                        ..execution
                    });
                }
                Err(reason) => {
                    self.compiler.cache().discard(&module.hash, &code);
                    load_error = reason;
                }
            }
        }
        Err(SandboxError::Host(format!(
            "cannot load the module after compiling it again: {load_error}"
        )))
    }

    /// Runs compiled code. The inner error is the reason why the worker cannot load it.
    async fn execute(
        &self,
        run: &Run,
        code: &Code,
    ) -> Result<Result<Execution, String>, SandboxError> {
        let limits = run.job.limits;
        let grant = self.acquire(run).await?;
        run.gate.thawed().await;
        run.gate.start()?;

        let too_slow = format!(
            "the program ran longer than this host's limit of {:?}; split the input, or raise the \
             host's `tasks.wall_ms`",
            run.timeout
        );
        let mut timer = Timer::new(run.timeout, too_slow);

        let request = request(run, code);
        let mut process =
            Process::start(&self.launcher, request.limits, self.priority(run)).await?;
        timer.pid = process.id();
        timer
            .limit(process.send(&Request::Execute(request)))
            .await?;

        // The worker is not trusted, so any reply that claims more fuel than the limit is a
        // violation.
        let mut watchdog = Watchdog::new(process.id());
        let mut throttle = (run.is_foreign && self.backs_off_when_busy).then(WorkerThrottle::new);
        loop {
            let reply = tokio::select! {
                biased;
                reply = timer.limit(process.receive()) => reply?,
                error = watchdog.overrun(run.meter.used()) => return Err(error),
                displacer = grant.displaced() => return Err(SandboxError::Displaced(displacer)),
            };

            match reply {
                Reply::Progress(used) if used <= limits.fuel => {
                    run.meter.record(used);

                    if let Some(throttle) = &mut throttle {
                        tokio::select! {
                            biased;
                            () = throttle.yield_to_owner(&process) => {}
                            displacer = grant.displaced() => {
                                return Err(SandboxError::Displaced(displacer));
                            }
                        }
                    }

                    // The core may be wanted by a more important job, or by the owner. Even at the
                    // lowest priority, a worker per core takes a noticeable share of a machine.
                    if grant.park_if_wanted() {
                        process.set_suspended(true);
                        run.gate.parked_until(grant.resume()).await;
                        process.set_suspended(false);
                    }

                    // A WASI program has no effects, so a freeze can wait for its next report,
                    // about 50 ms later.
                    if run.gate.is_frozen() {
                        process.set_suspended(true);
                        run.gate.thawed().await;
                        process.set_suspended(false);
                    }
                }
                Reply::Paused(used) if used <= limits.fuel => {
                    run.meter.record(used);
                    run.gate.parked_until(self.pause(run, &grant)).await;
                    timer.limit(process.send(&run.meter.granted())).await?;
                }
                Reply::Finished {
                    fuel,
                    peak_memory_bytes,
                } if fuel <= limits.fuel => {
                    run.meter.record(fuel);
                    let (exit, output) = timer
                        .limit(output::receive(
                            &mut process,
                            &limits,
                            &run.output,
                            &run.disk,
                        ))
                        .await?;
                    let wall_us = micros(timer.used());
                    let peak_memory_bytes = peak_memory_bytes.min(limits.memory_bytes);
                    return Ok(Ok(Execution {
                        exit,
                        fuel,
                        output,
                        wall_us,
                        compile_us: 0,
                        peak_memory_bytes,
                    }));
                }
                Reply::Ready => hold::start(&mut process, &run.gate, &grant, &mut timer).await?,
                Reply::BadCode(reason) => return Ok(Err(printable(&reason))),
                other => return Err(violation(format!("{other:?}"))),
            }
        }
    }

    /// Waits for a core and for memory.
    async fn acquire(&self, run: &Run) -> Result<Grant, SandboxError> {
        let Run {
            person,
            priority,
            is_foreign,
            giving_way,
            ..
        } = *run;
        let wanted_bytes = run
            .job
            .limits
            .memory_bytes
            .saturating_add(run.job.limits.output_bytes);
        let (pool, needs) = self.pool_and_needs(wanted_bytes, is_foreign);
        pool.acquire(
            Claim {
                person,
                priority,
                needs,
                gpu_share_bytes: None,
                is_foreign,
                giving_way,
            },
            run.reserved,
        )
        .await
    }

    fn priority(&self, run: &Run) -> Priority {
        match (run.is_foreign, self.is_machine_busy.load(Ordering::Relaxed)) {
            (false, _) => Priority::Own,
            // Waiting for the kernel's rate limit would allow an idle machine only ten jobs per
            // second.
            (true, false) => Priority::Foreign,
            (true, true) => Priority::ForeignAtOnce,
        }
    }

    /// Waits for more fuel. Meanwhile another run may use the slot.
    async fn pause(&self, run: &Run, grant: &Grant) {
        let mut refuelled = std::pin::pin!(run.meter.wait_for_grant());
        let _parked = tokio::select! {
            biased;
            () = &mut refuelled => return,
            parked = self.parked.acquire() => parked,
        };
        grant.park();
        refuelled.await;
        // The run is parked until it has a slot, which bounds the number of resumed runs in the
        // queue.
        grant.resume().await;
    }
}

fn request(run: &Run, code: &Code) -> Box<ExecuteRequest> {
    let limits = run.job.limits;
    // A file's buffer can be up to three times as large as the file.
    let data_bytes = limits
        .memory_bytes
        .saturating_add(limits.output_bytes.saturating_mul(3));
    Box::new(ExecuteRequest {
        job: run.job.clone(),
        code: HostPath::new(&code.path),
        checksum: code.checksum_to_verify(),
        stdin: HostPath::new(&run.stdin),
        trees: run.mounts.iter().map(Tree::to_bytes).collect(),
        files: run
            .files
            .iter()
            .map(|(hash, path)| (*hash, HostPath::new(path)))
            .collect(),
        granted: run.meter.granted(),
        is_held: run.gate.progress().is_some(),
        limits: ProcessLimits {
            cpu_s: run.timeout.as_secs().saturating_add(2),
            memory_bytes: data_bytes.saturating_add(WORKER_MEMORY_BYTES),
        },
    })
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
