//! Lint for unrelated bindings that are packed into one tuple, as in `let (a, b) = (x, y);`.

use crate::mask::mask;
use crate::tree::Tree;

/// Finds `let` statements and assignments that destructure a tuple expression. Patterns that can
/// fail (`if let`, `let ... else`) are allowed, because they test all values at once.
pub(crate) fn packed(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, text) in tree.ending(".rs") {
        let masked = mask(text);
        for (at, _) in masked.match_indices(" (") {
            let before = masked[..at].trim_end();
            let pattern = &masked[at + 1..];
            let is_assignment = before.ends_with([';', '{', '}'])
                && after_parentheses(pattern)
                    .is_some_and(|rest| rest.starts_with(" =") && !rest.starts_with(" =>"));
            if (before.ends_with("let") || is_assignment) && is_packed(pattern) {
                let line = masked[..at].matches('\n').count() + 1;
                violations.push(format!("{path}:{line}: write one binding per line"));
            }
        }
    }
    violations
}

/// Returns whether `statement`, which starts at a tuple pattern, assigns a tuple expression and
/// then ends.
fn is_packed(statement: &str) -> bool {
    let value = after_parentheses(statement)
        .and_then(|rest| rest.split_once('='))
        .map(|(_, value)| value.trim_start());
    value
        .and_then(after_parentheses)
        .is_some_and(|rest| rest.starts_with(';'))
}

/// Returns the text after the parenthesised group that starts `text`, or `None` if no group starts
/// it.
fn after_parentheses(text: &str) -> Option<&str> {
    let inside = text.strip_prefix('(')?;
    let mut depth = 0;
    for (at, c) in inside.char_indices() {
        match c {
            '(' => depth += 1,
            ')' if depth == 0 => return Some(&inside[at + 1..]),
            ')' => depth -= 1,
            _ => {}
        }
    }
    None
}

#[test]
fn finds_packed_bindings() {
    for statement in [
        "let (a, b) = (f(1), 2);",
        "let (a, b): (u8, u8) =\n    (1, 2);",
        "{ (a, b) = (1, 2); }",
    ] {
        crate::finds(packed, &[("a.rs", &format!("\n{statement}"))], "a.rs:2");
    }
    for statement in [
        "let (a, b) = pair();",
        "let (a, b) = (0..9).zip(names).unzip();",
        "let (Some(a), Some(b)) = (x, y) else { return };",
        "if let (Some(a), Some(b)) = (x, y) {}",
    ] {
        crate::passes(packed, &[("a.rs", statement)]);
    }
}
