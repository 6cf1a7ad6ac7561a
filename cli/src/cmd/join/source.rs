//! Where a network file comes from.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use mesh30k_api::client::direct_if_local;
use mesh30k_config::NetworkFile;

use crate::diagnosis::facts::proxy_variable;
use crate::exit::UsageError;
use crate::files::read_text;

/// The networks this program knows by name: `NAME=URL`, divided by spaces. An input of the build.
const BUILT_IN: Option<&str> = option_env!("MESH30K_NETWORKS");
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    File(PathBuf),
    Url(String),
}

impl Source {
    /// What the command line means; without a word, the first network that is built in.
    pub(super) fn named(word: Option<&str>) -> Result<Self, UsageError> {
        Self::among(BUILT_IN.unwrap_or_default(), word)
    }

    fn among(built_in: &str, word: Option<&str>) -> Result<Self, UsageError> {
        let known = || built_in.split_whitespace().filter_map(|entry| entry.split_once('='));
        // Before files: one that happens to lie here does not pass for a network that is built in.
        if let Some((_, url)) = known().find(|(name, _)| word.is_none_or(|word| word == *name)) {
            return Ok(Self::Url(url.to_owned()));
        }
        let wrong = match word {
            Some(url) if url.starts_with("https://") || url.starts_with("http://") => {
                return Ok(Self::Url(url.to_owned()));
            }
            Some(path) if Path::new(path).exists() => return Ok(Self::File(path.into())),
            Some(word) => format!("`{word}` is no file, no URL and no network this program was built with"),
            None => "this program was built with no network".to_owned(),
        };
        let names: String = known().map(|(name, _)| format!("{name}, ")).collect();
        Err(UsageError(format!("{wrong}; name {names}the file or the URL that a network's operators publish")))
    }

    /// Whether anybody on the way could have put another network's file in its place.
    pub(super) fn is_unprotected(&self) -> bool {
        matches!(self, Self::Url(url) if !url.starts_with("https://"))
    }

    /// The file, not verified.
    pub(super) fn read(&self) -> Result<NetworkFile> {
        let (text, place) = match self {
            Self::File(path) => (read_text(path, NetworkFile::BYTES_MAX)?, path.display().to_string()),
            Self::Url(url) => (fetch(url, !self.is_unprotected())?, url.clone()),
        };
        if text.trim_start().starts_with('<') {
            bail!(
                "{place} is a web page, not a network file; sign in if this network has a captive portal, else fetch the raw file"
            );
        }
        Ok(NetworkFile::parse(&text)?)
    }
}

/// `https_only` keeps a redirection from leaving TLS.
fn fetch(url: &str, https_only: bool) -> Result<String> {
    let config = direct_if_local(url, ureq::Agent::config_builder());
    let config = config.https_only(https_only).timeout_global(Some(FETCH_TIMEOUT)).build();
    let is_proxied = config.proxy().is_some_and(|proxy| url.parse().is_ok_and(|uri| !proxy.is_no_proxy(&uri)));
    let answer = ureq::Agent::from(config).get(url).call();
    let bytes =
        answer.and_then(|mut answer| answer.body_mut().with_config().limit(NetworkFile::BYTES_MAX).read_to_vec());
    let proxy = proxy_variable().filter(|_| is_proxied);
    let bytes = bytes.map_err(|error| anyhow!("{url} {}", failure(&error, proxy)))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Cause and remedy; `proxy` is the variable that names the proxy that was asked.
fn failure(error: &ureq::Error, proxy: Option<&str>) -> String {
    use ureq::Error;
    // TLS tells of a handshake that failed as of data that is not valid.
    let is_tls = matches!(error, Error::Tls(_) | Error::Rustls(_) | Error::RequireHttpsOnly(_))
        || matches!(error, Error::Io(io) if io.kind() == ErrorKind::InvalidData);
    match (error, proxy) {
        (Error::StatusCode(511), _) => "is behind a captive portal; sign in to this network in a browser".to_owned(),
        (Error::StatusCode(code), _) => format!("answers with HTTP status {code}; check the address, or try later"),
        (Error::BodyExceedsLimit(limit), _) => {
            format!("has more than a network file's {limit} bytes; check the address")
        }
        _ if is_tls => format!(
            "gives no secure connection ({error}); sign in if this network has a captive portal, and check the clock"
        ),
        (_, Some(variable)) => format!("can't be reached through the proxy ({error}); correct or unset {variable}"),
        (_, None) => format!("can't be reached ({error}); check the address, and this machine's connection and DNS"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_built_in_name_comes_before_a_file_and_the_first_is_the_default() {
        let among = |word| Source::among("main=https://a.example/?v=1 src=https://b.example/", word);
        assert_eq!(among(None).unwrap(), Source::Url("https://a.example/?v=1".into()));
        assert_eq!(among(Some("src")).unwrap(), Source::Url("https://b.example/".into()));
        assert_eq!(among(Some("./src")).unwrap(), Source::File("./src".into()));
        assert!(among(Some("mian")).unwrap_err().0.contains("name main, src, the file or the URL"));
        assert!(Source::among("", None).unwrap_err().0.contains("built with no network; name the file"));
    }
}
