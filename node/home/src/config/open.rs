//! Opens the configured genesis file.

use std::io;
use std::path::PathBuf;

use mesh30k_ledger::genesis::Genesis;

use super::Config;

/// Maximum size of a genesis file.
pub const GENESIS_BYTES_MAX: u64 = 256 << 20;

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
            let text = mesh30k_text::read(path, GENESIS_BYTES_MAX)?;
            serde_json::from_str(&text).map_err(io::Error::from)
        };
        read().map_err(|source| GenesisFileError {
            path: path.clone(),
            source,
        })
    }
}
