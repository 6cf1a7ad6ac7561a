//! The progress line on stderr. It shares the terminal with the program's output and never overwrites it.

use std::io::{self, IsTerminal as _};

use mesh30k_api::tasks::TaskStatus;
use mesh30k_terminal::{count, end_line, erase_line, is_mid_line, prompt};

use crate::member_names::with_names;
use crate::output::note;
use crate::session::Session;

/// Shows a task's progress on a terminal, and prints the reason why it is waiting on any stderr.
#[derive(Default)]
pub(super) struct Progress {
    is_drawn: bool,
    reason: Option<String>,
}

impl Progress {
    /// Prints the task's reason for waiting if it differs from the one printed last.
    pub(super) fn explain_wait(&mut self, session: &Session, task: &TaskStatus) {
        let Some(reason) = &task.reason else { return };
        if !task.state.has_ended() && task.reason != self.reason {
            self.reason.clone_from(&task.reason);
            self.clear();
            note(format_args!("task {} is {}", task.id.short(), with_names(session, reason)));
        }
    }

    /// Redraws the line.
    pub(super) fn draw(&mut self, task: &TaskStatus) {
        if !is_mid_line() && io::stderr().is_terminal() {
            let parts = count(task.parts as usize, "part");
            let failed = if task.parts_failed > 0 { format!(", {} failed", task.parts_failed) } else { String::new() };
            erase_line();
            prompt(&format!("task {}: {} of {parts} finished{failed} ", task.id.short(), task.parts_done));
            self.is_drawn = true;
        }
    }

    /// Removes the line. Call this before writing the program's output.
    pub(super) fn clear(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            erase_line();
        }
    }

    /// Removes the line, and moves a terminal's cursor to the start of an empty line for the shell's prompt.
    pub(super) fn finish(&mut self) {
        self.clear();
        if io::stderr().is_terminal() {
            end_line();
        }
    }
}
