//! Prepares TCP sockets: kernel options, emulated delay and traffic accounting.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::Either;
use libp2p::Multiaddr;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::DuplexStream;
use tokio::net::TcpStream;
use tokio_util::compat::{Compat, TokioAsyncReadCompatExt as _};

use super::counted_socket::CountedSocket;
use super::link_delay::LinkDelays;
use crate::counters::Live;
use crate::spawner::Spawner;

const PROBE_EVERY: Duration = Duration::from_secs(1);
/// Liveness settings for a main connection of a public network. At a round trip of 600 ms, TCP can
/// resend a packet three times.
const PUBLIC: Liveness = Liveness {
    probe_after: Duration::from_secs(4),
    silence_max: Duration::from_secs(12),
};
/// Liveness settings for a connection whose failure another mechanism detects first. A bulk
/// connection ends with its main connection, and a private mesh has [`super::keepalive`]. Probes
/// only keep NAT mappings alive.
const FALLBACK: Liveness = Liveness {
    probe_after: Duration::from_secs(20),
    silence_max: Duration::from_secs(60),
};
/// Limit on the unsent data in the kernel (`TCP_NOTSENT_LOWAT`). The rest waits in the multiplexer,
/// where the streams take turns. Data in flight does not count.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 64 << 10;

pub(crate) type Socket = CountedSocket<Either<Compat<DuplexStream>, Compat<TcpStream>>>;

/// How the kernel detects a dead connection.
#[derive(Clone, Copy)]
struct Liveness {
    /// Idle time before the first TCP keepalive probe.
    probe_after: Duration,
    /// Time without an acknowledgement after which the kernel closes the connection.
    silence_max: Duration,
}

/// State shared by all TCP sockets of a node.
pub(crate) struct Sockets {
    pub(crate) delays: LinkDelays,
    pub(crate) is_membership_closed: bool,
    pub(crate) seed: u64,
    pub(crate) spawner: Spawner,
    pub(crate) counters: Arc<Live>,
}

impl Sockets {
    /// Prepares the socket of a main connection. `dialled` is `None` if the peer has dialled.
    pub(crate) fn main(&self, socket: TcpStream, dialled: Option<&Multiaddr>) -> Socket {
        let liveness = if self.is_membership_closed {
            FALLBACK
        } else {
            PUBLIC
        };
        self.prepare(socket, dialled, liveness)
    }

    /// Like [`Self::main`], for a bulk connection.
    pub(crate) fn bulk(&self, socket: TcpStream, dialled: Option<&Multiaddr>) -> Socket {
        self.prepare(socket, dialled, FALLBACK)
    }

    fn prepare(
        &self,
        socket: TcpStream,
        dialled: Option<&Multiaddr>,
        liveness: Liveness,
    ) -> Socket {
        if let Err(error) = set_options(&socket, liveness) {
            tracing::debug!(%error, "failed to set TCP options; relying on pings to detect a dead connection");
        }
        let socket = match dialled.and_then(|address| self.delays.of(address)) {
            Some(delay) => Either::Left(delay.apply(socket, &self.spawner, self.seed).compat()),
            None => Either::Right(socket.compat()),
        };
        CountedSocket {
            socket,
            counters: Arc::clone(&self.counters),
        }
    }
}

/// Enables TCP keepalive, which detects a dead network path (after a suspend or an address change)
/// and keeps NAT mappings alive.
///
/// Keepalive is used instead of frequent libp2p pings, which would time out when the peer's process
/// is busy. Keepalive probes are answered by the peer's kernel as long as its buffers have space.
fn set_options(socket: &TcpStream, liveness: Liveness) -> io::Result<()> {
    socket.set_nodelay(true)?;
    if socket.peer_addr()?.ip().is_loopback() {
        return Ok(());
    }

    let probing = liveness.silence_max.saturating_sub(liveness.probe_after);
    let probes = probing.as_secs() / PROBE_EVERY.as_secs();
    let socket = SockRef::from(socket);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(liveness.probe_after)
            .with_interval(PROBE_EVERY)
            .with_retries(u32::try_from(probes).map_err(io::Error::other)?),
    )?;
    #[cfg(target_os = "linux")]
    {
        socket.set_tcp_user_timeout(Some(liveness.silence_max))?;
        socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    }
    Ok(())
}
