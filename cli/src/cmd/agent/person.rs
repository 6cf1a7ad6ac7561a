//! A person as an agent: questions appear in the terminal, and a line answers each.

use std::io::{IsTerminal as _, stdin};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread;

use mesh30k_api::work::DoneRequest;
use mesh30k_core::attached::Offer;
use mesh30k_terminal::wrap;

use super::attempt::{Answer, Attempt, Door, broke};
use crate::output::note;

/// Lines that were typed and not looked at yet.
const TYPED_MAX: usize = 256;
const COLUMNS: usize = 80;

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
