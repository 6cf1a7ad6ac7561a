//! The way of the mesh's messages: envelopes on lane "control" and on gossip topics.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use mesh30k_core::time::TimeUs;
use mesh30k_core::wire::{Envelope, Hlc, MAX_BODY_BYTES, Sealer, WireError};
use mesh30k_keys::host_keys::KeyInForce;
use mesh30k_ledger::codec::{CodecError, decode, encode};
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::signing::{ChainContext, Domain};
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Control, MAX_GOSSIP_BYTES, NotifyError, RequestError};
use mesh30k_runtime::lanes;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::telemetry::Metrics;
use tokio::sync::mpsc;

use super::clock::MeshClock;
use crate::journal::Journal;
use crate::sectors::{ControlAnswer, ControlMessage, ControlNotice, ControlRequest, SectorGossip};

/// Notices of this node to itself that wait, at most.
const LOCAL_INBOX: usize = 1_024;
/// A notice is void after this.
const NOTICE_TTL_US: i64 = 10_000_000;
/// Questions and answers live as long as their stream waits; an expiry would keep a node whose clock is wrong from ever
/// asking for the time.
pub(super) const UNTIL_ANSWERED_US: i64 = i64::MAX;
/// A gossiped word is void after this.
const GOSSIP_TTL_US: i64 = 30_000_000;

/// Why a question got no answer.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The node is not on this node's ledger.
    #[error("node {node} is not on the ledger here")]
    Unknown { node: NodeId },
    /// The network says no.
    #[error("node {node} can't be asked")]
    Network {
        node: NodeId,
        #[source]
        source: RequestError,
    },
    /// It answered something else.
    #[error("node {node} answered what is no answer")]
    Malformed {
        node: NodeId,
        /// What is wrong with it.
        #[source]
        source: OpenError,
    },
    /// It says why it does not answer.
    #[error("node {node} does not answer: {reason}")]
    Refused { node: NodeId, reason: String },
}

/// Why bytes were not taken as a message.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The envelope.
    #[error("envelope refused")]
    Wire(#[from] WireError),
    #[error("body is not canonical")]
    Body(#[from] CodecError),
    /// A kind that has no place here.
    #[error("the message has no place here")]
    Unexpected,
}

/// Where local notices wait for the dispatcher.
pub(super) type LocalInbox = mpsc::Receiver<(NodeId, ControlNotice)>;

struct Inner {
    me: NodeId,
    context: ChainContext,
    key: KeyInForce,
    control: Control,
    roster: SharedRoster,
    clock: MeshClock,
    sealer: Mutex<Sealer>,
    local: mpsc::Sender<(NodeId, ControlNotice)>,
    journal: Journal,
    metrics: Metrics,
}

/// Sends and seals, opens and checks. Clones are the same.
#[derive(Clone)]
pub struct Postbox(Arc<Inner>);

/// What a postbox is made of.
pub(super) struct PostParts {
    pub(super) me: NodeId,
    pub(super) context: ChainContext,
    pub(super) key: KeyInForce,
    pub(super) control: Control,
    pub(super) roster: SharedRoster,
    pub(super) metrics: Metrics,
}

impl Postbox {
    /// A postbox, and what it delivers to this node itself.
    pub(super) fn new(parts: PostParts) -> (Self, LocalInbox) {
        let (local, inbox) = mpsc::channel(LOCAL_INBOX);
        let mut seed = [0_u8; 4];
        // Without randomness ids start at 0: they still rise with the time.
        let _ = getrandom::fill(&mut seed);
        let sealer = Sealer::new(&parts.context, parts.me, u32::from_le_bytes(seed));
        let inner = Inner {
            me: parts.me,
            context: parts.context,
            key: parts.key,
            control: parts.control,
            roster: parts.roster,
            clock: MeshClock::default(),
            sealer: Mutex::new(sealer),
            local,
            journal: Journal::new(parts.metrics.clone()),
            metrics: parts.metrics,
        };
        (Self(Arc::new(inner)), inbox)
    }

    #[must_use]
    pub fn me(&self) -> NodeId {
        self.0.me
    }

    #[must_use]
    pub fn context(&self) -> &ChainContext {
        &self.0.context
    }

    #[must_use]
    pub fn clock(&self) -> &MeshClock {
        &self.0.clock
    }

    /// Mesh time.
    #[must_use]
    pub fn now(&self) -> TimeUs {
        self.0.clock.now()
    }

    #[must_use]
    pub fn roster(&self) -> &SharedRoster {
        &self.0.roster
    }

    /// The network.
    #[must_use]
    pub fn control(&self) -> &Control {
        &self.0.control
    }

    /// Counters.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    #[must_use]
    pub fn journal(&self) -> &Journal {
        &self.0.journal
    }

    /// The host's key, which signs batches and gossip.
    pub(crate) fn key(&self) -> Arc<SecretKey> {
        self.0.key.get()
    }

    /// The key the ledger has for a host.
    #[must_use]
    pub fn host_key(&self, node: NodeId) -> Option<PublicKey> {
        self.0.roster.load().nodes.get(&node).map(|known| known.record.host_key)
    }

    /// Whether a notice to `node` has a chance now.
    #[must_use]
    pub fn reaches(&self, node: NodeId) -> bool {
        node == self.0.me || self.0.roster.load().peer_of(node).is_some_and(|peer| self.0.control.is_connected(&peer))
    }

    /// A hybrid logical stamp for a local event.
    #[must_use]
    pub fn stamp(&self) -> Hlc {
        self.sealer().stamp(self.now())
    }

    /// Sends a notice, to this node itself too. Never waits; what cannot be queued is dropped and counted.
    pub fn notify(&self, target: NodeId, notice: ControlNotice) {
        if target == self.0.me {
            if self.0.local.try_send((target, notice)).is_err() {
                self.0.metrics.count_drops("control-local", 1);
            }
            return;
        }
        let Some(peer) = self.0.roster.load().peer_of(target) else { return };
        let Some(bytes) = self.seal(&ControlMessage::Notice(notice), NOTICE_TTL_US) else { return };
        match self.0.control.notify(peer, lanes::CONTROL, bytes) {
            Ok(()) | Err(NotifyError::Closed) => {}
            Err(error) => {
                self.0.metrics.count_drops("control", 1);
                tracing::debug!(%error, %target, "a notice was dropped");
            }
        }
    }

    /// Asks another node.
    ///
    /// # Errors
    /// [`AskError`].
    pub async fn ask(
        &self,
        node: NodeId,
        question: ControlRequest,
        timeout: Duration,
    ) -> Result<ControlAnswer, AskError> {
        let peer = self.0.roster.load().peer_of(node).ok_or(AskError::Unknown { node })?;
        let bytes = self.seal(&ControlMessage::Request(question), UNTIL_ANSWERED_US).unwrap_or_default();
        let answer = self.0.control.request(peer, lanes::CONTROL, bytes, timeout).await;
        let answer = answer.map_err(|source| AskError::Network { node, source })?;
        match self.open(&answer).map_err(|source| AskError::Malformed { node, source })? {
            ControlMessage::Answer(ControlAnswer::Refused(reason)) => Err(AskError::Refused { node, reason }),
            ControlMessage::Answer(answer) => Ok(answer),
            ControlMessage::Notice(_) | ControlMessage::Request(_) => {
                Err(AskError::Malformed { node, source: OpenError::Unexpected })
            }
        }
    }

    /// The bytes of a message over a link; nothing when it is larger than anybody would accept.
    pub(super) fn seal(&self, message: &impl BorshSerialize, ttl_us: i64) -> Option<Bytes> {
        let body = encode(message);
        if body.len() > MAX_BODY_BYTES {
            self.0.metrics.count_drops("control-too-large", 1);
            return None;
        }
        self.envelope(body, ttl_us).encode().ok().map(Bytes::from)
    }

    /// The bytes of a question or an answer on another lane.
    pub(crate) fn seal_exchange(&self, message: &impl BorshSerialize) -> Option<Bytes> {
        self.seal(message, UNTIL_ANSWERED_US)
    }

    /// Reads a message that came over a link.
    ///
    /// # Errors
    /// [`OpenError`].
    pub(super) fn open(&self, bytes: &[u8]) -> Result<ControlMessage, OpenError> {
        self.open_as(bytes)
    }

    /// The same on another lane.
    pub(crate) fn open_as<T: BorshDeserialize + BorshSerialize>(&self, bytes: &[u8]) -> Result<T, OpenError> {
        let envelope = self.checked(bytes)?;
        Ok(decode(&envelope.body, MAX_BODY_BYTES)?)
    }

    /// Signs a word of a coordinator and publishes it; one too large for gossip is left out, and whoever reads finds the
    /// gap.
    pub(crate) fn publish(&self, topic: &str, word: &SectorGossip) {
        let envelope = self.envelope(encode(word), GOSSIP_TTL_US);
        let signed = envelope.sign(Domain::Summary, &self.0.context, &self.key());
        match signed.encode() {
            Ok(bytes) if bytes.len() <= MAX_GOSSIP_BYTES => self.publish_bytes(topic, bytes),
            _ => self.0.metrics.count_drops("gossip-too-large", 1),
        }
    }

    /// Publishes bytes as they are. Never waits; what finds no room is dropped and counted.
    pub(crate) fn publish_bytes(&self, topic: &str, bytes: Vec<u8>) {
        if self.0.control.publish(topic, Bytes::from(bytes)).is_err() {
            self.0.metrics.count_drops("gossip", 1);
        }
    }

    /// Reads a gossiped word; it must be signed by the host key of the coordinator it names.
    ///
    /// # Errors
    /// [`OpenError`].
    pub(crate) fn open_gossip(&self, bytes: &[u8]) -> Result<(SectorGossip, PublicKey), OpenError> {
        let envelope = self.checked(bytes)?;
        let signer = envelope.signer(Domain::Summary, &self.0.context)?;
        Ok((decode(&envelope.body, MAX_BODY_BYTES)?, signer))
    }

    fn checked(&self, bytes: &[u8]) -> Result<Envelope, WireError> {
        self.sealer().open(self.now(), bytes)
    }

    fn envelope(&self, body: Vec<u8>, ttl_us: i64) -> Envelope {
        let now = self.now();
        self.sealer().seal(now, now.plus_us(ttl_us), body)
    }

    fn sealer(&self) -> MutexGuard<'_, Sealer> {
        self.0.sealer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
