//! Validation of the network addresses in the configuration.

use std::net::{Ipv6Addr, SocketAddr};

pub(super) fn check_loopback(text: &str) -> Result<(), String> {
    let address: SocketAddr =
        text.parse().map_err(|_| "it must be an address with a port, like 127.0.0.1:7400".to_owned())?;
    if address.ip().is_loopback() {
        return Ok(());
    }
    Err("the API has no TLS and acts with this node's privileges, so it listens on loopback only (127.0.0.1 or \
         [::1]); for remote access, forward the port over SSH, or use a reverse proxy and set api.allowed_hosts"
        .to_owned())
}

/// Checks a host name or IP address, written as in a URL.
pub(super) fn check_host(text: &str) -> Result<(), String> {
    let is_name =
        !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter));
    let ipv6 = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    if is_name || ipv6.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok()) {
        return Ok(());
    }
    Err("it must be a host name like mesh.example.org, without a scheme, port, path or wildcard".to_owned())
}

/// Checks a web origin: a scheme, a host and an optional port.
pub(super) fn check_origin(text: &str) -> Result<(), String> {
    let authority = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).unwrap_or_default();
    let host = authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    check_host(host.map_or(authority, |(host, _)| host)).map_err(|_| {
        "it must be an origin like https://mesh.example.org or http://localhost:8080, without a path".to_owned()
    })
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
