//! Pins the constants that are rules, and the bounds of the parameters. Stored blocks cannot reach
//! every limit, so this reads the source.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_ledger::parameters::Parameter;

use super::{CRATE, golden_file};

/// The ledger's files and folders whose constants do not affect the result of a block.
const FILES_WITHOUT_RULES: [&str; 12] = [
    "adversary",
    "export.rs",
    "features/priority.rs",
    "genesis",
    "invariants.rs",
    "journal.rs",
    "movement.rs",
    "query",
    "query.rs",
    "rejection",
    "rejection.rs",
    "tables.rs",
];
/// Constants in other files that are not rules.
const NOT_RULES: [&str; 8] = [
    "NEWEST_VERSION",
    "USUAL_AMOUNT",
    "USUAL_DAILY_CAP",
    "MAX_FETCHED",
    "MAX_RUN",
    "SCAN_BATCH",
    "NAMES",
    "UNITS",
];
/// The files with the limits of a sector's Raft state machine. Its voters must agree too.
const SECTOR_FILES: [&str; 9] = [
    "conflict/case.rs",
    "conflict/log.rs",
    "conflict/observation.rs",
    "heartbeat/batch.rs",
    "heartbeat/store.rs",
    "lead/entry.rs",
    "lead/lease.rs",
    "lead/period_digests.rs",
    "lead/table.rs",
];

/// Returns the declaration of each constant outside the unit tests, on one line.
fn constants(source: &str) -> Vec<String> {
    let code = source.split("#[cfg(test)]\nmod tests").next().unwrap();
    let declaration = |rest: &str| {
        let (name, _) = rest.split_once(':')?;
        let is_constant = name
            .chars()
            .all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
        let (text, _) = rest.split_once(";\n")?;
        (is_constant && !NOT_RULES.contains(&name))
            .then(|| text.split_whitespace().collect::<Vec<_>>().join(" "))
    };
    code.split("const ")
        .skip(1)
        .filter_map(declaration)
        .collect()
}

/// Removes what wrapping adds to a declaration: string continuations, and the spaces and trailing
/// commas at line breaks. Other text in strings stays as it is.
fn without_layout(declaration: &str) -> String {
    let mut result = String::new();
    for (index, piece) in declaration.split('"').enumerate() {
        if index % 2 == 0 {
            result += &piece
                .replace(' ', "")
                .replace(",)", ")")
                .replace(",]", "]")
                .replace(",}", "}");
        } else {
            result += &format!("\"{}\"", piece.replace("\\ ", ""));
        }
    }
    result
}

fn files_below(path: PathBuf) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path];
    }
    fs::read_dir(path)
        .unwrap()
        .flat_map(|entry| files_below(entry.unwrap().path()))
        .collect()
}

/// Returns one line for each rule of this build.
fn rules() -> BTreeSet<String> {
    let ledger = Path::new(CRATE).join("src");
    let sector = Path::new(CRATE).join("../node/membership/core/src");
    let mut files = files_below(ledger.clone());
    files.retain(|file| {
        !FILES_WITHOUT_RULES
            .iter()
            .any(|name| file.starts_with(ledger.join(name)))
    });
    files.extend(SECTOR_FILES.map(|name| sector.join(name)));
    let mut lines: BTreeSet<String> = files
        .iter()
        .flat_map(|file| constants(&fs::read_to_string(file).unwrap()))
        .collect();
    for (index, parameter) in Parameter::ALL.iter().enumerate() {
        let limits = (
            parameter.bounds(),
            parameter.track(),
            parameter.topic(),
            parameter.is_tunable(),
        );
        lines.insert(format!("parameter {index} {parameter}: {limits:?}"));
    }
    lines
}

#[test]
fn no_rule_has_changed() {
    let current = rules();
    let stored = golden_file("golden-0.1.txt", || {
        current
            .iter()
            .flat_map(|line| [line.as_str(), "\n"])
            .collect::<String>()
            .into_bytes()
    });
    let stored = String::from_utf8(stored).unwrap();
    assert!(
        stored.contains("CLOSED_ESCROW_MS") && stored.contains("MAX_LEASES"),
        "the file lacks known rules"
    );
    let current: BTreeSet<String> = current.iter().map(|line| without_layout(line)).collect();
    let changed: Vec<&str> = stored
        .lines()
        .filter(|line| !current.contains(&without_layout(line)))
        .collect();
    assert!(
        changed.is_empty(),
        "these rules have changed; edit their lines only for a new name: {changed:#?}"
    );
}

#[test]
fn finds_constants_but_not_functions() {
    let source = "pub const A_1: [u8; 2] =\n    [1, 2];\nconst fn b(c: u8) {\n    d();\n}\nconst \
        MAX_FETCHED: u8 = 1;\n";
    assert_eq!(constants(source), ["A_1: [u8; 2] = [1, 2]"]);
}

#[test]
fn comparison_ignores_only_layout() {
    let rule = without_layout(r#"[f(1), "a b"]"#);
    assert_eq!(rule, without_layout(r#"[ f( 1, ), "a \ b", ]"#));
    assert_ne!(rule, without_layout(r#"[f(2), "a b"]"#));
    assert_ne!(rule, without_layout(r#"[f(1), "ab"]"#));
}
