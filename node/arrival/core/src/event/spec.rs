//! Event definition: the action, its target time, the selected agents and the creator's signature.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec;
use mesh30k_ledger::keys::{self, PublicKey, SecretKey, Signature};
use mesh30k_ledger::signing::{ChainContext, Domain, signing_hash};
use mesh30k_ledger::types::{AgentClass, AgentId, Capabilities, ClusterId, Hash, NodeId, Scope};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::time::MeshTimeUs;
use mesh30k_types::wire::context_digest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::id::EventId;
use super::session::Session;

/// Maximum payload size of an event, in bytes. Larger data travels as a blob that the payload
/// references by hash.
pub const MAX_PAYLOAD_LEN: usize = 64 * 1024;
/// Maximum value of [`Event::ttl_ms`].
const MAX_TTL_MS: u32 = 3_600_000;
/// Maximum value of [`Event::weight_milli`].
pub const MAX_WEIGHT_MILLI: u32 = 1_000_000;
/// Maximum time by which an event can be scheduled in advance, in microseconds (one day).
pub const MAX_AHEAD_US: i64 = 24 * 3_600 * 1_000_000;

/// Maximum number of agents that an event may list by id. Select larger sets by scope, class and
/// capabilities.
pub const MAX_NAMED_AGENTS: usize = 4_096;
/// Maximum length of [`Event::names`].
pub const MAX_NAMES: usize = 64;

/// The method for making agents act at the target time T.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub enum Strategy {
    /// Prepare early, then release at the target time on the agent's own clock.
    Hold,
    /// Send the event one median latency before the target time, and release as soon as the work is
    /// done.
    Throw,
    /// Do not synchronise. The target time is the send time, and each agent answers as soon as it
    /// can.
    AtOnce,
}

/// The category of an event, used for filtering and auditing. It grants no permissions.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub enum Verb {
    Observe,
    Orient,
    Decide,
    Act,
    Record,
    Sync,
}

/// The lowest tree level that an event reaches.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub enum Reach {
    /// The event reaches the agents.
    #[default]
    Agents,
    /// The event stops at the cluster leads, which report how many of their agents are available.
    Clusters,
    /// The event stops at the sector coordinators. They count an agent as available if its cluster
    /// has reported recently.
    Sectors,
}

/// A set of agent classes.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ClassSet(pub u8);

impl ClassSet {
    /// All classes except humans. This is the default for a cascade.
    pub const MACHINES: Self = Self(0b01_1111);
    /// Every class.
    pub const ALL: Self = Self(0b11_1111);

    /// Creates a set of the given classes.
    pub fn of(classes: &[AgentClass]) -> Self {
        Self(classes.iter().fold(0, |bits, class| bits | bit(*class)))
    }

    /// Returns whether the set contains `class`.
    pub fn contains(self, class: AgentClass) -> bool {
        self.0 & bit(class) != 0
    }
}

fn bit(class: AgentClass) -> u8 {
    1_u8.checked_shl(u32::try_from(class_index(class)).unwrap_or(0))
        .unwrap_or(0)
}

/// All classes, in the order of [`class_index`].
pub const CLASSES: [AgentClass; 6] = [
    AgentClass::A,
    AgentClass::B,
    AgentClass::C,
    AgentClass::D,
    AgentClass::E,
    AgentClass::F,
];

/// Returns the index of a class in all per-class tables.
pub const fn class_index(class: AgentClass) -> usize {
    match class {
        AgentClass::A => 0,
        AgentClass::B => 1,
        AgentClass::C => 2,
        AgentClass::D => 3,
        AgentClass::E => 4,
        AgentClass::F => 5,
    }
}

/// An unsigned request for a set of agents to act at the same instant.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Event {
    pub id: EventId,
    /// The public key that signs the event.
    pub origin: PublicKey,
    /// The target time T at which agents release their results.
    pub target: MeshTimeUs,
    pub strategy: Strategy,
    /// Whether a release has side effects beyond the answer. If so, an agent does not release
    /// unless it is ARMED by the target time.
    pub effects: bool,
    pub kind: Verb,
    /// Weight of the work, in thousandths. Each 1,000 adds half of the base processing time.
    pub weight_milli: u32,
    /// The input for the agents.
    pub payload: Vec<u8>,
    pub classes: ClassSet,
    /// Bit mask of the capabilities required of each agent.
    pub capabilities: u64,
    /// Priority, from 0 (background) to 3 (urgent).
    pub priority: u8,
    /// Time by which the event's creator needs the summary.
    pub deadline: MeshTimeUs,
    /// How long late answers are accepted after the target time, in milliseconds. They lead to a
    /// corrected summary.
    pub ttl_ms: u32,
    /// The part of the mesh that the event targets.
    pub scope: Scope,
    /// Restricts the event to these agents within `scope`, in ascending order. An empty list
    /// selects all agents in the scope.
    pub agents: Vec<AgentId>,
    /// The lowest tree level that the event reaches.
    pub reach: Reach,
    /// If not empty, an agent takes part only if it has one of these names. Its host checks this,
    /// because agent ids are reused.
    pub names: Vec<AgentName>,
    /// Hosts tell programs to prepare this long before the target time, or at once if that time has
    /// passed.
    pub prepare_ms: u32,
    /// The node that starts the action, if it also contacts the hosts of attached agents directly.
    /// Hosts accept direct orders from no other node.
    pub orchestrator: Option<NodeId>,
    /// The orchestrator cancels the event unless this many agents are ready shortly before the
    /// target time. Zero means no minimum.
    pub minimum: u32,
    /// The files to which the agents switch at the target time.
    pub context: Option<ContextRef>,
}

/// A shared context: files that hosts fetch before the target time.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ContextRef {
    /// The blob that describes the files.
    pub tree: BlobRef,
    /// A node that stores the files.
    pub source: NodeId,
    /// The size of the files, from which the planner estimates the time to fetch them.
    pub bytes: u64,
}

/// Error returned when an event fails validation.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum InvalidEvent {
    /// A field exceeds its limit.
    #[error("event {field} is {value}, the limit is {limit}")]
    Limit {
        field: &'static str,
        value: u64,
        limit: u64,
    },
    /// The payload is too large.
    #[error(
        "event payload has {bytes} bytes, the limit is {limit}; store larger data as a blob and \
         reference it by hash"
    )]
    PayloadTooLarge { bytes: u64, limit: u64 },
    /// No class is selected.
    #[error("event selects no agent class")]
    NoClasses,
    /// The summary deadline is before the target time.
    #[error("event deadline {deadline} is before its target {target}")]
    DeadlineBeforeTarget {
        deadline: MeshTimeUs,
        target: MeshTimeUs,
    },
    /// The named agents are not in ascending order or contain a duplicate.
    #[error(
        "event agents must be listed in ascending order; agent {0} is duplicated or out of order"
    )]
    AgentsOutOfOrder(AgentId),
    /// An action does not use the hold strategy.
    #[error(
        "a cascade or broadcast must use the hold strategy, so that no program acts before the \
         target time"
    )]
    ActionNotHeld,
    /// An action would select agents that cannot take part.
    #[error(
        "a cascade or broadcast must require the capability `actuate`, or `attached` if it \
         switches a context"
    )]
    NotForSubscribers,
    /// A context switch names no agent.
    #[error("an event that switches a context must select its agents by name; add `--to NAME`")]
    ContextWithoutNames,
    /// A question has a field that applies only to actions.
    #[error("only a cascade or broadcast can have a minimum, a context or an orchestrator")]
    NotAnAction,
    /// The event was submitted to another node than the one that planned it.
    #[error("the event was planned by node {0}; start it there, or plan it again on this node")]
    OtherOrchestrator(NodeId),
    /// The event is signed for another chain.
    #[error("event is for chain {found}, this is chain {expected}")]
    ForeignChain {
        /// Digest of the event's chain.
        found: Hash,
        expected: Hash,
    },
    /// The signing session expires before the target time.
    #[error(
        "event session ended at {expires}, before the event's target {target}; open a new session"
    )]
    SessionExpired {
        expires: MeshTimeUs,
        target: MeshTimeUs,
    },
    /// The session's signature is invalid, or the session was issued for a key other than the
    /// event's signer.
    #[error(
        "event session of operator {0} has an invalid signature or was issued for a different key"
    )]
    ForgedSession(PublicKey),
    /// The signing key is not authorised to start events.
    #[error("event origin {0} is not an operator of this network")]
    NotAnOperator(PublicKey),
    /// The signature is invalid.
    #[error("event signature is not valid for its origin key")]
    Signature,
}

impl Event {
    /// Validates every field.
    pub fn check(&self) -> Result<(), InvalidEvent> {
        if self.payload.len() > MAX_PAYLOAD_LEN {
            let bytes = self.payload.len() as u64;
            let limit = MAX_PAYLOAD_LEN as u64;
            return Err(InvalidEvent::PayloadTooLarge { bytes, limit });
        }

        let limits = [
            (
                "weight",
                u64::from(self.weight_milli),
                u64::from(MAX_WEIGHT_MILLI),
            ),
            ("priority", u64::from(self.priority), 3),
            (
                "classes",
                u64::from(self.classes.0),
                u64::from(ClassSet::ALL.0),
            ),
            ("ttl_ms", u64::from(self.ttl_ms), u64::from(MAX_TTL_MS)),
            (
                "number of named agents",
                self.agents.len() as u64,
                MAX_NAMED_AGENTS as u64,
            ),
            (
                "number of agent names",
                self.names.len() as u64,
                MAX_NAMES as u64,
            ),
        ];
        for (field, value, limit) in limits {
            if value > limit {
                return Err(InvalidEvent::Limit {
                    field,
                    value,
                    limit,
                });
            }
        }

        if self.classes.0 == 0 {
            return Err(InvalidEvent::NoClasses);
        }
        let pairs = self.agents.iter().zip(self.agents.iter().skip(1));
        if let Some((_, agent)) = pairs.into_iter().find(|(before, after)| before >= after) {
            return Err(InvalidEvent::AgentsOutOfOrder(*agent));
        }
        if self.deadline < self.target {
            return Err(InvalidEvent::DeadlineBeforeTarget {
                deadline: self.deadline,
                target: self.target,
            });
        }

        if self.is_action() {
            return self.check_action();
        }
        if self.minimum > 0 || self.context.is_some() || self.orchestrator.is_some() {
            return Err(InvalidEvent::NotAnAction);
        }
        Ok(())
    }

    fn check_action(&self) -> Result<(), InvalidEvent> {
        if self.reach == Reach::Agents && self.strategy != Strategy::Hold {
            return Err(InvalidEvent::ActionNotHeld);
        }
        if self.context.is_some() && self.names.is_empty() {
            return Err(InvalidEvent::ContextWithoutNames);
        }
        // A plain program needs no event handler for a context switch.
        let required = if self.context.is_some() {
            Capabilities::ATTACHED
        } else {
            Capabilities::ACTUATE
        };
        if self.capabilities & required.0 == 0 {
            return Err(InvalidEvent::NotForSubscribers);
        }
        Ok(())
    }

    /// Sets the summary's deadline to `timeout_us` after the target time. Late answers are accepted
    /// for at least three times as long, up to one hour.
    pub fn set_timeout(&mut self, timeout_us: i64) {
        self.deadline = self.target.plus_us(timeout_us);
        let ttl_ms = u32::try_from(timeout_us.saturating_mul(3) / 1_000).unwrap_or(u32::MAX);
        self.ttl_ms = self.ttl_ms.max(ttl_ms).min(MAX_TTL_MS);
    }

    /// Returns whether the event selects an agent with this id, class, capabilities and cluster.
    pub fn selects(
        &self,
        agent: AgentId,
        class: AgentClass,
        capabilities: u64,
        cluster: ClusterId,
    ) -> bool {
        self.scope.covers(agent, cluster)
            && self.classes.contains(class)
            && capabilities & self.capabilities == self.capabilities
            && (self.agents.is_empty() || self.agents.binary_search(&agent).is_ok())
    }

    /// Returns whether the event is a cascade or a broadcast. Only these make programs act.
    pub const fn is_action(&self) -> bool {
        matches!(self.kind, Verb::Act | Verb::Record)
    }

    /// Returns the event's expiry time. Answers after this time no longer change the summary.
    pub fn expires(&self) -> MeshTimeUs {
        self.target
            .plus_us(i64::from(self.ttl_ms).saturating_mul(1_000))
            .max(self.deadline)
    }

    /// Sets `origin` to the public key of `key` and signs the event.
    pub fn sign(self, context: &ChainContext, key: &SecretKey) -> SignedEvent {
        self.sign_in(context, key, None)
    }

    /// Signs the event with a session key. `session` is the operator's authorisation for that key.
    pub fn sign_by_session(
        self,
        context: &ChainContext,
        key: &SecretKey,
        session: Session,
    ) -> SignedEvent {
        self.sign_in(context, key, Some(session))
    }

    fn sign_in(
        mut self,
        context: &ChainContext,
        key: &SecretKey,
        session: Option<Session>,
    ) -> SignedEvent {
        self.origin = key.public();
        let signature = key.sign(self.signing_hash(context).as_bytes());
        self.with_signature(context, session, signature)
    }

    /// Returns the hash that `origin` signs.
    pub fn signing_hash(&self, context: &ChainContext) -> Hash {
        signing_hash(Domain::Event, context, &codec::encode(self))
    }

    /// Attaches a signature over [`Self::signing_hash`] that was made elsewhere, such as in
    /// ssh-agent.
    #[must_use]
    pub fn with_signature(
        self,
        context: &ChainContext,
        session: Option<Session>,
        signature: Signature,
    ) -> SignedEvent {
        SignedEvent {
            chain: context_digest(context),
            session: session.map(Box::new),
            event: self,
            signature,
        }
    }
}

/// An event with its creator's signature. Every hop verifies it before acting on it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct SignedEvent {
    /// Digest of the event's chain. It serves only to give a clear error if the event belongs to
    /// another chain.
    pub chain: Hash,
    /// The session that authorises the signing key, or `None` if an operator key signed directly.
    pub session: Option<Box<Session>>,
    pub event: Event,
    /// The signature of `origin` over the canonical bytes, in [`Domain::Event`].
    pub signature: Signature,
}

impl SignedEvent {
    /// Returns the key that authorises the event: the operator that granted the session, or else
    /// the signer.
    pub fn authority(&self) -> PublicKey {
        self.session
            .as_ref()
            .map_or(self.event.origin, |session| session.operator)
    }

    /// Verifies the event, cheapest checks first: field limits, then chain and authorisation, then
    /// signatures.
    pub fn verify(
        &self,
        context: &ChainContext,
        operators: &[PublicKey],
    ) -> Result<(), InvalidEvent> {
        self.event.check()?;

        let expected = context_digest(context);
        if self.chain != expected {
            return Err(InvalidEvent::ForeignChain {
                found: self.chain,
                expected,
            });
        }

        let operator = self.authority();
        if !operators.contains(&operator) {
            return Err(InvalidEvent::NotAnOperator(operator));
        }
        if let Some(session) = &self.session {
            session.check(context, &self.event)?;
        }

        let hash = signing_hash(Domain::Event, context, &codec::encode(&self.event));
        if keys::verify(&self.event.origin, hash.as_bytes(), &self.signature) {
            Ok(())
        } else {
            Err(InvalidEvent::Signature)
        }
    }
}
