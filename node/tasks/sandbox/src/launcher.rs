//! Starts worker processes from one dedicated thread.
//!
//! On Linux, a fork server creates the workers; see `worker/fork_server.rs`. On other systems, and
//! whenever the server fails, the thread starts the worker's program directly. Either way, the
//! worker is a child of this thread.
//!
//! Linux kills a worker when that *thread* ends (`PR_SET_PDEATHSIG`), so it must live as long as
//! the sandbox. It also keeps the blocking calls off the async runtime.

use std::ffi::{OsStr, OsString};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io, thread};

use mesh30k_platform::descriptors;
use mesh30k_platform::process::own_executable;
use rustix::process::Pid;
use tokio::net::unix::pipe;
use tokio::runtime::{self, Handle};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::child::Child;
use crate::worker::{FORK_SERVER_ARGUMENT, HAS_FORK_SERVER};

/// Capacity of the channel to the thread. Further callers wait.
const PENDING_MAX: usize = 16;
/// The workers of one fork server share an address layout, so it forks only this many.
const FORKS_MAX: u32 = 100;
/// A fork server ends after this time, even if it is busy.
const SERVER_LIFETIME: Duration = Duration::from_secs(10);
/// The time in which a fork server must answer. The first answer includes its own start.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The caller's runtime, whether the job is foreign, and the channel for the result.
type Order = (Handle, bool, oneshot::Sender<io::Result<Worker>>);

/// A started worker, and the sandbox's ends of its pipes. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) child: Child,
    pub(crate) stdin: pipe::Sender,
    pub(crate) stdout: pipe::Receiver,
    pub(crate) stderr: pipe::Receiver,
}

impl Worker {
    /// Creates the pipes, and passes the worker's ends to `start`.
    fn with_pipes(start: impl FnOnce([OwnedFd; 3]) -> io::Result<Child>) -> io::Result<Self> {
        let (their_stdin, stdin) = io::pipe()?;
        let (stdout, their_stdout) = io::pipe()?;
        let (stderr, their_stderr) = io::pipe()?;
        Ok(Self {
            child: start([their_stdin.into(), their_stdout.into(), their_stderr.into()])?,
            stdin: pipe::Sender::from_owned_fd(stdin.into())?,
            stdout: pipe::Receiver::from_owned_fd(stdout.into())?,
            stderr: pipe::Receiver::from_owned_fd(stderr.into())?,
        })
    }
}

/// The handle of the launcher thread. Dropping it ends the thread and kills the remaining workers.
pub(crate) struct Launcher(mpsc::Sender<Order>);

impl Launcher {
    /// Starts the thread. `worker` is the worker's program and arguments.
    pub(crate) fn new(worker: &[OsString]) -> io::Result<Self> {
        let program = Program::new(worker)?;
        let (orders, receiver) = mpsc::channel(PENDING_MAX);
        #[expect(
            clippy::disallowed_methods,
            reason = "if this thread ends, every later run reports an error"
        )]
        thread::Builder::new()
            .name("sandbox-launcher".to_owned())
            .spawn(move || serve(&program, receiver))?;
        Ok(Self(orders))
    }

    pub(crate) async fn launch(&self, is_foreign: bool) -> io::Result<Worker> {
        let (reply, worker) = oneshot::channel();
        drop(self.0.send((Handle::current(), is_foreign, reply)).await);
        worker
            .await
            .map_err(|_| io::Error::other("the launcher thread has ended"))?
    }
}

/// The loop of the launcher thread.
fn serve(program: &Program, mut orders: mpsc::Receiver<Order>) -> io::Result<()> {
    let timers = runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    let mut server: Option<ForkServer> = None;

    loop {
        let order = match &server {
            Some(server) => {
                timers.block_on(async { timeout_at(server.expires, orders.recv()).await })
            }
            None => Ok(orders.blocking_recv()),
        };
        if server
            .as_ref()
            .is_some_and(|server| server.expires <= Instant::now())
        {
            server = None;
        }

        match order {
            Ok(Some((runtime, is_foreign, reply))) => {
                let _context = runtime.enter();
                // If the caller has gone, dropping the worker kills it.
                drop(reply.send(start_worker(program, &mut server, is_foreign)));
            }
            Ok(None) => return Ok(()),
            Err(_expired) => {}
        }
    }
}

fn start_worker(
    program: &Program,
    server: &mut Option<ForkServer>,
    is_foreign: bool,
) -> io::Result<Worker> {
    if HAS_FORK_SERVER {
        match fork_worker(program, server, is_foreign) {
            Ok(worker) => return Ok(worker),
            Err(error) => {
                tracing::debug!(%error, "the fork server failed; starting the worker directly");
            }
        }
    }

    let mut command = program.command()?;
    // A process group keeps Ctrl-C away from the worker. The worker of a foreign job starts a
    // session instead, which the leader of a process group cannot do.
    if !is_foreign {
        command.process_group(0);
    }
    Worker::with_pipes(|[stdin, stdout, stderr]| {
        Child::spawn(command.stdin(stdin).stdout(stdout).stderr(stderr))
    })
}

/// Has the `current` server fork a worker, or else a new one. Kills a server that fails.
fn fork_worker(
    program: &Program,
    current: &mut Option<ForkServer>,
    is_foreign: bool,
) -> io::Result<Worker> {
    let mut server = match current.take() {
        Some(server) => server,
        None => ForkServer::start(program)?,
    };
    let worker = Worker::with_pipes(|stdio| server.fork(&stdio, is_foreign))?;
    if server.forks < FORKS_MAX {
        *current = Some(server);
    }
    Ok(worker)
}

/// A running fork server. Dropping it kills the server, but not its workers.
struct ForkServer {
    _child: Child,
    socket: UnixStream,
    forks: u32,
    expires: Instant,
}

impl ForkServer {
    fn start(program: &Program) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(SERVER_TIMEOUT))?;
        let mut command = program.command()?;
        command
            .arg(FORK_SERVER_ARGUMENT)
            .process_group(0)
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(Self {
            _child: Child::spawn(&mut command)?,
            socket,
            forks: 0,
            expires: Instant::now() + SERVER_LIFETIME,
        })
    }

    fn fork(&mut self, stdio: &[OwnedFd; 3], is_foreign: bool) -> io::Result<Child> {
        self.forks += 1;
        descriptors::send(&self.socket, &stdio.each_ref().map(OwnedFd::as_fd))?;
        self.socket.write_all(&[u8::from(is_foreign)])?;

        let mut answer = [0; 4];
        self.socket.read_exact(&mut answer)?;
        // As the target of a signal, an id below 1 would name many processes.
        let pid = Pid::from_raw(i32::from_le_bytes(answer).max(0));
        Ok(Child::adopt(pid.ok_or(ErrorKind::InvalidData)?))
    }
}

/// The worker's program.
struct Program {
    path: OsString,
    name: OsString,
    args: Vec<OsString>,
    /// The identity of the file when the sandbox was created.
    identity: Option<(u64, u64)>,
}

impl Program {
    fn new(worker: &[OsString]) -> io::Result<Self> {
        let (name, args) = worker
            .split_first()
            .ok_or_else(|| io::Error::other("the worker command is empty"))?;
        let own = own_executable()?.into_os_string();
        let is_own = identity(&own).is_some_and(|own| identity(name) == Some(own));
        let path = if is_own { own } else { name.clone() };
        Ok(Self {
            identity: identity(&path),
            path,
            name: name.clone(),
            args: args.to_vec(),
        })
    }

    fn command(&self) -> io::Result<Command> {
        // Only Linux keeps a replaced executable available. A worker of another version could
        // misread a job.
        if identity(&self.path) != self.identity {
            return Err(io::Error::other(
                "the mesh30k executable was replaced; restart the node",
            ));
        }
        let mut command = Command::new(&self.path);
        command.arg0(&self.name).args(&self.args).env_clear();
        Ok(command)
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
