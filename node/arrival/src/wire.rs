//! Wire format of the "event" lane: messages and their codec. New enum variants may only be
//! appended.

use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use mesh30k_arrival_core::event::{
    DirectOrder, DownMessage, EventId, HostMessage, HostReply, LeadTimeReport, Probe, UpMessage,
};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::signing::{ChainContext, Domain};
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, Scope, SectorId};
use mesh30k_membership_core::lead::Tenure;
use mesh30k_types::wire::{EnvelopeCodec, MAX_BODY_BYTES, Seen, SeenIds, WireError};

use super::refusal::Refusal;
use super::view::Now;

/// Default time to live of a message. If the message carries an event, it stays valid at least
/// until the event expires.
const MESSAGE_TTL_US: i64 = 10_000_000;
/// Number of message ids kept for deduplication. This covers a few seconds of the busiest cluster
/// lead's traffic.
const SEEN_MAX: usize = 16_384;

/// The number of agents that gave one particular answer.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct AnswerCount {
    /// The answer text.
    pub(super) answer: String,
    pub(super) count: u32,
}

/// The answers of one host's agents to one event.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct EventAnswers {
    pub(super) event: EventId,
    pub(super) groups: Vec<AnswerGroup>,
}

/// One answer and the agents that gave it. A standby's answer is listed under its primary. Only the
/// first answer per primary counts.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct AnswerGroup {
    pub(super) answer: String,
    pub(super) slots: Vec<AgentId>,
}

/// A cluster lead's latency estimate for one agent. The agent's host reports it in heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Estimate {
    pub(super) agent: AgentId,
    /// Median of network delay plus processing time, in microseconds.
    pub(super) median_us: u32,
    /// Distance from the median to the 90th percentile, in microseconds.
    pub(super) spread_us: u32,
}

/// A message on the "event" lane.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub enum Message {
    /// Sent down the tree to a sector coordinator or a cluster lead.
    Down { child: Scope, message: DownMessage },
    /// Sent up the tree by a cluster lead (with `tenure`) or a coordinator (without). The envelope
    /// of a summary is signed. Cluster leads send their lead-time reports as `LeadTimes` instead.
    Up {
        tenure: Option<Tenure>,
        message: UpMessage,
        answers: Vec<AnswerCount>,
    },
    /// Sent by a cluster lead to a host.
    Host {
        cluster: ClusterId,
        tenure: Tenure,
        message: HostMessage,
    },
    /// Sent by a host to a cluster lead. Unsigned, because the connection is authenticated and the
    /// reply is not forwarded.
    Reply {
        reply: HostReply,
        said: Vec<EventAnswers>,
    },
    /// A batch of items between a cluster lead and a host.
    Bundle { items: Vec<Bundled> },
    /// Subscribes temporarily to a sector's lead-time reports. `wants_report` means that the sender
    /// has no report yet and wants one immediately.
    Watch {
        sector: SectorId,
        wants_report: bool,
    },
    /// A batch of lead-time reports from one cluster lead to a coordinator. Without batching, these
    /// reports would make up most of an idle mesh's traffic.
    LeadTimes { reports: Vec<ClusterLeadTimes> },
    /// Sent by an orchestrator to a host of attached agents.
    Direct(Box<DirectOrder>),
}

/// A frequent message between cluster leads and hosts that can be batched.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub enum Bundled {
    /// A clock probe from a cluster lead to some of a host's agents.
    Probe { tenure: Tenure, probe: Probe },
    /// A host's reply, like [`Message::Reply`] but without answers to questions.
    Answers(HostReply),
    /// A cluster lead's latency estimates for a host's agents.
    Estimates {
        cluster: ClusterId,
        tenure: Tenure,
        estimates: Vec<Estimate>,
    },
    /// A copy of the answers of attached agents, for the event's orchestrator.
    DirectAnswers(HostReply),
}

/// A cluster's lead-time report, with the fencing token and rank of the sender's lease.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct ClusterLeadTimes {
    pub(super) tenure: Tenure,
    pub(super) report: Box<LeadTimeReport>,
}

impl Message {
    fn is_aggregate(&self) -> bool {
        matches!(
            self,
            Self::Up {
                message: UpMessage::Aggregate(_) | UpMessage::Progress(_),
                ..
            }
        )
    }

    fn expires_us(&self, now: &Now) -> i64 {
        let default_us = now.mesh.plus_us(MESSAGE_TTL_US).0;
        match self {
            Self::Down {
                message: DownMessage::Prepare(prepare),
                ..
            } => default_us.max(prepare.event.event.expires().0),
            Self::Host {
                message: HostMessage::Stage(signed),
                ..
            } => default_us.max(signed.event.expires().0),
            Self::Direct(order) => default_us.max(order.event.event.expires().0),
            _ => default_us,
        }
    }
}

/// A decoded and validated message.
#[derive(Debug)]
pub(super) struct DecodedMessage {
    pub(super) message: Message,
    /// The envelope's signer, for messages that must be signed.
    pub(super) signer: Option<PublicKey>,
}

/// Adds this lane's signatures and deduplication to the [`EnvelopeCodec`].
pub(super) struct MessageCodec {
    context: ChainContext,
    key: Arc<SecretKey>,
    envelopes: EnvelopeCodec,
    seen: SeenIds,
}

impl MessageCodec {
    /// Creates a codec for node `me` with its host key. `counter` must be random so that message
    /// ids do not repeat after a restart.
    pub(super) fn new(context: ChainContext, me: NodeId, key: SecretKey, counter: u32) -> Self {
        Self {
            context,
            key: Arc::new(key),
            envelopes: EnvelopeCodec::new(&context, me, counter),
            seen: SeenIds::new(SEEN_MAX),
        }
    }

    /// Sets the key that signs subsequent envelopes.
    pub(super) fn sign_with(&mut self, key: Arc<SecretKey>) {
        self.key = key;
    }

    /// Wraps a message in an envelope and encodes it.
    pub(super) fn seal(&mut self, now: &Now, message: &Message) -> Result<Bytes, WireError> {
        let expires = mesh30k_types::time::TimeUs(message.expires_us(now));
        let envelope = self.envelopes.seal(now.mesh, expires, encode(message));
        let envelope = if message.is_aggregate() {
            envelope.sign(Domain::FoldedAck, &self.context, &self.key)
        } else {
            envelope
        };
        Ok(Bytes::from(envelope.encode()?))
    }

    /// Decodes and validates a frame. Checks the size, version, format, chain and expiry, verifies
    /// any required signature, and rejects duplicates.
    pub(super) fn open(&mut self, now: &Now, bytes: &[u8]) -> Result<DecodedMessage, Refusal> {
        let envelope = self.envelopes.open(now.mesh, bytes)?;
        let message: Message = decode(&envelope.body, MAX_BODY_BYTES)?;
        let signer = if message.is_aggregate() {
            Some(envelope.signer(Domain::FoldedAck, &self.context)?)
        } else {
            None
        };
        match self.seen.insert(envelope.id, envelope.expires, now.mesh) {
            Seen::New => {}
            Seen::Duplicate | Seen::Expired => return Err(Refusal::Duplicate { id: envelope.id }),
        }
        Ok(DecodedMessage { message, signer })
    }
}
