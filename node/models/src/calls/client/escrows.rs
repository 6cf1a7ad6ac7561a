//! Remembers the escrows of model payments, so that the node can cancel them after a crash.
//!
//! Each escrow is an empty file, named by its id, from its signature until it is closed. The files
//! are not synced, because a streaming answer may wait for the payment. After a power failure, the
//! escrow's deadline refunds it instead.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use mesh30k_ledger::types::EscrowId;

/// The directory of the escrows that may hold money.
#[derive(Clone)]
pub(super) struct Escrows(PathBuf);

impl Escrows {
    /// Opens or creates the directory. Also returns the escrows that an earlier run has left.
    pub(super) fn open(dir: &Path) -> io::Result<(Self, Vec<EscrowId>)> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let mut left = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            match entry.file_name().to_string_lossy().parse() {
                Ok(id) => left.push(id),
                Err(_) => {
                    tracing::warn!(path = %entry.path().display(), "ignoring a file that names no escrow")
                }
            }
        }
        Ok((Self(dir.to_owned()), left))
    }

    /// Remembers an escrow whose opening was signed.
    pub(super) fn add(&self, id: &EscrowId) -> io::Result<()> {
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        options.open(self.0.join(id.to_string())).map(drop)
    }

    /// Forgets an escrow that holds no money, and never will.
    pub(super) fn remove(&self, id: &EscrowId) {
        if let Err(error) = fs::remove_file(self.0.join(id.to_string()))
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%id, %error, "cannot remove the file of a closed escrow");
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;

    use super::*;

    #[test]
    fn restart_finds_the_escrows_that_were_signed_and_not_closed() {
        let dir = tempfile::tempdir().unwrap();
        let (escrows, _) = Escrows::open(dir.path()).unwrap();
        let [closed, open] = [1, 2].map(|byte| Hash([byte; 32]));
        escrows.add(&closed).unwrap();
        escrows.add(&open).unwrap();
        escrows.remove(&closed);
        assert_eq!(Escrows::open(dir.path()).unwrap().1, [open]);

        dir.close().unwrap();
        escrows.add(&open).unwrap_err();
    }
}
