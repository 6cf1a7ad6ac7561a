//! Sandboxed jobs: deterministic functions from files to files.

use std::collections::BTreeMap;
use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::blob::{BlobRef, check_path};
use crate::host_dir::HostDirError;
use crate::native::{ENVIRONMENT_BYTES_MAX, LAYERS_MAX};

/// Version of the sandbox's behaviour. Increase it with any change that can alter a job's output or
/// fuel, such as a new wasmtime release series. Nodes run and verify only jobs of their own
/// version.
pub const ENGINE_VERSION: u32 = 3;
/// Maximum size of a WebAssembly module, in bytes.
pub const MODULE_BYTES_MAX: u64 = 128 << 20;
/// Maximum size of an encoded job, in bytes. Nearly all of it is arguments and environment.
pub const JOB_BYTES_MAX: usize = 128 << 10;
/// Maximum number of mounts in a job.
pub const MOUNTS_MAX: usize = 16;
/// The writable directory whose files are part of a job's output.
pub const OUTPUT_DIR: &str = "/out";
/// The writable directory whose files are discarded.
pub const TEMP_DIR: &str = "/tmp";

/// One run of a WASI preview 1 command. The same job gives the same output and uses the same fuel
/// on every host.
///
/// The program's clock follows its fuel, and its random numbers follow from [`Job::hash`].
#[derive(Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Job {
    /// The [`ENGINE_VERSION`] of the requester.
    pub engine: u32,
    pub module: BlobRef,
    /// The command line, starting with the program's name.
    pub args: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub stdin: BlobRef,
    pub mounts: Vec<Mount>,
    pub limits: Limits,
}

/// A read-only directory in a job's file system.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(deny_unknown_fields)]
pub struct Mount {
    /// The absolute path at which the program sees the directory. It may be `/`. Mounts may be
    /// nested; where two of them have the same file, the later one wins.
    pub path: String,
    /// The encoded directory tree.
    pub tree: BlobRef,
}

/// The resources that a job may use. They are part of the job, so reaching one has the same result
/// on every host.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// Fuel. One unit is about one WebAssembly instruction, and one core uses several billion per
    /// second.
    pub fuel: u64,
    /// Size of the program's memory, in bytes.
    pub memory_bytes: u64,
    /// Total size of stdout, stderr and the files in the writable directories, in bytes.
    pub output_bytes: u64,
}

impl Default for Limits {
    /// About ten minutes of one core, 1 GiB of memory and 256 MiB of output.
    fn default() -> Self {
        Self {
            fuel: 3_000_000_000_000,
            memory_bytes: 1 << 30,
            output_bytes: 256 << 20,
        }
    }
}

/// The reason why a job is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    #[error(
        "the job is for sandbox version {0}, but this node has version {ENGINE_VERSION}; update \
         the older node"
    )]
    Engine(u32),
    #[error(
        "the module has {0} bytes, but the limit is {MODULE_BYTES_MAX}; strip it, and mount its \
         data as files"
    )]
    ModuleTooLarge(u64),
    #[error(
        "the arguments and environment have {0} bytes, but the limit is {JOB_BYTES_MAX}; pass the \
         data in a file"
    )]
    TooLarge(usize),
    #[error(
        "an argument or environment variable contains a NUL byte, or a variable's name is empty or \
         contains `=`"
    )]
    Text,
    #[error(
        "the checkpoint path {0:?} is not below the working directory; use a relative path such as \
         ckpt"
    )]
    CheckpointPath(String),
    #[error("the checkpoint interval is {0} ms, but must be at least 1 s")]
    CheckpointInterval(u64),
    #[error("--nodes is {0}, but must be between 1 and {max}", max = crate::connectivity::RANKS_MAX)]
    Ranks(u32),
    #[error("--idle-timeout is {0} ms, but must be at least 4 s")]
    IdleTimeout(u64),
    #[error(
        "the job has {0} mounts, but the limit is {MOUNTS_MAX}; mount a common parent directory"
    )]
    Mounts(usize),
    #[error(
        "cannot mount at {0:?}: use an absolute path without `.` or `..`, outside {OUTPUT_DIR} and \
         {TEMP_DIR}"
    )]
    MountPath(String),
    #[error(
        "the working directory cannot be {0:?}: use an absolute path below /, of at most {max} \
         bytes, without `.`, `..` or backslashes",
        max = crate::blob::PATH_BYTES_MAX
    )]
    WorkingDir(String),
    #[error("the command is empty; name a program after `--`")]
    NoCommand,
    #[error("--{0} is 0; give a larger value, or omit the option")]
    ZeroResource(&'static str),
    #[error(
        "--gpu-memory reserves a part of one GPU, but --gpus is {0}; remove --gpu-memory to get \
         whole GPUs"
    )]
    SharedGpus(u32),
    #[error(transparent)]
    HostDir(#[from] HostDirError),
    #[error(
        "the environment's lock file has {0} bytes, but the limit is {ENVIRONMENT_BYTES_MAX}; use \
         fewer packages"
    )]
    LockTooLarge(u64),
    #[error("the name of the environment's platform is too long; use a name such as linux-64")]
    Platform,
    #[error("the image has more than {LAYERS_MAX} layers; merge some of them")]
    Layers,
    #[error("the environment sends more than about 1,000 wheels; use fewer packages")]
    Wheels,
}

/// Omits the values of the variables, which may be secrets.
impl fmt::Debug for Job {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Job")
            .field("engine", &self.engine)
            .field("module", &self.module)
            .field("args", &self.args)
            .field("env", &self.env.keys())
            .field("stdin", &self.stdin)
            .field("mounts", &self.mounts)
            .field("limits", &self.limits)
            .finish()
    }
}

impl Job {
    /// Returns the hash that names this job in receipts and in the result cache.
    pub fn hash(&self) -> Hash {
        Hash::derive("mesh30k job v1", &[&encode(self)])
    }

    /// Returns the blobs that the job names directly: the module, stdin and the tree of each mount.
    pub fn blobs(&self) -> impl Iterator<Item = BlobRef> {
        [self.module, self.stdin]
            .into_iter()
            .chain(self.mounts.iter().map(|mount| mount.tree))
    }

    /// Checks everything that can be checked without reading the job's files.
    pub fn check(&self) -> Result<(), JobError> {
        if self.engine != ENGINE_VERSION {
            return Err(JobError::Engine(self.engine));
        }
        if self.module.size > MODULE_BYTES_MAX {
            return Err(JobError::ModuleTooLarge(self.module.size));
        }
        check_invocation(encode(self).len(), &self.args, &self.env, &self.mounts)
    }
}

/// Checks what WASI jobs and native jobs have in common. `job_bytes` is the size of the encoded
/// job.
pub(crate) fn check_invocation(
    job_bytes: usize,
    args: &[String],
    env: &BTreeMap<String, String>,
    mounts: &[Mount],
) -> Result<(), JobError> {
    if mounts.len() > MOUNTS_MAX {
        return Err(JobError::Mounts(mounts.len()));
    }
    if job_bytes > JOB_BYTES_MAX {
        return Err(JobError::TooLarge(job_bytes));
    }
    let has_nul = args
        .iter()
        .chain(env.values())
        .any(|text| text.contains('\0'));
    if has_nul
        || env
            .keys()
            .any(|name| name.is_empty() || name.contains(['=', '\0']))
    {
        return Err(JobError::Text);
    }
    for mount in mounts {
        mount.check()?;
    }
    Ok(())
}

impl Mount {
    fn check(&self) -> Result<(), JobError> {
        let is_below = |dir| {
            self.path
                .strip_prefix(dir)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let is_absolute = self
            .path
            .strip_prefix('/')
            .is_some_and(|rest| rest.is_empty() || check_path(rest).is_ok());
        if is_absolute && !is_below(OUTPUT_DIR) && !is_below(TEMP_DIR) {
            Ok(())
        } else {
            Err(JobError::MountPath(self.path.chars().take(100).collect()))
        }
    }
}
