//! A task's progress as text, and as a line on stderr. That line shares the terminal with the
//! program's output and never overwrites it.

use std::io::{self, IsTerminal as _};

use mesh30k_api::tasks::TaskStatus;
use mesh30k_terminal::{end_line, erase_line, grouped, is_mid_line};

use crate::member_names::with_names;
use crate::output::note;
use crate::progress::{self, bar, time_left};
use crate::session::Session;

/// Shows a task's progress on a terminal, and prints the reason why it is waiting on any stderr.
#[derive(Default)]
pub(crate) struct Progress {
    is_drawn: bool,
    reason: Option<String>,
}

/// Counts a task's parts by status: `7 done, 1 failed, 4 running, 28 queued`.
pub(crate) fn counts(task: &TaskStatus) -> String {
    let counts = task
        .progress
        .parts
        .iter()
        .map(|(status, parts)| format!("{} {status}", grouped((*parts).into())));
    let counts = counts.collect::<Vec<_>>().join(", ");
    match failed_once(task) {
        Some(failed_once) => format!("{counts} ({failed_once})"),
        None => counts,
    }
}

/// Counts the parts that need a second attempt, if there are any.
pub(crate) fn failed_once(task: &TaskStatus) -> Option<String> {
    let parts = task.progress.failed_once;
    (parts > 0).then(|| format!("{} failed once", grouped(parts.into())))
}

/// Draws the share of a task's parts that have finished.
pub(crate) fn bar_of(task: &TaskStatus) -> String {
    bar(task.progress.finished().into(), task.parts.into())
}

/// Returns the progress line. The time estimate comes before the counts, because a narrow terminal
/// cuts off the end.
fn line(task: &TaskStatus) -> String {
    match (task.parts, task.progress.remaining_ms) {
        (1, _) => format!("task {} is {}", task.id.short(), task.state),
        (_, Some(remaining_ms)) => format!(
            "{} {}; {}",
            bar_of(task),
            time_left(remaining_ms),
            counts(task)
        ),
        (_, None) => format!("{} {}", bar_of(task), counts(task)),
    }
}

impl Progress {
    /// Prints the task's reason for waiting if it differs from the one printed last.
    pub(super) fn explain_wait(&mut self, session: &Session, task: &TaskStatus) {
        let Some(reason) = &task.reason else { return };
        if !task.state.has_ended() && task.reason != self.reason {
            self.reason.clone_from(&task.reason);
            self.clear();
            note(format_args!(
                "task {} is {}",
                task.id.short(),
                with_names(session, reason)
            ));
        }
    }

    /// Redraws the line.
    pub(super) fn draw(&mut self, task: &TaskStatus) {
        if !is_mid_line() && io::stderr().is_terminal() {
            progress::draw(&format!("{} ", line(task)));
            self.is_drawn = true;
        }
    }

    /// Removes the line. Call this before writing the program's output.
    pub(super) fn clear(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            erase_line();
        }
    }

    /// Removes the line, and moves a terminal's cursor to the start of an empty line for the
    /// shell's prompt.
    pub(crate) fn finish(&mut self) {
        self.clear();
        if io::stderr().is_terminal() {
            end_line();
        }
    }
}
