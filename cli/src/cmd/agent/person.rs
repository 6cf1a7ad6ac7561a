//! A person as an agent: questions appear in the terminal, and a line answers each.

use std::io::{IsTerminal as _, stdin};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread;

use mesh30k_api::work::DoneRequest;
use mesh30k_core::attached::Offer;
use mesh30k_terminal::wrap;

use super::attempt::{Answer, Attempt, Door, broke, refused};
use crate::output::note;

/// Lines that were typed and not looked at yet.
const TYPED_MAX: usize = 256;
const COLUMNS: usize = 80;
/// Lines of a question: a stranger is not to flood the terminal.
const LINES_MAX: usize = 1_000;

pub(super) struct Person {
    typed: Mutex<Receiver<String>>,
}

impl Person {
    pub(super) fn at_terminal() -> Self {
        let (tell, typed) = sync_channel(TYPED_MAX);
        thread::spawn(move || stdin().lines().map_while(Result::ok).try_for_each(|line| tell.send(line)));
        Self { typed: Mutex::new(typed) }
    }
}

impl Door for Person {
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        if offer.input.lines().count().max(offer.input.len() / COLUMNS) > LINES_MAX {
            return Err(refused(format!("a person reads at most {LINES_MAX} lines of {COLUMNS} bytes")));
        }
        let typed = self.typed.lock().unwrap_or_else(PoisonError::into_inner);
        if stdin().is_terminal() {
            // What was typed before the question is no answer to it.
            typed.try_iter().for_each(drop);
        }
        note("");
        offer.input.lines().flat_map(|line| wrap(line, "  | ", COLUMNS)).for_each(note);
        note("  Your answer, in one line (an empty one passes it on):");
        let output = attempt.wait(&typed)?;
        if output.trim().is_empty() {
            Err(broke("the person passed it on"))
        } else {
            Ok(DoneRequest { output, usage: None })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::attempt::ask;
    use super::*;

    #[test]
    fn a_flood_is_not_shown() {
        let person = Person { typed: Mutex::new(sync_channel(1).1) };
        for flood in ["\n".repeat(2_000), "x".repeat(100_000)] {
            assert!(matches!(ask(&person, &flood, 60_000), Err((_, false))));
        }
    }
}
