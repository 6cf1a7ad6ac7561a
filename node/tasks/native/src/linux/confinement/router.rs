//! Decides where the connections of a job with tunnels go. Such a job has a network namespace of
//! its own.
//!
//! | Destination | What the broker does |
//! |---|---|
//! | the gateway or another rank | It asks the node for a tunnel, and connects the job to the node's end of that. |
//! | another machine, if the job may use the network | It replaces the job's socket with one of the host. |
//! | anything else | It leaves the connection inside the sandbox. |

use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddr, SocketAddrV4};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::{UnixDatagram, UnixStream};

use mesh30k_platform::descriptors;
use mesh30k_types::connectivity::{Connectivity, GATEWAY, is_in_subnet};
use rustix::fs::{fcntl_getfl, fcntl_setfl};
use rustix::io::Errno;
use rustix::net::{SocketFlags, SocketType, getpeername, socket_with, sockopt};

use super::network::DNS_PORT;
use crate::linux::{channel, sys};
use crate::portal::Dialed;
use crate::protocol::{Launch, frame};

pub(crate) struct Router {
    connectivity: Connectivity,
    rank: u32,
    has_network: bool,
    /// The sandbox's end of the portal.
    portal: UnixDatagram,
    /// Identifies the host's network namespace.
    host_network: u64,
}

pub(super) enum Route {
    Tunnel(SocketAddrV4),
    Host,
    Sandbox,
}

impl Router {
    pub(crate) fn new(launch: &Launch, portal: UnixDatagram) -> io::Result<Self> {
        let host_network = sys::network_of(&portal.as_fd().try_clone_to_owned()?)?;
        let has_network = launch.access.has_network;
        Ok(Self {
            connectivity: launch.connectivity,
            rank: launch.rank,
            has_network,
            portal,
            host_network,
        })
    }

    /// Returns whether one of the job's sockets belongs to the sandbox, and is not a replacement.
    pub(super) fn is_inside(&self, socket: &OwnedFd) -> io::Result<bool> {
        Ok(sys::network_of(socket)? != self.host_network)
    }

    /// Chooses the route for a socket of the sandbox.
    pub(super) fn route(&self, socket: &OwnedFd, destination: SocketAddr) -> io::Result<Route> {
        let is_stream = sockopt::socket_type(socket)? == SocketType::STREAM;
        // Some programs call `connect` again to learn whether the first call has succeeded.
        if is_stream && getpeername(socket).is_ok() {
            return Ok(Route::Sandbox);
        }

        if let SocketAddr::V4(address) = destination {
            let is_gateway = self.connectivity.has_models && address == GATEWAY;
            let is_other_rank = self
                .connectivity
                .rank_at(*address.ip())
                .is_some_and(|rank| rank != self.rank);
            if is_stream && (is_gateway || is_other_rank) {
                return Ok(Route::Tunnel(address));
            }
        }

        let is_inside = match destination.ip() {
            IpAddr::V4(address) if is_in_subnet(address) => true,
            // The host's resolver often listens on loopback.
            address => {
                address.is_unspecified() || address.is_loopback() && destination.port() != DNS_PORT
            }
        };
        Ok(if self.has_network && !is_inside {
            Route::Host
        } else {
            Route::Sandbox
        })
    }

    /// Waits until the node has a tunnel to `address`. Returns the port of the tunnel's local end.
    pub(super) fn dial(&self, address: SocketAddrV4) -> io::Result<u16> {
        let (mut ours, theirs) = UnixStream::pair()?;
        ours.write_all(&frame(&address)?)?;
        descriptors::send(&self.portal, &[theirs.as_fd()])?;
        drop(theirs);
        match channel::read_frame(ours)? {
            Some(Dialed::At(port)) => Ok(port),
            Some(Dialed::Refused) => Err(Errno::CONNREFUSED.into()),
            Some(Dialed::Unreachable) | None => Err(Errno::HOSTUNREACH.into()),
        }
    }
}

/// Creates a socket like `original` in the host's network, with the options that programs set
/// before they connect.
pub(super) fn host_socket_like(original: &OwnedFd) -> io::Result<OwnedFd> {
    let kind = sockopt::socket_type(original)?;
    let socket = socket_with(
        sockopt::socket_domain(original)?,
        kind,
        SocketFlags::CLOEXEC,
        None,
    )?;

    fcntl_setfl(&socket, fcntl_getfl(original)?)?;
    for direction in [sockopt::Timeout::Recv, sockopt::Timeout::Send] {
        sockopt::set_socket_timeout(
            &socket,
            direction,
            sockopt::socket_timeout(original, direction)?,
        )?;
    }
    if kind == SocketType::STREAM {
        sockopt::set_tcp_nodelay(&socket, sockopt::tcp_nodelay(original)?)?;
        sockopt::set_socket_keepalive(&socket, sockopt::socket_keepalive(original)?)?;
    }
    Ok(socket)
}
