//! Human backend: shows each question in the terminal and reads a one-line answer.
//!
//! The node lists the same question in the dashboard. An answer there ends the lease, and so the
//! wait in this process.

use std::io::{IsTerminal as _, stdin};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use mesh30k_agents_core::{Offer, OfferKind};
use mesh30k_api::work::{DoneRequest, FailRequest};
use mesh30k_terminal::{note, wrap};
use parking_lot::{Mutex, MutexGuard};

use super::attempt::{Answer, Attempt, Backend};
use super::gate::Gate;

/// Maximum number of buffered input lines.
const TYPED_MAX: usize = 256;
const COLUMNS: usize = 80;
/// Maximum number of lines in a question, so that a requester cannot flood the terminal.
const LINES_MAX: usize = 1_000;

/// A person who answers an agent's calls.
pub struct Person {
    typed: Mutex<Receiver<String>>,
    /// Keeps the channel open after stdin has ended, so that a question still waits for the
    /// dashboard.
    keyboard: SyncSender<String>,
}

impl Person {
    /// Creates a person who answers only in the dashboard.
    pub fn without_terminal() -> Self {
        let (keyboard, typed) = sync_channel(TYPED_MAX);
        Self {
            typed: Mutex::new(typed),
            keyboard,
        }
    }

    pub fn at_terminal() -> Self {
        let person = Self::without_terminal();
        let sender = person.keyboard.clone();
        thread::spawn(move || {
            for line in stdin().lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        person
    }

    /// Shows an event's message once `gate` opens, and waits for a response. Returns the person's
    /// objection, if any.
    pub(super) fn confirm(
        &self,
        payload: &[u8],
        attempt: &Attempt,
        gate: Gate,
    ) -> Result<Option<String>, FailRequest> {
        let message = readable(payload)?;
        gate.pass()
            .map_err(|why| FailRequest::retryable(why.to_string()))?;

        note("");
        note("  Event:");
        show(message);
        let typed = self.take_keyboard();
        note("  Press Enter to confirm the event, or type `no` and a reason:");
        let response = attempt.wait(&typed)?;

        let first_word = response
            .trim()
            .split(|letter: char| !letter.is_alphabetic())
            .next();
        let is_objection = first_word
            .is_some_and(|word| ["n", "no"].iter().any(|no| word.eq_ignore_ascii_case(no)));
        Ok(is_objection.then_some(response))
    }

    /// Waits until no earlier question or event needs the keyboard.
    fn take_keyboard(&self) -> MutexGuard<'_, Receiver<String>> {
        let typed = self.typed.lock();
        if stdin().is_terminal() {
            // Discard input that was typed before the prompt was shown.
            while typed.try_recv().is_ok() {}
        }
        typed
    }
}

fn readable(input: &[u8]) -> Result<&str, FailRequest> {
    let text = std::str::from_utf8(input)
        .map_err(|_| FailRequest::permanent("this agent accepts only UTF-8 text as input"))?;
    if text.lines().count().max(text.len() / COLUMNS) > LINES_MAX {
        return Err(FailRequest::permanent(format!(
            "the text is too long for a person: the limit is {LINES_MAX} lines of {COLUMNS} bytes"
        )));
    }
    Ok(text)
}

fn show(text: &str) {
    for line in text.lines().flat_map(|line| wrap(line, "  | ", COLUMNS)) {
        note(line);
    }
}

impl Backend for Person {
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        let question = readable(&offer.input)?;
        let typed = self.take_keyboard();
        note("");
        if offer.kind == OfferKind::Trial {
            note("  This is the trial question. Only you see the answer.");
        }
        show(question);
        note(
            "  Type your answer on one line, or answer in the dashboard (an empty line skips the \
             task):",
        );
        let output = attempt.wait(&typed)?;
        if output.trim().is_empty() {
            Err(FailRequest::retryable("the person skipped the task"))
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
