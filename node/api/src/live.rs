//! `GET /v1/live`: the node as it changes, for whoever watches it: server-sent events, each a whole state, so that who missed some
//! needs only the next. What a message holds can also be asked for, at the path that is named with it.
//!
//! | event | data | when |
//! |---|---|---|
//! | `state` | [`LiveState`] | each second |
//! | `mesh` | [`LiveMesh`] | when it changed, each second at most; above 15,000 agents more rarely |
//! | `events` | the newest rows of `GET /v1/events` | when they changed |
//!
//! Around an instant T that the node knows of it says nothing for 2.5 s: whoever watches must not disturb those who act.

use mesh30k_ledger::types::{AgentClass, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::accounts::AccountRow;
use crate::earnings::Earnings;
use crate::events::EventReport;
use crate::journal::Change;
use crate::proposals::ProposalRow;
use crate::status::Status;

/// One server-sent event: its name, and the JSON of its data.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "event", content = "data", rename_all = "snake_case")]
pub enum LiveMessage {
    State(Box<LiveState>),
    Mesh(LiveMesh),
    Events(Vec<EventReport>),
}

/// Event `state`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LiveState {
    /// Mesh time when this was composed, microseconds since the Unix epoch.
    pub now_us: i64,
    /// How far this node's mesh time may be off, microseconds; none before it was first compared with others.
    pub clock_bound_us: Option<u64>,
    /// The next instant T that this node has heard of, mesh time.
    pub next_target_us: Option<i64>,
    /// `GET /v1/status`.
    pub status: Status,
    /// The newest changes of state.
    pub journal: Vec<Change>,
    /// Transactions that became final here since the node started.
    pub transactions: u64,
    /// `GET /v1/earnings`, once the node is registered.
    pub earnings: Option<Earnings>,
    /// Those of `GET /v1/proposals` that are not settled, the newest last.
    pub proposals: Vec<ProposalRow>,
    /// `GET /v1/accounts/{id}` of the node's own account, once it has one.
    pub account: Option<AccountRow>,
}

/// Event `mesh`. Every list is in the order of the [layout](crate::mesh::MeshLayout).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LiveMesh {
    /// Version of that layout; another one means: ask `GET /v1/mesh/layout` again.
    pub layout: String,
    /// One character an agent, see [`Cell::letter`].
    pub cells: String,
    /// How each sector is known here.
    pub sources: Vec<Source>,
    /// Who coordinates each sector, where known.
    pub coordinators: Vec<Option<NodeId>>,
    /// Who leads each cluster, where known.
    pub leads: Vec<Option<NodeId>>,
    /// Delays by class in the sectors that are known agent by agent.
    pub classes: Vec<ClassDelayRow>,
}

/// How much a node knows of a sector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// Each agent.
    Copy,
    /// How many agents of each cluster are in which state: the cells of a cluster are in that order, and not those of its agents.
    Summary,
    Nothing,
}

/// How long it takes to reach the agents of a class and have something worked off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClassDelayRow {
    pub class: AgentClass,
    pub agents: u64,
    /// Median, microseconds.
    pub p50_us: u64,
    /// 95th percentile, microseconds.
    pub p95_us: u64,
}

/// An agent in one character.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cell {
    /// Never reported.
    Silent,
    Offline,
    /// Kept apart from the others.
    Quarantined,
    Frozen,
    /// Works, and needs about so long; 0 when that was not measured yet.
    Active {
        z_us: u64,
    },
    /// The same, but too slowly for machine work.
    Degraded {
        z_us: u64,
    },
}

/// Letters there are for delays.
const LEVELS: u8 = 16;

impl Cell {
    /// `.` silent, `!` offline, `?` quarantined, `*` frozen, `-` active and not measured yet; `A` to `P` active, `a` to `p` degraded:
    /// `A` needs less than a millisecond, each next letter up to twice as long as the one before.
    #[must_use]
    pub fn letter(self) -> char {
        let level = |z_us: u64| {
            let octaves = (z_us / 1_000).checked_ilog2().map_or(0, |octave| octave.saturating_add(1));
            u8::try_from(octaves).unwrap_or(u8::MAX).min(LEVELS - 1)
        };
        match self {
            Self::Silent => '.',
            Self::Offline => '!',
            Self::Quarantined => '?',
            Self::Frozen => '*',
            Self::Active { z_us: 0 } => '-',
            Self::Active { z_us } => char::from(b'A'.saturating_add(level(z_us))),
            Self::Degraded { z_us } => char::from(b'a'.saturating_add(level(z_us))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_say_how_long_an_agent_needs() {
        let letters: String = [0, 999, 1_000, 1_999, 2_000, 500_000, 8_191_000, 16_384_000, u64::MAX]
            .map(|z_us| Cell::Active { z_us }.letter())
            .iter()
            .collect();
        assert_eq!(letters, "-ABBCJNPP");
        assert_eq!(Cell::Degraded { z_us: 2_500_000 }.letter(), 'm');
    }
}
