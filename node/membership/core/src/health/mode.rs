//! Operating modes for load shedding. As fewer agents are active, more mesh-wide events are
//! refused.
//!
//! A mode restricts nothing else, because absent machines must not stop work between machines that
//! are up.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_arrival_core::event::SignedEvent;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_types::time::TimeUs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Minimum percentage of active agents for each mode except emergency.
const FLOORS: [(Mode, u64); 4] = [
    (Mode::Full, 95),
    (Mode::DegradedLight, 80),
    (Mode::DegradedModerate, 60),
    (Mode::DegradedSevere, 30),
];
/// Hysteresis margin, in percentage points. Recovery to a mode requires its threshold plus this
/// margin.
const HYSTERESIS_PERCENT: u64 = 2;
/// Dwell time. The mode changes only after the new mode's conditions have held continuously for
/// this long.
const DWELL_US: i64 = 10_000_000;
/// Maximum number of agents that a non-urgent event may select in [`Mode::DegradedModerate`] and
/// worse modes.
const NON_URGENT_AGENTS_MAX: u64 = 1_000;
const URGENT: u8 = 3;

/// The operating mode, determined by the fraction of active agents. Ordered from best to worst.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    BorshSerialize,
    BorshDeserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    Full,
    DegradedLight,
    DegradedModerate,
    DegradedSevere,
    Emergency,
}

/// The properties of an event that decide whether the current mode admits it.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    pub(super) priority: u8,
    pub(super) agents: u64,
    pub(super) is_mesh_wide: bool,
    /// Number of operators who signed the event. Zero if a program acts under a session key.
    pub(super) operators: u8,
}

impl Demand {
    /// Describes a verified event. An event that one operator signs in another operator's session
    /// counts as signed by both.
    pub fn of_event(
        signed: &SignedEvent,
        agents: u64,
        is_mesh_wide: bool,
        operators: &[PublicKey],
    ) -> Self {
        let origin = signed.event.origin;
        let operators = match &signed.session {
            _ if !operators.contains(&origin) => 0,
            Some(session) if session.operator != origin => 2,
            _ => 1,
        };
        Self {
            priority: signed.event.priority,
            agents,
            is_mesh_wide,
            operators,
        }
    }
}

impl Mode {
    /// Returns a short description of this mode's restrictions.
    pub const fn restriction(self) -> &'static str {
        match self {
            Self::Full => "no restrictions",
            Self::DegradedLight => "mesh-wide events need --priority 1 or more",
            Self::DegradedModerate => "mesh-wide events need --priority 2 or more",
            Self::DegradedSevere | Self::Emergency => "mesh-wide events need --priority 3",
        }
    }

    /// Returns the rule that `demand` violates in this mode, if any.
    pub(super) fn forbids(
        self,
        demand: &Demand,
        has_second_operator: bool,
    ) -> Option<&'static str> {
        if !demand.is_mesh_wide {
            None
        } else if demand.priority < (self as u8).min(URGENT) {
            Some(self.restriction())
        } else if self >= Self::DegradedModerate
            && demand.agents > NON_URGENT_AGENTS_MAX
            && demand.priority < URGENT
        {
            Some("mesh-wide events for more than 1,000 agents need --priority 3")
        } else if self == Self::Emergency && demand.operators == 0 {
            Some("mesh-wide events must be signed with an operator's own key")
        } else if self >= Self::DegradedSevere && has_second_operator && demand.operators < 2 {
            Some("a mesh-wide event needs the --session of a second operator")
        } else {
            None
        }
    }

    fn of(active: u32, counted: u32, margin_percent: u64) -> Self {
        let reaches = |percent: u64| {
            u64::from(active).saturating_mul(100) >= percent.saturating_mul(counted.into())
        };
        let reached = FLOORS
            .iter()
            .find(|(_, floor)| reaches(floor.saturating_add(margin_percent)));
        reached.map_or(Self::Emergency, |(mode, _)| *mode)
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Full => "full",
            Self::DegradedLight => "degraded_light",
            Self::DegradedModerate => "degraded_moderate",
            Self::DegradedSevere => "degraded_severe",
            Self::Emergency => "emergency",
        })
    }
}

/// Selects the mode from the fraction of active agents, with hysteresis and a dwell time.
#[derive(Clone, Debug, Default)]
pub(super) struct ModeSwitch {
    mode: Option<Mode>,
    /// The candidate for the next mode, and the start of its dwell time. If several modes qualify,
    /// the candidate is the one closest to the current mode.
    pending: Option<(Mode, TimeUs)>,
}

impl ModeSwitch {
    pub(super) const fn is_set(&self) -> bool {
        self.mode.is_some()
    }

    /// Updates and returns the mode. `is_young` is set during start-up, when missing agents may
    /// still be starting. During start-up, the initial mode can only be [`Mode::Full`].
    pub(super) fn poll(
        &mut self,
        now: TimeUs,
        active: u32,
        counted: u32,
        is_young: bool,
    ) -> Option<Mode> {
        if counted == 0 {
            *self = Self::default();
            return None;
        }

        let plain = Mode::of(active, counted, 0);
        let Some(mode) = self.mode else {
            if plain == Mode::Full || !is_young {
                self.mode = Some(plain);
            }
            return self.mode;
        };

        // The mode gets worse at the plain thresholds, but better only beyond the hysteresis. A
        // change must then last for the dwell time.
        let target = mode
            .max(plain)
            .min(Mode::of(active, counted, HYSTERESIS_PERCENT));
        self.pending = match self.pending {
            Some((next, since)) if next > mode && target > mode => Some((next.min(target), since)),
            Some((next, since)) if next < mode && target < mode => Some((next.max(target), since)),
            _ if target != mode => Some((target, now)),
            _ => None,
        };

        if let Some((next, _)) = self
            .pending
            .take_if(|(_, since)| now.since_us(*since) >= DWELL_US)
        {
            self.mode = Some(next);
        }
        self.mode
    }
}
