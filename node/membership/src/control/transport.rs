//! Transport for mesh messages: wraps them in envelopes and sends them on the "control" lane or on
//! gossip topics.

use std::sync::Arc;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use mesh30k_home::keys::host_keys::ActiveHostKey;
use mesh30k_ledger::codec::{CodecError, decode, encode};
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::signing::{ChainContext, Domain};
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{
    Control, Inbound, Lane, MAX_GOSSIP_BYTES, NotifyError, Reply, RequestError, Undecodable,
};
use mesh30k_runtime::inbound::cause;
use mesh30k_runtime::lanes;
use mesh30k_runtime::request::{CallOptions, Framing, Request, Table, call_with};
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_types::time::TimeUs;
use mesh30k_types::wire::{Envelope, EnvelopeCodec, Hlc, MAX_BODY_BYTES, WireError};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::clock::MeshClock;
use super::{ControlMessage, ControlNotice, RegistryNotice, SectorGossip};
use crate::event_log::EventLog;

/// Capacity of the loopback queue, which holds this node's notices (one-way messages) to itself.
const LOCAL_INBOX: usize = 1_024;
/// Time to live of a notice.
const NOTICE_TTL_US: i64 = 10_000_000;
/// Time to live of requests and responses, which is unlimited. Only the stream timeout applies.
/// Otherwise the clock requests of a node with a wrong clock would be rejected as expired.
const UNTIL_ANSWERED_US: i64 = i64::MAX;
/// Time to live of a gossip message.
const GOSSIP_TTL_US: i64 = 30_000_000;

/// An error from a control request.
#[derive(Debug, thiserror::Error)]
pub enum ControlRequestError {
    /// The node is not registered in this node's ledger.
    #[error("node {node} is not registered in the local ledger")]
    Unknown { node: NodeId },
    /// The request failed or was refused.
    #[error("request to node {node} failed: {cause}")]
    Network { node: NodeId, cause: RequestError },
}

/// An error from decoding a message.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The envelope was rejected.
    #[error("invalid envelope")]
    Wire(#[from] WireError),
    #[error("the message is malformed, or has a type that this version does not know")]
    Body(#[from] CodecError),
}

/// Receiver for loopback notices, read by the dispatcher.
pub(crate) type LocalInbox = mpsc::Receiver<(NodeId, ControlNotice)>;

struct Inner {
    me: NodeId,
    context: ChainContext,
    key: ActiveHostKey,
    control: Control,
    roster: SharedRoster,
    clock: MeshClock,
    sealer: Mutex<EnvelopeCodec>,
    local: mpsc::Sender<(NodeId, ControlNotice)>,
    journal: EventLog,
    metrics: Metrics,
}

/// Encodes and sends mesh messages, and decodes and validates received ones. Clones share the same
/// state.
#[derive(Clone)]
pub struct MeshTransport(Arc<Inner>);

/// Dependencies of a [`MeshTransport`].
pub(crate) struct MeshTransportParts {
    pub(crate) me: NodeId,
    pub(crate) context: ChainContext,
    pub(crate) key: ActiveHostKey,
    pub(crate) control: Control,
    pub(crate) roster: SharedRoster,
    pub(crate) metrics: Metrics,
}

impl MeshTransport {
    /// Creates the transport and the receiver for its loopback notices.
    pub(crate) fn new(parts: MeshTransportParts) -> (Self, LocalInbox) {
        let (local, inbox) = mpsc::channel(LOCAL_INBOX);
        let mut seed = [0_u8; 4];
        // If the random source fails, the seed for message ids is 0. The ids still increase with
        // time.
        let _ = getrandom::fill(&mut seed);
        let sealer = EnvelopeCodec::new(&parts.context, parts.me, u32::from_le_bytes(seed));

        let inner = Inner {
            me: parts.me,
            context: parts.context,
            key: parts.key,
            control: parts.control,
            roster: parts.roster,
            clock: MeshClock::default(),
            sealer: Mutex::new(sealer),
            local,
            journal: EventLog::new(parts.metrics.clone()),
            metrics: parts.metrics,
        };
        (Self(Arc::new(inner)), inbox)
    }

    pub fn me(&self) -> NodeId {
        self.0.me
    }

    pub fn context(&self) -> &ChainContext {
        &self.0.context
    }

    pub fn clock(&self) -> &MeshClock {
        &self.0.clock
    }

    /// Returns the current mesh time.
    pub fn now(&self) -> TimeUs {
        self.0.clock.now()
    }

    pub fn roster(&self) -> &SharedRoster {
        &self.0.roster
    }

    /// Returns whether this node is ordinary: it follows the mesh through hubs instead of by
    /// gossip.
    pub(crate) fn is_ordinary(&self) -> bool {
        self.0.roster.hubs().is_ordinary()
    }

    /// Returns the network handle.
    pub fn control(&self) -> &Control {
        &self.0.control
    }

    /// Returns the node's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    pub fn journal(&self) -> &EventLog {
        &self.0.journal
    }

    /// Returns the host key, which signs heartbeat batches and gossip.
    pub fn key(&self) -> Arc<SecretKey> {
        self.0.key.get()
    }

    /// Returns a host's public key from the ledger.
    pub fn host_key(&self, node: NodeId) -> Option<PublicKey> {
        self.0
            .roster
            .load()
            .nodes
            .get(&node)
            .map(|node| node.record.host_key)
    }

    /// Returns whether `node` is this node or is currently connected.
    pub fn reaches(&self, node: NodeId) -> bool {
        node == self.0.me
            || self
                .0
                .roster
                .load()
                .peer_of(node)
                .is_some_and(|peer| self.0.control.is_connected(&peer))
    }

    /// Returns [`Control::round_trip_timeout`] for a node, or zero if it is not registered.
    pub fn round_trip_timeout(&self, node: NodeId) -> Duration {
        match self.0.roster.load().peer_of(node) {
            Some(peer) => self.0.control.round_trip_timeout(&peer),
            None => Duration::ZERO,
        }
    }

    /// Returns a hybrid logical clock timestamp for a local event.
    pub fn stamp(&self) -> Hlc {
        self.0.sealer.lock().stamp(self.now())
    }

    /// Sends a notice to `target`, which may be this node, without blocking.
    ///
    /// A notice that cannot be queued is dropped and counted in metrics.
    pub fn notify(&self, target: NodeId, notice: ControlNotice) {
        if target == self.0.me {
            if self.0.local.try_send((target, notice)).is_err() {
                self.0.metrics.count_drops("control-local", 1);
            }
            return;
        }

        if let Some(bytes) = self.seal(encode(&ControlMessage::Notice(notice)), NOTICE_TTL_US) {
            self.send(target, lanes::CONTROL, bytes);
        }
    }

    /// Sends a notice to another member of a private mesh, like [`Self::notify`].
    pub(crate) fn notify_registry(&self, target: NodeId, notice: &RegistryNotice) {
        self.send(target, lanes::REGISTRY, encode(notice).into());
    }

    fn send(&self, target: NodeId, lane: Lane, bytes: Bytes) {
        let Some(peer) = self.0.roster.load().peer_of(target) else {
            return;
        };

        match self.0.control.notify(peer, lane, bytes) {
            Ok(()) | Err(NotifyError::Closed) => {}
            Err(error) => {
                self.0.metrics.count_drops("control", 1);
                tracing::debug!(%error, %target, %lane, "dropped notice");
            }
        }
    }

    /// Sends a request to another node in an envelope, and waits for the response.
    ///
    /// # Errors
    /// Returns [`ControlRequestError`] if the node is unknown or unreachable, refuses the request
    /// or sends an invalid response.
    pub async fn ask<T: Table, R: Request<T>>(
        &self,
        node: NodeId,
        request: R,
    ) -> Result<R::Answer, ControlRequestError> {
        let peer = self
            .0
            .roster
            .load()
            .peer_of(node)
            .ok_or(ControlRequestError::Unknown { node })?;
        let options = CallOptions {
            framing: Some(self),
            ..CallOptions::default()
        };
        call_with(&self.0.control, peer, request, options)
            .await
            .map_err(|cause| ControlRequestError::Network { node, cause })
    }

    /// Sends an encoded answer in an envelope.
    pub fn reply(&self, reply: Reply, answer: impl Into<Vec<u8>>) {
        match self.seal(answer.into(), UNTIL_ANSWERED_US) {
            Some(bytes) => reply.send(bytes),
            None => reply.refuse("the response is too large for one message"),
        }
    }

    /// Wraps a message in an envelope. Returns `None` if it exceeds the size limit.
    fn seal(&self, body: Vec<u8>, ttl_us: i64) -> Option<Bytes> {
        if body.len() > MAX_BODY_BYTES {
            self.0.metrics.count_drops("control-too-large", 1);
            return None;
        }
        self.envelope(body, ttl_us).encode().ok().map(Bytes::from)
    }

    fn decode_as<T: BorshDeserialize + BorshSerialize>(
        &self,
        bytes: &[u8],
    ) -> Result<T, DecodeError> {
        let envelope = self.open_envelope(bytes)?;
        Ok(decode(&envelope.body, MAX_BODY_BYTES)?)
    }

    /// Decodes a request or a notice in an envelope. If the body is malformed or has a type from a
    /// later version, refuses the request and returns `None`. See [`Inbound::decode`].
    pub fn decode_inbound<T: BorshDeserialize + BorshSerialize>(
        &self,
        inbound: &mut Inbound,
    ) -> Option<Result<T, DecodeError>> {
        inbound.decode(|bytes| match self.decode_as::<T>(bytes) {
            Err(DecodeError::Body(error)) => Err(cause(&error)),
            Err(DecodeError::Wire(WireError::UnknownVersion { .. })) => Err(Undecodable::Unknown),
            other => Ok(other),
        })
    }

    /// Signs and publishes a coordinator's gossip message.
    ///
    /// A message that is too large for gossip is dropped. Subscribers detect the gap and fetch the
    /// data.
    pub(crate) fn publish(&self, topic: &str, gossip: &SectorGossip) {
        let envelope = self.envelope(encode(gossip), GOSSIP_TTL_US);
        let signed = envelope.sign(Domain::Summary, &self.0.context, &self.key());
        match signed.encode() {
            Ok(bytes) if bytes.len() <= MAX_GOSSIP_BYTES => self.publish_bytes(topic, bytes),
            _ => self.0.metrics.count_drops("gossip-too-large", 1),
        }
    }

    /// Publishes raw bytes without blocking. If the queue is full, the message is dropped and
    /// counted in metrics.
    pub(crate) fn publish_bytes(&self, topic: &str, bytes: Vec<u8>) {
        if self.0.control.publish(topic, Bytes::from(bytes)).is_err() {
            self.0.metrics.count_drops("gossip", 1);
        }
    }

    /// Decodes a gossip message and returns it with the signer's key. The message names a
    /// coordinator. The caller must check that the returned key is that coordinator's host key.
    pub(crate) fn decode_gossip(
        &self,
        bytes: &[u8],
    ) -> Result<(SectorGossip, PublicKey), DecodeError> {
        let envelope = self.open_envelope(bytes)?;
        let signer = envelope.signer(Domain::Summary, &self.0.context)?;
        Ok((decode(&envelope.body, MAX_BODY_BYTES)?, signer))
    }

    fn open_envelope(&self, bytes: &[u8]) -> Result<Envelope, WireError> {
        self.0.sealer.lock().open(self.now(), bytes)
    }

    fn envelope(&self, body: Vec<u8>, ttl_us: i64) -> Envelope {
        let now = self.now();
        self.0.sealer.lock().seal(now, now.plus_us(ttl_us), body)
    }
}

impl Framing for MeshTransport {
    fn frame(&self, request: Vec<u8>) -> Result<Bytes, RequestError> {
        let too_large = RequestError::TooLarge {
            lane: lanes::CONTROL.name(),
            bytes: request.len(),
            max: MAX_BODY_BYTES,
        };
        self.seal(request, UNTIL_ANSWERED_US).ok_or(too_large)
    }

    fn unframe(&self, response: Bytes) -> Result<Bytes, RequestError> {
        match self.open_envelope(&response) {
            Ok(envelope) => Ok(envelope.body.into()),
            Err(error) => Err(RequestError::Malformed {
                reason: error.to_string(),
            }),
        }
    }
}
