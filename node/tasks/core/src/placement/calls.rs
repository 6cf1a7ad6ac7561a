//! Latency-aware load balancing between the copies of an attached agent.
//!
//! A requester times its own calls, which works on any network, and which a host can hardly forge.
//! [`ObservedCalls::estimate`] gives each candidate of a survey a [`WorkTime`], to which the
//! scheduler adds the round trip and the queue.
//!
//! - The estimate is the median of a copy's last five calls. Calls that are overdue count at once,
//!   so a copy that hangs is noticed before it answers.
//! - Each size of input has its own history, so large inputs do not make a copy look slow.
//! - A failure counts as longer than any answer, so a copy gains nothing by failing quickly.
//! - A copy without calls cannot show that it has recovered. So it gets an occasional *probe*,
//!   which is an ordinary call, and whose answer replaces its history.

use std::collections::VecDeque;

use hashlink::LruCache;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Hash, NetworkKind, TimeMs};
use mesh30k_membership_core::impedance::QueueLoad;
use mesh30k_membership_core::registry::Record;

use crate::record::Submission;
use crate::schedule::work_time::{WorkSource, WorkTime, is_clearly_slower};
use crate::schedule::{Candidate, CandidateId, PART_MS_PRIOR};
use crate::spec::AgentQuery;

/// Number of calls in a copy's history.
const SAMPLES_MAX: usize = 5;
/// One failure says little, because its input may be at fault.
const FAILURES_MIN: usize = 2;
/// At most one call in this many is a probe.
const PROBE_EVERY_CALLS: u64 = 12;
/// A copy gets a probe no sooner than this after its last call.
const PROBE_AFTER_MS: u64 = 30_000;
/// A host refuses a paid call that has found no free slot for this long.
const PAID_WAIT_MS: u64 = 500;
/// Inputs below this size are alike. Each further size class is four times as wide.
const SMALL_INPUT_BYTES: u64 = 1_024;

/// Maximum number of kinds of call, and of copies for each. The least recently used is forgotten.
const KINDS_MAX: usize = 1_024;
const COPIES_MAX: usize = 64;
/// Maximum number of a copy's calls in progress that are watched for being overdue.
const RUNNING_MAX: usize = 16;

/// The calls whose times are comparable: those for one name and skill, with inputs of similar size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallKind(Hash);

/// What a requester has observed of its calls. All times come from a monotonic clock.
#[derive(Debug)]
pub struct ObservedCalls(LruCache<Hash, Copies>);

/// A call in progress, from [`ObservedCalls::on_started`].
#[derive(Clone, Copy, Debug)]
pub struct StartedCall {
    kind: CallKind,
    agent: AgentId,
    pub at: TimeMs,
    /// True if the copy had been passed over for so long that its history is out of date.
    is_return: bool,
    /// True if the copy was working on another call of this node.
    is_concurrent: bool,
}

/// How a call has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEnd {
    Answered {
        work_ms: u64,
    },
    Failed,
    /// It was cancelled, timed out or interrupted, so its time so far is only a lower bound.
    Interrupted,
    NotStarted,
}

/// The copies that have had one kind of call.
#[derive(Debug)]
struct Copies {
    histories: LruCache<AgentId, History>,
    /// Number of calls that have ended.
    calls: u64,
    /// The value of `calls` at the last probe.
    probed: u64,
}

#[derive(Debug, Default)]
struct History {
    /// Oldest first.
    samples: VecDeque<Sample>,
    /// When the calls in progress were ordered, oldest first.
    running: Vec<TimeMs>,
    /// The lowest median so far: how fast the copy can be.
    best_ms: Option<u64>,
    /// The time and the value of [`Copies::calls`] at the start of the latest call.
    called_at: TimeMs,
    called: u64,
    answered_at: Option<TimeMs>,
}

/// The result of a call, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sample {
    Took(u64),
    Failed,
}

/// Returns the work time in an agent's heartbeat, for [`ObservedCalls::estimate`] to replace. An
/// agent without recent calls reports only the default of its skill, which does not count.
pub fn reported_work(record: &Record) -> Option<WorkTime> {
    let median_ms = record.impedance.processing_p50_us / 1_000;
    record
        .reliability_ppm
        .map(|_| WorkTime::reported(median_ms))
}

impl CallKind {
    /// Returns the kind of a part, or `None` unless it is a call that may choose its agent.
    pub fn of(submission: &Submission, part: u32) -> Option<Self> {
        let spec = &submission.spec;
        let agents = submission.agents.filter(|_| !spec.options.is_group())?;
        let input = spec.parts.get(part as usize)?.stdin;
        Some(Self::new(agents, input.size))
    }

    /// Returns the kind of a call to `agents`.
    pub fn new(agents: AgentQuery, input_bytes: u64) -> Self {
        let size_class = (input_bytes / SMALL_INPUT_BYTES).checked_ilog(4);
        let kind = encode(&(agents.name, agents.skill, size_class));
        Self(Hash::derive("mesh30k call kind v1", &[&kind]))
    }
}

impl StartedCall {
    /// Returns the work time of a paid call that took `elapsed_ms` besides its round trip.
    ///
    /// A call may wait briefly behind this node's own calls, which does not make its copy slow. Only
    /// for that wait does the `reported_ms` of its host count.
    pub fn paid_work_ms(&self, elapsed_ms: u64, reported_ms: u64) -> u64 {
        let wait_ms_max = if self.is_concurrent { PAID_WAIT_MS } else { 0 };
        reported_ms.clamp(elapsed_ms.saturating_sub(wait_ms_max), elapsed_ms)
    }
}

impl Default for ObservedCalls {
    fn default() -> Self {
        Self(LruCache::new(KINDS_MAX))
    }
}

impl ObservedCalls {
    /// Sets the work time of each candidate. They arrive with their [`reported_work`], and end
    /// without a work time if nothing is known about any of them.
    ///
    /// On a public network, a report can make a copy look slower than the fastest that was
    /// measured. A report of a shorter time only earns it a probe.
    pub fn estimate(
        &self,
        kind: CallKind,
        candidates: &mut [&mut Candidate],
        network: NetworkKind,
        now: TimeMs,
    ) {
        let copies = self.0.peek(&kind.0);
        let history_of = |candidate: &Candidate| copies?.histories.peek(&candidate.id.agent?);

        // Find the range of the times that can be believed.
        let mut believed_ms = Vec::new();
        let mut has_failing = false;
        for candidate in candidates.iter() {
            match history_of(candidate).and_then(|history| history.typical(now)) {
                Some(Sample::Took(ms)) => believed_ms.push(ms),
                Some(Sample::Failed) => has_failing = true,
                None if network.trusts_reports() => {
                    believed_ms.extend(candidate.work.map(|work| work.ms));
                }
                None => {}
            }
        }
        if believed_ms.is_empty() && !has_failing {
            for candidate in candidates {
                candidate.work = None;
            }
            return;
        }
        let fastest_ms = believed_ms.iter().copied().min().unwrap_or(PART_MS_PRIOR);
        let reported_ms = candidates.iter().filter_map(|it| Some(it.work?.ms));
        let slowest_ms = reported_ms.chain(believed_ms).fold(fastest_ms, u64::max);

        // The copies run the same program, so each may become as fast as any of them has been.
        let best_ms = candidates
            .iter()
            .filter_map(|candidate| history_of(candidate)?.best_ms)
            .fold(fastest_ms, u64::min);

        for candidate in candidates {
            let typical = history_of(candidate).and_then(|history| history.typical(now));
            let (ms, source, possible_ms) = match (typical, candidate.work) {
                (Some(Sample::Took(ms)), _) => (ms, WorkSource::Measured, best_ms),
                (Some(Sample::Failed), _) => (failing_ms(slowest_ms), WorkSource::Failing, best_ms),
                (None, Some(report)) if report.ms >= fastest_ms => {
                    (report.ms, WorkSource::Reported, best_ms)
                }
                (None, Some(report)) => (fastest_ms, WorkSource::Assumed, best_ms.min(report.ms)),
                (None, None) => (fastest_ms, WorkSource::Assumed, 0),
            };
            candidate.work = Some(WorkTime {
                ms,
                source,
                is_uncertain: is_clearly_slower(ms, possible_ms),
            });
        }
    }

    /// Returns how much longer a copy takes than the fastest that this node has measured, or 0 if
    /// they are about equal. A survey waits for so long for the offers of the others.
    pub fn lag_ms(&self, kind: CallKind, agent: AgentId, now: TimeMs) -> u64 {
        let Some(Copies { histories, .. }) = self.0.peek(&kind.0) else {
            return 0;
        };
        let fastest = histories.iter().filter_map(|(_, it)| it.typical(now)).min();
        let Some(Sample::Took(fastest_ms)) = fastest else {
            return 0;
        };

        let work_ms = match histories.peek(&agent).and_then(|it| it.typical(now)) {
            Some(Sample::Took(ms)) if is_clearly_slower(ms, fastest_ms) => ms,
            Some(Sample::Failed) => failing_ms(fastest_ms),
            _ => fastest_ms,
        };
        work_ms.saturating_sub(fastest_ms)
    }

    /// Returns the load of a copy whose host has reported `load` at `reported_at`.
    ///
    /// A report stands until the next heartbeat, so its only call is often one of this node's that
    /// has ended since. A later answer shows that the copy has a free slot.
    pub fn current_load(
        &self,
        kind: CallKind,
        agent: AgentId,
        load: QueueLoad,
        reported_at: TimeMs,
    ) -> QueueLoad {
        let copies = self.0.peek(&kind.0);
        let Some(history) = copies.and_then(|copies| copies.histories.peek(&agent)) else {
            return load;
        };

        let is_outdated = history.answered_at >= Some(reported_at);
        if is_outdated && load.depth() == 1 && history.running.is_empty() {
            QueueLoad::default()
        } else {
            load
        }
    }

    /// Returns the candidate that gets the next call as a probe, if one is due. The candidates take
    /// turns, and all of them together get at most one call in twelve.
    pub fn take_probe(
        &mut self,
        kind: CallKind,
        uncertain: &[CandidateId],
        now: TimeMs,
    ) -> Option<CandidateId> {
        let copies = self.0.get_mut(&kind.0)?;
        if !copies.is_long_ago(copies.probed) {
            return None;
        }

        let due = uncertain.iter().filter_map(|on| {
            let Some(history) = copies.histories.peek(&on.agent?) else {
                return Some((None, *on));
            };
            let is_due = history.running.is_empty()
                && copies.is_long_ago(history.called)
                && now.since_ms(history.called_at) >= PROBE_AFTER_MS;
            is_due.then_some((Some(history.called_at), *on))
        });
        let (_, on) = due.min()?;
        copies.probed = copies.calls;
        Some(on)
    }

    /// Records that a call was ordered. Pass the result to [`Self::on_ended`].
    pub fn on_started(&mut self, kind: CallKind, agent: AgentId, now: TimeMs) -> StartedCall {
        let mut copies = self.0.remove(&kind.0).unwrap_or_default();
        let mut history = copies.histories.remove(&agent).unwrap_or_default();

        let is_concurrent = !history.running.is_empty();
        let is_return = !is_concurrent && copies.is_long_ago(history.called);
        history.called = copies.calls;
        history.called_at = now;
        if history.running.len() < RUNNING_MAX {
            history.running.push(now);
        }

        copies.histories.insert(agent, history);
        self.0.insert(kind.0, copies);
        StartedCall {
            kind,
            agent,
            at: now,
            is_return,
            is_concurrent,
        }
    }

    /// Records the end of a call.
    pub fn on_ended(&mut self, call: StartedCall, end: CallEnd, now: TimeMs) {
        let Some(copies) = self.0.get_mut(&call.kind.0) else {
            return;
        };
        if end != CallEnd::NotStarted {
            copies.calls = copies.calls.saturating_add(1);
        }
        if let Some(history) = copies.histories.get_mut(&call.agent) {
            history.on_ended(call, end, now);
        }
    }
}

impl Default for Copies {
    fn default() -> Self {
        Self {
            histories: LruCache::new(COPIES_MAX),
            calls: 0,
            probed: 0,
        }
    }
}

impl Copies {
    /// Returns whether enough calls for a probe have ended since there were `calls` of them.
    const fn is_long_ago(&self, calls: u64) -> bool {
        self.calls.saturating_sub(calls) >= PROBE_EVERY_CALLS
    }
}

impl History {
    fn on_ended(&mut self, call: StartedCall, end: CallEnd, now: TimeMs) {
        if let Some(index) = self.running.iter().position(|at| *at == call.at) {
            self.running.remove(index);
        }

        let elapsed_ms = now.since_ms(call.at);
        let sample = match end {
            CallEnd::Answered { work_ms } => Sample::Took(work_ms),
            CallEnd::Failed => Sample::Failed,
            CallEnd::Interrupted if self.is_overdue(elapsed_ms) => Sample::Took(elapsed_ms),
            CallEnd::Interrupted | CallEnd::NotStarted => return,
        };
        if matches!(end, CallEnd::Answered { .. }) {
            self.answered_at = Some(now);
            if call.is_return {
                self.samples.clear();
            }
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);

        if let Some(Sample::Took(ms)) = median(self.samples.iter().copied()) {
            self.best_ms = Some(self.best_ms.map_or(ms, |best_ms| best_ms.min(ms)));
        }
    }

    /// Returns the median of the latest calls. Overdue calls count with their time so far.
    fn typical(&self, now: TimeMs) -> Option<Sample> {
        let ages_ms = self.running.iter().map(|at| now.since_ms(*at));
        let overdue = ages_ms.filter(|ms| self.is_overdue(*ms)).map(Sample::Took);
        let latest = overdue.chain(self.samples.iter().rev().copied());
        median(latest.take(SAMPLES_MAX))
    }

    /// Returns whether a call without an answer has taken clearly longer than the ended ones.
    fn is_overdue(&self, elapsed_ms: u64) -> bool {
        match median(self.samples.iter().copied()) {
            Some(Sample::Took(usual_ms)) => is_clearly_slower(elapsed_ms, usual_ms),
            Some(Sample::Failed) => false,
            None => is_clearly_slower(elapsed_ms, PART_MS_PRIOR),
        }
    }
}

/// Returns the lower median, or `None` without a sample other than a single failure.
fn median(samples: impl Iterator<Item = Sample>) -> Option<Sample> {
    let mut sorted: Vec<_> = samples.collect();
    sorted.sort_unstable();
    let middle = *sorted.get(sorted.len().checked_sub(1)? / 2)?;
    (middle != Sample::Failed || sorted.len() >= FAILURES_MIN).then_some(middle)
}

/// Returns a work time that is clearly longer than that of the slowest copy that works.
const fn failing_ms(slowest_ms: u64) -> u64 {
    slowest_ms.saturating_mul(2).saturating_add(PART_MS_PRIOR)
}

#[cfg(test)]
mod tests;
