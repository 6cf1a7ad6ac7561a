//! `/v1/events`: planning an event, starting it, and what came of it.

use mesh30k_core::event::{Advice, Agreement, ConflictReport, EventId};
use mesh30k_ledger::types::{AgentClass, AgentId, SectorId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `POST /v1/events/plan`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlanRequest {
    /// `hold`, `throw` or `at_once`.
    pub strategy: String,
    /// The share that is to arrive, parts per million; 99 % when not given, and all where agents are named.
    #[serde(default)]
    pub sure_ppm: Option<u32>,
    /// Wanted instant, mesh time in microseconds; the earliest feasible one when neither this nor `in_us` is given.
    #[serde(default)]
    pub at_us: Option<i64>,
    /// Wanted instant, microseconds from now.
    #[serde(default)]
    pub in_us: Option<i64>,
    /// Plan for the earliest feasible instant when the wanted one is too near.
    #[serde(default)]
    pub at_best: bool,
    /// Only this sector; none means the whole mesh.
    #[serde(default)]
    pub sector: Option<SectorId>,
    /// Only these classes; empty means all but humans, or all when agents are named.
    #[serde(default)]
    pub classes: Vec<AgentClass>,
    /// Only agents with all of these capabilities.
    #[serde(default)]
    pub capabilities: Vec<String>,
    /// Only these agents.
    #[serde(default)]
    pub agents: Vec<AgentId>,
    /// Only so many of all these, drawn by the node.
    #[serde(default)]
    pub sample: Option<u32>,
}

/// Answer to `POST /v1/events/plan`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlanAnswer {
    /// The node's present mesh time in microseconds.
    pub now_us: i64,
    /// Earliest instant at which the wanted share can be armed.
    pub earliest_us: i64,
    /// The instant planned for.
    pub at_us: i64,
    /// Predicted share armed by then, in parts per million.
    pub predicted_hit_ppm: u32,
    /// Agents that would be enrolled.
    pub enrolled: u64,
    /// False when the wanted instant is before the earliest feasible one.
    pub feasible: bool,
    /// Lead the mesh needs, in microseconds.
    pub needs_us: i64,
    /// What other leads would give, the shortest first.
    pub curve: Vec<CurvePoint>,
    /// The agents an event has to name, where they were named or drawn.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agents: Vec<AgentId>,
}

/// A lead, and the share that would arrive with it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CurvePoint {
    pub lead_ms: u32,
    pub hit_ppm: u32,
}

/// Answer to `POST /v1/events`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EventAccepted {
    /// Its id, as its origin made it.
    pub id: EventId,
}

/// `GET /v1/events/{id}`, and a row of `GET /v1/events`: what the mesh itself knows; the truth of a test network is in [`crate::harness`].
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EventReport {
    pub event: EventId,
    /// `planned`, `running`, `complete`, `cancelled`.
    pub state: String,
    /// Its instant T in mesh microseconds.
    pub at_us: i64,
    /// It had no common instant: T is when it was sent, and the errors say how long the agents took.
    #[serde(default)]
    pub at_once: bool,
    /// It was sent so as to land at T, and nobody held it until then.
    #[serde(default)]
    pub thrown: bool,
    /// Everybody enrolled at dispatch.
    pub enrolled: u64,
    /// READY at T.
    pub ready: u64,
    /// Never answered.
    pub transit: u64,
    /// Contradicted.
    pub conflict: u64,
    /// Of those that never answered: they are gone, frozen, quarantined or unmeasured, so nobody asked them, and nobody took their place.
    #[serde(default)]
    pub unattended: u64,
    /// Who contradicted in what, the lowest agents first; of a crowd only some.
    #[serde(default)]
    pub conflicts: Vec<ConflictReport>,
    /// Armed at or before T as their leads estimate; of an event that ends above the agents, those answered for.
    #[serde(default)]
    pub armed_by_target: u64,
    /// Released within 5 ms of T, as the mesh estimates; the next two likewise.
    pub estimated_within_5ms: u64,
    pub estimated_within_10ms: u64,
    pub estimated_within_50ms: u64,
    /// Trinary quorum's answer: `PROCEED`, `RESOLVE_CONFLICTS`, `WAIT`, `RETRY`.
    pub quorum: String,
    /// True when late answers corrected the first summary.
    pub corrected: bool,
    /// Slots for which a standby was sent, because their own agent was not armed shortly before T.
    #[serde(default)]
    pub hedged: u64,
    /// Slots that were released twice; the first release counts.
    #[serde(default)]
    pub duplicates: u64,
    /// How far from T agents released, as the mesh estimates: the counts that are not zero, early to late.
    #[serde(default)]
    pub errors: Vec<ReleaseErrorRow>,
    /// Agent answers for questions (`ask`), grouped: answer and how many gave it.
    #[serde(default)]
    pub answers: Vec<(String, u64)>,
    /// The same counts by class; classes with nobody enrolled are left out.
    #[serde(default)]
    pub classes: Vec<EventClassRow>,
}

/// How many released between two distances from T, in microseconds after it; negative ones are before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseErrorRow {
    /// None for the earliest of all.
    pub from_us: Option<i64>,
    /// None for the latest of all.
    pub to_us: Option<i64>,
    pub count: u64,
}

/// One class of an event's report; `enrolled = ready + conflict + transit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventClassRow {
    /// Which class.
    pub class: AgentClass,
    /// Everybody of it enrolled at dispatch.
    pub enrolled: u64,
    /// Released.
    pub ready: u64,
    /// Of those, armed only after T.
    pub late: u64,
    /// Contradicted.
    pub conflict: u64,
    /// Never answered.
    pub transit: u64,
}

/// `GET /v1/events/{id}/gather`: the event judged over everybody enrolled at dispatch.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct GatherAnswer {
    /// `SUCCESS` or `PARTIAL`.
    pub outcome: String,
    /// Share that was ready in the window, in parts per million of those enrolled.
    pub ready_ppm: u32,
    /// The share that was wanted.
    pub wanted_ppm: u32,
    /// Releases within this of T counted, either way, microseconds.
    pub window_us: i64,
    /// How many those were, as the mesh estimates.
    pub in_window: u64,
    /// What would help, from the data, the cheapest first; empty after a success, or when nothing in the data would.
    pub advice: Vec<Advice>,
    /// Whether the answers agree.
    pub agreement: Agreement,
    /// The event itself.
    pub report: EventReport,
}
