//! The error for wrong use of a command, and input files that can cause it.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::Path;

use anyhow::{Context as _, Result};

/// An error for arguments that parse but are invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UsageError(pub String);

impl UsageError {
    /// Parses an argument whose type depends on another argument, so that clap cannot parse it.
    /// `what` names it.
    pub fn parse<T: std::str::FromStr<Err: std::fmt::Display>>(
        what: &str,
        text: &str,
    ) -> Result<T, Self> {
        text.parse()
            .map_err(|error| Self(format!("invalid {what} `{text}`: {error}")))
    }
}

/// Reads a UTF-8 file of at most `bytes_max` bytes and strips any byte order mark.
pub fn read_text(path: &Path, bytes_max: u64) -> Result<String> {
    let shown = path.display();
    let mut text = String::new();
    let file = File::open(path).with_context(|| format!("cannot read {shown}"))?;
    match file
        .take(bytes_max.saturating_add(1))
        .read_to_string(&mut text)
    {
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            return Err(UsageError(format!("{shown} is not valid UTF-8; save it as UTF-8")).into());
        }
        read => read.with_context(|| format!("cannot read {shown}"))?,
    };
    if text.len() as u64 > bytes_max {
        return Err(UsageError(format!("{shown} has more than {bytes_max} bytes")).into());
    }
    match text.strip_prefix('\u{feff}') {
        Some(unmarked) => Ok(unmarked.to_owned()),
        None => Ok(text),
    }
}
