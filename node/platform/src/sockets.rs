//! The TCP sockets of this network namespace.
//!
//! Lookups stop at the row that they need. `procfs-core` always reads a whole table, which is slow
//! on a host with many connections.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use crate::{IS_LINUX, unsupported};

const TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];
/// `TCP_LISTEN`, as the kernel's tables show it.
const LISTENING: &str = "0A";

/// One row of the kernel's socket tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpSocket {
    /// The local address. An IPv4 address that is mapped to IPv6 appears as IPv4.
    pub address: SocketAddr,
    /// The address of the other end, in the same form. That of a listener is unspecified.
    pub peer: SocketAddr,
    pub is_listening: bool,
    /// The user who created the socket.
    pub uid: u32,
    pub inode: u64,
}

/// Returns one table for each IP version that the kernel has. A table starts with its listeners,
/// and is read lazily.
///
/// # Errors
/// A table cannot be opened, or the system is unsupported.
pub fn tcp_tables() -> io::Result<Vec<impl Iterator<Item = io::Result<TcpSocket>>>> {
    if !IS_LINUX {
        return Err(unsupported("listing sockets"));
    }
    let mut tables = Vec::new();
    for path in TABLES {
        let file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            file => file?,
        };
        let malformed =
            move || io::Error::new(ErrorKind::InvalidData, format!("{path} is malformed"));
        let rows = BufReader::new(file).lines().skip(1);
        tables.push(rows.map(move |row| parse_row(&row?).ok_or_else(malformed)));
    }
    Ok(tables)
}

/// Returns the user of the local socket at `client` that is connected to `server`, or `None` if it
/// has been closed.
///
/// # Errors
/// As for [`tcp_tables`].
pub fn client_uid(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    for socket in tcp_tables()?.into_iter().flatten() {
        let socket = socket?;
        // A closed socket has no inode, and may appear to be root's.
        if socket.address == client && socket.peer == server && socket.inode != 0 {
            return Ok(Some(socket.uid));
        }
    }
    Ok(None)
}

fn parse_row(row: &str) -> Option<TcpSocket> {
    let fields: Vec<&str> = row.split_whitespace().collect();
    let [_, local, peer, state, _, _, _, uid, _, inode, ..] = fields[..] else {
        return None;
    };
    Some(TcpSocket {
        address: parse_address(local)?,
        peer: parse_address(peer)?,
        is_listening: state == LISTENING,
        uid: uid.parse().ok()?,
        inode: inode.parse().ok()?,
    })
}

fn parse_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    Some(SocketAddr::new(
        parse_host(host)?,
        u16::from_str_radix(port, 16).ok()?,
    ))
}

/// The kernel prints an address as 32-bit words in the machine's byte order.
fn parse_host(hex: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for word in hex.as_bytes().chunks(8) {
        bytes.extend(
            u32::from_str_radix(std::str::from_utf8(word).ok()?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => Some(v4.into()),
        Err(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical()),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpListener;
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn finds_an_own_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let socket = File::from(OwnedFd::from(listener));
        let metadata = socket.metadata().unwrap();
        let peer = "0.0.0.0:0".parse().unwrap();
        let expected = TcpSocket {
            address,
            peer,
            is_listening: true,
            uid: metadata.uid(),
            inode: metadata.ino(),
        };
        assert!(
            tcp_tables()
                .unwrap()
                .into_iter()
                .flatten()
                .any(|row| row.unwrap() == expected)
        );
    }

    #[test]
    fn only_an_open_client_has_a_user() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = std::net::TcpStream::connect(server).unwrap();
        let (_accepted, address) = listener.accept().unwrap();
        assert_eq!(
            client_uid(address, server).unwrap(),
            Some(crate::process::own_uid())
        );
        drop(client);
        assert_eq!(client_uid(address, server).unwrap(), None);
    }
}
