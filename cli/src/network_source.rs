//! Resolves and loads a network file from a path, a URL or a built-in name.
//!
//! A URL may end in `#FINGERPRINT`. That pins the genesis, and with it the signers, so plain HTTP
//! is safe.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_client::fetch::fetch_text;
use mesh30k_home::config::NetworkFile;
use mesh30k_types::json::count_values;
use url::Url;

use crate::exit::{RefusedError, UsageError};
use crate::web_url::WebUrl;

/// Built-in networks as space-separated `NAME=URL` pairs, set at build time.
const BUILT_IN: Option<&str> = option_env!("MESH30K_NETWORKS");
const FINGERPRINT_DIGITS: usize = 40;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Source {
    File(PathBuf),
    Url {
        address: Url,
        /// Lower-case hexadecimal digits.
        fingerprint: Option<String>,
    },
}

impl Source {
    /// Resolves the command-line argument. Without one, returns the first built-in network.
    pub(crate) fn named(argument: Option<&str>) -> Result<Self, UsageError> {
        Self::among(BUILT_IN.unwrap_or_default(), argument)
    }

    fn among(built_in: &str, argument: Option<&str>) -> Result<Self, UsageError> {
        let networks = || {
            built_in
                .split_whitespace()
                .filter_map(|entry| entry.split_once('='))
        };

        // Check built-in names first, so that a local file cannot impersonate a built-in network.
        let built_in =
            networks().find(|(name, _)| argument.is_none_or(|argument| argument == *name));
        let argument = built_in.map(|(_, url)| url).or(argument);
        if let Some(url) = WebUrl::parse(argument.unwrap_or_default())? {
            return Ok(Self::Url {
                address: url.address,
                fingerprint: url.fragment.as_deref().map(parse_fingerprint).transpose()?,
            });
        }

        let wrong = match argument {
            Some(path) if Path::new(path).exists() => return Ok(Self::File(path.into())),
            Some(argument) => format!("`{argument}` is not a file, a URL or a built-in network"),
            None => {
                "this machine has joined no network yet, and this build has no built-in network"
                    .to_owned()
            }
        };

        let names: String = networks().map(|(name, _)| format!("{name}, ")).collect();
        let restore = if argument.is_none() {
            ". After a lost disk, run `mesh30k node restore BACKUP` first"
        } else {
            ""
        };
        Err(UsageError(format!(
            "{wrong}; specify {names}the file or URL that the network's operators publish, or a \
             whole invitation token (mesh30k_...){restore}"
        )))
    }

    /// Returns whether the file is fetched without TLS and without a fingerprint. An on-path
    /// attacker could replace such a file.
    pub(crate) fn is_unprotected(&self) -> bool {
        matches!(self, Self::Url { address, fingerprint: None } if address.scheme() != "https")
    }

    /// Fails if the URL has a fingerprint, and the file has another.
    fn check_fingerprint(&self, file: &NetworkFile) -> Result<()> {
        let Self::Url {
            fingerprint: Some(pinned),
            ..
        } = self
        else {
            return Ok(());
        };
        let found = file.fingerprint_fragment();
        ensure!(
            *pinned == found,
            RefusedError(format!(
                "the URL names the fingerprint {pinned}, but the server sent a network with \
                 {found}, so the URL is mistyped, the network was reset or the file was replaced in \
                 transit; ask its operators for the current URL"
            ))
        );
        Ok(())
    }

    /// Reads and parses the network file without verifying its signatures.
    pub(crate) fn read(&self) -> Result<NetworkFile> {
        let (text, place) = match self {
            Self::File(path) => (
                mesh30k_text::read(path, NetworkFile::BYTES_MAX)?,
                path.display().to_string(),
            ),
            Self::Url { address, .. } => (
                fetch_text(address.as_str(), NetworkFile::BYTES_MAX)?,
                address.to_string(),
            ),
        };

        if text.trim_start().starts_with('<') {
            bail!(
                "{place} is a web page, not a network file; sign in if you are behind a captive \
                 portal, or use the URL of the raw file"
            );
        }

        // `count_values` rejects a reserved JSON key that could overflow the parser's stack.
        count_values(text.as_bytes()).with_context(|| format!("{place} is not a network file"))?;
        let file = NetworkFile::parse(&text)?;
        self.check_fingerprint(&file)?;
        Ok(file)
    }
}

/// Accepts the digits with or without the spaces with which commands print them.
fn parse_fingerprint(fragment: &str) -> Result<String, UsageError> {
    let digits = fragment.replace(' ', "").to_ascii_lowercase();
    if digits.len() == FINGERPRINT_DIGITS && digits.chars().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(digits);
    }
    Err(UsageError(format!(
        "the URL is incomplete or damaged: it ends in `#{fragment}`, but a fingerprint has \
         {FINGERPRINT_DIGITS} hexadecimal digits; copy the whole URL, and nothing else"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(address: &str, fingerprint: Option<&str>) -> Source {
        Source::Url {
            address: address.parse().unwrap(),
            fingerprint: fingerprint.map(str::to_owned),
        }
    }

    #[test]
    fn pasted_fingerprint_is_whole_or_called_incomplete() {
        let source = |end: &str| Source::among("", Some(&format!("http://a.example/n{end}")));
        let digits = "ab12".repeat(10);
        for end in [format!("#{digits} "), format!("#{}", "AB12 ".repeat(10))] {
            let source = source(&end).unwrap();
            assert_eq!(source, url("http://a.example/n", Some(&digits)));
            assert!(!source.is_unprotected());
        }
        for end in [
            "#".to_owned(),
            format!("#{digits:.28}"),
            format!("#{digits}."),
        ] {
            assert!(source(&end).unwrap_err().0.contains("incomplete"), "{end}");
        }
        assert!(source("").unwrap().is_unprotected());
    }

    #[test]
    fn built_in_names_take_precedence_over_files() {
        let among =
            |word| Source::among("main=https://a.example/?v=1 src=https://b.example/", word);
        assert_eq!(among(None).unwrap(), url("https://a.example/?v=1", None));
        assert_eq!(among(Some("src")).unwrap(), url("https://b.example/", None));
        assert_eq!(among(Some("./src")).unwrap(), Source::File("./src".into()));
        assert!(
            among(Some("mian"))
                .unwrap_err()
                .0
                .contains("specify main, src, the file or URL")
        );
        assert!(
            Source::among("", None)
                .unwrap_err()
                .0
                .contains("no built-in network; specify the file")
        );
    }
}
