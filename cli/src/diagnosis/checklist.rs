//! Formats findings as the checklist that `doctor`, `init` and `join` print.

use mesh30k_api::diagnosis::{Finding, Severity};
use mesh30k_ledger::types::visible;
use mesh30k_terminal::wrap;

const COLUMNS: usize = 80;

/// Returns the name of the check that made the finding.
pub(crate) fn name(finding: &Finding) -> String {
    format!("{:?}", finding.kind).to_lowercase()
}

/// Formats a finding in three columns: severity, check, and cause with remedy.
pub(crate) fn lines(finding: &Finding) -> Vec<String> {
    let label = match finding.severity {
        Severity::Ok => "ok",
        Severity::Warn | Severity::Frozen => "warn",
        Severity::Wait => "wait",
        Severity::Fail => "FAIL",
    };
    let head = format!("  {label:<4}  {:<12}  ", name(finding));
    let mut lines = wrap(
        &visible(&finding.to_string()),
        &" ".repeat(head.len()),
        COLUMNS,
    );
    if let Some(first) = lines.first_mut() {
        first.replace_range(..head.len(), &head);
    }
    lines
}
