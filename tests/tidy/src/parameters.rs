//! Lint: every governance parameter must have an effect.

use crate::mask::mask;
use crate::tree::Tree;

const TABLE: &str = "ledger/src/parameters.rs";

/// Finds ledger parameters that no code reads. A vote on one would change nothing.
pub(crate) fn unread(tree: &Tree) -> Vec<String> {
    let table = tree
        .files
        .get(TABLE)
        .map(|text| mask(text))
        .unwrap_or_default();
    let names = tree
        .files
        .get(TABLE)
        .into_iter()
        .flat_map(|text| text.lines())
        .filter_map(name);
    let is_source =
        |path: &str| path.contains("/src/") && path != TABLE && !path.starts_with("test");
    let sources: Vec<String> = tree
        .ending(".rs")
        .filter(|(path, _)| is_source(path))
        .map(|(_, text)| mask(text))
        .collect();
    let names_it = |text: &String, used: &str| {
        let whole = |rest: &str| !rest.starts_with(|next: char| next.is_alphanumeric());
        text.match_indices(used)
            .any(|(at, _)| whole(&text[at + used.len()..]))
    };
    let is_read = |name: &str| {
        names_it(&table, &format!("Self::{name}"))
            || sources
                .iter()
                .any(|text| names_it(text, &format!("Parameter::{name}")))
    };
    names
        .filter(|name| !is_read(name))
        .map(|name| format!("{TABLE}: no code reads the parameter {name}"))
        .collect()
}

/// Extracts the parameter name from a line such as `    BaseFee, "base_fee_uftns", 1, 0..=1_000_000;`.
fn name(line: &str) -> Option<&str> {
    let (name, rest) = line.trim().split_once(", \"")?;
    (rest.ends_with(';') && name.chars().all(char::is_alphanumeric)).then_some(name)
}

#[test]
fn finds_unread_parameter() {
    let table = (
        TABLE,
        "parameters! {\n    Fee, \"fee_uftns\", 1, 0..=9;\n}\n",
    );
    let reading = |text| [table, ("ledger/src/fees.rs", text)];
    crate::passes(unread, &reading("working.parameter(Parameter::Fee)"));
    crate::finds(
        unread,
        &reading("Parameter::FeeMax; // Parameter::Fee"),
        "Fee",
    );
    crate::finds(
        unread,
        &[table, ("ledger/tests/it/a.rs", "Parameter::Fee")],
        "Fee",
    );
}
