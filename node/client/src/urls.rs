//! URL helpers for HTTP clients.
//!
//! They parse with [`Uri`], as ureq does, so the host that they check is the host that ureq
//! connects to. The `url` crate follows the rules of browsers, and finds another host in some
//! malformed URLs.

use std::net::IpAddr;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ureq::http::Uri;

/// Percent-encodes text for one path segment or query value.
pub fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Adds `http://` to an address that has no scheme.
pub fn with_scheme(address: &str) -> String {
    if address.contains("://") {
        address.to_owned()
    } else {
        format!("http://{address}")
    }
}

/// Returns the lower-case host and the port of `http://HOST:PORT`, which is the form of a node's
/// own URL. Returns `None` for any other form. An IPv6 address keeps its brackets.
pub fn node_host_and_port(url: &str) -> Option<(String, u16)> {
    let uri: Uri = url.parse().ok()?;
    let has_user = uri.authority()?.as_str().contains('@');
    if uri.scheme_str() != Some("http") || has_user || uri.path() != "/" || uri.query().is_some() {
        return None;
    }
    Some((uri.host()?.to_ascii_lowercase(), uri.port_u16()?))
}

/// Returns whether the host of `address` is `localhost` or a loopback address. The scheme is
/// optional.
pub(crate) fn is_loopback(address: &str) -> bool {
    let Ok(uri) = with_scheme(address).parse::<Uri>() else {
        return false;
    };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_name_is_not_the_host() {
        assert!(!is_loopback("http://localhost:80@mesh.example/"));
        assert!(is_loopback("http://ana:secret@127.0.0.1:8080/"));
    }

    #[test]
    fn node_url_has_only_a_host_and_a_port() {
        assert_eq!(
            node_host_and_port("http://LocalHost:7400"),
            Some(("localhost".to_owned(), 7_400))
        );
        assert_eq!(
            node_host_and_port("http://[::1]:80/"),
            Some(("[::1]".to_owned(), 80))
        );
        for other in [
            "https://a:1",
            "http://[::1]",
            "http://a:b",
            "http://a:1/b",
            "http://a:1?b",
            "http://a:1@b:2",
        ] {
            assert_eq!(node_host_and_port(other), None, "{other}");
        }
    }
}
