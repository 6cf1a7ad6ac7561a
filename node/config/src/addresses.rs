//! Validation of the network addresses in the configuration.

use std::net::SocketAddr;

pub(super) fn check_loopback(text: &str) -> Result<(), String> {
    let address: SocketAddr =
        text.parse().map_err(|_| "it must be an address with a port, like 127.0.0.1:7400".to_owned())?;
    if address.ip().is_loopback() {
        return Ok(());
    }
    Err("the API has no TLS, is not fully authenticated and acts with this node's privileges, so it listens on \
         loopback only (127.0.0.1 or [::1]); for remote access, forward the port over SSH"
        .to_owned())
}

/// Checks the basic shape of a multiaddress. The network layer parses it fully.
pub(super) fn check_address(text: &str) -> Result<(), String> {
    let mut parts = text.split('/');
    let begins = parts.next() == Some("");
    let host = matches!(parts.next(), Some("ip4" | "ip6" | "dns" | "dns4" | "dns6" | "memory"));
    if begins && host && parts.next().is_some_and(|part| !part.is_empty()) {
        return Ok(());
    }
    Err("it must be a libp2p address like /ip4/192.0.2.1/tcp/7430 or /dns4/host/tcp/7430/p2p/PEER".to_owned())
}
