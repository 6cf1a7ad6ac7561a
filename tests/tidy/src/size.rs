//! Lints for the length of files and functions.

use crate::mask::mask;
use crate::tree::Tree;

const FILE_LINES_MAX: usize = 500;
const FUNCTION_LINES_MAX: usize = 70;

/// Finds source files of more than 500 lines, including those of the dashboard.
pub(crate) fn files(tree: &Tree) -> Vec<String> {
    [".rs", ".js", ".css"]
        .into_iter()
        .flat_map(|ending| tree.ending(ending))
        .filter(|(_, text)| text.lines().count() > FILE_LINES_MAX)
        .map(|(path, text)| format!("{path}: {} lines, limit is {FILE_LINES_MAX}", text.lines().count()))
        .collect()
}

/// Finds functions of more than 70 lines, counted from `fn` to the closing brace.
pub(crate) fn functions(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, text) in tree.ending(".rs") {
        for (name, line, lines) in bodies(&mask(text)) {
            if lines > FUNCTION_LINES_MAX {
                violations.push(format!("{path}:{line}: fn {name} has {lines} lines, limit is {FUNCTION_LINES_MAX}"));
            }
        }
    }
    violations
}

/// Returns the name, first line and line count of every function that has a body.
fn bodies(masked: &str) -> Vec<(&str, usize, usize)> {
    let mut found = Vec::new();
    for (at, _) in masked.match_indices("fn ") {
        if masked[..at].ends_with(|before: char| before.is_alphanumeric() || before == '_') {
            continue;
        }
        let rest = &masked[at + 3..];
        let name_end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        if let Some(end) = body_end(&masked[at..]) {
            let line = masked[..at].matches('\n').count() + 1;
            found.push((&rest[..name_end], line, masked[at..at + end].matches('\n').count() + 1));
        }
    }
    found
}

/// Returns the offset of the closing brace of the function that starts the text. Returns `None` if the function has no
/// body.
fn body_end(function: &str) -> Option<usize> {
    let mut braces = 0usize;
    let mut brackets = 0usize;
    for (at, c) in function.char_indices() {
        match c {
            '(' | '[' => brackets += 1,
            ')' | ']' => brackets = brackets.saturating_sub(1),
            ';' if braces == 0 && brackets == 0 => return None,
            '{' => braces += 1,
            '}' if braces <= 1 => return (braces == 1).then_some(at),
            '}' => braces -= 1,
            _ => {}
        }
    }
    None
}

#[test]
fn finds_long_file() {
    for path in ["a/src/lib.rs", "a/page/main.js"] {
        crate::finds(files, &[(path, &"\n".repeat(501))], "501 lines");
    }
    crate::passes(files, &[("a/src/lib.rs", &"\n".repeat(500))]);
}

#[test]
fn finds_long_function() {
    let function = |lines: usize| {
        format!("trait A {{ fn short(x: [u8; 3]); }}\nfn long<F: Fn(u8)>() {{{}}}\n", "\n".repeat(lines - 1))
    };
    crate::finds(functions, &[("a.rs", &function(71))], "a.rs:2: fn long has 71 lines");
    crate::passes(functions, &[("a.rs", &function(70))]);
    crate::passes(functions, &[("a.rs", "const F: fn (u8) = g;\nfn a() {}\nfn b() {}")]);
}
