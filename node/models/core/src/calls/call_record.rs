//! What a requester remembers about one model call.

use mesh30k_ledger::features::carbon::Footprint;
use mesh30k_ledger::types::{AccountId, Hash, TimeMs, Uftns, plain_line};
use mesh30k_tasks_core::status::{Bill, ModelCallStatus, TaskState, TaskStatus};
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::{Failure, FailureCode};
use serde::{Deserialize, Serialize};

use super::MODEL_ID_BYTES_MAX;

/// Maximum length of the text of a failure, in bytes.
const DETAIL_BYTES_MAX: usize = 512;

/// The metadata of a model call. Its JSON has at most 2 KiB, and nothing of the prompt or the
/// answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CallRecord {
    pub id: Hash,
    pub caller: Caller,
    pub served: ModelCallStatus,
    /// The price of the billed tokens.
    pub cost: Uftns,
    /// The premium on that price that the node's account does not pay. Set with `footprint`.
    #[serde(default)]
    pub waived_premium: Uftns,
    /// The footprint of the billed tokens. Set when the answer ends or is cut off.
    pub footprint: Option<Footprint>,
    /// See [`TaskStatus::version`].
    #[serde(skip)]
    pub version: u64,
    model: String,
    state: TaskState,
    pub created: TimeMs,
    ended: Option<TimeMs>,
    failure_code: Option<FailureCode>,
    /// The text of the failure. It is not stored, because an agent's error message may quote the
    /// prompt.
    #[serde(skip)]
    detail: Option<String>,
}

impl CallRecord {
    /// Returns the record of a call that starts `now`.
    pub fn new(id: Hash, caller: Caller, model: &str, now: TimeMs) -> Self {
        Self {
            id,
            caller,
            served: ModelCallStatus::default(),
            cost: Uftns::ZERO,
            waived_premium: Uftns::ZERO,
            footprint: None,
            version: 0,
            model: shortened(model, MODEL_ID_BYTES_MAX),
            state: TaskState::Running,
            created: now,
            ended: None,
            failure_code: None,
            detail: None,
        }
    }

    pub fn is_running(&self) -> bool {
        self.state == TaskState::Running
    }

    /// Ends the call as done or cancelled, or as failed if its answer was rejected.
    pub const fn end(&mut self, state: TaskState, now: TimeMs) {
        self.state = if self.failure_code.is_some() {
            TaskState::Failed
        } else {
            state
        };
        self.ended = Some(now);
    }

    /// Ends the call as failed.
    pub fn fail(&mut self, failure: &Failure, now: TimeMs) {
        self.end(TaskState::Failed, now);
        self.set_failure(failure);
    }

    /// Records that the caller could not use the answer, unless the call has already failed. A
    /// running call fails only when it ends, because its bill can still grow.
    pub fn reject(&mut self, failure: &Failure) {
        if self.failure_code.is_none() {
            self.set_failure(failure);
        }
        if !self.is_running() {
            self.state = TaskState::Failed;
        }
    }

    fn set_failure(&mut self, failure: &Failure) {
        self.failure_code = Some(failure.code);
        self.detail = Some(shortened(&failure.to_string(), DETAIL_BYTES_MAX));
    }

    /// Fails the call as incomplete unless it has ended. The time of its end stays unknown.
    pub fn interrupt(&mut self) {
        if self.is_running() {
            self.state = TaskState::Failed;
            self.failure_code = Some(FailureCode::Incomplete);
        }
    }

    /// Returns the summary for clients. `payer` is the node's account.
    pub fn status(&self, payer: AccountId) -> TaskStatus {
        let code = self.failure_code.filter(|_| !self.is_running());
        let failure =
            code.map(|code| Failure::new(code, self.detail.as_deref().unwrap_or(code.meaning())));

        let mut bill = Bill {
            cost_uftns: self.cost,
            waived_premium_uftns: self.waived_premium,
            ..Bill::default()
        };
        if let Some(footprint) = self.footprint {
            bill.add_footprint(footprint);
        }

        TaskStatus {
            label: self.model.clone(),
            model_call: Some(self.served),
            ended: self.ended,
            reason: failure.as_ref().map(Failure::to_string),
            failure,
            bill,
            is_settled: !self.is_running(),
            version: self.version,
            ..TaskStatus::without_parts(self.id, self.state, self.created, payer)
        }
    }
}

/// Returns the start of `text`, with spaces in place of control characters.
fn shortened(text: &str, bytes_max: usize) -> String {
    let (start, _) = text.split_at(text.floor_char_boundary(bytes_max));
    plain_line(start)
}
