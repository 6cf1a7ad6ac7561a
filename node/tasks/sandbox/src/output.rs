//! Validation of the output archive that a worker sends.

use std::path::Path;

use mesh30k_ledger::codec::encode;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::job::Limits;
use mesh30k_types::output::{Exit, INDEX_BYTES_MAX, OutputIndex};

use crate::disk_guard::DiskGuard;
use crate::error::{SandboxError, printable};
use crate::process::{Process, violation};

/// Returns the maximum size of the output archive of a job with these limits, in bytes.
pub const fn archive_bytes_max(limits: &Limits) -> u64 {
    limits
        .output_bytes
        .saturating_add(4 + INDEX_BYTES_MAX as u64)
}

/// Copies the archive from the worker to `path`.
pub(crate) async fn receive(
    process: &mut Process,
    limits: &Limits,
    path: &Path,
    disk: &DiskGuard,
) -> Result<(Exit, BlobRef), SandboxError> {
    let head = encode(&process.read_frame(INDEX_BYTES_MAX).await?);
    let index = OutputIndex::read(&mut head.as_slice()).map_err(violation)?;

    let sizes = index
        .files
        .values()
        .chain([&index.stdout_bytes, &index.stderr_bytes]);
    let content_bytes = sizes.fold(0_u64, |sum, size| sum.saturating_add(*size));
    if content_bytes > limits.output_bytes {
        return Err(violation(format!(
            "the output has {content_bytes} bytes, but the limit is {}",
            limits.output_bytes
        )));
    }

    if matches!(&index.exit, Exit::Trap(text) if *text != printable(text)) {
        return Err(violation("the name of the trap is not printable"));
    }

    let is_wasi_exit = matches!(
        index.exit,
        Exit::Code(_) | Exit::Trap(_) | Exit::OutOfFuel | Exit::OutputLimit
    );
    let has_only_files = index.paths().count() == index.files.len() && index.omitted.is_empty();
    if !is_wasi_exit || !has_only_files || !index.executables.is_empty() {
        return Err(violation("only a native program can have this output"));
    }

    Ok((
        index.exit,
        process.save(head, content_bytes, path, disk).await?,
    ))
}
