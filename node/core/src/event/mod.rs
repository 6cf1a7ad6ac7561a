//! The event tree: machines of orchestrator, coordinator, lead and agent, and what they tell each other. Pure.
//!
//! `docs/arrival-synchronisation.md` says what they are for and why they work. Parents of subtrees (the orchestrator, the
//! coordinator of a sector) are `parent.rs`, the lead of a cluster is `lead/`, an agent's part in one event is `slot.rs`.

mod aggregate;
mod agreement;
mod cascade;
mod gather;
mod hedge;
mod hop_delays;
mod id;
mod kind;
mod lead;
mod lead_time_report;
mod message;
mod miss;
mod params;
mod parent;
mod pipeline;
mod plan;
mod sample;
mod session;
mod slot;
mod spec;

pub use aggregate::{AggregatedAck, ConflictReport, MAX_CONFLICTS, Slowest, StateCounts, Tally};
pub use agreement::Agreement;
pub use cascade::{Cascade, CascadeForm, CascadeStep, Onward, StepResult};
pub use gather::{Advice, DEFAULT_READY_PPM, DEFAULT_WINDOW_US, GatherError, GatherOutcome, GatherRequest};
pub use hedge::{HedgeBudget, HedgeInputs, HedgePlan, hedge_plan};
pub use id::{EventId, EventIdError};
pub use kind::{EventKind, EventKindError, SUMMARY_AFTER};
pub use lead::{AgentLink, AgentView, AnswerFault, LeadAction, LeadCounters, LeadMachine, MAX_AGENTS};
pub use lead_time_report::{ClassLeadTime, HIT_GRID_MS, LeadTimeReport};
pub use message::{
    ARMED_ROUND_US, AgentAnswer, AnswerBody, ConflictKind, DownMessage, HostMessage, HostPrepare, HostReply, MAX_BATCH,
    Prepare, PrepareEntry, Probe, RightOrder, SlotRight, SlotRights, UpMessage,
};
pub use miss::{MissCause, miss_cause};
pub use params::ArrivalParams;
pub use parent::{Enrolment, MAX_CHILDREN, MAX_RUNS, ParentAction, ParentCounters, ParentMachine};
pub use pipeline::{FIRST_GATHER_US, MAX_STAGES, Pipeline, PipelineError, PipelineNext, gathered_text};
pub use plan::{DEFAULT_SURE_PPM, EVERYBODY_PPM, Plan, PlanError, PlanInputs, plan};
pub use sample::sample;
pub use session::Session;
pub use slot::{AgentSlot, Release, SlotState};
pub use spec::{
    CLASSES, ClassSet, Event, InvalidEvent, MAX_AHEAD_US, MAX_NAMED_AGENTS, MAX_PAYLOAD_LEN, MAX_WEIGHT_MILLI, Reach,
    SignedEvent, Strategy, Verb, class_index,
};
