//! Takes snapshots of a job's files, and restores them.
//!
//! A snapshot is *confirmed* if an exact rule says that the program's save is complete:
//! - The program has made a [`declaration`].
//! - It has saved after SIGTERM, and exited with code 0.
//!
//! For other programs, [`quiescence`] guesses a moment between two saves, and the snapshot is
//! *unconfirmed*. In an interactive job, any change of a file is worth a snapshot.

mod copier;
mod declaration;
mod observe;
mod quiescence;
mod restore;
mod selection;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use mesh30k_ledger::types::SpanMs;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;
use rustix::process::{Pid, Signal};
use rustix::time::ClockId;

use self::copier::{Copier, LiveJob};
use self::declaration::Declarations;
use self::quiescence::{ALWAYS_OPEN, Observation, Quiescence, Stamp};
use super::channel::Channel;
use super::files::log::Log;
use super::files::workspace::Workspace;
use super::{processes, sys};
use crate::protocol::{CHECKPOINT_GRACE, CheckpointPlan, Launch, STOP_GRACE};
use crate::snapshot::{Snapshot, SnapshotNews};

/// A stop waits this long for a save in progress. That is enough to recognise a log.
pub(super) const SAVE_WAIT: Duration = ALWAYS_OPEN.saturating_add(Duration::from_secs(15));
/// Lets SIGSTOP take effect, and the file system's clock pass the job's last write.
const PAUSE_DELAY: Duration = Duration::from_millis(20);
/// A person's files are copied for this long while the job runs, because a shell moves a stopped
/// program to the background. The helper checks no limits meanwhile, so it then stops the job.
const LIVE_COPY_MAX: Duration = Duration::from_secs(1);
/// The user is warned if a snapshot is this late, or if the program has saved nothing after the
/// second time.
const LATE: Duration = Duration::from_secs(300);
const UNUSED: Duration = Duration::from_secs(3_600);
/// The exit code for SIGTERM.
const TERMINATED: u8 = 143;

/// Decides when to take the snapshots of one run. A failure does not end the job, but becomes a
/// warning. All times are the run time of the part.
pub(super) struct Checkpointer<'a> {
    path: Option<&'a str>,
    interval: Duration,
    is_interactive: bool,
    workspace: &'a Workspace,
    copier: Copier<'a>,
    declarations: Declarations,
    quiescence: Quiescence,
    /// What the path held at the last snapshot, or else at the start.
    saved: Save,
    /// When the next snapshot may be taken. While there is nothing new to save, it moves along with
    /// the time.
    due_at: Duration,
    news: SnapshotNews,
    has_unsent_news: bool,
    /// A warning that the stderr of an interactive job does not have yet.
    notice: Option<String>,
}

/// The content of the checkpoint path between two saves.
#[derive(Clone)]
pub(super) struct Save {
    stamps: BTreeMap<String, Stamp>,
    is_confirmed: bool,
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
        let mut copier = Copier::new(launch, workspace, plan);
        let warning = match plan.resume {
            Some(resume) => {
                let tree = resume.tree.hash;
                restore::restore(launch, tree, workspace, channel, logs, &mut copier)?
            }
            None => None,
        };

        let path = plan.policy.path.as_deref();
        let is_confirmed = plan.resume.is_none_or(|resume| resume.is_confirmed);
        let [_, stderr] = logs;
        if !is_confirmed {
            stderr.append(
                b"mesh30k: continuing from an unconfirmed checkpoint; see `mesh30k task show`\n",
            )?;
        } else if plan.resume.is_some() && path.is_none() {
            stderr.append(
                b"mesh30k: the job starts again with the last copy of its files; whatever a \
                  program was saving at that moment may be incomplete\n",
            )?;
        }

        let mut declarations = Declarations::default();
        let mut stamps = BTreeMap::new();
        if let Some(path) = path {
            let work = workspace.open()?;
            declarations.update(&work, path);
            stamps = observe::stamps(&work, path)?;
            // A restored marker shows that the program uses that rule.
            declarations.covers(path, &stamps);
        }

        let interval = Duration::from_millis(plan.policy.interval_ms);
        Ok(Self {
            path,
            interval,
            is_interactive: launch.connectivity.is_interactive(),
            workspace,
            copier,
            declarations,
            quiescence: Quiescence::new(Observation {
                stamps: stamps.clone(),
                writers: BTreeMap::new(),
            }),
            saved: Save {
                stamps,
                is_confirmed,
            },
            due_at: interval,
            has_unsent_news: warning.is_some(),
            notice: None,
            news: SnapshotNews {
                latest: None,
                warning,
            },
        })
    }

    /// Returns the time between SIGTERM and SIGKILL.
    pub(super) const fn grace(&self) -> Duration {
        match self.path {
            Some(_) => CHECKPOINT_GRACE,
            None => STOP_GRACE,
        }
    }

    /// Looks at the job's files. Returns its last save, unless it may be in the middle of one.
    pub(super) fn observe(&mut self, init: Pid, now: Duration) -> Option<Save> {
        let Some(path) = self.path else {
            return Some(self.saved.clone());
        };

        let stamps = self.stamps(path)?;
        let before = self.quiescence.latest();
        // Reading `/proc` is slow, and a new writer matters only once it has written.
        let is_idle = stamps == before.stamps && before.writers.is_empty();
        let mut writers = if is_idle {
            BTreeMap::new()
        } else {
            observe::writers(init, &self.workspace.seen_as)
        };
        writers.retain(|name, _| Path::new(name).starts_with(path));

        let is_declared = self.declarations.covers(path, &stamps) && writers.is_empty();
        self.quiescence
            .observe(Observation { stamps, writers }, now, observe::load(init));
        let is_late = self.check_schedule(path, now);

        let stamps = &self.quiescence.latest().stamps;
        let is_confirmed = if !is_declared && !self.quiescence.is_quiescent() {
            return None;
        } else if *stamps == self.saved.stamps {
            self.saved.is_confirmed
        } else if !is_declared && self.declarations.is_used && !is_late {
            // The program will say when it is done, unless it has used the rule by accident.
            return None;
        } else {
            is_declared
        };
        Some(Save {
            stamps: stamps.clone(),
            is_confirmed,
        })
    }

    /// Warns if snapshots are missing. Returns whether the next one is late.
    fn check_schedule(&mut self, path: &str, now: Duration) -> bool {
        if !self.has_new_save() {
            if self.saved.stamps.is_empty() && now >= UNUSED {
                self.warn(format!(
                    "the program saved nothing in {path} in its first hour; check --checkpoint"
                ));
            }
            self.due_at = self.due_at.max(now);
            return false;
        }

        let is_late = now > self.due_at.saturating_add(LATE);
        if is_late {
            let busy = self.quiescence.open_file().unwrap_or(path);
            let late = SpanMs(LATE.as_millis() as u64);
            self.warn(format!(
                "a checkpoint was over {late} late, because the program did not complete its save \
                 in {busy}"
            ));
        }
        is_late
    }

    /// Returns whether the interval has passed, and there may be something new.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        now >= self.due_at && (self.is_interactive || self.has_new_save())
    }

    /// Returns whether the path has changed since the last snapshot, so that the next one needs a
    /// [pause](Self::pause).
    pub(super) fn has_new_save(&self) -> bool {
        let stamps = &self.quiescence.latest().stamps;
        !stamps.is_empty() && *stamps != self.saved.stamps
    }

    /// Stops the job's processes, and observes it again. The caller must continue them.
    pub(super) fn pause(&mut self, init: Pid, now: Duration) -> Option<Save> {
        if !processes::signal_all(init, Signal::STOP) {
            return None;
        }
        std::thread::sleep(PAUSE_DELAY);
        self.observe(init, now)
    }

    /// Takes a snapshot with `save`, if there is something new. Returns whether the job may be
    /// stopped afterwards.
    pub(super) fn take(
        &mut self,
        init: Pid,
        save: Save,
        is_paused: bool,
        logs: &[Log; 2],
        now: Duration,
    ) -> bool {
        let mut pause_at = sys::time(ClockId::Monotonic);
        if !is_paused {
            pause_at += LIVE_COPY_MAX;
        }
        if self.has_new_save() || (self.is_interactive && save.stamps == self.saved.stamps) {
            self.snapshot(Some(LiveJob { init, pause_at }), save, logs, now);
        }
        sys::time(ClockId::Monotonic) >= pause_at
    }

    /// Takes the last snapshot of a part that has not succeeded. `obeyed` is the exit of a program
    /// that got SIGTERM after a [pause](Self::pause), if all its processes have ended by themselves.
    pub(super) fn finish(&mut self, obeyed: Option<&Exit>, logs: &[Log; 2], now: Duration) {
        let save = match self.path {
            Some(path) => self.last_save(path, obeyed),
            None => Some(self.saved.clone()),
        };
        if let Some(save) = save.filter(|it| self.is_interactive || it.stamps != self.saved.stamps)
        {
            self.snapshot(None, save, logs, now);
        }
    }

    /// Returns what a program that has ended has left in `path`, if a run may continue from it.
    fn last_save(&mut self, path: &str, obeyed: Option<&Exit>) -> Option<Save> {
        let stamps = self.stamps(path)?;
        if stamps.is_empty() {
            self.warn(format!("a run ended with nothing saved in {path}"));
        }
        if stamps == self.saved.stamps {
            return Some(self.saved.clone());
        }

        // The last observation was at SIGTERM. A program that has written nothing since then may
        // have left in the middle of a save, and so may one that had a file open.
        let has_written = stamps != self.quiescence.latest().stamps;
        let was_writing = self.quiescence.open_file().is_some();
        let has_empty_file = stamps
            .iter()
            .any(|(name, stamp)| stamp.bytes == 0 && self.saved.stamps.get(name) != Some(stamp));
        let is_declared = self.declarations.covers(path, &stamps);

        let is_confirmed = match obeyed.filter(|_| has_written).map(Exit::code) {
            _ if stamps.is_empty() => return None,
            _ if is_declared => true,
            Some(0) if !was_writing => true,
            // Many handlers exit with a code of their own, but so does a program whose save has
            // failed.
            Some(0 | TERMINATED) if !self.declarations.is_used => false,
            Some(1..128) if !self.declarations.is_used && !has_empty_file => false,
            _ if self.is_interactive => false,
            _ => {
                self.warn(format!(
                    "a run ended abruptly, so what it wrote to {path} after its checkpoint is not \
                     restored"
                ));
                return None;
            }
        };
        Some(Save {
            stamps,
            is_confirmed,
        })
    }

    /// Returns what the node does not know yet.
    pub(super) fn take_news(&mut self) -> Option<SnapshotNews> {
        std::mem::take(&mut self.has_unsent_news).then(|| self.news.clone())
    }

    /// Returns a new warning that a person must see while the job still runs.
    pub(super) const fn take_notice(&mut self) -> Option<String> {
        self.notice.take()
    }

    fn snapshot(&mut self, job: Option<LiveJob>, save: Save, logs: &[Log; 2], now: Duration) {
        let check = || match self.path {
            Some(path) if observe::stamps(&self.workspace.open()?, path)? != save.stamps => {
                Err(io::Error::other(format!("{path} changed during the copy")))
            }
            _ => Ok(()),
        };

        match self.copier.take(job, logs, check) {
            Ok(Some(snapshot)) => {
                // Of two snapshots in one millisecond, the later one must win.
                let earliest_ms = self.news.latest.as_ref().map_or(0, |last| last.ran_ms) + 1;
                self.news.latest = Some(Snapshot {
                    ran_ms: earliest_ms.max(now.as_millis() as u64),
                    is_confirmed: save.is_confirmed,
                    ..snapshot
                });
                self.has_unsent_news = true;
                self.saved = save;
            }
            Ok(None) => self.saved = save,
            Err(error) => self.warn(format!("a checkpoint was skipped: {error}")),
        }

        if let Some(omission) = self.copier.omission.take() {
            self.warn(omission);
        }
        self.due_at = now.saturating_add(self.interval);
    }

    fn stamps(&mut self, path: &str) -> Option<BTreeMap<String, Stamp>> {
        let stamps = self.workspace.open().and_then(|work| {
            self.declarations.update(&work, path);
            observe::stamps(&work, path)
        });
        match stamps {
            Ok(stamps) => return Some(stamps),
            // The program is removing an older save.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => self.warn(format!("cannot read {path} for a checkpoint: {error}")),
        }
        None
    }

    fn warn(&mut self, warning: String) {
        if self.news.warning.as_ref() == Some(&warning) {
            return;
        }
        if self.is_interactive {
            self.notice = Some(warning.clone());
        }
        self.has_unsent_news = true;
        self.news.warning = Some(warning);
    }
}
