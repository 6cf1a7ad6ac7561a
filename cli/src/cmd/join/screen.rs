//! Output of `init` and `join`. The node keeps running even if stdout is blocked or closed.

use std::io;

use mesh30k_ledger::types::visible;
use mesh30k_runtime::output::Lines;

use crate::diagnosis::{Finding, State};

/// Writes text to stdout, or one JSON object per finding with `--json`. Clones share the same output.
#[derive(Clone)]
pub(crate) struct Screen {
    out: Lines,
    is_json: bool,
}

impl Screen {
    pub(super) fn open(is_json: bool) -> io::Result<Self> {
        Ok(Self { out: Lines::to(io::stdout())?, is_json })
    }

    pub(super) fn finding(&self, finding: &Finding) {
        let lines = if self.is_json { vec![serde_json::json!(finding).to_string()] } else { finding.lines() };
        lines.iter().for_each(|line| self.out.line(line));
    }

    /// Prints a finding, or returns it as an error if it is a failure.
    pub(super) fn pass(&self, finding: &Finding) -> anyhow::Result<()> {
        anyhow::ensure!(finding.state != State::Fail, "{}", finding.reason);
        self.finding(finding);
        Ok(())
    }

    /// Prints human-readable text. Does nothing with `--json`.
    pub(crate) fn text(&self, text: &str) {
        if !self.is_json {
            text.lines().for_each(|line| self.out.line(&visible(line)));
        }
    }

    pub(super) fn flush(&self) {
        self.out.flush();
    }
}
