//! Lint: every node setting must have an effect.

use crate::lines::unwrapped;
use crate::mask::mask;
use crate::tree::Tree;

const TABLE: &str = "node/home/src/config/settings.rs";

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
    let keys = declared(table);
    if keys.is_empty() {
        return vec![format!("{TABLE}: declares no setting")];
    }
    let unread = keys
        .into_iter()
        .filter(|(section, field)| !is_read(section, field));
    unread
        .map(|(section, field)| format!("{TABLE}: no code reads the setting {section}.{field}"))
        .collect()
}

/// Returns the section and the name of each field in a `section!`.
fn declared(table: &str) -> Vec<(&str, &str)> {
    let mut keys = Vec::new();
    for text in table.split("#[section(\"").skip(1) {
        let section = text.split('"').next().unwrap_or_default();
        for row in text.split("#[key(").skip(1) {
            let field = row
                .split_once(")]\n")
                .and_then(|(_, it)| it.split_once(':'));
            if let Some(name) = field.and_then(|(head, _)| head.split_whitespace().last()) {
                keys.push((section, name));
            }
        }
    }
    keys
}

#[test]
fn finds_unread_setting() {
    let table = (
        TABLE,
        "#[section(\"node\")]\n#[key(Kind::Region)]\npub region: String,",
    );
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
