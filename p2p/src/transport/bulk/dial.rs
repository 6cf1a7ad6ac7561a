//! Establishes a bulk connection in the way that has worked for the main connection.
//!
//! The node that dialled the main connection dials the same address again. If the other node wants
//! the connection, it asks the first one to dial. For a second hole punch, both bind a new port and
//! assume that their NATs preserve its number. A peer never supplies an IP address, so it cannot
//! direct a dial at a third party.

use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use futures::{AsyncReadExt as _, StreamExt as _};
use libp2p::swarm::ListenError;
use libp2p::{Stream, StreamProtocol};
use libp2p_stream::AlreadyRegistered;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout};

use super::connection::{read_byte, send};
use super::{Bulk, BulkError, Main, Origin};
use crate::peers::address::{ip_of, port_of};
use crate::peers::remote::PeerClass;
use crate::rate_limit::RateLimit;
use crate::spawner::TaskKind;
use crate::transport::resolver;

/// The first bytes that a bulk connection may start with. A main connection starts with 19, the
/// length of multistream-select's header.
///
/// 22 starts a TLS handshake. `B` starts the Noise handshake of a release with `/mesh30k/bulk/1`.
/// TLS refuses that at once, whereas multistream-select would wait for more bytes.
const FIRST_BYTES: [u8; 2] = [22, b'B'];
/// The answer to [`Signal::Dial`].
const CONNECTED: u8 = 1;
/// Rate limit on one peer's [`Signal`]s, each of which makes this node dial.
const SIGNALS: RateLimit = RateLimit {
    name: "bulk dial",
    from: PeerClass::Member,
    per_minute: 30,
    at_once: 2,
};

/// A request on the main connection.
#[derive(Clone, Copy)]
enum Signal {
    /// Asks the peer to dial. It answers with one byte when it has connected.
    Dial,
    /// Starts a hole punch. Each node sends its port.
    Punch,
}

impl Signal {
    const fn protocol(self) -> StreamProtocol {
        match self {
            Self::Dial => StreamProtocol::new("/mesh30k/bulk-dial/2"),
            Self::Punch => StreamProtocol::new("/mesh30k/bulk-punch/2"),
        }
    }
}

/// The reason why the swarm does not get an inbound socket.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotMain {
    #[error("the socket was diverted")]
    Diverted(#[source] Diverted),
    #[error(transparent)]
    Failed(#[from] BulkError),
}

#[derive(Debug, thiserror::Error)]
#[error("it is a bulk connection")]
pub(crate) struct Diverted;

/// Returns whether the swarm's error only means that a bulk connection was established.
pub(crate) fn was_diverted(error: &ListenError) -> bool {
    std::iter::successors(error.source(), |&cause| cause.source())
        .any(|cause| cause.is::<Diverted>())
}

impl Bulk {
    /// Returns an inbound socket, unless it starts a bulk connection. The swarm runs this as a part
    /// of its own handshake, so its limits and its timeout apply.
    pub(crate) async fn divert(self: &Arc<Self>, socket: TcpStream) -> Result<TcpStream, NotMain> {
        let mut first = 0;
        let peek = socket.peek(std::slice::from_mut(&mut first));
        peek.await.map_err(BulkError::Io)?;
        if !FIRST_BYTES.contains(&first) {
            return Ok(socket);
        }
        self.accept_socket(socket).await?;
        Err(NotMain::Diverted(Diverted))
    }

    /// Makes one attempt to connect.
    pub(super) async fn connect(self: &Arc<Self>, main: &Arc<Main>) -> Result<(), BulkError> {
        // Each of these waits for up to three handshakes in a row.
        let time_limit = self.timing.handshake.saturating_mul(3);
        match main.origin {
            Origin::Dialled | Origin::Punched => self.dial_or_punch(main).await,
            Origin::Accepted => timeout(time_limit, self.ask_to_dial(main)).await?,
            Origin::Relayed(relay) => timeout(time_limit, self.dial_relayed(main, relay)).await?,
        }
    }

    /// Tries a direct dial and a hole punch, starting with the method of the main connection. The
    /// other method may be the one that works: the main dial may have passed through an open NAT
    /// mapping, and the main hole punch may have reached an open port.
    async fn dial_or_punch(self: &Arc<Self>, main: &Arc<Main>) -> Result<(), BulkError> {
        let dial = Box::pin(async { timeout(self.timing.handshake, self.dial(main)).await? });
        let punch = Box::pin(async { timeout(self.timing.handshake, self.punch(main)).await? });
        match main.origin {
            Origin::Dialled => first_success(dial, punch).await,
            Origin::Punched => first_success(punch, dial).await,
            Origin::Accepted | Origin::Relayed(_) => Err(BulkError::NoPath(main.peer)),
        }
    }

    async fn ask_to_dial(&self, main: &Main) -> Result<(), BulkError> {
        let mut stream = self.signal(main, Signal::Dial).await?;
        read_byte(&mut stream).await?;
        Ok(())
    }

    async fn dial(self: &Arc<Self>, main: &Arc<Main>) -> Result<(), BulkError> {
        let port = port_of(&main.address).ok_or(BulkError::NoPath(main.peer))?;
        let ips = resolver::ips_to_dial(&main.address).await?;
        resolver::race(ips, |ip| async move {
            let socket = TcpStream::connect(SocketAddr::new(ip, port)).await?;
            self.start_socket(main, socket).await
        })
        .await
    }

    async fn punch(self: &Arc<Self>, main: &Arc<Main>) -> Result<(), BulkError> {
        let ip = ip_of(&main.address).ok_or(BulkError::NoPath(main.peer))?;
        let asked_at = Instant::now();
        let mut stream = self.signal(main, Signal::Punch).await?;
        let (socket, target) = exchange_ports(&mut stream, ip).await?;

        // The peer dials when this node's port arrives. Some NATs reject an earlier packet.
        sleep(asked_at.elapsed() / 2).await;
        self.start_socket(main, socket.connect(target).await?).await
    }

    async fn answer_punch(
        self: &Arc<Self>,
        main: &Main,
        mut stream: Stream,
    ) -> Result<(), BulkError> {
        let ip = ip_of(&main.address).ok_or(BulkError::NoPath(main.peer))?;
        let (socket, target) = exchange_ports(&mut stream, ip).await?;
        self.accept_socket(socket.connect(target).await?).await
    }

    async fn start_socket(
        self: &Arc<Self>,
        main: &Arc<Main>,
        socket: TcpStream,
    ) -> Result<(), BulkError> {
        let socket = self.sockets.bulk(socket, Some(&main.address));
        self.secure_outbound(main, socket, None).await
    }

    async fn accept_socket(self: &Arc<Self>, socket: TcpStream) -> Result<(), BulkError> {
        let socket = self.sockets.bulk(socket, None);
        self.secure_inbound(socket, None).await
    }

    async fn signal(&self, main: &Main, signal: Signal) -> Result<Stream, BulkError> {
        let mut control = self.signals.clone();
        Ok(control.open_stream(main.peer, signal.protocol()).await?)
    }

    /// Starts the task that accepts the peers' signals.
    pub(super) fn serve_signals(self: &Arc<Self>) -> Result<(), AlreadyRegistered> {
        let mut dials = self.signals.clone().accept(Signal::Dial.protocol())?;
        let mut punches = self.signals.clone().accept(Signal::Punch.protocol())?;

        let bulk = Arc::clone(self);
        let serve = async move {
            loop {
                let (signal, (peer, stream)) = tokio::select! {
                    Some(next) = dials.next() => (Signal::Dial, next),
                    Some(next) = punches.next() => (Signal::Punch, next),
                    () = bulk.shutdown.cancelled() => return,
                };
                if let Ok(main) = bulk.main(peer, false) {
                    let answer = Arc::clone(&bulk).answer(Arc::clone(&main), signal, stream);
                    bulk.spawn(&main, answer);
                }
            }
        };

        self.sockets
            .spawner
            .spawn("bulk-accept", TaskKind::Vital, serve);
        Ok(())
    }

    async fn answer(
        self: Arc<Self>,
        main: Arc<Main>,
        signal: Signal,
        mut stream: Stream,
    ) -> Result<(), BulkError> {
        let _permit = self.rate_limits.admit(&SIGNALS, self.remote(&main))?;
        match signal {
            Signal::Dial => {
                self.dial_or_punch(&main).await?;
                Ok(send(&mut stream, &[CONNECTED]).await?)
            }
            Signal::Punch => {
                timeout(self.timing.handshake, self.answer_punch(&main, stream)).await?
            }
        }
    }
}

/// Runs `second` only if `first` fails. If both fail, returns the first error.
async fn first_success(
    first: impl Future<Output = Result<(), BulkError>>,
    second: impl Future<Output = Result<(), BulkError>>,
) -> Result<(), BulkError> {
    match first.await {
        Ok(()) => Ok(()),
        Err(error) => second.await.map_err(|_| error),
    }
}

/// Binds a new port and tells the peer at `ip`. Returns the socket, and the address to dial from it.
async fn exchange_ports(stream: &mut Stream, ip: IpAddr) -> io::Result<(TcpSocket, SocketAddr)> {
    let (socket, any) = match ip {
        IpAddr::V4(_) => (TcpSocket::new_v4()?, IpAddr::from(Ipv4Addr::UNSPECIFIED)),
        IpAddr::V6(_) => (TcpSocket::new_v6()?, IpAddr::from(Ipv6Addr::UNSPECIFIED)),
    };
    socket.bind(SocketAddr::new(any, 0))?;
    let own_port = socket.local_addr()?.port();
    send(stream, &own_port.to_be_bytes()).await?;

    let mut port = [0; 2];
    stream.read_exact(&mut port).await?;
    Ok((socket, SocketAddr::new(ip, u16::from_be_bytes(port))))
}
