//! Opens the configured genesis file.

use std::io;
use std::path::PathBuf;

use mesh30k_ledger::genesis::Genesis;

use super::Config;

/// The genesis file is missing, unreadable or invalid.
#[derive(Debug, thiserror::Error)]
#[error("cannot load the genesis file {path}")]
pub struct GenesisFileError {
    path: PathBuf,
    #[source]
    source: io::Error,
}

impl Config {
    /// Reads the file at `network.genesis`.
    pub fn genesis(&self) -> Result<Genesis, GenesisFileError> {
        let path = &self.network.genesis;
        let read = || {
            let text = std::fs::read_to_string(path)?;
            serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(io::Error::from)
        };
        read().map_err(|source| GenesisFileError {
            path: path.clone(),
            source,
        })
    }
}
