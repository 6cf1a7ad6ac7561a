//! Starts worker processes from one dedicated thread.
//!
//! Linux kills a worker when the *thread* that started it ends (`PR_SET_PDEATHSIG`), so that thread
//! must live as long as the sandbox. It also keeps the blocking `exec` off the async runtime.

use std::ffi::{OsStr, OsString};
use std::os::unix::fs::MetadataExt;
use std::process::Stdio;
use std::{fs, io, thread};

use mesh30k_platform::process::own_executable;
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

/// Capacity of the channel to the thread. Further callers wait.
const PENDING_MAX: usize = 16;

/// The caller's runtime, whether the job is foreign, and the channel for the result.
type Order = (Handle, bool, oneshot::Sender<io::Result<Child>>);

/// The handle of the launcher thread. Dropping it ends the thread and kills the remaining workers.
pub(crate) struct Launcher(mpsc::Sender<Order>);

impl Launcher {
    /// Starts the thread. `worker` is the worker's program and arguments.
    pub(crate) fn new(worker: &[OsString]) -> io::Result<Self> {
        let (program, args) = worker
            .split_first()
            .ok_or_else(|| io::Error::other("the worker command is empty"))?;
        let own = own_executable()?.into_os_string();
        let is_own = identity(&own).is_some_and(|own| identity(program) == Some(own));
        let path = if is_own { own } else { program.clone() };
        let at_start = identity(&path);
        let [mut local, mut foreign] = [(); 2].map(|()| {
            let mut command = Command::new(&path);
            command
                .arg0(program)
                .args(args)
                .env_clear()
                .kill_on_drop(true);
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped());
            command
        });
        // A process group keeps Ctrl-C away from the worker. The worker of a foreign job starts a
        // session instead, which the leader of a process group cannot do.
        local.process_group(0);

        let (orders, mut receiver) = mpsc::channel::<Order>(PENDING_MAX);
        #[expect(
            clippy::disallowed_methods,
            reason = "if this thread panics, every later run reports an error"
        )]
        thread::Builder::new()
            .name("sandbox-launcher".to_owned())
            .spawn(move || {
                while let Some((runtime, is_foreign, reply)) = receiver.blocking_recv() {
                    let _context = runtime.enter();
                    let command = if is_foreign { &mut foreign } else { &mut local };
                    // Only Linux keeps a replaced executable available. A worker of another version
                    // could misread a job.
                    let child = if identity(&path) == at_start {
                        command.spawn()
                    } else {
                        Err(io::Error::other(
                            "the mesh30k executable was replaced; restart the node",
                        ))
                    };
                    // If the caller has gone, dropping the child kills it.
                    drop(reply.send(child));
                }
            })?;
        Ok(Self(orders))
    }

    /// Starts a worker with pipes for stdin, stdout and stderr. Dropping the child kills it.
    pub(crate) async fn launch(&self, is_foreign: bool) -> io::Result<Child> {
        let (reply, child) = oneshot::channel();
        drop(self.0.send((Handle::current(), is_foreign, reply)).await);
        child
            .await
            .map_err(|_| io::Error::other("the launcher thread has ended"))?
    }
}

/// Returns the device and the inode of a file.
fn identity(path: &OsStr) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[tokio::test]
    async fn replaced_executable_is_not_started_as_a_worker() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("worker");
        symlink("/bin/sh", &program).unwrap();
        let launcher = Launcher::new(&[program.clone().into()]).unwrap();
        launcher.launch(false).await.unwrap();

        fs::remove_file(&program).unwrap();
        symlink("/bin/cat", &program).unwrap();
        assert!(
            launcher
                .launch(false)
                .await
                .unwrap_err()
                .to_string()
                .contains("restart the node")
        );
    }
}
