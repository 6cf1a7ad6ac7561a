//! Helpers for reading and writing user-supplied files.

use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result};
use serde::de::DeserializeOwned;

use crate::exit::UsageError;

/// Reads a UTF-8 file of at most `bytes_max` bytes and strips any byte order mark.
pub(crate) fn read_text(path: &Path, bytes_max: u64) -> Result<String> {
    let shown = path.display();
    let mut text = String::new();
    let file = File::open(path).with_context(|| format!("cannot read {shown}"))?;
    match file.take(bytes_max.saturating_add(1)).read_to_string(&mut text) {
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

/// Parses a JSON file of at most `bytes_max` bytes. `what` describes the expected content for error messages.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path, bytes_max: u64, what: &str) -> Result<T> {
    serde_json::from_str(&read_text(path, bytes_max)?).with_context(|| format!("{} is not {what}", path.display()))
}

/// Writes a new `--out` file. Fails if the file already exists.
pub(crate) fn create(path: &Path, text: &str) -> Result<()> {
    match File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes())) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            Err(UsageError(format!("{} already exists; choose another file with --out", path.display())).into())
        }
        written => written.with_context(|| format!("writing {}", path.display())),
    }
}

/// Replaces a file's contents atomically.
pub(crate) fn replace(path: &Path, text: &str) -> Result<()> {
    let beside = path.with_added_extension("part");
    let write = || {
        let mut file = File::create(&beside)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&beside, path)
    };
    write().with_context(|| format!("writing {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_bom_and_rejects_non_utf8() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        std::fs::write(&path, "\u{feff}{\"a\":\r\n1}\r\n").unwrap();
        assert_eq!(read_json::<serde_json::Value>(&path, 20, "it").unwrap()["a"], 1);
        assert!(read_text(&path, 13).unwrap_err().to_string().contains("more than 13 bytes"));
        // UTF-16, as written by PowerShell's `>`.
        std::fs::write(&path, b"\xff\xfe{\0}\0").unwrap();
        assert!(read_text(&path, 20).unwrap_err().to_string().contains("save it as UTF-8"));
    }
}
