//! Lints for unreachable source files and for extra integration test binaries.

use std::collections::{BTreeMap, BTreeSet};

use crate::mask::mask;
use crate::tree::Tree;

/// Finds `.rs` files that are not reachable from any crate root through `mod` declarations.
pub(crate) fn dead_files(tree: &Tree) -> Vec<String> {
    let mut alive = BTreeSet::new();
    let mut open: Vec<String> = tree
        .ending(".rs")
        .map(|(path, _)| path.to_owned())
        .filter(|path| is_root(path, tree))
        .collect();
    while let Some(path) = open.pop() {
        if let Some(text) = tree.files.get(&path) {
            open.extend(children(&path, text, is_root(&path, tree)));
            alive.insert(path);
        }
    }
    let dead = tree
        .ending(".rs")
        .filter(|(path, _)| !alive.contains(*path));
    dead.map(|(path, _)| format!("{path}: not reachable through any `mod` declaration"))
        .collect()
}

/// Finds packages with more than one integration test binary besides `extended`. Each binary adds a
/// full link step.
pub(crate) fn test_programs(tree: &Tree) -> Vec<String> {
    let mut programs: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (path, _) in tree.ending(".rs").filter(|(path, _)| is_root(path, tree)) {
        if let Some((package, root)) = path.rsplit_once("/tests/")
            && root != "extended/main.rs"
        {
            programs.entry(package).or_default().push(path);
        }
    }
    let several = programs.into_iter().filter(|(_, roots)| roots.len() > 1);
    several
        .map(|(package, roots)| {
            format!(
                "{package}: merge these into one test binary: {}",
                roots.join(", ")
            )
        })
        .collect()
}

/// Finds unit tests outside a module named `tests`. That module may be inline, a `tests.rs` file or
/// a `tests` folder.
pub(crate) fn test_locations(tree: &Tree) -> Vec<String> {
    let is_misplaced = |path: &str, text: &str| {
        let Some((_, module)) = path.split_once("/src/") else {
            return false;
        };
        let code = mask(text);
        let before_tests = code.split("mod tests {").next().unwrap_or_default();
        !path.starts_with("tests/tidy/")
            && !module.split(['/', '.']).any(|part| part == "tests")
            && (before_tests.contains("#[test]") || before_tests.contains("#[tokio::test"))
    };
    let misplaced = tree
        .ending(".rs")
        .filter(|(path, text)| is_misplaced(path, text));
    misplaced
        .map(|(path, _)| format!("{path}: move its tests into a module named `tests`"))
        .collect()
}

/// Returns whether cargo compiles this file as a crate root.
fn is_root(path: &str, tree: &Tree) -> bool {
    let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
    let is_package = |folder: &str| tree.files.contains_key(&format!("{folder}/Cargo.toml"));
    let of_package = |end: &str| folder.strip_suffix(end).is_some_and(is_package);
    if of_package("/src") && (name == "lib.rs" || name == "main.rs")
        || is_package(folder) && name == "build.rs"
    {
        return true;
    }
    ["/src/bin", "/tests", "/benches", "/examples"]
        .iter()
        .any(|kind| {
            let in_folder = name == "main.rs"
                && folder
                    .rsplit_once('/')
                    .is_some_and(|(parent, _)| parent.strip_suffix(kind).is_some_and(is_package));
            of_package(kind) || in_folder
        })
}

/// Returns the candidate files for a source file's `mod name;` declarations.
fn children(path: &str, text: &str, root: bool) -> Vec<String> {
    let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
    let stem = name.trim_end_matches(".rs");
    let home = if root || stem == "mod" {
        folder.to_owned()
    } else {
        format!("{folder}/{stem}")
    };
    let masked = mask(text);
    let mut found = Vec::new();
    let mut given_path = None;
    for (code, raw) in masked.lines().zip(text.lines()) {
        if code.trim_start().starts_with("#[path") {
            given_path = raw.split('"').nth(1);
        }
        let declaration = code.rsplit(']').next().unwrap_or(code).trim();
        let Some(module) = declaration
            .strip_suffix(';')
            .and_then(|words| words.split_whitespace().last())
        else {
            continue;
        };
        let is_module = declaration.starts_with("mod ")
            || declaration.starts_with("pub") && declaration.contains(" mod ");
        if is_module {
            match given_path.take() {
                Some(given) => found.push(format!("{folder}/{given}")),
                None => found.extend([
                    format!("{home}/{module}.rs"),
                    format!("{home}/{module}/mod.rs"),
                ]),
            }
        }
    }
    found
}

#[test]
fn finds_unreachable_file() {
    let alive = [
        ("a/Cargo.toml", ""),
        (
            "a/src/lib.rs",
            "mod b;\npub(crate) mod c;\n#[cfg(test)]\nmod given;\n",
        ),
        ("a/src/b.rs", "pub mod d;"),
        ("a/src/b/d.rs", ""),
        ("a/src/c/mod.rs", "#[path = \"odd.rs\"]\nmod e;"),
        ("a/src/c/odd.rs", ""),
        ("a/src/given.rs", ""),
        ("a/tests/one.rs", ""),
        ("a/tests/two/main.rs", "mod help;"),
        ("a/tests/two/help.rs", ""),
    ];
    crate::passes(dead_files, &alive);
    crate::finds(
        dead_files,
        &[alive.as_slice(), &[("a/src/d.rs", "")]].concat(),
        "a/src/d.rs",
    );
    crate::finds(
        dead_files,
        &[
            ("a/Cargo.toml", ""),
            ("a/src/lib.rs", "// mod b;"),
            ("a/src/b.rs", ""),
        ],
        "a/src/b.rs",
    );
}

#[test]
fn finds_second_test_binary() {
    let one = [
        ("a/Cargo.toml", ""),
        ("a/tests/it/main.rs", ""),
        ("a/tests/it/b.rs", ""),
        ("a/tests/data/mod.rs", ""),
    ];
    crate::passes(test_programs, &one);
    crate::finds(
        test_programs,
        &[one.as_slice(), &[("a/tests/c.rs", "")]].concat(),
        "a/tests/c.rs, a/tests/it/main.rs",
    );
}

#[test]
fn finds_misplaced_test() {
    let test = "#[test]\nfn a() {}";
    crate::finds(
        test_locations,
        &[("a/src/b_tests.rs", test)],
        "a/src/b_tests.rs",
    );
    let inline = format!("mod tests {{\n{test}\n}}");
    crate::passes(
        test_locations,
        &[
            ("a/src/b.rs", &inline),
            ("a/src/b/tests.rs", test),
            ("a/tests/it/b.rs", test),
        ],
    );
}
