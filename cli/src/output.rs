//! Messages on stderr, and the formatting of common values. Results go through `render`.

use std::io::ErrorKind;
use std::path::Path;

pub(crate) use mesh30k_api::ppm::percent;
use mesh30k_ledger::types::{Hash, SpanMs, TimeMs};

use crate::content::hash_file;
use anyhow::{Context as _, Result, bail};

use crate::exit::UsageError;

/// Prints a message to stderr.
pub(crate) fn note(text: impl std::fmt::Display) {
    mesh30k_terminal::note(&text.to_string());
}

/// Prints the error that ends a command to stderr.
pub(crate) fn error(error: &anyhow::Error) {
    note(format_args!("mesh30k: {}", sentence(error)));
}

/// Fails if any earlier write to stdout failed.
pub(crate) fn complete() -> Result<()> {
    if let Some(error) = mesh30k_terminal::failure() {
        bail!("the output could not be written: {error}");
    }
    Ok(())
}

/// Formats a time relative to `now`, using its two largest units: `in 4 min 10 s`, `2 h 5 min ago`.
pub(crate) fn from_now(now: TimeMs, then: TimeMs) -> String {
    let span = match now.0.abs_diff(then.0) {
        ..1_000 => "0 s".to_owned(),
        ms => SpanMs(ms).to_string(),
    };
    if then > now {
        format!("in {span}")
    } else {
        format!("{span} ago")
    }
}

/// Parses `text` as 64 hexadecimal digits, or else hashes the file at that path.
pub(crate) fn hash_of(text: &str) -> Result<Hash> {
    if let Ok(hash) = text.parse() {
        return Ok(hash);
    }
    match hash_file(Path::new(text)) {
        Ok(hash) => Ok(hash),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(UsageError(format!(
            "`{text}` is neither a hash of 64 hexadecimal digits nor a file"
        ))
        .into()),
        Err(error) => Err(error).with_context(|| format!("reading {text}")),
    }
}

/// Joins an error and its causes into one line, omitting causes that repeat earlier text.
pub(crate) fn sentence(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain() {
        let said = cause.to_string();
        if !text.contains(&said) {
            if !text.is_empty() {
                text.push_str(": ");
            }
            text.push_str(&said);
        }
    }
    text
}

/// Formats a value, or `-` if it is missing.
pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    match value {
        Some(value) => value.to_string(),
        None => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_relative_times() {
        let at = |seconds: u64| TimeMs(1_000_000_000 + seconds * 1_000);
        let told = |now, then| from_now(at(now), at(then));
        assert_eq!(
            [told(0, 9), told(0, 250), told(0, 7_500)],
            ["in 9 s", "in 4 min 10 s", "in 2 h 5 min"]
        );
        assert_eq!(
            [told(7_500, 0), told(200_000, 0), told(5, 5)],
            ["2 h 5 min ago", "2 d 7 h ago", "0 s ago"]
        );
    }

    #[test]
    fn hash_is_parsed_or_computed_from_file() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("paper.txt");
        std::fs::write(&file, "rain").unwrap();
        let hash = Hash::of(b"rain");
        assert_eq!(hash_of(file.to_str().unwrap()).unwrap(), hash);
        assert_eq!(hash_of(&hash.to_string()).unwrap(), hash);
        assert!(hash_of("nothing").unwrap_err().is::<UsageError>());
    }
}
