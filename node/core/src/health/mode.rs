//! Operational modes: the fewer agents are there, the less is asked of them.

use std::fmt;

use mesh30k_ledger::keys::PublicKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::event::SignedEvent;
use crate::time::TimeUs;

/// The least share of active agents of each mode but the last, in percent.
const FLOORS: [(Mode, u64); 4] =
    [(Mode::Full, 95), (Mode::DegradedLight, 80), (Mode::DegradedModerate, 60), (Mode::DegradedSevere, 30)];
/// A better mode needs so many points more than its floor.
const HYSTERESIS_PERCENT: u64 = 2;
/// Another mode must be called for this long without a break.
const DWELL_US: i64 = 10_000_000;
/// Agents of one operation that is not urgent, from [`Mode::DegradedModerate`] on.
const SCATTER_MAX: u64 = 1_000;
/// Tasks and councils name no priority; they rank above ordinary events and below urgent ones.
const WORK_PRIORITY: u8 = 2;
const URGENT: u8 = 3;

/// How much of the mesh is there, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    Full,
    DegradedLight,
    DegradedModerate,
    DegradedSevere,
    Emergency,
}

/// What an operation asks of the mesh.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    pub(super) priority: u8,
    pub(super) agents: u64,
    pub(super) is_mesh_wide: bool,
    /// Operators who signed it; none where a program acts in a session.
    pub(super) operators: u8,
}

impl Demand {
    /// Of a task or a council for so many agents.
    #[must_use]
    pub const fn of_work(agents: u64) -> Self {
        Self { priority: WORK_PRIORITY, agents, is_mesh_wide: false, operators: 0 }
    }

    /// Of a verified event. One that an operator signs in the session of another bears the signatures of both.
    #[must_use]
    pub fn of_event(signed: &SignedEvent, agents: u64, is_mesh_wide: bool, operators: &[PublicKey]) -> Self {
        let origin = signed.event.origin;
        let operators = match &signed.session {
            _ if !operators.contains(&origin) => 0,
            Some(session) if session.operator != origin => 2,
            _ => 1,
        };
        Self { priority: signed.event.priority, agents, is_mesh_wide, operators }
    }
}

impl Mode {
    /// What it forbids, in a few words.
    #[must_use]
    pub const fn restriction(self) -> &'static str {
        match self {
            Self::Full => "nothing is refused",
            Self::DegradedLight => "events need --priority 1 or more",
            Self::DegradedModerate => "events need --priority 2 or more",
            Self::DegradedSevere | Self::Emergency => "events need --priority 3, tasks and councils are refused",
        }
    }

    /// The rule that a demand breaks.
    pub(super) fn forbids(self, demand: &Demand, has_second_operator: bool) -> Option<&'static str> {
        if demand.priority < (self as u8).min(URGENT) {
            Some(self.restriction())
        } else if self >= Self::DegradedModerate && demand.agents > SCATTER_MAX && demand.priority < URGENT {
            Some("only events of --priority 3 go to more than 1,000 agents")
        } else if self == Self::Emergency && demand.operators == 0 {
            Some("only an operator's own key starts events")
        } else if self >= Self::DegradedSevere && has_second_operator && demand.is_mesh_wide && demand.operators < 2 {
            Some("a mesh-wide event needs the --session of a second operator")
        } else {
            None
        }
    }

    fn of(active: u32, counted: u32, margin_percent: u64) -> Self {
        let reaches = |percent: u64| u64::from(active).saturating_mul(100) >= percent.saturating_mul(counted.into());
        let reached = FLOORS.iter().find(|(_, floor)| reaches(floor.saturating_add(margin_percent)));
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

/// Follows the share of active agents with hysteresis and dwell.
#[derive(Clone, Debug, Default)]
pub(super) struct ModeSwitch {
    mode: Option<Mode>,
    /// The nearest other mode that has been called for all the while, and since when.
    pending: Option<(Mode, TimeUs)>,
}

impl ModeSwitch {
    pub(super) const fn is_set(&self) -> bool {
        self.mode.is_some()
    }

    /// While the mesh `is_young`, who is missing may only be late: then there is the full mode or none.
    pub(super) fn poll(&mut self, now: TimeUs, active: u32, counted: u32, is_young: bool) -> Option<Mode> {
        if counted == 0 {
            *self = Self::default();
            return None;
        }
        let plain = Mode::of(active, counted, 0);
        let Some(mode) = self.mode else {
            self.mode = (plain == Mode::Full || !is_young).then_some(plain);
            return self.mode;
        };
        let called = mode.max(plain).min(Mode::of(active, counted, HYSTERESIS_PERCENT));
        self.pending = match self.pending {
            Some((next, since)) if next > mode && called > mode => Some((next.min(called), since)),
            Some((next, since)) if next < mode && called < mode => Some((next.max(called), since)),
            _ => (called != mode).then_some((called, now)),
        };
        if let Some((next, _)) = self.pending.take_if(|(_, since)| now.since_us(*since) >= DWELL_US) {
            self.mode = Some(next);
        }
        self.mode
    }
}
