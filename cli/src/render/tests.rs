//! Tests of what each format prints, and in which order.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};

use super::*;

/// Returns the writes in order, followed by the error. Writes to stderr start with `2>`.
fn transcript(out: Output, format: Format) -> Vec<String> {
    let mut writes = Vec::new();
    let rendered = out.render(format, &mut |piece| {
        writes.push(match piece {
            Piece::Line(text) | Piece::Fragment(text) => text,
            Piece::Styled(line) => line.to_string(),
            Piece::Stderr(text) => format!("2> {text}"),
        });
    });
    writes.extend(rendered.err().map(|error| format!("error: {error}")));
    writes
}

impl Output {
    /// Returns all that the text format prints, for a snapshot.
    pub(crate) fn text_transcript(self) -> String {
        transcript(self, Format::Text).join("\n")
    }
}

#[test]
fn formats_share_only_notes_and_the_first_failure() {
    let out = || {
        let mut out = Output::new(&[1, 2]).with_line("one");
        out.fail(anyhow!("first"));
        out.note("note");
        out.hint("hint");
        out.fragment("two");
        out.with_verdict(Err(anyhow!("second")))
    };
    assert_eq!(
        transcript(out(), Format::Text),
        ["one", "2> hint", "two", "2> note", "error: first"]
    );
    assert_eq!(
        transcript(out(), Format::Json),
        ["[1,2]", "2> note", "error: first"]
    );
}

#[test]
fn lazy_text_runs_in_order_and_only_for_text() {
    let out = || {
        let mut out = Output::lazy(|| Ok(7)).with_line("before");
        out.lazy_text(|out| {
            out.line("partial");
            bail!("lookup failed")
        });
        out.with_line("after")
    };
    assert_eq!(
        transcript(out(), Format::Text),
        ["before", "partial", "error: lookup failed"]
    );
    assert_eq!(transcript(out(), Format::Json), ["7"]);
}

#[test]
fn json_errors_do_not_affect_text() {
    let unserialisable = || Output::new(&BTreeMap::from([((1, 2), 3)]));
    let unreachable = || Output::lazy::<u8>(|| bail!("lookup failed"));
    for out in [unserialisable, unreachable] {
        assert_eq!(transcript(out().with_line("text"), Format::Text), ["text"]);
        assert!(transcript(out(), Format::Json)[0].starts_with("error: "));
    }
}

#[test]
fn documents_are_valid_json() {
    assert_eq!(
        transcript(Output::text_document("a\nb\n"), Format::Text),
        ["a", "b"]
    );
    assert_eq!(
        transcript(Output::text_document("a\nb\n"), Format::Json),
        [r#""a\nb\n""#]
    );
    for format in [Format::Text, Format::Json] {
        assert_eq!(
            transcript(Output::json_document("[\n]"), format),
            ["[", "]"]
        );
    }
    assert!(transcript(Output::empty().with_line("text"), Format::Json).is_empty());
}
