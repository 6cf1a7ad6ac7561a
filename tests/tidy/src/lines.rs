//! Undoes rustfmt's line breaks, so that a lint finds a pattern however the code is wrapped.

const OPERATORS: [&str; 5] = ["== ", "* ", "<< ", "-> ", "= "];

/// Joins the lines of each method chain, argument list, assignment and list of names. Returns each
/// result without indentation, with the number of its first line. Drops lines that are comments.
pub(crate) fn unwrapped(source: &str) -> Vec<(usize, String)> {
    let mut lines: Vec<(usize, String)> = Vec::new();
    for (number, line) in (1..).zip(source.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with("//") {
            continue;
        }
        if let Some((_, start)) = lines.last_mut()
            && let Some(separator) = separator(start, line)
        {
            if line.starts_with(')') && start.ends_with(',') {
                start.pop();
            }
            start.push_str(separator);
            start.push_str(line);
        } else {
            lines.push((number, line.to_owned()));
        }
    }
    lines
}

/// Returns the text to put between `start` and `line`, or `None` if `line` does not continue it.
fn separator(start: &str, line: &str) -> Option<&'static str> {
    if start.ends_with(['(', '[', '<']) || line.starts_with(['.', ')', '[']) {
        return Some("");
    }
    if start.ends_with(" =") || OPERATORS.iter().any(|it| line.starts_with(it)) {
        return Some(" ");
    }
    let is_argument =
        start.ends_with(',') && start.matches('(').count() > start.matches(')').count();
    let is_names = line
        .chars()
        .all(|c| c.is_alphanumeric() || "_:,. ".contains(c));
    (is_argument || is_names && start.ends_with(['{', ','])).then_some(" ")
}

#[test]
fn joins_wrapped_code_but_not_statements() {
    let lines = unwrapped("let a =\n  b\n  // Why.\n  .c(\n    &d,\n    &e,\n  );\nf();");
    assert_eq!(
        lines,
        [
            (1, "let a = b.c(&d, &e);".to_owned()),
            (8, "f();".to_owned())
        ]
    );
}
