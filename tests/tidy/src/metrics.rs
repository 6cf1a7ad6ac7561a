//! What the book says of metrics.

use std::collections::BTreeSet;

use crate::tree::Tree;

/// A metric that the board, an alert or a runbook names and no node has: its panel would be empty, its alert silent for ever.
pub(crate) fn unknown(tree: &Tree) -> Vec<String> {
    let sources = tree.ending(".rs").filter(|(path, _)| path.starts_with("node/") || path.starts_with("p2p/"));
    let literals = sources.flat_map(|(_, text)| text.split('"'));
    let known: BTreeSet<&str> = literals.filter(|literal| literal.starts_with("mesh30k_")).collect();
    let is_known = |name: &str| {
        ["", "_bucket", "_sum", "_count"]
            .iter()
            .filter_map(|end| name.strip_suffix(end))
            .any(|name| known.contains(name))
    };
    let mut breaches = Vec::new();
    for (path, text) in &tree.files {
        if path.starts_with("docs/operating/grafana/") || path == "docs/operating/monitoring.md" {
            let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
            let unknown = words.filter(|word| word.starts_with("mesh30k_") && !is_known(word));
            breaches.extend(unknown.map(|name| format!("{path}: there is no metric {name}")));
        }
    }
    breaches
}

#[test]
fn a_metric_that_no_node_has_is_found() {
    let tree = |rule| [("node/a.rs", "histogram(\"mesh30k_a_seconds\")"), ("docs/operating/grafana/alerts.yml", rule)];
    crate::finds(unknown, &tree("rate(mesh30k_a_ms_bucket[1m])"), "mesh30k_a_ms_bucket");
    crate::passes(unknown, &tree("rate(mesh30k_a_seconds_bucket[1m])"));
}
