//! Circuit breaker state machine with closed, open and half-open states.

use std::fmt;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_backoff::Backoff;
use mesh30k_types::time::TimeUs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Length of the failure-counting window. The half-open trial has the same length.
const WINDOW_US: i64 = 60_000_000;
/// Initial delay before an open breaker probes for recovery (30 s). The delay doubles after each
/// failed probe, up to ten minutes.
const PROBE_FIRST_US: i64 = 30_000_000;
const PROBE_MAX_US: i64 = 600_000_000;
const PROBE_BACKOFF: Backoff = Backoff::new(
    Duration::from_micros(PROBE_FIRST_US.unsigned_abs()),
    Duration::from_micros(PROBE_MAX_US.unsigned_abs()),
);
/// Maximum number of new failures that a recovery probe or a half-open trial tolerates.
const TOLERATED_FAILURES: usize = 1;
/// Grace period after a breaker opens. Confirming simultaneous host failures takes several seconds.
/// Failures confirmed within this period therefore count as part of the original outage and do not
/// fail the recovery probe.
const BURST_US: i64 = 10_000_000;
/// The breaker closes without a half-open trial once all failed hosts have been healthy for this
/// long.
const RECOVERED_AFTER_US: i64 = 10_000_000;

/// The state of a circuit breaker. Closed passes all requests, half-open passes one in ten, and
/// open passes none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BreakerState {
    Closed,
    HalfOpen,
    Open,
}

/// The reason for a circuit breaker's last state change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum BreakerCause {
    Failures(u64),
    Cascade,
    OpenSectors(u64),
    TrialFailed,
    ProbePassed,
    TrialPassed,
    Recovered,
    Reset,
}

/// The cause and time of a circuit breaker's last state change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BreakerStatus {
    pub cause: BreakerCause,
    pub since: TimeUs,
}

impl BreakerStatus {
    pub const fn state(&self) -> BreakerState {
        use BreakerCause::{
            Cascade, Failures, OpenSectors, ProbePassed, Recovered, Reset, TrialFailed, TrialPassed,
        };
        match self.cause {
            Failures(_) | Cascade | OpenSectors(_) | TrialFailed => BreakerState::Open,
            ProbePassed => BreakerState::HalfOpen,
            TrialPassed | Recovered | Reset => BreakerState::Closed,
        }
    }
}

/// Health signals from the cluster, sector or mesh that a breaker protects.
#[derive(Debug, Default)]
pub(super) struct HealthSignals {
    /// Start time of each failure.
    pub(super) failures: Vec<TimeUs>,
    /// Set if any host in the cluster or sector can accept work.
    pub(super) answers: bool,
    /// Set if a recent failure has not yet recovered.
    pub(super) has_unrecovered_failure: bool,
    /// Time at which an operator last closed the breaker.
    pub(super) reset: Option<TimeUs>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Breaker {
    /// `None` until the breaker first opens.
    status: Option<BreakerStatus>,
    /// Time of the last state change or probe. Earlier failures are no longer counted.
    evaluated_at: TimeUs,
    failed_probes: u32,
    healthy_since: Option<TimeUs>,
}

impl Breaker {
    /// Restores a breaker from the status that the previous coordinator published.
    pub(super) fn resume(now: TimeUs, status: BreakerStatus) -> Self {
        let status = BreakerStatus {
            since: status.since.min(now),
            ..status
        };
        Self {
            status: Some(status),
            evaluated_at: status.since,
            failed_probes: 0,
            healthy_since: None,
        }
    }

    /// Returns the status, or `None` if the breaker never opened or closed long ago.
    pub(super) fn status(&self, now: TimeUs) -> Option<BreakerStatus> {
        self.status.filter(|status| {
            status.state() != BreakerState::Closed || now.since_us(status.since) < PROBE_MAX_US
        })
    }

    /// Advances the state machine. `trips` decides whether the failures of the last minute open the
    /// breaker.
    pub(super) fn poll(
        &mut self,
        now: TimeUs,
        mut signals: HealthSignals,
        trips: impl FnOnce(&[TimeUs]) -> Option<BreakerCause>,
    ) {
        signals
            .failures
            .retain(|at| *at > self.evaluated_at && now.since_us(*at) < WINDOW_US);
        self.healthy_since = if signals.answers && !signals.has_unrecovered_failure {
            Some(self.healthy_since.unwrap_or(now))
        } else {
            None
        };

        let cause = match self
            .status
            .filter(|status| status.state() != BreakerState::Closed)
        {
            Some(status) => self.advance_recovery(now, status, &signals),
            None => {
                self.failed_probes = 0;
                trips(&signals.failures)
            }
        };

        if let Some(cause) = cause {
            self.status = Some(BreakerStatus { cause, since: now });
            self.evaluated_at = now;
        }
    }

    /// Returns the cause of the next transition of a breaker that is open or half-open, if any.
    fn advance_recovery(
        &mut self,
        now: TimeUs,
        status: BreakerStatus,
        signals: &HealthSignals,
    ) -> Option<BreakerCause> {
        if signals.reset.is_some_and(|at| at >= status.since) {
            return Some(BreakerCause::Reset);
        }
        if self
            .healthy_since
            .is_some_and(|since| now.since_us(since) >= RECOVERED_AFTER_US)
        {
            return Some(BreakerCause::Recovered);
        }

        let is_on_trial = status.state() == BreakerState::HalfOpen;
        let waited_us = now.since_us(self.evaluated_at);
        let probe_after_us = PROBE_BACKOFF.delay_us(self.failed_probes).cast_signed();
        if !is_on_trial && (waited_us < probe_after_us || !signals.answers) {
            return None;
        }

        // While the breaker is open, the burst of failures that opened it does not count again.
        let further = signals
            .failures
            .iter()
            .filter(|at| is_on_trial || at.since_us(status.since) > BURST_US);
        if further.count() > TOLERATED_FAILURES {
            self.evaluated_at = now;
            self.failed_probes = self.failed_probes.saturating_add(1);
            return is_on_trial.then_some(BreakerCause::TrialFailed);
        }

        if is_on_trial {
            (waited_us >= WINDOW_US).then_some(BreakerCause::TrialPassed)
        } else {
            Some(BreakerCause::ProbePassed)
        }
    }
}

impl fmt::Display for BreakerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Closed => "closed",
            Self::HalfOpen => "half-open",
            Self::Open => "open",
        })
    }
}

impl fmt::Display for BreakerCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failures(hosts) => write!(f, "{hosts} hosts failed within a minute"),
            Self::Cascade => f.write_str("cascading failure: failures doubled twice in 30 s"),
            Self::OpenSectors(sectors) => write!(f, "{sectors} sectors are isolated"),
            Self::TrialFailed => f.write_str("more failures occurred while half-open"),
            Self::ProbePassed => f.write_str("failures have stopped; half-open for one minute"),
            Self::TrialPassed => f.write_str("the half-open trial succeeded"),
            Self::Recovered => f.write_str("all recently failed hosts or sectors have recovered"),
            Self::Reset => f.write_str("an operator closed it"),
        }
    }
}
