//! The stored state machine of a task.
//!
//! A [`TaskRecord`] is a [`Submission`] with a sequence of [`Event`]s applied to it. The requester's node appends each
//! event to a journal, and rebuilds the record from the journal after a restart. Each part moves through these states:
//!
//! ```text
//! Waiting --Accepted--> Accepted --Paid--> Paid --Finished--> Done
//!    |  ^                  |                 |                  ^
//!    |  +-----Dropped------+-----------------+                  |
//!    +------------Finished (cached, or run on this node)--------+
//! ```
//!
//! A part has at most one accepted execution at a time, and each accepted execution has its own escrow slot. The ledger
//! releases a slot only once, so no execution is paid twice, however often the node repeats the payment.

mod event;

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::features::escrow::{Mandate, TaskReceipt};
use mesh30k_ledger::types::{Hash, NodeId, TimeMs, TxId, Uftns};
use mesh30k_types::failure::{Failure, FailureCode};

pub use self::event::{Accepted, Event, Settlement, Submission};
use crate::funds::Funds;
use crate::schedule::CandidateId;
use crate::status::{Bill, PartResult, Stage, TaskState, TaskStatus, TimelineEntry};

/// Maximum number of timeline entries. After that, only refutations and the end of the task are recorded.
const TIMELINE_MAX: usize = 2_000;

/// The state of one part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartState {
    /// The part has no accepted execution. It may be running; `placed` is where it was last sent.
    Waiting {
        placed: Option<CandidateId>,
    },
    /// The output is stored. Any of `releases` may have paid for it.
    Accepted {
        execution: Box<Accepted>,
        releases: Vec<TxId>,
    },
    /// The execution is paid, but the output may still be encrypted.
    Paid {
        execution: Box<Accepted>,
        tx: TxId,
        settlement: Settlement,
    },
    Done(Box<PartResult>),
}

/// A receipt that the requester's own run contradicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FalseReceipt {
    pub part: u32,
    pub receipt: TaskReceipt,
    /// The hash of the true output, if known.
    pub output: Option<Hash>,
}

/// Everything that the requester's node knows about a task.
#[derive(Clone, Debug)]
pub struct TaskRecord {
    pub funds: Funds,
    /// What delays the task or its refund, as text that follows "the task is". It is not stored.
    pub reason: Option<String>,
    failure: Option<Failure>,
    id: Hash,
    requester: NodeId,
    parts: Vec<PartState>,
    waiting: BTreeSet<u32>,
    parts_done: u32,
    state: TaskState,
    started: TimeMs,
    ended: Option<TimeMs>,
    is_deferred: bool,
    is_cancelling: bool,
    is_settled: bool,
    is_read: bool,
    max_cost: Uftns,
    mandate: Option<Mandate>,
    bill: Bill,
    liars: BTreeMap<NodeId, FalseReceipt>,
    timeline: Vec<TimelineEntry>,
}

impl TaskRecord {
    /// Returns the record of a task that has just been submitted.
    #[must_use]
    pub fn new(submission: &Submission) -> Self {
        let spec = &submission.spec;
        let at = submission.at;
        let detail = format!("submitted by {}", submission.payer);
        Self {
            funds: Funds::default(),
            reason: None,
            failure: None,
            id: spec.id,
            requester: submission.requester,
            parts: vec![PartState::Waiting { placed: None }; spec.parts.len()],
            waiting: (0..).take(spec.parts.len()).collect(),
            parts_done: 0,
            state: TaskState::Running,
            started: at,
            ended: None,
            is_deferred: spec.options.within_ms.is_some(),
            is_cancelling: false,
            is_settled: false,
            is_read: false,
            max_cost: submission.max_cost,
            mandate: spec.options.mandate.clone(),
            bill: Bill::default(),
            liars: BTreeMap::new(),
            timeline: vec![TimelineEntry { at, part: None, stage: Stage::Queued, detail }],
        }
    }

    /// Applies an event that happened at `at`. An event that does not fit the part's state is ignored.
    pub fn apply(&mut self, at: TimeMs, event: Event) {
        let locked = self.funds.locked();
        match event {
            Event::Note { part, stage, detail } => self.note(at, part, stage, detail),
            Event::Started { detail } => {
                self.started = at;
                self.is_deferred = false;
                self.reason = None;
                self.note(at, None, Stage::Started, detail);
            }
            Event::Placed { part, on, detail } => {
                if let Some(PartState::Waiting { placed }) = self.parts.get_mut(part as usize) {
                    *placed = Some(on);
                }
                self.note(at, Some(part), Stage::Placed, detail);
            }
            Event::Sending { part } => self.note(at, Some(part), Stage::Placed, "sending the call".to_owned()),
            Event::NotStarted { part, failure } => {
                self.note(at, Some(part), Stage::Retried, format!("not started: {failure}"))
            }
            Event::EscrowSigned { id, size } => self.funds.on_signed(id, size, at),
            Event::EscrowOpened { id } => {
                self.funds.on_opened(&id);
                let amount = Uftns(self.funds.locked().0.saturating_sub(locked.0));
                if !amount.is_zero() {
                    self.note(at, None, Stage::Locked, format!("{amount} in escrow {id}"));
                }
            }
            Event::EscrowClosed { id } => {
                self.funds.on_closed(&id);
                let amount = Uftns(locked.0.saturating_sub(self.funds.locked().0));
                if !amount.is_zero() {
                    self.note(at, None, Stage::Refunded, format!("{amount} from escrow {id}"));
                }
            }
            Event::FeePaid(fee) => add(&mut self.bill.fees_uftns.0, fee.0),
            Event::Accepted { part, execution } if self.waiting.contains(&part) => {
                self.funds.on_promised(&execution.slot);
                self.set(part, PartState::Accepted { execution, releases: Vec::new() });
            }
            Event::Accepted { .. } => {}
            Event::ReleaseSigned { part, tx } => {
                if let Some(PartState::Accepted { releases, .. }) = self.parts.get_mut(part as usize) {
                    releases.push(tx);
                }
            }
            Event::Paid { part, tx, settlement } => self.on_paid(at, part, tx, settlement),
            Event::Dropped { part, reason } => {
                if let Some(PartState::Accepted { execution, .. }) = self.parts.get(part as usize) {
                    self.funds.on_payment_ended(&execution.slot, false);
                }
                self.set(part, PartState::Waiting { placed: None });
                self.note(at, Some(part), Stage::Retried, reason);
            }
            Event::Finished { part, result } => self.on_finished(at, part, result),
            Event::Refuted { part, receipt, output } => {
                self.on_refuted(at, &FalseReceipt { part, receipt: *receipt, output });
            }
            Event::Cancelling => self.is_cancelling = true,
            Event::Ended { state, failure } => self.on_ended(at, state, failure),
            Event::Settled => {
                self.is_settled = true;
                self.reason = None;
            }
            Event::Read => self.is_read = true,
            Event::Retried { max_cost, mandate } => self.on_retried(at, max_cost, mandate),
        }
    }

    /// Returns the summary for clients. `submission` must be the one that created this record.
    #[must_use]
    pub fn status(&self, submission: &Submission, version: u64) -> TaskStatus {
        let first_failure = || self.results().map(|(_, result)| result.exit.code()).find(|code| *code != 0);
        TaskStatus {
            id: self.id,
            label: submission.spec.label.clone(),
            model_call: None,
            state: self.state,
            created: submission.at,
            ended: self.ended,
            parts: self.parts_done.saturating_add(self.parts_left()),
            parts_done: self.parts_done,
            exit_code: (self.state == TaskState::Done).then(|| first_failure().unwrap_or(0)),
            reason: self
                .failure
                .as_ref()
                .map(|failure| self.explain(failure, submission))
                .or_else(|| self.reason.clone()),
            failure: self.failure.clone(),
            payer: submission.payer,
            bill: self.bill(),
            liars: self.liars.keys().copied().collect(),
            output_dir: submission.spec.options.output_dir.clone(),
            is_settled: self.is_settled,
            version,
        }
    }

    /// Returns the state of each part, in order.
    #[must_use]
    pub fn parts(&self) -> &[PartState] {
        &self.parts
    }

    /// Returns the results so far, each with its part's index.
    pub fn results(&self) -> impl Iterator<Item = (u32, &PartResult)> {
        (0..).zip(&self.parts).filter_map(|(part, state)| Some((part, state.result()?)))
    }

    /// Returns the indices of the parts in the state [`PartState::Waiting`].
    #[must_use]
    pub const fn waiting(&self) -> &BTreeSet<u32> {
        &self.waiting
    }

    /// Returns the number of parts without a result.
    #[must_use]
    pub fn parts_left(&self) -> u32 {
        u32::try_from(self.parts.len()).unwrap_or(u32::MAX).saturating_sub(self.parts_done)
    }

    /// Returns the amount that the task may still lock.
    #[must_use]
    pub fn room(&self) -> Uftns {
        Uftns(self.max_cost.0.saturating_sub(self.bill.cost_uftns.0).saturating_sub(self.funds.locked().0))
    }

    #[must_use]
    pub const fn max_cost(&self) -> Uftns {
        self.max_cost
    }

    #[must_use]
    pub const fn mandate(&self) -> Option<&Mandate> {
        self.mandate.as_ref()
    }

    #[must_use]
    pub fn bill(&self) -> Bill {
        Bill { locked_uftns: self.funds.locked(), ..self.bill }
    }

    #[must_use]
    pub const fn state(&self) -> TaskState {
        self.state
    }

    /// Returns when the task was submitted, stopped waiting for cleaner power, or was last retried.
    #[must_use]
    pub const fn started(&self) -> TimeMs {
        self.started
    }

    #[must_use]
    pub const fn ended(&self) -> Option<TimeMs> {
        self.ended
    }

    /// Returns whether the task may still wait for cleaner power. A retried task starts at once.
    #[must_use]
    pub fn is_deferred(&self) -> bool {
        self.is_deferred && !self.waiting.is_empty()
    }

    /// Returns whether a client has asked to cancel the task.
    #[must_use]
    pub const fn is_cancelling(&self) -> bool {
        self.is_cancelling
    }

    #[must_use]
    pub const fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Returns whether clients have read all outputs.
    #[must_use]
    pub const fn is_read(&self) -> bool {
        self.is_read
    }

    /// Returns the first false receipt of each host that lied.
    pub fn false_receipts(&self) -> impl Iterator<Item = &FalseReceipt> {
        self.liars.values()
    }

    #[must_use]
    pub fn timeline(&self) -> &[TimelineEntry] {
        &self.timeline
    }

    /// Returns whether further [`Event::Note`]s would be ignored.
    #[must_use]
    pub const fn is_timeline_full(&self) -> bool {
        self.timeline.len() >= TIMELINE_MAX
    }

    /// Describes a failure. If the task lacks money, adds the command that continues it.
    fn explain(&self, failure: &Failure, submission: &Submission) -> String {
        let id = self.id.short();
        match failure.code {
            FailureCode::LimitReached => {
                let key = if self.mandate.is_some() { " --key KEY" } else { "" };
                format!("{failure}; continue with `mesh30k task retry {id} --max-cost AMOUNT{key}`")
            }
            FailureCode::Budget if submission.spec.options.prepaid.is_none() => {
                let local = if submission.agents.is_none() { ", or run the task for free with --local" } else { "" };
                format!("{failure}; then run `mesh30k task retry {id}`{local}")
            }
            _ => failure.to_string(),
        }
    }

    fn on_paid(&mut self, at: TimeMs, part: u32, tx: TxId, settlement: Settlement) {
        let Some(PartState::Accepted { execution, .. }) = self.parts.get(part as usize).cloned() else { return };
        self.funds.on_payment_ended(&execution.slot, true);
        let cost = settlement.price.total;
        add(&mut self.bill.cost_uftns.0, cost.0);
        add(&mut self.bill.royalty_uftns.0, settlement.price.royalty.0);
        add(&mut self.bill.discount_uftns.0, settlement.price.discount.0);
        add(&mut self.bill.credits_ug, settlement.credits_ug);
        self.bill.paid_parts = self.bill.paid_parts.saturating_add(1);
        self.bill.verified_parts = self.bill.verified_parts.saturating_add(execution.is_verified.into());
        let what = if cost.is_zero() { "free; receipt of".to_owned() } else { format!("{cost} for") };
        let detail = format!("{what} node {} in transaction {tx}", execution.receipt.report.host);
        self.set(part, PartState::Paid { execution, tx, settlement });
        self.note(at, Some(part), Stage::Paid, detail);
    }

    fn on_finished(&mut self, at: TimeMs, part: u32, result: PartResult) {
        match result.run {
            Some(run) => {
                self.bill.add_run(&run);
                self.bill.local_parts = self.bill.local_parts.saturating_add((run.host == self.requester).into());
            }
            None => {
                self.bill.cached_parts = self.bill.cached_parts.saturating_add(1);
                self.note(at, Some(part), Stage::Cached, "the same job has run before".to_owned());
            }
        }
        self.set(part, PartState::Done(Box::new(result)));
        self.discard_if_doubtful(at, part);
    }

    fn on_refuted(&mut self, at: TimeMs, lie: &FalseReceipt) {
        let host = lie.receipt.report.host;
        if self.liars.contains_key(&host) {
            return;
        }
        self.liars.insert(host, *lie);
        let detail = format!("node {host} signed a false receipt and is not paid");
        self.timeline.push(TimelineEntry { at, part: Some(lie.part), stage: Stage::Refuted, detail });
        (0..).take(self.parts.len()).for_each(|part| self.discard_if_doubtful(at, part));
    }

    /// Makes a part run again if its result came from a liar and was not verified.
    fn discard_if_doubtful(&mut self, at: TimeMs, part: u32) {
        let run = self.parts.get(part as usize).and_then(|state| state.result()?.run);
        if let Some(run) = run.filter(|run| !run.is_verified && self.liars.contains_key(&run.host)) {
            self.set(part, PartState::Waiting { placed: None });
            self.note(at, Some(part), Stage::Retried, format!("node {} lied about another part", run.host));
        }
    }

    fn on_retried(&mut self, at: TimeMs, max_cost: Option<Uftns>, mandate: Option<Mandate>) {
        self.state = TaskState::Running;
        self.started = at;
        self.ended = None;
        self.is_deferred = false;
        self.is_cancelling = false;
        self.is_settled = false;
        self.is_read = false;
        self.reason = None;
        self.failure = None;
        self.max_cost = max_cost.unwrap_or(self.max_cost);
        self.mandate = mandate.or_else(|| self.mandate.take());
        self.note(at, None, Stage::Queued, "retry".to_owned());
    }

    fn on_ended(&mut self, at: TimeMs, state: TaskState, failure: Option<Failure>) {
        let stage = match state {
            TaskState::Running => return,
            TaskState::Done => Stage::Done,
            TaskState::Failed | TaskState::Damaged => Stage::Failed,
            TaskState::Cancelled => Stage::Cancelled,
        };
        let detail = failure.as_ref().map(Failure::to_string).unwrap_or_default();
        self.timeline.push(TimelineEntry { at, part: None, stage, detail });
        self.state = state;
        self.ended = Some(at);
        self.reason = None;
        self.failure = failure;
    }

    fn set(&mut self, part: u32, state: PartState) {
        let Some(old) = self.parts.get_mut(part as usize) else { return };
        let is_done = |state: &PartState| u32::from(state.result().is_some());
        self.parts_done = self.parts_done.saturating_add(is_done(&state)).saturating_sub(is_done(old));
        if matches!(state, PartState::Waiting { .. }) {
            self.waiting.insert(part);
        } else {
            self.waiting.remove(&part);
        }
        *old = state;
    }

    fn note(&mut self, at: TimeMs, part: Option<u32>, stage: Stage, detail: String) {
        if !self.is_timeline_full() {
            self.timeline.push(TimelineEntry { at, part, stage, detail });
        }
    }
}

impl PartState {
    /// Returns the part's result if it is done.
    #[must_use]
    pub fn result(&self) -> Option<&PartResult> {
        if let Self::Done(result) = self { Some(result) } else { None }
    }
}

fn add(total: &mut u64, amount: u64) {
    *total = total.saturating_add(amount);
}

#[cfg(test)]
pub(crate) mod tests;
