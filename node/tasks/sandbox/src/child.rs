//! A child process that is known only by its id. Tokio's `Child` cannot adopt a forked worker.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};

/// A child of this process. Dropping it kills and reaps the child.
///
/// The kernel does not reuse the id until the child is reaped, so a signal cannot reach another
/// process.
#[derive(Debug)]
pub(crate) struct Child {
    pid: Pid,
    /// Set once the child is reaped.
    status: Option<ExitStatus>,
    runtime: Handle,
}

impl Child {
    /// Takes over a child that nothing else waits for. Needs the context of a runtime.
    pub(crate) fn adopt(pid: Pid) -> Self {
        Self {
            pid,
            status: None,
            runtime: Handle::current(),
        }
    }

    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(Self::adopt(Pid::from_child(&command.spawn()?)))
    }

    /// Returns the process id, unless the child has been reaped.
    pub(crate) fn id(&self) -> Option<u32> {
        let id = self.pid.as_raw_pid().cast_unsigned();
        self.status.is_none().then_some(id)
    }

    /// Sends a signal, unless the child has ended.
    pub(crate) fn signal(&self, signal: Signal) {
        if self.status.is_none() {
            _ = kill_process(self.pid, signal);
        }
    }

    /// Waits until the child has ended. This is cancel safe.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        match self.status {
            Some(status) => Ok(status),
            None => Ok(*self.status.insert(reap(self.pid).await?)),
        }
    }
}

impl Drop for Child {
    #[expect(
        clippy::disallowed_methods,
        reason = "this crate is below the node's runtime, and the task only cleans up"
    )]
    fn drop(&mut self) {
        if self.status.is_none() {
            self.signal(Signal::KILL);
            self.runtime.spawn(reap(self.pid));
        }
    }
}

async fn reap(pid: Pid) -> io::Result<ExitStatus> {
    let mut exits = signal(SignalKind::child())?;
    loop {
        if let Some((_, status)) = waitpid(Some(pid), WaitOptions::NOHANG)? {
            return Ok(ExitStatus::from_raw(status.as_raw()));
        }
        exits.recv().await;
    }
}
