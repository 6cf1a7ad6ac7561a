//! Resolves and loads a network file from a path, a URL or a built-in name.
//!
//! A URL may end in `#FINGERPRINT`. That pins the genesis, and with it the signers, so plain HTTP
//! is safe.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_client::fetch::fetch_text;
use mesh30k_home::config::NetworkFile;
use mesh30k_terminal::read_text;
use mesh30k_types::json::count_values;

use crate::exit::{RefusedError, UsageError};

/// Built-in networks as space-separated `NAME=URL` pairs, set at build time.
const BUILT_IN: Option<&str> = option_env!("MESH30K_NETWORKS");

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    File(PathBuf),
    Url(String),
}

impl Source {
    /// Resolves the command-line argument. Without one, returns the first built-in network.
    pub(super) fn named(argument: Option<&str>) -> Result<Self, UsageError> {
        Self::among(BUILT_IN.unwrap_or_default(), argument)
    }

    fn among(built_in: &str, argument: Option<&str>) -> Result<Self, UsageError> {
        let networks = || {
            built_in
                .split_whitespace()
                .filter_map(|entry| entry.split_once('='))
        };

        // Check built-in names first, so that a local file cannot impersonate a built-in network.
        if let Some((_, url)) =
            networks().find(|(name, _)| argument.is_none_or(|argument| argument == *name))
        {
            return Ok(Self::Url(url.to_owned()));
        }

        let wrong = match argument {
            Some(url) if url.starts_with("https://") || url.starts_with("http://") => {
                return Ok(Self::Url(url.to_owned()));
            }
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
    pub(super) fn is_unprotected(&self) -> bool {
        matches!(self, Self::Url(url) if !url.starts_with("https://") && !url.contains('#'))
    }

    /// Fails if the URL has a fingerprint, and the file has another.
    fn check_fingerprint(&self, file: &NetworkFile) -> Result<()> {
        let Self::Url(url) = self else { return Ok(()) };
        let Some((_, pinned)) = url.split_once('#') else {
            return Ok(());
        };
        let found = file.fingerprint_fragment();
        ensure!(
            pinned.eq_ignore_ascii_case(&found),
            RefusedError(format!(
                "the URL names the fingerprint {pinned}, but the server sent a network with \
                 {found}, so the network was reset or the file was replaced in transit; ask its \
                 operators for the current URL"
            ))
        );
        Ok(())
    }

    /// Reads and parses the network file without verifying its signatures.
    pub(super) fn read(&self) -> Result<NetworkFile> {
        let (text, place) = match self {
            Self::File(path) => (
                read_text(path, NetworkFile::BYTES_MAX)?,
                path.display().to_string(),
            ),
            Self::Url(url) => {
                let place = url.split_once('#').map_or(url.as_str(), |(place, _)| place);
                (fetch_text(place, NetworkFile::BYTES_MAX)?, place.to_owned())
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_names_take_precedence_over_files() {
        let among =
            |word| Source::among("main=https://a.example/?v=1 src=https://b.example/", word);
        assert_eq!(
            among(None).unwrap(),
            Source::Url("https://a.example/?v=1".into())
        );
        assert_eq!(
            among(Some("src")).unwrap(),
            Source::Url("https://b.example/".into())
        );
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
