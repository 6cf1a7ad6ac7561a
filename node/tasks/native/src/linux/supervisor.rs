//! The event loop of a running part: stores its logs, suspends or stops it on request, and ends it
//! at a limit.

use std::collections::BTreeMap;
use std::io::{self, PipeWriter};
use std::os::fd::AsFd as _;
use std::time::Duration;

use mesh30k_ledger::types::SpanMs;
use mesh30k_platform::throttle::Throttle;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, getpid, kill_process};
use rustix::time::ClockId;

use super::channel::Channel;
use super::checkpoint::{Checkpointer, SAVE_WAIT};
use super::files::caches::CacheUsage;
use super::files::changes;
use super::files::log::Log;
use super::files::placeholders::Watcher;
use super::files::workspace::{DiskMeter, Workspace};
use super::hold::{self, Hold, Step};
use super::init::{Report, Totals};
use super::limits::cpu;
use super::limits::disk::{self, Level, Ranking, Usage, Walk};
use super::limits::idle::{Alarm, IdleTimer};
use super::limits::memory::{self, Mapped, Unnamed};
use super::processes::{self, Process, Worker};
use super::spawn::{self, Init, Program};
use super::sys;
use crate::protocol::{self, Launch, ProcessTree, Reply, RunUsage, STOP_GRACE};

const TICK: Duration = Duration::from_millis(50);
/// The processes that a program leaves behind get this long to finish.
const LINGER: Duration = Duration::from_secs(2);
/// A measurement pauses for this many times the CPU time that it took, so that it uses at most 1%
/// of a core.
const PAUSE_FACTOR: u32 = 100;
/// The same for the checkpoint path, in which even short pauses of the program must be seen.
const CHECKPOINT_PAUSE_FACTOR: u32 = 20;
/// The longest pauses between two measurements of the processes, and of their pages and files.
const PROCESS_PAUSE_MAX: Duration = Duration::from_millis(250);
const SLOW_PAUSE_MAX: Duration = Duration::from_secs(10);
/// After `vfork`, two processes show the same memory for a moment. So one sample above the limit
/// proves nothing.
const EXCESS_SAMPLES_MAX: u32 = 2;
/// The session of a held part keeps its priority until the start, unless its activation scripts use
/// more CPU time.
const HELD_CPU_MAX_US: u64 = 2_000_000;
/// A part that hides a directory from this many walks in a row counts as being over its limit.
const INCOMPLETE_WALKS_MAX: u32 = 10;
/// When the disk runs short, a smaller part waits [`SMALL_PART_TICKS`] for the others to be
/// measured.
const LARGE_PART_BYTES: u64 = 4 << 20;
const SMALL_PART_TICKS: u32 = 20;
/// A part reports its usage after this long, and then whenever its run time has grown by this much
/// and by a fiftieth. The reports of a whole year thus fit into the pipe, so a node that is
/// suspended cannot block its helper.
const USAGE_PAUSE_MIN: Duration = Duration::from_secs(1);
const USAGE_PAUSE_DIVISOR: u32 = 50;

/// How a part has ended. None of its processes is left.
pub(super) struct Ending {
    pub(super) exit: Exit,
    pub(super) wall_us: u64,
    pub(super) totals: Totals,
}

/// The components that watch the files of a running part.
pub(super) struct Files<'a> {
    pub(super) workspace: &'a Workspace,
    pub(super) meter: &'a DiskMeter,
    pub(super) ranking: &'a Ranking,
    pub(super) placeholders: &'a mut Watcher,
    pub(super) checkpointer: Option<Checkpointer<'a>>,
}

/// Runs until the program has ended and none of its processes is left. Ends `init` too, unless it
/// can be used again.
pub(super) fn supervise(
    launch: &Launch,
    channel: &mut Channel,
    init: &mut Init,
    mut program: Program,
    logs: &mut [Log; 2],
    Files {
        workspace,
        meter: disk,
        ranking,
        placeholders,
        checkpointer,
    }: Files<'_>,
) -> Result<Ending, Failure> {
    let hold = program.launcher.take().map(Hold::new);
    let state = State {
        log_bytes: logs.iter().map(|log| log.bytes).sum(),
        ..State::default()
    };
    // The submitter's ports lead to the first rank, and the others end with it.
    let idle_timeout = launch
        .connectivity
        .idle_timeout_ms
        .filter(|_| launch.rank == 0)
        .map(Duration::from_millis);
    let idle = idle_timeout.map(IdleTimer::new);
    let mut supervisor = Supervisor {
        launch,
        channel,
        init,
        workspace,
        disk,
        ranking,
        placeholders,
        checkpointer,
        logs,
        stdin: program.stdin.take(),
        hold,
        idle,
        state,
    };

    let watched = supervisor.watch();
    if !matches!(supervisor.state.phase, Phase::Ended { is_clean: true }) {
        supervisor.measure_cpu(&Sample::of(supervisor.init.pid));
        supervisor.init.kill()?;
    }

    let exit = match launch.limits.memory_bytes {
        // The kernel kills init just after the job, so init may or may not have reported the
        // program's end.
        Some(limit_bytes) if supervisor.has_run_out_of_memory(&watched)? => supervisor
            .state
            .phase
            .cause()
            .unwrap_or(Exit::OutOfMemory { limit_bytes }),
        _ => watched?,
    };
    while supervisor.store_logs()? {}

    let exit = if supervisor.exceeds_output(Usage::default()) && exit != Exit::Stopped {
        Exit::OutputLimit
    } else {
        exit
    };
    if exit != Exit::Code(0) {
        supervisor.take_last_checkpoint()?;
    }

    let state = supervisor.state;
    Ok(Ending {
        exit,
        wall_us: state.active.saturating_sub(state.held).as_micros() as u64,
        totals: Totals {
            cpu_us: state.reaped_cpu_us.max(state.sampled_cpu_us),
            peak_memory_bytes: state.peak_memory_bytes,
        },
    })
}

struct Supervisor<'a> {
    launch: &'a Launch,
    channel: &'a mut Channel,
    init: &'a mut Init,
    workspace: &'a Workspace,
    checkpointer: Option<Checkpointer<'a>>,
    disk: &'a DiskMeter,
    ranking: &'a Ranking,
    placeholders: &'a mut Watcher,
    logs: &'a mut [Log; 2],
    /// Set until a streamed stdin has ended. It must outlive the program otherwise.
    stdin: Option<PipeWriter>,
    /// Set until a held part starts.
    hold: Option<Hold>,
    idle: Option<IdleTimer>,
    state: State,
}

#[derive(Clone, Default)]
enum Phase {
    #[default]
    Running,
    /// The part must end, but its program may be saving a checkpoint, which SIGTERM would
    /// interrupt.
    AwaitingSave(Grace),
    /// The part must end, but no process has got SIGTERM yet. The program is just starting, or has
    /// just ended.
    Warning(Grace),
    /// Its processes have got SIGTERM. All of them may use the grace, even after the first one has
    /// ended.
    Warned(Grace),
    /// The program has ended, and the processes that it left may finish. A `tee` may still hold
    /// some of its output.
    Lingering(Grace),
    /// The program has ended, and the processes that it left have got SIGKILL.
    Clearing { exit: Exit, ends_at: Duration },
    /// Init has reaped the last process.
    Ended { is_clean: bool },
}

struct CleanStop {
    /// The workers that have not got SIGTERM yet.
    workers: Vec<Worker>,
    /// Set once all processes have ended by themselves.
    exit: Option<Exit>,
}

#[derive(Clone)]
struct Grace {
    exit: Exit,
    ends_at: Duration,
}

impl Phase {
    /// Returns the exit of a part that is already ending. A limit that it reaches afterwards does
    /// not change that.
    fn cause(&self) -> Option<Exit> {
        match self {
            Self::AwaitingSave(Grace { exit, .. })
            | Self::Warning(Grace { exit, .. })
            | Self::Warned(Grace { exit, .. })
            | Self::Lingering(Grace { exit, .. })
            | Self::Clearing { exit, .. } => Some(exit.clone()),
            Self::Running | Self::Ended { .. } => None,
        }
    }
}

#[derive(Default)]
struct State {
    phase: Phase,
    /// The time for which the part has run. Each [`Pace`] uses this clock.
    active: Duration,
    /// The part of `active` before the start of a held part. It does not count against the time
    /// limit.
    held: Duration,
    /// The part of `active` in which a process wanted a core, estimated from samples.
    runnable: Duration,
    sampled_at: Duration,
    is_suspended: bool,
    throttle: Throttle,
    reaped_cpu_us: u64,
    sampled_cpu_us: u64,
    peak_memory_bytes: u64,
    /// The run time at the last report of the usage.
    reported: Duration,
    excess_samples: u32,
    /// How many processes of an interactive job the kernel has killed, as already reported to its
    /// user.
    oom_kills: u64,
    /// By how much RSS exceeded PSS when we last measured both.
    double_counted_bytes: u64,
    log_bytes: u64,
    /// The size of the logs when the node was last told that they have grown.
    reported_log_bytes: u64,
    /// The growth of its files on the disk that counts against its limit.
    files: Usage,
    memory_file_bytes: u64,
    /// The size of its files and logs, as last published in the [`Ranking`].
    published: Usage,
    /// Whether it has grown at the last measurement, or at any time during a shortage.
    is_growing: bool,
    incomplete_walks: u32,
    /// For how many ticks this has been the largest part. `None` while the disk has room.
    shortage_ticks: Option<u32>,
    /// Set if the program got SIGTERM after its checkpoint path was observed.
    clean_stop: Option<CleanStop>,
    checkpoint_pace: Pace,
    process_pace: Pace,
    page_pace: Pace,
    file_pace: Pace,
}

impl State {
    fn record_totals(&mut self, totals: Totals) {
        self.reaped_cpu_us = totals.cpu_us;
        self.peak_memory_bytes = self.peak_memory_bytes.max(totals.peak_memory_bytes);
    }
}

/// The processes of a part at one moment.
struct Sample {
    /// The CPU time of all processes that init has ever reaped.
    waited_cpu_us: u64,
    /// True if a process is using a core or waiting for one. That includes init, which has the
    /// program's priority, and needs a core to start it and to report its end.
    wants_core: bool,
    processes: Vec<Process>,
}

impl Sample {
    fn of(init: Pid) -> Self {
        // Read init first. In the other order, a process that ends meanwhile would count twice.
        let init_process = Process::read(init.as_raw_pid());
        let processes = processes::list(init);
        let wants_core = processes
            .iter()
            .chain(&init_process)
            .any(|process| process.is_runnable);
        Self {
            waited_cpu_us: init_process.map_or(0, |init| init.waited_cpu_us),
            wants_core,
            processes,
        }
    }
}

/// A rate limit on a measurement whose cost depends on the job.
#[derive(Default)]
struct Pace {
    due_at: Duration,
}

impl Pace {
    fn run_if_due<T>(
        &mut self,
        now: Duration,
        pause_max: Duration,
        measure: impl FnOnce() -> T,
    ) -> Option<T> {
        self.run_with_factor(now, PAUSE_FACTOR, pause_max, measure)
    }

    fn run_with_factor<T>(
        &mut self,
        now: Duration,
        factor: u32,
        pause_max: Duration,
        measure: impl FnOnce() -> T,
    ) -> Option<T> {
        if now < self.due_at {
            return None;
        }
        let before = sys::time(ClockId::ThreadCPUTime);
        let result = measure();
        let cost = sys::time(ClockId::ThreadCPUTime).saturating_sub(before);
        self.due_at = now + pause_max.min(cost * factor);
        Some(result)
    }
}

impl Supervisor<'_> {
    /// Waits until the last process has ended, or until the part must be killed.
    fn watch(&mut self) -> Result<Exit, Failure> {
        self.send_snapshot_news()?;
        let mut previous = sys::time(ClockId::Monotonic);
        let mut next_tick = previous + TICK;
        self.channel.send(&Reply::Supervising(ProcessTree {
            helper: rustix::process::getpid().as_raw_pid(),
            init: self.init.pid.as_raw_pid(),
        }))?;
        if let Some(pipe) = &self.stdin {
            self.channel.send_stdin(pipe.as_fd())?;
        }

        loop {
            let has_report = self.wait(next_tick.saturating_sub(previous))?;
            let now = sys::time(ClockId::Monotonic);
            if !self.state.is_suspended && !self.state.throttle.is_pausing() {
                self.state.active += now.saturating_sub(previous);
            }
            previous = now;

            let placeholder_exit = self.placeholders.poll()?;

            // A program that has ended keeps its exit, so its report comes before the node's
            // requests.
            if has_report && let Some(exit) = self.read_report()? {
                return Ok(exit);
            }
            if let Some(exit) = placeholder_exit {
                return Ok(exit);
            }
            if let Some(exit) = self.apply_node_requests()? {
                return Ok(exit);
            }
            self.yield_to_owner(now);

            if let Some(query) = self.channel.file_query.take() {
                self.channel.send(&Reply::Files(changes::answer(
                    self.workspace,
                    self.launch.outputs,
                    &query,
                )))?;
                self.placeholders.ignore_own_listings()?;
            }
            if std::mem::take(&mut self.channel.wanted.needs_portal) {
                self.channel.send_portal(self.init.lend_portal())?;
            }

            if self.advance_hold()? {
                previous = sys::time(ClockId::Monotonic);
            }
            if self.channel.wanted.has_stdin_ended {
                self.stdin = None;
            }
            self.store_logs()?;
            self.report_logs()?;

            let mut limit = self
                .exceeds_output(self.state.files)
                .then_some(Exit::OutputLimit);
            if limit.is_none() && now >= next_tick {
                next_tick = now
                    + if self.state.is_suspended {
                        PROCESS_PAUSE_MAX
                    } else {
                        TICK
                    };
                limit = self.tick()?;
                if limit.is_none() && self.advance_checkpoint()? {
                    previous = sys::time(ClockId::Monotonic);
                }
                self.placeholders.ignore_own_listings()?;
            }

            if let Some(exit) = limit {
                return Ok(self.state.phase.cause().unwrap_or(exit));
            }
            self.kill_lingering()?;
            if let Some(exit) = self.advance_ending() {
                return Ok(exit);
            }
        }
    }

    /// Returns the part's exit if its last process has ended.
    fn read_report(&mut self) -> Result<Option<Exit>, Failure> {
        let (exit, totals, is_clean) = match self.init.receive()? {
            Report::Exited { exit, totals } => (exit, totals, None),
            Report::Ended {
                exit,
                totals,
                is_clean,
            } => (exit, totals, Some(is_clean)),
            report => {
                return Err(Failure::failed(format!(
                    "cannot start the program: {}",
                    report.into_error()
                )));
            }
        };

        self.state.record_totals(totals);
        if is_clean.is_some()
            && let Some(stop) = &mut self.state.clean_stop
        {
            stop.exit = Some(exit.clone());
        }

        // A program that ends in its grace period reports the reason for which it was warned.
        let is_warned = matches!(self.state.phase, Phase::Warned(_));
        let exit = match &self.state.phase {
            Phase::Warned(grace) => grace.exit.clone(),
            _ => exit,
        };

        if let Some(is_clean) = is_clean {
            self.init.earlier_cpu_us += totals.cpu_us;
            self.state.phase = Phase::Ended { is_clean };
            return Ok(Some(exit));
        }

        // The program has exited, but has left processes behind. They get a moment to end.
        if !is_warned {
            self.state.phase = Phase::Lingering(Grace {
                exit,
                ends_at: self.state.active + LINGER,
            });
        }
        Ok(None)
    }

    fn start_grace(&mut self, exit: Exit) {
        let now = self.state.active;
        self.state.phase = match (&self.state.phase, &self.checkpointer) {
            (Phase::Running, Some(_)) => Phase::AwaitingSave(Grace {
                exit,
                ends_at: now + SAVE_WAIT,
            }),
            (Phase::Running, None) => Phase::Warning(Grace {
                exit,
                ends_at: now + STOP_GRACE,
            }),
            _ => return,
        };
    }

    /// Takes a checkpoint that is due, or lets a stop proceed between two saves. Returns whether
    /// the job was paused.
    fn advance_checkpoint(&mut self) -> io::Result<bool> {
        let init = self.init.pid;
        let state = &mut self.state;
        let now = state.active;
        if let Some(stop) = &mut state.clean_stop {
            processes::terminate_orphans(init, &mut stop.workers);
        }
        let stop = match &state.phase {
            // A paused program would seem to have finished its save.
            _ if state.is_suspended || state.throttle.is_pausing() => return Ok(false),
            Phase::Running => None,
            Phase::AwaitingSave(grace) => Some(grace.clone()),
            _ => return Ok(false),
        };
        let Some(checkpointer) = &mut self.checkpointer else {
            return Ok(false);
        };

        let observe = || checkpointer.observe(init, now);
        let mut save = state
            .checkpoint_pace
            .run_with_factor(now, CHECKPOINT_PAUSE_FACTOR, SLOW_PAUSE_MAX, observe)
            .flatten()
            .filter(|_| stop.is_some() || checkpointer.is_due(now));
        let is_overdue = stop.as_ref().is_some_and(|grace| now >= grace.ends_at);
        let mut is_paused =
            is_overdue || (save.is_some() && (stop.is_some() || checkpointer.has_new_save()));
        if is_paused {
            save = checkpointer.pause(init, now);
        }
        let may_stop = is_overdue || save.is_some();
        let ends_at = now + checkpointer.grace();

        // A stop takes a snapshot too, because the program's last save may fail.
        if let Some(save) = save {
            self.store_logs()?;
            if let Some(checkpointer) = &mut self.checkpointer {
                is_paused = checkpointer.take(init, save, is_paused, self.logs, now);
            }
        }

        if let Some(grace) = stop.filter(|_| may_stop) {
            self.state.clean_stop = Some(CleanStop {
                workers: processes::terminate_except_workers(init),
                exit: None,
            });
            self.state.phase = Phase::Warned(Grace { ends_at, ..grace });
        } else if is_paused {
            processes::signal_all(init, Signal::CONT);
        }
        self.send_snapshot_news()?;
        Ok(is_paused)
    }

    fn take_last_checkpoint(&mut self) -> io::Result<()> {
        let obeyed = self
            .state
            .clean_stop
            .as_ref()
            .and_then(|stop| stop.exit.as_ref());
        if let Some(checkpointer) = &mut self.checkpointer {
            checkpointer.finish(obeyed, self.logs, self.state.active);
        }
        self.send_snapshot_news()
    }

    fn send_snapshot_news(&mut self) -> io::Result<()> {
        let Some(checkpointer) = &mut self.checkpointer else {
            return Ok(());
        };
        if let Some(news) = checkpointer.take_news() {
            self.channel.send(&Reply::Snapshots(news))?;
        }
        if let Some(notice) = checkpointer.take_notice() {
            let [_, stderr] = &mut *self.logs;
            stderr.append(format!("mesh30k: warning: {notice}\n").as_bytes())?;
        }
        Ok(())
    }

    /// Kills the processes that have outlived the program for too long. Reports that on stderr,
    /// because their files may be incomplete.
    fn kill_lingering(&mut self) -> io::Result<()> {
        let state = &mut self.state;
        let Phase::Lingering(Grace { exit, ends_at }) = &state.phase else {
            return Ok(());
        };
        if state.active < *ends_at {
            return Ok(());
        }
        processes::signal_all(self.init.pid, Signal::KILL);
        state.is_suspended = false;
        state.phase = Phase::Clearing {
            exit: exit.clone(),
            ends_at: state.active + PROCESS_PAUSE_MAX,
        };
        let [_, stderr] = &mut *self.logs;
        stderr.append(
            b"mesh30k: killed the background processes that the program left; if they must finish, add `wait`\n",
        )
    }

    /// Sends SIGTERM if that is due. Returns the part's exit if its time to end has run out.
    fn advance_ending(&mut self) -> Option<Exit> {
        if let Phase::Warning(grace) = &self.state.phase
            && !self.state.is_suspended
            && processes::terminate_all(self.init.pid)
        {
            self.state.phase = Phase::Warned(grace.clone());
        }
        match &self.state.phase {
            Phase::Warning(Grace { exit, ends_at })
            | Phase::Warned(Grace { exit, ends_at })
            | Phase::Clearing { exit, ends_at } => {
                (self.state.active >= *ends_at).then(|| exit.clone())
            }
            Phase::Running | Phase::AwaitingSave(_) | Phase::Lingering(_) | Phase::Ended { .. } => {
                None
            }
        }
    }

    /// Returns `true` if a held part has just started. The time that this call took is then
    /// accounted for.
    fn advance_hold(&mut self) -> Result<bool, Failure> {
        let Some(hold) = self.hold.take() else {
            return Ok(false);
        };
        if hold.is_ready {
            self.state.held = self.state.active;
        }
        match hold.advance(self.channel)? {
            Step::Waiting(hold) => self.hold = Some(hold),
            Step::Unusable => {}
            Step::Started(ran) => {
                self.state.active += ran;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether init has sent a report.
    fn wait(&self, timeout: Duration) -> io::Result<bool> {
        let sources = [self.init.events(), self.channel.requests.as_fd()].into_iter();
        let sources = sources
            .chain(self.logs.iter().map(Log::events))
            .chain(self.hold.iter().map(Hold::events));
        let mut events: Vec<_> = sources
            .map(|source| PollFd::from_borrowed_fd(source, PollFlags::IN))
            .collect();

        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        retry_on_intr(|| poll(&mut events, Some(&timeout)))?;
        Ok(events
            .first()
            .is_some_and(|init| !init.revents().is_empty()))
    }

    /// Applies the node's stop and suspension requests. Returns the part's exit if it must be
    /// killed at once.
    fn apply_node_requests(&mut self) -> Result<Option<Exit>, Failure> {
        self.channel.update()?;
        let wanted = self.channel.wanted;

        if self.hold.is_some() && wanted.is_stopped {
            return Err(protocol::stopped_before_start());
        }
        if self.hold.is_some() && wanted.is_suspended {
            return Err(hold::suspended());
        }
        if matches!(self.state.phase, Phase::Clearing { .. }) {
            return Ok(None);
        }

        if wanted.is_stopped {
            self.start_grace(Exit::Stopped);
            // A frozen job must not run again, not even to save its state.
            if wanted.is_suspended {
                return Ok(self.state.phase.cause());
            }
        }

        // The node stops the processes itself, even for a suspension that has already ended.
        let has_toggled = std::mem::take(&mut self.channel.wanted.has_toggled);
        if has_toggled || wanted.is_suspended != self.state.is_suspended {
            self.state.is_suspended = wanted.is_suspended;
            processes::signal_all(
                self.init.pid,
                if wanted.is_suspended {
                    Signal::STOP
                } else {
                    Signal::CONT
                },
            );
        }
        Ok(None)
    }

    /// Pauses a running part while the owner's programs need one of its cores. A part that is
    /// ending runs freely, so that it can save its state.
    fn yield_to_owner(&mut self, now: Duration) {
        let state = &mut self.state;
        let is_running =
            matches!(state.phase, Phase::Running) && !state.is_suspended && self.hold.is_none();
        if !(self.launch.is_throttled && is_running) {
            if std::mem::take(&mut state.throttle).is_pausing() && !state.is_suspended {
                processes::signal_all(self.init.pid, Signal::CONT);
            }
            return;
        }

        if state.throttle.is_due(now) {
            let part_cpu = Duration::from_micros(state.sampled_cpu_us);
            cpu::throttle(&mut state.throttle, self.init.pid, now, part_cpu);
            // The clock of the paces stands still during a pause, but the limits still apply.
            state.process_pace = Pace::default();
        }
    }

    /// Stores one chunk of each stream, up to the limit. Returns whether there was anything to
    /// store.
    fn store_logs(&mut self) -> io::Result<bool> {
        let limit_bytes = self.launch.limits.written_bytes.unwrap_or(u64::MAX);
        let before_bytes = self.state.log_bytes;
        for log in self.logs.iter_mut() {
            self.state.log_bytes +=
                log.store_chunk(limit_bytes.saturating_sub(self.state.log_bytes))?;
        }
        Ok(self.state.log_bytes > before_bytes)
    }

    /// Tells a node that waits for new output about it.
    fn report_logs(&mut self) -> io::Result<()> {
        let bytes = self.logs.iter().map(|log| log.bytes).sum();
        if !self.channel.wanted.watches_logs || bytes == self.state.reported_log_bytes {
            return Ok(());
        }

        for log in self.logs.iter_mut() {
            log.publish()?;
        }
        self.state.reported_log_bytes = bytes;
        self.channel.wanted.watches_logs = false;
        self.channel.send(&Reply::LogsGrew)
    }

    fn exceeds_output(&self, files: Usage) -> bool {
        let limits = &self.launch.limits;
        let written = files.plus(Usage {
            bytes: self.state.log_bytes,
            entries: 0,
        });
        limits
            .written_bytes
            .is_some_and(|limit| written.bytes > limit)
            || limits
                .scratch_bytes
                .is_some_and(|limit| written.allocated_bytes() > limit)
            || self.state.incomplete_walks >= INCOMPLETE_WALKS_MAX
    }

    /// Takes the measurements that are due, and returns the limit that the part has reached.
    fn tick(&mut self) -> Result<Option<Exit>, Failure> {
        let now = self.state.active;
        let init = self.init.pid;
        if self.state.is_suspended {
            // A job can continue itself with a timer.
            processes::signal_all(init, Signal::STOP);
            self.state.process_pace = Pace::default();
        }
        for log in self.logs.iter_mut() {
            log.publish()?;
        }
        self.check_disk()?;

        let Some(sample) = self
            .state
            .process_pace
            .run_if_due(now, PROCESS_PAUSE_MAX, || Sample::of(init))
        else {
            return Ok(None);
        };
        self.measure_cpu(&sample);
        let processes = sample.processes;

        let counted = now.saturating_sub(self.state.held + self.starved_time());
        if self
            .launch
            .limits
            .time_ms
            .is_some_and(|limit_ms| counted >= Duration::from_millis(limit_ms))
        {
            self.start_grace(Exit::TimeLimit);
        }
        self.check_idle()?;

        let limit = spawn::tasks_max(self.launch);
        if processes.iter().map(|process| process.threads).sum::<u64>() > limit.into() {
            return Ok(Some(Exit::ProcessLimit { limit }));
        }

        if self.launch.is_foreign
            && (self.hold.is_none() || self.state.sampled_cpu_us > HELD_CPU_MAX_US)
        {
            let helper = getpid().as_raw_pid();
            let members = processes
                .iter()
                .map(|process| (process.session, process.pid))
                .chain([(helper, helper)]);
            for pid in members.collect::<BTreeMap<_, _>>().into_values() {
                cpu::lower_session(pid);
            }
        }
        // Only a job with GPUs can write to `/proc`.
        if !self.launch.access.devices.is_empty() {
            for process in &processes {
                cpu::restore_oom_score(process.pid);
            }
        }

        self.measure_files(&processes);
        if self.exceeds_output(self.state.files) {
            return Ok(Some(Exit::OutputLimit));
        }

        let mut exit = self.measure_memory(&processes);

        // An interactive job loses only its largest process at the memory limit.
        if self.launch.connectivity.is_interactive() {
            let killed_by_kernel = self.new_oom_kills()?;
            let victims = exit.as_ref().and_then(|_| self.kill_largest(&processes));
            if victims.is_some() {
                exit = None;
            }
            if victims > Some(0) || killed_by_kernel > 0 {
                self.report_killed_process()?;
            }
        }

        self.report_usage()?;
        Ok(exit)
    }

    fn report_usage(&mut self) -> io::Result<()> {
        let state = &mut self.state;
        let wall = state.active.saturating_sub(state.held);
        let pause = USAGE_PAUSE_MIN.max(state.reported / USAGE_PAUSE_DIVISOR);
        if self.hold.is_some() || wall < state.reported + pause {
            return Ok(());
        }
        state.reported = wall;
        self.channel.send(&Reply::Usage(RunUsage {
            wall_us: wall.as_micros() as u64,
            cpu_us: state.sampled_cpu_us,
            peak_memory_bytes: state.peak_memory_bytes,
        }))
    }

    /// Warns an interactive job that nobody uses, and later stops it.
    fn check_idle(&mut self) -> io::Result<()> {
        let (Some(idle), Phase::Running) = (&mut self.idle, &self.state.phase) else {
            return Ok(());
        };

        if std::mem::take(&mut self.channel.wanted.was_used) || self.hold.is_some() {
            idle.on_use(self.state.active);
        }

        let span = |time: Duration| SpanMs(time.as_millis() as u64);
        let timeout = span(idle.timeout);
        let message = match idle.poll(self.state.active, self.state.sampled_cpu_us) {
            None => return Ok(()),
            Some(Alarm::Warning(left)) => {
                format!(
                    "warning: the job is idle, and ends in {} unless you use it",
                    span(left)
                )
            }
            Some(Alarm::Expired) => {
                self.start_grace(Exit::Signal(libc::SIGTERM as u8));
                format!(
                    "stopping the job, because it was idle for {timeout}; --idle-timeout sets that \
                     time"
                )
            }
        };

        let [_, stderr] = &mut *self.logs;
        stderr.append(format!("mesh30k: {message}\n").as_bytes())
    }

    /// Estimates how long a foreign part has waited for the owner's programs, which always come
    /// first.
    fn starved_time(&self) -> Duration {
        let used = Duration::from_micros(self.state.sampled_cpu_us);
        if self.launch.is_foreign {
            self.state.runnable.saturating_sub(used)
        } else {
            Duration::ZERO
        }
    }

    fn measure_cpu(
        &mut self,
        Sample {
            waited_cpu_us,
            wants_core,
            processes,
        }: &Sample,
    ) {
        let state = &mut self.state;
        let reaped_us = waited_cpu_us.saturating_sub(self.init.earlier_cpu_us);
        let living_us: u64 = processes.iter().map(|process| process.cpu_us).sum();
        state.sampled_cpu_us = state.sampled_cpu_us.max(reaped_us + living_us);
        if *wants_core {
            state.runnable += state.active.saturating_sub(state.sampled_at);
        }
        state.sampled_at = state.active;
    }

    fn measure_files(&mut self, processes: &[Process]) {
        let state = &mut self.state;
        state
            .file_pace
            .run_if_due(state.active, SLOW_PAUSE_MAX, || {
                let unnamed = Unnamed::of(processes, self.init.memfd_paths());
                let disk = Walk::skipping(&self.disk.dirs, self.placeholders.empty_directories());
                let shared = Walk::of(std::slice::from_ref(&self.disk.shared_memory));

                let elsewhere = Usage {
                    bytes: unnamed.disk_bytes,
                    entries: unnamed.disk_files + shared.usage.entries,
                };
                let growth = disk.usage.plus(elsewhere).minus(self.disk.initial);
                let caches = CacheUsage::measure(self.launch);
                state.files = growth.plus(caches.excess);
                let growth = growth.plus(caches.total.minus(self.disk.initial_caches));

                state.incomplete_walks = if disk.has_gaps || shared.has_gaps || caches.has_gaps {
                    state.incomplete_walks + 1
                } else {
                    0
                };

                state.memory_file_bytes = shared.usage.bytes + unnamed.memory_bytes;
                if self.disk.is_in_memory {
                    state.memory_file_bytes += state.files.bytes + state.log_bytes;
                }

                let written = growth.plus(Usage {
                    bytes: state.log_bytes + shared.usage.bytes,
                    entries: 0,
                });
                let has_grown = written.allocated_bytes() > state.published.allocated_bytes();
                state.is_growing =
                    has_grown || (state.is_growing && state.shortage_ticks.is_some());
                state.published = written;
                self.ranking.publish(written);
            });
    }

    /// Fails if the disk is short of space or inodes, and this part has written the most.
    fn check_disk(&mut self) -> Result<(), Failure> {
        let state = &mut self.state;
        let Some(shortage) = disk::shortage(self.launch, &self.launch.dir, 0)? else {
            state.shortage_ticks = None;
            return Ok(());
        };

        let Some(ticks) = &mut state.shortage_ticks else {
            // Every part measures itself again before any of them decides.
            state.shortage_ticks = Some(0);
            state.process_pace = Pace::default();
            state.file_pace = Pace::default();
            return Ok(());
        };

        let must_act = shortage.level > Level::Low || state.is_growing;
        let is_responsible =
            must_act && self.ranking.is_largest(shortage.resource, state.published);
        *ticks = if is_responsible { *ticks + 1 } else { 0 };
        let ticks_max = if state.published.allocated_bytes() < LARGE_PART_BYTES {
            SMALL_PART_TICKS
        } else {
            1
        };
        if *ticks > ticks_max {
            Err(shortage.failure)
        } else {
            Ok(())
        }
    }

    /// Returns whether the kernel has ended the job at the limit of its cgroup.
    fn has_run_out_of_memory(&self, watched: &Result<Exit, Failure>) -> io::Result<bool> {
        // An interactive job may have survived that, and ended for another reason.
        let is_killed = watched
            .as_ref()
            .ok()
            .is_none_or(|exit| exit.code() == Exit::Signal(libc::SIGKILL as u8).code());
        let may_be_cause = is_killed || !self.launch.connectivity.is_interactive();
        Ok(may_be_cause && self.init.oom_kills()? > 0)
    }

    fn new_oom_kills(&mut self) -> io::Result<u64> {
        let total = self.init.oom_kills()?;
        Ok(total.saturating_sub(std::mem::replace(&mut self.state.oom_kills, total)))
    }

    /// Kills the largest processes, such as a notebook's kernel. Returns their number, or `None` if
    /// that cannot bring the job below its memory limit.
    fn kill_largest(&mut self, processes: &[Process]) -> Option<usize> {
        // Init's oldest child is the program, with which the job would end.
        let program = processes::children(self.init.pid.as_raw_pid())
            .first()
            .copied();
        let sizes = processes.iter().map(|process| {
            (
                process.pid,
                Mapped::proportional(std::slice::from_ref(process)),
            )
        });
        let victims = memory::victims(
            sizes.collect(),
            program,
            self.state.memory_file_bytes,
            self.launch.limits.memory_bytes.unwrap_or(u64::MAX),
        )?;

        for pid in victims.iter().copied().filter_map(Pid::from_raw) {
            // It may have ended by itself.
            _ = kill_process(pid, Signal::KILL);
        }
        self.state.excess_samples = 0;
        Some(victims.len())
    }

    fn report_killed_process(&mut self) -> io::Result<()> {
        let limit_mib = self.launch.limits.memory_bytes.unwrap_or_default() >> 20;
        let [_, stderr] = &mut *self.logs;
        let message = format!(
            "mesh30k: killed the largest process, because the job exceeded its memory limit of \
             {limit_mib} MiB; --memory sets that limit\n"
        );
        stderr.append(message.as_bytes())
    }

    fn measure_memory(&mut self, processes: &[Process]) -> Option<Exit> {
        let limit_bytes = self.launch.limits.memory_bytes?;
        let state = &mut self.state;

        // Resident sizes are cheap to read, but count shared pages twice. So they are only an upper
        // bound.
        let bound_bytes = Mapped::resident(processes).total_bytes(state.memory_file_bytes);
        if bound_bytes <= state.peak_memory_bytes.min(limit_bytes) {
            state.excess_samples = 0;
            return None;
        }
        if bound_bytes.saturating_sub(state.double_counted_bytes) > limit_bytes {
            state.page_pace = Pace::default();
        }

        let mapped = state
            .page_pace
            .run_if_due(state.active, SLOW_PAUSE_MAX, || {
                Mapped::proportional(processes)
            })?;
        let used_bytes = mapped.total_bytes(state.memory_file_bytes);
        state.double_counted_bytes = bound_bytes.saturating_sub(used_bytes);
        state.peak_memory_bytes = state.peak_memory_bytes.max(used_bytes);

        if used_bytes <= limit_bytes {
            state.excess_samples = 0;
            return None;
        }

        state.excess_samples += 1;
        state.process_pace = Pace::default();
        state.file_pace = Pace::default();
        (state.excess_samples > EXCESS_SAMPLES_MAX).then_some(Exit::OutOfMemory { limit_bytes })
    }
}
