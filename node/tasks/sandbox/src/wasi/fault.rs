//! The ways in which a host call can fail.

use mesh30k_types::output::Exit;

use super::abi::Errno;
use crate::error::SandboxError;

/// The reason why a host call ends the program.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Halt {
    /// The job has a result.
    #[error("{0}")]
    Exit(Exit),
    /// The host failed. The program must not see this as an error number, because other hosts would
    /// not give it.
    #[error("{0}")]
    Failed(SandboxError),
}

impl Halt {
    pub(crate) fn out_of_host_memory() -> SandboxError {
        SandboxError::Stopped(
            "the host has less free memory than the job needs; try another host".to_owned(),
        )
    }
}

/// An error number for the program, or the end of the program.
#[derive(Debug)]
pub(super) enum Fault {
    Errno(Errno),
    Halt(Halt),
}

pub(super) type Result<T = ()> = std::result::Result<T, Fault>;

impl From<Errno> for Fault {
    fn from(errno: Errno) -> Self {
        Self::Errno(errno)
    }
}

impl From<Exit> for Fault {
    fn from(exit: Exit) -> Self {
        Self::Halt(Halt::Exit(exit))
    }
}

impl From<SandboxError> for Fault {
    fn from(error: SandboxError) -> Self {
        Self::Halt(Halt::Failed(error))
    }
}

/// Fails with `fault` unless `condition` holds.
pub(super) fn require(condition: bool, fault: impl Into<Fault>) -> Result {
    if condition { Ok(()) } else { Err(fault.into()) }
}
