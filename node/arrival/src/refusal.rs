//! Why messages and events are refused.

use mesh30k_core::council::InvalidMotion;
use mesh30k_core::event::{EventId, GatherError, InvalidEvent, PlanError};
use mesh30k_core::health::Restricted;
use mesh30k_core::lead::LeaseError;
use mesh30k_core::time::TimeUs;
use mesh30k_core::wire::{MessageId, WireError};
use mesh30k_ledger::codec::CodecError;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, Scope, SectorId, SpanMs};

/// Why a message from another node was dropped. Nothing is answered.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    /// The envelope.
    #[error("envelope refused: {0}")]
    Wire(#[from] WireError),
    /// The body.
    #[error("body is not canonical: {0}")]
    Body(#[from] CodecError),
    /// The peer speaks only other versions.
    #[error("the peer knows only protocol versions {versions:?}")]
    OldPeer { versions: Vec<u16> },
    /// Seen before.
    #[error("message {id} was seen before")]
    Duplicate { id: MessageId },
    /// The sender is not on the ledger.
    #[error("node {node} is not on the ledger here")]
    Stranger { node: NodeId },
    /// An event that may not be acted on.
    #[error("event {event} refused: {source}")]
    Event { event: EventId, source: InvalidEvent },
    /// An event whose time is over.
    #[error("event {event} expired {late_us} us ago")]
    EventExpired { event: EventId, late_us: i64 },
    /// For a part of the tree this node does not answer for.
    #[error("this node does not answer for {scope}")]
    NotHere { scope: Scope },
    /// The sender is not who answers for that part of the tree.
    #[error("node {node} is not the coordinator of sector {sector}")]
    NotCoordinator { node: NodeId, sector: SectorId },
    /// The sender does not hold the cluster's lease.
    #[error("node {node} may not act for cluster {cluster}: {source}")]
    NotLead { node: NodeId, cluster: ClusterId, source: LeaseError },
    /// A summary of a lead without its right, or of a cluster's or coordinator's claim that makes no sense.
    #[error("a message about {scope} came without the right to send it")]
    NoRight { scope: Scope },
    /// A summary signed by another key than the ledger has for the sender.
    #[error("summary by node {node} is signed by {key}, which is not its key")]
    WrongSigner { node: NodeId, key: PublicKey },
    /// A host speaks for another one.
    #[error("node {node} speaks as host {host}")]
    NotHost { node: NodeId, host: NodeId },
    /// A lead addresses an agent that is not in its cluster.
    #[error("agent {agent} is not in cluster {cluster}")]
    ForeignAgent { agent: AgentId, cluster: ClusterId },
    /// More answers than agents that released.
    #[error("{said} answers to event {event} by {released} agents")]
    Answers { event: EventId, said: u64, released: u64 },
    /// A bounded table has no room.
    #[error("{what} is full at {limit}")]
    Full { what: &'static str, limit: usize },
}

impl Refusal {
    /// A short constant name, for counters.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Wire(WireError::WrongChain { .. }) => "wrong_chain",
            Self::Wire(WireError::Expired { .. }) => "expired",
            Self::Wire(WireError::BadSignature { .. } | WireError::Unsigned { .. }) => "signature",
            Self::Wire(WireError::UnknownVersion { .. }) | Self::OldPeer { .. } => "version",
            Self::Wire(_) | Self::Body(_) => "malformed",
            Self::Duplicate { .. } => "duplicate",
            Self::Stranger { .. } => "stranger",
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
            Self::Full { .. } => "full",
        }
    }
}

/// Why an event was not started, or not planned.
#[derive(Debug, thiserror::Error)]
pub enum EventError {
    /// By itself, whoever is to act on it.
    #[error(transparent)]
    Event(InvalidEvent),
    /// Everything about it is over.
    #[error("event expired {} ago", SpanMs(.late_ms.unsigned_abs()))]
    Expired { late_ms: i64 },
    /// T has passed.
    #[error("event target is {} in the past", SpanMs(.past_ms.unsigned_abs()))]
    InPast { past_ms: i64 },
    /// T is too far away to be held.
    #[error("event target is {} ahead, at most {} are accepted", SpanMs(.ahead_ms.unsigned_abs()), SpanMs(.limit_ms.unsigned_abs()))]
    TooFarAhead { ahead_ms: i64, limit_ms: i64 },
    /// T is nearer than the mesh needs.
    #[error(
        "insufficient lead: needs {needs_ms} ms, has {has_ms} ms; earliest T is {}, predicted hit rate at the asked T is {predicted_hit_ppm} ppm",
        TimeUs(*earliest_us)
    )]
    InsufficientLead { needs_ms: i64, has_ms: i64, earliest_us: i64, predicted_hit_ppm: u32 },
    /// It means nobody.
    #[error("event selects no agent, at least 1 is needed; scope, classes, capabilities and names must leave one")]
    EmptySet,
    /// A council out of its bounds.
    #[error(transparent)]
    Motion(#[from] InvalidMotion),
    /// A council of nobody.
    #[error("none of the agents meant has a program attached now; attach one with `mesh30k agent attach`")]
    NoProgram,
    /// It names agents that are not on the ledger.
    #[error("event names {unknown} agents that are not on the ledger, the first is agent {first}; 0 are allowed")]
    UnknownAgents { first: AgentId, unknown: u64 },
    /// This node orchestrates as many events as it can keep.
    #[error("{under_way} events are under way from this node, the limit is {limit}; wait for one to end")]
    TooMany { under_way: usize, limit: usize },
    /// A gather is asked for out of its bounds.
    #[error("gather {0}")]
    Gather(#[from] GatherError),
    /// It was started before.
    #[error("event {0} was started before")]
    Duplicate(EventId),
    /// Everybody it means is frozen.
    #[error("all {agents} agents the event selects are frozen")]
    Frozen { agents: u64 },
    /// The mode forbids it, or everybody it means is behind a breaker.
    #[error(transparent)]
    Restricted(#[from] Restricted),
    /// The tree below does not stand yet.
    #[error("the mesh is not ready: {reason}")]
    NotReady { reason: String },
    /// A word that stands for nothing.
    #[error("{field} is {found:?}; it may be {expected}")]
    Word { field: &'static str, found: String, expected: &'static str },
    /// The arrival thread has more to do than it can, or is gone.
    #[error("the node is too busy to take the event; try again")]
    Busy,
    /// The ledger can't be read.
    #[error("the ledger can't be read")]
    State(#[from] StateError),
}

impl EventError {
    /// A short constant name, for counters.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Event(error) => spec_name(error),
            Self::Expired { .. } => "start_expired",
            Self::InPast { .. } => "start_in_past",
            Self::TooFarAhead { .. } => "start_too_far_ahead",
            Self::InsufficientLead { .. } => "start_insufficient_lead",
            Self::EmptySet | Self::NoProgram => "start_empty_set",
            Self::Motion(_) => "start_limit",
            Self::UnknownAgents { .. } => "start_unknown_agents",
            Self::TooMany { .. } => "start_too_many",
            Self::Duplicate(_) => "start_duplicate",
            Self::Frozen { .. } => "start_frozen",
            Self::Restricted(_) => "start_restricted",
            Self::NotReady { .. } => "start_not_ready",
            Self::Word { .. } | Self::Gather(_) => "start_words",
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
        InvalidEvent::NoClasses => "start_empty_set",
        InvalidEvent::DeadlineBeforeTarget { .. } => "start_deadline",
        InvalidEvent::AgentsOutOfOrder(_) => "start_agents_out_of_order",
        InvalidEvent::ForeignChain { .. } => "start_foreign_chain",
        InvalidEvent::SessionExpired { .. } => "start_session_expired",
        InvalidEvent::ForgedSession(_) => "start_forged_session",
    }
}

impl From<InvalidEvent> for EventError {
    fn from(error: InvalidEvent) -> Self {
        match error {
            // No class means no agent.
            InvalidEvent::NoClasses => Self::EmptySet,
            error => Self::Event(error),
        }
    }
}

impl From<PlanError> for EventError {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::InsufficientLead { needs_ms, has_ms, earliest, predicted_hit } => Self::InsufficientLead {
                needs_ms,
                has_ms,
                earliest_us: earliest.0,
                predicted_hit_ppm: ppm(predicted_hit),
            },
            PlanError::Nobody => {
                Self::NotReady { reason: "no coordinator has reported what its sector needs yet".to_owned() }
            }
        }
    }
}

/// A share of one in parts per million.
pub(super) fn ppm(share: f64) -> u32 {
    (share.clamp(0.0, 1.0) * 1e6).round() as u32
}
