//! The messages between a runner and its helpers. Each is a 4-byte little-endian length and a borsh
//! value.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::ops::Deref;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::{BlobRef, Tree};
use mesh30k_types::checkpoint::{Checkpoint, CheckpointPolicy};
use mesh30k_types::connectivity::Connectivity;
use mesh30k_types::failure::Failure;
use mesh30k_types::host_dir::HostDir;
use mesh30k_types::job::Mount;
use mesh30k_types::live_files::{FileAnswer, FileQuery};
use mesh30k_types::native::Outputs;
use mesh30k_types::output::Exit;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::enforcement::Confinement;
use crate::snapshot::SnapshotNews;

/// The time between SIGTERM and SIGKILL, for a part that is stopped or has reached its time limit.
pub const STOP_GRACE: Duration = Duration::from_secs(10);
/// The same for a job with checkpoints, which may have a large state to save.
pub(crate) const CHECKPOINT_GRACE: Duration = Duration::from_secs(60);
/// A sandbox ends if no part follows within this time.
pub(crate) const SANDBOX_IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of an output archive that is returned in memory, in bytes.
pub const ARCHIVE_IN_MEMORY_BYTES_MAX: u64 = 64 << 10;

/// With bubblewrap, the data sets are mounted below this directory.
pub(crate) const DATA_DIR: &str = "/.data";

/// The directory of one mount.
#[derive(Clone, Debug)]
pub struct InputTree {
    pub listing: Tree,
    /// Where the content of each file is stored. These files must exist until the run ends.
    pub files: BTreeMap<Hash, PathBuf>,
}

/// A data set or a cache: a directory of the host, and the path of the job's symbolic link to it.
#[derive(Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HostLink {
    pub(crate) wanted: HostDir,
    pub(crate) target: HostPath,
    /// Distinguishes the directory from one that has replaced it.
    pub(crate) inode: u64,
    /// Set if the directory is a cache, and therefore writable.
    pub(crate) quota: Option<CacheQuota>,
}

#[derive(Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct CacheQuota {
    pub(crate) bytes: u64,
    /// The file in which helpers record the cache's size, as 8 little-endian bytes.
    pub(crate) marker: HostPath,
}

impl HostLink {
    /// Returns a link to a data set. Blocks.
    ///
    /// # Errors
    /// Fails if `target` does not exist.
    pub fn read_only(wanted: HostDir, target: &Path) -> io::Result<Self> {
        Ok(Self {
            wanted,
            inode: target.metadata()?.ino(),
            target: HostPath(target.to_owned()),
            quota: None,
        })
    }

    pub(crate) const fn is_data_set(&self) -> bool {
        self.quota.is_none()
    }

    /// Returns where bubblewrap mounts a data set. The job finds a link to it at `target`, because
    /// Landlock cannot close files below a directory that is open, such as the job's `/tmp`.
    pub(crate) fn mount_point(&self) -> PathBuf {
        Path::new(DATA_DIR).join(self.wanted.name.to_string())
    }
}

/// Returns the directory whose listing has the given hash, with at least the given files of it, or
/// with all for `None`. It may block.
pub type TreeSource =
    Arc<dyn Fn(&Hash, Option<&[BlobRef]>) -> Result<InputTree, Failure> + Send + Sync>;

/// What the files of a project take on the disk.
#[derive(Clone, Copy, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(crate) struct Footprint {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

/// The location of a part's output archive.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Archive {
    /// It has at most [`ARCHIVE_IN_MEMORY_BYTES_MAX`]. No file was created.
    InMemory(Vec<u8>),
    /// It is in [`NativeRun::output`](crate::NativeRun::output).
    InFile,
}

/// How a native program ended, and what it used.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct NativeExecution {
    pub exit: Exit,
    /// Wall time, without the time for which the part was suspended or the machine slept.
    pub wall_us: u64,
    /// User and system time of all its processes.
    pub cpu_us: u64,
    /// The highest sample of all its processes together, or the peak RSS of one of them if that is
    /// higher.
    pub peak_memory_bytes: u64,
    /// The measured energy of its GPUs, in millijoules. The runner sets it, not the helper.
    pub gpu_energy_mj: Option<u64>,
    pub archive: Archive,
}

/// What a running program has used so far. The fields mean the same as in [`NativeExecution`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RunUsage {
    pub wall_us: u64,
    pub cpu_us: u64,
    pub peak_memory_bytes: u64,
}

#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) enum Request {
    /// Asks for [`Reply::Features`].
    Inspect,
    Run(Box<Launch>),
    /// Stops or continues the running part. An idle helper ignores it. It ends a held part that has
    /// not started.
    Suspend(bool),
    /// Answers [`Reply::Ready`] with the start time.
    StartAt {
        boot_us: i64,
    },
    /// Ends the running part: with SIGTERM and a grace period, or at once if it is suspended.
    Stop {
        is_suspended: bool,
    },
    /// Asks for [`Reply::Files`]. There is no answer if the part ends first.
    Files(FileQuery),
    /// Asks for [`Reply::Portal`]. There is no answer if the part ends first.
    Portal,
    /// The job's submitter has used a tunnel.
    Used,
    /// Answers [`Reply::NeedsTree`].
    Tree(Result<SentTree, Failure>),
    /// Answers [`Reply::NeedsOutput`].
    OutputCreated(Result<(), Failure>),
    /// Asks for one [`Reply::LogsGrew`]. A helper never sends it unasked, so a suspended node cannot
    /// block it.
    WatchLogs,
    /// The pipe of [`Reply::Stdin`] has got all of the input.
    EndStdin,
}

/// An [`InputTree`] on its way to a helper.
#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) struct SentTree {
    pub(crate) listing: Vec<u8>,
    pub(crate) files: BTreeMap<Hash, HostPath>,
}

/// The process ids with which the node can find a part's processes.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct ProcessTree {
    pub(crate) helper: i32,
    pub(crate) init: i32,
}

#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) enum Reply {
    Features(Features),
    /// A held part is ready, and waits for its start time.
    Ready,
    Started {
        boot_us: i64,
    },
    /// The sandbox lacks the listing or files of this directory; see [`TreeSource`].
    NeedsTree(Hash, Option<Vec<BlobRef>>),
    /// Comes before [`Self::Ended`] if the helper keeps the files of [`Launch::project`].
    Keeps(Footprint),
    /// The archive is too large for a reply.
    NeedsOutput,
    Snapshots(SnapshotNews),
    Usage(RunUsage),
    Files(Result<FileAnswer, Failure>),
    /// Unless it is a refusal, the helper has sent the [portal's](crate::Portal) socket back on its
    /// stdin.
    Portal(Result<(), Failure>),
    Ended(Result<NativeExecution, Failure>),
    /// The program has started.
    Supervising(ProcessTree),
    /// The log files have grown since the last such reply.
    LogsGrew,
    /// The helper has sent the write end of the program's stdin back on its own stdin.
    Stdin,
}

/// The optional kernel features that a helper can use.
#[derive(Clone, Default, BorshSerialize, BorshDeserialize)]
pub(crate) struct Features {
    /// The delegated cgroup in which parts get their own.
    pub(crate) cgroup: Option<HostPath>,
    pub(crate) can_broker_connections: bool,
}

/// Everything that a helper needs to run one program.
#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub(crate) struct Launch {
    /// The parts of one task can follow each other in a sandbox. Without a task, the sandbox ends
    /// with the program.
    pub(crate) task: Option<Hash>,
    /// Tasks with the same value may follow each other in one working directory.
    pub(crate) project: Option<Hash>,
    pub(crate) confinement: Confinement,
    pub(crate) cgroup: Option<HostPath>,
    /// Whether this kernel lets a broker answer system calls.
    pub(crate) has_broker: bool,
    /// The sandbox's directory, which the helper creates and removes. A helper keeps it until a
    /// part fails.
    pub(crate) dir: HostPath,
    /// The path of the part's log files, without their extension.
    pub(crate) logs: HostPath,
    /// Distinguishes an environment from one that was deleted and built again at the same path.
    pub(crate) environment_inode: Option<u64>,
    /// Needs bubblewrap.
    pub(crate) image: Option<ImageUse>,
    /// The targets of the caches are also in `access`.
    pub(crate) links: Vec<HostLink>,
    /// The working directory, if it is not the one in `dir`.
    pub(crate) work_dir: Option<HostPath>,
    /// The path at which the job asks to see the working directory in `dir`.
    pub(crate) wanted_dir: Option<String>,
    /// The directory below the working directory in which the program starts.
    pub(crate) start_dir: Option<String>,
    pub(crate) args: Vec<String>,
    pub(crate) env: BTreeMap<String, String>,
    pub(crate) stdin: Option<HostPath>,
    /// True if the program reads a pipe, which the node fills.
    pub(crate) streams_stdin: bool,
    pub(crate) mounts: Vec<Mount>,
    pub(crate) outputs: Outputs,
    /// The file for a large archive. The helper never creates it, so a cancelled part cannot leave
    /// it behind.
    pub(crate) output: HostPath,
    pub(crate) checkpoint: Option<CheckpointPlan>,
    pub(crate) access: Access,
    pub(crate) connectivity: Connectivity,
    /// The part's index in its task.
    pub(crate) part: u32,
    /// Equals `part` in a task with ranks, and is otherwise 0.
    pub(crate) rank: u32,
    pub(crate) limits: Limits,
    /// Whether the program gets the lowest priority.
    pub(crate) is_foreign: bool,
    /// Whether the program pauses while the owner's programs need one of its cores.
    pub(crate) is_throttled: bool,
    /// True if `args` contains the launcher's prefix, so that the program waits for
    /// [`Request::StartAt`].
    pub(crate) is_held: bool,
}

/// What a sandbox does with a container image.
#[derive(Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) enum ImageUse {
    /// The program has the image as its root directory, read-only.
    Run {
        root: HostPath,
        /// The files of the host's GPU driver, by the paths at which the program finds them.
        drivers: BTreeMap<String, String>,
    },
    /// Instead of a program, the unpacker adds a layer to `root`. Its stdout is a
    /// `Result<u64, UnpackError>`, with the disk space that it has used.
    Unpack {
        root: HostPath,
        layer: HostPath,
        bytes_max: u64,
    },
}

/// Why a layer was not unpacked.
#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(crate) enum UnpackError {
    TooLarge,
    Other(Failure),
}

/// The fields of a [`Checkpointing`](crate::Checkpointing) that the helper needs.
#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub(crate) struct CheckpointPlan {
    pub(crate) policy: CheckpointPolicy,
    pub(crate) resume: Option<Checkpoint>,
    pub(crate) staging: HostPath,
}

impl Launch {
    pub(crate) fn data_sets(&self) -> impl Iterator<Item = &HostLink> {
        self.links.iter().filter(|link| link.is_data_set())
    }

    /// Returns whether `dir` is a data set or a cache, which other running jobs may use too.
    pub(crate) fn is_linked(&self, dir: &Path) -> bool {
        self.links.iter().any(|link| *link.target == *dir)
    }

    /// Returns whether the program has a network namespace of its own. With tunnels, it has one
    /// even if it may use the network, so that the host's other users cannot reach its ports.
    pub(crate) fn has_own_network(&self) -> bool {
        self.confinement == Confinement::Bubblewrap
            && !(self.access.has_network && self.connectivity.is_none())
    }

    /// Returns whether a broker sends some of the program's connections out of its own network
    /// namespace.
    pub(crate) fn has_router(&self) -> bool {
        self.has_own_network() && (self.access.has_network || self.connectivity.is_dialing())
    }

    /// Returns whether this program may run in the sandbox that was built for `first`.
    pub(crate) fn can_follow(&self, first: &Self) -> bool {
        self.task == first.task && self.needs_same_sandbox(first)
    }

    /// Returns whether this program may use a sandbox that was built like that of `model`, and in
    /// which nothing has run.
    pub(crate) fn can_use_spare(&self, model: &Self) -> bool {
        self.needs_same_sandbox(model)
            && self.dir == model.dir
            && self.project == model.project
            && self.is_held == model.is_held
    }

    /// Returns whether its sandbox may be built a moment before it is needed. That must expose only
    /// the system's directories, because the host's owner may replace any other path meanwhile.
    pub(crate) fn allows_spare(&self) -> bool {
        let access = &self.access;
        self.confinement == Confinement::Bubblewrap
            && self.connectivity.is_none()
            && self.image.is_none()
            && self.links.is_empty()
            && !access.has_network
            && access.readable.is_empty()
            && access.writable.is_empty()
            && access.devices.is_empty()
    }

    fn needs_same_sandbox(&self, other: &Self) -> bool {
        self.task.is_some()
            && self.connectivity.is_none()
            && other.connectivity.is_none()
            && self.confinement == other.confinement
            && self.wanted_dir == other.wanted_dir
            && self.outputs == other.outputs
            && self.access == other.access
            && self.links == other.links
            && self.image == other.image
            && self.environment_inode == other.environment_inode
            && self.limits.cpus == other.limits.cpus
            && self.limits.memory_bytes == other.limits.memory_bytes
            && self.is_foreign == other.is_foreign
    }
}

/// What a program may use, besides the system's directories and those of its part.
#[derive(Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Access {
    pub(crate) readable: Vec<HostPath>,
    pub(crate) writable: Vec<HostPath>,
    /// Directories that stay hidden even if a parent is readable.
    pub(crate) private: Vec<HostPath>,
    pub(crate) devices: Vec<HostPath>,
    pub(crate) has_network: bool,
    pub(crate) blocked_ports: Vec<u16>,
    /// The owner's proxies and mirrors, which may be on this machine.
    pub(crate) servers: Vec<Server>,
}

/// The host and the port of a URL.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Server {
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// The limits of a program. `None` means whatever the machine has.
#[derive(Clone, Copy, Default, BorshSerialize, BorshDeserialize)]
pub(crate) struct Limits {
    pub(crate) cpus: Option<u32>,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) time_ms: Option<u64>,
    /// Stdout, stderr and the growth of the writable directories.
    pub(crate) written_bytes: Option<u64>,
    /// Like `written_bytes`, plus one block for each new file and directory.
    pub(crate) scratch_bytes: Option<u64>,
    /// The disk space that the program must leave free for the node.
    pub(crate) disk_reserve_bytes: u64,
}

/// A path that borsh can encode. It need not be UTF-8.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct HostPath(pub(crate) PathBuf);

impl Deref for HostPath {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl BorshSerialize for HostPath {
    fn serialize<W: Write>(&self, writer: &mut W) -> io::Result<()> {
        self.as_os_str().as_bytes().serialize(writer)
    }
}

impl BorshDeserialize for HostPath {
    fn deserialize_reader<R: Read>(reader: &mut R) -> io::Result<Self> {
        Ok(Self(
            OsString::from_vec(Vec::deserialize_reader(reader)?).into(),
        ))
    }
}

pub(crate) fn stopped_before_start() -> Failure {
    Failure::unavailable("the part was stopped before its program started")
}

pub(crate) fn frame(message: &impl BorshSerialize) -> io::Result<Vec<u8>> {
    borsh::to_vec(&borsh::to_vec(message)?)
}

/// Reads exactly one message.
pub(crate) async fn receive<T: BorshDeserialize>(
    source: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let length = source.read_u32_le().await?;
    let mut bytes = Vec::new();
    source.take(length.into()).read_to_end(&mut bytes).await?;
    borsh::from_slice(&bytes)
}
