//! Validation of the network addresses in the configuration.

use std::net::{Ipv6Addr, SocketAddr};

use super::invalid_text::InvalidText;

pub(super) fn check_loopback(text: &str) -> Result<(), InvalidText> {
    let address: SocketAddr = text.parse().map_err(|_| InvalidText::SocketAddress)?;
    if address.ip().is_loopback() {
        return Ok(());
    }
    Err(InvalidText::NotLoopback)
}

/// Checks a host name or IP address, written as in a URL.
pub(super) fn check_host(text: &str) -> Result<(), InvalidText> {
    let is_name =
        !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter));
    let ipv6 = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    if is_name || ipv6.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok()) {
        return Ok(());
    }
    Err(InvalidText::Host)
}

/// Checks a web origin: a scheme, a host and an optional port.
pub(super) fn check_origin(text: &str) -> Result<(), InvalidText> {
    let authority = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).unwrap_or_default();
    let host = authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    check_host(host.map_or(authority, |(host, _)| host)).map_err(|_| InvalidText::Origin)
}

/// Checks the basic shape of a multiaddress. The network layer parses it fully.
pub(super) fn check_address(text: &str) -> Result<(), InvalidText> {
    let mut parts = text.split('/');
    let begins = parts.next() == Some("");
    let host = matches!(parts.next(), Some("ip4" | "ip6" | "dns" | "dns4" | "dns6" | "memory"));
    if begins && host && parts.next().is_some_and(|part| !part.is_empty()) {
        return Ok(());
    }
    Err(InvalidText::Multiaddress)
}
