//! The handle to a running node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use libp2p::{Multiaddr, PeerId};
use prometheus_client::registry::Registry;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::command::{COMMAND_QUEUE, Command, Violation};
use crate::counters::Counters;
use crate::error::{AcceptError, CommandError, NotifyError, PublishError, RequestError};
use crate::gossip::{Token, ValidationResult};
use crate::lane::hub::Hub;
use crate::lane::{Inbox, Lane};
use crate::peers::address::is_relayed;
use crate::peers::address_prefix::AddressPrefix;
use crate::peers::connection_plan::ConnectionPlan;
use crate::peers::directory::PeerInfo;
use crate::peers::remote::{PeerClass, Remote};
use crate::peers::round_trip::UNMEASURED_TIMEOUT;
use crate::rate_limit::{Permit, RateLimit, RateLimitError};
use crate::task::members::MemberAddresses;
use crate::version::{Incompatible, Version};

/// Shuts the node down when the last handle is dropped.
pub(crate) struct Owner {
    pub(crate) hub: Arc<Hub>,
    pub(crate) registry: Registry,
    pub(crate) members: watch::Sender<MemberAddresses>,
    pub(crate) plan: watch::Sender<ConnectionPlan>,
    pub(crate) ended: CancellationToken,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.hub.shutdown.cancel();
    }
}

/// A cheaply cloneable handle to a running node. The node shuts down when the last handle is
/// dropped.
///
/// The synchronous methods never block and may be called from any thread, inside or outside the
/// runtime.
#[derive(Clone)]
pub struct Control(pub(crate) Arc<Owner>);

impl std::fmt::Debug for Control {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Control")
            .field(&self.local_peer_id())
            .finish()
    }
}

impl Control {
    /// Returns this node's peer id.
    pub fn local_peer_id(&self) -> PeerId {
        self.0.hub.local
    }

    /// Returns the version that this node announces.
    pub fn version(&self) -> Version {
        self.0.hub.version
    }

    /// Sends a request and waits for the response, connecting first if necessary.
    ///
    /// `service_time` is how long the peer may work on the request or hold it. The timeout adds
    /// [`Self::round_trip_timeout`] and the time to upload the request. It does not run during a dial,
    /// unless the peer is known to be offline. It starts again when the stream opens and while
    /// responses arrive, but a request lasts at most eight timeouts (64 on a bulk lane). A caller
    /// with a deadline of its own drops the future.
    ///
    /// # Errors
    /// See [`RequestError`]. A failed request is logged and counted, and is not retried.
    pub async fn request(
        &self,
        peer: PeerId,
        lane: Lane,
        body: Bytes,
        service_time: Duration,
    ) -> Result<Bytes, RequestError> {
        self.0.hub.request(peer, lane, body, service_time).await
    }

    /// Returns how long one exchange of small messages with a peer may spend on the network, with
    /// two TCP retransmissions. This is 0.4 s on a LAN, 3 s without a measurement, and at most 10 s.
    pub fn round_trip_timeout(&self, peer: &PeerId) -> Duration {
        self.peer(peer)
            .map_or(UNMEASURED_TIMEOUT, |info| info.round_trip_timeout)
    }

    /// Queues a notice: a one-way message that gets no response. It is sent once a stream is open.
    /// Never blocks, and does not guarantee delivery.
    ///
    /// # Errors
    /// See [`NotifyError`]. Dropped notices are counted.
    pub fn notify(&self, peer: PeerId, lane: Lane, body: Bytes) -> Result<(), NotifyError> {
        self.0.hub.notify(peer, lane, body)
    }

    /// Starts serving a lane. The lane is served until the returned inbox is dropped.
    ///
    /// # Errors
    /// Returns [`AcceptError::Taken`] if the lane is already being served.
    pub fn accept(&self, lane: Lane) -> Result<Inbox, AcceptError> {
        self.0.hub.accept(lane)
    }

    /// Dials an address, with or without `/p2p/<peer>`, and waits for the connection. Succeeds if
    /// already connected. [`crate::Event::PeerUp`] follows if the peer is on the same chain.
    ///
    /// # Errors
    /// Returns [`CommandError::Dial`] with the transport's error message.
    pub async fn dial(&self, address: Multiaddr) -> Result<(), CommandError> {
        self.ask(|outcome| Command::Dial { address, outcome }).await
    }

    /// Dials a peer at its known addresses, unless a dial is in progress or a direct connection
    /// exists. This counts as traffic, so repeated calls keep an idle connection open.
    ///
    /// # Errors
    /// Fails if the command queue is full or the node has shut down.
    pub fn connect(&self, peer: PeerId) -> Result<(), CommandError> {
        self.tell(Command::Connect(peer))
    }

    /// Sets whether this node requests relay reservations from its bootstrap nodes and the relays
    /// of its plan. Enable this if the node cannot be dialled, for example because it is behind
    /// NAT.
    ///
    /// # Errors
    /// Fails if the command queue is full or the node has shut down.
    pub fn listen_at_relays(&self, is_wanted: bool) -> Result<(), CommandError> {
        self.tell(Command::ListenAtRelays(is_wanted))
    }

    /// Returns whether this node currently has a relay reservation.
    pub fn is_listening_at_relay(&self) -> bool {
        self.0.hub.directory.listening().iter().any(is_relayed)
    }

    /// Adds an address for a peer to the address book.
    ///
    /// # Errors
    /// Fails if the command queue is full or the node has shut down.
    pub fn add_address(&self, peer: PeerId, address: Multiaddr) -> Result<(), CommandError> {
        self.tell(Command::AddAddress { peer, address })
    }

    /// Marks a peer as reserved: the node keeps it connected and redials it indefinitely with
    /// jittered backoff.
    ///
    /// # Errors
    /// Fails if the command queue is full or the node has shut down.
    pub fn reserve(&self, peer: PeerId, addresses: Vec<Multiaddr>) -> Result<(), CommandError> {
        self.tell(Command::Reserve { peer, addresses })
    }

    /// Replaces the connection plan on a public network. Also call this after the topology's
    /// answers have changed.
    pub fn set_plan(&self, plan: ConnectionPlan) {
        self.0.plan.send_replace(plan);
    }

    /// Subscribes to changes of [`Self::peers`]: a peer has connected or disconnected, or the node
    /// has shut down.
    pub fn peer_changes(&self) -> watch::Receiver<()> {
        self.0.hub.directory.changes.subscribe()
    }

    /// Returns whether the node has shut down.
    pub fn is_closed(&self) -> bool {
        self.0.hub.directory.is_closed()
    }

    /// Returns [`crate::Config::is_membership_closed`].
    pub fn is_membership_closed(&self) -> bool {
        self.0.hub.is_membership_closed
    }

    /// Replaces the members of a private mesh, and keeps a connection to each. Call this after the
    /// classifier's answers have changed: removed members are then disconnected, and guests that
    /// have become members get full service.
    pub fn set_members(&self, members: MemberAddresses) {
        self.0.members.send_replace(members);
    }

    /// Starts listening on an additional address.
    ///
    /// # Errors
    /// Returns [`CommandError::Listen`] if the address cannot be used, for example because the port
    /// is in use.
    pub async fn listen(&self, address: Multiaddr) -> Result<(), CommandError> {
        self.ask(|outcome| Command::Listen { address, outcome })
            .await
    }

    /// Subscribes to a gossip topic. Pass the name without the chain prefix, such as `block`.
    ///
    /// # Errors
    /// Returns [`CommandError::Topic`] if the name is invalid or the topic limit is reached.
    pub async fn subscribe(&self, topic: &str) -> Result<(), CommandError> {
        self.ask(|outcome| Command::Subscribe {
            topic: topic.to_owned(),
            outcome,
        })
        .await
    }

    /// Unsubscribes from a gossip topic.
    ///
    /// # Errors
    /// Fails if the command queue is full or the node has shut down.
    pub fn unsubscribe(&self, topic: &str) -> Result<(), CommandError> {
        self.tell(Command::Unsubscribe {
            topic: topic.to_owned(),
        })
    }

    /// Queues a message for publication on a topic. Delivery is best-effort, and the publisher does
    /// not receive its own message. Identical messages are deduplicated for one minute. Later
    /// failures are reported only in the `publish_failures` counter.
    ///
    /// # Errors
    /// Fails if the command queue is full or the node has shut down.
    pub fn publish(&self, topic: &str, data: Bytes) -> Result<(), CommandError> {
        self.tell(Command::Publish {
            topic: topic.to_owned(),
            data,
            outcome: None,
        })
    }

    /// Like [`Self::publish`], but waits until gossipsub has accepted the message.
    ///
    /// # Errors
    /// Returns [`PublishError`] if the message is too large or a duplicate, no peer is subscribed,
    /// or the queues are full.
    pub async fn publish_checked(&self, topic: &str, data: Bytes) -> Result<(), PublishError> {
        let (outcome, answered) = oneshot::channel();
        self.enqueue(Command::Publish {
            topic: topic.to_owned(),
            data,
            outcome: Some(outcome),
        })
        .await?;
        answered
            .await
            .unwrap_or(Err(PublishError::Command(CommandError::Closed)))
    }

    /// Reports the validation result for a gossip message. Late results are counted and have no
    /// effect.
    ///
    /// # Errors
    /// Fails if the command queue is full or the node has shut down.
    pub fn validate(&self, token: Token, validation: ValidationResult) -> Result<(), CommandError> {
        self.tell(Command::Validate { token, validation })
    }

    /// Returns a peer's address prefix, or [`AddressPrefix::Other`] if it is relayed or not
    /// connected.
    pub fn prefix_of(&self, peer: &PeerId) -> AddressPrefix {
        self.0.hub.directory.prefix(peer)
    }

    /// Returns whether the classifier names a peer as a validator.
    pub fn is_validator(&self, peer: &PeerId) -> bool {
        self.0.hub.classifier.of(peer) == PeerClass::Validator
    }

    /// Applies a rate limit to a gossip message, as [`crate::Inbound::admit`] does for lane
    /// messages.
    ///
    /// # Errors
    /// Returns [`RateLimitError`] if the peer may not send this message or has exceeded the limit.
    pub fn admit(&self, peer: PeerId, rate_limit: &RateLimit) -> Result<Permit, RateLimitError> {
        let hub = &self.0.hub;
        let remote = Remote {
            peer,
            prefix: hub.directory.prefix(&peer),
            class: hub.classifier.of(&peer),
        };
        hub.rate_limits.admit(rate_limit, remote)
    }

    /// Records a protocol violation by a peer. A peer with several violations is disconnected and
    /// banned temporarily.
    pub fn blame(&self, peer: PeerId) {
        self.0.hub.report(peer, Violation::Misbehaviour);
    }

    /// Returns the connected peers that are on the same chain, without guests and incompatible
    /// peers.
    pub fn peers(&self) -> Vec<PeerInfo> {
        let hub = &self.0.hub;
        let infos = hub.directory.infos().into_iter();
        infos
            .filter(|info| info.works_with(hub.version) && !hub.is_guest(&info.peer))
            .collect()
    }

    /// Returns the peers that have a connection, but whose version is too far from this node's.
    pub fn incompatible(&self) -> Vec<(PeerId, Incompatible)> {
        let hub = &self.0.hub;
        let infos = hub.directory.infos().into_iter();
        infos
            .filter_map(|info| Some((info.peer, hub.version.check(info.version?).err()?)))
            .collect()
    }

    /// Checks a connected peer's release against a lane, without opening a stream. A peer whose
    /// version is unknown passes.
    ///
    /// # Errors
    /// Fails if messages to the peer on this lane would not be sent.
    pub fn check_version(&self, peer: &PeerId, lane: Lane) -> Result<(), Incompatible> {
        match self.peer(peer).and_then(|info| info.version) {
            Some(version) => self.version().on(lane).check(version.on(lane)),
            None => Ok(()),
        }
    }

    /// Returns the connected guests of a private mesh. Some may be members that this node does not
    /// know of yet.
    pub fn guests(&self) -> Vec<PeerInfo> {
        self.0
            .hub
            .directory
            .infos()
            .into_iter()
            .filter(|info| self.0.hub.is_guest(&info.peer))
            .collect()
    }

    /// Returns information about a peer, if it is connected and on the same chain.
    pub fn peer(&self, peer: &PeerId) -> Option<PeerInfo> {
        self.0.hub.directory.info(peer)
    }

    /// Returns whether a peer is connected, on the same chain and compatible.
    pub fn is_connected(&self, peer: &PeerId) -> bool {
        self.0.hub.directory.is_usable(peer, self.0.hub.version)
    }

    /// Returns this node's listen addresses, excluding relay addresses.
    pub fn listen_addresses(&self) -> Vec<Multiaddr> {
        self.0
            .hub
            .directory
            .listening()
            .into_iter()
            .filter(|address| !is_relayed(address))
            .collect()
    }

    /// Returns a snapshot of all counters.
    pub fn counters(&self) -> Counters {
        self.0.hub.counters.snapshot()
    }

    /// Returns the Prometheus registry with libp2p's metrics and this crate's counters, for use
    /// with any encoder.
    pub fn registry(&self) -> &Registry {
        &self.0.registry
    }

    /// Returns the metrics in the Prometheus text format, without the closing `# EOF`.
    pub fn metrics_text(&self) -> String {
        let mut text = String::new();
        // Writing to a `String` cannot fail, so an error indicates a bug in a collector. The output
        // is then incomplete.
        if let Err(error) =
            prometheus_client::encoding::text::encode_registry(&mut text, &self.0.registry)
        {
            tracing::warn!(%error, "metrics are incomplete");
        }
        text
    }

    /// Shuts the node down and waits until its connections are closed. Pending requests fail, and
    /// the inboxes and the event stream are closed.
    pub async fn shutdown(&self) {
        self.0.hub.shutdown.cancel();
        self.0.ended.cancelled().await;
    }

    fn tell(&self, command: Command) -> Result<(), CommandError> {
        self.0
            .hub
            .commands
            .try_send(command)
            .map_err(|refused| match refused {
                mpsc::error::TrySendError::Full(_) => {
                    CommandError::QueueFull { max: COMMAND_QUEUE }
                }
                mpsc::error::TrySendError::Closed(_) => CommandError::Closed,
            })
    }

    async fn enqueue(&self, command: Command) -> Result<(), CommandError> {
        self.0
            .hub
            .commands
            .send(command)
            .await
            .map_err(|_| CommandError::Closed)
    }

    async fn ask(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<(), CommandError>>) -> Command,
    ) -> Result<(), CommandError> {
        let (outcome, answered) = oneshot::channel();
        self.enqueue(command(outcome)).await?;
        answered.await.unwrap_or(Err(CommandError::Closed))
    }
}
