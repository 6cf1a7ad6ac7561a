//! Provenance: where the code of a task came from.
//!
//! The client supplies an [`Origin`], and the node only records it. Hosts never see it, and it is
//! in no cache key.

use mesh30k_types::blob::BlobRef;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SpecError;

/// Maximum memory of an [`Origin`], in bytes.
const ORIGIN_BYTES_MAX: usize = 1 << 20;
/// Maximum size of [`Origin::files`], in bytes.
const FILES_BYTES_MAX: u64 = 16 << 20;

/// How a client has built a task's program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Origin {
    /// The arguments of `mesh30k`, as typed.
    pub arguments: Vec<String>,
    /// The arguments that a client must not show, because they contain the value of a secret. They
    /// count from the end, and from 0, so they also apply to the command of each part.
    pub secret_arguments: Vec<u32>,
    /// The absolute path of the directory in which they were typed.
    pub directory: String,
    /// The topmost directory that the first command has created for the results. The parts that run
    /// again do not see it, because the others did not.
    pub created_dir: Option<String>,
    /// The top directory of the git repository whose files were sent.
    pub repository: Option<String>,
    /// The commit that was checked out there.
    pub commit: Option<String>,
    /// A JSON document of up to 16 MiB that says how the files differ from that commit. It is
    /// absent if they do not.
    pub files: Option<BlobRef>,
    /// The name of the container image, with its digest.
    pub image: Option<String>,
}

impl Origin {
    /// Estimates the memory that this takes.
    pub fn memory_bytes(&self) -> usize {
        let texts = self
            .arguments
            .iter()
            .chain([&self.directory])
            .chain(&self.created_dir)
            .chain(&self.repository)
            .chain(&self.commit)
            .chain(&self.image);
        texts_bytes(texts).saturating_add(size_of_val(self.secret_arguments.as_slice()))
    }

    pub(super) fn check(&self) -> Result<(), SpecError> {
        let file_bytes = self.files.map_or(0, |blob| blob.size);
        for (what, count, limit) in [
            ("bytes of origin", self.memory_bytes(), ORIGIN_BYTES_MAX),
            (
                "bytes of recorded changes",
                usize::try_from(file_bytes).unwrap_or(usize::MAX),
                FILES_BYTES_MAX as usize,
            ),
        ] {
            if count > limit {
                return Err(SpecError::TooMany { what, count, limit });
            }
        }
        Ok(())
    }
}

/// Estimates the memory of some strings.
pub(crate) fn texts_bytes<'a>(texts: impl Iterator<Item = &'a String>) -> usize {
    texts
        .map(|text| text.len().saturating_add(size_of::<String>()))
        .fold(0, usize::saturating_add)
}
