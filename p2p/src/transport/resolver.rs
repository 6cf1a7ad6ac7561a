//! Name resolution with the system resolver.
//!
//! A name therefore means the same as in any other program on the machine, including `/etc/hosts`
//! and a VPN's own DNS.

use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;
use std::time::Duration;

use futures::future::select_ok;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::{DialOpts, ListenerId, TransportError, TransportEvent};
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId, Transport};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout};

use crate::peers::address::ip_of;
use crate::peers::address_book::split_peer;
use crate::transport::Carrier;

/// Maximum number of addresses that are used per name.
const ADDRESSES_MAX: usize = 16;
/// Delay between the dials to the addresses of one name, as in Happy Eyeballs (RFC 8305).
const DIAL_STAGGER: Duration = Duration::from_millis(250);
/// Timeout for a lookup. By default, the system resolver waits 5 s before it asks the second name
/// server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);

/// Limits the concurrent lookups for dials.
static DIAL_LOOKUPS: Semaphore = Semaphore::const_new(64);

/// Returns whether a multiaddress starts with a host name.
pub(crate) fn is_named(address: &Multiaddr) -> bool {
    matches!(
        address.iter().next(),
        Some(Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_))
    )
}

/// Returns the IP addresses of the host name that starts `address`.
///
/// A lookup blocks a thread, and whoever controls the name server can make it slow, so it holds a
/// permit of `lookups`.
pub(crate) async fn lookup(
    address: &Multiaddr,
    lookups: &'static Semaphore,
) -> io::Result<Vec<IpAddr>> {
    let (name, is_wanted): (String, fn(&IpAddr) -> bool) = match address.iter().next() {
        Some(Protocol::Dns(name)) => (name.into_owned(), |_| true),
        Some(Protocol::Dns4(name)) => (name.into_owned(), IpAddr::is_ipv4),
        Some(Protocol::Dns6(name)) => (name.into_owned(), IpAddr::is_ipv6),
        _ => return Ok(Vec::new()),
    };

    let permit = lookups.acquire().await.map_err(io::Error::other)?;
    let (answer, found) = oneshot::channel();
    // Use a plain thread, because the runtime would wait for its blocking threads at shutdown.
    thread::Builder::new()
        .name("resolver".into())
        .spawn(move || {
            let _ = answer.send((name, 0).to_socket_addrs());
            drop(permit);
        })?;

    let sockets = found.await.map_err(io::Error::other)??;
    Ok(sockets
        .map(|socket| socket.ip().to_canonical())
        .filter(is_wanted)
        .take(ADDRESSES_MAX)
        .collect())
}

/// Returns the IP address in `address`, or those of its host name.
pub(crate) async fn ips_to_dial(address: &Multiaddr) -> io::Result<Vec<IpAddr>> {
    match ip_of(address) {
        Some(ip) => Ok(vec![ip]),
        None => timeout(LOOKUP_TIMEOUT, lookup(address, &DIAL_LOOKUPS)).await?,
    }
}

/// A transport that also dials host names.
///
/// It wraps the handshake, because one name may lead to several nodes. The dial ends at the one
/// with the wanted peer id.
pub(crate) struct Resolver(Arc<Mutex<Carrier>>);

impl Resolver {
    pub(crate) fn new(carrier: Carrier) -> Self {
        Self(Arc::new(Mutex::new(carrier)))
    }
}

impl Transport for Resolver {
    type Output = (PeerId, StreamMuxerBox);
    type Error = io::Error;
    type ListenerUpgrade = <Carrier as Transport>::ListenerUpgrade;
    type Dial = <Carrier as Transport>::Dial;

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        self.0.lock().listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.0.lock().remove_listener(id)
    }

    fn dial(
        &mut self,
        address: Multiaddr,
        options: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        if !is_named(&address) {
            return self.0.lock().dial(address, options);
        }
        let carrier = Arc::clone(&self.0);
        Ok(Box::pin(async move {
            let ips = ips_to_dial(&address).await?;
            dial_any(&carrier, &address, ips, options).await
        }))
    }

    fn poll(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Transport::poll(Pin::new(&mut *self.0.lock()), context)
    }
}

/// Dials `address` with each of `ips` in place of its name, and returns the first connection to the
/// wanted peer.
async fn dial_any(
    carrier: &Mutex<Carrier>,
    address: &Multiaddr,
    ips: Vec<IpAddr>,
    options: DialOpts,
) -> io::Result<(PeerId, StreamMuxerBox)> {
    let (_, wanted) = split_peer(address.clone());
    race(ips, |ip| {
        let resolved: Multiaddr = [Protocol::from(ip)]
            .into_iter()
            .chain(address.iter().skip(1))
            .collect();
        async move {
            let connecting = carrier
                .lock()
                .dial(resolved, options)
                .map_err(io::Error::other)?;
            let (peer, muxer) = connecting.await?;
            if wanted.is_some_and(|wanted| wanted != peer) {
                return Err(io::Error::other(format!(
                    "{ip} belongs to another peer, {peer}"
                )));
            }
            Ok((peer, muxer))
        }
    })
    .await
}

/// Starts a dial to each of `ips` in turn, and returns the first that succeeds.
pub(crate) async fn race<T, E, F>(ips: Vec<IpAddr>, dial: impl Fn(IpAddr) -> F) -> Result<T, E>
where
    E: From<io::Error>,
    F: Future<Output = Result<T, E>>,
{
    if ips.is_empty() {
        let reason = "the name has no address of the wanted family";
        return Err(io::Error::new(io::ErrorKind::NotFound, reason).into());
    }

    let mut dials = Vec::new();
    for (turn, ip) in (0..).zip(ips) {
        let dialling = dial(ip);
        dials.push(Box::pin(async move {
            sleep(DIAL_STAGGER * turn).await;
            dialling.await
        }));
    }
    select_ok(dials).await.map(|(connection, _)| connection)
}

#[cfg(test)]
mod tests {
    use futures::future::poll_fn;
    use libp2p::core::Endpoint;
    use libp2p::core::transport::PortUse;
    use libp2p::identity::Keypair;
    use libp2p::tcp;

    use super::*;
    use crate::peers::address::{port_of, tcp_address};
    use crate::transport::secured;

    const OPTIONS: DialOpts = DialOpts {
        role: Endpoint::Dialer,
        port_use: PortUse::New,
    };

    fn carrier(keypair: &Keypair) -> Carrier {
        secured(
            keypair,
            Duration::from_secs(30),
            crate::config::STREAMS_MAX,
            None,
            tcp::tokio::Transport::new(tcp::Config::default()),
        )
        .unwrap()
    }

    /// Starts a peer that completes handshakes. Returns its id and its port.
    async fn listen(ip: IpAddr, port: u16) -> (PeerId, u16) {
        let keypair = Keypair::generate_ed25519();
        let mut carrier = carrier(&keypair);
        carrier
            .listen_on(ListenerId::next(), tcp_address(ip, port))
            .unwrap();
        let address = poll_fn(|context| Pin::new(&mut carrier).poll(context))
            .await
            .into_new_address()
            .unwrap();
        tokio::spawn(async move {
            let mut connections = Vec::new();
            while let Some((upgrade, _)) = poll_fn(|context| Pin::new(&mut carrier).poll(context))
                .await
                .into_incoming()
            {
                connections.push(upgrade.await);
            }
        });
        (keypair.public().to_peer_id(), port_of(&address).unwrap())
    }

    #[tokio::test]
    async fn name_in_the_hosts_file_is_dialled() {
        let (peer, port) = listen([127, 0, 0, 1].into(), 0).await;
        let mut resolver = Resolver::new(carrier(&Keypair::generate_ed25519()));
        let address = format!("/dns/localhost/tcp/{port}/p2p/{peer}")
            .parse()
            .unwrap();
        assert_eq!(
            resolver.dial(address, OPTIONS).unwrap().await.unwrap().0,
            peer
        );
    }

    #[tokio::test]
    async fn name_of_several_nodes_leads_to_the_wanted_peer() {
        let [other, dead, own] = [1, 2, 3].map(|last| IpAddr::from([127, 0, 0, last]));
        let (_, port) = listen(other, 0).await;
        let (peer, _) = listen(own, port).await;
        let carrier = Mutex::new(carrier(&Keypair::generate_ed25519()));
        let address = format!("/dns/example.org/tcp/{port}/p2p/{peer}")
            .parse()
            .unwrap();
        assert_eq!(
            dial_any(&carrier, &address, vec![other, dead, own], OPTIONS)
                .await
                .unwrap()
                .0,
            peer
        );
        assert!(
            dial_any(&carrier, &address, vec![other, dead], OPTIONS)
                .await
                .is_err()
        );
        assert!(
            dial_any(&carrier, &address, Vec::new(), OPTIONS)
                .await
                .is_err()
        );
    }
}
