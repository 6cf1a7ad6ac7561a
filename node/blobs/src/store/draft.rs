//! New blobs that are hashed while they are written, so that nothing reads them again.

use std::fs::File;
use std::io::{self, Write as _};

use mesh30k_ledger::types::NodeId;
use mesh30k_platform::disk::WriteBehind;

use super::outboard::OutboardWriter;
use super::{BlobLease, Store, TempFile};
use crate::error::BlobError;

/// The start of a blob whose name is not known yet. Dropping it removes its files.
pub(crate) struct Draft {
    temp: TempFile,
    /// Most new blobs are then pinned or used by a task, and both wait for the disk.
    file: WriteBehind<File>,
    outboard: OutboardWriter,
}

impl Draft {
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.outboard.update(bytes)?;
        self.file.write_all(bytes)
    }

    pub(crate) const fn size(&self) -> u64 {
        self.outboard.size()
    }
}

impl Store {
    pub(crate) fn begin_draft(&self) -> io::Result<Draft> {
        let temp = self.temp_file();
        Ok(Draft {
            file: WriteBehind::new(File::create(temp.path())?),
            temp,
            outboard: OutboardWriter::new(self.temp_file()),
        })
    }

    /// Moves a draft into the store.
    pub(crate) fn finish_draft(&self, owner: NodeId, draft: Draft) -> Result<BlobLease, BlobError> {
        drop(draft.file);
        let (blob, outboard) = draft.outboard.finish()?;
        self.install(
            &self.reserve(owner, blob)?,
            draft.temp.path(),
            Some(outboard.path()),
        )
    }
}
