//! Host and origin checks. They block DNS rebinding and cross-origin requests, and detect reverse
//! proxies.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Version, header};
use url::Url;

use super::problem::ApiError;

const LOOPBACK_NAMES: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];
/// The Fetch Metadata header that indicates whether a request is cross-origin. Modern browsers set
/// it on every request, and scripts cannot forge it.
const FETCH_SITE: &str = "sec-fetch-site";
/// Prefixes of the header names that proxies add.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "x-forwarded-", "x-real-ip", "via"];

/// The names under which a reverse proxy publishes the API. Loopback names are always allowed.
#[derive(Clone, Debug, Default)]
pub struct AllowedHosts {
    /// The setting `api.allowed_hosts`: host names, each allowed on any port.
    pub hosts: Vec<String>,
    /// The setting `api.allowed_origins`: origins to allow in addition to those of `hosts`. Only
    /// these get CORS.
    pub origins: Vec<String>,
}

impl AllowedHosts {
    /// Returns whether a proxy is configured. A proxy's requests can look exactly like local ones.
    pub(crate) const fn has_proxy(&self) -> bool {
        !self.hosts.is_empty() || !self.origins.is_empty()
    }

    /// Checks the `Host` header, which contains the attacker's domain in a DNS rebinding attack.
    /// Any port is allowed, because a tunnel may listen on a different one.
    pub(crate) fn check_host(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let mut hosts = headers.get_all(header::HOST).iter();
        let (Some(host), None) = (hosts.next(), hosts.next()) else {
            return Err(ApiError::forbidden("exactly one Host header is required"));
        };

        match split_authority(text(host)) {
            Some((name, _)) if is_loopback(name) || self.has_host(name) => Ok(()),
            Some((name, _)) => Err(ApiError::forbidden(format!(
                "the host `{name:.253}` is not allowed; to accept this name, add `allowed_hosts = \
                 [\"{name:.253}\"]` to the [api] section of the node's configuration and restart \
                 it. The node listens only on loopback, so other machines and containers on a \
                 Linux bridge network must connect through a reverse proxy, or through a forwarded \
                 port (`ssh -L 7400:127.0.0.1:7400 HOST`)"
            ))),
            None => Err(ApiError::forbidden(
                "the Host header must be a name or an address, with an optional port",
            )),
        }
    }

    /// Accepts only requests from programs, from the node's own dashboard and from the allowed
    /// origins.
    pub(crate) fn check_origin(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let host = headers.get(header::HOST).map_or("", text);
        if let Some(origin) = headers
            .get_all(header::ORIGIN)
            .iter()
            .map(text)
            .find(|origin| !self.has_origin(origin, host))
        {
            return Err(ApiError::forbidden(format!(
                "cross-origin requests are not allowed; if `{origin:.300}` is your reverse proxy, \
                 or your page that calls models, add `allowed_origins = [\"{origin:.300}\"]` to \
                 the [api] section of the node's configuration and restart it"
            )));
        }

        if headers
            .get_all(FETCH_SITE)
            .iter()
            .any(|site| site != "same-origin" && site != "none")
        {
            return Err(ApiError::forbidden(
                "cross-origin requests are not allowed; enter the address in the browser directly, \
                 or use a non-browser client",
            ));
        }
        Ok(())
    }

    fn has_host(&self, name: &str) -> bool {
        self.hosts
            .iter()
            .any(|host| host.eq_ignore_ascii_case(name))
    }

    fn has_origin(&self, origin: &str, host: &str) -> bool {
        let Some((name, port)) = url_host(origin) else {
            return false;
        };
        let is_own = origin.starts_with("http://")
            && is_loopback(&name)
            && split_authority(host)
                .is_some_and(|(own, own_port)| is_loopback(own) && own_port == port);
        is_own || self.has_host(&name) || self.lists_origin(origin)
    }

    /// Returns whether `api.allowed_origins` names this origin.
    pub(super) fn lists_origin(&self, origin: &str) -> bool {
        self.origins
            .iter()
            .any(|allowed| allowed.eq_ignore_ascii_case(origin))
    }
}

/// Returns whether a request shows any sign of having passed through a proxy.
///
/// A bare `proxy_pass` in nginx rewrites `Host` and adds no header. It is recognised by HTTP/1.0,
/// which was its default until version 1.29.7, and by a browser's `Referer`.
pub(crate) fn is_remote(request: &Request) -> bool {
    let headers = request.headers();
    let host = headers
        .get(header::HOST)
        .and_then(|host| split_authority(text(host)));
    let mut urls = headers
        .get_all(header::ORIGIN)
        .iter()
        .chain(headers.get_all(header::REFERER));

    request.version() == Version::HTTP_10
        || !host.is_some_and(|(name, _)| is_loopback(name))
        || urls.any(|url| !url_host(text(url)).is_some_and(|(name, _)| is_loopback(&name)))
        || headers.keys().any(|name| {
            PROXY_HEADERS
                .iter()
                .any(|prefix| name.as_str().starts_with(prefix))
        })
}

fn text(value: &HeaderValue) -> &str {
    value.to_str().unwrap_or_default()
}

fn is_loopback(name: &str) -> bool {
    LOOPBACK_NAMES
        .iter()
        .any(|loopback| loopback.eq_ignore_ascii_case(name))
}

/// Splits the `name:port` of a `Host` header. The default port is 80. A URL parser would also
/// accept `evil@localhost`.
fn split_authority(authority: &str) -> Option<(&str, u16)> {
    let (name, port) = match authority.rsplit_once(':') {
        Some((name, port)) if !authority.ends_with(']') => (name, port.parse().ok()?),
        _ => (authority, 80),
    };
    (!name.is_empty()).then_some((name, port))
}

/// Returns the host name and port of an HTTP or HTTPS URL without credentials, as a browser reads
/// it.
fn url_host(url: &str) -> Option<(String, u16)> {
    let url = Url::parse(url).ok()?;
    if !matches!(url.scheme(), "http" | "https")
        || !url.username().is_empty()
        || url.password().is_some()
    {
        return None;
    }
    Some((url.host_str()?.to_owned(), url.port_or_known_default()?))
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    const OWN: (&str, &str) = ("host", "127.0.0.1:7400");

    fn request(headers: &[(&str, &str)]) -> Request {
        let with = |request: axum::http::request::Builder, (name, value): &(&str, &str)| {
            request.header(*name, *value)
        };
        headers
            .iter()
            .fold(Request::builder(), with)
            .body(Body::empty())
            .unwrap()
    }

    fn check(allowed: &AllowedHosts, headers: &[(&str, &str)]) -> Result<(), String> {
        let request = request(headers);
        let checked = allowed
            .check_host(request.headers())
            .and_then(|()| allowed.check_origin(request.headers()));
        checked.map_err(|error| error.0.detail)
    }

    fn allows(headers: &[(&str, &str)]) -> bool {
        check(&AllowedHosts::default(), headers).is_ok()
    }

    #[test]
    fn only_one_loopback_host_is_allowed_by_default() {
        // Port 8400 stands for the local end of an SSH tunnel.
        for host in [
            "127.0.0.1:7400",
            "LocalHost:8400",
            "[::1]:7400",
            "[::1]",
            "127.0.0.1:8400",
            "localhost",
        ] {
            assert!(
                allows(&[("host", host)]) && !is_remote(&request(&[("host", host)])),
                "{host}"
            );
        }
        for host in [
            "evil.example:7400",
            "127.0.0.1:7400.evil.example",
            "localhost.evil:7400",
            "127.0.0.1:",
            "",
        ] {
            assert!(!allows(&[("host", host)]), "{host}");
        }
        assert!(!allows(&[]) && !allows(&[OWN, ("host", "evil.example")]));
    }

    #[test]
    fn cross_origin_requests_are_refused() {
        assert!(allows(&[OWN, ("origin", "http://localhost:7400")]));
        assert!(allows(&[
            ("host", "localhost:8400"),
            ("origin", "http://localhost:8400")
        ]));
        for origin in [
            "http://evil.example",
            "null",
            "https://localhost:7400",
            "http://localhost:3000",
        ] {
            assert!(!allows(&[OWN, ("origin", origin)]), "{origin}");
        }
        assert!(!allows(&[
            OWN,
            ("origin", "http://evil.example@localhost:7400")
        ]));
        // Cross-origin image and form requests may have no Origin header.
        for (site, is_allowed) in [
            ("cross-site", false),
            ("same-site", false),
            ("same-origin", true),
            ("none", true),
        ] {
            assert_eq!(allows(&[OWN, (FETCH_SITE, site)]), is_allowed, "{site}");
        }
    }

    #[test]
    fn refusal_names_the_setting_that_allows_the_request() {
        let origin = ("origin", "https://mesh.example.org:8443");
        let kept = [("host", "mesh.example.org:8443"), origin];
        let rewritten = [OWN, origin];
        let refusal =
            |headers: &[(&str, &str)]| check(&AllowedHosts::default(), headers).unwrap_err();
        assert!(refusal(&kept).contains(r#"allowed_hosts = ["mesh.example.org"]"#));
        assert!(
            refusal(&rewritten).contains(r#"allowed_origins = ["https://mesh.example.org:8443"]"#)
        );
        let by_host = AllowedHosts {
            hosts: vec!["Mesh.example.org".to_owned()],
            origins: Vec::new(),
        };
        let by_origin = AllowedHosts {
            hosts: Vec::new(),
            origins: vec![origin.1.to_owned()],
        };
        assert!(check(&by_host, &kept).is_ok() && check(&by_host, &rewritten).is_ok());
        assert!(check(&by_origin, &rewritten).is_ok() && by_origin.has_proxy());
        for other in [
            "https://mesh.example.org.evil.example",
            "https://evil.example/mesh.example.org",
        ] {
            assert!(
                check(&by_host, &[OWN, ("origin", other)]).is_err(),
                "{other}"
            );
        }
    }

    #[test]
    fn every_sign_of_a_proxy_makes_a_request_remote() {
        assert!(!is_remote(&request(&[
            OWN,
            ("referer", "http://127.0.0.1:7400/")
        ])));
        for name in [
            "forwarded",
            "x-forwarded-for",
            "x-forwarded-proto",
            "x-real-ip",
            "via",
            "origin",
            "referer",
        ] {
            assert!(
                is_remote(&request(&[OWN, (name, "https://mesh.example.org")])),
                "{name}"
            );
        }
        let mut old = request(&[OWN]);
        *old.version_mut() = Version::HTTP_10;
        assert!(is_remote(&old) && is_remote(&request(&[("host", "mesh.example.org")])));
    }
}
