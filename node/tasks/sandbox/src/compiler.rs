//! Compiles each module once, in a confined worker process. One own and one foreign module can
//! compile at a time.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use hashlink::LruCache;
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::cache::{Cache, Code};
use crate::disk_guard::DiskGuard;
use crate::error::SandboxError;
use crate::launcher::Launcher;
use crate::process::{Death, Priority, Process, violation};
use crate::protocol::{CompileRequest, HostPath, ProcessLimits, Reply, Request};
use crate::timer::Timer;

/// Maximum size of the cache directory, in bytes.
const CACHE_BYTES_MAX: u64 = 2 << 30;
/// Maximum size of one module's compiled code, in bytes.
const CODE_BYTES_MAX: u64 = 1 << 30;
/// How many failed modules are remembered, so that the parts of one task do not each occupy the
/// compiler.
const FAILURES_MAX: usize = 256;
/// A failure is remembered this many times as long as it took, which bounds the module's share of
/// the compiler.
const FAILURE_BACKOFF: u32 = 20;
/// The longest time for which a failure is remembered. Its cause may have been a temporary
/// overload.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(3_600);

/// What to do about a module that is too complex for the compiler.
pub(crate) const SIMPLIFY: &str = "build it with optimisation, and split its largest functions";

/// The compiler and its cache.
pub(crate) struct Compiler {
    cache: Mutex<Cache>,
    /// Recent errors, and when each expires.
    failures: Mutex<LruCache<ModuleKey, (Instant, SandboxError)>>,
    /// Held while a module is compiled for this node.
    own_lock: Semaphore,
    /// Held while a module is compiled for another node. That can take long on a busy machine,
    /// because of its priority.
    foreign_lock: Semaphore,
    /// Notified when a compilation ends.
    compiled: Notify,
    /// One permit for each run that may wait for the compiler.
    waiting_slots: Semaphore,
    waiting_max: usize,
}

/// A module's hash and claimed size. A job with the wrong size must not cause a failure for other
/// jobs.
type ModuleKey = ([u8; 32], u64);

impl Compiler {
    pub(crate) fn new(cache_dir: &Path, waiting_max: usize) -> io::Result<Self> {
        Ok(Self {
            cache: Mutex::new(Cache::open(cache_dir, CACHE_BYTES_MAX)?),
            failures: Mutex::new(LruCache::new(FAILURES_MAX)),
            own_lock: Semaphore::new(1),
            foreign_lock: Semaphore::new(1),
            compiled: Notify::new(),
            waiting_slots: Semaphore::new(waiting_max),
            waiting_max,
        })
    }

    pub(crate) fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock()
    }

    /// Returns the number of runs whose module is not compiled yet.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting_max - self.waiting_slots.available_permits()
    }

    /// Returns the module's code and the time that this call spent compiling. If the future is
    /// dropped while it compiles, the next run that needs the module starts again.
    pub(crate) async fn code(
        &self,
        launcher: &Launcher,
        module: BlobRef,
        path: &Path,
        priority: Priority,
        disk: &DiskGuard,
    ) -> Result<(Code, Duration), SandboxError> {
        if let Some(cached) = self.lookup(module) {
            return cached;
        }

        let _waiting = self.waiting_slots.try_acquire().map_err(|_| {
            let waiting = self.waiting_max;
            SandboxError::Busy(format!(
                "the host is busy: {waiting} jobs wait for the compiler; try again later"
            ))
        })?;

        let lock = if priority == Priority::Own {
            &self.own_lock
        } else {
            &self.foreign_lock
        };
        let _compiling = tokio::select! {
            biased;
            cached = self.compiled_by_another(module) => return cached,
            lock = lock.acquire() => lock,
        };

        // The previous holder of the lock may have compiled this module.
        if let Some(cached) = self.lookup(module) {
            return cached;
        }

        let started = Instant::now();
        let result = self.compile(launcher, module, path, priority, disk).await;
        self.compiled.notify_waiters();
        Ok((result?, started.elapsed()))
    }

    async fn compiled_by_another(&self, module: BlobRef) -> Result<(Code, Duration), SandboxError> {
        loop {
            let compiled = self.compiled.notified();
            if let Some(cached) = self.lookup(module) {
                return cached;
            }
            compiled.await;
        }
    }

    fn lookup(&self, module: BlobRef) -> Option<Result<(Code, Duration), SandboxError>> {
        if let Some(code) = self.cache().get(&module.hash) {
            return Some(Ok((code, Duration::ZERO)));
        }
        let (expires, error) = self
            .failures
            .lock()
            .get(&(module.hash.0, module.size))?
            .clone();
        (Instant::now() < expires).then_some(Err(error))
    }

    /// Compiles a module, and remembers a failure that the module may have caused. An I/O error
    /// affects only this run.
    async fn compile(
        &self,
        launcher: &Launcher,
        module: BlobRef,
        path: &Path,
        priority: Priority,
        disk: &DiskGuard,
    ) -> Result<Code, SandboxError> {
        let limits = limits(module.size);
        let request = Request::Compile(CompileRequest {
            module,
            path: HostPath::new(path),
            limits,
        });
        let partial = RemoveOnDrop(self.cache().partial_path());
        let started = Instant::now();
        let mut death = None;

        let wall_s = 120 + 4 * limits.cpu_s;
        let too_slow = format!(
            "the compiler did not finish within its limit of {wall_s} s; try again, or on another \
             host"
        );
        let mut timer = Timer::new(Duration::from_secs(wall_s), too_slow);

        let compiling = async {
            let mut process = Process::start(launcher, limits, priority).await?;
            timer.pid = process.id();
            timer.limit(process.send(&request)).await?;
            let reply = timer.limit(process.receive()).await;
            death = process.death();
            match reply? {
                Reply::Compiled(length @ ..=CODE_BYTES_MAX) => {
                    timer
                        .limit(process.save(Vec::new(), length, &partial.0, disk))
                        .await
                }
                Reply::Compiled(length) => Err(SandboxError::Stopped(format!(
                    "its code has {length} bytes, but the limit is {CODE_BYTES_MAX}; build it for \
                     size, as with -Os"
                ))),
                other => Err(violation(format!("{other:?}"))),
            }
        };
        let outcome = compiling.await;

        let error = match outcome {
            Ok(content) => return self.store(module.hash, &partial.0, content),
            Err(error @ SandboxError::Host(_)) if death.is_none() => return Err(error),
            Err(SandboxError::Stopped(reason)) => {
                let advice = match death {
                    Some(Death::CpuLimit | Death::MemoryLimit) => format!("; {SIMPLIFY}"),
                    Some(Death::Other) | None => String::new(),
                };
                SandboxError::Stopped(format!(
                    "cannot compile the module of {} bytes: {reason}{advice}",
                    module.size
                ))
            }
            Err(error) => error,
        };

        // The longer a failed compilation took, the longer it is remembered.
        let expires = Instant::now() + (started.elapsed() * FAILURE_BACKOFF).min(FAILURE_AGE_MAX);
        self.failures
            .lock()
            .insert((module.hash.0, module.size), (expires, error.clone()));
        Err(error)
    }

    fn store(&self, module: Hash, file: &Path, content: BlobRef) -> Result<Code, SandboxError> {
        let mut cache = self.cache();
        // The other compiler may have finished the same module first.
        cache
            .get(&module)
            .map_or_else(|| cache.insert(module, file, content), Ok)
            .map_err(SandboxError::cannot("store the compiled module"))
    }
}

/// Returns the compiler's limits for a module. They grow with its size, so a small compile bomb is
/// stopped early.
///
/// Real programs need up to 4 s per MiB. Yosys (71 MiB) needs 110 s and 2 GiB.
fn limits(module_bytes: u64) -> ProcessLimits {
    ProcessLimits {
        cpu_s: (5 + (module_bytes >> 16)).min(600),
        memory_bytes: module_bytes
            .saturating_mul(64)
            .saturating_add(1 << 30)
            .min(4 << 30),
    }
}

struct RemoveOnDrop(PathBuf);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.0));
    }
}
