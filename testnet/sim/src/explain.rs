//! Determines from ground truth why an agent missed its target time.

use std::fmt;

use mesh30k_arrival_core::event::Strategy;
use mesh30k_ledger::types::AgentClass;
use serde::{Serialize, Serializer};

use crate::environment::Fault;
use crate::truth::Slot;

/// Largest distance from the target time that still counts as on time, in microseconds.
pub(crate) const OMEGA_US: i64 = 10_000;

/// The reason why an agent did not release on time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The agent was dead.
    Dead,
    /// The agent had left, but was still on the roster.
    Gone,
    /// The cluster lead stalled or received the event late.
    LateParent,
    /// The cluster lead sent no prepare message. It either had no clock measurement for the agent
    /// or suspected that the agent was down.
    NotAsked,
    /// A lost packet delayed the agent. Otherwise the lead time would have been enough.
    Loss,
    /// A message hit a latency spike.
    Spike,
    /// The agent had a cold start.
    ColdStart,
    /// The work took more than twice its median time.
    SlowWork,
    /// The agent's process paused.
    Pause,
    /// The path was congested.
    Congestion,
    /// The lead time was too short, although no fault occurred.
    LeadTooShort,
    /// The agent's clock had recently stepped.
    ClockStep,
    /// The cluster lead reported a false time.
    Liar,
    /// The cluster lead misjudged the agent's clock offset, usually because the path is asymmetric.
    Asymmetry,
    /// The agent's timer fired late. The agent was ready in time, and its clock estimate was
    /// accurate.
    Timer,
    /// The event used the throw strategy, and the actual delay differed from the prediction.
    Spread,
    /// The agent reported a conflict or withheld its result.
    Withheld,
}

impl Cause {
    /// Returns the name used in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Dead => "dead",
            Self::Gone => "gone",
            Self::LateParent => "late_parent",
            Self::NotAsked => "not_asked",
            Self::Loss => "lead_too_short_loss",
            Self::Spike => "lead_too_short_spike",
            Self::ColdStart => "lead_too_short_cold_start",
            Self::SlowWork => "lead_too_short_slow_work",
            Self::Pause => "lead_too_short_pause",
            Self::Congestion => "lead_too_short_congestion",
            Self::LeadTooShort => "lead_too_short",
            Self::ClockStep => "clock_step",
            Self::Liar => "clock_liar",
            Self::Asymmetry => "clock_asymmetry",
            Self::Timer => "timer",
            Self::Spread => "thrown",
            Self::Withheld => "withheld",
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Cause {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// An agent that did not release on time, and the cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Miss {
    /// Index of the event, starting at 0.
    pub wave: u32,
    /// The agent's id.
    pub agent: u64,
    pub class: AgentClass,
    pub cause: Cause,
    /// Actual release time minus the target time; `None` if the agent never released.
    pub error_us: Option<i64>,
    /// Time from sending the prepare message until the target time; `None` if no message was sent.
    pub lead_us: Option<i64>,
    /// Time from dispatching a standby until the target time; `None` if there was no standby.
    pub standby_us: Option<i64>,
    /// Error in the cluster lead's estimate of the agent's clock offset.
    pub aim_us: i64,
}

/// The facts needed to explain a miss.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MissContext {
    pub(crate) strategy: Strategy,
    pub(crate) target_us: i64,
    pub(crate) dead: bool,
    pub(crate) gone: bool,
    pub(crate) lead_stalled: bool,
    pub(crate) lead_lies: bool,
    pub(crate) fault: Option<Fault>,
    pub(crate) clock_set: bool,
}

/// Determines the cause of a miss.
pub(crate) fn cause_of(slot: &Slot, around: &MissContext) -> Cause {
    let late = |at: i64| at - around.target_us > OMEGA_US;

    match slot.released_us {
        None if around.gone => Cause::Gone,
        None if around.dead => Cause::Dead,
        None if slot.armed_us.is_some() => Cause::Withheld,
        None => match slot.sent_us {
            None if around.lead_stalled => Cause::LateParent,
            None => Cause::NotAsked,
            Some(_) => Cause::Dead,
        },
        Some(_) if around.dead => Cause::Dead,
        Some(_) if around.lead_stalled && slot.armed_us.is_some_and(late) => Cause::LateParent,
        Some(_) if around.strategy == Strategy::Throw => Cause::Spread,
        Some(_) if slot.armed_us.is_some_and(late) => match around.fault {
            Some(Fault::Loss) => Cause::Loss,
            Some(Fault::Spike) => Cause::Spike,
            Some(Fault::ColdStart) => Cause::ColdStart,
            Some(Fault::SlowWork) => Cause::SlowWork,
            Some(Fault::Pause) => Cause::Pause,
            Some(Fault::Congestion) => Cause::Congestion,
            None => Cause::LeadTooShort,
        },
        Some(_) if around.lead_lies => Cause::Liar,
        Some(_) if around.clock_set => Cause::ClockStep,
        Some(_) if slot.aim_us.abs() > OMEGA_US / 2 => Cause::Asymmetry,
        Some(_) => Cause::Timer,
    }
}
