//! Lints for untyped errors: a `String` as an error type, and decisions that depend on the wording
//! of a message.

use crate::lines::unwrapped;
use crate::mask::mask;
use crate::tree::Tree;

/// The files whose errors are only displayed, and have come from another process or go to one as
/// text.
const TEXT_ERRORS: &[&str] = &[
    "cli/src/cmd/node/mcp.rs",
    "node/chain/src/recovery/member_recovery/files.rs",
    "node/server/mcp/src/upstream.rs",
    "node/tasks/sandbox/src/sandbox.rs",
];
/// The usual names of a message for people.
const MESSAGES: [&str; 9] = [
    "reason", "detail", "message", "error", "failure", "problem", "warning", "sentence", "said",
];
/// Calls that keep the wording.
const CONVERSIONS: [&str; 5] = [
    ".to_string()",
    ".as_str()",
    ".to_lowercase()",
    ".toLowerCase()",
    ".lower()",
];
/// The ways to search a text in Rust, JavaScript and Python.
const SEARCHES: [&str; 13] = [
    ".contains(",
    ".starts_with(",
    ".ends_with(",
    ".strip_prefix(",
    ".strip_suffix(",
    ".split_once(",
    ".includes(",
    ".startsWith(",
    ".endsWith(",
    ".match(",
    ".startswith(",
    " == ",
    " === ",
];

/// Finds `Result<_, String>` in product code.
pub(crate) fn strings(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, text) in product_code(tree, ".rs").filter(|(path, _)| !TEXT_ERRORS.contains(path)) {
        let code = mask(text);
        let results = code
            .match_indices("Result<")
            .filter(|(at, found)| error_type(&code[at + found.len()..]) == Some("String"));
        let aliases = ["type Err = String;", "type Error = String;"]
            .into_iter()
            .flat_map(|alias| code.match_indices(alias));
        for (at, _) in results.chain(aliases) {
            let line = code[..at].matches('\n').count() + 1;
            violations.push(format!(
                "{path}:{line}: return `Failure` or an error enum, not a `String`"
            ));
        }
    }
    violations
}

/// The files that read the errors of other programs or libraries, which give no code.
const FOREIGN_ERRORS: [&str; 2] = [
    "consensus/src/storage/recovery.rs",
    "node/models/src/upstream/mod.rs",
];

/// Finds product code that searches a message for a literal or a constant. It recognises a message
/// by its name.
pub(crate) fn wording(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    let files = [".rs", ".js", ".py"]
        .into_iter()
        .flat_map(|ending| product_code(tree, ending));
    for (path, text) in files.filter(|(path, _)| !FOREIGN_ERRORS.contains(path)) {
        for (line, _) in unwrapped(text)
            .into_iter()
            .filter(|(_, code)| searches_message(code))
        {
            violations.push(format!(
                "{path}:{line}: decide by a code or a variant, not by the wording of a message"
            ));
        }
    }
    violations
}

/// Returns the files that users run, without their tests.
fn product_code<'a>(tree: &'a Tree, ending: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let is_product = |path: &str| {
        !path
            .split('/')
            .any(|name| matches!(name, "tests" | "tests.rs" | "bench" | "docs"))
    };
    let without_tests = |text: &'a str| {
        text.split_once("mod tests {")
            .map_or(text, |(code, _)| code)
    };
    tree.ending(ending)
        .filter(move |(path, _)| is_product(path))
        .map(move |(path, text)| (path, without_tests(text)))
}

/// Returns the second of the generic arguments that start `text`.
fn error_type(text: &str) -> Option<&str> {
    let mut depth = 0;
    let mut start = None;
    for (at, letter) in text.char_indices() {
        match letter {
            '>' if text[..at].ends_with('-') => {}
            ',' if depth == 0 && start.is_none() => start = Some(at + 1),
            ',' | '>' if depth == 0 => return Some(text[start?..at].trim()),
            '<' | '(' => depth += 1,
            '>' | ')' => depth -= 1,
            _ => {}
        }
    }
    None
}

fn searches_message(line: &str) -> bool {
    let line = CONVERSIONS
        .iter()
        .fold(line.to_owned(), |line, call| line.replace(call, ""));
    SEARCHES
        .iter()
        .flat_map(|search| line.match_indices(search))
        .any(|(at, search)| {
            let receiver = line[..at]
                .rsplit(|letter: char| !letter.is_alphanumeric() && letter != '_')
                .next();
            receiver.is_some_and(|name| MESSAGES.contains(&name))
                && is_wording(&line[at + search.len()..])
        })
}

/// Returns whether `text` starts with a constant, or with a literal or a regular expression that
/// starts with a word.
fn is_wording(text: &str) -> bool {
    match text.strip_prefix(['"', '\'', '/']) {
        Some(literal) => literal
            .trim_start_matches([' ', '^'])
            .starts_with(char::is_alphabetic),
        None => text.chars().take_while(char::is_ascii_uppercase).count() > 1,
    }
}

#[test]
fn finds_string_errors() {
    for code in [
        "Result<(), String>",
        "Result<\n  Map<u8, fn() -> u8>,\n  String,\n>",
        "type Err = String;",
    ] {
        crate::finds(strings, &[("a.rs", code)], "a.rs:1");
        crate::passes(
            strings,
            &[
                ("a/tests.rs", code),
                ("a.rs", &format!("mod tests {{ {code} }}")),
            ],
        );
    }
    for code in [
        "Result<String>",
        "Result<Map<u8, String>, Failure>",
        "Result<(u8, String)>",
    ] {
        crate::passes(strings, &[("a.rs", code)]);
    }
}

#[test]
fn finds_decisions_on_wording() {
    for code in [
        r#"reason.contains("frozen")"#,
        "error.to_string().starts_with(PAUSED)",
        r#"it.detail == "busy""#,
    ] {
        crate::finds(wording, &[("a.rs", code)], "a.rs:1");
    }
    crate::finds(
        wording,
        &[(
            "a.rs",
            "error\n    .to_string()\n    .contains(\n\"busy\",\n)",
        )],
        "a.rs:1",
    );
    crate::finds(wording, &[("a.js", "detail.startsWith('free')")], "a.js:1");
    for code in [
        "reason.contains(char::is_control)",
        "error == WorkError::Busy",
        r#"finish_reason == "length""#,
    ] {
        crate::passes(wording, &[("a.rs", code)]);
    }
}
