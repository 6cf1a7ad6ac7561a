//! One bulk connection: its handshake, its admission and its streams.
//!
//! After the TLS handshake, the listener sends one byte to confirm the admission, and Yamux
//! starts. A stream starts with the name of its protocol, after one byte with the name's length.
//! For a lane, one byte in return says whether the peer serves it.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use libp2p::StreamProtocol;
use libp2p::core::muxing::{StreamMuxerBox, StreamMuxerExt as _, SubstreamBox};
use libp2p_stream::OpenStreamError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::multiplexer::{self, Mode};
use super::{Bulk, BulkError, Main, relay};
use crate::peers::activity::{Activity, InFlight};
use crate::peers::remote::Remote;
use crate::shares::Shares;
use crate::transport::muxer::Muxer;

/// Limits on the number of bulk connections. A peer needs two on each path if both ends connect at
/// once.
pub(super) const SHARES: Shares = Shares {
    of_peer: 4,
    of_prefix: 32,
    of_unregistered: 0,
    of_all: 1_024,
};
const ACCEPTED: u8 = 1;
const NOT_SERVED: u8 = 0;

type Opener = oneshot::Sender<BulkStream>;

/// A stream on a bulk connection.
pub(crate) struct BulkStream {
    pub(crate) io: SubstreamBox,
    pub(crate) is_relayed: bool,
    /// Keeps the connection open.
    pub(crate) in_use: InFlight,
}

/// The handle for opening streams on a bulk connection.
#[derive(Clone)]
pub(crate) struct Connection(mpsc::Sender<Opener>);

impl Connection {
    /// Opens a stream of a lane.
    pub(crate) async fn open(
        &self,
        protocol: StreamProtocol,
    ) -> Result<BulkStream, OpenStreamError> {
        let mut stream = self.open_unconfirmed(protocol.as_ref()).await?;
        match read_byte(&mut stream.io).await? {
            ACCEPTED => Ok(stream),
            _ => Err(OpenStreamError::UnsupportedProtocol(protocol)),
        }
    }

    pub(super) async fn open_unconfirmed(&self, protocol: &str) -> io::Result<BulkStream> {
        let (opener, opened) = oneshot::channel();
        // A closed connection drops the opener, which fails the next step.
        let _ = self.0.send(opener).await;
        let mut stream = opened.await.map_err(|_| io::ErrorKind::ConnectionAborted)?;

        let length_bytes = u8::try_from(protocol.len()).map_err(io::Error::other)?;
        let header = [&[length_bytes][..], protocol.as_bytes()].concat();
        send(&mut stream.io, &header).await?;
        Ok(stream)
    }
}

/// A connection's place within [`SHARES`], released on drop.
struct Slot {
    bulk: Arc<Bulk>,
    remote: Remote,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.bulk.slots.lock().give_back(&self.remote, 1);
    }
}

impl Bulk {
    /// Makes a bulk connection of a socket, as the dialler. `carrier` is held until it closes.
    pub(super) async fn secure_outbound(
        self: &Arc<Self>,
        main: &Arc<Main>,
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        carrier: Option<InFlight>,
    ) -> Result<(), BulkError> {
        let mut socket = self.tls.connect(main.peer, socket).await?;
        let slot = self.take_slot(main)?;
        read_byte(&mut socket).await?;

        let muxer = multiplexer::start(socket, Mode::Client, self.streams_max);
        self.adopt(main, muxer, slot, carrier);
        Ok(())
    }

    /// Makes a bulk connection of a socket, as the listener. A relayed socket has a `carrier`, which
    /// keeps the connection to the relay open.
    pub(super) async fn secure_inbound(
        self: &Arc<Self>,
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        carrier: Option<InFlight>,
    ) -> Result<(), BulkError> {
        let (peer, mut socket) = self.tls.accept(socket).await?;
        let main = self.main(peer, carrier.is_some())?;
        let slot = self.take_slot(&main)?;
        send(&mut socket, &[ACCEPTED]).await?;

        let muxer = multiplexer::start(socket, Mode::Server, self.streams_max);
        self.adopt(&main, muxer, slot, carrier);
        Ok(())
    }

    fn take_slot(self: &Arc<Self>, main: &Main) -> Result<Slot, BulkError> {
        let remote = self.remote(main);
        if !self.slots.lock().take(&remote, 1) {
            return Err(BulkError::NoRoom);
        }
        Ok(Slot {
            bulk: Arc::clone(self),
            remote,
        })
    }

    /// Starts the task of a new connection, and offers the connection to streams.
    fn adopt(
        &self,
        main: &Arc<Main>,
        muxer: StreamMuxerBox,
        slot: Slot,
        carrier: Option<InFlight>,
    ) {
        tracing::debug!(peer = %main.peer, origin = ?main.origin, "bulk connection established");
        self.sockets.counters.node.bulk_opened.one();

        let (sender, openers) = mpsc::channel(1);
        main.state.send_modify(|state| {
            state.connections.push(Connection(sender));
            state.wait_until = None;
        });
        let driver = Driver {
            muxer: Muxer::wrap(muxer),
            main: Arc::clone(main),
            openers,
            next_opener: None,
            activity: Activity::default(),
            slot,
            _carriers: carrier.map(|carrier| [carrier, self.on_circuits.begin(main.peer)]),
        };
        self.spawn(main, driver.run());
    }

    /// Passes a peer's stream to the server of its protocol.
    async fn dispatch(
        self: Arc<Self>,
        main: Arc<Main>,
        mut stream: BulkStream,
    ) -> Result<(), BulkError> {
        let protocol = timeout(self.timing.handshake, read_header(&mut stream.io)).await??;
        if let Some(destination) = protocol.strip_prefix(relay::HOP_PREFIX) {
            let destination = destination.parse().map_err(|_| BulkError::NotServed)?;
            return self.forward(&main, stream, destination).await;
        }
        if protocol == relay::STOP {
            return self.accept_relayed(&main, stream).await;
        }

        let acceptor = self.acceptors.lock().get(&protocol).cloned();
        let Some(acceptor) = acceptor.filter(|acceptor| !acceptor.is_closed()) else {
            send(&mut stream.io, &[NOT_SERVED]).await?;
            return Err(BulkError::NotServed);
        };
        send(&mut stream.io, &[ACCEPTED]).await?;
        acceptor
            .try_send((main.peer, stream))
            .map_err(|_| BulkError::NoRoom)
    }
}

/// The task that owns a bulk connection.
struct Driver {
    muxer: StreamMuxerBox,
    main: Arc<Main>,
    openers: mpsc::Receiver<Opener>,
    next_opener: Option<Opener>,
    activity: Activity,
    slot: Slot,
    /// For a relayed connection, its uses of the connection to the relay and of the main connection.
    _carriers: Option<[InFlight; 2]>,
}

impl Driver {
    /// Runs until the connection fails, or has had no stream between two checks.
    async fn run(mut self) -> Result<(), BulkError> {
        let bulk = Arc::clone(&self.slot.bulk);
        let mut idle_checks = interval(bulk.timing.idle_bulk);
        idle_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        idle_checks.reset();

        loop {
            tokio::select! {
                inbound = poll_fn(|cx| self.poll_inbound(cx)) => {
                    let stream = self.stream(inbound?);
                    bulk.spawn(&self.main, Arc::clone(&bulk).dispatch(Arc::clone(&self.main), stream));
                }
                _ = idle_checks.tick() => if self.activity.take().is_empty() {
                    tracing::debug!(peer = %self.main.peer, "closing bulk connection: it is idle");
                    return Ok(());
                }
            }
        }
    }

    /// Opens the streams that this node wants, and polls for one of the peer's. That also moves the
    /// data of all streams.
    fn poll_inbound(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<SubstreamBox>> {
        while let Poll::Ready(Some(opener)) = self.poll_opener(cx) {
            let Poll::Ready(io) = self.muxer.poll_outbound_unpin(cx)? else {
                self.next_opener = Some(opener);
                break;
            };
            // The opener may have stopped waiting.
            let _ = opener.send(self.stream(io));
        }
        self.muxer.poll_inbound_unpin(cx)
    }

    fn poll_opener(&mut self, cx: &mut Context<'_>) -> Poll<Option<Opener>> {
        match self.next_opener.take() {
            None => self.openers.poll_recv(cx),
            waiting => Poll::Ready(waiting),
        }
    }

    fn stream(&self, io: SubstreamBox) -> BulkStream {
        BulkStream {
            io,
            is_relayed: self.main.is_relayed(),
            in_use: self.activity.begin(self.main.peer),
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.openers.close();
        self.main
            .state
            .send_modify(|state| state.connections.retain(|other| !other.0.is_closed()));
        self.slot.bulk.sockets.counters.node.bulk_closed.one();
    }
}

pub(super) async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

pub(super) async fn read_byte(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<u8> {
    let mut byte = [0];
    stream.read_exact(&mut byte).await?;
    Ok(u8::from_be_bytes(byte))
}

async fn read_header(stream: &mut SubstreamBox) -> io::Result<String> {
    let length_bytes = read_byte(stream).await?;
    let mut name = vec![0; usize::from(length_bytes)];
    stream.read_exact(&mut name).await?;
    String::from_utf8(name).map_err(io::Error::other)
}
