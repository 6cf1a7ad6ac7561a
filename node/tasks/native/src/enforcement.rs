//! What this machine enforces on native jobs, as found by running a trial job.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_types::failure::Failure;

/// The mechanism that separates a job from its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Confinement {
    /// Namespaces and seccomp. The job has its own view of files, processes and the network.
    Bubblewrap,
    /// Landlock and seccomp. The job can list the host's processes, and must use `$TMPDIR` instead
    /// of `/tmp`.
    Landlock,
    /// Only the resource limits apply. The job can do whatever the node's user can.
    Unconfined,
}

/// What this machine enforces on native jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Enforcement {
    /// How jobs run, or `None` if this machine refuses them.
    pub confinement: Option<Confinement>,
    /// Whether a cgroup limits memory. Otherwise the job is polled, and can exceed its limit for a
    /// moment.
    pub has_cgroup: bool,
    /// Whether jobs and package managers can get the network. They cannot if that would expose the
    /// node's API.
    pub supports_network: bool,
    /// Why each stronger confinement is unavailable.
    pub obstacles: Vec<String>,
}

impl Confinement {
    /// Fails unless jobs get the namespaces that `feature` needs.
    pub(crate) fn check_namespaces(self, feature: &str) -> Result<(), Failure> {
        if self == Self::Bubblewrap {
            return Ok(());
        }
        Err(Failure::declined(format!(
            "{feature} needs a host with bubblewrap and user namespaces; its owner can see the \
             remedy with `mesh30k doctor`"
        )))
    }
}

impl Enforcement {
    /// Describes the ways in which a hostile job can exceed its limits here.
    pub fn gaps(&self) -> Vec<&'static str> {
        let mut gaps = Vec::new();
        match self.confinement {
            None => return gaps,
            Some(Confinement::Unconfined) => return vec!["evade every limit"],
            Some(Confinement::Bubblewrap | Confinement::Landlock) => {}
        }

        gaps.push("hide disk space in deleted files that it has only mapped or sent to a socket");
        if !self.has_cgroup {
            gaps.push("hide memory in kernel buffers and in shared mappings");
        }
        // Without the broker, the helper does not know a job's memfds.
        if !self.has_cgroup
            && !self.supports_network
            && self.confinement == Some(Confinement::Bubblewrap)
        {
            gaps.push("hide memory in memfds");
        }
        gaps
    }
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
            return write!(
                formatter,
                "this machine cannot confine native jobs ({})",
                self.obstacles.join("; ")
            );
        };
        let memory = if self.has_cgroup {
            "a cgroup"
        } else {
            "polling"
        };
        let network = if self.supports_network {
            ""
        } else {
            "; jobs that need the network are refused"
        };
        write!(
            formatter,
            "{confinement}; memory is limited by {memory}{network}"
        )
    }
}
