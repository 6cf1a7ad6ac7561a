//! Frames in the wire format of the "event" lane. Each frame is an envelope that holds the encoded answers of one
//! host's agents.

use anyhow::{Result, bail};
use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_arrival_core::event::{AgentAnswer, AnswerBody, EventId, HostReply};
use mesh30k_ledger::codec;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, ChainId, ClusterId, Hash, NodeId, SectorId};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};
use mesh30k_types::wire::{
    Envelope, Frame, Hlc, HlcClock, MAX_BODY_BYTES, MessageIdSource, Seen, SeenIds, context_digest,
};

/// Number of agents per cluster. This is also the maximum number of answers in a batch.
pub const CLUSTER_AGENTS: u64 = 30;
/// Number of message ids kept for deduplication, as in a real node.
const SEEN_MAX: usize = 16_384;
/// Message time to live, as in a real node.
const TTL_US: i64 = 10_000_000;

/// Encodes and decodes frames in the same way as a node.
pub struct FrameCodec {
    chain: Hash,
    ids: MessageIdSource,
    hlc: HlcClock,
    seen: SeenIds,
}

impl FrameCodec {
    /// Creates the codec of one node.
    ///
    /// # Errors
    /// Does not fail in practice, because the chain name is a valid constant.
    pub fn new(node: NodeId) -> Result<Self> {
        let context = ChainContext { chain: ChainId::new("bench")?, genesis: Hash([7; 32]) };
        let ids = MessageIdSource::new(node, 0);
        Ok(Self { chain: context_digest(&context), ids, hlc: HlcClock::new(), seen: SeenIds::new(SEEN_MAX) })
    }

    /// Encodes a message as a frame.
    ///
    /// # Errors
    /// Fails if the message is too large.
    pub fn encode_frame(&mut self, now: MeshTimeUs, message: &impl BorshSerialize) -> Result<Vec<u8>> {
        let id = self.ids.next_id(u64::try_from(now.0 / 1_000).unwrap_or(0));
        let stamp: Hlc = self.hlc.tick(now);
        let body = codec::encode(message);
        Ok(Envelope::new(self.chain, id, stamp, now.plus_us(TTL_US), body).encode()?)
    }

    /// Decodes a frame. Checks the version, format, chain, expiry and body, in that order, and finally rejects
    /// duplicates.
    ///
    /// # Errors
    /// Fails for any frame that a node would reject.
    pub fn decode_frame<T: BorshSerialize + BorshDeserialize>(&mut self, now: MeshTimeUs, frame: &[u8]) -> Result<T> {
        let Frame::Message(envelope) = Frame::decode(frame)? else { bail!("unsupported frame version") };
        envelope.check(self.chain, now)?;
        let message = codec::decode(&envelope.body, MAX_BODY_BYTES)?;
        if self.seen.insert(envelope.id, envelope.expires, now) != Seen::New {
            bail!("duplicate frame");
        }
        // Ignore the error for a timestamp in the future. The message itself may still be valid.
        let _ = self.hlc.observe(now, envelope.hlc);
        Ok(message)
    }
}

/// Returns the id of cluster `number` in sector 0.
#[must_use]
pub const fn cluster_id(number: u64) -> ClusterId {
    ClusterId { sector: SectorId(0), index: number as u32 }
}

/// Builds the answers of a cluster's agents, in batches of `batch`.
pub fn replies(
    cluster: u64,
    host: NodeId,
    batch: usize,
    body: impl Fn(AgentId) -> AnswerBody,
) -> impl Iterator<Item = HostReply> {
    let answers: Vec<AgentAnswer> = (cluster * CLUSTER_AGENTS..(cluster + 1) * CLUSTER_AGENTS)
        .map(|agent| AgentAnswer { agent: AgentId(agent), slot: AgentId(agent), body: body(AgentId(agent)) })
        .collect();
    let batches: Vec<Vec<AgentAnswer>> = answers.chunks(batch.max(1)).map(<[AgentAnswer]>::to_vec).collect();
    batches.into_iter().map(move |answers| HostReply { cluster: cluster_id(cluster), host, answers })
}

/// Builds a host's batch of `Armed` answers for the transport benchmark.
#[must_use]
pub fn answer_batch(host: NodeId, batch: usize) -> HostReply {
    let event = EventId::new(MeshTimeUs(1), &[3; 32]);
    let at = LocalTimeUs(1);
    let body = AnswerBody::Armed { event, received: at, started: at, armed: at };
    let answers =
        (0..batch as u64).map(|agent| AgentAnswer { agent: AgentId(agent), slot: AgentId(agent), body }).collect();
    HostReply { cluster: cluster_id(0), host, answers }
}
