//! Lint: every node setting must have an effect.

use crate::lines::unwrapped;
use crate::mask::mask;
use crate::tree::Tree;

const TABLE: &str = "node/home/src/config/schema.rs";

/// Finds node settings that no code reads.
///
/// The check is textual. A field counts as read if it is accessed through its section name or
/// `settings`, or through `self` in a file that defines settings.
pub(crate) fn unread(tree: &Tree) -> Vec<String> {
    let is_source = |path: &str| {
        (path.starts_with("node/") || path.starts_with("cli/")) && !path.contains("tests")
    };
    let code = |text| {
        unwrapped(&mask(text))
            .into_iter()
            .map(|(_, line)| line + "\n")
            .collect()
    };
    let sources: Vec<String> = tree
        .ending(".rs")
        .filter(|(path, _)| is_source(path))
        .map(|(_, text)| code(text))
        .collect();
    let is_read = |section: &str, field: &str| {
        sources.iter().any(|text| {
            let owners = [section, "settings"]
                .into_iter()
                .chain(text.contains("Settings {").then_some("self"));
            owners.map(|owner| format!("{owner}.{field}")).any(|used| {
                text.split(&used).skip(1).any(|rest| {
                    !rest.starts_with(|next: char| next.is_alphanumeric() || next == '_')
                })
            })
        })
    };
    let Some(table) = tree.files.get(TABLE) else {
        return vec![format!("{TABLE}: missing")];
    };
    let keys = table.split(" key(").filter_map(|row| {
        row.trim_start()
            .strip_prefix('"')?
            .split('"')
            .next()?
            .split_once('.')
    });
    let unread = keys.filter(|(section, field)| !is_read(section, field));
    unread
        .map(|(section, field)| format!("{TABLE}: no code reads the setting {section}.{field}"))
        .collect()
}

#[test]
fn finds_unread_setting() {
    let table = (TABLE, "    key(\n        \"node.region\", Kind::Region),");
    crate::passes(
        unread,
        &[table, ("node/src/a.rs", "config.node.region.parse()")],
    );
    crate::passes(
        unread,
        &[table, ("node/src/a.rs", "config\n    .node\n    .region")],
    );
    crate::finds(
        unread,
        &[
            table,
            (
                "node/src/a.rs",
                "self.region; node.region_x; // node.region",
            ),
        ],
        "node.region",
    );
    crate::finds(
        unread,
        &[table, ("node/src/tests.rs", "config.node.region")],
        "node.region",
    );
}
