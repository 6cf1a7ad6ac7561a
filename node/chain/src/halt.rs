//! Persistence of the halt report, which keeps a node halted across restarts.

use std::fs;
use std::path::Path;

use mesh30k_consensus::finality::HaltReport;
use mesh30k_files::Access;

/// Writes the report. A failure is only logged, because the halt must take effect regardless.
pub(crate) fn write(path: &Path, report: &HaltReport) {
    let bytes = serde_json::to_vec_pretty(report).map_err(std::io::Error::from);
    let written = bytes.and_then(|bytes| mesh30k_files::replace(path, &bytes, Access::Shared));
    if let Err(error) = written {
        tracing::error!(path = %path.display(), %error, "cannot write the halt report");
    }
}

/// Reads the report of an earlier halt, if there is one.
///
/// # Errors
/// Fails if the report exists but cannot be read. The node must then stop rather than ignore the halt.
pub fn read(path: &Path) -> std::io::Result<Option<HaltReport>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
