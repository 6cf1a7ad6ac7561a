//! Lint: the documentation may refer only to metrics that exist.

use std::collections::BTreeSet;

use crate::tree::Tree;

/// Finds references to nonexistent metrics in the Grafana dashboard, alerts and runbooks. A panel
/// with such a metric would be empty, and an alert on it would never fire.
pub(crate) fn unknown(tree: &Tree) -> Vec<String> {
    let sources = tree
        .ending(".rs")
        .filter(|(path, _)| path.starts_with("node/") || path.starts_with("p2p/"));
    let literals = sources.flat_map(|(_, text)| text.split('"'));
    let known: BTreeSet<&str> = literals
        .filter(|literal| literal.starts_with("mesh30k_"))
        .collect();
    // The p2p crate derives its metric names from the fields of its counters.
    let counters = tree
        .files
        .get("p2p/src/counters.rs")
        .into_iter()
        .flat_map(|text| text.lines());
    let counters: BTreeSet<&str> = counters
        .filter_map(|line| line.trim().strip_suffix(','))
        .collect();
    let is_known = |name: &str| {
        let bases = ["", "_bucket", "_sum", "_count"].map(|end| name.strip_suffix(end));
        let fields = ["mesh30k_p2p_", "mesh30k_p2p_lane_"]
            .map(|start| name.strip_prefix(start)?.strip_suffix("_total"));
        bases.into_iter().flatten().any(|name| known.contains(name))
            || fields
                .into_iter()
                .flatten()
                .any(|field| counters.contains(field))
    };
    let mut violations = Vec::new();
    for (path, text) in &tree.files {
        if path.starts_with("docs/guides/grafana/") || path == "docs/guides/monitoring.md" {
            let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
            let unknown = words.filter(|word| word.starts_with("mesh30k_") && !is_known(word));
            violations.extend(unknown.map(|name| format!("{path}: unknown metric {name}")));
        }
    }
    violations
}

#[test]
fn finds_unknown_metric() {
    let tree = |rule| {
        [
            ("node/a.rs", "histogram(\"mesh30k_a_seconds\")"),
            ("docs/guides/grafana/alerts.yml", rule),
        ]
    };
    crate::finds(
        unknown,
        &tree("rate(mesh30k_a_ms_bucket[1m])"),
        "mesh30k_a_ms_bucket",
    );
    crate::passes(unknown, &tree("rate(mesh30k_a_seconds_bucket[1m])"));
}
