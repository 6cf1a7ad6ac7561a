//! A sandbox, which runs the parts of one task one after another.
//!
//! Building the namespaces costs several times as much as running a short program, and copying the
//! inputs can cost more still. So both are reused for the next part, which must not notice:
//!
//! | What a part can leave | What happens to it |
//! |---|---|
//! | processes | The supervisor kills them. |
//! | files, modes and extended attributes | The workspace removes or restores them. If it cannot, the sandbox ends. |
//! | the counter of process ids | Init sets it for each part. |
//! | sockets in a private network | Init reports them, and the next part gets new namespaces. |
//! | System V IPC, message queues, keys and file flags | The seccomp filter does not let a job create them. |
//!
//! Nothing but the unchanged inputs of a project outlives the task.
//!
//! Separate short tasks, as from a shell loop, cannot share a sandbox. Instead, the helper builds a
//! *spare* while it waits for the next one.

use std::io;
use std::os::unix::fs::lchown;

use mesh30k_types::failure::Failure;
use mesh30k_types::output::{Exit, LogStream};
use rustix::process::{Rlimit, getpid};

use super::channel::Channel;
use super::checkpoint::Checkpointer;
use super::confinement::bubblewrap::WORK_DIR;
use super::confinement::exposure::{Exposure, Rule, Secrets};
use super::confinement::offline::Attempts;
use super::confinement::{image, working_dir};
use super::files::log::Log;
use super::files::placeholders::Watcher;
use super::files::workspace::Workspace;
use super::files::{archive, caches};
use super::init::Totals;
use super::limits::cpu;
use super::limits::disk::{self, Level, Ranking};
use super::spawn::{Init, NotFound};
use super::supervisor::{self, Ending, Files};
use super::{hold, packages, processes, user};
use crate::enforcement::Confinement;
use crate::protocol::{self, Footprint, ImageUse, Launch, NativeExecution};

/// A shell exits with this code if it cannot find a command.
const NOT_FOUND: u8 = 127;

/// What a helper knows about its machine.
pub(super) struct Host {
    secrets: Secrets,
    /// The node's limit on open files, from which jobs get theirs.
    pub(super) descriptors: Rlimit,
}

impl Host {
    pub(super) fn new(descriptors: Rlimit) -> Self {
        Self {
            secrets: Secrets::default(),
            descriptors,
        }
    }
}

pub(super) struct Sandbox {
    /// The part for which it was built. A spare has the part on which it is modelled.
    first: Launch,
    /// True until a spare gets its task.
    is_spare: bool,
    workspace: Workspace,
    init: Option<Init>,
    attempts: Attempts,
    ranking: Ranking,
    placeholders: Watcher,
    /// Whether the last program ended by itself, within its limits.
    has_ended_normally: bool,
    /// The warnings that the next part prints. They concern all parts, which need not repeat them.
    warnings: Vec<String>,
}

impl Sandbox {
    /// Uses the files that an earlier task has left in `kept`, or else removes them.
    pub(super) fn create(launch: &Launch, kept: &mut Option<Workspace>) -> io::Result<Self> {
        Self::inheriting(launch, kept, |workspace| {
            workspace.begin_task(launch) && workspace.check_inherited()
        })
    }

    /// Builds a spare for a task like that of `model`. After a failure, `kept` has what is left of
    /// the files.
    pub(super) fn spare(
        model: &Launch,
        kept: &mut Option<Workspace>,
        host: &mut Host,
    ) -> io::Result<Option<Self>> {
        let mut spare = Self::inheriting(model, kept, |workspace| workspace.begin_task(model))?;
        spare.is_spare = true;
        // The next task meets the same failure, and reports it.
        let Ok(init) = spare.start_init(model, host, None) else {
            *kept = spare.end()?;
            return Ok(None);
        };
        spare.init = Some(init);
        Ok(Some(spare))
    }

    fn inheriting(
        launch: &Launch,
        kept: &mut Option<Workspace>,
        is_usable: impl FnOnce(&mut Workspace) -> bool,
    ) -> io::Result<Self> {
        let ranking = Ranking::open(&launch.dir)?;
        let workspace = match kept.take_if(is_usable) {
            Some(workspace) => workspace,
            None => {
                kept.take().map_or(Ok(()), Workspace::remove)?;
                Workspace::create(launch)?
            }
        };
        Ok(Self {
            first: launch.clone(),
            is_spare: false,
            workspace,
            init: None,
            attempts: Attempts::default(),
            ranking,
            placeholders: Watcher::default(),
            has_ended_normally: false,
            warnings: Vec::new(),
        })
    }

    /// Returns whether the part may run here. If so, a spare now belongs to its task.
    pub(super) fn admit(&mut self, launch: &Launch) -> bool {
        if !self.is_spare {
            return launch.can_follow(&self.first);
        }
        if !launch.can_use_spare(&self.first) || !self.workspace.check_inherited() {
            return false;
        }
        self.first = launch.clone();
        self.is_spare = false;
        true
    }

    /// Returns whether it is worth ending this sandbox early, to build a spare in its place.
    pub(super) fn is_replaceable(&self) -> bool {
        self.first.allows_spare() && self.workspace.is_cheap_to_end()
    }

    /// Runs one part. Call [`Self::reset`] afterwards, and [`Self::end`] if that fails.
    pub(super) fn run(
        &mut self,
        launch: &Launch,
        channel: &mut Channel,
        host: &mut Host,
    ) -> Result<NativeExecution, Failure> {
        self.has_ended_normally = false;
        // The part has written nothing yet, so it may wait for space.
        disk::check_room(launch, &launch.dir, 0)
            .map_err(|full| Failure::unavailable(full.detail))?;

        // The parts of a task share one init process, for as long as it stays usable.
        if !self.init.as_ref().is_some_and(Init::is_usable) {
            self.end_init()?;
        }
        let init = match &mut self.init {
            Some(init) => init,
            None => {
                let init = self.start_init(launch, host, Some(&mut *channel))?;
                self.init.insert(init)
            }
        };

        let workspace = &mut self.workspace;
        workspace.fill(launch, channel)?;
        let prepared = packages::prepare(launch, workspace);
        let meter = workspace.meter(launch)?;
        let log = |stream| Log::new(launch, stream, workspace.owner);
        let mut logs = [log(LogStream::Stdout)?, log(LogStream::Stderr)?];
        let checkpointer = launch
            .checkpoint
            .as_ref()
            .map(|plan| Checkpointer::start(launch, plan, workspace, channel, &mut logs));
        self.placeholders.arm(launch, workspace)?;
        let files = Files {
            workspace,
            meter: &meter,
            ranking: &self.ranking,
            placeholders: &mut self.placeholders,
            checkpointer: checkpointer.transpose()?,
        };

        wait_until_wanted(launch, channel)?;
        for warning in self.warnings.drain(..) {
            let [_, stderr] = &mut logs;
            stderr.append(format!("mesh30k: warning: {warning}\n").as_bytes())?;
        }

        let ending = match init.commands.find(launch, workspace) {
            Ok(path) => {
                let program = init.spawn(&prepared, workspace, &path, &logs)?;
                let ending =
                    supervisor::supervise(launch, channel, init, program, &mut logs, files);

                init.free_memfds();
                let [_, stderr] = &mut logs;
                caches::measure_and_warn(launch, stderr)?;
                check_disk(
                    launch,
                    ending
                        .as_ref()
                        .is_ok_and(|ending| ending.exit == Exit::Code(0)),
                )?;

                let mut ending = ending?;
                if ending.exit != Exit::Stopped
                    && let Some(exit) = self.placeholders.verdict(workspace)?
                {
                    ending.exit = exit;
                }
                let has_tried_network = self.attempts.take()?;
                explain(launch, workspace, has_tried_network, &mut ending, stderr)?;
                ending
            }
            Err(NotFound(name)) => {
                let remedy = match launch.image {
                    Some(_) => "add it to the image",
                    None => "install it on the host, add it to --environment",
                };
                let advice =
                    format!("{remedy}, or send it with --mount and give its relative path");
                let [_, stderr] = &mut logs;
                stderr.append(
                    format!(
                        "mesh30k: {}: command not found; {advice}\n",
                        name.escape_debug()
                    )
                    .as_bytes(),
                )?;
                Ending {
                    exit: Exit::Code(NOT_FOUND),
                    wall_us: 0,
                    totals: Totals::default(),
                }
            }
        };

        let (exit, archive) = archive::write(launch, workspace, channel, &logs, ending.exit)?;
        self.has_ended_normally = matches!(exit, Exit::Code(_) | Exit::Signal(_));
        let Totals {
            cpu_us,
            peak_memory_bytes,
        } = ending.totals;
        Ok(NativeExecution {
            exit,
            wall_us: ending.wall_us,
            cpu_us,
            peak_memory_bytes,
            gpu_energy_mj: None,
            archive,
        })
    }

    /// Removes what the last part has left. Returns whether the sandbox can run another one.
    pub(super) fn reset(&mut self) -> bool {
        let is_reset =
            self.first.task.is_some() && self.has_ended_normally && self.workspace.reset().is_ok();
        if is_reset {
            self.ranking.withdraw();
        }
        is_reset
    }

    /// See [`Workspace::footprint`].
    pub(super) fn footprint(&self) -> Option<Footprint> {
        self.workspace.footprint()
    }

    /// Like [`Self::remove`], but returns the workspace if it can serve another task.
    pub(super) fn end(mut self) -> io::Result<Option<Workspace>> {
        self.end_init()?;
        if self.workspace.end_task() {
            return Ok(Some(self.workspace));
        }
        self.workspace.remove().map(|()| None)
    }

    /// Ends the sandbox. Its part stays in the disk ranking until its files are gone, so that no
    /// other part is ended for the space that they use.
    pub(super) fn remove(mut self) -> io::Result<()> {
        self.end_init()?;
        self.workspace.remove()
    }

    fn start_init(
        &mut self,
        launch: &Launch,
        host: &mut Host,
        channel: Option<&mut Channel>,
    ) -> Result<Init, Failure> {
        let workspace = &mut self.workspace;
        let exposure = Exposure::of(
            &launch.access,
            launch.confinement,
            workspace.owner,
            &mut host.secrets,
        )?
        .with_data_set_links(launch);
        self.warnings = Vec::from_iter(place_work_dir(launch, &exposure, workspace));

        processes::check_support()?;
        if launch.is_foreign && !launch.is_held {
            cpu::lower_session(getpid().as_raw_pid());
        }
        if let Some(id) = workspace.owner {
            hand_over_writable(launch, &exposure, id)?;
        }
        if let Some(ImageUse::Unpack { root, .. }) = &launch.image {
            image::create_root(root, workspace.owner)?;
        }

        workspace.remove_mount_points()?;
        let init = Init::start(launch, workspace, &exposure, host.descriptors, channel)?;
        workspace.adopt_mount_points()?;
        self.attempts = Attempts::watch(launch, init.pid);
        Ok(init)
    }

    fn end_init(&mut self) -> io::Result<()> {
        // A start that has failed may have left processes too.
        self.init
            .take()
            .map_or_else(processes::kill_all, |mut init| init.kill())
    }
}

/// Fails a part that has ignored the refusal of a package, and tells one that has failed without the
/// network how to get it.
fn explain(
    launch: &Launch,
    workspace: &Workspace,
    has_tried_network: bool,
    ending: &mut Ending,
    stderr: &mut Log,
) -> io::Result<()> {
    if ending.exit == Exit::Code(0) && packages::has_refused(launch, workspace) {
        ending.exit = Exit::Code(1);
        stderr.append(
            b"mesh30k: the job has failed, because it needed Python packages of yours that it lacks; --environment sends them\n",
        )?;
    }

    // The node's own tools have a `work_dir`, and no such option.
    let has_failed = !matches!(ending.exit, Exit::Code(0) | Exit::Stopped);
    if has_failed && has_tried_network && launch.work_dir.is_none() {
        stderr.append(
            b"mesh30k: the job tried to use the network, but has none; to allow it, add --allow-network\n",
        )?;
    }
    Ok(())
}

/// Decides where the job sees its working directory. Returns a warning if it wants another path.
fn place_work_dir(
    launch: &Launch,
    exposure: &Exposure,
    workspace: &mut Workspace,
) -> Option<String> {
    if launch.confinement == Confinement::Bubblewrap {
        workspace.seen_as = WORK_DIR.into();
    }

    let wanted = launch.wanted_dir.as_ref()?;
    match working_dir::check(wanted.as_ref(), launch, exposure) {
        Ok(()) => {
            workspace.seen_as = wanted.into();
            None
        }
        Err(obstacle) => Some(format!(
            "the job's working directory is {:?} instead of {wanted:?}, because {obstacle}; only \
             relative paths mean the same there as on your machine",
            workspace.seen_as
        )),
    }
}

/// Gives the job's own user the directories to which it may write.
fn hand_over_writable(launch: &Launch, exposure: &Exposure, id: u32) -> io::Result<()> {
    for path in exposure.paths(Rule::Write) {
        // Another job may be running in a cache, so root must not walk it. Only jobs have written
        // there.
        if launch.is_linked(path) {
            lchown(path, Some(id), Some(id))?;
        } else {
            user::hand_over(path, id)?;
        }
    }
    Ok(())
}

/// Waits while the part is suspended. Fails if its program must not start at all.
fn wait_until_wanted(launch: &Launch, channel: &mut Channel) -> Result<(), Failure> {
    channel.update()?;
    loop {
        if channel.wanted.is_stopped {
            return Err(protocol::stopped_before_start());
        }
        if !channel.wanted.is_suspended {
            return Ok(());
        }
        if launch.is_held {
            return Err(hold::suspended());
        }
        channel.wait()?;
    }
}

/// Fails if a full disk may have affected the program's exit or its files. The failure is then the
/// host's, not the job's.
fn check_disk(launch: &Launch, has_succeeded: bool) -> Result<(), Failure> {
    let harmful = if has_succeeded {
        Level::Exhausted
    } else {
        Level::Critical
    };
    let shortage =
        disk::shortage(launch, &launch.dir, 0)?.filter(|shortage| shortage.level >= harmful);
    shortage.map_or(Ok(()), |shortage| Err(shortage.failure))
}
