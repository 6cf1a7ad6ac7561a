//! The events in a run's journal.

use std::collections::BTreeSet;

use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use serde::{Deserialize, Serialize};

use crate::api::{FileState, ModelSource, Question, RunState};
use crate::value::Value;

/// Something that has happened in a run. Calls and failures are named by the interpreter's ids.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The first event. `definition` is the hash of the stored plan and its inputs.
    Started {
        definition: Hash,
        budget: Uftns,
        /// Orders the runs of a node, whatever its clock says.
        sequence: u64,
        is_trial: bool,
    },
    /// The batch may start once this event is on disk.
    Opened {
        id: Hash,
        batch: Batch,
    },
    /// Agents may have acted on this call, so only the owner can repeat it. `arguments` is the hash
    /// of the call's arguments.
    Delivered {
        call: String,
        arguments: Hash,
    },
    /// These models have answered a call of the step with this path. A council has several.
    Served {
        step: String,
        sources: Vec<ModelSource>,
    },
    Finished {
        call: String,
        outcome: Result<Value, Failure>,
        is_reused: bool,
    },
    /// A batch has ended. Its calls that have neither finished nor led to a question can be made
    /// again.
    Closed {
        id: Hash,
        cost: Uftns,
        carbon_ug: u64,
    },
    Asked(Inquiry),
    /// An answer that [`super::RunRecord::check_answer`] has accepted.
    Answered {
        question: u64,
        answer: String,
    },
    Paused,
    /// The owner ends a pause, sets the budget, and retries these failures.
    Resumed {
        budget: Uftns,
        retried: Vec<String>,
    },
    Changed(Status),
    /// The node has restarted.
    Restored,
    /// An apply or an undo starts or ends. An apply is about to create `directories`.
    Files {
        state: FileState,
        directories: BTreeSet<String>,
    },
}

/// The state of a run and its cause. See [`RunRow`](crate::api::RunRow) for the fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub state: RunState,
    pub reason: Option<String>,
    pub failure: Option<Failure>,
}

/// Calls that start together and share a reservation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    pub calls: Vec<String>,
    /// The part of the budget that is reserved for the calls.
    pub limit: Uftns,
    pub intent: Intent,
}

/// How a batch runs, which decides how its outcome is found after a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Intent {
    /// The calls are the parts of the task that has the batch's id.
    Task,
    /// A request to a model or an event. A restart loses its outcome.
    Request,
    /// A write to `path` in the plan's folder. A trial only stores the new contents as blobs.
    Write {
        path: String,
        files: Vec<FileChange>,
        /// The directories that the write creates.
        directories: BTreeSet<String>,
    },
}

/// A file that a write changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileChange {
    pub path: String,
    /// The old content, or `None` if the file does not exist.
    pub before: Option<BlobRef>,
    pub after: BlobRef,
}

/// A question, and what its answer decides.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Inquiry {
    /// The id of the call or failure that waits for the answer.
    pub subject: String,
    pub topic: Topic,
    pub step: String,
    pub text: String,
    pub show: Option<String>,
}

/// The kinds of question.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// `human.confirm`.
    Confirm,
    /// `human.ask`.
    Text,
    /// A step with `on_failure="ask"` has failed.
    Failure,
    /// An effect may or may not have happened.
    Effect,
}

impl Status {
    /// Returns a status that needs no explanation.
    pub const fn of(state: RunState) -> Self {
        Self {
            state,
            reason: None,
            failure: None,
        }
    }

    /// Returns the status of a run that a failure has paused or ended.
    pub fn stopped(state: RunState, failure: Failure) -> Self {
        Self {
            state,
            reason: Some(failure.to_string()),
            failure: Some(failure),
        }
    }

    /// Replaces the text that people see.
    #[must_use]
    pub fn because(self, reason: impl Into<String>) -> Self {
        Self {
            reason: Some(reason.into()),
            ..self
        }
    }
}

impl Topic {
    /// Returns the valid answers. If there are none, any text is valid.
    pub const fn choices(self) -> &'static [&'static str] {
        match self {
            Self::Confirm => &["yes", "no"],
            Self::Text => &[],
            Self::Failure => &["retry", "skip"],
            Self::Effect => &["retry", "skip", "fail"],
        }
    }
}

impl Inquiry {
    /// Returns the question as clients see it.
    pub fn question(&self, number: u64) -> Question {
        let Self {
            step, text, show, ..
        } = self.clone();
        let choices = self
            .topic
            .choices()
            .iter()
            .map(|choice| (*choice).to_owned())
            .collect();
        Question {
            id: number.to_string(),
            step,
            text,
            show,
            choices,
        }
    }
}
