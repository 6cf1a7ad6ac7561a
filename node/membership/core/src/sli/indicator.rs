//! Definitions of the SLIs and their SLO targets.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::counts::{Counts, Share};
use crate::registry::LogSketch;

const PPM: u64 = 1_000_000;
const P95_PPM: u32 = 950_000;

/// A service-level indicator (SLI) of the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Sli {
    /// Fraction of a sector's actions in which a quorum of agents acted without failing.
    Quorum,
    /// Fraction of selected agents, including offline ones, that reported a start within the
    /// arrival window.
    Arrival,
    /// Fraction of event messages that reached their agent within 50 ms of the predicted time.
    /// Processing time is not included.
    Predicted,
    /// Fraction of enrolled agents that ended in the conflict state.
    Conflicts,
    /// Fraction of time during which agents could accept work, averaged over all agents.
    Availability,
    /// Cascade latency: the time from dispatch until the sector knows that 95 % of its agents are
    /// ready or, if the cascade has only emulated agents, have acted. A cascade that reaches no
    /// quorum counts until its deadline. Cascades that have a minimum or are scheduled wait on
    /// purpose, and count only towards the other SLIs.
    Cascade,
    /// Time from a failed host's last heartbeat to its recovery.
    HostRecovery,
    /// Time from a coordinator's last lease grant to the election of its successor.
    SectorRecovery,
}

/// The service-level objective (SLO) for an SLI.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    AtLeastPpm(u64),
    AtMostPpm(u64),
    /// Upper limit on the 95th percentile, in milliseconds.
    AtMostMs(u64),
}

impl Sli {
    /// All SLIs, in display order.
    pub const ALL: [Self; 8] = [
        Self::Quorum,
        Self::Arrival,
        Self::Predicted,
        Self::Conflicts,
        Self::Availability,
        Self::Cascade,
        Self::HostRecovery,
        Self::SectorRecovery,
    ];

    pub const fn target(self) -> Target {
        match self {
            Self::Quorum => Target::AtLeastPpm(990_000),
            Self::Arrival => Target::AtLeastPpm(950_000),
            Self::Predicted => Target::AtLeastPpm(900_000),
            Self::Conflicts => Target::AtMostPpm(10_000),
            Self::Availability => Target::AtLeastPpm(999_000),
            Self::Cascade => Target::AtMostMs(1_000),
            Self::HostRecovery => Target::AtMostMs(300_000),
            Self::SectorRecovery => Target::AtMostMs(900_000),
        }
    }

    /// Returns the SLI's value, in the unit of its SLO, and the number of samples. Returns `None`
    /// if there is no data. Ratios are rounded towards the worse value.
    pub fn read(self, counts: &Counts) -> Option<(u64, u64)> {
        let p95 = |sketch: &LogSketch| Some((sketch.quantile(P95_PPM)?, sketch.count()));
        let share = |Share { part, whole }| {
            let ppm = u128::from(part)
                .saturating_mul(PPM.into())
                .checked_div(whole.into())?;
            Some((u64::try_from(ppm).ok()?, whole))
        };

        match self {
            Self::Quorum => share(counts.quorum),
            Self::Arrival => share(counts.arrival),
            Self::Predicted => share(counts.predicted),
            Self::Conflicts => {
                let Share { part, whole } = counts.conflicts;
                let (agreed_ppm, _) = share(Share::new(whole.saturating_sub(part), whole))?;
                Some((PPM.saturating_sub(agreed_ppm), whole))
            }
            Self::Availability => {
                share(counts.availability).map(|(ppm, agent_ms)| (ppm, agent_ms.div_ceil(60_000)))
            }
            Self::Cascade => p95(&counts.cascade_ms),
            Self::HostRecovery => p95(&counts.host_recovery_ms),
            Self::SectorRecovery => p95(&counts.sector_recovery_ms),
        }
    }
}
