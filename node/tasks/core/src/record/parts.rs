//! The parts of a task: their states, the ids of their runs, and the order in which they ended.

use std::collections::BTreeSet;

use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;
use serde::{Deserialize, Serialize};

use super::{Event, TaskRecord};
use crate::order::RunId;
use crate::schedule::CandidateId;
use crate::schedule::choice::Choice;
use crate::status::{PartResult, PartStatus, Stage, TaskState, TimelineEntry};

/// Maximum number of placements of one part that the journal stores.
pub(super) const STORED_PLACEMENTS_MAX: u16 = 1_000;

/// A task remembers this many runs that were given up, so that their logs can be found.
const GIVEN_UP_MAX: usize = 1_024;

/// The state of one part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartState {
    /// The part has no result. These runs may be in progress, in the order in which
    /// they were placed.
    Waiting {
        runs: Vec<PlacedRun>,
    },
    Done(Box<PartResult>),
    /// The part has ended without a result.
    Failed(Box<Failure>),
}

/// The details that a free order copied from its host's offer. They let this node follow the run
/// after a restart, even if the host makes no offers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreeOrder {
    pub agent: Option<AgentId>,
    /// The name of an attached agent.
    pub name: Option<AgentName>,
    pub fingerprint: Option<Hash>,
}

/// A run that was ordered for a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacedRun {
    pub on: CandidateId,
    pub id: RunId,
    /// When it was ordered.
    pub at: TimeMs,
    /// `None` for a paid run.
    pub free: Option<FreeOrder>,
    /// The progress of the checkpoint from which it continues, or 0.
    pub resumed_ms: u64,
    /// When its host began to run it, if it was seen to run for long enough.
    pub started: Option<TimeMs>,
}

/// What a part keeps across its states.
#[derive(Clone, Debug, Default)]
pub(super) struct PartHistory {
    /// The attempt number of the part's next run.
    next_attempt: u32,
    /// The run that has given the result, or else the one that was placed last.
    latest: Option<Box<PlacedRun>>,
    /// When this node got the output of the part's result.
    pub(super) delivered: Option<TimeMs>,
    /// Number of placements since the task was submitted or retried.
    placements: u16,
    is_in_end_order: bool,
    is_read: bool,
    /// True once the bill has counted a result of the part.
    pub(super) is_billed: bool,
    /// The task's latest revision when the part's state last changed.
    pub(super) revision: u32,
}

impl PartState {
    /// Returns the part's result if it is done.
    pub fn result(&self) -> Option<&PartResult> {
        if let Self::Done(result) = self {
            Some(result)
        } else {
            None
        }
    }

    /// Returns the reason if the part has ended without a result.
    pub fn failure(&self) -> Option<&Failure> {
        if let Self::Failed(failure) = self {
            Some(failure)
        } else {
            None
        }
    }

    /// Returns whether the part was stopped while it ran. It has the files so far, but must run
    /// again.
    pub(super) fn is_stopped(&self) -> bool {
        self.result()
            .is_some_and(|result| result.exit == Exit::Stopped)
    }

    pub(super) const fn has_ended(&self) -> bool {
        matches!(self, Self::Done(_) | Self::Failed(_))
    }
}

impl TaskRecord {
    /// Returns the state of each part, in order.
    pub fn parts(&self) -> &[PartState] {
        &self.parts
    }

    /// Returns the results so far, each with its part's index.
    pub fn results(&self) -> impl Iterator<Item = (u32, &PartResult)> {
        (0..)
            .zip(&self.parts)
            .filter_map(|(part, state)| Some((part, state.result()?)))
    }

    /// Returns the indices of the parts in the state [`PartState::Waiting`].
    pub const fn waiting(&self) -> &BTreeSet<u32> {
        &self.waiting
    }

    /// Returns the number of parts without a result.
    pub fn parts_left(&self) -> u32 {
        u32::try_from(self.parts.len())
            .unwrap_or(u32::MAX)
            .saturating_sub(self.parts_done)
    }

    /// Returns the number of parts with a non-zero exit code or a failure.
    pub fn parts_failed(&self) -> u32 {
        u32::try_from(self.failed.len()).unwrap_or(u32::MAX)
    }

    /// Returns why the task fails if some parts have ended without a result. It has the code of the
    /// first one. A task with `compare` also fails if its outputs have no majority.
    pub fn failure_of_parts(&self) -> Option<Failure> {
        if let Some(failure) = self.failure_of_comparison() {
            return Some(failure);
        }

        let stopped = || {
            self.parts
                .iter()
                .any(PartState::is_stopped)
                .then(|| Failure::incomplete("a part was stopped"))
        };
        let first_failure = self
            .parts
            .iter()
            .find_map(PartState::failure)
            .cloned()
            .or_else(stopped)?;

        if let Some(group) = self.group_status() {
            let detail = format!(
                "{} of {} parts succeeded, but the minimum is {}",
                group.succeeded,
                self.parts.len(),
                group.minimum
            );
            return (!group.is_met()).then(|| Failure::new(first_failure.code, detail));
        }

        Some(match self.parts.len() {
            1 => first_failure,
            parts => first_failure.context(format_args!(
                "no result for {} of {parts} parts",
                self.parts_left()
            )),
        })
    }

    /// Returns the parts in the order in which they ended, without the first `after`.
    ///
    /// A part that loses its result keeps its position, so that a client's offset stays valid. The
    /// sequence stops before it until it or the task has ended.
    pub fn ended_parts(&self, after: usize) -> impl Iterator<Item = u32> {
        self.end_order
            .iter()
            .skip(after)
            .copied()
            .take_while(|part| {
                self.state != TaskState::Running
                    || self
                        .parts
                        .get(*part as usize)
                        .is_some_and(PartState::has_ended)
            })
    }

    /// Returns the id with which a part orders `work` from a candidate now.
    pub fn run_id(&self, part: u32, on: CandidateId, work: Hash) -> RunId {
        let attempt = self
            .histories
            .get(part as usize)
            .map_or(0, |history| history.next_attempt);
        let placed = self
            .run_on(part, on)
            .map(|run| run.id)
            .filter(|id| id.work == work);
        placed.unwrap_or(RunId {
            task: self.id,
            part,
            work,
            attempt,
        })
    }

    /// Returns the run that has given a part its result, or else the one that was placed last.
    pub fn latest_run(&self, part: u32) -> Option<&PlacedRun> {
        self.histories.get(part as usize)?.latest.as_deref()
    }

    /// Returns the failed result of a part that waits for another run, because its host may have
    /// been at fault.
    pub fn doubted_result(&self, part: u32) -> Option<&PartResult> {
        self.doubted.get(&part)
    }

    /// Returns the runs that may be in progress for a part, in the order in which they were placed.
    pub fn runs_of(&self, part: u32) -> &[PlacedRun] {
        match self.parts.get(part as usize) {
            Some(PartState::Waiting { runs }) => runs,
            _ => &[],
        }
    }

    /// Returns the run that may be in progress for a part on a candidate.
    pub fn run_on(&self, part: u32, on: CandidateId) -> Option<&PlacedRun> {
        self.runs_of(part).iter().find(|run| run.on == on)
    }

    /// Returns the runs of all waiting parts.
    pub fn placed_runs(&self) -> impl DoubleEndedIterator<Item = &PlacedRun> {
        self.waiting.iter().flat_map(|part| self.runs_of(*part))
    }

    /// Returns the runs that ended without a result, with their hosts, oldest first. Some may never
    /// have started.
    pub fn stopped_runs(&self) -> impl DoubleEndedIterator<Item = (NodeId, RunId)> {
        let interrupted = self.placed_runs().filter(|_| self.ended.is_some());
        self.given_up
            .iter()
            .copied()
            .chain(interrupted.map(|run| (run.on.host, run.id)))
    }

    /// Returns the number of parts that wait to be sent to a host.
    pub fn unplaced_parts(&self) -> u32 {
        if self.ended.is_some() {
            return 0;
        }
        let unplaced = self
            .waiting
            .iter()
            .filter(|part| self.runs_of(**part).is_empty());
        u32::try_from(unplaced.count()).unwrap_or(u32::MAX)
    }

    /// Removes the selected runs of a waiting part, and remembers them for their logs.
    pub(super) fn give_up_runs(&mut self, part: u32, is_selected: impl Fn(&PlacedRun) -> bool) {
        let Some(PartState::Waiting { runs }) = self.parts.get_mut(part as usize) else {
            return;
        };
        for run in runs.extract_if(.., |run| is_selected(run)) {
            if self.given_up.len() >= GIVEN_UP_MAX {
                self.given_up.pop_front();
            }
            self.given_up.push_back((run.on.host, run.id));
        }
    }

    /// Gives up all runs of a part but the one on `host` that has delivered the result at `at`.
    pub(super) fn keep_winner(
        &mut self,
        at: TimeMs,
        part: u32,
        host: NodeId,
        agent: Option<AgentId>,
    ) {
        if self.waiting.contains(&part)
            && let Some(history) = self.histories.get_mut(part as usize)
        {
            history.delivered = Some(at);
        }

        let is_winner = |run: &PlacedRun| {
            run.on.host == host && run.on.agent.zip(agent).is_none_or(|(a, b)| a == b)
        };
        self.give_up_runs(part, |run| !is_winner(run));
        if let Some(&winner) = self.runs_of(part).first()
            && let Some(history) = self.histories.get_mut(part as usize)
        {
            history.latest = Some(Box::new(winner));
        }
    }

    /// Returns the host of a part's result, or else of its latest run.
    pub fn host_of(&self, part: u32) -> Option<NodeId> {
        match self.parts.get(part as usize)?.result() {
            Some(result) => result.run.map(|run| run.host),
            None => self
                .runs_of(part)
                .last()
                .or_else(|| self.latest_run(part))
                .map(|run| run.on.host),
        }
    }

    /// Returns whether a client is known to have read a part's output.
    pub fn is_output_read(&self, part: u32) -> bool {
        self.is_read
            || self
                .histories
                .get(part as usize)
                .is_some_and(|history| history.is_read)
    }

    /// Returns whether any output is not known to have been read.
    pub fn has_unread_outputs(&self) -> bool {
        !self.is_read && self.results().any(|(part, _)| !self.is_output_read(part))
    }

    /// Returns whether an event belongs in the journal. Hosts may interrupt a part indefinitely, so
    /// only its first 1,000 placements are stored. If the node restarts after more placements than
    /// that, the part starts again.
    pub fn must_store(&self, event: &Event) -> bool {
        let placements = |part: u32| {
            self.histories
                .get(part as usize)
                .map_or(0, |history| history.placements)
        };
        match *event {
            Event::Placed { part, .. } => self.can_store_placement(part),
            Event::Running { part, .. } | Event::Abandoned { part, .. } => {
                placements(part) <= STORED_PLACEMENTS_MAX
            }
            // Hosts can fail runs indefinitely. After a restart, the emissions of runs beyond this
            // limit are forgotten.
            Event::ExtraRun { .. } => {
                (self.bill.extra_runs as usize)
                    < self
                        .parts
                        .len()
                        .saturating_mul(STORED_PLACEMENTS_MAX.into())
            }
            _ => true,
        }
    }

    pub(super) fn can_store_placement(&self, part: u32) -> bool {
        self.histories
            .get(part as usize)
            .is_none_or(|history| history.placements < STORED_PLACEMENTS_MAX)
    }

    pub(super) fn on_placed(
        &mut self,
        placed: PlacedRun,
        detail: String,
        choice: Option<Box<Choice>>,
    ) {
        let part = placed.id.part;
        let is_new = self
            .run_on(part, placed.on)
            .is_none_or(|run| run.id != placed.id);
        if is_new {
            self.on_continued(part);
            self.give_up_runs(part, |run| run.on == placed.on);
        }

        if let Some(PartState::Waiting { runs }) = self.parts.get_mut(part as usize)
            && let Some(history) = self.histories.get_mut(part as usize)
        {
            if is_new {
                runs.push(placed);
                history.next_attempt = placed.id.attempt.wrapping_add(1);
            }
            history.latest = Some(Box::new(placed));
            history.placements = history.placements.saturating_add(1);
        }

        if !detail.is_empty() && self.has_room_for(Stage::Placed) {
            self.timeline.push(TimelineEntry {
                at: placed.at,
                part: Some(part),
                stage: Stage::Placed,
                detail,
                choice,
            });
        }
    }

    pub(super) fn on_running(&mut self, part: u32, on: CandidateId, started: TimeMs) {
        let Some(PartState::Waiting { runs }) = self.parts.get_mut(part as usize) else {
            return;
        };
        for run in runs.iter_mut().filter(|run| run.on == on) {
            run.started = Some(started);
        }
    }

    pub(super) fn on_doubted(&mut self, at: TimeMs, part: u32, result: PartResult) {
        if !self.waiting.contains(&part) {
            return;
        }
        let Some(run) = result.run else {
            return;
        };
        let detail = format!("another host must confirm the failure on node {}", run.host);
        self.note(at, Some(part), Stage::Retried, detail);
        self.doubted.insert(part, result);
    }

    pub(super) fn on_part_failed(&mut self, at: TimeMs, part: u32, failure: Failure) {
        if self.waiting.contains(&part) {
            // With a single part, the task's final timeline entry already has the failure.
            if self.parts.len() > 1 {
                self.note(at, Some(part), Stage::Failed, failure.to_string());
            }
            self.give_up_runs(part, |_| true);
            self.set(part, PartState::Failed(Box::new(failure)));
        }
    }

    pub(super) fn on_output_read(&mut self, part: u32) {
        if let Some(history) = self.histories.get_mut(part as usize) {
            history.is_read = true;
        }
    }

    pub(super) fn on_output_lost(&mut self, at: TimeMs, part: u32) {
        // The run of an earlier revision must not deliver again as one of the latest.
        let is_current = self.revision_of(part) == self.latest_revision();
        let latest = self.latest_run(part).filter(|_| is_current);
        let runs = latest.copied().into_iter().collect();
        self.set(part, PartState::Waiting { runs });
        self.note(
            at,
            Some(part),
            Stage::Retried,
            "the output was missing after a restart".to_owned(),
        );
    }

    /// Makes a part wait for a run with a new id.
    pub(super) fn run_again(&mut self, part: u32) {
        self.give_up_runs(part, |_| true);
        let Some(history) = self.histories.get_mut(part as usize) else {
            return;
        };
        history.is_read = false;
        self.set(part, PartState::Waiting { runs: Vec::new() });
    }

    /// Prepares the parts for a retry of the task.
    pub(super) fn reopen_parts(&mut self, at: TimeMs, includes_exits: bool) {
        let detached = std::mem::take(&mut self.detached);
        for part in (0..).take(self.parts.len()) {
            match self.parts.get(part as usize) {
                Some(PartState::Waiting { .. }) => {
                    self.give_up_runs(part, |run| !detached.contains(&(part, run.on)));
                    self.reset_ages(at, part);
                }
                Some(PartState::Failed(_)) => self.run_again(part),
                Some(state) if state.is_stopped() => self.run_again(part),
                _ if includes_exits && self.failed.contains(&part) => self.run_again(part),
                // The store may have evicted an earlier output since. That is no reason to run its
                // part again.
                Some(PartState::Done(_)) if self.is_read => self.on_output_read(part),
                _ => {}
            }
        }

        for (history, state) in self.histories.iter_mut().zip(&self.parts) {
            history.is_in_end_order = state.has_ended();
            history.placements = 0;
        }
        self.end_order.retain(|part| {
            self.parts
                .get(*part as usize)
                .is_some_and(PartState::has_ended)
        });
    }

    /// Treats a part's runs as ordered at `at`. The timeout for a silent host grows with the age of
    /// its run, and a user who retries should not wait that long again.
    fn reset_ages(&mut self, at: TimeMs, part: u32) {
        let Some(PartState::Waiting { runs }) = self.parts.get_mut(part as usize) else {
            return;
        };
        for run in runs {
            run.at = at;
        }
    }

    pub(super) fn set(&mut self, part: u32, state: PartState) {
        let revision = self.latest_revision();
        let Some(old) = self.parts.get_mut(part as usize) else {
            return;
        };
        let Some(history) = self.histories.get_mut(part as usize) else {
            return;
        };

        history.revision = revision;

        // Keep the counters and indexes in step with the part's state.
        let recount = |count: &mut u32, is_counted: &dyn Fn(&PartResult) -> bool| {
            let weight = |state: &PartState| {
                u32::from(!state.is_stopped() && state.result().is_some_and(is_counted))
            };
            *count = count
                .saturating_add(weight(&state))
                .saturating_sub(weight(old));
        };
        recount(&mut self.parts_done, &|_| true);
        recount(&mut self.bill.cached_parts, &|result| result.run.is_none());
        recount(&mut self.bill.local_parts, &|result| {
            result.run.is_some_and(|run| run.host == self.requester)
        });

        for (status, change) in [(old.status(), -1), (state.status(), 1)] {
            let count = self.counts.entry(status).or_default();
            *count = count.saturating_add_signed(change);
        }

        let is_waiting = state.status() == PartStatus::Queued;
        let has_failed = state.status() == PartStatus::Failed;
        for (index, is_member) in [
            (&mut self.waiting, is_waiting),
            (&mut self.failed, has_failed),
        ] {
            if is_member {
                index.insert(part);
            } else {
                index.remove(&part);
            }
        }

        if state.has_ended() && !history.is_in_end_order {
            history.is_in_end_order = true;
            self.end_order.push(part);
        }
        if let Some(group) = &mut self.group
            && matches!(state, PartState::Done(_))
        {
            group.delivered.insert(part);
        }

        self.doubted.remove(&part);
        self.unverified.remove(&part);
        *old = state;
    }
}
