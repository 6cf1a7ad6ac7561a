//! Takes snapshots of a job's files, and restores them.
//!
//! A snapshot is *confirmed* if an exact rule says that the program's save is complete:
//! - The program has made a [`declaration`].
//! - It has saved after SIGTERM, and exited with code 0.
//! - It has closed the [`only_file`] of its checkpoint.
//!
//! The snapshots of other programs are *unconfirmed*. They keep the files, but a run continues from
//! one only if the user chooses so. In an interactive job, any change of a file is worth a snapshot.

mod copier;
mod declaration;
mod observe;
mod only_file;
mod restore;
mod selection;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use mesh30k_ledger::types::SpanMs;
use mesh30k_platform::files::confined::ConfinedDir;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;
use rustix::process::{Pid, Signal};
use rustix::time::ClockId;

use self::copier::{Copier, LiveJob};
use self::declaration::Declarations;
use self::observe::{Observation, Stamp};
use self::only_file::OnlyFile;
use super::channel::Channel;
use super::files::log::Log;
use super::files::workspace::Workspace;
use super::{processes, sys};
use crate::protocol::{CHECKPOINT_GRACE, CheckpointPlan, Launch, STOP_GRACE};
use crate::snapshot::{Snapshot, SnapshotNews};

/// A stop waits this long for a save in progress.
pub(super) const SAVE_WAIT: Duration = Duration::from_secs(75);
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
    only_file: OnlyFile,
    seen: Observation,
    /// Whether a rule confirms what the path held at that last observation.
    is_whole: bool,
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

/// The content of the checkpoint path at one moment.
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
        let [_, stderr] = logs;
        if plan.resume.is_some() && path.is_none() {
            stderr.append(
                b"mesh30k: the job starts again with the last copy of its files; whatever a \
                  program was saving at that moment may be incomplete\n",
            )?;
        }

        let mut declarations = Declarations::default();
        let mut stamps = BTreeMap::new();
        if let Some(path) = path {
            let work = work_dir(workspace)?;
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
            only_file: OnlyFile::default(),
            seen: Observation {
                stamps: stamps.clone(),
                writers: BTreeMap::new(),
            },
            is_whole: true,
            saved: Save {
                stamps,
                is_confirmed: true,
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

    /// Looks at the job's files. Returns what a snapshot would have, unless it is better to wait for
    /// the end of a save.
    pub(super) fn observe(&mut self, init: Pid, now: Duration) -> Option<Save> {
        let Some(path) = self.path else {
            return Some(self.saved.clone());
        };

        let stamps = self.stamps(path)?;
        // Reading `/proc` is slow, and a new writer matters only once it has written.
        let is_idle = stamps == self.seen.stamps && self.seen.writers.is_empty();
        let mut writers = if is_idle {
            BTreeMap::new()
        } else {
            observe::writers(init, &self.workspace.seen_as)
        };
        writers.retain(|name, _| Path::new(name).starts_with(path));

        let seen = Observation { stamps, writers };
        self.only_file.update(&self.seen, &seen);
        self.is_whole = self.declarations.covers(path, &seen.stamps) && seen.writers.is_empty()
            || !self.declarations.is_used && self.only_file.covers(&seen);
        self.seen = seen;
        let is_late = self.check_schedule(path, now);

        if self.seen.stamps == self.saved.stamps {
            return Some(self.saved.clone());
        }

        // A program that follows a rule will complete its save, unless it has done so by accident.
        let is_replacing_only_file = !self.only_file.has_held_several
            && (self.seen.files().count() > 1 || !self.seen.writers.is_empty());
        let is_saving =
            self.declarations.is_used || is_replacing_only_file || self.seen.open_file().is_some();
        (self.is_whole || !is_saving || is_late).then(|| Save {
            stamps: self.seen.stamps.clone(),
            is_confirmed: self.is_whole,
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
            let busy = self.seen.open_file().unwrap_or(path);
            let late = SpanMs(LATE.as_millis() as u64);
            self.warn(format!(
                "a checkpoint was over {late} late, because the program did not complete its save \
                 in {busy}"
            ));
        }
        is_late
    }

    /// Returns whether the interval has passed, and there may be something new. A whole save
    /// replaces an unconfirmed one at once.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        (now >= self.due_at || self.is_whole && !self.saved.is_confirmed && self.has_new_save())
            && (self.is_interactive || self.has_new_save())
    }

    /// Returns whether the path has changed since the last snapshot, so that the next one needs a
    /// [pause](Self::pause).
    pub(super) fn has_new_save(&self) -> bool {
        let stamps = &self.seen.stamps;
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

    /// Returns what a program that has ended has left in `path`, unless the last snapshot is
    /// better.
    fn last_save(&mut self, path: &str, obeyed: Option<&Exit>) -> Option<Save> {
        let stamps = self.stamps(path)?;
        if stamps.is_empty() {
            self.warn(format!("a run ended with nothing saved in {path}"));
        }
        if stamps == self.saved.stamps {
            return Some(self.saved.clone());
        }
        if stamps.is_empty() {
            return None;
        }

        // The last observation was at SIGTERM. A program that has written only to the files that
        // were open then, such as its logs, may have left in the middle of a save.
        let left = Observation {
            stamps,
            writers: BTreeMap::new(),
        };
        let has_saved = left.files().any(|(name, stamp)| {
            self.seen.stamps.get(name) != Some(stamp) && !self.seen.writers.contains_key(name)
        });
        let is_declared = self.declarations.covers(path, &left.stamps);
        let is_confirmed = match obeyed.filter(|_| has_saved).map(Exit::code) {
            _ if is_declared || self.is_whole && left.stamps == self.seen.stamps => true,
            Some(0) => true,
            Some(TERMINATED) => !self.declarations.is_used && self.only_file.covers(&left),
            // A program whose save has failed exits with such a code, which closes its file too.
            _ => false,
        };

        let has_whole_save = self.saved.is_confirmed && !self.saved.stamps.is_empty();
        let follows_rule = self.declarations.is_used || !self.only_file.has_held_several;
        if !is_confirmed && has_whole_save && follows_rule && !self.is_interactive {
            self.warn(format!(
                "a run ended in the middle of a save, so what it wrote to {path} after its \
                 checkpoint is not restored"
            ));
            return None;
        }
        Some(Save {
            stamps: left.stamps,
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
            Some(path) if observe::stamps(&work_dir(self.workspace)?, path)? != save.stamps => {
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
        let stamps = work_dir(self.workspace).and_then(|work| {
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

fn work_dir(workspace: &Workspace) -> io::Result<ConfinedDir> {
    Ok(workspace.open()?.directory("".as_ref())?)
}
