//! HTTP downloads with size limits and actionable errors.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};

use crate::bypass_proxy_if_local;

const TEXT_TIMEOUT: Duration = Duration::from_secs(20);
/// Proxy environment variables, in the order in which `ureq` reads them.
const PROXY_VARIABLES: [&str; 6] = [
    "ALL_PROXY",
    "all_proxy",
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
];

/// Downloads a small text file.
pub fn fetch_text(url: &str, bytes_max: u64) -> Result<String> {
    let bytes = fetch(url, bytes_max, TEXT_TIMEOUT)?;
    let text = mesh30k_text::decode(&bytes).with_context(|| format!("{url} is not text"))?;
    Ok(text.into_owned())
}

/// Downloads a file. An HTTPS URL is never redirected to plain HTTP.
pub fn fetch(url: &str, bytes_max: u64, timeout: Duration) -> Result<Vec<u8>> {
    let config = bypass_proxy_if_local(url, ureq::Agent::config_builder());
    let config = config
        .https_only(url.starts_with("https://"))
        .timeout_global(Some(timeout))
        .build();
    let is_proxied = config
        .proxy()
        .is_some_and(|proxy| url.parse().is_ok_and(|uri| !proxy.is_no_proxy(&uri)));

    let answer = ureq::Agent::from(config).get(url).call();
    let bytes = answer.and_then(|mut answer| {
        answer
            .body_mut()
            .with_config()
            .limit(bytes_max)
            .read_to_vec()
    });

    let proxy = if is_proxied { proxy_variable() } else { None };
    bytes.map_err(|error| anyhow!("{url} {}", failure(&error, proxy)))
}

/// Describes a failure and its fix. If a proxy was used, `proxy` names the environment variable
/// that configured it.
pub fn failure(error: &ureq::Error, proxy: Option<&str>) -> String {
    use ureq::Error;
    // A failed TLS handshake surfaces as an `InvalidData` I/O error.
    let is_tls = matches!(
        error,
        Error::Tls(_) | Error::Rustls(_) | Error::RequireHttpsOnly(_)
    ) || matches!(error, Error::Io(io) if io.kind() == ErrorKind::InvalidData);

    match (error, proxy) {
        (Error::StatusCode(511), _) => {
            "is behind a captive portal; sign in to this network in a browser".to_owned()
        }
        (Error::StatusCode(code), _) => {
            format!("returned HTTP status {code}; check the URL, or try later")
        }
        (Error::BodyExceedsLimit(limit), _) => {
            format!("is larger than the limit of {limit} bytes; check the URL")
        }
        _ if is_tls => format!(
            "cannot be reached over TLS ({error}); check that the URL should start with https, sign \
             in if you are behind a captive portal, and check your clock"
        ),
        (_, Some(variable)) => {
            format!("can't be reached through the proxy ({error}); correct or unset {variable}")
        }
        (_, None) => format!("can't be reached ({error}); check the URL, your connection and DNS"),
    }
}

/// Returns the name of the first proxy environment variable that is set. The value is not returned,
/// because it may contain a password.
pub fn proxy_variable() -> Option<&'static str> {
    PROXY_VARIABLES
        .into_iter()
        .find(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}
