//! Process confinement on systems other than Linux. They get only resource limits and a low
//! priority.
//!
//! If the node dies, a running worker exits at its next progress report, and a compiler when it has
//! finished.

use std::io;
pub(super) use std::process::exit;

use crate::error::SandboxError;

/// Describes the confinement on this system.
pub(crate) const fn confinement() -> &'static str {
    "rlimits only (seccomp and Landlock need Linux)"
}

pub(super) fn detach() -> io::Result<()> {
    Ok(rustix::process::setpriority_process(None, 19)?)
}

pub(super) const fn confine() -> Result<(), SandboxError> {
    Ok(())
}

pub(super) const fn seal() -> Result<(), SandboxError> {
    Ok(())
}
