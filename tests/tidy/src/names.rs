//! Lints for the top-level layout, leftover markers, print macros and ignored tests.

use std::collections::BTreeSet;

use crate::mask::mask;
use crate::tree::Tree;

/// The required top-level entries. Names that start with a dot are always allowed.
const TOP_LEVEL: [&str; 15] = [
    "CHANGELOG.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE-APACHE",
    "LICENSE-MIT",
    "Makefile",
    "README.md",
    "cli",
    "consensus",
    "docs",
    "ledger",
    "node",
    "p2p",
    "testnet",
    "tests",
];

/// Markers of unfinished work. Each literal is split in two, so that the lint does not flag this
/// file.
const LEFTOVERS: [&str; 5] = [
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X"),
    concat!("dbg", "!("),
    concat!("unimplemented", "!("),
];

/// Finds missing and unexpected top-level entries.
pub(crate) fn top_level(tree: &Tree) -> Vec<String> {
    let found: BTreeSet<&str> = tree
        .files
        .keys()
        .map(|path| path.split('/').next().unwrap_or(path))
        .collect();
    let wanted = BTreeSet::from(TOP_LEVEL);
    let foreign = found
        .difference(&wanted)
        .filter(|name| !name.starts_with('.'))
        .map(|name| format!("{name}: unexpected"));
    foreign
        .chain(
            wanted
                .difference(&found)
                .map(|name| format!("{name}: missing")),
        )
        .collect()
}

/// Finds `#[ignore]` attributes without a reason.
pub(crate) fn ignored_without_reason(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, text) in tree.ending(".rs") {
        for (line, code) in mask(text).lines().enumerate() {
            if code.replace(' ', "").contains("#[ignore]") {
                violations.push(format!("{path}:{}: #[ignore] needs a reason", line + 1));
            }
        }
    }
    violations
}

/// Finds print macros in shipped code. They panic if the output is closed, so nodes and commands
/// use their own writers.
pub(crate) fn printing(tree: &Tree) -> Vec<String> {
    let is_shipped = |path: &str| {
        path.contains("/src/")
            && !path.starts_with("tests/")
            && !path.starts_with("testnet/bench/")
            && !path.contains("/tests/")
            && !path.ends_with("tests.rs")
    };
    let mut violations = Vec::new();
    for (path, text) in tree.ending(".rs").filter(|(path, _)| is_shipped(path)) {
        for (line, code) in mask(text).lines().enumerate() {
            if code.contains("print!(") || code.contains("println!(") {
                violations.push(format!(
                    "{path}:{}: print macros panic if the output is closed or full",
                    line + 1
                ));
            }
        }
    }
    violations
}

/// Finds markers of unfinished work.
pub(crate) fn leftovers(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, text) in &tree.files {
        if path == "Cargo.lock" || path.starts_with("LICENSE-") {
            continue;
        }
        for (line, content) in text.lines().enumerate() {
            for word in LEFTOVERS.iter().filter(|word| has_word(content, word)) {
                violations.push(format!("{path}:{}: forbidden text: {word}", line + 1));
            }
        }
    }
    violations
}

fn has_word(content: &str, word: &str) -> bool {
    let inside = |c: char| c.is_alphanumeric() || c == '_';
    content.match_indices(word).any(|(at, _)| {
        let opens = word.ends_with('(') || !content[at + word.len()..].starts_with(inside);
        !content[..at].ends_with(inside) && opens
    })
}

#[test]
fn finds_unexpected_or_missing_entry() {
    let complete: Vec<(&str, &str)> = TOP_LEVEL.iter().map(|name| (*name, "")).collect();
    crate::passes(top_level, &complete);
    crate::finds(
        top_level,
        &[complete.as_slice(), &[("notes/a.md", ""), (".ci/run", "")]].concat(),
        "notes: unexpected",
    );
    crate::finds(top_level, &complete[1..], "CHANGELOG.md: missing");
}

#[test]
fn finds_leftover_marker() {
    for word in LEFTOVERS {
        crate::finds(
            leftovers,
            &[("a.rs", &format!("\nlet a = 1; // {word}: later"))],
            "a.rs:2",
        );
    }
    crate::passes(leftovers, &[("a.rs", concat!("fn a_", "TO", "DO_b() {}"))]);
}

#[test]
fn finds_ignored_test_without_reason() {
    let attribute = |reason: &str| format!("#[test]\n#[ignore{reason}]\nfn a() {{}}");
    crate::finds(
        ignored_without_reason,
        &[("a.rs", &attribute(""))],
        "a.rs:2",
    );
    crate::passes(
        ignored_without_reason,
        &[
            ("a.rs", &attribute(" = \"needs root\"")),
            ("b.rs", "// #[ignore]"),
        ],
    );
}

#[test]
fn finds_print_macro_in_shipped_code() {
    for word in ["print", "println", "eprint", "eprintln"] {
        crate::finds(
            printing,
            &[("node/src/a.rs", &format!("\n{word}!(\"a\");"))],
            "a.rs:2",
        );
    }
    let line = "println!(\"a\");";
    crate::passes(
        printing,
        &[
            ("node/src/tests/a.rs", line),
            ("p2p/examples/a.rs", line),
            ("node/src/b.rs", "// println!("),
        ],
    );
}
