//! Lint that pins the labels in hashes, signatures and file headers, such as `mesh30k award v1`.
//!
//! A changed label invalidates existing keys, signatures or files. Round-trip tests miss that,
//! because the writer and the reader change together. So every label must also appear in a list,
//! where a reviewer sees the change.

use std::collections::BTreeSet;

use crate::tree::Tree;

/// One label per line, without [`PREFIX`], so that a search and replace of a command does not
/// change the list too.
const LIST: &str = "tests/tidy/labels.txt";
const PREFIX: &str = "\"mesh30k ";

/// Finds labels that are only in the code, or only in the list.
pub(crate) fn changed(tree: &Tree) -> Vec<String> {
    let listed: BTreeSet<_> = tree.files[LIST].lines().collect();
    let sources = tree
        .ending(".rs")
        .filter(|(path, _)| !path.contains("tests/") && !path.starts_with("testnet/"));
    let used: BTreeSet<_> = sources.flat_map(|(_, text)| labels(text)).collect();
    let added = used
        .difference(&listed)
        .map(|label| format!("add the new label `{label}` to {LIST}"));
    let removed = listed.difference(&used).map(|label| {
        format!(
            "the label `{label}` is gone, which breaks existing data; restore it, or remove it \
             from {LIST}"
        )
    });
    added.chain(removed).collect()
}

/// Returns the literals that start with the product's name, and are byte strings or contain a
/// version or a year.
fn labels(source: &str) -> impl Iterator<Item = &str> {
    source.match_indices(PREFIX).filter_map(|(at, _)| {
        let (label, _) = source[at + PREFIX.len()..].split_once('"')?;
        let is_bytes = source[..at].ends_with('b');
        let has_version = label
            .rsplit_once(" v")
            .is_some_and(|(_, version)| version.parse::<u32>().is_ok());
        let has_year = label.starts_with("20");
        (is_bytes || has_version || has_year).then_some(label)
    })
}

#[test]
fn finds_added_and_removed_labels() {
    let source = (
        "a.rs",
        r#"f("mesh30k award v1", b"mesh30k key file", "mesh30k gov vote");"#,
    );
    crate::passes(changed, &[source, (LIST, "award v1\nkey file\n")]);
    crate::finds(
        changed,
        &[source, (LIST, "award v1\n")],
        "new label `key file`",
    );
    crate::finds(
        changed,
        &[source, (LIST, "award v1\nkey file\nticket v2\n")],
        "`ticket v2` is gone",
    );
}
