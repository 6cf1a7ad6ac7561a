//! Human backend: shows each question in the terminal and reads a one-line answer.
//!
//! The node lists the same question in the dashboard. An answer there ends the lease, and so the wait in this process.

use std::io::{IsTerminal as _, stdin};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread;

use mesh30k_api::work::DoneRequest;
use mesh30k_tasks_core::attached::{Offer, OfferKind};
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
    /// Keeps the channel open after stdin has ended, so that a question still waits for the dashboard.
    keyboard: SyncSender<String>,
}

impl Person {
    /// Creates a person who answers only in the dashboard.
    pub(super) fn without_terminal() -> Self {
        let (keyboard, typed) = sync_channel(TYPED_MAX);
        Self { typed: Mutex::new(typed), keyboard }
    }

    pub(super) fn at_terminal() -> Self {
        let person = Self::without_terminal();
        let sender = person.keyboard.clone();
        thread::spawn(move || stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        person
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
        if offer.kind == OfferKind::Trial {
            note("  This is the trial question. Only you see the answer.");
        }
        question.lines().flat_map(|line| wrap(line, "  | ", COLUMNS)).for_each(note);
        note("  Type your answer on one line, or answer in the dashboard (an empty line skips the task):");
        let output = attempt.wait(&typed)?;
        if output.trim().is_empty() {
            Err(retryable_failure("the person skipped the task"))
        } else {
            Ok(DoneRequest::new(output.into_bytes()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::attempt::ask;
    use super::*;

    #[test]
    fn rejects_oversized_questions() {
        let person = Person::without_terminal();
        for flood in ["\n".repeat(2_000), "x".repeat(100_000)] {
            assert!(matches!(ask(&person, &flood, 60_000), Err((_, false))));
        }
    }
}
