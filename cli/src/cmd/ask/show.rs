//! Prints an answer with its sources.

use std::ops::ControlFlow;

use anyhow::{Result, anyhow};
use mesh30k_api::models::ModelBill;
use mesh30k_api::sources::{CheckedOutcome, Duty, Outcome, Source, SourceState, Sources};
use mesh30k_client::models::{ChatAnswer, ChatProgress};
use mesh30k_terminal::{count, millis, or_dash, percent, table};
use serde_json::{Value, json};

use crate::output::{self, note};
use crate::render::{Output, emit};
use crate::session::Session;
use crate::units::{carbon, price};

/// The sources show this much of each short answer.
const ANSWER_CHARS_MAX: usize = 40;

/// Returns an answer as JSON. `answer` is null after a tie, so that a script cannot mistake the
/// description of the tie for an answer.
pub(super) fn to_json(session: &Session, model: &str, answer: &ChatAnswer) -> Value {
    let model = author(model, answer);
    json!({
        "answer": model.map(|_| &answer.text),
        "tool_calls": answer.tool_calls,
        "is_cut_off": answer.is_cut_off,
        "model": model,
        "member": model.and(answer.bill).map(|bill| session.node_label(bill.host)),
        "bill": answer.bill,
        "sources": answer.sources,
    })
}

/// Returns the model that has written an answer to a request for `model`. A tie has none.
fn author<'a>(model: &'a str, answer: &'a ChatAnswer) -> Option<&'a str> {
    match &answer.sources {
        Some(sources) => sources.model.as_deref(),
        None => Some(answer.chosen_model.as_deref().unwrap_or(model)),
    }
}

/// The error for an answer that ends early, although its request has no limit.
pub(super) const CUT_OFF: &str = "the answer was cut off by the model's context size or its \
    server's limit; shorten the question, or pass --max-tokens to accept a part of the answer";

pub(super) fn is_tie(answer: &ChatAnswer) -> bool {
    answer
        .sources
        .as_ref()
        .is_some_and(|sources| sources.outcome == Outcome::Tied)
}

/// Prints a council's calls and the answer while they happen.
pub(super) struct Printer<'a> {
    session: &'a Session,
    /// The last character on stdout.
    last: Option<char>,
    /// The length of the text that has arrived.
    bytes: usize,
}

impl<'a> Printer<'a> {
    pub(super) const fn new(session: &'a Session) -> Self {
        Self {
            session,
            last: None,
            bytes: 0,
        }
    }

    /// Prints a progress event. Returns `Break` if stdout cannot be written.
    pub(super) fn print(&mut self, event: ChatProgress) -> ControlFlow<()> {
        if let ChatProgress::Text(text) = &event {
            self.bytes += text.len();
        }
        match event {
            ChatProgress::Call(call) => note(progress(self.session, &call)),
            ChatProgress::Text(text) if self.last.is_none() => {
                self.write(text.trim_start_matches('\n'))
            }
            ChatProgress::Text(text) => self.write(&text),
        }
        match output::complete() {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    }

    /// Ends the answer's last line. `answer` is `None` if the request failed.
    pub(super) fn finish(mut self, answer: Option<&ChatAnswer>) -> Result<()> {
        if self.last.is_some_and(|last| last != '\n') {
            self.write("\n");
        }
        if answer.is_some_and(|answer| answer.text.len() < self.bytes) {
            let mut out = Output::empty();
            out.hint(
                "Warning: the text up to </think> is the model's thoughts, whose start its server \
                 does not mark. The field `answer` of --json has none.",
            );
            emit(out)?;
        }
        output::complete()
    }

    fn write(&mut self, text: &str) {
        self.last = text.chars().next_back().or(self.last);
        let mut out = Output::empty();
        out.fragment(text);
        // Only an output with a failure or a lazy part can fail.
        let _ = emit(out);
    }
}

/// Returns what follows the text of an answer, which the [`Printer`] has printed. `has_limit` says
/// whether the user has limited its length.
pub(super) fn answer(
    session: &Session,
    model: &str,
    answer: &ChatAnswer,
    has_limit: bool,
) -> Output {
    let mut out = Output::new(&to_json(session, model, answer));

    let council = answer.sources.as_ref().filter(|it| it.calls.len() > 1);
    if let Some(sources) = council {
        out.hint("");
        let rows = sources
            .calls
            .iter()
            .map(|call| row(session, call))
            .collect();
        for line in table(
            &[
                "model", "member", "as", "answer", "time", "tokens", "cost", "CO2e",
            ],
            &[4, 5, 6, 7],
            rows,
        ) {
            out.hint(line);
        }
        out.hint(verdict(sources));
    }

    match (council, answer.bill) {
        (Some(sources), Some(bill)) => out.hint(format_args!(
            "In all: {}, {}.",
            millis(sources.wall_ms * 1_000),
            totals(bill)
        )),
        (None, Some(bill)) => {
            let model = author(model, answer).unwrap_or(model);
            out.hint(format_args!(
                "From {model} on {}: {}.",
                session.node_label(bill.host),
                totals(bill)
            ));
        }
        (_, None) => {}
    }

    if let Some(sources) = &answer.sources {
        if let Some(CheckedOutcome { set, record }) = sources.in_check {
            out.hint(format_args!(
                "In the check of {set}, {} of {} such answers were right ({}).",
                record.right,
                record.questions,
                percent(record.right as u64, record.questions as u64)
            ));
        }
        for warning in &sources.warnings {
            out.note(format_args!("Warning: {warning}."));
        }
    }

    if answer.text.trim().is_empty() && answer.tool_calls.is_empty() {
        out.fail(anyhow!("the model gave no answer"));
    }
    if answer.is_cut_off && has_limit {
        out.hint("The answer was cut off by --max-tokens or by the model's context size.");
    } else if answer.is_cut_off {
        out.fail(anyhow!(CUT_OFF));
    }
    if is_tie(answer) {
        out.fail(anyhow!(
            "the models are tied; run `mesh30k model check` to find the strongest, or name it last in --model council:A,B,C"
        ));
    }

    out
}

/// Describes a call that has started or ended.
fn progress(session: &Session, call: &Source) -> String {
    let model = &call.model;
    match (&call.state, call.duty) {
        (SourceState::Running, Duty::Single | Duty::Vote) => format!("Asking {model}"),
        (SourceState::Running, Duty::Sample) => format!("Asking {model} for a sample"),
        (SourceState::Running, Duty::Draft(role)) => format!("Asking {model} as the {role}"),
        (SourceState::Running, Duty::Escalation) => format!("No agreement yet; asking {model}"),
        (SourceState::Running, Duty::Merge) => format!("Asking {model} to merge the drafts"),
        (state, _) => {
            let place = call
                .bill
                .map(|bill| format!(" on {}", session.node_label(bill.host)))
                .unwrap_or_default();
            let detail = if let SourceState::Failed { reason } = state {
                format!(": {reason}")
            } else {
                String::new()
            };
            format!(
                "{model}{place} after {}: {}{detail}",
                millis(call.wall_ms * 1_000),
                result(state)
            )
        }
    }
}

/// Describes a bill in a few words.
pub(super) fn totals(bill: ModelBill) -> String {
    let waived = bill.waived_premium_uftns;
    let waiver = if waived.is_zero() {
        String::new()
    } else {
        format!(" (a premium of {waived} was waived)")
    };
    let tokens = count(bill.usage.tokens() as usize, "token");
    format!(
        "{tokens}, {}{waiver}, {} CO2e",
        price(bill.cost_uftns),
        carbon(bill.carbon_ug)
    )
}

fn shortened(answer: &str) -> String {
    let answer = answer.replace('\n', " ");
    format!(
        "{answer:.ANSWER_CHARS_MAX$}{}",
        if answer.chars().count() > ANSWER_CHARS_MAX {
            "…"
        } else {
            ""
        }
    )
}

fn result(state: &SourceState) -> String {
    match state {
        SourceState::Answered {
            final_answer: Some(answer),
            ..
        } => shortened(answer),
        SourceState::Answered {
            is_cut_off: true, ..
        } => "(cut off)".to_owned(),
        SourceState::Answered { text, .. } => {
            format!(
                "({}, no short answer)",
                count(text.split_whitespace().count(), "word")
            )
        }
        SourceState::Failed { .. } => "(failed)".to_owned(),
        SourceState::Running | SourceState::Cancelled => "(cancelled)".to_owned(),
    }
}

fn row(session: &Session, call: &Source) -> Vec<String> {
    let duty = match call.duty {
        Duty::Single => "alone".to_owned(),
        Duty::Vote => "voter".to_owned(),
        Duty::Sample => "sample".to_owned(),
        Duty::Draft(role) => role.to_string(),
        Duty::Escalation => "strongest".to_owned(),
        Duty::Merge => "merger".to_owned(),
    };

    vec![
        call.model.clone(),
        or_dash(call.bill.map(|bill| session.node_label(bill.host))),
        duty,
        result(&call.state),
        millis(call.wall_ms * 1_000),
        or_dash(call.bill.map(|bill| bill.usage.tokens())),
        or_dash(call.bill.map(|bill| price(bill.cost_uftns))),
        or_dash(call.bill.map(|bill| carbon(bill.carbon_ug))),
    ]
}

fn verdict(sources: &Sources) -> String {
    let model = sources.model.as_deref().unwrap_or_default();
    let outcome = match sources.outcome {
        Outcome::Single => format!("{model} has answered alone."),
        Outcome::Agreed if sources.calls.iter().any(|call| call.duty == Duty::Sample) => {
            format!("The samples of {model} agree.")
        }
        Outcome::Agreed => "The models agree on the final answer.".to_owned(),
        Outcome::Escalated => {
            format!("Too few voters agreed on a whole answer, so this is the answer of {model}.")
        }
        Outcome::Merged => format!("{model} merged the drafts."),
        Outcome::Unconfirmed => {
            format!("This answer of {model} is unconfirmed: too few models agree.")
        }
        Outcome::Tied | Outcome::Failed => "There is no winner.".to_owned(),
    };

    let votes: Vec<String> = sources
        .votes
        .iter()
        .map(|vote| format!("{} for {}", vote.calls.len(), shortened(&vote.answer)))
        .collect();
    if votes.is_empty() {
        outcome
    } else {
        format!("{outcome} Votes: {}.", votes.join("; "))
    }
}
