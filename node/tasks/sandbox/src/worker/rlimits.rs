//! POSIX resource limits.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::error::SandboxError;
use crate::protocol::ProcessLimits;

/// The limit on open files to ask for if the hard limit is infinite. This is `OPEN_MAX` on macOS.
const OPEN_FILES_FALLBACK: u64 = 10_240;

/// Raises the limit on open files as far as possible, and returns it.
pub(super) fn raise_open_files() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(OPEN_FILES_FALLBACK);
    let raised = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: Some(wanted),
            maximum,
        },
    );
    raised.map_or(current.unwrap_or(wanted), |()| wanted)
}

/// Limits CPU time and memory, and forbids core dumps, writing to files and starting processes.
pub(super) fn apply(limits: ProcessLimits) -> Result<(), SandboxError> {
    let all = [
        // Linux converts this limit to nanoseconds without checking for overflow.
        (Resource::Cpu, limits.cpu_s.min(u32::MAX.into())),
        // Unlike the limit on address space, this does not count the gigabytes that wasmtime
        // reserves as guard pages.
        #[cfg(target_os = "linux")]
        (Resource::Data, limits.memory_bytes),
        (Resource::Core, 0),
        (Resource::Fsize, 0),
        (Resource::Nproc, 0),
    ];

    for (resource, wanted) in all {
        // The soft limit of CPU time sends SIGXCPU, which tells the node why the worker ended. The
        // hard one kills it.
        let hard = if resource == Resource::Cpu {
            wanted + 1
        } else {
            wanted
        };
        let maximum = getrlimit(resource)
            .maximum
            .map_or(hard, |inherited| inherited.min(hard));
        setrlimit(
            resource,
            Rlimit {
                current: Some(wanted.min(maximum)),
                maximum: Some(maximum),
            },
        )
        .map_err(SandboxError::cannot("set the limits of the sandbox worker"))?;
    }
    Ok(())
}
