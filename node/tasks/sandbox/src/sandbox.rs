//! The async front end, which schedules runs and supervises their worker processes.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::Tree;
use mesh30k_types::job::JobError;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::cache::Code;
use crate::compiler::Compiler;
use crate::error::{SandboxError, printable};
use crate::launcher::Launcher;
use crate::output;
use crate::process::{Process, violation};
use crate::protocol::{ExecuteRequest, HostPath, ProcessLimits, Reply, Request};
use crate::run::{Execution, Run};
use crate::slots::{Slot, Slots};
use crate::watchdog::Watchdog;

/// How many runs may wait for each slot. The same number may wait for the compiler.
const WAITING_PER_SLOT: usize = 64;
/// How many paused runs per slot may give up their slot. They keep their memory, so further ones keep their slot.
const PARKED_PER_SLOT: usize = 2;
/// Memory for a worker's own use, in bytes: the stack, the runtime and the index of the mounts.
const WORKER_MEMORY_BYTES: u64 = 512 << 20;

/// The configuration of a [`Sandbox`].
#[derive(Debug, Clone)]
pub struct SandboxSettings {
    /// The program and arguments of a process that calls [`crate::worker::main`].
    pub worker: Vec<OsString>,
    /// The directory for compiled modules. Its content runs as machine code, so only this node may write to it.
    pub cache_dir: PathBuf,
    /// How many jobs run at once. 0 is treated as 1.
    pub parallel: usize,
}

/// The current use of a [`Sandbox`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    pub slots: u32,
    /// Runs that hold a slot.
    pub running: u32,
    /// Runs that wait for a slot or for the compiler.
    pub waiting: u32,
}

/// Runs jobs in confined worker processes. An idle sandbox has no worker.
pub struct Sandbox {
    launcher: Launcher,
    compiler: Compiler,
    slots: Arc<Slots>,
    parked: Semaphore,
    parallel: usize,
}

impl Sandbox {
    /// Creates a sandbox.
    ///
    /// # Errors
    /// Fails if the worker command is empty, or the cache directory cannot be created or read.
    pub fn new(settings: SandboxSettings) -> io::Result<Self> {
        let parallel = settings.parallel.clamp(1, usize::from(u16::MAX));
        Ok(Self {
            launcher: Launcher::new(&settings.worker)?,
            compiler: Compiler::new(&settings.cache_dir, parallel * WAITING_PER_SLOT)?,
            slots: Slots::new(parallel, parallel * WAITING_PER_SLOT),
            parked: Semaphore::new(parallel * PARKED_PER_SLOT),
            parallel,
        })
    }

    /// Describes how this system confines the workers, in addition to WebAssembly's own isolation.
    #[must_use]
    pub fn confinement(&self) -> &'static str {
        crate::worker::confinement()
    }

    /// Returns whether a run of this module can start without compiling.
    #[must_use]
    pub fn is_compiled(&self, module: &Hash) -> bool {
        self.compiler.cache().contains(module)
    }

    /// Returns the current load.
    #[must_use]
    pub fn load(&self) -> Load {
        let (running, queued) = self.slots.counts();
        let count = |value| u32::try_from(value).unwrap_or(u32::MAX);
        Load { slots: count(self.parallel), running: count(running), waiting: count(queued + self.compiler.waiting()) }
    }

    /// Runs a job and writes its output archive to `run.output`. Dropping the future kills the worker.
    ///
    /// A paused run has no timeout. The caller decides how long it may wait for fuel.
    ///
    /// # Errors
    /// Returns a [`SandboxError`] if the job has no result.
    pub async fn run(&self, run: Run) -> Result<Execution, SandboxError> {
        run.job.check().map_err(|error| match error {
            JobError::Engine(_) => SandboxError::Stopped(error.to_string()),
            _ => SandboxError::BadModule(error.to_string()),
        })?;
        let module = run.job.module;
        let mut load_error = String::new();
        // The second attempt compiles the module again.
        for _ in 0..2 {
            let (code, compile_time) = self.compiler.code(&self.launcher, module, &run.module).await?;
            match Box::pin(self.execute(&run, &code)).await? {
                Ok(execution) => {
                    self.compiler.cache().confirm(&module.hash, &code);
                    return Ok(Execution { compile_us: micros(compile_time), ..execution });
                }
                Err(reason) => {
                    self.compiler.cache().discard(&module.hash, &code);
                    load_error = reason;
                }
            }
        }
        Err(SandboxError::Host(format!("cannot load the module after compiling it again: {load_error}")))
    }

    /// Runs compiled code. The inner error is the reason why the worker cannot load it.
    async fn execute(&self, run: &Run, code: &Code) -> Result<Result<Execution, String>, SandboxError> {
        let mut slot = self.slots.acquire(run.priority).await?;
        let mut timer = Timer { limit: run.timeout, used: Duration::ZERO };
        let mut process = timer.limit(Process::start(&self.launcher, &request(run, code))).await?;
        let limits = run.job.limits;
        let mut watchdog = Watchdog::new(process.id());
        loop {
            let reply = tokio::select! {
                biased;
                reply = timer.limit(process.receive()) => reply?,
                error = watchdog.overrun(run.meter.used()) => return Err(error),
            };
            match reply {
                Reply::Progress(used) if used <= limits.fuel => run.meter.record(used),
                Reply::Paused(used) if used <= limits.fuel => {
                    run.meter.record(used);
                    slot = self.pause(run, slot).await?;
                    timer.limit(process.send(&run.meter.granted())).await?;
                }
                Reply::Finished { fuel, peak_memory_bytes } if fuel <= limits.fuel => {
                    run.meter.record(fuel);
                    let (exit, output) = timer.limit(output::receive(&mut process, &limits, &run.output)).await?;
                    let (wall_us, peak_memory_bytes) = (micros(timer.used), peak_memory_bytes.min(limits.memory_bytes));
                    return Ok(Ok(Execution { exit, fuel, output, wall_us, compile_us: 0, peak_memory_bytes }));
                }
                Reply::BadCode(reason) => return Ok(Err(printable(&reason))),
                other => return Err(violation(format!("{other:?}"))),
            }
        }
    }

    /// Waits for more fuel. Meanwhile another run may use the slot.
    async fn pause(&self, run: &Run, slot: Slot) -> Result<Slot, SandboxError> {
        let mut granted = std::pin::pin!(run.meter.wait_for_grant());
        let _parked = tokio::select! {
            biased;
            () = &mut granted => return Ok(slot),
            parked = self.parked.acquire() => parked,
        };
        drop(slot);
        granted.await;
        // The run is parked until it has a slot, which bounds the number of resumed runs in the queue.
        self.slots.resume().await
    }
}

fn request(run: &Run, code: &Code) -> Request {
    let limits = run.job.limits;
    // A file's buffer can be up to three times as large as the file.
    let data_bytes = limits.memory_bytes.saturating_add(limits.output_bytes.saturating_mul(3));
    Request::Execute(Box::new(ExecuteRequest {
        job: run.job.clone(),
        code: HostPath::new(&code.path),
        checksum: code.checksum_to_verify(),
        stdin: HostPath::new(&run.stdin),
        trees: run.mounts.iter().map(Tree::to_bytes).collect(),
        files: run.files.iter().map(|(hash, path)| (*hash, HostPath::new(path))).collect(),
        granted: run.meter.granted(),
        limits: ProcessLimits {
            cpu_s: run.timeout.as_secs().saturating_add(2),
            memory_bytes: data_bytes.saturating_add(WORKER_MEMORY_BYTES),
        },
    }))
}

/// A timeout that is shared by several steps, and does not count the time between them.
struct Timer {
    limit: Duration,
    used: Duration,
}

impl Timer {
    async fn limit<T>(&mut self, step: impl Future<Output = Result<T, SandboxError>>) -> Result<T, SandboxError> {
        let started = Instant::now();
        // `timeout` lets a step finish that is ready at once, so it alone would not stop a worker that keeps sending.
        let result = match self.limit.checked_sub(self.used) {
            Some(left) => timeout(left, step).await.ok(),
            None => None,
        };
        self.used += started.elapsed();
        result.unwrap_or_else(|| {
            Err(SandboxError::Stopped(format!(
                "the program ran longer than this host's limit of {:?}; split the input, or raise the host's \
                 `tasks.wall_ms`",
                self.limit
            )))
        })
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
