//! The worker process, which compiles one module or runs one job and then exits.
//!
//! A worker opens its input files first. It then gives up all access to the system, and only after
//! that does it parse or run anything that a requester has supplied.

mod channel;
mod compile;
mod engine;
mod execute;
mod guest;
mod limiter;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod portable;
mod rlimits;
mod segments;

#[cfg(target_os = "linux")]
use linux as system;
#[cfg(not(target_os = "linux"))]
use portable as system;
pub(crate) use system::confinement;

use crate::error::SandboxError;
use crate::protocol::{Reply, Request};

/// Serves one request from a [`Sandbox`](crate::Sandbox) over stdin and stdout, and exits the
/// process.
///
/// Call it before the process starts a thread or opens a file. It closes all other file
/// descriptors, and it confines only the calling thread.
pub fn main() -> ! {
    if let Err(error) = serve() {
        // This fails only if the node has gone.
        drop(channel::send(&Reply::Failed(error.sanitized())));
    }
    std::process::exit(0)
}

fn serve() -> Result<(), SandboxError> {
    crate::autogroup::enter();
    system::detach().map_err(SandboxError::cannot("prepare the sandbox worker"))?;
    let request: Request = channel::receive()?;
    #[cfg(target_os = "linux")]
    system::hide().map_err(SandboxError::cannot("prepare the sandbox worker"))?;
    match request {
        Request::Compile(request) => compile::serve(&request),
        Request::Execute(request) => execute::serve(*request),
    }
}
