//! The pool of helper processes. Starting the node's binary costs more than a short part, so helpers are reused.
#![expect(clippy::disallowed_methods, reason = "this crate is below the node's runtime, and its tasks only clean up")]

use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mesh30k_types::failure::Failure;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;

use crate::part_dir::PartDir;
use crate::protocol::{Features, Launch, NativeExecution, Reply, Request, frame};

/// A helper exits after it has been idle for one to two times this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct HelperPool {
    command: Vec<OsString>,
    idle: Arc<Mutex<Vec<Helper>>>,
}

/// Dropping a helper closes its stdin. It then kills its part, cleans up and exits.
struct Helper {
    pid: Option<u32>,
    requests: ChildStdin,
    replies: BufReader<ChildStdout>,
    reaper: JoinHandle<()>,
    /// A helper that has run a foreign job keeps its low priority.
    is_foreign: bool,
    was_used: bool,
}

impl HelperPool {
    pub(crate) fn new(command: Vec<OsString>) -> Self {
        Self { command, idle: Arc::default() }
    }

    pub(crate) async fn inspect(&self) -> io::Result<Features> {
        let mut helper = self.take(false).await?;
        helper.requests.write_all(&frame(&Request::Inspect)?).await?;
        let Reply::Features(features) = receive(&mut helper.replies).await? else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        self.idle.lock().await.push(helper);
        Ok(features)
    }

    pub(crate) async fn run(
        &self,
        launch: Launch,
        suspended: watch::Receiver<bool>,
    ) -> Result<NativeExecution, Failure> {
        let dir = PartDir(launch.dir.to_path_buf());
        tokio::fs::File::create(&*launch.output).await?;
        self.exchange(launch, suspended).await.unwrap_or_else(|error| {
            // If this fails, the node tries again when it starts.
            tokio::task::spawn_blocking(move || dir.remove());
            Err(Failure::failed(format!("the helper process for native jobs failed: {error}")))
        })
    }

    async fn exchange(
        &self,
        launch: Launch,
        suspended: watch::Receiver<bool>,
    ) -> io::Result<Result<NativeExecution, Failure>> {
        let mut helper = self.take(launch.is_foreign).await?;
        helper.requests.write_all(&frame(&Request::Run(Box::new(launch)))?).await?;
        let reply = tokio::select! {
            reply = receive(&mut helper.replies) => reply?,
            Err(error) = forward_suspensions(suspended, &mut helper.requests) => return Err(error),
        };
        let Reply::Ended(outcome) = reply else { return Err(io::ErrorKind::InvalidData.into()) };
        self.idle.lock().await.push(Helper { was_used: true, ..helper });
        Ok(outcome)
    }

    async fn take(&self, is_foreign: bool) -> io::Result<Helper> {
        let mut idle = self.idle.lock().await;
        idle.retain(|helper| !helper.reaper.is_finished());
        match idle.iter().rposition(|helper| helper.is_foreign == is_foreign) {
            Some(index) => Ok(idle.remove(index)),
            None => self.spawn(is_foreign),
        }
    }

    fn spawn(&self, is_foreign: bool) -> io::Result<Helper> {
        let (program, args) = self.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        command.args(args).env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let pid = child.id();
        let requests = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let replies = BufReader::new(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?);
        let idle = Arc::downgrade(&self.idle);
        let reaper = tokio::spawn(async move {
            while tokio::time::timeout(IDLE_TIMEOUT, child.wait()).await.is_err() {
                retire_if_unused(&idle, pid).await;
            }
        });
        Ok(Helper { pid, requests, replies, reaper, is_foreign, was_used: true })
    }
}

async fn retire_if_unused(idle: &Weak<Mutex<Vec<Helper>>>, pid: Option<u32>) {
    if let Some(idle) = idle.upgrade() {
        idle.lock().await.retain_mut(|helper| helper.pid != pid || std::mem::take(&mut helper.was_used));
    }
}

async fn receive(replies: &mut BufReader<ChildStdout>) -> io::Result<Reply> {
    let length = replies.read_u32_le().await?;
    let mut bytes = Vec::new();
    replies.take(length.into()).read_to_end(&mut bytes).await?;
    borsh::from_slice(&bytes)
}

/// This is safe to cancel, because a short write to a pipe is atomic.
async fn forward_suspensions(mut wanted: watch::Receiver<bool>, requests: &mut ChildStdin) -> io::Result<Infallible> {
    let mut is_suspended = false;
    while wanted.wait_for(|wanted| *wanted != is_suspended).await.is_ok() {
        is_suspended = !is_suspended;
        requests.write_all(&frame(&Request::Suspend(is_suspended))?).await?;
    }
    std::future::pending().await
}
