//! Errors for refused messages and events.

use mesh30k_api::events::Recipient;
use mesh30k_arrival_core::event::{EventId, InvalidEvent, PlanError, UnknownQuestion};
use mesh30k_ledger::codec::CodecError;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, Scope, SectorId, SpanMs};
use mesh30k_membership_core::health::Restricted;
use mesh30k_membership_core::lead::LeaseError;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::time::TimeUs;
use mesh30k_types::wire::{MessageId, WireError};

/// Reason for dropping a message from another node. The sender gets no error reply.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    /// The envelope is invalid.
    #[error("invalid envelope: {0}")]
    Wire(#[from] WireError),
    /// The body could not be decoded.
    #[error("body is not canonical: {0}")]
    Body(#[from] CodecError),
    /// The message was already received.
    #[error("duplicate message {id}")]
    Duplicate { id: MessageId },
    /// The sender is not registered on the ledger.
    #[error("node {node} is not registered in the local ledger")]
    UnregisteredNode { node: NodeId },
    /// The event failed validation.
    #[error("event {event} refused: {source}")]
    Event {
        event: EventId,
        source: InvalidEvent,
    },
    /// The event has expired.
    #[error("event {event} expired {late_us} us ago")]
    EventExpired { event: EventId, late_us: i64 },
    /// This node is not the coordinator or cluster lead for the message's subtree.
    #[error("this node is not responsible for {scope}")]
    NotHere { scope: Scope },
    /// The sender is not the sector's coordinator.
    #[error("node {node} is not the coordinator of sector {sector}")]
    NotCoordinator { node: NodeId, sector: SectorId },
    /// The sender does not hold the cluster's lease.
    #[error("node {node} may not act for cluster {cluster}: {source}")]
    NotLead {
        node: NodeId,
        cluster: ClusterId,
        source: LeaseError,
    },
    /// The sender is not authorised to send this message for this scope, or the message type is not
    /// valid for the scope.
    #[error("sender is not authorised to send this message for {scope}")]
    NoRight { scope: Scope },
    /// The summary's signing key is not the sender's registered host key.
    #[error("summary from node {node} is signed by {key}, which is not its host key")]
    WrongSigner { node: NodeId, key: PublicKey },
    /// A host's reply claims to come from another host.
    #[error("node {node} claims to be host {host}")]
    NotHost { node: NodeId, host: NodeId },
    /// A cluster lead addressed an agent outside its cluster.
    #[error("agent {agent} is not in cluster {cluster}")]
    ForeignAgent { agent: AgentId, cluster: ClusterId },
    /// The reply has more answers than released results.
    #[error("reply has {said} answers to event {event}, but only {released} agents released")]
    Answers {
        event: EventId,
        said: u64,
        released: u64,
    },
    /// A batch has more items than a correct sender puts in one message.
    #[error("batch has {items} items, but the limit is {limit}; the sender must split it")]
    Oversized { items: usize, limit: usize },
    /// A bounded table is full.
    #[error("{what} is full (limit {limit})")]
    Full { what: &'static str, limit: usize },
}

impl Refusal {
    /// Returns the counter label for this refusal.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Wire(WireError::WrongChain { .. }) => "wrong_chain",
            Self::Wire(WireError::Expired { .. }) => "expired",
            Self::Wire(WireError::BadSignature { .. } | WireError::Unsigned { .. }) => "signature",
            Self::Wire(WireError::UnknownVersion { .. }) => "version",
            Self::Wire(_) | Self::Body(_) => "malformed",
            Self::Duplicate { .. } => "duplicate",
            Self::UnregisteredNode { .. } => "stranger",
            Self::Event { .. } => "event",
            Self::EventExpired { .. } => "event_expired",
            Self::NotHere { .. } => "not_here",
            Self::NotCoordinator { .. } => "not_coordinator",
            Self::NotLead { .. } => "not_lead",
            Self::NoRight { .. } => "no_right",
            Self::WrongSigner { .. } => "wrong_signer",
            Self::NotHost { .. } => "not_host",
            Self::ForeignAgent { .. } => "foreign_agent",
            Self::Answers { .. } => "answers",
            Self::Oversized { .. } => "oversized",
            Self::Full { .. } => "full",
        }
    }
}

/// Error returned when an event cannot be planned or started.
#[derive(Debug, thiserror::Error)]
pub enum EventError {
    /// The event itself is invalid, so every node would refuse it.
    #[error(transparent)]
    Event(InvalidEvent),
    /// The event has expired.
    #[error("event expired {} ago", SpanMs(.late_ms.unsigned_abs()))]
    Expired { late_ms: i64 },
    /// The target time has passed.
    #[error("event target is {} in the past", SpanMs(.past_ms.unsigned_abs()))]
    InPast { past_ms: i64 },
    /// The target time is too far in the future.
    #[error("event target is {} ahead, the limit is {}", SpanMs(.ahead_ms.unsigned_abs()), SpanMs(.limit_ms.unsigned_abs()))]
    TooFarAhead { ahead_ms: i64, limit_ms: i64 },
    /// The target time is too soon for the mesh's required lead time.
    #[error(
        "insufficient lead time: needs {needs_ms} ms, has {has_ms} ms; the earliest target time is \
         {}, and the predicted hit rate at the requested time is {predicted_hit_ppm} ppm",
        TimeUs(*earliest_us)
    )]
    InsufficientLead {
        needs_ms: i64,
        has_ms: i64,
        earliest_us: i64,
        predicted_hit_ppm: u32,
    },
    /// The event selects no agents.
    #[error("event selects no agent; widen its scope, classes, capabilities or agent list")]
    EmptySet,
    /// A context switch names an agent that is not an attached program.
    #[error(
        "agent {0} is not an attached program, so it has no context; see \
         `mesh30k mesh find --capability attached`"
    )]
    NotAttached(Recipient),
    /// The event names agents that are not on the ledger.
    #[error("event names {unknown} agents that are not on the ledger; the first is agent {first}")]
    UnknownAgents { first: AgentId, unknown: u64 },
    /// This node has reached its limit of concurrent events.
    #[error(
        "{under_way} events from this node are in progress, the limit is {limit}; wait for one to \
         finish"
    )]
    TooMany { under_way: usize, limit: usize },
    /// No agent in the mesh subscribes to events.
    #[error(
        "no agent subscribes to events; attach one with \
         `mesh30k agent attach NAME --on-event -- COMMAND`"
    )]
    NoSubscriber,
    /// No attached agent has this name.
    #[error("no agent is named {0}; see `mesh30k mesh find --capability attached --state any`")]
    UnknownName(Recipient),
    /// The agent exists, but takes no actions.
    #[error(
        "agent {0} does not subscribe to events; attach it with --on-event, or give it an SDK \
         event handler"
    )]
    NotSubscribed(Recipient),
    /// The minimum can never be met.
    #[error(
        "the minimum is {minimum} agents, but the event selects only {selected}; lower it or \
         select more agents"
    )]
    MinimumTooHigh { minimum: u32, selected: u32 },
    /// No agent could answer the event's question.
    #[error(transparent)]
    Question(#[from] UnknownQuestion),
    /// The event was already started.
    #[error("event {0} was already started")]
    Duplicate(EventId),
    /// All selected agents are frozen, or denied by the safety policy.
    #[error(
        "all {agents} selected agents are frozen or denied; see `mesh30k status` and \
         `mesh30k gov info policy`"
    )]
    Frozen { agents: u64 },
    /// The operating mode forbids the event, or circuit breakers isolate all selected agents.
    #[error(transparent)]
    Restricted(#[from] Restricted),
    /// The event tree has not formed yet.
    #[error("the mesh is not ready: {reason}")]
    NotReady { reason: String },
    /// A field has an unrecognised value.
    #[error("unknown {field} {found:?}; expected {expected}")]
    UnknownValue {
        field: &'static str,
        found: String,
        expected: &'static str,
    },
    /// The arrival thread is overloaded or has stopped.
    #[error("the node is too busy to accept the event; try again")]
    Busy,
    /// The ledger could not be read.
    #[error("failed to read the ledger")]
    State(#[from] StateError),
}

impl EventError {
    /// Returns the counter label for this error.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Event(error) => spec_name(error),
            Self::Expired { .. } => "start_expired",
            Self::InPast { .. } => "start_in_past",
            Self::TooFarAhead { .. } => "start_too_far_ahead",
            Self::InsufficientLead { .. } => "start_insufficient_lead",
            Self::EmptySet | Self::NoSubscriber | Self::NotSubscribed(_) | Self::NotAttached(_) => {
                "start_empty_set"
            }
            Self::MinimumTooHigh { .. } => "start_limit",
            Self::UnknownAgents { .. } | Self::UnknownName(_) => "start_unknown_agents",
            Self::TooMany { .. } => "start_too_many",
            Self::Duplicate(_) => "start_duplicate",
            Self::Frozen { .. } => "start_frozen",
            Self::Restricted(_) => "start_restricted",
            Self::NotReady { .. } => "start_not_ready",
            Self::UnknownValue { .. } | Self::Question(_) => "start_words",
            Self::Busy => "start_busy",
            Self::State(_) => "start_state",
        }
    }
}

const fn spec_name(error: &InvalidEvent) -> &'static str {
    match error {
        InvalidEvent::Signature => "start_signature",
        InvalidEvent::NotAnOperator(_) => "start_not_an_operator",
        InvalidEvent::PayloadTooLarge { .. } => "start_payload",
        InvalidEvent::Limit { .. } => "start_limit",
        InvalidEvent::ActionNotHeld
        | InvalidEvent::NotForSubscribers
        | InvalidEvent::ContextWithoutNames
        | InvalidEvent::OtherOrchestrator(_)
        | InvalidEvent::NotAnAction => "start_action",
        InvalidEvent::NoClasses => "start_empty_set",
        InvalidEvent::DeadlineBeforeTarget { .. } => "start_deadline",
        InvalidEvent::AgentsOutOfOrder(_) => "start_agents_out_of_order",
        InvalidEvent::ForeignChain { .. } => "start_foreign_chain",
        InvalidEvent::SessionExpired { .. } => "start_session_expired",
        InvalidEvent::ForgedSession(_) => "start_forged_session",
    }
}

impl From<EventError> for Failure {
    fn from(error: EventError) -> Self {
        let code = match error {
            EventError::State(error) => return error.into(),
            EventError::Frozen { .. } => FailureCode::Frozen,
            EventError::Event(InvalidEvent::NotAnOperator(_)) => FailureCode::Forbidden,
            EventError::EmptySet
            | EventError::NoSubscriber
            | EventError::UnknownName(_)
            | EventError::NotSubscribed(_)
            | EventError::UnknownAgents { .. } => FailureCode::NotFound,
            EventError::NotAttached(_) => FailureCode::Absent,
            EventError::Busy | EventError::TooMany { .. } => FailureCode::Busy,
            EventError::Restricted(_)
            | EventError::NotReady { .. }
            | EventError::InsufficientLead { .. } => FailureCode::Unavailable,
            EventError::Event(_)
            | EventError::Expired { .. }
            | EventError::InPast { .. }
            | EventError::TooFarAhead { .. }
            | EventError::MinimumTooHigh { .. }
            | EventError::Question(_)
            | EventError::Duplicate(_)
            | EventError::UnknownValue { .. } => FailureCode::Invalid,
        };

        Self::new(code, error.to_string())
    }
}

impl From<InvalidEvent> for EventError {
    fn from(error: InvalidEvent) -> Self {
        match error {
            // An empty class set selects no agents.
            InvalidEvent::NoClasses => Self::EmptySet,
            error => Self::Event(error),
        }
    }
}

impl From<PlanError> for EventError {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::InsufficientLead {
                needs_ms,
                has_ms,
                earliest,
                predicted_hit,
            } => Self::InsufficientLead {
                needs_ms,
                has_ms,
                earliest_us: earliest.0,
                predicted_hit_ppm: ppm(predicted_hit),
            },
            PlanError::NoAgents => Self::NotReady {
                reason: "no coordinator has reported its sector's lead times yet".to_owned(),
            },
        }
    }
}

/// Converts a fraction from 0 to 1 into parts per million.
pub(super) fn ppm(share: f64) -> u32 {
    (share.clamp(0.0, 1.0) * 1e6).round() as u32
}
