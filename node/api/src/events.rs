//! `/v1/events`: planning and starting events, and reading their reports.

mod recipient;

use mesh30k_arrival_core::event::{ClassSet, ConflictReport, Event, EventId, Miss, Stage};
use mesh30k_ledger::types::{AgentClass, AgentId, Capabilities, NodeId, SectorId};
use mesh30k_tasks_core::spec::minimum::Minimum;
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::recipient::{InvalidRecipient, Recipient};

/// An agent is on time if it starts this close to T.
pub const ON_TIME_US: i64 = 10_000;
/// How long after T a report waits for programs to end, unless the user sets a timeout.
const PROGRAM_TIMEOUT_US: i64 = 10_000_000;

/// Request body of `POST /v1/events/plan`. The default plans an action for all subscribers.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlanRequest {
    #[serde(default)]
    pub purpose: Purpose,
    /// Share of agents that must be ready at T, in parts per million. Defaults to 99 %, or to 100 %
    /// if `to` is set.
    #[serde(default)]
    pub confidence_ppm: Option<u32>,
    /// Requested T, in microseconds of mesh time. If neither this nor `in_us` is set, the earliest
    /// feasible T is used.
    #[serde(default)]
    pub at_us: Option<i64>,
    /// Requested T, in microseconds from now.
    #[serde(default)]
    pub in_us: Option<i64>,
    /// Falls back to the earliest feasible T if the requested T is too soon.
    #[serde(default)]
    pub at_best: bool,
    /// Restricts the event to one sector. Defaults to the whole mesh.
    #[serde(default)]
    pub sector: Option<SectorId>,
    /// Restricts the event to these classes. Empty selects all classes except humans, or all
    /// classes if `to` is set.
    #[serde(default)]
    pub classes: Vec<AgentClass>,
    /// Restricts the event to agents that have all of these capabilities.
    #[serde(default)]
    pub capabilities: Vec<String>,
    /// Restricts the event to these agents, including those that are offline.
    #[serde(default)]
    pub to: Vec<Recipient>,
    /// Size of a sample drawn from the matching agents. By default, all matching agents are
    /// selected.
    #[serde(default)]
    pub sample: Option<u32>,
    /// How many of the selected agents must be ready before T. With fewer, the action is cancelled.
    #[serde(default)]
    pub minimum: Option<Minimum>,
    /// Makes the action a context switch, and gives the size of the files that hosts must fetch
    /// before T.
    #[serde(default)]
    pub context_bytes: Option<u64>,
    /// Fills in `selected` in the answer.
    #[serde(default)]
    pub list_selected: bool,
}

/// What a planned event does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// Subscribers act at T.
    #[default]
    Action,
    /// Nodes answer a question about their agents at T. No program is called.
    Question,
    /// Nodes answer a question about their agents as soon as they can.
    QuestionAtOnce,
}

/// Response of `POST /v1/events/plan`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlanAnswer {
    /// The node's current mesh time, in microseconds.
    pub now_us: i64,
    /// Earliest feasible T, in microseconds of mesh time. By then, the requested share of agents is
    /// predicted to be ready.
    pub earliest_us: i64,
    /// The planned T, in microseconds of mesh time.
    pub at_us: i64,
    /// Predicted share of agents armed by T, in parts per million. It does not cover `programs`,
    /// and has no meaning if `curve` is empty.
    pub predicted_hit_ppm: u32,
    /// Number of agents that would be enrolled.
    pub enrolled: u64,
    /// Number of attached agents that an action would reach.
    pub programs: u64,
    /// False if the requested T is before the earliest feasible T.
    pub feasible: bool,
    /// Minimum lead time required, in microseconds.
    pub needs_us: i64,
    /// Predicted share of on-time agents as a function of lead time, shortest lead time first.
    pub curve: Vec<CurvePoint>,
    /// All selected agents, if the request has `list_selected`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub selected: Vec<SelectedAgent>,
    /// The selected agents, unless the filters alone select them. This field and those below belong
    /// in the event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agents: Vec<AgentId>,
    pub names: Vec<AgentName>,
    pub classes: ClassSet,
    pub capabilities: Capabilities,
    /// How long before T programs are told to prepare.
    pub prepare_ms: u32,
    /// The node that must start the event, if it contacts the hosts of the programs directly.
    pub orchestrator: Option<NodeId>,
    /// Number of agents that must be ready, or 0.
    pub minimum: u32,
}

impl PlanAnswer {
    /// Copies the node's decisions into an unsigned event.
    pub fn apply_to(&self, event: &mut Event) {
        event.agents.clone_from(&self.agents);
        event.names.clone_from(&self.names);
        event.classes = self.classes;
        event.capabilities = self.capabilities.0;
        event.prepare_ms = self.prepare_ms;
        event.orchestrator = self.orchestrator;
        event.minimum = self.minimum;
        if self.programs > 0 {
            event.effects = true;
            event.set_timeout(PROGRAM_TIMEOUT_US);
        }
    }
}

/// An agent that a planned event selects.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SelectedAgent {
    pub agent: AgentId,
    /// The class at the time of planning.
    pub class: AgentClass,
}

/// One point of the prediction curve: a lead time and the share of agents ready at T.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CurvePoint {
    pub lead_ms: u32,
    pub hit_ppm: u32,
}

/// Response of `POST /v1/events`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EventAccepted {
    /// The event id, generated by the client.
    pub id: EventId,
}

/// Response of `GET /v1/events/{id}`, and one row of `GET /v1/events`. For an action, the counts
/// come from the agents' own reports. Hosts measure the times on their own clocks.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EventReport {
    pub event: EventId,
    /// `planned`, `running`, `decided` (the quorum is decided, the counts are provisional),
    /// `complete` or `cancelled`.
    pub state: String,
    /// The target time T, in microseconds of mesh time.
    pub at_us: i64,
    /// The time from dispatch until T, in microseconds.
    #[serde(default)]
    pub lead_us: i64,
    /// The time from an action's dispatch until this node knew that 95 % of the selected agents were
    /// ready, in microseconds. Null while fewer are known to be ready.
    #[serde(default)]
    pub ready_after_us: Option<u64>,
    /// The time from an action's dispatch until this node knew that 95 % of the selected agents had
    /// started, in microseconds. It includes the lead time. Null while fewer are known to have started.
    #[serde(default)]
    pub acted_after_us: Option<u64>,
    /// True if the event was sent immediately instead of being synchronised. T is then the send
    /// time, and `errors` shows how long the agents took.
    #[serde(default)]
    pub at_once: bool,
    /// True for a cascade or broadcast. False for a question, which nodes answer without calling
    /// any program.
    pub is_action: bool,
    /// True if the action is a context switch.
    #[serde(default)]
    pub switches_context: bool,
    /// True once the summary has arrived, also for a cancelled event. Until then, the counts are
    /// lower bounds.
    pub has_summary: bool,
    /// Number of agents that must act, or 0 if the default quorum applies.
    #[serde(default)]
    pub minimum: u64,
    /// If the event was cancelled because of `minimum`, the number of agents that were known to be
    /// ready then.
    #[serde(default)]
    pub prepared_at_cancel: Option<u64>,
    /// Number of agents selected at dispatch, including offline ones.
    /// `selected = acted + conflict + transit`.
    pub selected: u64,
    /// Number of selected agents that are emulated by their node, and have no program.
    pub emulated: u64,
    /// Number of agents that received the event.
    pub received: u64,
    /// Number of agents that said they were ready.
    pub prepared: u64,
    /// Number of agents that started the action: `on_time + late`. For a question, the number of
    /// answers.
    pub acted: u64,
    /// Number of agents that started within 10 ms of T.
    pub on_time: u64,
    /// Number of agents that started further from T.
    pub late: u64,
    /// Number of agents that started and then failed, or disconnected without a result. They are
    /// included in `acted`.
    pub failed: u64,
    /// Number of agents that may or may not have acted. They are included in `transit`.
    pub no_answer: u64,
    /// The largest error bound that a host gave for its clock, in microseconds.
    #[serde(default)]
    pub clock_bound_us: Option<u32>,
    /// The first agents that did not act, or failed. `GET /v1/events/{id}/agents` lists all agents.
    #[serde(default)]
    pub misses: Vec<EventAgentRow>,
    /// Number of agents that reported neither a start nor a conflict.
    pub transit: u64,
    /// Number of agents that answered CONFLICT.
    pub conflict: u64,
    /// Number of agents that were never contacted and had no standby. They were offline, frozen,
    /// quarantined or not measured yet. They are included in `transit`.
    #[serde(default)]
    pub unattended: u64,
    /// Details of the conflicts, sorted by agent id. Truncated if there are many.
    #[serde(default)]
    pub conflicts: Vec<ConflictReport>,
    /// Number of agents armed by T, as estimated by their cluster leads.
    ///
    /// An event may stop at the coordinators or cluster leads. In that case, this counts the agents
    /// under those that confirmed it.
    #[serde(default)]
    pub armed_by_target: u64,
    /// Estimated number of agents that released within 5 ms of T.
    pub estimated_within_5ms: u64,
    pub estimated_within_50ms: u64,
    /// Quorum decision based on the counts of ready, conflicting and in-transit agents: `PROCEED`,
    /// `RESOLVE_CONFLICTS`, `WAIT` or `RETRY`.
    pub quorum: String,
    /// True if late answers corrected the first summary.
    pub corrected: bool,
    /// Number of hedged agents. An agent's work is also sent to a standby if the agent is not armed
    /// shortly before T.
    #[serde(default)]
    pub hedged: u64,
    /// Number of duplicate releases, for example by both an agent and its standby. Only the first
    /// release counts.
    #[serde(default)]
    pub duplicates: u64,
    /// Accuracy of the latency predictions.
    #[serde(default)]
    pub predictions: PredictionCounts,
    /// Histogram of estimated release times relative to T: the non-empty buckets, earliest first.
    #[serde(default)]
    pub errors: Vec<ReleaseErrorRow>,
    /// For a question (`ask`), each distinct answer and the number of agents that gave it.
    #[serde(default)]
    pub answers: Vec<(String, u64)>,
    /// Counts per agent class. Classes with no enrolled agents are omitted.
    #[serde(default)]
    pub classes: Vec<EventClassRow>,
}

/// The reason why an event did not succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EventFailure {
    #[error(
        "cancelled before T: too few agents were ready ({prepared} of {selected}); the minimum is \
         {minimum}"
    )]
    TooFewReady {
        prepared: u64,
        selected: u64,
        minimum: u64,
    },
    #[error("the event was cancelled")]
    Cancelled,
    #[error("too few agents succeeded ({succeeded} of {selected}); the minimum is {minimum}")]
    BelowMinimum {
        succeeded: u64,
        selected: u64,
        minimum: u64,
    },
    #[error(
        "too many agents reported a conflict ({conflict} of {selected}); {succeeded} succeeded"
    )]
    Conflicts {
        conflict: u64,
        succeeded: u64,
        selected: u64,
    },
    #[error("too few agents succeeded ({succeeded} of {selected}); the default quorum is 95%")]
    NoQuorum { succeeded: u64, selected: u64 },
}

impl EventReport {
    /// Returns whether this is an action that has ended, other than at the user's request.
    pub fn is_ended_action(&self) -> bool {
        self.is_action && (self.state == "complete" || self.prepared_at_cancel.is_some())
    }

    /// Judges an event that is decided or has ended. A late agent counts as a success.
    ///
    /// # Errors
    /// An action fails below its minimum, or without one, below the quorum. A question fails only
    /// through conflicts.
    pub fn verdict(&self) -> Result<(), EventFailure> {
        let Self {
            selected,
            minimum,
            conflict,
            ..
        } = *self;
        let succeeded = self.acted.saturating_sub(self.failed);

        if let Some(prepared) = self.prepared_at_cancel {
            return Err(EventFailure::TooFewReady {
                prepared,
                selected,
                minimum,
            });
        }
        if self.state == "cancelled" {
            return Err(EventFailure::Cancelled);
        }
        if succeeded < minimum {
            return Err(EventFailure::BelowMinimum {
                succeeded,
                selected,
                minimum,
            });
        }

        match self.quorum.as_str() {
            _ if minimum > 0 => Ok(()),
            "RESOLVE_CONFLICTS" => Err(EventFailure::Conflicts {
                conflict,
                succeeded,
                selected,
            }),
            "WAIT" | "RETRY" if self.is_action => Err(EventFailure::NoQuorum {
                succeeded,
                selected,
            }),
            _ => Ok(()),
        }
    }
}

/// What one agent did in an action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventAgentRow {
    pub agent: AgentId,
    /// The name of an attached agent when the event started.
    pub name: Option<AgentName>,
    pub host: NodeId,
    /// The host's name in a private mesh.
    pub member: Option<String>,
    /// The last stage that the agent reported.
    pub stage: Stage,
    /// The agent's start time minus T, in microseconds.
    pub start_error_us: Option<i64>,
    /// Why the agent did not act, or how it failed after it started.
    pub miss: Option<Miss>,
    /// True if the stage and the start time are those of a standby that did the work of this
    /// emulated agent.
    pub by_standby: bool,
}

impl EventAgentRow {
    /// Returns whether the agent reported its start.
    pub fn has_acted(&self) -> bool {
        self.stage >= Stage::Started
    }

    /// Returns whether the agent started within [`ON_TIME_US`] of T.
    pub fn is_on_time(&self) -> bool {
        self.has_acted()
            && self
                .start_error_us
                .is_some_and(|us| us.saturating_abs() <= ON_TIME_US)
    }
}

/// Response of `GET /v1/events/{id}/agents`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EventAgentsPage {
    /// The agents, in ascending order of id.
    pub agents: Vec<EventAgentRow>,
    /// The value of `after` for the next page, if there is one.
    pub next: Option<AgentId>,
}

/// Counters that measure the accuracy of the latency predictions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PredictionCounts {
    /// Number of agents with both a prediction and a measurement.
    pub measured: u64,
    /// Number of agents whose message arrived within 50 ms of the predicted time. The prediction
    /// SLO uses this count.
    pub arrival_within_50ms: u64,
    /// Number of agents whose processing time was within 50 ms of the prediction. No SLO applies to
    /// this count.
    pub work_within_50ms: u64,
}

/// The event state to wait for in a long-poll request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Until {
    /// The quorum is decided. Stragglers may be missing from the counts.
    Decided,
    /// Every agent has answered, or the event's deadline has passed.
    #[default]
    Complete,
}

impl Until {
    /// Returns the value of the `until` query parameter.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Decided => "decided",
            Self::Complete => "complete",
        }
    }

    /// Returns whether the event has reached this state. A cancelled event does so with its
    /// summary.
    pub fn is_reached(self, report: &EventReport) -> bool {
        report.has_summary || report.state == self.name()
    }
}

/// A histogram bucket of release times, in microseconds relative to T. Negative values are before
/// T.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseErrorRow {
    /// Lower bound. Absent for the first bucket.
    pub from_us: Option<i64>,
    /// Upper bound. Absent for the last bucket.
    pub to_us: Option<i64>,
    pub count: u64,
}

/// Counts for one agent class in an event report. `enrolled = ready + conflict + transit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventClassRow {
    /// The agent class.
    pub class: AgentClass,
    /// Number of agents enrolled at dispatch.
    pub enrolled: u64,
    /// Number of agents that released.
    pub ready: u64,
    /// Number of agents that were armed after T. They are included in `ready`.
    pub late: u64,
    /// Number of agents that answered CONFLICT.
    pub conflict: u64,
    /// Number of agents that reported neither a start nor a conflict.
    pub transit: u64,
}

/// Query parameters of the event list.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListParams {
    pub limit: Option<usize>,
}

/// Query parameters. `force=true` starts the event even if its target time T is too soon for the
/// required lead time.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartParams {
    #[serde(default)]
    pub force: bool,
}

/// Query parameters of the event report.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportParams {
    /// How long to wait, in milliseconds; at most one minute.
    #[serde(default)]
    pub wait_ms: u64,
    /// The state to wait for.
    #[serde(default)]
    pub until: Until,
}

/// Query parameters of a page of agents.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AgentsParams {
    /// The `next` value of the previous page.
    pub after: Option<u64>,
    /// From 1 to 5,000.
    pub limit: Option<usize>,
}
