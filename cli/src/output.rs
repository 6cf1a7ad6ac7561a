//! Messages on stderr, and the formatting of common values. Results go through `render`.

use std::io::ErrorKind;
use std::path::Path;

pub(crate) use mesh30k_api::ppm::percent;
use mesh30k_ledger::types::Hash;
pub(crate) use mesh30k_terminal::note;
use mesh30k_terminal::sentence;

use crate::content::hash_file;
use anyhow::{Context as _, Result, bail};

use crate::exit::UsageError;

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

#[cfg(test)]
mod tests {
    use super::*;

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
