//! Submits a task and stays attached to it. Like a local process, the task ends on Ctrl-C or when
//! stdout is closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use std::{io, thread};

use anyhow::{Context as _, Result, anyhow};
use mesh30k_api::tasks::{Program, TaskSpec, TaskState, TaskStatus};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Hash;
use mesh30k_platform::process::is_hangup_ignored;
use mesh30k_terminal::sentence;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::delivery::streams::ClosedStdout;
use super::delivery::{Delivery, collector};
use super::input::OwnPipe;
use super::input::source::missing_agent_hint;
use super::request::Prepared;
use super::{forward, report};
use crate::exit::{ExitCode, ProgramExit};
use crate::member_names::with_names;
use crate::output::{self, note};
use crate::render::Output;
use crate::session::Session;

/// After a cancellation, the command checks at this interval whether the delivery is stuck on a
/// full stdout.
const STUCK_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// With `--detach`, the command polls a task that needs a GPU or a data set this many times, to
/// report an immediate refusal by all hosts.
const REFUSAL_CHECKS: u32 = 10;
const REFUSAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// What the main thread waits for. The delivery has its own thread, because a full pipe can block
/// it indefinitely.
enum Event {
    Delivered(Box<Result<Delivery>>),
    Interrupted,
}

/// Runs a command that exits with the code of a task's program. Every failure of the command itself
/// gets one code, so that a script can tell the two apart.
pub(crate) fn like_program(command: impl FnOnce() -> Result<u8>) -> Result<Output> {
    let code = match command().and_then(|code| output::complete().map(|()| code)) {
        Ok(0) => return Ok(Output::empty()),
        Ok(code) => code,
        Err(error) if error.is::<ClosedStdout>() => ExitCode::ClosedStdout as u8,
        Err(error) => {
            output::error(&error);
            ExitCode::MeshFailed as u8
        }
    };
    Err(ProgramExit(code).into())
}

/// Submits the task, delivers its results and returns the program's exit code.
pub(crate) fn run(session: &Session, task: Prepared) -> Result<u8> {
    let Prepared {
        client,
        spec,
        is_detached,
        consent,
        ports,
        listeners,
        stdin,
        ..
    } = task;

    if is_detached {
        let task = submit(session, &client, &spec)?;
        if matches!(&spec.program, Program::Native(program) if program.resources.gpus > 0 || !program.data.is_empty())
        {
            check_not_refused(session, &client, &task.id)?;
        }
        if !ports.is_empty() {
            note(format_args!(
                "To connect, run `{}`.",
                forward::command(task.id, &ports)
            ));
        }
        return detach(&client, &task);
    }

    // Each of the two threads sends one event.
    let (sender, events) = sync_channel(2);
    let has_hung_up = on_interrupt(sender.clone(), stdin.as_ref())?;
    let task = submit(session, &client, &spec)?;
    if let Some(stdin) = stdin {
        stdin.send(client.clone(), task.id);
    }
    listeners.forward(&client, task.id, 0)?;

    let mut delivery = Delivery::new(client.clone(), task.clone(), None, consent, session)?;
    let is_native = matches!(spec.program, Program::Native(_));
    if is_native {
        delivery.stream_live(&spec);
    }
    thread::spawn(move || drop(sender.send(Event::Delivered(Box::new(delivery.follow())))));

    let id = spec.id.short();
    let event = events.recv()?;
    // A closed terminal may also have broken the delivery, which must not cancel the task.
    if has_hung_up.load(Ordering::SeqCst) {
        save_in_background(&client, &task)?;
        signal_hook::low_level::emulate_default_handler(SIGHUP)?;
    }

    match event {
        Event::Delivered(delivery) => match *delivery {
            Err(error) if error.is::<ClosedStdout>() => cancel(&client, &spec.id).and(Err(error)),
            delivery => {
                // From now on, the first Ctrl-C ends the command, which may be asking a question.
                drop(events);
                delivery?.finish()
            }
        },
        Event::Interrupted => {
            note(format_args!(
                "cancelling task {id}; press Ctrl-C again to leave without waiting"
            ));
            let task = cancel(&client, &spec.id)?;
            let delivery = if is_native {
                last_delivery(&events)
            } else {
                None
            };
            note(report::cancelled(&task));
            match delivery {
                Some(delivery) => delivery.finish_cancelled(),
                None if is_native => note(report::stopped_hint(&task)),
                None => {}
            }
            Ok(ExitCode::Interrupted as u8)
        }
    }
}

/// Submits the task. An error says what to do next, and calls members by their names.
fn submit(session: &Session, client: &ApiClient, spec: &TaskSpec) -> Result<TaskStatus> {
    match client.submit_task(spec) {
        Err(error @ ClientError::Unreachable { .. }) => Err(error).with_context(|| {
            format!(
                "task {} may have started; see `mesh30k task list`",
                spec.id.short()
            )
        }),
        Err(ClientError::Refused(problem)) if problem.status == 404 => {
            let hint = match missing_agent_hint(client, &spec.program) {
                Some(hint) => format!(". {hint}"),
                None => String::new(),
            };
            Err(anyhow!("{}{hint}", with_names(session, &problem.detail)))
        }
        Err(error @ ClientError::Refused(_)) => {
            Err(anyhow!(with_names(session, &error.to_string())))
        }
        submitted => Ok(submitted?),
    }
}

/// Fails if all hosts refuse a new task at once. Otherwise the user would detach from a task that
/// never runs.
fn check_not_refused(session: &Session, client: &ApiClient, id: &Hash) -> Result<()> {
    for _ in 0..REFUSAL_CHECKS {
        thread::sleep(REFUSAL_CHECK_INTERVAL);
        let task = client.task(id)?;
        match task.state {
            TaskState::Queued => {}
            TaskState::Failed => {
                return Err(anyhow!(with_names(session, &report::incomplete(&task, 0))));
            }
            _ => break,
        }
    }
    Ok(())
}

/// Waits until the files of a cancelled task are saved. Returns `None` if that fails, or if nobody
/// reads stdout.
fn last_delivery(events: &Receiver<Event>) -> Option<Delivery> {
    loop {
        match events.recv_timeout(STUCK_CHECK_INTERVAL) {
            Ok(Event::Delivered(delivery)) => match *delivery {
                Ok(delivery) => return Some(delivery),
                Err(error) if error.is::<ClosedStdout>() => return None,
                Err(error) => {
                    output::error(&error);
                    return None;
                }
            },
            Err(RecvTimeoutError::Timeout) if !is_stdout_full() => {}
            Ok(Event::Interrupted) | Err(_) => return None,
        }
    }
}

fn is_stdout_full() -> bool {
    poll(
        &mut [PollFd::new(&io::stdout(), PollFlags::OUT)],
        Some(&Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        }),
    ) == Ok(0)
}

/// Leaves a task running in the background, and prints its id. Returns the exit code.
pub(super) fn detach(client: &ApiClient, task: &TaskStatus) -> Result<u8> {
    match save_in_background(client, task) {
        // Without `--out`, the task may well have no files.
        Err(error) if task.output_dir.is_none() => {
            note(format_args!("warning: {}", sentence(&error)))
        }
        handed_over => handed_over?,
    }
    report::detached(task)
}

fn save_in_background(client: &ApiClient, task: &TaskStatus) -> Result<()> {
    if !collector::records_directory(task) {
        return Ok(());
    }
    let advice = || {
        format!(
            "the task runs, but its files are saved only by `mesh30k task wait {}`",
            task.id.short()
        )
    };
    collector::hand_over(client, task).with_context(advice)
}

/// Cancels a task, and waits until the results that it has are paid.
pub(super) fn cancel(client: &ApiClient, id: &Hash) -> Result<TaskStatus> {
    let advice = || {
        format!(
            "the cancellation is not confirmed; check with `mesh30k task show {}`",
            id.short()
        )
    };
    client.cancel_task(id).with_context(advice)
}

/// Sends an event on the first signal, and exits on the second. Returns whether the terminal has
/// closed (SIGHUP).
fn on_interrupt(events: SyncSender<Event>, stdin: Option<&OwnPipe>) -> Result<Arc<AtomicBool>> {
    let mut handled = vec![SIGINT, SIGTERM];
    let mut signals = Signals::new(&handled).context("cannot install the signal handler")?;
    let has_hung_up = Arc::new(AtomicBool::new(false));

    // A handler would override `nohup`.
    if matches!(is_hangup_ignored(), Ok(false)) {
        signal_hook::flag::register(SIGHUP, Arc::clone(&has_hung_up))?;
        signals.add_signal(SIGHUP)?;
        handled.push(SIGHUP);
    }
    if let Some(stdin) = stdin {
        for signal in handled {
            signal_hook::flag::register(signal, stdin.interruption())?;
        }
    }

    thread::spawn(move || {
        let mut received = signals.forever();
        received.next();
        if events.send(Event::Interrupted).is_ok() {
            // Ignore further SIGHUPs, because both the shell and the kernel send one for the same
            // hangup.
            received.find(|signal| *signal != SIGHUP);
        }
        std::process::exit(ExitCode::Interrupted as i32);
    });
    Ok(has_hung_up)
}
