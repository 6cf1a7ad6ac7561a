//! The collector: one background process per user and node, which saves the files of detached
//! tasks.
//!
//! The node never writes these files, because it may have other permissions than the user.
//!
//! A command hands over a task by creating an empty file in the collector's inbox, and then tries
//! to lock the inbox. If that succeeds, it starts a collector, which inherits the lock as its
//! stdin. An idle collector unlocks first, and then looks into the inbox once more, so no task is
//! left behind.
//!
//! A task's file stays until the task is saved. After a reboot or a long outage, the next `task`
//! command finds it and starts a collector again. That command also prints the errors that a
//! collector has left in the inbox.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{io, thread};

use anyhow::{Context as _, Result};
use mesh30k_api::tasks::TaskStatus;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_home::config::running::data_home;
use mesh30k_ledger::types::Hash;
use mesh30k_terminal::sentence;

use super::Delivery;
use super::ended_parts::EndedParts;
use super::output_dir::Consent;
use crate::cmd::task::reconnect::{is_outage, retrying};
use crate::cmd::task::report::has_stopped_parts;
use crate::cmd::task::via;
use crate::machine::Machine;
use crate::output::note;
use crate::session::Session;

const INBOXES_DIR: &str = "collectors.d";
const LOCK_FILE: &str = "lock";
const MACHINE_FILE: &str = "machine.json";
/// The suffix of a task's file shows its state: `POSTED` after the handover, `TAKEN` once a
/// collector has picked it up, and `FAILED` if saving ended with a warning. The warning is then the
/// file's content.
const POSTED: &str = "";
const TAKEN: &str = ".taken";
const FAILED: &str = ".failed";
/// Number of tasks that are looked up to find out whether an inbox belongs to this node and token.
const PROBES_MAX: usize = 16;
/// A round ends after this many unfinished tasks, so the load on the node does not grow with the
/// queue.
const UNFINISHED_PER_ROUND: usize = 100;
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of running tasks that are partly saved. Each holds open files and buffers.
const PARTIAL_MAX: usize = 32;

/// The directory through which commands pass task ids to one collector.
struct Inbox {
    dir: PathBuf,
    lock: File,
}

/// How far the files of a task are saved.
enum Progress {
    Unfinished,
    Saved { warning: Option<String> },
}

/// Visits its tasks in turn (round robin).
struct Collector<'a> {
    session: &'a Session,
    client: ApiClient,
    pending: VecDeque<Hash>,
    partial: BTreeMap<Hash, (Delivery, EndedParts)>,
}

/// Returns whether the task says where its files go.
pub(crate) const fn records_directory(task: &TaskStatus) -> bool {
    task.output_dir.is_some() || task.work_dir.is_some()
}

/// Passes a task to the collector, and starts the collector if it is not running.
pub(crate) fn hand_over(client: &ApiClient, task: &TaskStatus) -> Result<()> {
    // Machines may share a home directory, and each has its own loopback addresses and paths.
    let member = client.via().map(|via| via.member);
    let identity = serde_json::to_vec(&(Machine::this(), client.base(), task.token, member))?;
    let dir = data_home()?
        .join(INBOXES_DIR)
        .join(Hash::of(&identity).to_string());
    let inbox =
        Inbox::post(&dir, task.id).with_context(|| format!("cannot write to {}", dir.display()))?;
    Ok(inbox.start_collector(client)?)
}

/// Reports the errors of earlier collectors, and restarts each collector whose inbox still has
/// tasks.
pub(crate) fn revive(session: &Session) {
    // A user without this directory has never handed over a task.
    let Ok(home) = data_home() else { return };
    let Ok(entries) = fs::read_dir(home.join(INBOXES_DIR)) else {
        return;
    };
    for dir in entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|dir| dir.is_dir())
    {
        if let Err(error) = revive_inbox(session, &dir) {
            note(format_args!(
                "warning: cannot check the detached tasks in {}: {error}",
                dir.display()
            ));
        }
    }
}

fn revive_inbox(session: &Session, dir: &Path) -> Result<()> {
    let inbox = Inbox::open(dir)?;
    inbox.report_errors()?;

    let mut ids = inbox.list(POSTED)?;
    ids.extend(inbox.list(TAKEN)?);
    if ids.is_empty()
        || !serde_json::from_slice::<Machine>(&fs::read(dir.join(MACHINE_FILE))?)?.is_this()
    {
        return Ok(());
    }

    // The command itself reports an unreachable node.
    let Ok(client) = session.home_client() else {
        return Ok(());
    };
    let client = via::client_of(client, ids.first())?;

    // Check that the inbox belongs to this node and token: only the submitter sees a task's output
    // directory.
    if ids
        .iter()
        .take(PROBES_MAX)
        .any(|id| client.task(id).is_ok_and(|task| records_directory(&task)))
    {
        inbox.start_collector(&client)?;
    }
    Ok(())
}

/// Serves the inbox `dir` until no task is left, or the node stays unreachable.
pub(crate) fn run(session: &Session, dir: PathBuf) -> Result<()> {
    let inbox = Inbox {
        dir,
        lock: File::from(io::stdin().as_fd().try_clone_to_owned()?),
    };

    // All tasks of an inbox are on the same node, so any of them identifies it.
    let waiting = &inbox.list(POSTED)? | &inbox.list(TAKEN)?;
    let client = via::client_of(session.home_client()?, waiting.first())?;
    let mut collector = Collector {
        session,
        client,
        pending: VecDeque::new(),
        partial: BTreeMap::new(),
    };
    collector.add(inbox.list(TAKEN)?);

    loop {
        collector.add(inbox.take()?);
        if collector.pending.is_empty() && inbox.try_leave()? {
            return Ok(());
        }
        collector.run_round(&inbox)?;
        thread::sleep(ROUND_PAUSE);
    }
}

impl Inbox {
    /// Adds a task to the inbox `dir`, which is created if necessary.
    fn post(dir: &Path, id: Hash) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        // Do not truncate the file. All writers of an inbox write the same bytes, so a concurrent
        // reader still sees the whole content.
        let mut machine = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(dir.join(MACHINE_FILE))?;
        machine.write_all(&serde_json::to_vec(Machine::this())?)?;
        let inbox = Self::open(dir)?;
        File::create(inbox.path(id, POSTED))?;
        Ok(inbox)
    }

    fn open(dir: &Path) -> io::Result<Self> {
        Ok(Self {
            dir: dir.to_owned(),
            lock: File::create(dir.join(LOCK_FILE))?,
        })
    }

    fn path(&self, id: Hash, suffix: &str) -> PathBuf {
        self.dir.join(format!("{id}{suffix}"))
    }

    /// Starts a collector for this inbox, unless one is already running.
    fn start_collector(self, client: &ApiClient) -> io::Result<()> {
        if self.try_lock()? {
            let mut collect = Command::new(std::env::current_exe()?);
            collect
                .args(["task", "collect", "--api", client.base()])
                .arg(self.dir)
                .process_group(0);
            collect
                .stdin(self.lock)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()?;
        }
        Ok(())
    }

    fn record_warning(&self, id: Hash, warning: &str) -> io::Result<()> {
        fs::write(self.path(id, TAKEN), warning)?;
        fs::rename(self.path(id, TAKEN), self.path(id, FAILED))
    }

    fn report_errors(&self) -> io::Result<()> {
        for id in self.list(FAILED)? {
            note(fs::read_to_string(self.path(id, FAILED))?);
            fs::remove_file(self.path(id, FAILED))?;
        }
        Ok(())
    }

    fn try_lock(&self) -> io::Result<bool> {
        match self.lock.try_lock() {
            Ok(()) => Ok(true),
            Err(TryLockError::WouldBlock) => Ok(false),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Releases the lock, and returns `true` if the collector may exit. If a task was posted in the
    /// meantime and no other collector has the lock, takes the lock again and returns `false`.
    fn try_leave(&self) -> io::Result<bool> {
        self.lock.unlock()?;
        Ok(self.list(POSTED)?.is_empty() || !self.try_lock()?)
    }

    /// Returns the tasks that were handed over since the last call.
    fn take(&self) -> io::Result<BTreeSet<Hash>> {
        let ids = self.list(POSTED)?;
        for id in &ids {
            fs::rename(self.path(*id, POSTED), self.path(*id, TAKEN))?;
        }
        Ok(ids)
    }

    fn list(&self, suffix: &str) -> io::Result<BTreeSet<Hash>> {
        let mut ids = BTreeSet::new();
        for entry in fs::read_dir(&self.dir)? {
            if let Some(Ok(id)) = entry?
                .file_name()
                .to_string_lossy()
                .strip_suffix(suffix)
                .map(str::parse::<Hash>)
            {
                ids.insert(id);
            }
        }
        Ok(ids)
    }
}

impl Collector<'_> {
    /// Adds tasks. A task that is already known was retried, so its delivery starts again.
    fn add(&mut self, ids: BTreeSet<Hash>) {
        self.partial.retain(|id, _| !ids.contains(id));
        self.pending.retain(|id| !ids.contains(id));
        self.pending.extend(ids);
    }

    fn run_round(&mut self, inbox: &Inbox) -> Result<()> {
        let mut unfinished = Vec::new();
        while unfinished.len() < UNFINISHED_PER_ROUND
            && let Some(id) = self.pending.pop_front()
        {
            match self.save(id) {
                Ok(Progress::Unfinished) => unfinished.push(id),
                Ok(Progress::Saved {
                    warning: Some(warning),
                }) => inbox.record_warning(id, &warning)?,
                Ok(Progress::Saved { warning: None }) => fs::remove_file(inbox.path(id, TAKEN))?,
                Err(error) if is_outage(&self.client.task(&id)) => return Err(error),
                Err(error) => {
                    let warning = format!(
                        "warning: background saving of task {} failed: {}",
                        id.short(),
                        sentence(&error)
                    );
                    inbox.record_warning(id, &warning)?;
                }
            }
        }
        self.pending.extend(unfinished);
        Ok(())
    }

    /// Saves the new files of a task.
    fn save(&mut self, id: Hash) -> Result<Progress> {
        let (mut delivery, mut ended) = match self.partial.remove(&id) {
            Some(partial) => partial,
            None => {
                let task = match retrying(|| self.client.task(&id)) {
                    // The node has forgotten the task, as it does after a bulk cancellation.
                    Err(ClientError::Refused(problem)) if problem.status == 404 => {
                        return Ok(Progress::Saved { warning: None });
                    }
                    task => task?,
                };

                let has_ended = task.state.has_ended();
                let has_room = has_ended || self.partial.len() < PARTIAL_MAX;
                let has_results =
                    task.parts_done > 0 || (has_ended && has_stopped_parts(&self.client, &task)?);
                if !has_results || !has_room {
                    return Ok(if has_ended {
                        Progress::Saved { warning: None }
                    } else {
                        Progress::Unfinished
                    });
                }

                let delivery = Delivery::new(
                    self.client.clone(),
                    task,
                    None,
                    Consent::default(),
                    self.session,
                )?;
                (delivery, EndedParts::without_waiting())
            }
        };

        if delivery.catch_up(&mut ended)? {
            return Ok(Progress::Saved {
                warning: delivery.file_warnings(),
            });
        }
        self.partial.insert(id, (delivery, ended));
        Ok(Progress::Unfinished)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collector_stays_for_a_task_that_arrives_as_it_leaves() {
        let dir = tempfile::tempdir().unwrap();
        let collector = Inbox::post(dir.path(), Hash::ZERO).unwrap();
        assert!(collector.try_lock().unwrap());
        assert_eq!(collector.take().unwrap(), BTreeSet::from([Hash::ZERO]));

        let command = Inbox::post(dir.path(), Hash::of(b"late")).unwrap();
        assert!(!command.try_lock().unwrap());
        assert!(!collector.try_leave().unwrap());
        assert!(!command.try_lock().unwrap());
        assert_eq!(
            collector.take().unwrap(),
            BTreeSet::from([Hash::of(b"late")])
        );
        assert!(collector.try_leave().unwrap());
        assert!(command.try_lock().unwrap());
    }
}
