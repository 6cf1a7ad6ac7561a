//! What `status`, `top` and `why` show alike, as lines: a label, and text beside it.

mod census;
mod summary;

use mesh30k_api::status::Status;
use mesh30k_api::troubles::{Severity, Trouble};
use mesh30k_ledger::types::Scope;
use mesh30k_terminal::{Line, Tone, count};

pub(crate) use census::{Census, Mark};
pub(crate) use summary::{Summary, Topic};

const COLUMNS: usize = 80;
const LABEL_COLUMNS: usize = 9;

/// How wide a screen that is printed may be.
pub(crate) fn columns() -> usize {
    mesh30k_terminal::columns().min(COLUMNS)
}

pub(crate) fn label(tone: Tone, text: &str) -> Line {
    tone.of(format!("{text:<LABEL_COLUMNS$}"))
}

/// A command line, never wrapped: it is there to be copied.
pub(crate) fn command(words: &str) -> Line {
    label(Tone::Dim, "").and(Tone::Dim, "$ ").and(Tone::Strong, words)
}

/// All of it in two words, and of which node.
pub(crate) fn headline(status: &Status) -> Line {
    let worst = status.troubles.first().map(|trouble| trouble.severity);
    let alike = status.troubles.iter().filter(|trouble| Some(trouble.severity) == worst).count();
    let verdict = match worst {
        None => match status.key_figures.missed().count() {
            0 => Tone::Good.of("All is well"),
            missed => Tone::Good.of("Running").and(Tone::Warn, format!(", {} missed", count(missed, "target"))),
        },
        Some(Severity::Fail) => Tone::Bad.of(count(alike, "failure")),
        Some(Severity::Frozen) if status.freezes.iter().any(|freeze| freeze.scope == Scope::Global) => {
            Tone::Calm.of("Frozen")
        }
        Some(Severity::Frozen) => Tone::Calm.of("Partly frozen"),
        Some(Severity::Wait) => Tone::Calm.of("Getting ready"),
        Some(Severity::Warn) => Tone::Warn.of(count(alike, "warning")),
    };
    let verdict = match status.troubles.iter().skip(alike).filter(|trouble| trouble.severity == Severity::Warn).count()
    {
        0 => verdict,
        warnings => verdict.and(Tone::Plain, format!(", {}", count(warnings, "warning"))),
    };
    let node = status.node.map_or_else(|| "a new node".to_owned(), |node| format!("node {node}"));
    verdict.and(Tone::Dim, " · ").and(Tone::Plain, format!("{node} of {}", status.chain))
}

/// What is wrong, without what to do.
pub(crate) fn complaint(trouble: &Trouble, columns: usize) -> Vec<Line> {
    let head = match trouble.severity {
        Severity::Fail => label(Tone::Bad, "FAIL"),
        Severity::Frozen => label(Tone::Calm, "FROZEN"),
        Severity::Wait => label(Tone::Calm, "wait"),
        Severity::Warn => label(Tone::Warn, "warn"),
    };
    head.paragraph(Tone::Plain, &trouble.what, columns)
}

/// Each with what to do, after an empty line.
pub(crate) fn troubles(troubles: &[Trouble], columns: usize) -> Vec<Line> {
    let mut lines: Vec<Line> = troubles.first().map(|_| Line::default()).into_iter().collect();
    for (place, trouble) in troubles.iter().enumerate() {
        lines.extend(complaint(trouble, columns));
        // What helps with several is said after the last of them.
        if troubles
            .get(place + 1)
            .is_none_or(|next| (&next.advice, &next.command) != (&trouble.advice, &trouble.command))
        {
            lines.extend(label(Tone::Dim, "").and(Tone::Dim, "→ ").paragraph(Tone::Plain, &trouble.advice, columns));
            lines.extend(trouble.command.as_deref().map(command));
        }
    }
    lines
}
