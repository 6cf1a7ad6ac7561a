//! Sends messages to a conversation, and prints the answers while they arrive.

use std::collections::VecDeque;
use std::io::{self, IsTerminal as _};

use anyhow::{Context as _, Result, bail};
use mesh30k_api::conversations::{ConversationRow, Partner, TurnEvent, TurnRequest};
use mesh30k_client::ApiClient;
use mesh30k_terminal::or_dash;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::{Failure, FailureCode};
use serde_json::json;

use super::show;
use crate::exit::UsageError;
use crate::output::{self, note};
use crate::render::{Output, emit};
use crate::session::Session;

/// A message from a pipe is read up to this size, which is more than any context holds.
const MESSAGE_BYTES_MAX: u64 = 2 << 20;

pub(super) struct Talk<'a> {
    pub(super) session: &'a Session,
    pub(super) client: &'a ApiClient,
    pub(super) name: AgentName,
    pub(super) max_tokens: Option<u32>,
}

/// Prints the members' answers one after the other. The members answer at the same time, so later
/// ones are buffered.
#[derive(Default)]
struct Printer {
    partners: Vec<Partner>,
    waiting: Vec<VecDeque<TurnEvent>>,
    current: usize,
    has_heading: bool,
    is_in_line: bool,
}

impl Talk<'_> {
    pub(super) fn run(&self, row: &ConversationRow, text: Option<String>) -> Result<Output> {
        if let Some(text) = text {
            self.turn(&text)?;
            return Ok(Output::empty());
        }

        if !io::stdin().is_terminal() {
            let text = mesh30k_text::read_from(io::stdin(), "stdin", MESSAGE_BYTES_MAX)?;
            self.turn(text.trim_end())?;
            return Ok(Output::empty());
        }

        let with = show::labels(
            self.session,
            row.members.iter().map(|member| &member.partner),
        );
        note(format_args!(
            "Conversation {} with {with}, {} turns so far. Press Ctrl-D to leave.",
            row.name, row.turns
        ));

        loop {
            let mut text = String::new();
            mesh30k_terminal::prompt("> ");
            if io::stdin().read_line(&mut text).context("reading stdin")? == 0 {
                note("");
                return Ok(Output::empty());
            }
            if !text.trim().is_empty() {
                self.turn(text.trim())
                    .unwrap_or_else(|error| output::error(&error));
            }
        }
    }

    fn turn(&self, text: &str) -> Result<()> {
        if text.is_empty() {
            bail!(UsageError(
                "the message is empty; pass it on stdin or with --text".into()
            ));
        }

        let request = TurnRequest {
            messages: vec![json!({ "role": "user", "content": text })],
            max_tokens: self.max_tokens,
        };

        let mut printer = Printer::default();
        let mut failures = Vec::new();
        let mut first_code = None;
        let mut emitted = Ok(());
        let outcome = self.client.turn(&self.name, &request, |event| {
            if let TurnEvent::Failed(failure) = &event {
                first_code.get_or_insert(failure.failure_code);
                let prefix = match printer.partners.get(failure.member) {
                    Some(speaker) if printer.partners.len() > 1 => format!("{speaker}: "),
                    _ => String::new(),
                };
                failures.push(prefix + &failure.reason);
            }
            if let TurnEvent::Answered(answer) = &event
                && answer.finish_reason == "length"
                && self.max_tokens.is_none()
            {
                first_code.get_or_insert(FailureCode::Incomplete);
                failures.push("an answer is incomplete; pass --max-tokens".to_owned());
            }

            let mut out = match event {
                TurnEvent::Delta { .. } => Output::empty(),
                _ => Output::new(&json!(event)),
            };
            printer.accept(&mut out, event);
            if emitted.is_ok() {
                emitted = emit(out);
            }
        });

        let mut out = Output::empty();
        printer.end_line(&mut out);
        emit(out)?;

        emitted?;
        outcome?;
        if let Some(code) = first_code {
            bail!(Failure::new(code, failures.join("; ")));
        }
        Ok(())
    }
}

impl Printer {
    fn accept(&mut self, out: &mut Output, event: TurnEvent) {
        let member = match &event {
            TurnEvent::Started { partners, .. } => {
                self.partners = partners.clone();
                self.waiting = vec![VecDeque::new(); partners.len()];
                return;
            }
            TurnEvent::Handover(handover) => handover.member,
            TurnEvent::Delta { member, .. } => *member,
            TurnEvent::Answered(answer) => answer.member,
            TurnEvent::Failed(failure) => failure.member,
            TurnEvent::Done => return,
        };

        if let Some(waiting) = self.waiting.get_mut(member) {
            waiting.push_back(event);
        }

        // Members answer concurrently, but are printed one after the other. Later ones wait in
        // their queues.
        while let Some(event) = self
            .waiting
            .get_mut(self.current)
            .and_then(VecDeque::pop_front)
        {
            self.write(out, event);
        }
    }

    fn write(&mut self, out: &mut Output, event: TurnEvent) {
        let speaker = or_dash(self.partners.get(self.current));
        if self.partners.len() > 1 && !std::mem::replace(&mut self.has_heading, true) {
            out.line(format!("[{speaker}]"));
        }

        match event {
            TurnEvent::Handover(handover) => out.hint(show::handover(&speaker, &handover)),
            TurnEvent::Delta { delta, .. } => {
                if let Some(text) = delta["content"].as_str().filter(|text| !text.is_empty()) {
                    out.fragment(text);
                    self.is_in_line = !text.ends_with('\n');
                }
            }
            end => {
                self.end_line(out);
                if let TurnEvent::Answered(answer) = end {
                    if answer.finish_reason == "length" {
                        out.hint(
                            "The answer was cut off at the token limit; --max-tokens allows up to \
                             half of the context.",
                        );
                    }
                    let flags = answer.notes["flags"].as_array().into_iter().flatten();
                    for flag in flags {
                        out.hint(format_args!("An output check flagged this answer: {flag}"));
                    }
                }

                self.current += 1;
                self.has_heading = false;
            }
        }
    }

    fn end_line(&mut self, out: &mut Output) {
        if std::mem::take(&mut self.is_in_line) {
            out.line("");
        }
    }
}
