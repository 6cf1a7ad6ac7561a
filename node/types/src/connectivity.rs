//! The tunnels of a native job: who connects to it, what it connects to, and what travels in
//! between.
//!
//! A job with tunnels has a network namespace of its own. Its submitter reaches its ports and
//! starts shells in it. The job reaches the gateway of its submitter's node at [`GATEWAY`], and the
//! other ranks of its task at [`rank_address`].

use std::net::{Ipv4Addr, SocketAddrV4};

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::job::JobError;

/// Where a job with `has_models` finds the gateway, inside its sandbox.
pub const GATEWAY: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 7_400);
/// Maximum number of ranks in a task.
pub const RANKS_MAX: u32 = 250;
/// The length of the prefix that the addresses of all ranks share, in bits.
pub const SUBNET_BITS: u8 = 24;
/// RFC 2544 reserves this range for tests, so a job with the network has no reason to reach it.
const SUBNET: [u8; 3] = [198, 19, 30];
/// The shortest idle timeout, in milliseconds.
const IDLE_TIMEOUT_MS_MIN: u64 = 4_000;
/// Maximum size of the bytes in one [`Frame`].
pub const FRAME_DATA_BYTES_MAX: usize = 64 << 10;
/// The protocol to which `POST /v1/tasks/{id}/parts/{part}/tunnel` upgrades its connection.
pub const UPGRADE_PROTOCOL: &str = "mesh30k-tunnel";
/// The name of the Unix socket in a job's `$TMPDIR` to which [`Target::Worker`] leads.
pub const WORKER_SOCKET: &str = ".mesh30k-worker.sock";

/// The tunnels that a job needs. Each of them needs a private mesh, and a host with user
/// namespaces.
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
#[serde(default, deny_unknown_fields)]
pub struct Connectivity {
    /// Makes the job interactive. It gets a share of the CPU even on a busy host, and ends after
    /// this many milliseconds without computing and without traffic from its submitter. Unless
    /// it has ranks, its files are saved as checkpoints.
    pub idle_timeout_ms: Option<u64>,
    /// Lets the job call the mesh's models in its submitter's name.
    pub has_models: bool,
    /// Makes the task's parts the ranks of one program. They reach each other by TCP, and all end
    /// if one fails.
    pub ranks: Option<Ranks>,
}

/// The ranks of a task. Rank N is part N.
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
pub struct Ranks {
    pub count: u32,
    /// Whether several ranks may run on one member.
    #[serde(default)]
    pub may_share_hosts: bool,
}

/// What a submitter's tunnel leads to in a job's sandbox.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// A TCP port on which the job listens.
    Port(u16),
    Shell(Shell),
    /// The [`WORKER_SOCKET`] of a job that takes calls. It needs no namespaces. The host adds
    /// [`Frame::Waiters`] to the job's data.
    Worker,
}

/// Who waits on a host for resources that a job holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum Waiters {
    Nobody,
    /// Only other work of the job's own person.
    SamePerson,
    /// Another person, or the host's owner, for whom the job is suspended.
    OtherPerson,
}

/// A further program in a running job's sandbox, with the job's variables and working directory.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shell {
    /// The command line. If it is empty, the program is bash, or else sh.
    pub args: Vec<String>,
    /// Without a terminal, the program's streams are pipes.
    pub terminal: Option<Terminal>,
}

/// The user's terminal.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Terminal {
    /// The value of `TERM`.
    pub kind: String,
    pub size: WindowSize,
}

/// The size of a terminal, in characters.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
#[serde(deny_unknown_fields)]
pub struct WindowSize {
    pub rows: u16,
    pub columns: u16,
}

/// A message in a job's tunnel. The end of a stream is explicit, so a lost tunnel never looks like
/// a complete one.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Frame {
    /// Bytes of a connection, or of a shell's stdin or stdout.
    Data(Vec<u8>),
    /// No more data follows in this direction.
    End,
    Stderr(Vec<u8>),
    Resize(WindowSize),
    /// The exit code of a shell. It is the last frame.
    Exit(u8),
    /// Tells a worker's client when to give its resources back. It is repeated, so it is also a
    /// heartbeat.
    Waiters(Waiters),
}

impl Connectivity {
    /// Returns the option of `mesh30k run` for which the job needs tunnels, if it does.
    pub const fn option(&self) -> Option<&'static str> {
        match self {
            Self { ranks: Some(_), .. } => Some("--nodes"),
            Self {
                has_models: true, ..
            } => Some("--models"),
            Self {
                idle_timeout_ms: Some(_),
                ..
            } => Some("--port"),
            _ => None,
        }
    }

    /// Returns whether the job needs no tunnels.
    pub const fn is_none(&self) -> bool {
        self.option().is_none()
    }

    /// Returns whether a person works in the job.
    pub const fn is_interactive(&self) -> bool {
        self.idle_timeout_ms.is_some()
    }

    /// Returns whether the job itself opens tunnels.
    pub const fn is_dialing(&self) -> bool {
        self.has_models || self.ranks.is_some()
    }

    /// Returns the rank that has `address`.
    pub fn rank_at(&self, address: Ipv4Addr) -> Option<u32> {
        (0..self.ranks?.count).find(|rank| rank_address(*rank) == address)
    }

    /// Checks the number of ranks and the idle timeout.
    pub const fn check(&self) -> Result<(), JobError> {
        match *self {
            Self {
                ranks: Some(Ranks { count, .. }),
                ..
            } if count == 0 || count > RANKS_MAX => Err(JobError::Ranks(count)),
            Self {
                idle_timeout_ms: Some(ms),
                ..
            } if ms < IDLE_TIMEOUT_MS_MIN => Err(JobError::IdleTimeout(ms)),
            _ => Ok(()),
        }
    }
}

/// Returns the address of a rank below [`RANKS_MAX`]. A job without ranks has the address of
/// rank 0.
pub fn rank_address(rank: u32) -> Ipv4Addr {
    let [first, second, third] = SUBNET;
    Ipv4Addr::new(
        first,
        second,
        third,
        u8::try_from(rank.saturating_add(1)).unwrap_or(u8::MAX),
    )
}

/// Returns the host name of a rank.
pub fn rank_name(rank: u32) -> String {
    format!("node{rank}")
}

/// Returns whether `address` is in the subnet of the ranks.
pub fn is_in_subnet(address: Ipv4Addr) -> bool {
    address.octets().starts_with(&SUBNET)
}
