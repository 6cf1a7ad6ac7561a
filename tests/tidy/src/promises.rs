//! Checks that each promise of the security policy names its tests.
//!
//! Each bullet, paragraph and table ends with `<!-- tests: name_one, name_two -->`, or with
//! `<!-- tests: none, REASON -->`.

use std::collections::BTreeSet;

use crate::tree::Tree;

const POLICY: &str = "docs/SECURITY.md";
const OPENING: &str = "<!-- tests: ";
/// The first section makes no promise, and tests read the other two.
const EXEMPT_SECTIONS: [&str; 3] = [
    "Reporting a vulnerability",
    "Who may use what",
    "Who may call which route",
];

/// Finds parts of the policy that name no test, or one that does not exist.
pub(crate) fn untested(tree: &Tree) -> Vec<String> {
    let tests = test_names(tree);
    let sections = tree.files[POLICY]
        .split("\n## ")
        .skip(1)
        .filter_map(|section| section.split_once('\n'))
        .filter(|(heading, _)| !EXEMPT_SECTIONS.contains(heading));

    let mut violations = Vec::new();
    for block in sections.flat_map(|(_, text)| blocks(text)) {
        let comment = block
            .strip_suffix(" -->")
            .and_then(|rest| rest.rsplit_once(OPENING));
        match comment {
            None => violations.push(format!("{POLICY}: `{block:.60}` lacks `{OPENING}... -->`")),
            Some((_, names)) if names.starts_with("none, ") => {}
            Some((_, names)) => {
                let missing = names.split(", ").filter(|name| !tests.contains(name));
                violations.extend(missing.map(|name| format!("{POLICY}: there is no test {name}")));
            }
        }
    }
    violations
}

/// Returns the bullets, paragraphs and tables. A table's comment follows it after a blank line.
fn blocks(section: &str) -> Vec<String> {
    section
        .replace(&format!("\n\n{OPENING}"), OPENING)
        .split("\n\n")
        .flat_map(|block| block.split("\n- "))
        .map(|block| block.trim().to_owned())
        .filter(|block| !block.is_empty() && !block.starts_with('#'))
        .collect()
}

fn test_names(tree: &Tree) -> BTreeSet<&str> {
    let mut starts = Vec::new();
    for (_, text) in tree.ending(".rs") {
        for attribute in ["#[test]", "#[tokio::test"] {
            let tests = text.split(attribute).skip(1);
            starts.extend(tests.filter_map(|rest| Some(rest.split_once("fn ")?.1)));
        }
        starts.extend(text.split("test_as_each_user!(").skip(1));
    }
    for (_, text) in tree.ending(".py") {
        starts.extend(text.split("def ").filter(|rest| rest.starts_with("test_")));
    }

    starts
        .into_iter()
        .filter_map(|start| start.split(['(', ')']).next())
        .collect()
}

#[test]
fn finds_promise_without_a_test() {
    let code = ("a.rs", "#[test]\nfn real() {}\nfn helper() {}");
    let good =
        "# A\n\n## B\n\n| a |\n\n<!-- tests: real -->\n\n- b <!-- tests: none, a warning -->\n";
    crate::passes(untested, &[code, (POLICY, good)]);

    for (policy, words) in [
        ("# A\n\n## B\n\n- a\n- b <!-- tests: real -->", "`a` lacks"),
        (
            "# A\n\n## B\n\na <!-- tests: real, helper -->",
            "no test helper",
        ),
    ] {
        crate::finds(untested, &[code, (POLICY, policy)], words);
    }
}
