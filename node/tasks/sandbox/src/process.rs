//! The sandbox's end of the connection to one worker process.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use borsh::BorshSerialize;
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;
use rustix::process::Signal;
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe;

use crate::autogroup::Autogroup;
use crate::child::Child;
use crate::disk_guard::DiskGuard;
use crate::error::{SandboxError, printable};
use crate::launcher::Launcher;
use crate::protocol::{ProcessLimits, REPLY_BYTES_MAX, Reply, frame};

/// Size of the pieces in which a worker's output is hashed and written, in bytes.
const CHUNK_BYTES: u64 = 256 << 10;
/// How much of a crashed worker's stderr is read, in bytes.
const STDERR_BYTES_MAX: u64 = 2_048;
/// What Rust and wasmtime print when an allocation fails.
const OUT_OF_MEMORY: [&str; 2] = ["memory allocation of", "out of memory"];

/// The CPU priority of a worker. Every worker yields to the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// The worker shares the CPU time of the node's session.
    Own,
    /// The worker yields to all programs. It may start before the kernel has accepted that; see
    /// [`crate::autogroup`].
    Foreign,
    /// The worker yields to all programs from its start.
    ForeignAtOnce,
}

/// Why a worker ended too early.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Death {
    CpuLimit,
    MemoryLimit,
    /// It crashed, or something else killed it.
    Other,
}

/// A running worker. Dropping it kills the process. A worker can block any method forever, so
/// callers set a timeout.
pub(crate) struct Process {
    child: Child,
    stdin: pipe::Sender,
    stdout: BufReader<pipe::Receiver>,
    stderr: Option<pipe::Receiver>,
    limits: ProcessLimits,
    death: Option<Death>,
    /// Present until the worker is known to have the lowest priority.
    autogroup: Option<Autogroup>,
}

impl Process {
    /// Starts a worker, which then waits for a request with these limits. This needs no timeout,
    /// and its delay is not the job's fault.
    pub(crate) async fn start(
        launcher: &Launcher,
        limits: ProcessLimits,
        priority: Priority,
    ) -> Result<Self, SandboxError> {
        let is_foreign = priority != Priority::Own;
        let worker = launcher
            .launch(is_foreign)
            .await
            .map_err(SandboxError::cannot("start a sandbox worker"))?;
        let child = worker.child;

        let autogroup = if is_foreign {
            child.id().and_then(Autogroup::open)
        } else {
            None
        };
        if let (Some(autogroup), Priority::ForeignAtOnce) = (&autogroup, priority) {
            autogroup.wait_until_lowered().await;
        }

        Ok(Self {
            child,
            stdin: worker.stdin,
            stdout: BufReader::new(worker.stdout),
            stderr: Some(worker.stderr),
            limits,
            death: None,
            autogroup,
        })
    }

    pub(crate) fn id(&self) -> Option<u32> {
        self.child.id()
    }

    /// Suspends or continues the worker.
    pub(crate) fn set_suspended(&self, is_suspended: bool) {
        self.child.signal(if is_suspended {
            Signal::STOP
        } else {
            Signal::CONT
        });
    }

    /// Returns the cause, if a call has failed because the worker ended too early.
    pub(crate) const fn death(&self) -> Option<Death> {
        self.death
    }

    pub(crate) async fn send(
        &mut self,
        message: &(impl BorshSerialize + Sync),
    ) -> Result<(), SandboxError> {
        match self.stdin.write_all(&frame(message)).await {
            Ok(()) => Ok(()),
            Err(_) => Err(self.cause_of_death().await),
        }
    }

    /// Returns the next reply. [`Reply::Failed`] becomes an error.
    pub(crate) async fn receive(&mut self) -> Result<Reply, SandboxError> {
        let bytes = self.read_frame(REPLY_BYTES_MAX).await?;
        // Keep trying to lower the worker's priority until that has succeeded.
        if self.autogroup.as_ref().is_some_and(Autogroup::lower) {
            self.autogroup = None;
        }
        match decode(&bytes, REPLY_BYTES_MAX).map_err(violation)? {
            Reply::Failed(error) => Err(error.sanitized()),
            reply => Ok(reply),
        }
    }

    /// Reads a length of at most `bytes_max`, and then that many bytes.
    pub(crate) async fn read_frame(&mut self, bytes_max: usize) -> Result<Vec<u8>, SandboxError> {
        let mut length = [0; 4];
        self.read(&mut length).await?;
        let length = u32::from_le_bytes(length) as usize;
        if length > bytes_max {
            return Err(violation(format!(
                "a message has {length} bytes, but the limit is {bytes_max}"
            )));
        }
        let mut bytes = vec![0; length];
        self.read(&mut bytes).await?;
        Ok(bytes)
    }

    /// Creates a file that holds `prefix` and the next `length` bytes from the worker.
    pub(crate) async fn save(
        &mut self,
        prefix: Vec<u8>,
        length: u64,
        path: &Path,
        disk: &DiskGuard,
    ) -> Result<BlobRef, SandboxError> {
        let failed =
            |error| SandboxError::Host(format!("cannot write {}: {error}", path.display()));
        let mut file = File::create(path).await.map_err(failed)?;
        let mut hasher = blake3::Hasher::new();
        let mut chunk = prefix;
        let mut left = length;

        while left > 0 || !chunk.is_empty() {
            let start = chunk.len();
            disk.make_room(left.saturating_add(start as u64))?;
            let count = left.min(CHUNK_BYTES);
            chunk.resize(start + count as usize, 0);
            self.read(&mut chunk[start..]).await?;
            hasher.update(&chunk);
            file.write_all(&chunk).await.map_err(failed)?;
            chunk.clear();
            left -= count;
        }

        file.flush().await.map_err(failed)?;
        Ok(BlobRef {
            hash: Hash(*hasher.finalize().as_bytes()),
            size: hasher.count(),
        })
    }

    async fn read(&mut self, bytes: &mut [u8]) -> Result<(), SandboxError> {
        match self.stdout.read_exact(bytes).await {
            Ok(_) => Ok(()),
            Err(_) => Err(self.cause_of_death().await),
        }
    }

    /// Waits for a worker that closed its pipes too early, and explains why it ended.
    async fn cause_of_death(&mut self) -> SandboxError {
        self.death = Some(Death::Other);

        let mut stderr = Vec::new();
        if let Some(pipe) = self.stderr.take() {
            drop(pipe.take(STDERR_BYTES_MAX).read_to_end(&mut stderr).await);
        }
        let stderr = printable(&String::from_utf8_lossy(&stderr));
        let status = match self.child.wait().await {
            Ok(status) => status,
            Err(error) => return SandboxError::cannot("wait for the sandbox worker")(error),
        };

        let cpu_s = self.limits.cpu_s;
        if status.signal() == Some(Signal::XCPU.as_raw()) {
            self.death = Some(Death::CpuLimit);
            SandboxError::Stopped(format!(
                "the sandbox worker needs more than its limit of {cpu_s} s of CPU time"
            ))
        } else if OUT_OF_MEMORY.iter().any(|text| stderr.contains(text)) {
            self.death = Some(Death::MemoryLimit);
            SandboxError::Stopped(self.limits.memory_exceeded())
        } else if status.signal() == Some(Signal::KILL.as_raw()) {
            let reason = "the sandbox worker was killed, perhaps because its host ran out of \
                memory; try again";
            SandboxError::Stopped(reason.to_owned())
        } else {
            SandboxError::Host(
                format!("the sandbox worker ended unexpectedly ({status}) {stderr}")
                    .trim()
                    .to_owned(),
            )
        }
    }
}

/// Returns the error for a worker that does not follow the protocol.
pub(crate) fn violation(reason: impl std::fmt::Display) -> SandboxError {
    SandboxError::Host(printable(&format!(
        "invalid reply from the sandbox worker: {reason}"
    )))
}
