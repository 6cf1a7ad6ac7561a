//! Takes snapshots of a job that saves its state in files, and restores them.
//!
//! A snapshot must never be torn, so it is taken only at two kinds of moment:
//! - The program is between two saves, as [`quiescence`] decides. It is paused while [`copier`]
//!   copies its files.
//! - It got SIGTERM between two saves, and has ended by itself afterwards.

mod copier;
mod observe;
mod quiescence;
mod restore;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use mesh30k_ledger::types::SpanMs;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;
use rustix::process::{Pid, Signal};

use self::copier::Copier;
use self::quiescence::{ALWAYS_OPEN, Observation, Quiescence, Stamp};
use super::channel::Channel;
use super::log::Log;
use super::processes;
use super::workspace::Workspace;
use crate::protocol::{CheckpointPlan, Launch};
use crate::snapshot::{Snapshot, SnapshotNews};

/// A stop waits this long for a save in progress. That is enough to recognise a log.
pub(super) const SAVE_WAIT: Duration = ALWAYS_OPEN.saturating_add(Duration::from_secs(15));
/// Lets SIGSTOP take effect, and the file system's clock pass the job's last write.
const PAUSE_DELAY: Duration = Duration::from_millis(20);
/// The user is warned if a snapshot is this late, or if the program has saved nothing after the
/// second time.
const LATE: Duration = Duration::from_secs(300);
const UNUSED: Duration = Duration::from_secs(3_600);
/// The exit code for SIGTERM.
const TERMINATED: u8 = 143;

/// Decides when to take the snapshots of one run. A failure does not end the job, but becomes a
/// warning.
pub(super) struct Checkpointer<'a> {
    path: &'a str,
    interval: Duration,
    workspace: &'a Workspace,
    copier: Copier<'a>,
    quiescence: Quiescence,
    /// What the path held at the last snapshot, or else at the start.
    saved: BTreeMap<String, Stamp>,
    /// When the next snapshot may be taken. While there is nothing new to save, it moves along with
    /// the time.
    due_at: Duration,
    news: SnapshotNews,
    has_unsent_news: bool,
}

/// For how long a part has run, and for how much of that it has waited for a core.
#[derive(Clone, Copy)]
pub(super) struct RunTime {
    pub(super) active: Duration,
    pub(super) starved: Duration,
}

impl<'a> Checkpointer<'a> {
    /// Restores the plan's checkpoint, if it has one. Call it before the program starts.
    pub(super) fn start(
        launch: &'a Launch,
        plan: &'a CheckpointPlan,
        workspace: &'a Workspace,
        channel: &mut Channel,
        logs: &mut [Log; 2],
    ) -> Result<Self, Failure> {
        let warning = match plan.resume {
            Some(tree) => restore::restore(launch, tree, workspace, channel, logs)?,
            None => None,
        };
        let saved = observe::stamps(&workspace.open()?, &plan.policy.path)?;
        let interval = Duration::from_millis(plan.policy.interval_ms);
        Ok(Self {
            path: &plan.policy.path,
            interval,
            workspace,
            copier: Copier::new(launch, workspace, &plan.staging),
            quiescence: Quiescence::new(Observation {
                stamps: saved.clone(),
                writers: BTreeMap::new(),
            }),
            saved,
            due_at: interval,
            has_unsent_news: warning.is_some(),
            news: SnapshotNews {
                latest: None,
                warning,
            },
        })
    }

    /// Looks at the job's files. Returns whether the program is between two saves.
    pub(super) fn observe(&mut self, init: Pid, time: RunTime) -> bool {
        let Some(stamps) = self.stamps() else {
            return false;
        };
        let before = self.quiescence.latest();
        // Reading `/proc` is slow, and a new writer matters only once it has written.
        let is_idle = stamps == before.stamps && before.writers.is_empty();
        let mut writers = if is_idle {
            BTreeMap::new()
        } else {
            observe::writers(init, &self.workspace.seen_as)
        };
        writers.retain(|path, _| Path::new(path).starts_with(self.path));
        self.quiescence
            .observe(Observation { stamps, writers }, time.active, time.starved);

        if self.saved.is_empty() && !self.has_new_save() && time.active >= UNUSED {
            self.warn(format!(
                "the program saved nothing in {} in its first hour; check --checkpoint",
                self.path
            ));
        }
        if !self.has_new_save() {
            self.due_at = self.due_at.max(time.active);
        } else if time.active > self.due_at.saturating_add(LATE) {
            let busy = self.quiescence.open_file().unwrap_or(self.path);
            let late = SpanMs(LATE.as_millis() as u64);
            self.warn(format!(
                "a checkpoint was over {late} late, because the program kept writing to {busy}"
            ));
        }
        self.quiescence.is_quiescent()
    }

    /// Returns whether the interval has passed, and the program has saved something new.
    pub(super) fn is_due(&self, time: RunTime) -> bool {
        time.active >= self.due_at && self.has_new_save()
    }

    /// Stops the job's processes, and returns `true` if the program is still between two saves. If
    /// not, they continue.
    pub(super) fn pause(&mut self, init: Pid, time: RunTime) -> bool {
        if !processes::signal_all(init, Signal::STOP) {
            return false;
        }
        std::thread::sleep(PAUSE_DELAY);
        let is_quiescent = self.observe(init, time);
        if !is_quiescent {
            processes::signal_all(init, Signal::CONT);
        }
        is_quiescent
    }

    /// Takes a snapshot after [`Self::pause`], unless the last one has the same save.
    pub(super) fn take(&mut self, init: Pid, logs: &[Log; 2], time: RunTime) {
        if self.has_new_save() {
            self.snapshot(
                Some(init),
                self.quiescence.latest().stamps.clone(),
                logs,
                time,
            );
        }
    }

    /// Takes the last snapshot of a part that has not succeeded. `obeyed` is the exit of a program
    /// that got SIGTERM between two saves, if all its processes have ended by themselves.
    pub(super) fn finish(&mut self, obeyed: Option<&Exit>, logs: &[Log; 2], time: RunTime) {
        let path = self.path;
        let Some(stamps) = self.stamps() else { return };
        let has_empty_file = stamps
            .iter()
            .any(|(name, stamp)| stamp.bytes == 0 && self.saved.get(name) != Some(stamp));
        match obeyed.map(Exit::code) {
            _ if stamps.is_empty() => {
                self.warn(format!("a run ended with nothing saved in {path}"))
            }
            _ if stamps == self.saved => {}
            Some(0 | TERMINATED) => self.snapshot(None, stamps, logs, time),
            // Many handlers exit with a code of their own, but so does a program whose save has
            // failed.
            Some(code @ 1..128) if !has_empty_file => {
                self.warn(format!(
                    "the program exited with code {code} after SIGTERM, so check its last save in \
                     {path}"
                ));
                self.snapshot(None, stamps, logs, time);
            }
            _ => self.warn(format!(
                "a run ended abruptly, so what it wrote to {path} after its checkpoint is not \
                 restored"
            )),
        }
    }

    /// Returns what the node does not know yet.
    pub(super) fn take_news(&mut self) -> Option<SnapshotNews> {
        std::mem::take(&mut self.has_unsent_news).then(|| self.news.clone())
    }

    fn snapshot(
        &mut self,
        init: Option<Pid>,
        stamps: BTreeMap<String, Stamp>,
        logs: &[Log; 2],
        time: RunTime,
    ) {
        let is_intact = || Ok(observe::stamps(&self.workspace.open()?, self.path)? == stamps);
        match self.copier.take(init, logs, is_intact) {
            Ok(Some(snapshot)) => {
                self.saved = stamps;
                self.news.latest = Some(Snapshot {
                    ran_ms: time.active.as_millis() as u64,
                    ..snapshot
                });
                self.has_unsent_news = true;
            }
            Ok(None) => self.warn(format!(
                "a checkpoint was skipped, because {} changed during the copy",
                self.path
            )),
            Err(error) => self.warn(format!("a checkpoint was skipped: {error}")),
        }
        self.due_at = time.active.saturating_add(self.interval);
    }

    fn has_new_save(&self) -> bool {
        let stamps = &self.quiescence.latest().stamps;
        !stamps.is_empty() && *stamps != self.saved
    }

    fn stamps(&mut self) -> Option<BTreeMap<String, Stamp>> {
        match self
            .workspace
            .open()
            .and_then(|work| observe::stamps(&work, self.path))
        {
            Ok(stamps) => return Some(stamps),
            // The program is removing an older save.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => self.warn(format!(
                "cannot read {} for a checkpoint: {error}",
                self.path
            )),
        }
        None
    }

    fn warn(&mut self, warning: String) {
        self.has_unsent_news |= self.news.warning.as_ref() != Some(&warning);
        self.news.warning = Some(warning);
    }
}
