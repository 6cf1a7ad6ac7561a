//! Sign log storage for the simulation.

use std::io;

use mesh30k_consensus::finality::sign_file::{MemorySignFile, SignFile};

/// A simulated sign log file. `Forgetful` is an injected bug: it discards all writes, so votes are
/// sent without being recorded.
#[derive(Clone)]
pub enum SimFile {
    Kept(MemorySignFile),
    Forgetful,
}

impl SignFile for SimFile {
    fn read_all(&mut self) -> io::Result<Option<Vec<u8>>> {
        match self {
            Self::Kept(file) => file.read_all(),
            Self::Forgetful => Ok(None),
        }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Self::Kept(file) = self {
            file.append(bytes)
        } else {
            Ok(())
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        if let Self::Kept(file) = self {
            file.sync()
        } else {
            Ok(())
        }
    }

    fn truncate(&mut self, length: u64) -> io::Result<()> {
        if let Self::Kept(file) = self {
            file.truncate(length)
        } else {
            Ok(())
        }
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Self::Kept(file) = self {
            file.replace(bytes)
        } else {
            Ok(())
        }
    }
}
