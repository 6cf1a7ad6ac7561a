//! The result of one diagnostic check.

use mesh30k_ledger::types::visible;
use mesh30k_terminal::wrap;
use serde::Serialize;

const COLUMNS: usize = 80;

/// The outcome of a check, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum State {
    Ok,
    /// The node works, but something needs attention.
    Warn,
    /// The node does not work yet, but may recover without intervention.
    Wait,
    /// The node will not work until the user fixes the problem.
    Fail,
}

impl State {
    /// Creates a finding with this outcome.
    pub(crate) fn of(self, check: &'static str, reason: impl Into<String>) -> Finding {
        Finding { check, state: self, reason: reason.into() }
    }

    const fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Wait => "wait",
            Self::Fail => "FAIL",
        }
    }
}

/// The outcome of a check, with an explanation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    pub(crate) check: &'static str,
    pub(crate) state: State,
    /// One sentence. Any suggested fix follows a semicolon.
    pub(crate) reason: String,
}

impl Finding {
    /// Formats the finding in three columns: outcome, check and reason.
    pub(crate) fn lines(&self) -> Vec<String> {
        let head = format!("  {:<4}  {:<12}  ", self.state.label(), self.check);
        let mut lines = wrap(&visible(&self.reason), &" ".repeat(head.len()), COLUMNS);
        if let Some(first) = lines.first_mut() {
            first.replace_range(..head.len(), &head);
        }
        lines
    }
}
