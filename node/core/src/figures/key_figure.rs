//! The figures, their targets, and how each is read from counts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::counts::{Counts, Share};
use crate::registry::LogSketch;

const PPM: u64 = 1_000_000;
const P95_PPM: u32 = 950_000;

/// What a mesh is judged by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyFigure {
    /// Of a sector's events, those whose quorum said to proceed.
    Quorum,
    /// Of the agents enrolled for an instant, those that released in its window.
    Arrival,
    /// Of the delays measured in events, those within 50 ms of what the lead expected.
    Foretold,
    /// Of the agents enrolled, those that contradicted.
    Conflicts,
    /// Of the agents' time, that in which they could be given work.
    Availability,
    /// From a cascade's dispatch to a sector's summary of it.
    Cascade,
    /// From the last heartbeat of a host that was gone to its return.
    HostRecovery,
    /// From a coordinator's last lease to the election of the next.
    SectorRecovery,
}

/// What a figure should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    AtLeastPpm(u64),
    AtMostPpm(u64),
    /// At the 95th percentile.
    AtMostMs(u64),
}

impl KeyFigure {
    /// In the order in which they are shown.
    pub const ALL: [Self; 8] = [
        Self::Quorum,
        Self::Arrival,
        Self::Foretold,
        Self::Conflicts,
        Self::Availability,
        Self::Cascade,
        Self::HostRecovery,
        Self::SectorRecovery,
    ];

    #[must_use]
    pub const fn target(self) -> Target {
        match self {
            Self::Quorum => Target::AtLeastPpm(990_000),
            Self::Arrival => Target::AtLeastPpm(950_000),
            Self::Foretold => Target::AtLeastPpm(900_000),
            Self::Conflicts => Target::AtMostPpm(10_000),
            Self::Availability => Target::AtLeastPpm(999_000),
            Self::Cascade => Target::AtMostMs(1_000),
            Self::HostRecovery => Target::AtMostMs(300_000),
            Self::SectorRecovery => Target::AtMostMs(900_000),
        }
    }

    /// Its value in the unit of its target, and of how many samples; none where nothing was counted. Shares are rounded to the bad side.
    #[must_use]
    pub fn read(self, counts: &Counts) -> Option<(u64, u64)> {
        let p95 = |sketch: &LogSketch| Some((sketch.quantile(P95_PPM)?, sketch.count()));
        let share = |Share { part, whole }| {
            let ppm = u128::from(part).saturating_mul(PPM.into()).checked_div(whole.into())?;
            Some((u64::try_from(ppm).ok()?, whole))
        };
        match self {
            Self::Quorum => share(counts.quorum),
            Self::Arrival => share(counts.arrival),
            Self::Foretold => share(counts.foretold),
            Self::Conflicts => {
                let Share { part, whole } = counts.conflicts;
                let (agreed_ppm, _) = share(Share::new(whole.saturating_sub(part), whole))?;
                Some((PPM.saturating_sub(agreed_ppm), whole))
            }
            Self::Availability => share(counts.availability).map(|(ppm, agent_ms)| (ppm, agent_ms.div_ceil(60_000))),
            Self::Cascade => p95(&counts.cascade_ms),
            Self::HostRecovery => p95(&counts.host_recovery_ms),
            Self::SectorRecovery => p95(&counts.sector_recovery_ms),
        }
    }
}
