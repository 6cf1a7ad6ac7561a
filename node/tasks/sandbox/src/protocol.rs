//! Messages between the sandbox and a worker process, sent over the worker's stdin and stdout.
//!
//! A message is a 4-byte little-endian length and a Borsh value. The sandbox sends one [`Request`].
//! The worker sends [`Reply`] messages, and after the last one a stream of bytes: the compiled code
//! or the output archive.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::job::Job;

use crate::error::SandboxError;

/// Maximum size of an encoded [`Reply`], in bytes.
pub(crate) const REPLY_BYTES_MAX: usize = 4_096;

#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) enum Request {
    Compile(CompileRequest),
    Execute(Box<ExecuteRequest>),
}

#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub(crate) struct CompileRequest {
    pub(crate) module: BlobRef,
    pub(crate) path: HostPath,
    pub(crate) limits: ProcessLimits,
}

#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub(crate) struct ExecuteRequest {
    pub(crate) job: Job,
    /// The compiled module.
    pub(crate) code: HostPath,
    /// The hash of `code`, if the worker must verify it.
    pub(crate) checksum: Option<Hash>,
    pub(crate) stdin: HostPath,
    /// The encoded tree of each mount.
    pub(crate) trees: Vec<Vec<u8>>,
    pub(crate) files: BTreeMap<Hash, HostPath>,
    pub(crate) granted: u64,
    /// True if the worker sends [`Reply::Ready`] before it calls the program.
    pub(crate) is_held: bool,
    pub(crate) limits: ProcessLimits,
}

/// Resource limits that the kernel enforces on a worker.
#[derive(Clone, Copy, BorshSerialize, BorshDeserialize)]
pub(crate) struct ProcessLimits {
    pub(crate) cpu_s: u64,
    pub(crate) memory_bytes: u64,
}

impl ProcessLimits {
    /// Describes a failed allocation.
    pub(crate) fn memory_exceeded(self) -> String {
        format!(
            "the sandbox worker needs more than its limit of {} MiB of memory",
            self.memory_bytes >> 20
        )
    }
}

#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(crate) enum Reply {
    /// The program has used this much fuel so far.
    Progress(u64),
    /// The program has used this much fuel, which is more than its grant. It waits for a message
    /// with the new grant.
    Paused(u64),
    /// The program has ended. The output archive follows.
    Finished {
        fuel: u64,
        peak_memory_bytes: u64,
    },
    /// This many bytes of compiled code follow.
    Compiled(u64),
    /// The compiled code is missing, damaged or from another version. The text says which.
    BadCode(String),
    Failed(SandboxError),
    /// The module is instantiated. The worker waits for a message with the start time on the boot
    /// clock.
    Ready,
    Started {
        boot_us: i64,
    },
}

/// A path on the host, which need not be UTF-8.
#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub(crate) struct HostPath(Vec<u8>);

impl HostPath {
    pub(crate) fn new(path: &Path) -> Self {
        Self(path.as_os_str().as_bytes().to_vec())
    }

    pub(crate) fn as_path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.0))
    }
}

/// Encodes a message with its length.
pub(crate) fn frame(message: &impl BorshSerialize) -> Vec<u8> {
    encode(&encode(message))
}
