//! Admission control for the files that a job makes its host write.

use std::fmt;
use std::sync::Arc;

use crate::error::SandboxError;

type MakeRoom = dyn Fn(u64) -> Result<(), SandboxError> + Send + Sync;

/// Decides whether the disk can take a file. The default allows every file.
#[derive(Clone, Default)]
pub struct DiskGuard(Option<Arc<MakeRoom>>);

impl DiskGuard {
    /// Creates a guard. `make_room` gets the number of bytes that remain to be written. It is
    /// called before each chunk, because other writers use the disk at the same time.
    pub fn new(
        make_room: impl Fn(u64) -> Result<(), SandboxError> + Send + Sync + 'static,
    ) -> Self {
        Self(Some(Arc::new(make_room)))
    }

    pub(crate) fn make_room(&self, unwritten_bytes: u64) -> Result<(), SandboxError> {
        self.0
            .as_ref()
            .map_or(Ok(()), |make_room| make_room(unwritten_bytes))
    }
}

impl fmt::Debug for DiskGuard {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("DiskGuard").finish_non_exhaustive()
    }
}
