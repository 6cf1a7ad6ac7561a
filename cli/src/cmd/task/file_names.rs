//! Sanitises the names of output files, so that a host cannot plant code that a tool runs without
//! being asked.
//!
//! Git, shells and editors read hidden files, and test runners search all subdirectories of a
//! project. Such a name gets the suffix [`UNTRUSTED`], so the file still comes back.

use std::io::{self, BufRead};

use mesh30k_ledger::types::is_unprintable;

pub(super) const UNTRUSTED: &str = ".untrusted";
/// The hidden names that hold only data. In these lists, `*` stands for any text.
const HIDDEN_DATA: &str = ".*.crc .*done .buildinfo .coverage .coverage.* .doctrees .gitkeep \
    .hydra .keep .nojekyll .snakemake .snakemake_timestamp .zarray .zattrs .zgroup .zmetadata";
/// Two paths never get the same name, because a name that has the suffix gets it again.
const ACTIVE_NAMES: &str = "*.untrusted __mocks__ __pycache__ __tests__ mesh30k-results";
const ACTIVE_FILES: &str = "conftest.py test*.py *_test.py __init__.py* __init__*.so \
    sitecustomize.* usercustomize.* *_test.go";
const JAVASCRIPT_EXTENSIONS: &str = "js jsx cjs mjs ts tsx cts mts";
const JAVASCRIPT_TESTS: &str = "test spec *.test *.spec";

/// Returns the path under which a file is saved. An output is often named after its input, so the
/// unprintable characters of `part_name` are allowed.
pub(super) fn sanitise(path: &str, part_name: &str) -> String {
    let is_misleading = |letter: char| is_unprintable(letter) && !part_name.contains(letter);
    let mut names = path.split('/').peekable();
    let mut sanitised = Vec::new();
    while let Some(name) = names.next() {
        let is_hidden = name.starts_with('.') && !matches_any(name, HIDDEN_DATA);
        let is_active =
            matches_any(name, ACTIVE_NAMES) || (names.peek().is_none() && is_active_file(name));
        if is_hidden || is_active || name.contains(is_misleading) {
            let escape = |letter| {
                if is_misleading(letter) {
                    format!("%{:x}", u32::from(letter))
                } else {
                    String::from(letter)
                }
            };
            sanitised.push(name.chars().map(escape).collect::<String>() + UNTRUSTED);
        } else {
            sanitised.push(name.to_owned());
        }
    }
    sanitised.join("/")
}

fn is_active_file(name: &str) -> bool {
    let (stem, extension) = name.rsplit_once('.').unwrap_or((name, ""));
    let is_javascript_test =
        matches_any(extension, JAVASCRIPT_EXTENSIONS) && matches_any(stem, JAVASCRIPT_TESTS);
    // With `HEAD`, git takes a directory for a bare repository, and obeys its `config`.
    name == "HEAD" || is_javascript_test || matches_any(name, ACTIVE_FILES)
}

/// Returns whether pytest runs the examples in a file of this name. Many data files have such a
/// name too.
pub(super) fn may_be_doctest(path: &str) -> bool {
    matches_any(
        path.rsplit_once('/').map_or(path, |(_, name)| name),
        "test*.txt",
    )
}

/// Returns whether a line starts with Python's prompt, `>>>`.
pub(super) fn has_doctest(text: impl BufRead) -> io::Result<bool> {
    let mut arrows = Some(0);
    for byte in text.bytes() {
        arrows = match (byte?, arrows) {
            (b'\n' | b'\r', _) | (b' ' | b'\t', Some(0)) => Some(0),
            (b'>', Some(2)) => return Ok(true),
            (b'>', Some(count)) => Some(count + 1),
            _ => None,
        };
    }
    Ok(false)
}

/// Ignores case, as some file systems do.
fn matches_any(name: &str, patterns: &str) -> bool {
    let name = name.to_lowercase();
    patterns
        .split(' ')
        .any(|pattern| match pattern.split_once('*') {
            Some((start, end)) => name
                .strip_prefix(start)
                .is_some_and(|rest| rest.ends_with(end)),
            None => name == pattern,
        })
}
