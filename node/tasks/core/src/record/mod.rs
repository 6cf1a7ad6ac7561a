//! The stored state machine of a task.
//!
//! A [`TaskRecord`] is a [`Submission`] with a sequence of [`Event`]s applied to it. The
//! requester's node appends each event to a journal, and rebuilds the record from the journal after
//! a restart. Each part moves through these states:
//!
//! ```text
//! Waiting --Finished or Cached--> Done
//!   |  ^                           |
//!   |  +--its host has lied--------+
//!   +--PartFailed--> Failed --Retried--> Waiting
//! ```
//! A part does not wait for its payment. What the task owes for it is on a [`Tab`].

mod checkpoints;
mod comparison;
mod event;
mod freeze;
mod group;
mod liars;
mod parts;
mod progress;
mod revisions;
mod tabs;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mesh30k_ledger::features::escrow::{Mandate, TaskReceipt};
use mesh30k_ledger::types::{Hash, NodeId, TimeMs, Uftns};
use mesh30k_types::failure::{Failure, FailureCode};

use self::checkpoints::PartCheckpoints;
pub use self::event::{Event, Inherited, Submission};
use self::group::Group;
pub use self::liars::warning_about_other_tasks;
use self::parts::PartHistory;
pub use self::parts::{FreeOrder, PartState, PlacedRun};
pub use self::progress::LiveRuns;
use self::progress::Pace;
pub use self::revisions::{REVISIONS_MAX, Revision};
use self::tabs::Tabs;
pub use self::tabs::{Charge, Invoice, Settlement, Tab, TabId};
use crate::order::{KEEP_MS, RunId};
use crate::schedule::CandidateId;
use crate::status::{
    Bill, PartResult, PartRun, PartStatus, Stage, TaskProgress, TaskState, TaskStatus,
    TimelineEntry,
};

/// Maximum number of timeline entries, except for refutations and the end of the task. Failed
/// attempts may add as many again.
const TIMELINE_MAX: usize = 2_000;

/// A receipt that the requester's own run contradicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FalseReceipt {
    pub part: u32,
    pub receipt: TaskReceipt,
    /// The hash of the true output, if known.
    pub output: Option<Hash>,
}

/// Why a task is being cancelled.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Cancellation {
    Requested,
    Revoked(Failure),
    StdinCut(Failure),
}

/// Everything that the requester's node knows about a task.
#[derive(Clone, Debug)]
pub struct TaskRecord {
    /// What delays the task or its payments, as text that follows "the task is". It is not stored.
    pub reason: Option<String>,
    failure: Option<Failure>,
    id: Hash,
    requester: NodeId,
    parts: Vec<PartState>,
    group: Option<Box<Group>>,
    waiting: BTreeSet<u32>,
    parts_done: u32,
    /// The number of parts with each [`PartState::status`].
    counts: BTreeMap<PartStatus, u32>,
    pace: Pace,
    histories: Vec<PartHistory>,
    revisions: Vec<Revision>,
    /// The latest runs that were given up, with their hosts, oldest first.
    given_up: VecDeque<(NodeId, RunId)>,
    checkpoints: BTreeMap<u32, PartCheckpoints>,
    warnings: Vec<String>,
    /// The runs whose hosts had not delivered when the task ended.
    detached: BTreeSet<(u32, CandidateId)>,
    /// The parts with a non-zero exit code or a failure.
    failed: BTreeSet<u32>,
    /// How many of those had failed before the latest retry, which has not run them again.
    earlier_failures: u32,
    /// The failures for which waiting parts run again.
    doubted: BTreeMap<u32, PartResult>,
    end_order: Vec<u32>,
    /// The names of the hosts that have delivered results, by the fingerprint of their program.
    versions: BTreeMap<Hash, BTreeSet<String>>,
    state: TaskState,
    started: TimeMs,
    frozen_since: Option<TimeMs>,
    ended: Option<TimeMs>,
    /// `None` until the task's dependencies have succeeded.
    inherited: Option<Inherited>,
    is_deferred: bool,
    cancellation: Option<Cancellation>,
    is_settled: bool,
    is_read: bool,
    is_retried_by_login: bool,
    /// True until a streamed stdin is stored.
    lacks_stdin: bool,
    max_cost: Uftns,
    /// An upper bound on what the jobs' model calls have cost. Each call has a bill of its own.
    model_calls_cost: Uftns,
    mandate: Option<Mandate>,
    /// The stored bill. Its costs include only what the ledger has paid, and not the open tabs.
    bill: Bill,
    tabs: Tabs,
    /// The parts whose results this node has neither computed nor checked, with their hosts.
    unverified: BTreeMap<u32, NodeId>,
    liars: BTreeMap<NodeId, FalseReceipt>,
    /// The hosts of this task that were caught lying, in any task.
    distrusted: BTreeSet<NodeId>,
    /// True if a lie in another task makes this task's unverified parts run again.
    repeats_suspect_parts: bool,
    timeline: Vec<TimelineEntry>,
}

impl TaskRecord {
    /// Returns the record of a task that has just been submitted.
    pub fn new(submission: &Submission) -> Self {
        let spec = &submission.spec;
        let at = submission.at;
        let detail = format!("submitted by {}", submission.payer);
        Self {
            reason: None,
            failure: None,
            id: spec.id,
            requester: submission.requester,
            group: Group::of(spec),
            parts: vec![PartState::Waiting { runs: Vec::new() }; spec.parts.len()],
            waiting: (0..).take(spec.parts.len()).collect(),
            parts_done: 0,
            counts: [(
                PartStatus::Queued,
                u32::try_from(spec.parts.len()).unwrap_or(u32::MAX),
            )]
            .into(),
            pace: Pace::default(),
            histories: vec![PartHistory::default(); spec.parts.len()],
            revisions: vec![Revision::first(submission)],
            given_up: VecDeque::new(),
            checkpoints: BTreeMap::new(),
            warnings: Vec::new(),
            detached: BTreeSet::new(),
            failed: BTreeSet::new(),
            earlier_failures: 0,
            doubted: BTreeMap::new(),
            end_order: Vec::new(),
            versions: BTreeMap::new(),
            state: TaskState::Running,
            started: at,
            frozen_since: None,
            ended: None,
            inherited: spec.options.after.is_empty().then(Inherited::default),
            is_deferred: spec.options.within_ms.is_some(),
            cancellation: None,
            is_settled: false,
            is_read: false,
            is_retried_by_login: false,
            lacks_stdin: spec.options.streams_stdin,
            max_cost: submission.max_cost,
            model_calls_cost: Uftns::ZERO,
            mandate: spec.options.mandate.clone(),
            bill: Bill::default(),
            unverified: BTreeMap::new(),
            liars: BTreeMap::new(),
            distrusted: BTreeSet::new(),
            repeats_suspect_parts: liars::repeats_suspect_parts(submission),
            tabs: Tabs::default(),
            timeline: vec![TimelineEntry {
                at,
                part: None,
                stage: Stage::Queued,
                detail,
                choice: None,
            }],
        }
    }

    /// Applies an event that happened at `at`. An event that does not fit the part's state is
    /// ignored.
    pub fn apply(&mut self, at: TimeMs, event: Event) {
        match event {
            Event::Note {
                part,
                stage,
                detail,
            } => self.note(at, part, stage, detail),
            Event::Started { detail } => self.on_started(at, detail),
            Event::Unblocked(inherited) => self.on_unblocked(at, inherited),
            Event::Frozen { detail } => self.on_frozen(at, detail),
            Event::Thawed => self.on_thawed(at),
            Event::Scheduled { start_at } => self.on_scheduled(at, start_at),
            Event::PartStarted { part, start } => self.on_part_started(part, start),
            Event::Placed {
                part,
                on,
                work,
                attempt,
                free,
                detail,
                choice,
            } => {
                let id = RunId {
                    task: self.id,
                    part,
                    work,
                    attempt,
                };
                let resumed_ms = self
                    .confirmed_checkpoint(part)
                    .map_or(0, |checkpoint| checkpoint.progress_ms);
                self.on_placed(
                    PlacedRun {
                        on,
                        id,
                        at,
                        free,
                        resumed_ms,
                        started: None,
                    },
                    detail,
                    choice,
                );
            }
            Event::Running {
                part,
                on,
                running_ms,
            } => self.on_running(part, on, TimeMs(at.0.saturating_sub(running_ms))),
            Event::Abandoned { part, on } => self.give_up_runs(part, |run| run.on == on),
            Event::Checkpointed { part, checkpoint } => self.on_checkpointed(part, checkpoint),
            Event::CheckpointChosen { part, checkpoint } => {
                self.on_checkpoint_chosen(part, checkpoint)
            }
            Event::CheckpointLost { part } => self.on_checkpoint_lost(at, part),
            Event::Warned { warning } => self.on_warned(warning),
            Event::ModelCallsCharged { total } => self.model_calls_cost = total,
            Event::Detached { part, on } => _ = self.detached.insert((part, on)),
            Event::Doubted { part, result } => self.on_doubted(at, part, result),
            Event::PartFailed { part, failure } => self.on_part_failed(at, part, failure),
            Event::OutputRead { part } => self.on_output_read(part),
            Event::OutputDigest { archive, digest } => self.on_output_digest(archive, digest),
            Event::OutputLost { part } => self.on_output_lost(at, part),
            Event::Fingerprint {
                member,
                fingerprint,
            } => self.on_fingerprint(member, fingerprint),
            Event::Sending { part } => {
                self.note(at, Some(part), Stage::Placed, "sending the call".to_owned())
            }
            Event::NotStarted { part, failure } => self.note(
                at,
                Some(part),
                Stage::Retried,
                format!("not started: {failure}"),
            ),
            Event::Charged(charge) => self.on_charged(at, &charge),
            Event::Invoiced { tab, invoice } => self.on_invoiced(&tab, &invoice),
            Event::EscrowSigned { tab, escrow } => self.on_escrow_signed(at, &tab, escrow),
            Event::EscrowOpened { tab } => self.on_escrow_opened(&tab),
            Event::FeePaid(fee) => self.bill.fees_uftns = self.bill.fees_uftns.saturating_add(fee),
            Event::Paid {
                tab,
                release,
                settlement,
            } => self.on_paid(at, &tab, release, settlement),
            Event::PaymentFailed { tab, failure } => self.on_payment_failed(&tab, failure),
            Event::Finished { part, result } => self.on_finished(at, part, result.run, result),
            Event::Cached { part, mut result } => {
                let origin = result.run.take();
                self.on_finished(at, part, origin, result);
            }
            Event::ExtraRun { footprint } => self.bill.add_extra_run(footprint),
            Event::Refuted {
                part,
                receipt,
                output,
            } => {
                self.on_refuted(
                    at,
                    &FalseReceipt {
                        part,
                        receipt: *receipt,
                        output,
                    },
                );
            }
            Event::Distrusted { host } => self.on_distrusted(at, host),
            Event::Cancelling => _ = self.cancellation.get_or_insert(Cancellation::Requested),
            Event::Revoked { reason } => self.cancellation = Some(Cancellation::Revoked(reason)),
            Event::Ended { state, failure } => self.on_ended(at, state, failure),
            Event::Settled => {
                self.is_settled = true;
                self.reason = None;
            }
            Event::StdinStored(_) => self.lacks_stdin = false,
            Event::StdinCut(failure) => {
                self.cancellation
                    .get_or_insert(Cancellation::StdinCut(failure));
            }
            Event::Read => self.is_read = true,
            Event::RetriedByLogin => self.is_retried_by_login = true,
            Event::HostsExcluded(_) => self.note(
                at,
                None,
                Stage::Queued,
                "more hosts were excluded".to_owned(),
            ),
            Event::LimitsChanged(_) => self.note(
                at,
                None,
                Stage::Queued,
                "the limits were changed".to_owned(),
            ),
            Event::Revised { code, .. } => self.on_revised(at, *code),
            Event::Retried {
                max_cost,
                mandate,
                failed,
            } => self.on_retried(at, max_cost, mandate, failed),
        }
    }

    /// Returns the summary for clients. `submission` must be the one that created this record. The
    /// caller adds the [progress](Self::progress).
    pub fn status(&self, submission: &Submission, version: u64) -> TaskStatus {
        let options = &submission.spec.options;
        let has_files = options.output_dir.is_some() || options.work_dir.is_some();
        let has_succeeded = self.state == TaskState::Done && self.parts_failed() == 0;
        let mut warnings = self.warnings();
        warnings.extend(self.disagreement_warning(&submission.spec));

        TaskStatus {
            id: self.id,
            label: submission.spec.label.clone(),
            name: submission.spec.options.name.clone(),
            after: submission.spec.options.after.clone(),
            columns: submission.spec.options.columns.clone(),
            key_columns: submission.spec.options.key_columns.clone(),
            token: submission.token_name,
            resources: submission.spec.program.resources(),
            model_call: None,
            state: self.state,
            created: submission.at,
            ended: self.ended,
            parts: self.parts_done.saturating_add(self.parts_left()),
            parts_done: self.parts_done,
            parts_failed: self.parts_failed(),
            progress: TaskProgress::default(),
            group: self.group_status(),
            warnings,
            exit_code: self.exit_code(),
            reason: self
                .failure
                .as_ref()
                .map(|failure| self.explain(failure, submission))
                .or_else(|| self.reason.clone()),
            failure: self.failure.clone(),
            payer: submission.payer,
            bill: self.bill(),
            liars: self.liars.keys().copied().collect(),
            distrusted_hosts: self.distrusted.iter().copied().collect(),
            secret_names: submission.spec.options.secrets.names(),
            has_unsaved_files: has_files && has_succeeded && !self.is_read,
            needs_cli_to_retry: false,
            output_dir: submission.spec.options.output_dir.clone(),
            work_dir: submission.spec.options.work_dir.clone(),
            start_dir: submission.spec.program.start_dir().map(str::to_owned),
            outputs: submission.spec.program.outputs(),
            is_settled: self.is_settled,
            version,
        }
    }

    /// Returns the exit code of a task that is done: that of its first failed part, or 0 if it has
    /// none or is a group that has met its minimum.
    fn exit_code(&self) -> Option<u8> {
        if self.state != TaskState::Done {
            return None;
        }

        let failed = self.failed.first().filter(|_| !self.has_met_minimum());
        let result = failed.and_then(|part| self.parts.get(*part as usize)?.result());
        Some(result.map_or(0, |result| result.exit.code()))
    }

    /// Returns whether the task has not ended, and a dashboard login has started its current retry.
    pub const fn is_retried_by_login(&self) -> bool {
        self.is_retried_by_login
    }

    /// Returns the number of parts that have failed since the task was submitted or last retried.
    pub fn new_failures(&self) -> u32 {
        self.parts_failed().saturating_sub(self.earlier_failures)
    }

    pub const fn max_cost(&self) -> Uftns {
        self.max_cost
    }

    /// Returns an upper bound on what the model calls of the task's jobs have cost.
    pub const fn model_calls_cost(&self) -> Uftns {
        self.model_calls_cost
    }

    pub const fn mandate(&self) -> Option<&Mandate> {
        self.mandate.as_ref()
    }

    pub fn bill(&self) -> Bill {
        Bill {
            unverified_parts: u32::try_from(self.unverified.len()).unwrap_or(u32::MAX),
            ..self.bill_with_debts()
        }
    }

    pub const fn state(&self) -> TaskState {
        self.state
    }

    /// Returns when the task was submitted, stopped waiting for power or tasks, or was last
    /// retried, plus frozen time.
    pub const fn started(&self) -> TimeMs {
        self.started
    }

    pub const fn ended(&self) -> Option<TimeMs> {
        self.ended
    }

    /// Returns whether the task may still wait for cleaner power. A retried task starts at once.
    pub fn is_deferred(&self) -> bool {
        self.is_deferred && !self.waiting.is_empty()
    }

    /// Returns whether the task has dependencies that it has not yet seen succeed.
    pub const fn is_blocked(&self) -> bool {
        self.inherited.is_none()
    }

    /// Returns what the task has inherited, unless it is blocked.
    pub const fn inherited(&self) -> Option<&Inherited> {
        self.inherited.as_ref()
    }

    /// Returns whether a client has asked to cancel the task, or its right was withdrawn.
    pub const fn is_cancelling(&self) -> bool {
        self.cancellation.is_some()
    }

    /// Returns why the submitter's right was withdrawn, if that cancels the task.
    pub const fn revocation(&self) -> Option<&Failure> {
        match &self.cancellation {
            Some(Cancellation::Revoked(reason)) => Some(reason),
            Some(Cancellation::Requested | Cancellation::StdinCut(_)) | None => None,
        }
    }

    /// Returns why the task's streamed stdin has broken off, if that ends the task.
    pub const fn stdin_failure(&self) -> Option<&Failure> {
        match &self.cancellation {
            Some(Cancellation::StdinCut(failure)) => Some(failure),
            Some(Cancellation::Requested | Cancellation::Revoked(_)) | None => None,
        }
    }

    /// Returns whether the task's stdin is a stream that this node has not stored.
    pub const fn lacks_stdin(&self) -> bool {
        self.lacks_stdin
    }

    pub const fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Returns whether clients have read all outputs.
    pub const fn is_read(&self) -> bool {
        self.is_read
    }

    /// Returns the first false receipt of each host that lied.
    pub fn false_receipts(&self) -> impl Iterator<Item = &FalseReceipt> {
        self.liars.values()
    }

    pub fn timeline(&self) -> &[TimelineEntry] {
        &self.timeline
    }

    /// Returns whether the timeline has no room for routine entries.
    pub const fn is_timeline_full(&self) -> bool {
        self.timeline.len() >= TIMELINE_MAX
    }

    /// Returns whether an [`Event::Note`] of this stage would enter the timeline.
    pub const fn has_room_for(&self, stage: Stage) -> bool {
        match stage {
            Stage::Retried | Stage::Failed => self.timeline.len() < 2 * TIMELINE_MAX,
            _ => !self.is_timeline_full(),
        }
    }

    fn on_started(&mut self, at: TimeMs, detail: String) {
        self.started = at;
        self.is_deferred = false;
        self.reason = None;
        self.note(at, None, Stage::Started, detail);
    }

    fn on_unblocked(&mut self, at: TimeMs, inherited: Inherited) {
        self.started = at;
        self.inherited = Some(inherited);
        self.reason = None;
        self.note(
            at,
            None,
            Stage::Queued,
            "its dependencies have ended".to_owned(),
        );
    }

    fn on_fingerprint(&mut self, member: String, fingerprint: Hash) {
        self.versions.entry(fingerprint).or_default().insert(member);
    }

    fn warnings(&self) -> Vec<String> {
        let inherited = self.inherited.iter().flat_map(|it| &it.warnings);
        inherited
            .chain(&self.warnings)
            .cloned()
            .chain(self.suspect_warnings())
            .chain(self.debt_warnings())
            .chain(self.version_warning())
            .chain(self.detached_warning())
            .chain(self.checkpoint_warning())
            .collect()
    }

    fn detached_warning(&self) -> Option<String> {
        let (_, on) = self
            .detached
            .iter()
            .find(|(part, _)| self.waiting.contains(part))?;
        Some(format!(
            "node {} had not delivered when the task ended, and keeps its results for {} days; \
             `mesh30k task retry {}` collects them, and runs the unfinished parts again",
            on.host,
            KEEP_MS / 86_400_000,
            self.id.short()
        ))
    }

    fn version_warning(&self) -> Option<String> {
        let describe = |(fingerprint, members): (&Hash, &BTreeSet<String>)| {
            let members: Vec<_> = members.iter().map(String::as_str).collect();
            format!("{} on {}", fingerprint.short(), members.join(", "))
        };
        let versions: Vec<_> = self.versions.iter().map(describe).collect();
        (versions.len() > 1).then(|| {
            format!(
                "the hosts have different versions of the program, so results may differ: {}",
                versions.join("; ")
            )
        })
    }

    /// Describes a failure. If the task lacks money, adds the command that continues it.
    fn explain(&self, failure: &Failure, submission: &Submission) -> String {
        let id = self.id.short();
        match failure.code {
            _ if submission.spec.options.together => failure.to_string(),
            FailureCode::LimitReached => {
                let key = if self.mandate.is_some() {
                    " --key KEY"
                } else {
                    ""
                };
                format!("{failure}; continue with `mesh30k task retry {id} --max-cost AMOUNT{key}`")
            }
            FailureCode::Budget => {
                let local = if submission.agents.is_none() {
                    ", or run the task for free with --local"
                } else {
                    ""
                };
                format!("{failure}; then run `mesh30k task retry {id}`{local}")
            }
            _ => failure.to_string(),
        }
    }

    /// Records a part's result, and adds it to the bill. `origin` is the run that computed the
    /// result, in this task or in an earlier one.
    fn on_finished(&mut self, at: TimeMs, part: u32, origin: Option<PartRun>, result: PartResult) {
        match result.run {
            Some(run) => {
                let history = self.histories.get_mut(part as usize);
                let is_extra =
                    history.is_some_and(|history| std::mem::replace(&mut history.is_billed, true));
                self.bill.add_run(&run, is_extra);
                self.bill.verified_parts = self
                    .bill
                    .verified_parts
                    .saturating_add(run.is_verified.into());
            }
            None => self.note(
                at,
                Some(part),
                Stage::Cached,
                "the same job has run before".to_owned(),
            ),
        }

        if let Some(run) = result.run {
            self.pace.add(at, run.wall_us / 1_000, &result.exit);
            self.keep_winner(at, part, run.host, run.agent);
        }
        if result.exit.code() == 0 {
            self.checkpoints.remove(&part);
        }

        self.set(part, PartState::Done(Box::new(result)));

        // Remember who computed an unverified result, in case that host is later caught lying.
        if let Some(run) = origin.filter(|run| !run.is_verified && run.host != self.requester) {
            self.unverified.insert(part, run.host);
        }
        self.discard_if_suspect(at, part);
    }

    fn on_retried(
        &mut self,
        at: TimeMs,
        max_cost: Option<Uftns>,
        mandate: Option<Mandate>,
        failed: bool,
    ) {
        self.discard_suspect_results(at);
        self.reopen_parts(at, failed);
        self.earlier_failures = self.parts_failed();
        self.pace.resume(at);
        if let Some(group) = &mut self.group {
            group.delivered.retain(|part| !self.waiting.contains(part));
        }

        self.state = TaskState::Running;
        self.started = at;
        self.ended = None;
        self.is_deferred = false;
        self.cancellation = None;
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
            TaskState::Queued | TaskState::Running => return,
            // The timeline shows a task as failed if a required part has failed, even if it is
            // `Done`.
            TaskState::Done if self.parts_failed() > 0 && !self.has_met_minimum() => Stage::Failed,
            TaskState::Done => Stage::Done,
            TaskState::Failed | TaskState::Damaged => Stage::Failed,
            TaskState::Cancelled => Stage::Cancelled,
        };

        let detail = failure.as_ref().map(Failure::to_string).unwrap_or_default();
        self.timeline.push(TimelineEntry {
            at,
            part: None,
            stage,
            detail,
            choice: None,
        });

        self.state = state;
        self.ended = Some(at);
        self.is_retried_by_login = false;
        self.frozen_since = None;
        self.reason = None;
        self.failure = failure;
    }

    fn note(&mut self, at: TimeMs, part: Option<u32>, stage: Stage, detail: String) {
        if self.has_room_for(stage) {
            self.timeline.push(TimelineEntry {
                at,
                part,
                stage,
                detail,
                choice: None,
            });
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
