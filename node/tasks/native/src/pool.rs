//! The pool of helper processes. Starting the node's binary costs more than a short part, so
//! helpers are reused.
//!
//! An idle helper keeps its last sandbox for a moment, so a part prefers a helper that has just
//! served its task. A helper that has the files of a project stays idle for much longer, and serves
//! only that project.
#![expect(
    clippy::disallowed_methods,
    reason = "this crate is below the node's runtime, and its tasks only clean up"
)]

mod projects;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{self, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mesh30k_ledger::types::Hash;
use mesh30k_platform::descriptors;
use mesh30k_platform::launch::{BootTimeUs, Progress};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::LogStream;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{ChildStdout, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use self::projects::KeptProject;
pub use self::projects::Submitter;
use crate::live_files::{FileQueries, Responder};
use crate::logs::Logs;
use crate::part_dir::{PartDir, log_path};
use crate::portal::Portal;
use crate::protocol::{
    Features, Footprint, HostPath, Launch, NativeExecution, ProcessTree, Reply, Request, RunUsage,
    SentTree, TreeSource, frame, receive,
};
use crate::snapshot::SnapshotNews;
use crate::stdin::StdinPipe;
use crate::{DELEGATED_VARIABLE, suspend};

/// A helper without the files of a project exits after it has been idle for one to two times this long.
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
    /// The directory of the sandboxes, and the space that they leave free on its disk.
    dir: PathBuf,
    disk_reserve_bytes: u64,
    /// In the order in which they became idle.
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
    pub(crate) logs: Logs,
    pub(crate) stdin: StdinPipe,
    pub(crate) lease: Option<WriteLease>,
    /// Required if the launch has a project.
    pub(crate) submitter: Option<Submitter>,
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
            logs: Logs::default(),
            stdin: StdinPipe::default(),
            lease: None,
            submitter: None,
            trees: Arc::new(|_, _| Err(Failure::internal("this program has no mounts"))),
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
    is_held: bool,
    /// Set until the helper reports new output.
    watches_logs: bool,
    has_stdin_ended: bool,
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
    project: Option<KeptProject>,
}

impl HelperPool {
    pub(crate) fn new(command: Vec<OsString>, dir: PathBuf, disk_reserve_bytes: u64) -> Self {
        Self {
            command,
            dir,
            disk_reserve_bytes,
            idle: Arc::default(),
            evicted: Mutex::default(),
        }
    }

    pub(crate) async fn inspect(&self) -> io::Result<Features> {
        let mut helper = self.take(false, None, None)?;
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
            .take(
                launch.is_foreign && !launch.is_held,
                launch.task,
                launch.project,
            )
            .map_err(broken)?;
        helper.is_foreign = launch.is_foreign;
        helper.task = launch.task;
        helper.project = None;
        launch.dir = helper.dir.get_or_insert(launch.dir).clone();
        *helper.lease.lock() = controls.lease.take();

        match helper.exchange(&launch, &mut controls, self).await {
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

    fn take(
        &self,
        is_foreign: bool,
        task: Option<Hash>,
        project: Option<Hash>,
    ) -> io::Result<Helper> {
        let now = Instant::now();
        let mut idle = self.idle.lock();
        idle.retain(|helper| !helper.reaper.is_finished());

        // Take over another task's helper only if tasks do not keep evicting each other.
        let mut evicted = self.evicted.lock();
        let recent = idle
            .iter()
            .filter(|helper| helper.project.is_none_or(|kept| kept.has_sandbox(now)));
        let is_alternating = task.is_some_and(|task| evicted.contains(&task))
            && recent.count() < RESERVED_HELPERS_MAX;

        // Prefer a helper that can reuse its sandbox, and then one that can reuse its files.
        let rank = |helper: &Helper| match helper.project {
            _ if helper.is_foreign != is_foreign => None,
            _ if helper.task == task => Some(3),
            None if helper.task.is_none() => Some(1),
            _ if is_alternating => None,
            Some(kept) => (Some(kept.key) == project).then_some(2),
            None => Some(0),
        };
        let ranked = idle.iter().enumerate();
        let best = ranked
            .filter_map(|(index, helper)| Some((rank(helper)?, index)))
            .max();

        let Some((_, index)) = best else {
            // Bound the number of processes even between two trims.
            let mut keepers = (0..)
                .zip(&*idle)
                .filter(|(_, helper)| helper.project.is_some());
            if let Some((oldest, _)) = keepers.next()
                && keepers.count() >= projects::COPIES_MAX
            {
                idle.remove(oldest);
            }
            drop((idle, evicted));
            return self.spawn(is_foreign);
        };
        let helper = idle.remove(index);
        if let Some(other) = helper.task.filter(|other| Some(*other) != task) {
            evicted.push_front(other);
            evicted.truncate(RESERVED_HELPERS_MAX);
        }
        Ok(helper)
    }

    /// Evicts the kept projects of the submitters that `is_allowed` refuses, and then those that
    /// exceed a limit.
    pub(crate) fn trim_projects(&self, quota_bytes: u64, is_allowed: impl Fn(Submitter) -> bool) {
        // The lock is not held while `is_allowed` reads the ledger, or the disk is asked.
        let mut kept = self.kept_projects();
        if kept.is_empty() {
            return;
        }
        let mut victims = Vec::from_iter(kept.extract_if(.., |(_, it)| !is_allowed(it.submitter)));

        let spare = projects::spare_room(&self.dir, self.disk_reserve_bytes);
        let newest_first = Vec::from_iter(kept.iter().map(|(_, project)| *project));
        let verdicts = projects::survivors(&newest_first, quota_bytes, spare, Instant::now());
        for (project, stays) in kept.into_iter().zip(verdicts) {
            if !stays {
                victims.push(project);
            }
        }

        for (pid, project) in victims {
            tracing::debug!(requester = %project.submitter.0, bytes = project.footprint.bytes, "deleting the kept files of a project");
            // A helper that has run a part meanwhile is judged again by the next trim.
            self.idle.lock().retain(|helper| {
                helper.pid != pid
                    || helper
                        .project
                        .is_none_or(|it| it.used_at != project.used_at)
            });
        }
    }

    /// Deletes all kept projects if the disk cannot take `bytes` more, and waits until they are gone.
    pub(crate) async fn make_room(&self, bytes: u64) {
        if self.kept_projects().is_empty()
            || projects::spare_room(&self.dir, self.disk_reserve_bytes).bytes >= bytes
        {
            return;
        }
        tracing::debug!(
            bytes,
            "deleting all kept projects, because the disk needs room"
        );
        let exits: Vec<_> = self
            .idle
            .lock()
            .extract_if(.., |helper| helper.project.is_some())
            .map(|helper| helper.reaper)
            .collect();
        for exit in exits {
            drop(exit.await);
        }
    }

    /// Returns the kept projects, newest first, each with the process id of its helper.
    fn kept_projects(&self) -> Vec<(Option<u32>, KeptProject)> {
        let idle = self.idle.lock();
        let newest_first = idle.iter().rev();
        newest_first
            .filter_map(|helper| Some((helper.pid, helper.project?)))
            .collect()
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
            project: None,
        })
    }
}

impl Helper {
    /// Sends a launch, and serves the helper until the part has ended.
    async fn exchange(
        &mut self,
        launch: &Launch,
        controls: &mut Controls,
        pool: &HelperPool,
    ) -> io::Result<Result<NativeExecution, Failure>> {
        let mut forwarded = Forwarded {
            is_suspended: *controls.suspended.borrow(),
            is_held: launch.is_held,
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
                    Reply::LogsGrew => {
                        forwarded.watches_logs = false;
                        controls.logs.report_growth();
                        continue;
                    }
                    Reply::Stdin => {
                        let pipe = descriptors::receive_one(&self.requests)?;
                        controls.stdin.provide(pipe)?;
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
                    Reply::NeedsTree(hash, files) => {
                        let loaded = load_tree(Arc::clone(&controls.trees), hash, files).await;
                        if let Ok((_, bytes)) = &loaded {
                            pool.make_room(*bytes).await;
                        }
                        Request::Tree(loaded.map(|(tree, _)| tree))
                    }
                    Reply::Keeps(footprint) => {
                        self.project = kept_project(launch, controls, footprint);
                        continue;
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
        let is_held = forwarded.is_held;
        let logs_wanted = async {
            // A request to the helper of a held part could cancel its start.
            if is_held {
                let mut progress = self.progress.subscribe();
                drop(progress.wait_for(|it| it.started.is_some()).await);
            }
            self.logs.wanted().await;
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
            () = logs_wanted, if !forwarded.watches_logs => {
                forwarded.watches_logs = true;
                Request::WatchLogs
            }
            () = self.stdin.ended(), if !forwarded.has_stdin_ended => {
                forwarded.has_stdin_ended = true;
                Request::EndStdin
            }
            () = used => {
                forwarded.use_reported_at = Some(Instant::now());
                Request::Used
            }
        }
    }
}

fn kept_project(launch: &Launch, controls: &Controls, footprint: Footprint) -> Option<KeptProject> {
    Some(KeptProject {
        key: launch.project?,
        submitter: controls.submitter?,
        footprint,
        used_at: Instant::now(),
    })
}

/// Also returns the size of the `wanted` files.
async fn load_tree(
    trees: TreeSource,
    hash: Hash,
    wanted: Option<Vec<BlobRef>>,
) -> Result<(SentTree, u64), Failure> {
    let load = move || {
        let tree = trees(&hash, wanted.as_deref())?;
        let wanted = wanted.unwrap_or_else(|| tree.listing.files().map(|(_, file)| file).collect());
        let bytes = wanted
            .iter()
            .map(|file| file.size)
            .fold(0, u64::saturating_add);

        let files = tree
            .files
            .into_iter()
            .map(|(hash, file)| Ok((hash, HostPath(path::absolute(file)?))));
        let sent = SentTree {
            listing: tree.listing.to_bytes(),
            files: files.collect::<io::Result<_>>()?,
        };
        Ok((sent, bytes))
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
        idle.lock().retain_mut(|helper| {
            helper.pid != pid || helper.project.is_some() || std::mem::take(&mut helper.was_used)
        });
    }
}
