//! Keeps a job that has the network away from this machine's TCP services, which often trust local
//! clients.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, ToSocketAddrs as _, UdpSocket};
use std::path::PathBuf;

use mesh30k_platform::sockets::tcp_tables;
use rustix::io::Errno;
use rustix::process::Pid;

use crate::linux::processes;
use crate::protocol::{Access, Server};

pub(super) const DNS_PORT: u16 = 53;

/// Allows other machines, DNS, the servers in `access`, and ports on which only the job itself
/// listens.
pub(super) fn check_destination(
    access: &Access,
    init: Pid,
    host: IpAddr,
    port: u16,
) -> io::Result<()> {
    if !is_local(host) {
        return Ok(());
    }
    if access.blocked_ports.contains(&port) {
        return Err(Errno::ACCESS.into());
    }
    if port == DNS_PORT
        || access
            .servers
            .iter()
            .any(|server| server.port == port && has_address(server, host))
    {
        return Ok(());
    }
    let sockets = listeners(port)?;
    if sockets.is_empty() {
        // A client that waits for its own server to start expects this error.
        return Err(Errno::CONNREFUSED.into());
    }
    if are_own(sockets, init) {
        Ok(())
    } else {
        Err(Errno::ACCESS.into())
    }
}

/// Allows a port on which no other program listens. With `SO_REUSEPORT`, a job could take the
/// node's connections.
pub(super) fn check_listening_port(access: &Access, init: Pid, port: u16) -> io::Result<()> {
    if access.blocked_ports.contains(&port) || !are_own(listeners(port)?, init) {
        return Err(Errno::ADDRINUSE.into());
    }
    Ok(())
}

/// Returns whether the job's processes hold all of `sockets`.
fn are_own(mut sockets: BTreeSet<PathBuf>, init: Pid) -> bool {
    for process in processes::list(init) {
        if sockets.is_empty() {
            break;
        }
        let descriptors = fs::read_dir(process.entry("fd"))
            .into_iter()
            .flatten()
            .flatten();
        for target in descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()) {
            sockets.remove(&target);
        }
    }
    sockets.is_empty()
}

/// An address counts as this machine's unless the kernel says that it is not.
fn is_local(host: IpAddr) -> bool {
    !UdpSocket::bind((host, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

fn has_address(server: &Server, host: IpAddr) -> bool {
    let addresses = (server.host.as_str(), server.port).to_socket_addrs();
    addresses.is_ok_and(|mut addresses| addresses.any(|address| address.ip() == host))
}

/// Returns the sockets that listen on `port` at any address, as the links of descriptors name them.
fn listeners(port: u16) -> io::Result<BTreeSet<PathBuf>> {
    let mut sockets = BTreeSet::new();
    for table in tcp_tables()? {
        for socket in table {
            let socket = socket?;
            if !socket.is_listening {
                break;
            }
            if socket.address.port() == port {
                sockets.insert(PathBuf::from(format!("socket:[{}]", socket.inode)));
            }
        }
    }
    Ok(sockets)
}
