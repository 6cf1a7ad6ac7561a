//! The messages that a run's driver receives from its workers and clients.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::api::{AnswerRequest, ModelSource};
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::record::{Demand, Intent};
use mesh30k_types::failure::Failure;
use tokio::sync::oneshot;

use crate::actions::{Kind, Output, describe};
use crate::error::PlanError;

pub(super) enum Message {
    Open(Admission),
    /// The reply is sent once the report is in the journal.
    Report(Report, oneshot::Sender<()>),
    /// A worker has ended.
    Left(Lane),
    Command(Command, oneshot::Sender<Result<(), PlanError>>),
}

/// A worker's request to start a batch.
pub(super) struct Admission {
    pub(super) calls: Vec<Call>,
    pub(super) intent: Intent,
    pub(super) demand: Demand,
    /// Gets the batch's id and limit once they are on disk. It is dropped if the run is paused.
    pub(super) reply: oneshot::Sender<(Hash, Uftns)>,
}

#[derive(Default)]
pub(super) struct Report {
    pub(super) verdicts: Vec<(Call, Verdict)>,
    pub(super) bill: Option<Bill>,
    /// The failure with which a freeze has stopped the calls.
    pub(super) freeze: Option<Failure>,
}

/// The outcome of a call.
#[derive(Clone)]
pub(super) enum Verdict {
    Finished(Result<Output, Failure>),
    Reused(Output),
    /// An event has failed, although agents may have acted on it.
    Partial(Failure),
    /// The call may have had its effect. The text says why that is unknown.
    Unknown(String),
    /// The call has had no effect, and must be made again.
    Again,
}

/// What a batch has cost.
#[derive(Default)]
pub(super) struct Bill {
    pub(super) batch: Hash,
    pub(super) cost: Uftns,
    pub(super) carbon_ug: u64,
    /// The models that have answered the batch's only call.
    pub(super) sources: Vec<ModelSource>,
    /// Set while the task runs. It has the number of results that may still be refuted, by step.
    pub(super) unconfirmed: Option<BTreeMap<String, u32>>,
}

pub(super) enum Command {
    Pause,
    Resume(Option<Uftns>),
    Answer(AnswerRequest),
    /// Only waits for the driver's next commit.
    Flush,
}

/// Kinds of call that have their own concurrency limit, so that they do not wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Task,
    Request,
    Compute,
    Write,
}

impl Lane {
    pub(super) fn of(action: &Action) -> Self {
        match Kind::of(action) {
            Some(Kind::Wasm | Kind::Native | Kind::Agent | Kind::Tool) => Self::Task,
            Some(Kind::Model | Kind::Event) => Self::Request,
            Some(Kind::Write) => Self::Write,
            _ => Self::Compute,
        }
    }

    /// Returns the maximum number of concurrent workers in one run.
    pub(super) const fn workers_max(self) -> usize {
        match self {
            Self::Task => 64,
            Self::Request => 8,
            Self::Compute => 4,
            Self::Write => 1,
        }
    }
}

impl Bill {
    /// Returns the final bill of a batch that has cost nothing.
    pub(super) fn free(batch: Hash) -> Self {
        Self {
            batch,
            ..Self::default()
        }
    }
}

impl Admission {
    /// Describes the calls for the audit log, which lists every effect, but only one example of
    /// other calls.
    pub(super) fn describe(&self, answers: &[String]) -> String {
        let calls = &self.calls;
        let listed = if calls
            .first()
            .is_some_and(|call| call.action.is_irreversible())
        {
            calls.len()
        } else {
            1
        };
        let described = calls
            .iter()
            .take(listed)
            .map(|call| format!("{} = {}", call.id, describe(call, answers)));
        let more = (calls.len() > listed).then(|| format!("and {} more", calls.len() - listed));
        described.chain(more).collect::<Vec<_>>().join("; ")
    }
}

impl Report {
    /// Returns a report with the same verdict for all calls.
    pub(super) fn of(
        calls: impl IntoIterator<Item = Call>,
        verdict: &Verdict,
        bill: Option<Bill>,
    ) -> Self {
        Self {
            verdicts: calls
                .into_iter()
                .map(|call| (call, verdict.clone()))
                .collect(),
            bill,
            freeze: None,
        }
    }
}
