//! Native jobs: ordinary programs that a host runs in confinement, with its owner's consent.
//!
//! Unlike a WASI [`Job`](crate::job::Job), a native job is not deterministic. It is never verified
//! and never paid.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::blob::{BlobRef, check_path};
use crate::checkpoint::CheckpointPolicy;
use crate::connectivity::Connectivity;
use crate::host_dir::HostDir;
use crate::job::{JobError, Mount, check_invocation};

/// Maximum size of an environment file, and of the lock file that it resolves to, in bytes.
pub const ENVIRONMENT_BYTES_MAX: u64 = 4 << 20;
/// Maximum number of layers in a container image. Docker allows 127.
pub const LAYERS_MAX: usize = 256;
/// Maximum size of the listing of an image's layers, in bytes. That is small enough to need no
/// memory budget.
const LAYER_LISTING_BYTES_MAX: u64 = 64 * LAYERS_MAX as u64;
/// Maximum size of the listing of an environment's wheels, in bytes. That is about 1,000 wheels.
const WHEEL_LISTING_BYTES_MAX: u64 = 64 << 10;
/// The directory for output files in a job's working directory, unless the job runs a project.
pub const OUT_DIR: &str = "out";
/// The mount that has a job's compiled locales, each in a directory of its name. The host keeps it
/// out of the working directory, and points `LOCPATH` at it.
pub const LOCALE_DIR: &str = ".mesh30k-locale";
/// Maximum length of a platform's name, in bytes.
const PLATFORM_BYTES_MAX: usize = 32;
/// Maximum length of a file's name on Linux, in bytes.
const NAME_BYTES_MAX: usize = 255;

/// One run of a native program in a fresh working directory.
#[derive(Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct NativeJob {
    /// The command line. A command without a slash is looked up in the environment, and then on the
    /// host.
    pub args: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub stdin: BlobRef,
    /// The input files. The path `/` is the working directory, so the program finds the mount
    /// `/data` at `data`.
    pub mounts: Vec<Mount>,
    /// The absolute path at which the job wants to see its working directory. A host that cannot
    /// grant it uses another one, and says so on stderr.
    pub working_dir: Option<String>,
    /// The directory below the working directory in which the program starts.
    pub start_dir: Option<String>,
    /// The host's data sets that the program may read.
    pub data: Vec<HostDir>,
    /// The person's caches on the host that the program may change.
    pub caches: Vec<HostDir>,
    pub outputs: Outputs,
    pub checkpoint: Option<CheckpointPolicy>,
    pub environment: Option<Environment>,
    pub resources: ResourceRequest,
    /// Whether the program may use the network. The host's owner must allow it too.
    pub needs_network: bool,
    /// Whether a host that runs jobs unconfined must refuse this one.
    pub needs_confinement: bool,
    pub connectivity: Connectivity,
}

/// Which files a job returns. Its archive names the other files that it has created, changed or
/// deleted.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Outputs {
    /// The regular files in `out/`, which starts empty. Their paths are relative to it.
    #[default]
    OutDir,
    /// Everything that the job creates or changes, by its path in the working directory. `out/`
    /// starts empty.
    Changes,
    /// Like `changes`, but `out` is an ordinary name.
    Project,
}

/// What each part of a native task reserves on its host.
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
#[serde(default, deny_unknown_fields)]
pub struct ResourceRequest {
    /// Number of cores, at least 1.
    pub cpus: u32,
    /// Memory of all the part's processes together, in bytes. The default is the host's memory per
    /// core, times `cpus`.
    pub memory_bytes: Option<u64>,
    pub gpus: u32,
    /// Memory on one GPU, in bytes. With it, the part shares a card instead of taking a whole one.
    /// It is not enforced.
    pub gpu_memory_bytes: Option<u64>,
    /// Limit on wall time, in milliseconds. Time spent queued or suspended does not count. The
    /// default is no limit.
    pub time_ms: Option<u64>,
    /// Limit on stdout, stderr and all files that the part writes, in bytes. The default is the
    /// host's limit.
    pub output_bytes: Option<u64>,
}

/// An amount of cores, memory and GPUs: what a host has, or what a part holds.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Capacity {
    pub cpus: u32,
    pub memory_bytes: u64,
    pub gpus: u32,
}

/// The memory of one GPU, as its driver reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GpuMemory {
    pub total_bytes: u64,
    /// What all programs use together, including the node's jobs and models.
    pub used_bytes: u64,
}

/// A resolved set of packages, or a container image. Every host builds it from the same lock file.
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
pub struct Environment {
    pub kind: EnvironmentKind,
    /// The platform for which it was resolved, as conda names it, such as `linux-64`.
    pub platform: String,
    /// The lock file, with the exact version of each package. For an image, it is a directory of
    /// layers: tar files, optionally compressed with gzip, which apply in the order of their names.
    pub lock: BlobRef,
    /// A directory with the wheels that hosts cannot take from an index, by the names of their
    /// packages. The lock file has their hashes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wheels: Option<BlobRef>,
    /// N, if the job brings compiled code that needs glibc 2.N. Hosts with an older one decline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub glibc_minor: Option<u8>,
}

/// What an environment is made from.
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
#[serde(rename_all = "lowercase")]
pub enum EnvironmentKind {
    /// A conda `environment.yml`.
    Conda,
    /// A Python `requirements.txt`.
    Python,
    /// A container image, which replaces the host's system directories. Its client pulls it, and
    /// stores its layers.
    Image,
}

impl Environment {
    /// Returns the directory of layers, if this is an image.
    pub fn layers(&self) -> Option<BlobRef> {
        (self.kind == EnvironmentKind::Image).then_some(self.lock)
    }

    /// Returns the directory that hosts need: the layers of an image, or else the wheels.
    pub fn tree(&self) -> Option<BlobRef> {
        self.layers().or(self.wheels)
    }

    /// Returns the lock file, unless this is an image.
    pub fn lock_file(&self) -> Option<BlobRef> {
        (self.kind != EnvironmentKind::Image).then_some(self.lock)
    }
}

/// What a host must have in order to run the parts of a native task.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Requirements {
    /// The first word of the command line. A path in the working directory is relative.
    pub command: String,
    pub data: Vec<HostDir>,
    pub environment: Option<Environment>,
    pub resources: ResourceRequest,
    pub needs_network: bool,
    pub needs_confinement: bool,
    pub connectivity: Connectivity,
}

/// Omits the values of the variables, which may be secrets.
impl fmt::Debug for NativeJob {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("NativeJob")
            .field("args", &self.args)
            .field("env", &self.env.keys())
            .field("stdin", &self.stdin)
            .field("mounts", &self.mounts)
            .field("working_dir", &self.working_dir)
            .field("start_dir", &self.start_dir)
            .field("checkpoint", &self.checkpoint)
            .field("outputs", &self.outputs)
            .field("data", &self.data)
            .field("caches", &self.caches)
            .field("environment", &self.environment)
            .field("resources", &self.resources)
            .field("needs_network", &self.needs_network)
            .field("needs_confinement", &self.needs_confinement)
            .field("connectivity", &self.connectivity)
            .finish()
    }
}

impl NativeJob {
    /// Returns the hash that names this job in orders and in the result cache.
    pub fn hash(&self) -> Hash {
        Hash::derive("mesh30k native job v1", &[&encode(self)])
    }

    /// Returns the files that the job needs outside its mounts: stdin and the lock file.
    pub fn files(&self) -> Vec<BlobRef> {
        let lock = self.environment.as_ref().and_then(Environment::lock_file);
        [self.stdin].into_iter().chain(lock).collect()
    }

    /// Returns the directory of layers, if the job runs in a container image.
    pub fn layers(&self) -> Option<BlobRef> {
        self.environment.as_ref().and_then(Environment::layers)
    }

    /// Returns what a host must have in order to run this job.
    pub fn requirements(&self) -> Requirements {
        let command = self.args.first().map_or("", String::as_str);
        let own_file = self
            .working_dir
            .as_ref()
            .and_then(|dir| Path::new(command).strip_prefix(dir).ok());

        Requirements {
            command: own_file.map_or_else(
                || command.to_owned(),
                |path| format!("./{}", path.display()),
            ),
            data: self.data.clone(),
            environment: self.environment.clone(),
            resources: self.resources,
            needs_network: self.needs_network,
            needs_confinement: self.needs_confinement,
            connectivity: self.connectivity,
        }
    }

    /// Checks everything that can be checked without reading the job's files.
    pub fn check(&self) -> Result<(), JobError> {
        self.working_dir
            .as_deref()
            .map_or(Ok(()), check_working_dir)?;
        if let Some(dir) = &self.start_dir {
            check_working_dir(&format!("/{dir}"))?;
        }
        self.requirements().check()?;
        HostDir::check_all(&self.data.iter().chain(&self.caches).collect::<Vec<_>>())?;
        if let Some(policy) = &self.checkpoint {
            policy.check(self.connectivity.is_interactive())?;
        }
        check_invocation(encode(self).len(), &self.args, &self.env, &self.mounts)
    }
}

/// Checks that `path` is absolute and normal, and is not the root directory.
///
/// # Errors
/// Returns [`JobError::WorkingDir`] otherwise, or if the path is too long.
pub fn check_working_dir(path: &str) -> Result<(), JobError> {
    let is_valid = path.strip_prefix('/').is_some_and(|names| {
        check_path(names).is_ok() && names.split('/').all(|name| name.len() <= NAME_BYTES_MAX)
    });
    if is_valid {
        Ok(())
    } else {
        Err(JobError::WorkingDir(path.chars().take(100).collect()))
    }
}

impl Requirements {
    /// Checks that the requirements are well formed.
    pub fn check(&self) -> Result<(), JobError> {
        if self.command.is_empty() {
            return Err(JobError::NoCommand);
        }
        HostDir::check_all(&Vec::from_iter(&self.data))?;
        self.connectivity.check()?;

        let amounts = [
            ("cpus", Some(u64::from(self.resources.cpus))),
            ("memory", self.resources.memory_bytes),
            ("gpu-memory", self.resources.gpu_memory_bytes),
            ("time", self.resources.time_ms),
        ];
        if let Some((option, _)) = amounts.into_iter().find(|(_, amount)| *amount == Some(0)) {
            return Err(JobError::ZeroResource(option));
        }
        if self.resources.gpu_memory_bytes.is_some() && self.resources.gpus > 1 {
            return Err(JobError::SharedGpus(self.resources.gpus));
        }

        match &self.environment {
            Some(Environment {
                kind: EnvironmentKind::Image,
                lock,
                ..
            }) if lock.size > LAYER_LISTING_BYTES_MAX => Err(JobError::Layers),
            Some(Environment { lock, .. }) if lock.size > ENVIRONMENT_BYTES_MAX => {
                Err(JobError::LockTooLarge(lock.size))
            }
            Some(Environment {
                wheels: Some(wheels),
                ..
            }) if wheels.size > WHEEL_LISTING_BYTES_MAX => Err(JobError::Wheels),
            Some(Environment { platform, .. }) if platform.len() > PLATFORM_BYTES_MAX => {
                Err(JobError::Platform)
            }
            _ => Ok(()),
        }
    }
}

impl Default for ResourceRequest {
    fn default() -> Self {
        Self {
            cpus: 1,
            memory_bytes: None,
            gpus: 0,
            gpu_memory_bytes: None,
            time_ms: None,
            output_bytes: None,
        }
    }
}

impl ResourceRequest {
    /// Returns what one part holds on a host that offers `host` in total. A share of a GPU is not
    /// included.
    pub fn on(&self, host: Capacity) -> Capacity {
        let bytes_per_core = host.memory_bytes.checked_div(host.cpus.into()).unwrap_or(0);
        let memory_bytes = self
            .memory_bytes
            .unwrap_or_else(|| bytes_per_core.saturating_mul(self.cpus.into()));
        let gpus = if self.gpu_memory_bytes.is_some() {
            0
        } else {
            self.gpus
        };
        Capacity {
            cpus: self.cpus,
            memory_bytes,
            gpus,
        }
    }
}

impl Capacity {
    /// Returns how many times `part` fits into this capacity.
    pub fn slots_for(self, part: Self) -> u32 {
        let by_memory = self
            .memory_bytes
            .checked_div(part.memory_bytes)
            .and_then(|count| u32::try_from(count).ok());
        let counts = [
            self.cpus.checked_div(part.cpus),
            by_memory,
            self.gpus.checked_div(part.gpus),
        ];
        counts.into_iter().flatten().min().unwrap_or(u32::MAX)
    }

    /// Returns whether `part` fits into this capacity.
    pub fn contains(self, part: Self) -> bool {
        self.slots_for(part) > 0
    }

    /// Adds each resource.
    #[must_use]
    pub const fn saturating_add(self, other: Self) -> Self {
        Self {
            cpus: self.cpus.saturating_add(other.cpus),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            gpus: self.gpus.saturating_add(other.gpus),
        }
    }

    /// Subtracts each resource, down to zero.
    #[must_use]
    pub const fn saturating_sub(self, other: Self) -> Self {
        Self {
            cpus: self.cpus.saturating_sub(other.cpus),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
            gpus: self.gpus.saturating_sub(other.gpus),
        }
    }
}

impl fmt::Display for Capacity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cores = if self.cpus == 1 { "core" } else { "cores" };
        let gpus = if self.gpus == 1 { "GPU" } else { "GPUs" };
        write!(
            formatter,
            "{} {cores}, {} MiB and {} {gpus}",
            self.cpus,
            self.memory_bytes >> 20,
            self.gpus
        )
    }
}
