//! The event tree: sans-IO state machines that make many agents act at the same instant.
//!
//! Agents differ in network delay, processing time and clock offset. An [`Event`] names a target
//! time T and a set of agents. With [`Strategy::Hold`], each agent starts work early, holds its
//! result and releases it at T on its own clock. Latency jitter then only changes how long an agent
//! waits, not when it acts. `docs/concepts/arrival-synchronisation.md` explains the algorithms.
//!
//! A *slot* is the work of one enrolled agent (the primary) in one event. If the primary is late, a
//! standby may do that work instead.
//!
//! # Main types
//!
//! - [`ParentMachine`]: the orchestrator (parent of all sectors) or a sector coordinator (parent of
//!   its cluster leads).
//! - [`LeadMachine`]: a cluster lead. It estimates each agent's clock and delays, schedules prepare
//!   messages and dispatches standbys.
//! - [`AgentSlot`]: one agent's progress in one event, from RECEIVED through ARMED to RELEASED.
//!
//! # Data flow
//!
//! A [`SignedEvent`] travels from the orchestrator through the coordinators and cluster leads to
//! the agents' hosts. The upper levels forward it immediately, and only the cluster leads schedule
//! their messages. Results travel back as an [`AggregatedAck`] per subtree. Each subtree also sends
//! a periodic [`LeadTimeReport`], from which [`plan()`] computes the earliest feasible T.
//! [`Preparation`] adds what programs need.
//!
//! The hosts of attached agents also get a [`DirectOrder`] from the orchestrator, so that they
//! depend on no third node.
//!
//! # Invariants
//!
//! - An agent releases a result at most once. With the hold strategy, it never does so before T on
//!   its own clock.
//! - If the event has side effects, a primary and its standby never both release, and an agent that
//!   was armed after T does not release.
//! - An event never waits for an agent. Rates count all agents enrolled at dispatch, including dead
//!   and frozen ones.
//! - An attached agent has no standby and is no standby. Its [`AgentOutcome`] never claims more
//!   than its host reported.

mod agent_progress;
mod aggregate;
mod agreement;
mod cascade;
mod direct;
mod hedge;
mod hop_delays;
mod host_paths;
mod id;
mod kind;
mod lead;
mod lead_time_report;
mod message;
mod milestone;
mod minimum;
mod miss;
mod outcome;
mod params;
mod parent;
mod plan;
mod preparation;
mod progress;
mod question;
mod resend;
mod sample;
mod schedule;
mod session;
mod slot;
mod spec;

pub use aggregate::{AggregatedAck, ConflictReport, MAX_CONFLICTS, Slowest, StateCounts, Tally};
pub use agreement::Agreement;
pub use cascade::{Cascade, CascadeForm, CascadeNext, CascadeStep, StepResult};
pub use direct::{Decision, DirectOrder, MAX_DIRECT_HOSTS};
pub use hedge::{HedgeBudget, HedgeInputs, HedgePlan, hedge_plan};
pub use host_paths::HostPaths;
pub use id::{EventId, EventIdError};
pub use kind::{EventKind, EventKindError, SUMMARY_AFTER};
pub use lead::{
    AgentLink, AgentView, AnswerFault, ClusterModel, LeadAction, LeadCounters, LeadMachine,
    MAX_AGENTS, Prober,
};
pub use lead_time_report::{ClassLeadTime, HIT_GRID_MS, LeadTimeReport};
pub use message::{
    ARMED_ROUND_US, AgentAnswer, AnswerBody, ConflictKind, DownMessage, HostMessage, HostPrepare,
    HostReply, MAX_BATCH, Prepare, PrepareEntry, Probe, RightCommand, SlotRight, SlotRights,
    UpMessage,
};
pub use milestone::Milestone;
pub use minimum::{MINIMUM_CHECK_US, MINIMUM_LEAD_US, Shortfall};
pub use miss::{MissCause, miss_cause};
pub use outcome::{AgentOutcome, MAX_MISS_TEXT_BYTES, Miss, MissReason, Stage};
pub use params::{ArrivalParams, MAX_RUNS};
pub use parent::{Enrolment, MAX_CHILDREN, ParentAction, ParentCounters, ParentMachine};
pub use plan::{ALL_AGENTS_PPM, DEFAULT_CONFIDENCE_PPM, Plan, PlanError, PlanInputs, plan};
pub use preparation::{Delivery, Preparation};
pub use progress::is_decided;
pub use question::{QuestionKind, UnknownQuestion};
pub use sample::sample;
pub use session::Session;
pub use slot::{AgentSlot, Release, SlotState};
pub use spec::{
    CLASSES, ClassSet, ContextRef, Event, InvalidEvent, MAX_AHEAD_US, MAX_NAMED_AGENTS, MAX_NAMES,
    MAX_PAYLOAD_LEN, MAX_WEIGHT_MILLI, Reach, SignedEvent, Strategy, Verb, class_index,
};

/// A prediction counts as accurate if the measured time is within this distance of the predicted
/// median.
pub const PREDICTED_WITHIN_US: f64 = 50_000.0;
