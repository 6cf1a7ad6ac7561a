//! Validation of the network addresses in the configuration.

use std::net::{Ipv6Addr, SocketAddr};

use url::Url;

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
    let is_name = !text.is_empty()
        && text
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter));
    let ipv6 = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    if is_name || ipv6.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok()) {
        return Ok(());
    }
    Err(InvalidText::Host)
}

/// Checks a web origin: a scheme, a host and an optional port.
pub(super) fn check_origin(text: &str) -> Result<(), InvalidText> {
    let url = Url::parse(text).map_err(|_| InvalidText::Origin)?;
    let (Some(host), Some(port)) = (url.host_str(), url.port_or_known_default()) else {
        return Err(InvalidText::Origin);
    };

    // The server compares origins as text, so even a trailing slash is an error.
    let forms = [
        format!("{}://{host}", url.scheme()),
        format!("{}://{host}:{port}", url.scheme()),
    ];
    if !matches!(url.scheme(), "http" | "https") || !forms.contains(&text.to_ascii_lowercase()) {
        return Err(InvalidText::Origin);
    }
    check_host(host).map_err(|_| InvalidText::Origin)
}

/// Checks the basic shape of a multiaddress. The network layer parses it fully.
pub(super) fn check_address(text: &str) -> Result<(), InvalidText> {
    let mut parts = text.split('/');
    let begins = parts.next() == Some("");
    let host = matches!(
        parts.next(),
        Some("ip4" | "ip6" | "dns" | "dns4" | "dns6" | "memory")
    );
    if begins && host && parts.next().is_some_and(|part| !part.is_empty()) {
        return Ok(());
    }
    Err(InvalidText::Multiaddress)
}

#[cfg(test)]
mod tests {
    use super::check_origin;

    #[test]
    fn origin_has_only_a_scheme_a_host_and_a_port() {
        for valid in [
            "https://Mesh.example.org",
            "https://a.org:443",
            "http://[::1]:3000",
        ] {
            assert!(check_origin(valid).is_ok(), "{valid}");
        }
        for invalid in [
            "a.org",
            "ftp://a.org",
            "https://a.org/",
            "https://me@a.org",
            "https://*.a.org",
            "http://a:+1",
        ] {
            assert!(check_origin(invalid).is_err(), "{invalid}");
        }
    }
}
