//! Where a network file comes from.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use mesh30k_config::NetworkFile;

use crate::exit::UsageError;
use crate::fetch::fetch_text;
use crate::files::read_text;

/// The networks this program knows by name: `NAME=URL`, divided by spaces. An input of the build.
const BUILT_IN: Option<&str> = option_env!("MESH30K_NETWORKS");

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
            Self::Url(url) => (fetch_text(url, NetworkFile::BYTES_MAX)?, url.clone()),
        };
        if text.trim_start().starts_with('<') {
            bail!(
                "{place} is a web page, not a network file; sign in if this network has a captive portal, else fetch the raw file"
            );
        }
        Ok(NetworkFile::parse(&text)?)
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
