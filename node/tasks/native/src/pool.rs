//! The pool of helper processes. Starting the node's binary costs more than a short part, so
//! helpers are reused.
//!
//! An idle helper keeps its last sandbox for a moment, so a part prefers a helper that has just
//! served its task.
#![expect(
    clippy::disallowed_methods,
    reason = "this crate is below the node's runtime, and its tasks only clean up"
)]

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path;
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mesh30k_ledger::types::Hash;
use mesh30k_platform::descriptors;
use mesh30k_platform::launch::{BootTimeUs, Progress};
use mesh30k_types::failure::Failure;
use mesh30k_types::output::LogStream;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{ChildStdout, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::live_files::{FileQueries, Responder};
use crate::part_dir::{PartDir, log_path};
use crate::portal::Portal;
use crate::protocol::{
    Features, HostPath, Launch, NativeExecution, ProcessTree, Reply, Request, RunUsage, SentTree,
    TreeSource, frame, receive,
};
use crate::snapshot::SnapshotNews;
use crate::{DELEGATED_VARIABLE, suspend};

/// A helper exits after it has been idle for one to two times this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Up to this many idle helpers stay reserved for their tasks, so that alternating tasks keep their
/// sandboxes.
const RESERVED_HELPERS_MAX: usize = 8;
/// A helper is told about the use of a tunnel at most this often.
const USE_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// A lease on a writable directory. The owner of the directory holds the sender, which closes once
/// no program can write there any more.
///
/// A run keeps its lease until it ends. If it is dropped, its helper keeps the lease until it has
/// killed the program and exited.
pub(crate) type WriteLease = watch::Receiver<()>;

pub(crate) struct HelperPool {
    command: Vec<OsString>,
    idle: Arc<Mutex<Vec<Helper>>>,
    /// The most recent tasks whose helper was reassigned to another task.
    evicted: Mutex<VecDeque<Hash>>,
}

/// The channels through which the caller controls a running part. A closed channel keeps its last
/// value.
pub(crate) struct Controls {
    pub(crate) suspended: watch::Receiver<bool>,
    pub(crate) stop: watch::Receiver<bool>,
    /// Without a hold, the progress never changes.
    pub(crate) progress: watch::Sender<Progress>,
    pub(crate) trees: TreeSource,
    pub(crate) snapshots: watch::Sender<SnapshotNews>,
    pub(crate) usage: watch::Sender<Option<RunUsage>>,
    pub(crate) file_queries: FileQueries,
    pub(crate) portal: Portal,
    pub(crate) lease: Option<WriteLease>,
}

impl Default for Controls {
    fn default() -> Self {
        Self {
            suspended: watch::channel(false).1,
            stop: watch::channel(false).1,
            progress: watch::Sender::default(),
            snapshots: watch::Sender::default(),
            usage: watch::Sender::default(),
            file_queries: FileQueries::default(),
            portal: Portal::default(),
            lease: None,
            trees: Arc::new(|_| Err(Failure::internal("this program has no mounts"))),
        }
    }
}

/// The state of the controls that has already been sent to the helper.
#[derive(Default)]
struct Forwarded {
    is_suspended: bool,
    is_stopped: bool,
    is_scheduled: bool,
    /// Set while a query about files has no answer.
    responder: Option<Responder>,
    has_asked_for_portal: bool,
    use_reported_at: Option<Instant>,
}

/// Dropping a helper closes its stdin. It then kills its part, cleans up and exits.
struct Helper {
    pid: Option<u32>,
    /// The helper's stdin. It is a socket, so that a descriptor can come back on it.
    requests: UnixStream,
    replies: BufReader<ChildStdout>,
    reaper: JoinHandle<()>,
    /// The lease of the running part. The reaper shares it.
    lease: Arc<Mutex<Option<WriteLease>>>,
    /// A helper that has run a foreign job keeps its low priority.
    is_foreign: bool,
    was_used: bool,
    /// The directory of its sandboxes, once it has had one.
    dir: Option<HostPath>,
    /// The task of its last part.
    task: Option<Hash>,
}

impl HelperPool {
    pub(crate) fn new(command: Vec<OsString>) -> Self {
        Self {
            command,
            idle: Arc::default(),
            evicted: Mutex::default(),
        }
    }

    pub(crate) async fn inspect(&self) -> io::Result<Features> {
        let mut helper = self.take(false, None)?;
        helper
            .requests
            .write_all(&frame(&Request::Inspect)?)
            .await?;
        let Reply::Features(features) = receive(&mut helper.replies).await? else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        self.idle.lock().push(helper);
        Ok(features)
    }

    pub(crate) async fn run(
        &self,
        mut launch: Launch,
        mut controls: Controls,
    ) -> Result<NativeExecution, Failure> {
        let broken = |error| {
            Failure::failed(format!(
                "the helper process for native jobs failed: {error}"
            ))
        };

        // With the lowest priority, a held part could miss its start by seconds. So it gets a
        // helper with normal priority, which lowers that after the start.
        let mut helper = self
            .take(launch.is_foreign && !launch.is_held, launch.task)
            .map_err(broken)?;
        helper.is_foreign = launch.is_foreign;
        helper.task = launch.task;
        launch.dir = helper.dir.get_or_insert(launch.dir).clone();
        *helper.lease.lock() = controls.lease.take();

        match helper.exchange(&launch, &mut controls).await {
            Ok(outcome) => {
                *helper.lease.lock() = None;
                // After a failure, the helper's directory may be unusable.
                let dir = helper.dir.filter(|_| outcome.is_ok());
                self.idle.lock().push(Helper {
                    was_used: true,
                    dir,
                    ..helper
                });
                outcome
            }
            Err(error) => {
                tokio::task::spawn_blocking(move || remove_files(&launch));
                Err(broken(error))
            }
        }
    }

    fn take(&self, is_foreign: bool, task: Option<Hash>) -> io::Result<Helper> {
        let mut idle = self.idle.lock();
        idle.retain(|helper| !helper.reaper.is_finished());

        // Prefer a helper that has run this task, because it can reuse its sandbox.
        let last_of = |task| {
            idle.iter()
                .rposition(|helper| helper.is_foreign == is_foreign && helper.task == task)
        };
        if let Some(index) = last_of(task).or_else(|| last_of(None)) {
            return Ok(idle.remove(index));
        }

        // Otherwise, take over another task's helper, unless tasks keep evicting each other.
        let mut evicted = self.evicted.lock();
        let is_alternating =
            task.is_some_and(|task| evicted.contains(&task)) && idle.len() < RESERVED_HELPERS_MAX;
        match idle
            .iter()
            .rposition(|helper| helper.is_foreign == is_foreign)
        {
            Some(index) if !is_alternating => {
                let helper = idle.remove(index);
                if let Some(task) = helper.task {
                    evicted.push_front(task);
                    evicted.truncate(RESERVED_HELPERS_MAX);
                }
                Ok(helper)
            }
            _ => {
                drop((idle, evicted));
                self.spawn(is_foreign)
            }
        }
    }

    fn spawn(&self, is_foreign: bool) -> io::Result<Helper> {
        let (program, args) = self
            .command
            .split_first()
            .ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        let inherited =
            ["PATH", DELEGATED_VARIABLE].map(|name| Some((name, std::env::var_os(name)?)));
        command
            .args(args)
            .env_clear()
            .envs(inherited.into_iter().flatten());

        let (requests, stdin) = std::os::unix::net::UnixStream::pair()?;
        requests.set_nonblocking(true)?;
        let requests = UnixStream::from_std(requests)?;
        let mut child = command
            .stdin(OwnedFd::from(stdin))
            .stdout(Stdio::piped())
            .spawn()?;
        let pid = child.id();
        let replies = BufReader::new(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?);

        let idle = Arc::downgrade(&self.idle);
        let lease = Arc::new(Mutex::new(None));
        let held_until_exit = Arc::clone(&lease);
        let reaper = tokio::spawn(async move {
            while tokio::time::timeout(IDLE_TIMEOUT, child.wait())
                .await
                .is_err()
            {
                retire_if_unused(&idle, pid);
            }
            drop(held_until_exit);
        });

        Ok(Helper {
            pid,
            requests,
            replies,
            reaper,
            lease,
            is_foreign,
            was_used: true,
            dir: None,
            task: None,
        })
    }
}

impl Helper {
    /// Sends a launch, and serves the helper until the part has ended.
    async fn exchange(
        &mut self,
        launch: &Launch,
        controls: &mut Controls,
    ) -> io::Result<Result<NativeExecution, Failure>> {
        let mut forwarded = Forwarded {
            is_suspended: *controls.suspended.borrow(),
            ..Forwarded::default()
        };
        let mut frames = frame(&Request::Run(Box::new(launch.clone())))?;
        if forwarded.is_suspended {
            frames.extend(frame(&Request::Suspend(true))?);
        }
        self.requests.write_all(&frames).await?;

        let mut processes: Option<ProcessTree> = None;
        loop {
            // Both of these are safe to cancel.
            let change = tokio::select! {
                biased;
                request = controls.next_change(&mut forwarded) => Some(request),
                filled = self.replies.fill_buf() => filled.map(|_| None)?,
            };

            let request = match change {
                Some(request) => request,
                None => match receive(&mut self.replies).await? {
                    Reply::Supervising(tree) => {
                        processes = Some(tree);
                        continue;
                    }
                    Reply::Ready => {
                        controls
                            .progress
                            .send_modify(|progress| progress.is_ready = true);
                        continue;
                    }
                    Reply::Started { boot_us } => {
                        controls
                            .progress
                            .send_modify(|progress| progress.started = Some(BootTimeUs(boot_us)));
                        continue;
                    }
                    Reply::Snapshots(news) => {
                        controls.snapshots.send_replace(news);
                        continue;
                    }
                    Reply::Usage(usage) => {
                        controls.usage.send_replace(Some(usage));
                        continue;
                    }
                    Reply::Files(answer) => {
                        if let Some(responder) = forwarded.responder.take() {
                            drop(responder.send(answer));
                        }
                        continue;
                    }
                    Reply::Portal(answer) => {
                        controls.portal.provide(
                            answer.and_then(|()| Ok(descriptors::receive_one(&self.requests)?)),
                        );
                        continue;
                    }
                    Reply::NeedsTree(hash) => {
                        Request::Tree(load_tree(Arc::clone(&controls.trees), hash).await)
                    }
                    // On another thread, this could create the file after a cancelled caller has
                    // removed it.
                    Reply::NeedsOutput => Request::OutputCreated(
                        File::create(&*launch.output)
                            .map(drop)
                            .map_err(Failure::from),
                    ),
                    Reply::Ended(outcome) => return Ok(outcome),
                    Reply::Features(_) => return Err(io::ErrorKind::InvalidData.into()),
                },
            };

            // Suspend the processes from here, because the helper reads no request while it is
            // blocked writing the job's log to a hanging disk.
            if let (Request::Suspend(true), Some(tree)) = (&request, processes) {
                suspend(tree);
            }
            self.requests.write_all(&frame(&request)?).await?;
        }
    }
}

impl Controls {
    async fn next_change(&mut self, forwarded: &mut Forwarded) -> Request {
        let toggled = !forwarded.is_suspended;
        let mut progress = self.progress.subscribe();
        let has_toggled = async {
            self.suspended
                .wait_for(|wanted| *wanted == toggled)
                .await
                .is_ok()
        };
        let is_stopped = async { self.stop.wait_for(|stop| *stop).await.is_ok() };
        let scheduled = async {
            progress
                .wait_for(|progress| progress.at.is_some())
                .await
                .ok()?
                .at
        };
        let use_reported_at = forwarded.use_reported_at;
        let used = async {
            if let Some(reported_at) = use_reported_at {
                sleep_until(reported_at + USE_REPORT_INTERVAL).await;
            }
            self.portal.used().await;
        };

        tokio::select! {
            biased;
            true = is_stopped, if !forwarded.is_stopped => {
                forwarded.is_stopped = true;
                forwarded.is_suspended = *self.suspended.borrow();
                Request::Stop { is_suspended: forwarded.is_suspended }
            }
            true = has_toggled => {
                forwarded.is_suspended = toggled;
                Request::Suspend(toggled)
            }
            Some(at) = scheduled, if !forwarded.is_scheduled => {
                forwarded.is_scheduled = true;
                Request::StartAt { boot_us: at.0 }
            }
            Some((query, responder)) = self.file_queries.0.recv(), if forwarded.responder.is_none() => {
                forwarded.responder = Some(responder);
                Request::Files(query)
            }
            () = self.portal.wanted(), if !forwarded.has_asked_for_portal => {
                forwarded.has_asked_for_portal = true;
                Request::Portal
            }
            () = used => {
                forwarded.use_reported_at = Some(Instant::now());
                Request::Used
            }
        }
    }
}

async fn load_tree(trees: TreeSource, hash: Hash) -> Result<SentTree, Failure> {
    let load = move || {
        let tree = trees(&hash)?;
        let files = tree
            .files
            .into_iter()
            .map(|(hash, file)| Ok((hash, HostPath(path::absolute(file)?))));
        Ok(SentTree {
            listing: tree.listing.to_bytes(),
            files: files.collect::<io::Result<_>>()?,
        })
    };
    tokio::task::spawn_blocking(load)
        .await
        .map_err(io::Error::from)?
}

/// Removes what a dead helper has left. If this fails, the node tries again when it starts.
fn remove_files(launch: &Launch) {
    for stream in [LogStream::Stdout, LogStream::Stderr] {
        drop(fs::remove_file(log_path(&launch.logs, stream)));
    }
    drop(PartDir(launch.dir.to_path_buf()).remove());
}

fn retire_if_unused(idle: &Weak<Mutex<Vec<Helper>>>, pid: Option<u32>) {
    if let Some(idle) = idle.upgrade() {
        idle.lock()
            .retain_mut(|helper| helper.pid != pid || std::mem::take(&mut helper.was_used));
    }
}
