//! Keeps a job that has the network away from this machine's TCP services, which often trust local clients.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, ToSocketAddrs as _, UdpSocket};
use std::path::PathBuf;

use mesh30k_platform::sockets::tcp_tables;
use rustix::io::Errno;

use super::processes;
use crate::protocol::{Access, Server};

const DNS_PORT: u16 = 53;

/// Allows other machines, DNS, the servers in `access`, and ports on which only the job itself listens.
pub(super) fn check_destination(access: &Access, host: IpAddr, port: u16) -> io::Result<()> {
    if !is_local(host) {
        return Ok(());
    }
    if access.blocked_ports.contains(&port) {
        return Err(Errno::ACCESS.into());
    }
    if port == DNS_PORT || access.servers.iter().any(|server| server.port == port && has_address(server, host)) {
        return Ok(());
    }
    let mut foreign = listeners(port)?;
    if foreign.is_empty() {
        // A client that waits for its own server to start expects this error.
        return Err(Errno::CONNREFUSED.into());
    }
    for process in processes::list() {
        let descriptors = fs::read_dir(process.entry("fd")).into_iter().flatten().flatten();
        for target in descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()) {
            foreign.remove(&target);
        }
        if foreign.is_empty() {
            return Ok(());
        }
    }
    Err(Errno::ACCESS.into())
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
