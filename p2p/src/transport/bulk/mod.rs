//! Bulk connections: a second TCP connection to a peer, for the streams of [`crate::Lane::bulk`].
//!
//! TCP delivers in order, so a vote that shares a connection with a download waits for all data
//! before it, and for every retransmission. This is head-of-line blocking. With two connections,
//! TCP alone controls the speed of bulk data, and other messages share only the routers' queues.
//!
//! | module | purpose |
//! |---|---|
//! | `dial` | gets a socket on the path of the main connection: direct, hole-punched or relayed |
//! | `connection` | the handshake, the admission, and the task that runs a connection |
//! | `tls` | authenticates both ends, and encrypts |
//! | `multiplexer` | runs Yamux, and chooses the size of its frames |
//! | `batched` | buffers the socket |
//! | `relay` | joins the bulk connections of two peers that cannot reach each other |
//!
//! # Invariants
//!
//! - Each bulk connection belongs to one *main connection* of the swarm, and ends with it. Bans,
//!   evictions and the removal of a member therefore need no code here.
//! - The swarm does not know of bulk connections, so none of libp2p's protocols runs on them.
//! - A bulk connection opens on demand, and closes when it has had no stream for a while.
//! - Without a bulk connection, streams use the main connection, and the node keeps trying.

mod batched;
mod connection;
mod dial;
mod multiplexer;
mod relay;
mod tls;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use libp2p::swarm::ConnectionId;
use libp2p::{Multiaddr, PeerId, StreamProtocol};
use libp2p_stream::{Control, OpenStreamError};
use mesh30k_backoff::Backoff;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

pub(crate) use self::connection::BulkStream;
use self::connection::Connection;
pub(crate) use self::dial::{NotMain, was_diverted};
use self::relay::Relay;
use self::tls::Tls;
use super::sockets::Sockets;
use crate::config::{Config, Timing};
use crate::error::SpawnError;
use crate::peers::activity::Activity;
use crate::peers::address_prefix::AddressPrefix;
use crate::peers::directory::Directory;
use crate::peers::remote::{PeerClass, PeerClassifier, Remote};
use crate::rate_limit::{RateLimitError, RateLimits};
use crate::shares::Pool;
use crate::spawner::TaskKind;

/// Delay after a failed attempt to connect.
const RETRY: Backoff = Backoff::from_millis(50, 300_000);
/// Streams wait for this many retries before they fall back to the main connection, because a busy
/// peer refuses some handshakes.
const AWAITED_RETRIES: u32 = 4;
/// Streams wait this long for a connection, besides its round trips. That allows for one lost SYN.
const WAIT_MIN: Duration = Duration::from_secs(2);
/// Maximum number of streams that wait for the acceptor of one lane.
const BACKLOG_STREAMS: usize = 256;

/// The reason why a bulk connection, or a stream on it, was not established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BulkError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Stream(#[from] OpenStreamError),
    #[error(transparent)]
    Limit(#[from] RateLimitError),
    #[error("the peer did not answer in time")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("there is no suitable connection to {0}")]
    NoPath(PeerId),
    #[error("this node has no room for the peer")]
    NoRoom,
    #[error("this node does not serve the protocol")]
    NotServed,
}

/// The way in which a main connection was established.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Dialled,
    /// By hole punching, with this node as the dialler. The other end sees `Accepted`.
    Punched,
    Accepted,
    Relayed(PeerId),
}

/// A main connection, with its bulk connections.
struct Main {
    id: ConnectionId,
    peer: PeerId,
    address: Multiaddr,
    origin: Origin,
    closed: CancellationToken,
    /// Every task that wants a bulk connection holds a receiver.
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// There are several if both ends connect at once. New streams use the last one.
    connections: Vec<Connection>,
    is_connecting: bool,
    /// The time until which streams wait for a connection. Only a successful connection resets it,
    /// so a path that allows no second connection delays streams only once.
    wait_until: Option<Instant>,
}

/// The bulk connections of a node.
pub(crate) struct Bulk {
    mains: Mutex<HashMap<PeerId, Vec<Arc<Main>>>>,
    /// The acceptor of each protocol.
    acceptors: Mutex<HashMap<String, mpsc::Sender<(PeerId, BulkStream)>>>,
    /// Opens streams on direct main connections.
    signals: Control,
    /// The users of relayed main connections. Each relayed bulk connection is one.
    pub(crate) on_circuits: Activity,
    pub(crate) relay: Relay,
    pub(crate) sockets: Sockets,
    tls: Tls,
    streams_max: usize,
    slots: Mutex<Pool>,
    rate_limits: RateLimits,
    classifier: PeerClassifier,
    directory: Arc<Directory>,
    pub(crate) timing: Timing,
    shutdown: CancellationToken,
}

impl Bulk {
    /// Starts to answer the peers that ask for a bulk connection.
    pub(crate) fn start(
        config: &Config,
        sockets: Sockets,
        signals: Control,
        directory: Arc<Directory>,
        shutdown: CancellationToken,
    ) -> Result<Arc<Self>, SpawnError> {
        let bulk = Arc::new(Self {
            mains: Mutex::default(),
            acceptors: Mutex::default(),
            signals,
            on_circuits: Activity::default(),
            relay: Relay::new(config),
            sockets,
            tls: Tls::new(&config.keypair).map_err(|e| SpawnError::Transport(e.into()))?,
            streams_max: config.streams_max(),
            slots: Mutex::new(Pool::new(connection::SHARES)),
            rate_limits: RateLimits::default(),
            classifier: config.classifier.clone(),
            directory,
            timing: config.timing,
            shutdown,
        });
        bulk.serve_signals()
            .map_err(|taken| SpawnError::Transport(taken.into()))?;
        Ok(bulk)
    }

    pub(crate) fn main_established(
        &self,
        peer: PeerId,
        id: ConnectionId,
        address: Multiaddr,
        origin: Origin,
    ) {
        let main = Arc::new(Main {
            id,
            peer,
            address,
            origin,
            closed: self.shutdown.child_token(),
            state: watch::Sender::default(),
        });
        self.mains.lock().entry(peer).or_default().push(main);
    }

    /// Ends the bulk connections of a main connection.
    pub(crate) fn main_closed(&self, peer: PeerId, id: ConnectionId) {
        let mut mains = self.mains.lock();
        let of_peer = mains.entry(peer).or_default();
        for main in of_peer.extract_if(.., |main| main.id == id) {
            main.closed.cancel();
        }
        if of_peer.is_empty() {
            mains.remove(&peer);
        }
    }

    /// Starts accepting a protocol, in place of any earlier acceptor.
    pub(crate) fn accept(&self, protocol: &StreamProtocol) -> mpsc::Receiver<(PeerId, BulkStream)> {
        let (sender, receiver) = mpsc::channel(BACKLOG_STREAMS);
        self.acceptors.lock().insert(protocol.to_string(), sender);
        receiver
    }

    /// Returns a bulk connection on the given path. Waits at most for the handshake timeout.
    pub(crate) async fn connection(
        self: &Arc<Self>,
        peer: PeerId,
        is_relayed: bool,
    ) -> Result<Connection, BulkError> {
        let main = self.main(peer, is_relayed)?;
        let mut changes = main.state.subscribe();
        loop {
            let wait_until = match self.demand(&main) {
                Ok(connection) => return Ok(connection),
                Err(wait_until) => wait_until,
            };
            let changed = main.closed.run_until_cancelled(changes.changed());
            if timeout_at(wait_until, changed).await?.is_none() {
                return Err(BulkError::NoPath(peer));
            }
        }
    }

    /// Keeps trying to connect on the given path, and completes when there is a bulk connection.
    pub(crate) async fn connected(self: &Arc<Self>, peer: PeerId, is_relayed: bool) {
        let Ok(main) = self.main(peer, is_relayed) else {
            return std::future::pending().await;
        };
        let mut changes = main.state.subscribe();
        while self.demand(&main).is_err() {
            // This cannot fail, because `main` holds the sender.
            let _ = changes.changed().await;
        }
    }

    /// Returns a bulk connection, or starts to connect and returns the time until which to wait.
    fn demand(self: &Arc<Self>, main: &Arc<Main>) -> Result<Connection, Instant> {
        let deadline = Instant::now() + self.wait_time(&main.peer);
        let mut result = Err(deadline);
        let must_connect = main.state.send_if_modified(|state| {
            result = match state.connections.last() {
                Some(connection) => Ok(connection.clone()),
                None => Err(*state.wait_until.get_or_insert(deadline)),
            };
            result.is_err() && !std::mem::replace(&mut state.is_connecting, true)
        });

        if must_connect {
            self.spawn(main, Arc::clone(self).keep_connecting(Arc::clone(main)));
        }
        result
    }

    /// Returns how long streams wait for a connection. A NAT may drop every attempt silently.
    fn wait_time(&self, peer: &PeerId) -> Duration {
        match self.directory.info(peer) {
            Some(info) => self
                .timing
                .handshake
                .min(WAIT_MIN + info.round_trip_timeout * 3),
            None => self.timing.handshake,
        }
    }

    /// Makes attempts until there is a bulk connection, or no task wants one.
    async fn keep_connecting(self: Arc<Self>, main: Arc<Main>) -> Result<(), BulkError> {
        for retries in 0..u32::MAX {
            if let Err(error) = self.connect(&main).await {
                tracing::debug!(peer = %main.peer, origin = ?main.origin, %error, "bulk connection failed");
            }
            if retries == AWAITED_RETRIES && main.state.borrow().connections.is_empty() {
                main.state
                    .send_modify(|state| state.wait_until = Some(Instant::now()));
            }

            let mut changes = main.state.subscribe();
            tokio::select! {
                () = sleep(RETRY.delay(retries)) => {}
                _ = changes.wait_for(|state| !state.connections.is_empty()) => {}
            }
            drop(changes);
            if main.state.is_closed() || !main.state.borrow().connections.is_empty() {
                break;
            }
        }
        main.state.send_modify(|state| state.is_connecting = false);
        Ok(())
    }

    /// Returns the oldest main connection on a path, because that is the one that both ends keep if
    /// there are duplicates. Fails for an unregistered peer, which gets no bulk connection.
    fn main(&self, peer: PeerId, is_relayed: bool) -> Result<Arc<Main>, BulkError> {
        if self.classifier.of(&peer) == PeerClass::Unregistered {
            return Err(BulkError::NoPath(peer));
        }
        let mains = self.mains.lock();
        let mut of_peer = mains.get(&peer).into_iter().flatten();
        let main = of_peer.find(|main| main.is_relayed() == is_relayed);
        main.cloned().ok_or(BulkError::NoPath(peer))
    }

    fn remote(&self, main: &Main) -> Remote {
        Remote {
            peer: main.peer,
            prefix: AddressPrefix::of(&main.address),
            class: self.classifier.of(&main.peer),
        }
    }

    /// Runs `work` until the main connection closes.
    fn spawn(
        &self,
        main: &Main,
        work: impl Future<Output = Result<(), BulkError>> + Send + 'static,
    ) {
        let peer = main.peer;
        let work = main
            .closed
            .clone()
            .run_until_cancelled_owned(Box::pin(work));
        self.sockets
            .spawner
            .spawn("bulk", TaskKind::Stream, async move {
                if let Some(Err(error)) = work.await {
                    tracing::debug!(%peer, %error, "bulk connection or stream ended");
                }
            });
    }
}

impl Main {
    const fn is_relayed(&self) -> bool {
        matches!(self.origin, Origin::Relayed(_))
    }
}
