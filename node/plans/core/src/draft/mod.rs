//! Drafting: a model proposes a plan for a request, with constrained decoding and a bounded repair
//! loop.
//!
//! Small models do not write the plan language reliably. The model therefore fills in a few flat
//! forms, such as
//! `{"step1":{"colstats":{"from":"a.csv","group_by":"shop","of":"units","statistic":"sum"}}}`, and
//! this module expands them into steps. A JSON Schema lists the actions, files, columns and models
//! that exist, and the agents that the request names. The command of a native job is free, because
//! no node knows what its hosts have installed. So is a path to write, which the approval shows.
//!
//! ```text
//! Brief --request()--> model --on_reply()--> Next::Check --checker and simulation--> a plan for the user
//!            ^                    |                  |
//!            +--- on_answer() ----+--- on_errors() --+
//! ```
//!
//! # Invariants
//! - A reply is untrusted, because a server may ignore the schema and a file may contain
//!   instructions. It can name only what the schema allows, and its texts never become syntax.
//! - A reply has no way to approve or run a plan.
//! - One draft makes at most 1 + [`REPAIRS_MAX`] + [`QUESTIONS_MAX`] requests.

mod brief;
mod error;
mod failed_run;
mod form;
mod prompt;
mod sqlite;
#[cfg(test)]
mod tests;
mod writer;

use mesh30k_ledger::types::visible;
use mesh30k_types::json::count_values;
use serde_json::{Map, Value as Json, json};

pub use self::brief::{Brief, Column, DescribedAgent, GivenFile};
use self::error::ReplyError;
pub use self::failed_run::FailedRun;
use self::form::Form;
use self::prompt::message;
use self::writer::Writer;
pub use self::writer::quote;

/// Maximum number of times that errors are returned to the model.
pub const REPAIRS_MAX: u32 = 3;
/// Maximum number of questions that the user is asked.
pub const QUESTIONS_MAX: u32 = 3;
/// Maximum number of steps in a reply. Their names have one digit, so they sort in order.
const STEPS_MAX: usize = 6;
/// Maximum length of a reply, in tokens.
const REPLY_TOKENS_MAX: u32 = 700;
/// Maximum size of a reply, in bytes, for a server that ignores the limit on tokens.
const REPLY_BYTES_MAX: usize = 64 << 10;

/// The state of one draft.
#[derive(Clone, Debug)]
pub struct Drafter {
    brief: Brief,
    replaced: Option<FailedRun>,
    /// The latest reply. Earlier failures are dropped, so that the prompt fits a small context.
    reply: String,
    /// What is wrong with [`Self::reply`].
    error: Option<String>,
    repairs: u32,
    questions: u32,
}

/// What the caller must do next. All texts except the plan are untrusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Check and simulate this plan. If that fails, call [`Drafter::on_errors`].
    Check(String),
    /// Ask the user this question, and call [`Drafter::on_answer`].
    Ask(String),
    /// Send [`Drafter::request`] again, because of this error.
    Retry(String),
    /// The model says that the request cannot be done, for this reason.
    Impossible(String),
    /// The model has used all its attempts. This was its last error or question.
    GiveUp(String),
}

impl Drafter {
    /// Starts a draft. The caller sends [`Self::request`] first.
    pub fn new(brief: Brief) -> Self {
        Self {
            brief,
            replaced: None,
            reply: String::new(),
            error: None,
            repairs: 0,
            questions: 0,
        }
    }

    /// Starts a draft that corrects the plan of a failed run.
    pub fn replacing(brief: Brief, run: FailedRun) -> Self {
        Self {
            replaced: Some(run),
            ..Self::new(brief)
        }
    }

    /// Returns the body of the next chat completion request.
    pub fn request(&self, model: &str) -> Json {
        let mut messages = prompt::messages(&self.brief);
        messages.extend(
            self.replaced
                .iter()
                .flat_map(|run| run.messages(&self.brief.request)),
        );
        if let Some(error) = &self.error {
            let correction = format!(
                "That failed: {error}\nCorrect it. Request: {}",
                self.brief.request
            );
            messages.extend([
                message("assistant", &self.reply),
                message("user", &correction),
            ]);
        }

        let schema = json!({ "name": "draft", "schema": Form::reply_schema(&self.brief) });
        json!({
            "model": model,
            "messages": messages,
            "response_format": { "type": "json_schema", "json_schema": schema },
            "max_tokens": REPLY_TOKENS_MAX,
            // At temperature 0, a small model repeats its mistake.
            "temperature": if self.error.is_some() { 0.7 } else { 0.0 },
            "seed": self.repairs,
        })
    }

    /// Processes the model's reply, which must not include its reasoning.
    pub fn on_reply(&mut self, content: &str) -> Next {
        let content = content.trim();
        self.reply = format!("{content:.2000}");
        self.read(content)
            .unwrap_or_else(|error| self.on_errors(&[error.to_string()]))
    }

    /// Takes the errors of the plan in [`Next::Check`]. Returns [`Next::Retry`] or
    /// [`Next::GiveUp`].
    pub fn on_errors(&mut self, errors: &[String]) -> Next {
        let error = errors
            .iter()
            .take(3)
            .map(|error| format!("{error:.500}"))
            .collect::<Vec<_>>()
            .join("\n");
        self.error = Some(error.clone());
        self.repairs = self.repairs.saturating_add(1);
        if self.repairs > REPAIRS_MAX {
            Next::GiveUp(error)
        } else {
            Next::Retry(error)
        }
    }

    /// Adds the user's answer to the request. The question is left out, because only the user may
    /// name an agent.
    pub fn on_answer(&mut self, answer: &str) {
        self.brief.request += &format!("\n{answer}");
        self.error = None;
    }

    fn read(&mut self, content: &str) -> Result<Next, ReplyError> {
        if content.len() > REPLY_BYTES_MAX {
            return Err(ReplyError::TooLong(content.len()));
        }

        // A server that ignores the schema may put prose or a code fence around the object.
        let start = content
            .find('{')
            .and_then(|at| content.get(at..))
            .unwrap_or_default();
        // The streaming parser would also interpret `serde_json`'s reserved key. `count_values`
        // rejects that key.
        count_values(start.as_bytes()).map_err(ReplyError::Json)?;
        let reply = serde_json::Deserializer::from_str(start)
            .into_iter::<Map<String, Json>>()
            .next();
        let reply = reply.ok_or(ReplyError::NoObject)?;
        let reply = reply.map_err(ReplyError::Json)?;

        let only = |key: &str| match reply.get(key) {
            Some(Json::String(text)) if reply.len() == 1 => Some(format!("{text:.500}")),
            _ => None,
        };
        if let Some(question) = only("question") {
            self.questions = self.questions.saturating_add(1);
            return Ok(if self.questions > QUESTIONS_MAX {
                Next::GiveUp(question)
            } else {
                Next::Ask(question)
            });
        }

        let replaces = self.replaced.as_ref().map(|run| run.id);
        match only("impossible") {
            Some(reason) => Ok(Next::Impossible(reason)),
            None => Ok(Next::Check(
                comment(&self.brief.request) + &Writer::plan(&self.brief, replaces, &reply)?,
            )),
        }
    }
}

fn comment(text: &str) -> String {
    text.lines()
        .map(|line| format!("# {}\n", visible(line.trim())))
        .collect()
}
