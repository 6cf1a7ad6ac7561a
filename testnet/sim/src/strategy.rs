//! The scheduling strategies that the simulator compares.

use std::fmt;
use std::str::FromStr;

use mesh30k_arrival_core::event::{ArrivalParams, Strategy};
use serde::{Serialize, Serializer};

use crate::config::SimError;

/// A strategy for making agents act at the target time T.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StrategyKind {
    /// Baseline. The orchestrator uses a lead time of half the round trip plus the class's typical
    /// work time. Agents act as soon as they are done.
    FirstDraft,
    /// The cluster lead uses the agent's measured median latency as the lead time. Agents act as
    /// soon as they are done.
    LearnedThrow,
    /// Agents do the work early and hold the result until T.
    Hold,
    /// Like `Hold`, with hedging: the work of a late agent is also sent to a standby.
    HoldHedge,
}

impl StrategyKind {
    /// All strategies, from simplest to best.
    pub const ALL: [Self; 4] = [
        Self::FirstDraft,
        Self::LearnedThrow,
        Self::Hold,
        Self::HoldHedge,
    ];

    /// Returns the name used in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::FirstDraft => "first_draft",
            Self::LearnedThrow => "learned_throw",
            Self::Hold => "hold",
            Self::HoldHedge => "hold_hedge",
        }
    }

    /// Returns the default target probability that an agent finishes its work by the target time.
    /// It is lower with hedging, because standbys take over from late agents.
    pub const fn usual_p(self) -> f64 {
        match self {
            Self::FirstDraft | Self::LearnedThrow => 0.5,
            Self::Hold => 0.999,
            Self::HoldHedge => 0.99,
        }
    }

    /// Returns the delivery mode that events use.
    pub(crate) const fn of_event(self) -> Strategy {
        match self {
            Self::FirstDraft | Self::LearnedThrow => Strategy::Throw,
            Self::Hold | Self::HoldHedge => Strategy::Hold,
        }
    }

    /// Returns the standby budget per event, in parts per million of the enrolled agents.
    pub(crate) const fn hedge_budget_ppm(self) -> u64 {
        match self {
            Self::FirstDraft | Self::LearnedThrow | Self::Hold => 0,
            Self::HoldHedge => 50_000,
        }
    }

    /// Returns the parameters for the state machines.
    pub(crate) fn params(self, p: f64) -> ArrivalParams {
        ArrivalParams {
            arm_probability: p,
            hedge: self == Self::HoldHedge,
            ..ArrivalParams::default()
        }
    }
}

impl fmt::Display for StrategyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for StrategyKind {
    type Err = SimError;

    fn from_str(text: &str) -> Result<Self, SimError> {
        let known = Self::ALL.into_iter().find(|kind| kind.name() == text);
        known.ok_or_else(|| SimError::Strategy(text.chars().take(40).collect()))
    }
}

impl Serialize for StrategyKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}
