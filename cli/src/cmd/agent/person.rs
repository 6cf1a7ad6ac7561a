//! Human backend: shows each question in the terminal and reads a one-line answer.

use std::io::{IsTerminal as _, stdin};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread;

use mesh30k_api::work::DoneRequest;
use mesh30k_tasks_core::attached::Offer;
use mesh30k_terminal::wrap;

use super::attempt::{Answer, Attempt, Backend, permanent_failure, retryable_failure, text_of};
use crate::output::note;

/// Maximum number of buffered input lines.
const TYPED_MAX: usize = 256;
const COLUMNS: usize = 80;
/// Maximum number of lines in a question, so that a requester cannot flood the terminal.
const LINES_MAX: usize = 1_000;

pub(super) struct Person {
    typed: Mutex<Receiver<String>>,
}

impl Person {
    pub(super) fn at_terminal() -> Self {
        let (sender, typed) = sync_channel(TYPED_MAX);
        thread::spawn(move || stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { typed: Mutex::new(typed) }
    }
}

impl Backend for Person {
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        let question = text_of(offer)?;
        if question.lines().count().max(question.len() / COLUMNS) > LINES_MAX {
            return Err(permanent_failure(format!(
                "the question is too long for a person: the limit is {LINES_MAX} lines of {COLUMNS} bytes"
            )));
        }
        let typed = self.typed.lock().unwrap_or_else(PoisonError::into_inner);
        if stdin().is_terminal() {
            // Discard input that was typed before the question was shown.
            typed.try_iter().for_each(drop);
        }
        note("");
        question.lines().flat_map(|line| wrap(line, "  | ", COLUMNS)).for_each(note);
        note("  Type your answer on one line (leave it empty to skip the task):");
        let output = attempt.wait(&typed)?;
        if output.trim().is_empty() {
            Err(retryable_failure("the person skipped the task"))
        } else {
            Ok(DoneRequest { output: output.into_bytes(), usage: None })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::attempt::ask;
    use super::*;

    #[test]
    fn rejects_oversized_questions() {
        let person = Person { typed: Mutex::new(sync_channel(1).1) };
        for flood in ["\n".repeat(2_000), "x".repeat(100_000)] {
            assert!(matches!(ask(&person, &flood, 60_000), Err((_, false))));
        }
    }
}
