//! One line of a diagnosis.

use mesh30k_ledger::types::visible;
use mesh30k_terminal::wrap;
use serde::Serialize;

const COLUMNS: usize = 80;

/// How a check came out, from good to bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum State {
    Ok,
    /// Worth knowing; the node works all the same.
    Warn,
    /// The node does not work yet, and may by itself.
    Wait,
    /// It does not until somebody acts.
    Fail,
}

impl State {
    /// The finding of a check that came out so.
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

/// What a check found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    pub(crate) check: &'static str,
    pub(crate) state: State,
    /// One sentence; where something is to be done, that follows a semicolon.
    pub(crate) reason: String,
}

impl Finding {
    /// In three columns.
    pub(crate) fn lines(&self) -> Vec<String> {
        let head = format!("  {:<4}  {:<12}  ", self.state.label(), self.check);
        let mut lines = wrap(&visible(&self.reason), &" ".repeat(head.len()), COLUMNS);
        if let Some(first) = lines.first_mut() {
            first.replace_range(..head.len(), &head);
        }
        lines
    }
}
