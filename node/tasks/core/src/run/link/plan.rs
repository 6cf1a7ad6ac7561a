//! How a requester treats one run: how long it waits for a silent host, and how slow the run may
//! be.

use mesh30k_ledger::types::{AgentId, NetworkKind, Uftns};

use crate::order::{Work, fuel_for};
use crate::record::Submission;
use crate::schedule::Candidate;

/// The shortest patience (time that a host may be silent) for a WASI job, which can run twice
/// without harm.
const JOB_PATIENCE_MS: u64 = 3_000;
/// The shortest patience for a call to an attached agent. This is twice the usual lease, so the
/// agent's program has stopped by then.
const CALL_PATIENCE_MS: u64 = 30_000;
/// The shortest patience for a native job, and for a part of a group, which cannot move.
pub(super) const NATIVE_PATIENCE_MS: u64 = 60_000;
/// The patience grows to the run's running time divided by this, up to [`AGED_PATIENCE_MS_MAX`].
/// For example, the host of a run that has run for an hour may be silent for 30 minutes.
const AGE_DIVISOR: u64 = 2;
const AGED_PATIENCE_MS_MAX: u64 = 3_600_000;
/// The shortest patience of a requester that reaches no other node, if a second run may do harm.
const ISOLATED_PATIENCE_MS: u64 = 300_000;
/// The time that a host gets for queueing and compiling a job.
const SETUP_MS: u64 = 600_000;
/// The slowest progress that is accepted from a host: 100 kB of input and 10^8 fuel per second.
const BYTES_PER_MS_MIN: u64 = 100;
const FUEL_PER_MS_MIN: u64 = 100_000;

/// What a [`Link`](super::Link) must know about a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The highest price that the requester pays. `None` for a free run.
    pub limit: Option<Uftns>,
    /// About the encoded size of the order, without its environment variables.
    pub order_bytes: usize,
    /// The encoded size of those. The orders of a batch share them if they are equal.
    pub variable_bytes: usize,
    pub patience: Patience,
    /// `None` if the run may take any time.
    pub pace: Option<Pace>,
    /// The agent whose freeze suspends the run. Frozen time does not count against the host.
    pub suspended_with: Option<AgentId>,
}

/// How long a host may be silent, and what happens then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// How long the host of a young run may be silent, in milliseconds. With 0, the first
    /// unanswered request counts as silence.
    pub base_ms: u64,
    pub on_silence: OnSilence,
    /// True if the requester needs to know quickly that the host is gone. A slow host then looks
    /// silent sooner.
    pub is_urgent: bool,
    /// True if a second run does no harm.
    pub is_repeatable: bool,
    /// True if other ranks hold their resources while they wait for this run.
    pub is_awaited: bool,
}

/// What becomes of a run whose host is silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnSilence {
    /// The link keeps the run, and repeats its order. The dispatcher may start a second run.
    Wait,
    /// Like [`Self::Wait`], except that an unanswered order ends the run.
    WaitIfAccepted,
    /// The run ends when the patience runs out, or when its order is unanswered.
    GiveUp,
}

/// The slowest progress of a WASI job that the requester accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The time for queueing, fetching and compiling, in milliseconds.
    pub setup_ms: u64,
    /// Reported fuel extends the time only up to this amount.
    pub fuel_max: u64,
}

impl Plan {
    /// Returns the plan for a run of `work` on a candidate, under `agent`. `is_last_host` says that
    /// no other candidate can run the part.
    pub fn new(
        submission: &Submission,
        work: &Work,
        (candidate, agent): (&Candidate, Option<AgentId>),
        limit: Option<Uftns>,
        kind: NetworkKind,
        is_last_host: bool,
    ) -> Self {
        let spec = &submission.spec;
        let options = &spec.options;
        let is_patient = limit.is_none() && submission.is_patient(kind);
        let is_awaited = spec.program.connectivity().ranks.is_some();
        let on_silence = match (is_patient, options.is_group(), options.timeout_ms) {
            _ if is_awaited => OnSilence::GiveUp,
            (true, false, _) => OnSilence::Wait,
            (true, true, Some(_)) => OnSilence::WaitIfAccepted,
            // A part of a group cannot move, so without a timeout a dead host would hold up the
            // task for ever.
            (true, true, None) | (false, ..) => OnSilence::GiveUp,
        };

        let base_ms = match work {
            _ if options.at_most_once => 0,
            _ if options.is_group() => NATIVE_PATIENCE_MS,
            Work::Job(_) => JOB_PATIENCE_MS,
            Work::Call(_) => CALL_PATIENCE_MS,
            Work::Native(_) => NATIVE_PATIENCE_MS,
        };

        // In a private mesh, the last host may take any time, because its owner's programs come
        // first.
        let may_be_slow = candidate.is_local || is_last_host && kind.trusts_reports();
        let pace = match work {
            Work::Job(job) if !may_be_slow => {
                let bytes = job
                    .blobs()
                    .fold(0, |sum: u64, blob| sum.saturating_add(blob.size));
                let paid_fuel = limit.map_or(u64::MAX, |limit| fuel_for(candidate.rate, limit));
                let setup_ms = SETUP_MS.saturating_add(bytes / BYTES_PER_MS_MIN);
                Some(Pace {
                    setup_ms,
                    fuel_max: job.limits.fuel.min(paid_fuel),
                })
            }
            _ => None,
        };

        // The machines of a private mesh often vanish without closing their connections.
        let is_urgent = options.together || pace.is_some() && kind.trusts_reports();
        Self {
            limit,
            order_bytes: work.order_bytes(),
            variable_bytes: work.variable_bytes(),
            patience: Patience {
                base_ms,
                on_silence,
                is_urgent,
                is_repeatable: spec.program.is_idempotent(),
                is_awaited,
            },
            pace,
            suspended_with: agent.filter(|_| !matches!(work, Work::Call(_))),
        }
    }
}

impl Patience {
    /// Returns how long the host of a run that has run for `running_ms` may be silent.
    /// `is_isolated` says that the requester reaches no other node either, so that the fault is
    /// probably its own.
    pub fn ms(self, running_ms: u64, is_isolated: bool) -> u64 {
        if self.base_ms == 0 {
            return 0;
        }
        // Ranks keep running without their requester, so an outage of the requester must not end
        // them.
        if self.is_awaited {
            return if is_isolated {
                AGED_PATIENCE_MS_MAX
            } else {
                self.base_ms
            };
        }
        let aged_ms = self
            .base_ms
            .max((running_ms / AGE_DIVISOR).min(AGED_PATIENCE_MS_MAX));
        let suspects_itself =
            is_isolated && self.on_silence == OnSilence::Wait && !self.is_repeatable;
        if suspects_itself {
            aged_ms.max(ISOLATED_PATIENCE_MS)
        } else {
            aged_ms
        }
    }
}

impl Pace {
    /// Returns the time that a job may take to use `fuel`, in milliseconds.
    pub(super) fn allowed_ms(self, fuel: u64) -> u64 {
        self.setup_ms
            .saturating_add(fuel.min(self.fuel_max) / FUEL_PER_MS_MIN)
    }
}
