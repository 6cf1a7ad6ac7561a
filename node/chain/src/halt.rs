//! The halt state and its report, which keeps a node halted across restarts.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use mesh30k_consensus::finality::{HaltCause, HaltReport};
use mesh30k_platform::files::Access;

/// Whether the chain is halted on this node. Clones share the same state.
#[derive(Clone)]
pub struct HaltState(Arc<Inner>);

struct Inner {
    path: PathBuf,
    report: ArcSwapOption<HaltReport>,
}

impl HaltState {
    pub(crate) fn new(dir: &Path) -> Self {
        Self(Arc::new(Inner {
            path: halt_path(dir),
            report: ArcSwapOption::empty(),
        }))
    }

    /// Returns the reason for the halt, if the chain is halted.
    pub fn reason(&self) -> Option<String> {
        self.report().map(|report| report.sentence.clone())
    }

    /// Returns whether the chain is halted because the validators have certified another branch.
    pub fn is_forked(&self) -> bool {
        self.report().is_some_and(|report| {
            matches!(
                report.cause,
                HaltCause::Forked | HaltCause::ConflictingFinals
            )
        })
    }

    pub(crate) fn report(&self) -> Option<Arc<HaltReport>> {
        self.0.report.load_full()
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.0.path.clone()
    }

    pub(crate) fn set(&self, report: &HaltReport) {
        self.0.report.store(Some(Arc::new(report.clone())));
    }

    /// Ends a halt after a recovery. The report is kept under another name.
    pub(crate) fn clear(&self) {
        let path = &self.0.path;
        if self.0.report.swap(None).is_some()
            && let Err(error) = fs::rename(path, path.with_extension("json.before-recovery"))
        {
            tracing::error!(%error, path = %path.display(), "cannot rename the halt report; delete it and restart");
        }
    }

    /// Writes the report. A failure is only logged, because the halt must take effect regardless.
    pub(crate) fn persist(&self, report: &HaltReport) {
        let path = &self.0.path;
        let bytes = serde_json::to_vec_pretty(report).map_err(std::io::Error::from);
        let written =
            bytes.and_then(|bytes| mesh30k_platform::files::replace(path, &bytes, Access::Shared));
        if let Err(error) = written {
            tracing::error!(path = %path.display(), %error, "cannot write the halt report");
        }
    }
}

/// Returns the path of the halt report.
pub fn halt_path(dir: &Path) -> PathBuf {
    dir.join("halted.json")
}

/// Reads the report of an earlier halt, if there is one.
///
/// # Errors
/// Fails if the report exists but cannot be read. The node must then stop rather than ignore the
/// halt.
pub fn read(path: &Path) -> std::io::Result<Option<HaltReport>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
