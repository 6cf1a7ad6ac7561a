//! Ledger export and import. The node must be stopped.

use std::io::{self, BufRead, Read as _, Write};

use mesh30k_chain_core::{ExportError, LedgerStore, MAX_EXPORT_LINE_BYTES};
use mesh30k_home::config::Config;
use mesh30k_ledger::genesis::GenesisError;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Height;

use crate::recovery::stopped_node::{Stopped, StoppedError};

/// An error from exporting or importing the ledger.
#[derive(Debug, thiserror::Error)]
pub enum LedgerFileError {
    /// The node's data directory could not be opened.
    #[error(transparent)]
    Stopped(#[from] StoppedError),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Genesis(#[from] GenesisError),
    #[error("cannot read or write the file")]
    File(#[from] io::Error),
}

/// Exports the latest state and its finality proof, one record per line. Returns the state's
/// height.
pub fn state(config: &Config, out: impl Write) -> Result<Height, LedgerFileError> {
    let stopped = Stopped::open(config)?;
    let mut lines = Lines::to(out);
    let height = stopped.store.export_state(|line| lines.write(&line))?;
    lines.finish()?;
    Ok(height)
}

/// Exports every movement of funds since genesis as a double-entry journal.
pub fn journal(config: &Config, out: impl Write) -> Result<Height, LedgerFileError> {
    let stopped = Stopped::open(config)?;
    let mut lines = Lines::to(out);
    let height = stopped
        .store
        .journal(stopped.genesis.initial_changes()?, |entry| {
            lines.write(entry.strip_suffix('\n').unwrap_or(&entry))
        })?;
    lines.finish()?;
    Ok(height)
}

/// Imports an export into a node whose ledger is still at genesis. Returns the new height.
///
/// # Errors
/// Returns [`LedgerFileError`] if the export cannot be read or is rejected. The ledger is then
/// unchanged.
pub fn import(config: &Config, file: impl BufRead) -> Result<Height, LedgerFileError> {
    let stopped = Stopped::open(config)?;
    let store = &stopped.store;
    let unreadable = |error: StateError| LedgerFileError::from(ExportError::from(error));
    if !query::is_initialized(store).map_err(unreadable)? {
        store
            .replace_state(&stopped.genesis.initial_changes()?, None)
            .map_err(ExportError::from)?;
    }

    let tip = store.import_state(&stopped.genesis, ExportLines(file))?;
    stopped.sync().map_err(ExportError::from)?;
    Ok(tip.height)
}

/// Copies the ledger of `imported` to a node whose ledger is still at genesis, in one write.
///
/// # Errors
/// As for [`import`].
pub fn install(config: &Config, imported: &LedgerStore) -> Result<(), LedgerFileError> {
    let stopped = Stopped::open(config)?;
    stopped.store.replace_with(imported)?;
    Ok(stopped.sync().map_err(ExportError::from)?)
}

/// An iterator over the lines of an export. Each line must end in a newline and fit the line length
/// limit.
pub struct ExportLines<R>(pub R);

impl<R: BufRead> Iterator for ExportLines<R> {
    type Item = io::Result<String>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut line = Vec::new();
        let bytes_max = MAX_EXPORT_LINE_BYTES as u64 + 1;
        match self.0.by_ref().take(bytes_max).read_until(b'\n', &mut line) {
            Ok(0) => return None,
            Ok(_) => {}
            Err(error) => return Some(Err(error)),
        }

        let refused =
            |reason: String| Some(Err(io::Error::new(io::ErrorKind::InvalidData, reason)));
        if line.pop_if(|last| *last == b'\n').is_none() {
            return refused(format!(
                "no newline within {MAX_EXPORT_LINE_BYTES} bytes: the file is truncated or is not \
                 an export"
            ));
        }
        match String::from_utf8(line) {
            Ok(line) => Some(Ok(line)),
            Err(error) => refused(error.to_string()),
        }
    }
}

/// A line writer that defers its first error to `finish`, because the producer of the lines cannot
/// be interrupted.
struct Lines<W> {
    out: W,
    failed: io::Result<()>,
}

impl<W: Write> Lines<W> {
    const fn to(out: W) -> Self {
        Self {
            out,
            failed: Ok(()),
        }
    }

    fn write(&mut self, line: &str) {
        if self.failed.is_ok() {
            self.failed = writeln!(self.out, "{line}");
        }
    }

    fn finish(mut self) -> io::Result<()> {
        self.failed.and_then(|()| self.out.flush())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_split_only_on_newline() {
        let lines = |file: &'static str| ExportLines(file.as_bytes()).collect::<Vec<_>>();
        let texts: Vec<_> = lines("a\r\n\nb\n")
            .into_iter()
            .map(Result::unwrap)
            .collect();
        assert_eq!(texts, ["a\r", "", "b"]);
        assert!(lines("").is_empty());
        let cut = lines("a\nb");
        assert!(
            cut[0].is_ok()
                && cut[1]
                    .as_ref()
                    .is_err_and(|error| error.to_string().contains("truncated"))
        );
        let foreign: Vec<_> = ExportLines(&b"\xff\n"[..]).collect();
        assert!(foreign[0].is_err());
    }
}
