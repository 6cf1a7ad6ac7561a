//! Lint: code that serves the requests of peers must enforce the table of access rules.

use crate::mask::mask;
use crate::tree::Tree;

const TABLE: &str = "node/runtime/src/access.rs";
/// This rule has no rate limit, and its lane checks the sender's class.
const ENFORCED_BY_LANE: &str = "VOTE";

/// Finds rules of lanes that no shipped code uses. A test of the table checks that every lane has a
/// rule.
pub(crate) fn unenforced(tree: &Tree) -> Vec<String> {
    let shipped = tree.ending(".rs").filter(|(path, text)| {
        path.starts_with("node/") && !path.contains("/tests") && text.contains("access::")
    });
    let code: Vec<String> = shipped
        .map(|(_, text)| mask(text.split("mod tests {").next().unwrap()))
        .collect();
    let uses = code.iter().flat_map(|text| text.split("access::").skip(1));
    let is_end = |letter: char| !letter.is_ascii_uppercase() && letter != '_';
    let used: Vec<&str> = uses.filter_map(|rest| rest.split(is_end).next()).collect();
    let rules = tree.files[TABLE]
        .lines()
        .filter_map(|line| line.trim().split_once(" = on_lane("))
        .map(|(name, _)| name);
    let unused = rules.filter(|name| *name != ENFORCED_BY_LANE && !used.contains(name));
    unused
        .map(|name| format!("{TABLE}: no server enforces the rule {name}"))
        .collect()
}

#[test]
fn finds_rule_without_a_server() {
    let table = (TABLE, "TASK = on_lane(a);\nTASK_ATTEST = on_lane(a);");
    crate::finds(
        unenforced,
        &[table, ("node/src/a.rs", "admit(&access::TASK.quota)")],
        "TASK_ATTEST",
    );
}
