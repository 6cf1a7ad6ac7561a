//! The stored state machine of a run (event sourcing).
//!
//! A [`RunRecord`] is the result of applying a run's [`Event`]s in order. The node appends each
//! event to a journal, and rebuilds the record after a restart. A new interpreter then gets its
//! answers from the record. Each call moves through these states:
//!
//! ```text
//! ready --Opened--> in a batch --Finished--> finished
//!   ^                 |     |                   ^
//!   +-----Closed------+   Asked                 |
//!   |                       v                   |
//!   +-------retry------- in doubt --skip, fail--+
//! ```
//!
//! A call without effects or cost skips the batch. A question for a person goes from ready to asked
//! to finished.

mod budget;
mod changes;
mod effects;
mod event;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_types::failure::Failure;

pub use self::budget::{Budget, Demand};
pub use self::changes::{Changes, NetChange};
pub use self::effects::PastEffects;
use self::effects::step_of;
pub use self::event::{Batch, Event, FileChange, Inquiry, Intent, Status, Topic};
use crate::api::{FileState, ModelSource, RunState, StepModel};
use crate::interpreter::Decision;
use crate::value::Value;

/// Maximum number of questions, and of written files, that clients see.
pub const SHOWN_MAX: usize = 100;
/// Maximum number of combinations of a step, a model and a host that clients see.
const MODELS_MAX: usize = 1_000;
/// Maximum size of a person's answer, in bytes.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// The reason why a call fails if its outcome is unknown and the owner has answered `fail`.
pub const GIVEN_UP: &str =
    "the outcome of the call is unknown, and the owner chose not to repeat it";

/// Everything that a run's journal says.
#[derive(Clone, Debug)]
pub struct RunRecord {
    pub budget: Budget,
    pub carbon_ug: u64,
    pub status: Status,
    pub started: TimeMs,
    /// Greater than that of every run that the node had when this one started.
    pub sequence: u64,
    pub ended: Option<TimeMs>,
    /// True from the owner's `pause` until `resume`.
    pub is_paused: bool,
    pub calls_done: u32,
    pub calls_reused: u32,
    /// The first [`SHOWN_MAX`] files that were written.
    pub written: BTreeSet<String>,
    pub is_trial: bool,
    pub files: FileState,
    /// Shared with the worker that plans the next write.
    pub changes: Arc<Changes>,
    /// The directories that the run's writes have created.
    pub directories: BTreeSet<String>,
    /// The number of the last question.
    pub questions_asked: u64,
    /// The answers to `human.ask`, longest first. The audit log hides them.
    pub answers: Vec<String>,
    /// The number of answers, by step and source.
    models: BTreeMap<(String, ModelSource), u32>,
    batches: BTreeMap<Hash, Batch>,
    /// The batch that each running call belongs to.
    running: BTreeMap<String, Hash>,
    outcomes: BTreeMap<String, Result<Value, Failure>>,
    decisions: BTreeMap<String, Decision>,
    /// The open questions by number, and their subjects.
    questions: BTreeMap<u64, Inquiry>,
    subjects: BTreeSet<String>,
    /// The calls for which the owner answered `fail`, without the retry counts in their ids.
    given_up: BTreeSet<String>,
    /// The calls on which agents may have acted, also keyed by id without retry counts.
    deliveries: BTreeMap<String, Delivery>,
    /// When each open batch was opened.
    opened: BTreeMap<Hash, TimeMs>,
    /// When each call that a restart has interrupted was first made.
    interrupted: BTreeMap<String, TimeMs>,
}

/// A call that `retries` must not make again.
#[derive(Clone, Debug)]
struct Delivery {
    arguments: Hash,
    outcome: Option<Result<Value, Failure>>,
}

/// The reason why a person's answer is refused.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    #[error("the run has no open question {0:?}; it may have been answered")]
    NoQuestion(String),
    #[error("the answer has {0} bytes, but the limit is {ANSWER_BYTES_MAX}")]
    TooLong(usize),
    #[error("the answer is {answer:?}, but must be one of: {}", choices.join(", "))]
    NotAChoice {
        answer: String,
        choices: &'static [&'static str],
    },
}

impl Default for RunRecord {
    fn default() -> Self {
        Self {
            budget: Budget::default(),
            carbon_ug: 0,
            status: Status::of(RunState::Running),
            started: TimeMs(0),
            sequence: 0,
            ended: None,
            is_paused: false,
            calls_done: 0,
            calls_reused: 0,
            written: BTreeSet::new(),
            is_trial: false,
            files: FileState::Written,
            changes: Arc::default(),
            directories: BTreeSet::new(),
            models: BTreeMap::new(),
            batches: BTreeMap::new(),
            running: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            decisions: BTreeMap::new(),
            questions: BTreeMap::new(),
            subjects: BTreeSet::new(),
            questions_asked: 0,
            answers: Vec::new(),
            given_up: BTreeSet::new(),
            deliveries: BTreeMap::new(),
            opened: BTreeMap::new(),
            interrupted: BTreeMap::new(),
        }
    }
}

impl RunRecord {
    /// Applies an event that happened at `at`.
    pub fn apply(&mut self, at: TimeMs, event: Event) {
        match event {
            Event::Started {
                budget,
                sequence,
                is_trial,
                ..
            } => {
                self.is_trial = is_trial;
                if is_trial {
                    self.files = FileState::Held;
                }
                self.sequence = sequence;
                self.started = at;
                self.budget.total = budget;
            }
            Event::Opened { id, batch } => {
                self.begin_write(&batch);
                self.budget.reserved = self.budget.reserved.saturating_add(batch.limit);
                self.running
                    .extend(batch.calls.iter().map(|call| (call.clone(), id)));
                self.batches.insert(id, batch);
                self.opened.insert(id, at);
            }
            Event::Delivered { call, arguments } => {
                self.deliveries.insert(
                    without_retries(&call),
                    Delivery {
                        arguments,
                        outcome: None,
                    },
                );
            }
            Event::Served { step, sources } => {
                for source in sources {
                    let key = (step.clone(), source);
                    if self.models.len() < MODELS_MAX || self.models.contains_key(&key) {
                        *self.models.entry(key).or_default() += 1;
                    }
                }
            }
            Event::Finished {
                call,
                outcome,
                is_reused,
            } => {
                self.calls_reused = self.calls_reused.saturating_add(is_reused.into());
                self.on_finished(call, outcome);
            }
            Event::Closed {
                id,
                cost,
                carbon_ug,
            } => {
                let Some(batch) = self.batches.remove(&id) else {
                    return;
                };

                self.opened.remove(&id);
                self.budget.reserved = self.budget.reserved.saturating_sub(batch.limit);
                self.budget.spent = self.budget.spent.saturating_add(cost);
                self.carbon_ug = self.carbon_ug.saturating_add(carbon_ug);

                for call in batch.calls {
                    if self.batch_of(&call) == Some(id) {
                        self.running.remove(&call);
                    }
                }
            }
            Event::Asked(inquiry) => {
                self.running.remove(&inquiry.subject);
                self.interrupted.remove(&inquiry.subject);
                self.subjects.insert(inquiry.subject.clone());
                self.questions_asked += 1;
                self.questions.insert(self.questions_asked, inquiry);
            }
            Event::Answered { question, answer } => self.on_answered(question, &answer),
            Event::Paused => self.is_paused = true,
            Event::Resumed { budget, retried } => {
                self.is_paused = false;
                self.budget.total = budget;
                for failure in retried {
                    self.on_retry(failure);
                }
            }
            Event::Changed(_) if self.is_final() => {}
            Event::Changed(status) => {
                self.status = status;
                self.ended =
                    (self.is_final() || self.status.state == RunState::Failed).then_some(at);
                if self.is_final() {
                    self.questions.clear();
                }
            }
            Event::Restored => self.on_restored(),
            Event::Files { state, directories } => self.on_files(state, directories),
        }
    }

    /// Returns whether the run is done or cancelled. Its batches may still be open.
    pub const fn is_final(&self) -> bool {
        matches!(self.status.state, RunState::Done | RunState::Cancelled)
    }

    /// Returns the models that have answered, by step.
    pub fn models(&self) -> Vec<StepModel> {
        let rows = self.models.clone().into_iter();
        rows.map(|((step, source), calls)| StepModel {
            step,
            source,
            calls,
        })
        .collect()
    }

    /// Returns the open batches, by id.
    pub const fn batches(&self) -> &BTreeMap<Hash, Batch> {
        &self.batches
    }

    /// Returns the open batch that is responsible for a call.
    pub fn batch_of(&self, call: &str) -> Option<Hash> {
        self.running.get(call).copied()
    }

    /// Returns the outcome of a finished call. It can be taken once, because the interpreter asks
    /// once.
    pub fn take_outcome(&mut self, call: &str) -> Option<Result<Value, Failure>> {
        self.outcomes.remove(call)
    }

    /// Returns the results that have not been taken.
    pub fn results(&self) -> impl Iterator<Item = &Value> {
        self.outcomes.values().flatten()
    }

    /// Returns the owner's decision about a failure.
    pub fn decision(&self, failure: &str) -> Option<Decision> {
        self.decisions.get(failure).copied()
    }

    /// Returns the open questions, by number.
    pub const fn questions(&self) -> &BTreeMap<u64, Inquiry> {
        &self.questions
    }

    /// Returns whether a call or a failure waits for an answer.
    pub fn is_asked(&self, subject: &str) -> bool {
        self.subjects.contains(subject)
    }

    /// Returns whether a call is an automatic retry of an effect that the owner chose not to
    /// repeat.
    pub fn is_given_up(&self, call: &str) -> bool {
        !self.given_up.is_empty() && self.given_up.contains(&without_retries(call))
    }

    /// Returns the outcome for an automatic retry of a call that was already delivered, or `None`
    /// if the call may be made. A retry with the same arguments gets the first outcome. One with
    /// other arguments fails, because those were never delivered.
    pub fn delivered_outcome(&self, call: &str, arguments: Hash) -> Option<Result<Value, Failure>> {
        let delivery = self.deliveries.get(&without_retries(call))?;
        if delivery.arguments == arguments
            && let Some(outcome) = &delivery.outcome
        {
            return Some(outcome.clone());
        }
        let refusal = "agents may have acted on an earlier attempt with other arguments, so \
            `retries` does not repeat this step; `mesh30k plan resume` does";
        Some(Err(Failure::incomplete(refusal)))
    }

    /// Returns when a call was first made, if a restart has interrupted it. Its timeout counts from
    /// then.
    pub fn first_made(&self, call: &str) -> Option<TimeMs> {
        self.interrupted.get(call).copied()
    }

    /// Returns the number and the content of the open question `id`.
    ///
    /// # Errors
    /// Fails if there is no such question, or if the answer is not valid for it.
    pub fn check_answer(&self, id: &str, answer: &str) -> Result<(u64, &Inquiry), AnswerError> {
        let Some((number, inquiry)) = id
            .parse()
            .ok()
            .and_then(|number| self.questions.get_key_value(&number))
        else {
            return Err(AnswerError::NoQuestion(format!("{id:.40}")));
        };
        let choices = inquiry.topic.choices();
        if answer.len() > ANSWER_BYTES_MAX {
            Err(AnswerError::TooLong(answer.len()))
        } else if !choices.is_empty() && !choices.contains(&answer) {
            Err(AnswerError::NotAChoice {
                answer: format!("{answer:.40}"),
                choices,
            })
        } else {
            Ok((*number, inquiry))
        }
    }

    /// Records a write as soon as its batch opens, because after a crash the journal may not show
    /// whether it happened.
    fn begin_write(&mut self, batch: &Batch) {
        let Intent::Write {
            files, directories, ..
        } = &batch.intent
        else {
            return;
        };

        let step = step_of(batch.calls.first().map_or("", String::as_str));
        for file in files {
            Arc::make_mut(&mut self.changes).begin(&step, file);
        }
        self.directories.extend(directories.iter().cloned());
    }

    fn on_files(&mut self, state: FileState, directories: BTreeSet<String>) {
        self.files = state;
        self.directories.extend(directories);
        match state {
            FileState::Written => {
                let paths = self.changes.files().keys();
                self.written = paths.take(SHOWN_MAX).cloned().collect();
            }
            FileState::Undone => {
                self.written.clear();
                self.directories.clear();
            }
            FileState::Held | FileState::PartlyApplied | FileState::PartlyUndone => {}
        }
    }

    fn on_restored(&mut self) {
        for (call, batch) in &self.running {
            if let Some(opened) = self.opened.get(batch) {
                self.interrupted.entry(call.clone()).or_insert(*opened);
            }
        }
    }

    fn on_finished(&mut self, call: String, outcome: Result<Value, Failure>) {
        self.interrupted.remove(&call);
        if let Some(delivery) = self.deliveries.get_mut(&without_retries(&call)) {
            delivery.outcome.get_or_insert_with(|| outcome.clone());
        }

        let intent = self
            .running
            .remove(&call)
            .and_then(|id| self.batches.get(&id))
            .map(|batch| &batch.intent);
        if let (Some(Intent::Write { files, .. }), Ok(_)) = (intent, &outcome) {
            for file in files {
                Arc::make_mut(&mut self.changes).confirm(&file.path);
                if !self.is_trial && self.written.len() < SHOWN_MAX {
                    self.written.insert(file.path.clone());
                }
            }
        }

        self.calls_done = self.calls_done.saturating_add(outcome.is_ok().into());
        self.outcomes.insert(call, outcome);
    }

    fn on_answered(&mut self, question: u64, answer: &str) {
        let Some(Inquiry { subject, topic, .. }) = self.questions.remove(&question) else {
            return;
        };
        self.subjects.remove(&subject);

        match (topic, answer) {
            (Topic::Confirm, _) => self.on_finished(subject, Ok(Value::Bool(answer == "yes"))),
            (Topic::Text, _) => {
                self.answers.insert(
                    self.answers.partition_point(|it| it.len() > answer.len()),
                    answer.to_owned(),
                );
                self.on_finished(subject, Ok(Value::text(answer)));
            }
            (Topic::Failure, "retry") => self.on_retry(subject),
            (Topic::Failure, _) => _ = self.decisions.insert(subject, Decision::Skip),
            (Topic::Effect, "retry") => _ = self.deliveries.remove(&without_retries(&subject)),
            (Topic::Effect, "skip") => self.on_finished(subject, Ok(Value::Null)),
            (Topic::Effect, _) => {
                self.given_up.insert(without_retries(&subject));
                self.on_finished(subject, Err(Failure::incomplete(GIVEN_UP)));
            }
        }
    }

    /// Handles the owner's retry of a step or a block, which allows its effects to happen again.
    fn on_retry(&mut self, failure: String) {
        let step = without_retries(&failure);
        let is_inside = |call: &str| {
            call.strip_prefix(&step)
                .is_some_and(|it| it.is_empty() || it.starts_with('/'))
        };
        self.given_up.retain(|call| !is_inside(call));
        self.deliveries.retain(|call, _| !is_inside(call));
        self.decisions.insert(failure, Decision::Retry);
    }
}

/// Turns `a~2/b[0]~1` into `a/b[0]`.
fn without_retries(id: &str) -> String {
    let mut pieces = id.split('~');
    let first = pieces.next();
    first
        .into_iter()
        .chain(pieces.map(|it| it.trim_start_matches(|letter: char| letter.is_ascii_digit())))
        .collect()
}
