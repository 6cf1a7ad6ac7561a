//! The worker process, which compiles one module or runs one job and then exits.
//!
//! A worker opens its input files first. It then gives up all access to the system, and only after
//! that does it parse or run anything that a requester has supplied.

mod channel;
mod compile;
mod engine;
mod execute;
#[cfg(target_os = "linux")]
mod fork_server;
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

use wasmtime::Engine;

use crate::error::SandboxError;
use crate::protocol::{Reply, Request};

/// Whether this system has a fork server.
pub(crate) const HAS_FORK_SERVER: bool = cfg!(target_os = "linux");
/// This argument turns the worker's command into that of the fork server.
pub(crate) const FORK_SERVER_ARGUMENT: &str = "--fork-server";

/// Serves one request from a [`Sandbox`](crate::Sandbox) over stdin and stdout, and exits the
/// process. As a fork server, it does so in each process that it forks.
///
/// Call it before the process starts a thread or opens a file. It closes all other file
/// descriptors, and it confines only the calling thread.
pub fn main() -> ! {
    // This depends on no job, so a fork server does it once for all its workers.
    let engine = engine::new();
    #[cfg(target_os = "linux")]
    if std::env::args_os().any(|word| word == FORK_SERVER_ARGUMENT) && fork_server::serve().is_err()
    {
        system::exit(1);
    }

    if let Err(error) = serve(engine) {
        // This fails only if the node has gone.
        drop(channel::send(&Reply::Failed(error.sanitized())));
    }
    system::exit(0)
}

fn serve(engine: Result<Engine, SandboxError>) -> Result<(), SandboxError> {
    crate::autogroup::enter();
    system::detach().map_err(SandboxError::cannot("prepare the sandbox worker"))?;
    let request: Request = channel::receive()?;
    #[cfg(target_os = "linux")]
    system::hide().map_err(SandboxError::cannot("prepare the sandbox worker"))?;
    match request {
        Request::Compile(request) => compile::serve(&engine?, &request),
        Request::Execute(request) => execute::serve(&engine?, *request),
    }
}
