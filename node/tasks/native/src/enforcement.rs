//! What this machine enforces on native jobs, as found by running a trial job.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};

/// The mechanism that separates a job from its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Confinement {
    /// Namespaces and seccomp. The job has its own view of files, processes and the network.
    Bubblewrap,
    /// Landlock and seccomp. The job can list the host's processes, and must use `$TMPDIR` instead of `/tmp`.
    Landlock,
    /// Only the resource limits apply. The job can do whatever the node's user can.
    Unconfined,
}

/// What this machine enforces on native jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Enforcement {
    /// How jobs run, or `None` if this machine refuses them.
    pub confinement: Option<Confinement>,
    /// Whether a cgroup limits memory. Otherwise the job is polled, and can exceed its limit for a moment.
    pub has_cgroup: bool,
    /// Whether jobs and package managers can get the network. They cannot if that would expose the node's API.
    pub supports_network: bool,
    /// Why each stronger confinement is unavailable.
    pub obstacles: Vec<String>,
}

impl fmt::Display for Confinement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(match self {
            Self::Bubblewrap => "bubblewrap and seccomp",
            Self::Landlock => "Landlock and seccomp",
            Self::Unconfined => "no confinement",
        })
    }
}

impl fmt::Display for Enforcement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(confinement) = self.confinement else {
            return write!(formatter, "this machine cannot confine native jobs ({})", self.obstacles.join("; "));
        };
        let memory = if self.has_cgroup { "a cgroup" } else { "polling" };
        let network = if self.supports_network { "" } else { "; jobs that need the network are refused" };
        write!(formatter, "{confinement}; memory is limited by {memory}{network}")
    }
}
