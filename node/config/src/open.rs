//! Opens the configured genesis file and data directory.

use std::io;
use std::path::PathBuf;

use mesh30k_ledger::genesis::Genesis;

use crate::Config;
use crate::datadir::{self, DataDir, DataDirError};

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
    ///
    /// # Errors
    /// The file cannot be read or is not a genesis in JSON.
    pub fn genesis(&self) -> Result<Genesis, GenesisFileError> {
        let path = &self.network.genesis;
        let read = || {
            let text = std::fs::read_to_string(path)?;
            serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(io::Error::from)
        };
        read().map_err(|source| GenesisFileError { path: path.clone(), source })
    }

    /// Opens and locks `node.data_dir`, or the default directory for this chain if that is not set.
    ///
    /// # Errors
    /// The directory cannot be created, or another process has locked it.
    pub fn open_data_dir(&self, genesis: &Genesis) -> Result<DataDir, DataDirError> {
        if !self.node.data_dir.as_os_str().is_empty() {
            return DataDir::open(&self.node.data_dir);
        }
        let variable = |name: &str| std::env::var(name).ok();
        let (xdg, home) = (variable("XDG_DATA_HOME"), variable("HOME"));
        DataDir::open(&datadir::default_path(genesis.chain.as_str(), xdg.as_deref(), home.as_deref())?)
    }
}
