//! Output of `init` and `join`. The node keeps running even if stdout is blocked or closed.

use std::io;

use mesh30k_api::diagnosis::{Finding, Severity};

use crate::diagnosis::checklist;
use crate::render::{Feed, Output};

/// Writes text to stdout, or one JSON object per finding with `--json`. Clones share the same
/// output.
#[derive(Clone)]
pub(crate) struct Screen {
    out: Feed,
}

impl Screen {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self { out: Feed::open()? })
    }

    pub(super) fn finding(&self, finding: &Finding) {
        let mut out = Output::new(finding);
        out.lines(checklist::lines(finding));
        self.out.emit(out);
    }

    /// Prints a finding, or returns it as an error if it is a failure.
    pub(super) fn report_or_fail(&self, finding: &Finding) -> anyhow::Result<()> {
        anyhow::ensure!(finding.severity != Severity::Fail, "{finding}");
        self.finding(finding);
        Ok(())
    }

    /// Prints human-readable text. Does nothing with `--json`.
    pub(crate) fn text(&self, text: &str) {
        let mut out = Output::empty();
        out.lines(text.lines());
        self.out.emit(out);
    }

    pub(super) fn flush(&self) {
        self.out.flush();
    }
}
