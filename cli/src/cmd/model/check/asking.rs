//! Gets one server's replies to the questions of a set.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow};
use mesh30k_api::models::{Endpoint, ModelBill, ModelState};
use mesh30k_api::sources::{Duty, EMPTY_ANSWER, Outcome, Source, SourceState};
use mesh30k_client::ClientError;
use mesh30k_client::models::ChatAnswer;
use mesh30k_models::{RequestBody, ask_for_marked_answer};
use mesh30k_models_core::calls::is_virtual;
use mesh30k_platform::files::if_present;
use mesh30k_types::failure::FailureCode;
use serde::{Deserialize, Serialize};

use super::set::{Exercise, Settings};
use super::target::Target;
use crate::cmd::questions::batch::{Batch, Slot};
use crate::cmd::questions::failure_code;

/// A server's check is aborted after this many failed questions. Below the limit, each failed
/// question counts as a wrong answer.
const FAILURES_MAX: usize = 3;

/// Whether a check uses the replies of an interrupted one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Resume,
    Afresh,
}

/// A model's reply to one question.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Reply {
    /// For a refusal, the error message.
    pub(super) text: String,
    pub(super) ending: Ending,
    /// Whether a council escalated the question to its strongest model.
    pub(super) is_escalated: bool,
    pub(super) bill: Option<ModelBill>,
    pub(super) wall_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Ending {
    Complete,
    CutOff,
    /// A council has no winner.
    Tied,
    /// The model has refused the question, for example as too long.
    Refused,
}

/// Error context for a server that fails to answer the questions, although its host is reachable.
#[derive(Debug, thiserror::Error)]
#[error("the server does not answer")]
pub(super) struct Unanswered;

/// The replies so far.
pub(super) struct Replies {
    replies: Vec<Option<Reply>>,
    /// The errors that are the server's fault; see [`Self::is_server_fault`].
    failures: Vec<ClientError>,
    /// Whether its host says that the server does not respond.
    is_failing: bool,
}

impl Start {
    /// Returns `path`, after deleting the journal there if the check starts afresh.
    pub(super) fn journal(self, path: PathBuf) -> Result<PathBuf> {
        if self == Self::Afresh {
            if_present(fs::remove_dir_all(&path))
                .with_context(|| format!("cannot delete {}", path.display()))?;
        }
        Ok(path)
    }
}

/// Returns the request for one question, without the model and the options for the mesh.
pub(super) fn request_of(exercise: &Exercise, settings: &Settings, model: &str) -> RequestBody {
    let mut request = exercise.request.clone();
    // Greedy decoding makes two checks of one model comparable.
    if request.raw("temperature").is_none() {
        request.set("temperature", &0);
    }
    if request.raw("max_tokens").is_none() {
        request.set("max_tokens", &settings.max_tokens);
    }
    // Council voters get the same instruction, so the model's replies here predict its votes.
    if settings.pattern.is_none() && !is_virtual(model) {
        ask_for_marked_answer(&mut request, Endpoint::Chat);
    }
    request
}

impl Replies {
    /// Opens the journal of a target's requests, with the replies that it has already.
    pub(super) fn open(
        journal: PathBuf,
        requests: Vec<RequestBody>,
        target: &Target,
    ) -> Result<(Batch<Reply>, Self)> {
        let model = target.server.as_ref().map(|server| &server.model);
        let (batch, replies) = Batch::open(journal, requests, model.and_then(|it| it.file))?;
        let replies = Self {
            replies,
            failures: Vec::new(),
            is_failing: model.is_some_and(|model| model.state == ModelState::Failing),
        };
        Ok((batch, replies))
    }

    pub(super) fn count(&self) -> usize {
        self.replies.iter().flatten().count()
    }

    /// Records the result of one question. Fails if asking more would be useless.
    pub(super) fn accept(
        &mut self,
        slot: Slot<'_, Reply>,
        result: Result<ChatAnswer, ClientError>,
    ) -> Result<()> {
        let index = slot.index;
        match result {
            Ok(answer) => {
                if let Some(error) = missing_model(&answer) {
                    return Err(error);
                }
                let reply = Reply::of_answer(answer);
                self.replies[index] = Some(reply.clone());
                slot.save(&reply)
            }
            // A refusal is not saved, because its cause may be gone when the check resumes.
            Err(error) if is_refusal(&error) => {
                self.replies[index] = Some(Reply::of_refusal(&error));
                Ok(())
            }
            Err(error) if self.is_server_fault(&error) => {
                self.replies[index] = Some(Reply::of_refusal(&error));
                self.failures.push(error.clone());
                if self.failures.len() >= FAILURES_MAX {
                    return Err(error.into());
                }
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns one reply for each question. `ended` is the result of running the batch. Fails if
    /// the batch stopped early, because a missing reply says nothing about the model's quality.
    pub(super) fn finish(self, ended: Result<()>) -> Result<Vec<Reply>> {
        let total = self.replies.len();
        let replies: Vec<Reply> = self.replies.into_iter().flatten().collect();
        let Err(error) = ended else {
            return ensure_any_answered(replies);
        };

        let progress = format!(
            "it has replied to {} of {total} questions, and the same command resumes there",
            replies.len() - self.failures.len()
        );
        if self.failures.len() >= FAILURES_MAX {
            return Err(error.context(Unanswered).context(progress));
        }
        Err(error.context(progress))
    }

    /// Returns whether a server has failed, and is not only busy, loading or out of reach.
    fn is_server_fault(&self, error: &ClientError) -> bool {
        let ClientError::Refused(problem) = error else {
            return false;
        };
        match problem.failure_code {
            // A server's own status 503 means that it loads its model, or is overloaded.
            Some(FailureCode::Failed) => {
                problem.status != 503 || problem.kind == "model_unavailable"
            }
            Some(FailureCode::Absent) => self.is_failing,
            _ => false,
        }
    }
}

impl Reply {
    fn of_answer(answer: ChatAnswer) -> Self {
        let outcome = answer.sources.as_ref().map(|sources| sources.outcome);
        let ending = match outcome {
            Some(Outcome::Tied) => Ending::Tied,
            _ if answer.is_cut_off => Ending::CutOff,
            _ => Ending::Complete,
        };
        Self {
            text: answer.text,
            ending,
            is_escalated: matches!(outcome, Some(Outcome::Escalated | Outcome::Merged)),
            bill: answer.bill,
            wall_ms: answer.wall_ms,
        }
    }

    fn of_refusal(error: &ClientError) -> Self {
        Self {
            text: error.to_string(),
            ending: Ending::Refused,
            is_escalated: false,
            bill: None,
            wall_ms: 0,
        }
    }
}

/// Fails if every question was refused, because such a check measures nothing.
fn ensure_any_answered(replies: Vec<Reply>) -> Result<Vec<Reply>> {
    match replies.first() {
        Some(first) if replies.iter().all(|it| it.ending == Ending::Refused) => {
            Err(anyhow!("every question was refused: {}", first.text).context(Unanswered))
        }
        _ => Ok(replies),
    }
}

/// Returns whether an error is the model's own, for example because the question does not fit in
/// its context.
fn is_refusal(error: &ClientError) -> bool {
    let is_empty = matches!(error, ClientError::Refused(problem) if problem.kind == EMPTY_ANSWER);
    is_empty
        || matches!(
            failure_code(error),
            Some(FailureCode::Invalid | FailureCode::Blocked)
        )
}

/// Returns the error of a council's strongest model, if it was needed and has failed.
fn missing_model(answer: &ChatAnswer) -> Option<anyhow::Error> {
    let sources = answer
        .sources
        .as_ref()
        .filter(|it| matches!(it.outcome, Outcome::Unconfirmed | Outcome::Tied))?;
    match sources.calls.last()? {
        Source {
            model,
            state: SourceState::Failed { reason },
            duty: Duty::Escalation,
            ..
        } => Some(anyhow!("{model} has failed: {reason}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn busy_loading_or_unreachable_server_has_no_fault() {
        let replies = Replies {
            replies: Vec::new(),
            failures: Vec::new(),
            is_failing: false,
        };
        let of_gateway = |code: &str| json!({ "code": "model_unavailable", "failure_code": code });
        for (status, error, is_fault) in [
            (500, Value::Null, true),
            (503, of_gateway("failed"), true),
            (503, Value::Null, false),
            (429, Value::Null, false),
            (503, of_gateway("unavailable"), false),
            (503, of_gateway("absent"), false),
        ] {
            let body = json!({ "error": error }).to_string();
            let error = ChatAnswer::parse("node", status, body.as_bytes()).unwrap_err();
            assert_eq!(replies.is_server_fault(&error), is_fault, "{status} {body}");
        }
    }
}
