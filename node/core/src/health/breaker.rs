//! A circuit breaker: closed, open, half-open.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::TimeUs;

/// Failures count this long, and a half-open breaker is on trial this long.
const WINDOW_US: i64 = 60_000_000;
/// The first probe comes after 30 s, each further one after twice as long, up to ten minutes.
const PROBE_FIRST_US: i64 = 30_000_000;
const PROBE_MAX_US: i64 = 600_000_000;
/// Failures that a probe and a trial forgive.
const FORGIVEN: usize = 1;
/// Hosts that die together are confirmed over some seconds: the rest of the burst that opened a breaker fails no probe.
const BURST_US: i64 = 10_000_000;
/// When all that failed has been back this long, nothing is left to try.
const RECOVERED_AFTER_US: i64 = 10_000_000;

/// What a breaker lets pass: all, one request in ten, nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BreakerState {
    Closed,
    HalfOpen,
    Open,
}

/// Why a breaker came into its state.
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

/// The last change of a breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BreakerStatus {
    pub cause: BreakerCause,
    pub since: TimeUs,
}

impl BreakerStatus {
    #[must_use]
    pub const fn state(&self) -> BreakerState {
        use BreakerCause::{Cascade, Failures, OpenSectors, ProbePassed, Recovered, Reset, TrialFailed, TrialPassed};
        match self.cause {
            Failures(_) | Cascade | OpenSectors(_) | TrialFailed => BreakerState::Open,
            ProbePassed => BreakerState::HalfOpen,
            TrialPassed | Recovered | Reset => BreakerState::Closed,
        }
    }
}

/// How what lies behind a breaker fares.
#[derive(Debug, Default)]
pub(super) struct Symptoms {
    /// When each failure began.
    pub(super) failures: Vec<TimeUs>,
    /// Whether anybody there could take work.
    pub(super) answers: bool,
    /// Whether something that failed lately is not back.
    pub(super) is_ailing: bool,
    /// When an operator last closed it.
    pub(super) reset: Option<TimeUs>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Breaker {
    /// None until it first opens.
    status: Option<BreakerStatus>,
    /// The last change or probe; failures up to then are dealt with.
    judged: TimeUs,
    probe_after_us: i64,
    whole_since: Option<TimeUs>,
}

impl Breaker {
    /// Goes on where another coordinator left off.
    pub(super) fn resume(now: TimeUs, status: BreakerStatus) -> Self {
        let status = BreakerStatus { since: status.since.min(now), ..status };
        Self { status: Some(status), judged: status.since, probe_after_us: PROBE_FIRST_US, whole_since: None }
    }

    /// None when it has long been closed.
    pub(super) fn status(&self, now: TimeUs) -> Option<BreakerStatus> {
        self.status.filter(|status| status.state() != BreakerState::Closed || now.since_us(status.since) < PROBE_MAX_US)
    }

    /// `trips` says whether the failures of the last minute open it.
    pub(super) fn poll(
        &mut self,
        now: TimeUs,
        mut symptoms: Symptoms,
        trips: impl FnOnce(&[TimeUs]) -> Option<BreakerCause>,
    ) {
        symptoms.failures.retain(|at| *at > self.judged && now.since_us(*at) < WINDOW_US);
        self.whole_since = (symptoms.answers && !symptoms.is_ailing).then(|| self.whole_since.unwrap_or(now));
        let cause = match self.status.filter(|status| status.state() != BreakerState::Closed) {
            Some(status) => self.retry(now, status, &symptoms),
            None => {
                self.probe_after_us = PROBE_FIRST_US;
                trips(&symptoms.failures)
            }
        };
        if let Some(cause) = cause {
            (self.status, self.judged) = (Some(BreakerStatus { cause, since: now }), now);
        }
    }

    fn retry(&mut self, now: TimeUs, status: BreakerStatus, symptoms: &Symptoms) -> Option<BreakerCause> {
        if symptoms.reset.is_some_and(|at| at >= status.since) {
            return Some(BreakerCause::Reset);
        }
        if self.whole_since.is_some_and(|since| now.since_us(since) >= RECOVERED_AFTER_US) {
            return Some(BreakerCause::Recovered);
        }
        let (is_on_trial, waited_us) = (status.state() == BreakerState::HalfOpen, now.since_us(self.judged));
        if !is_on_trial && (waited_us < self.probe_after_us || !symptoms.answers) {
            return None;
        }
        let further = symptoms.failures.iter().filter(|at| is_on_trial || at.since_us(status.since) > BURST_US);
        if further.count() > FORGIVEN {
            (self.judged, self.probe_after_us) = (now, self.probe_after_us.saturating_mul(2).min(PROBE_MAX_US));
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
            Self::Cascade => f.write_str("a cascade: failures doubled twice in 30 s"),
            Self::OpenSectors(sectors) => write!(f, "{sectors} sectors are isolated"),
            Self::TrialFailed => f.write_str("more failed while it was on trial"),
            Self::ProbePassed => f.write_str("failures have ceased; on trial for a minute"),
            Self::TrialPassed => f.write_str("it passed its trial"),
            Self::Recovered => f.write_str("what failed lately is back"),
            Self::Reset => f.write_str("an operator closed it"),
        }
    }
}
