//! Rendering shared by `status`, `status --watch` and `doctor`.
//!
//! Everything renders to `Line`s that have a short label on the left and wrapped text on the right.
//! `status` and `doctor` print the lines, and `status --watch` draws them in its terminal UI, so
//! all three use the same wording.
//!
//! - This module renders the headline and the alerts with their suggested fixes.
//! - `summary` renders the node's state by topic.
//! - `node_role` describes the node's service as a hub, and its traffic and disk use.
//! - `governance` renders the votes and seats that need attention.
//! - `duties` renders what waits for a reviewer or an oracle.
//! - `pool` renders the machines and who uses them.
//! - `versions` says who runs which version.
//! - `agent_counts` counts agents by state.
//!
//! Printed text is wrapped at 80 columns. Suggested commands are never wrapped, so that they can be
//! copied.

mod agent_counts;
pub(crate) mod duties;
#[cfg(test)]
pub(crate) mod fixtures;
pub(crate) mod governance;
mod node_role;
pub(crate) mod pool;
mod summary;
pub(crate) mod versions;

use mesh30k_api::diagnosis::{Finding, Severity};
use mesh30k_api::status::Status;
use mesh30k_ledger::types::NetworkKind;
use mesh30k_terminal::{Line, Tone};

pub(crate) use agent_counts::{AgentCounts, AgentMark};
pub(crate) use node_role::hub_sentence;
pub(crate) use summary::{Summary, Topic};

const COLUMNS: usize = 80;
const LABEL_COLUMNS: usize = 9;
const FIELD_COLUMNS: usize = 13;

/// Returns the maximum width of printed output.
pub(crate) fn columns() -> usize {
    mesh30k_terminal::columns().min(COLUMNS)
}

pub(crate) fn label(tone: Tone, text: &str) -> Line {
    tone.of(format!("{text:<LABEL_COLUMNS$}"))
}

/// Renders the name of a record's field, indented below the record's heading.
pub(crate) fn field_label(name: &str) -> Line {
    Tone::Dim.of(format!("  {name:<FIELD_COLUMNS$}"))
}

/// Renders a record's field with wrapped text. Renders nothing if the text is empty.
pub(crate) fn field(name: &str, text: &str, columns: usize) -> Vec<Line> {
    field_label(name).paragraph(Tone::Plain, text, columns)
}

/// Renders a suggested command. It is never wrapped, so that it can be copied.
pub(crate) fn command(words: &str) -> Line {
    label(Tone::Dim, "")
        .and(Tone::Dim, "$ ")
        .and(Tone::Strong, words)
}

/// Renders the node's verdict, followed by the machines that take no jobs, the node and the chain.
pub(crate) fn headline(status: &Status, pool: Option<&pool::PoolAnswer>) -> Line {
    let verdict = status.verdict();
    let tone = match verdict.level {
        Severity::Ok => Tone::Good,
        Severity::Warn => Tone::Warn,
        Severity::Wait | Severity::Frozen => Tone::Neutral,
        Severity::Fail => Tone::Bad,
    };
    let mut line = tone.of(verdict.summary);
    if let Some(trouble) = pool::trouble(pool) {
        line = line.and(Tone::Dim, " · ").and(Tone::Warn, trouble);
    }

    let node = match (&status.name, status.node) {
        (Some(name), _) => name.to_string(),
        (None, Some(node)) => format!("node {node}"),
        (None, None) => "a new node".to_owned(),
    };
    let kind = match status.kind {
        NetworkKind::Private => "private mesh",
        NetworkKind::Public if status.one_party.is_empty() => "public network",
        NetworkKind::Public => "run by one party",
    };

    line.and(Tone::Dim, " · ")
        .and(Tone::Plain, format!("{node} of {}", status.chain))
        .and(Tone::Dim, format!(" · {kind}"))
}

/// Renders an alert without its suggested fix.
pub(crate) fn alert_lines(alert: &Finding, columns: usize) -> Vec<Line> {
    let head = match alert.severity {
        Severity::Fail => label(Tone::Bad, "FAIL"),
        Severity::Frozen => label(Tone::Neutral, "FROZEN"),
        Severity::Wait => label(Tone::Neutral, "wait"),
        Severity::Warn => label(Tone::Warn, "warn"),
        Severity::Ok => label(Tone::Good, "ok"),
    };
    head.paragraph(Tone::Plain, &alert.description(), columns)
}

/// Renders a blank line followed by each alert and its suggested fix.
pub(crate) fn alerts(alerts: &[Finding], columns: usize) -> Vec<Line> {
    let mut lines: Vec<Line> = alerts
        .first()
        .map(|_| Line::default())
        .into_iter()
        .collect();
    for (place, alert) in alerts.iter().enumerate() {
        lines.extend(alert_lines(alert, columns));
        // If consecutive alerts share a fix, print it once after the last of them.
        if alerts
            .get(place + 1)
            .is_none_or(|next| (&next.remedy, &next.command) != (&alert.remedy, &alert.command))
        {
            lines.extend(remedy_lines(alert, columns));
        }
    }
    lines
}

/// Renders a finding's remedy and suggested command.
pub(crate) fn remedy_lines(finding: &Finding, columns: usize) -> Vec<Line> {
    let arrow = || label(Tone::Dim, "").and(Tone::Dim, "→ ");
    let remedy = finding
        .remedy
        .iter()
        .flat_map(|remedy| arrow().paragraph(Tone::Plain, remedy, columns));
    remedy
        .chain(finding.command.as_deref().map(command))
        .collect()
}
