//! `GET /v1/live`: a stream of server-sent events with the node's current state.
//!
//! Each message is a full snapshot, so a client that missed messages only needs the next one. The
//! same data is available from the routes named in the field docs.
//!
//! | event | data | sent |
//! |---|---|---|
//! | `state` | [`LiveState`] | every second |
//! | `mesh` | [`LiveMesh`] | on change, at most once per second; less often above 15,000 agents |
//! | `events` | the newest rows of `GET /v1/events` | on change, and only with the owner token or a login token |
//!
//! The stream pauses for 2.5 s around each known target time T, so that viewers do not take CPU
//! time from agents.

use mesh30k_ledger::types::{AgentClass, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::accounts::AccountRow;
use crate::earnings::Earnings;
use crate::event_log::Change;
use crate::events::EventReport;
use crate::proposals::ProposalRow;
use crate::status::{HubStatus, Status};

/// One server-sent event: its name and its JSON data.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "event", content = "data", rename_all = "snake_case")]
pub enum LiveMessage {
    State(Box<LiveState>),
    Mesh(LiveMesh),
    Events(Vec<EventReport>),
}

/// Data of the `state` event.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LiveState {
    /// Mesh time at which this snapshot was taken, in microseconds since the Unix epoch.
    pub now_us: i64,
    /// Error bound of this node's mesh time, in microseconds. Absent before the first clock
    /// synchronisation.
    pub clock_bound_us: Option<u64>,
    /// The next target time T known to this node, in microseconds of mesh time.
    pub next_target_us: Option<i64>,
    /// Same as `GET /v1/status`.
    pub status: Status,
    /// The newest entries of the event log.
    pub event_log: Vec<Change>,
    /// Number of transactions finalised since the node started.
    pub transactions: u64,
    /// Same as `GET /v1/earnings`. Absent until the node is registered.
    pub earnings: Option<Earnings>,
    /// The first rows of `GET /v1/proposals?unsettled=true`, best supported first.
    pub proposals: Vec<ProposalRow>,
    /// Number of unsettled proposals that `proposals` omits.
    pub more_proposals: u64,
    /// Same as `GET /v1/accounts/{id}` for the node's own account. Absent until the account exists.
    pub account: Option<AccountRow>,
    /// Absent unless the node is a hub or a volunteer on a public network.
    pub hub: Option<HubStatus>,
}

/// Data of the `mesh` event. Every list follows the order of the [layout](crate::mesh::MeshLayout).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LiveMesh {
    /// Version of the layout. When it changes, fetch `GET /v1/mesh/layout` again.
    pub layout: String,
    /// One character per agent; see [`Cell::letter`].
    pub cells: String,
    /// For each sector, the level of detail available on this node.
    pub sources: Vec<Source>,
    /// The coordinator of each sector, if known.
    pub coordinators: Vec<Option<NodeId>>,
    /// The lead of each cluster, if known.
    pub leads: Vec<Option<NodeId>>,
    /// Latency per agent class. Covers only sectors with per-agent data on this node.
    pub classes: Vec<ClassDelayRow>,
}

/// How much a node knows about a sector's agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// The state of each agent.
    Copy,
    /// Only the number of agents in each state, per cluster. The characters in `cells` are then
    /// grouped by state and do not identify individual agents.
    Summary,
    Nothing,
}

/// Latency of one agent class: network delay plus processing time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClassDelayRow {
    pub class: AgentClass,
    pub agents: u64,
    /// Median, in microseconds.
    pub p50_us: u64,
    /// 95th percentile, in microseconds.
    pub p95_us: u64,
}

/// An agent's state and latency, encoded as one character.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cell {
    /// The agent has never reported.
    Silent,
    Offline,
    /// The agent is in quarantine.
    Quarantined,
    Frozen,
    /// The agent is active, with a latency of about `z_us`. Zero means not measured yet.
    Active {
        z_us: u64,
    },
    /// Like `Active`, but above the latency limit for non-human agents.
    Degraded {
        z_us: u64,
    },
}

/// Number of latency levels, one letter each.
const LEVELS: u8 = 16;

impl Cell {
    /// Returns the cell's character.
    ///
    /// `.` means never reported, `!` offline, `?` quarantined, `*` frozen, and `-` active but not
    /// measured yet. `A` to `P` are active and `a` to `p` degraded. The letter encodes latency on a
    /// log scale: `A` is below 1 ms, `B` below 2 ms, `C` below 4 ms, and so on.
    pub fn letter(self) -> char {
        match self {
            Self::Silent => '.',
            Self::Offline => '!',
            Self::Quarantined => '?',
            Self::Frozen => '*',
            Self::Active { z_us: 0 } => '-',
            Self::Active { z_us } => char::from(b'A'.saturating_add(latency_level(z_us))),
            Self::Degraded { z_us } => char::from(b'a'.saturating_add(latency_level(z_us))),
        }
    }
}

/// Returns 0 below 1 ms, and one more for each doubling of the latency.
fn latency_level(z_us: u64) -> u8 {
    let octaves = (z_us / 1_000)
        .checked_ilog2()
        .map_or(0, |octave| octave.saturating_add(1));
    u8::try_from(octaves).unwrap_or(u8::MAX).min(LEVELS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_encode_latency_level() {
        let letters: String = [
            0,
            999,
            1_000,
            1_999,
            2_000,
            500_000,
            8_191_000,
            16_384_000,
            u64::MAX,
        ]
        .map(|z_us| Cell::Active { z_us }.letter())
        .iter()
        .collect();
        assert_eq!(letters, "-ABBCJNPP");
        assert_eq!(Cell::Degraded { z_us: 2_500_000 }.letter(), 'm');
    }
}
