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

use crate::counted_socket::CountedSocket;
use crate::counters::Live;
use crate::link_delay::LinkDelays;
use crate::spawner::Spawner;

/// Idle time before the first TCP keepalive probe.
const PROBE_AFTER: Duration = Duration::from_secs(4);
const PROBE_EVERY: Duration = Duration::from_secs(1);
const PROBES: u32 = 3;
/// Time without an acknowledgement after which the kernel closes a main connection.
const MAIN_SILENCE_MAX: Duration = Duration::from_secs(7);
/// The same for a bulk connection. It fills the routers' queues, so it may lose one packet several
/// times in a row. It still ends early if the peer is gone, because its main connection does.
const BULK_SILENCE_MAX: Duration = Duration::from_secs(60);
/// Limit on the unsent data in the kernel (`TCP_NOTSENT_LOWAT`). The rest waits in the multiplexer,
/// where the streams take turns. Data in flight does not count.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 64 << 10;

pub(crate) type Socket = CountedSocket<Either<Compat<DuplexStream>, Compat<TcpStream>>>;

/// What all TCP sockets of a node share.
pub(crate) struct Sockets {
    pub(crate) delays: LinkDelays,
    pub(crate) seed: u64,
    pub(crate) spawner: Spawner,
    pub(crate) counters: Arc<Live>,
}

impl Sockets {
    /// Prepares the socket of a main connection. `dialled` is `None` if the peer has dialled.
    pub(crate) fn main(&self, socket: TcpStream, dialled: Option<&Multiaddr>) -> Socket {
        self.prepare(socket, dialled, MAIN_SILENCE_MAX)
    }

    /// Like [`Self::main`], for a bulk connection.
    pub(crate) fn bulk(&self, socket: TcpStream, dialled: Option<&Multiaddr>) -> Socket {
        self.prepare(socket, dialled, BULK_SILENCE_MAX)
    }

    fn prepare(
        &self,
        socket: TcpStream,
        dialled: Option<&Multiaddr>,
        silence_max: Duration,
    ) -> Socket {
        if let Err(error) = set_options(&socket, silence_max) {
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
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
fn set_options(socket: &TcpStream, silence_max: Duration) -> io::Result<()> {
    socket.set_nodelay(true)?;
    if socket.peer_addr()?.ip().is_loopback() {
        return Ok(());
    }

    let socket = SockRef::from(socket);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(PROBE_AFTER)
            .with_interval(PROBE_EVERY)
            .with_retries(PROBES),
    )?;
    #[cfg(target_os = "linux")]
    {
        socket.set_tcp_user_timeout(Some(silence_max))?;
        socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    }
    Ok(())
}
