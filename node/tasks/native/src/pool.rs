//! The pool of helper processes. Starting the node's binary costs more than a short part, so helpers are reused.
#![expect(clippy::disallowed_methods, reason = "this crate is below the node's runtime, and its tasks only clean up")]

use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mesh30k_platform::launch::{BootTimeUs, Progress};
use mesh30k_types::failure::Failure;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;

use crate::DELEGATED_VARIABLE;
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
        hold: Option<watch::Sender<Progress>>,
    ) -> Result<NativeExecution, Failure> {
        let dir = PartDir(launch.dir.to_path_buf());
        tokio::fs::File::create(&*launch.output).await?;
        // Without a hold, the progress never changes.
        let progress = hold.unwrap_or_default();
        self.exchange(launch, suspended, &progress).await.unwrap_or_else(|error| {
            // If this fails, the node tries again when it starts.
            tokio::task::spawn_blocking(move || dir.remove());
            Err(Failure::failed(format!("the helper process for native jobs failed: {error}")))
        })
    }

    async fn exchange(
        &self,
        launch: Launch,
        suspended: watch::Receiver<bool>,
        progress: &watch::Sender<Progress>,
    ) -> io::Result<Result<NativeExecution, Failure>> {
        // With the lowest priority, a held part could miss its start by seconds. Its helper gets that afterwards.
        let mut helper = self.take(launch.is_foreign && !launch.is_held).await?;
        helper.is_foreign = launch.is_foreign;
        helper.requests.write_all(&frame(&Request::Run(Box::new(launch)))?).await?;
        let reply = tokio::select! {
            reply = follow_start(&mut helper.replies, progress) => reply?,
            Err(error) = forward_requests(suspended, progress.subscribe(), &mut helper.requests) => return Err(error),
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
        let inherited = ["PATH", DELEGATED_VARIABLE].map(|name| Some((name, std::env::var_os(name)?)));
        command.args(args).env_clear().envs(inherited.into_iter().flatten());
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

/// Records the replies about a held part's start, and returns the first other reply.
async fn follow_start(replies: &mut BufReader<ChildStdout>, progress: &watch::Sender<Progress>) -> io::Result<Reply> {
    loop {
        match receive(replies).await? {
            Reply::Ready => progress.send_modify(|progress| progress.is_ready = true),
            Reply::Started { boot_us } => progress.send_modify(|progress| progress.started = Some(BootTimeUs(boot_us))),
            other => return Ok(other),
        }
    }
}

/// Sends the suspensions and the start time. This is safe to cancel, because a short write to a pipe is atomic.
async fn forward_requests(
    mut wanted: watch::Receiver<bool>,
    mut progress: watch::Receiver<Progress>,
    requests: &mut ChildStdin,
) -> io::Result<Infallible> {
    let mut is_suspended = false;
    let mut is_scheduled = false;
    loop {
        let toggled = !is_suspended;
        let has_toggled = async { wanted.wait_for(|wanted| *wanted == toggled).await.is_ok() };
        let scheduled = async { progress.wait_for(|progress| progress.at.is_some()).await.ok()?.at };
        let request = tokio::select! {
            biased;
            true = has_toggled => {
                is_suspended = toggled;
                Request::Suspend(is_suspended)
            }
            Some(at) = scheduled, if !is_scheduled => {
                is_scheduled = true;
                Request::StartAt { boot_us: at.0 }
            }
            else => return std::future::pending().await,
        };
        requests.write_all(&frame(&request)?).await?;
    }
}
