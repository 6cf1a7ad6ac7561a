//! Lint: each kind of ledger record must have its own two-byte key prefix, wherever that prefix is
//! defined.

use std::collections::BTreeMap;

use crate::tree::Tree;

/// Finds ledger constants that define the same key prefix.
pub(crate) fn shared(tree: &Tree) -> Vec<String> {
    let mut known = BTreeMap::new();
    let mut violations = Vec::new();
    for (path, text) in tree
        .ending(".rs")
        .filter(|(path, _)| path.starts_with("ledger/src/"))
    {
        for line in text
            .lines()
            .map(str::trim)
            .filter(|line| line.contains("const ") && line.contains("[u8] = b\""))
        {
            let prefix = line.split('"').nth(1).unwrap_or_default();
            if let Some(other) = known.insert(prefix, path) {
                violations.push(format!(
                    "{path}: key prefix {prefix:?} is already used in {other}"
                ));
            }
        }
    }
    violations
}

#[test]
fn finds_duplicate_prefix() {
    let own = (
        "ledger/src/a.rs",
        "    pub(crate) const PREFIX: &'static [u8] = b\"ca\";\n",
    );
    crate::passes(
        shared,
        &[own, ("ledger/src/b.rs", "const OTHER: &[u8] = b\"cb\";\n")],
    );
    crate::finds(
        shared,
        &[own, ("ledger/src/b.rs", "const OTHER: &[u8] = b\"ca\";\n")],
        "\"ca\"",
    );
}
