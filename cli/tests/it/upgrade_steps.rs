//! Checks that the changelog has an upgrade step for each public name that a release had and this
//! version lacks.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::exit_and_output;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const TABLE_HEADER: &str = "| Removed | Upgrade step |";

/// Returns the names that have a row with a step in one of the changelog's tables. The first cell
/// may have several code spans, and a span may list several options of one command.
fn names_with_steps(changelog: &str) -> BTreeSet<String> {
    let rows = changelog
        .split(TABLE_HEADER)
        .skip(1)
        .flat_map(|table| table.lines().skip(2).take_while(|row| row.starts_with('|')));

    let mut names = BTreeSet::new();
    for row in rows {
        let (removed, step) = row[1..].split_once('|').unwrap();
        if !step.contains(char::is_alphabetic) {
            continue;
        }
        for span in removed.split('`').skip(1).step_by(2) {
            match span.split_once(" -") {
                Some((command, options)) => {
                    let options = options.split(" -");
                    names.extend(options.map(|option| format!("{command} -{option}")));
                }
                None => _ = names.insert(span.to_owned()),
            }
        }
    }
    names
}

/// Returns whether `step` is for `name`, or for the command or class that it belongs to.
fn covers(step: &str, name: &str) -> bool {
    name.strip_prefix(step)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '.', '(']))
}

/// Returns the lines of `released` that are missing from `current` and have no upgrade step. Each
/// line is a kind and a name, such as `option run --detach`.
fn lacking_steps<'a>(released: &'a str, current: &str, changelog: &str) -> Vec<&'a str> {
    let current: BTreeSet<&str> = current.lines().collect();
    let current_names: BTreeSet<&str> = current.iter().copied().map(without_kind).collect();
    // A step for a command that still exists says nothing about its options.
    let mut steps = names_with_steps(changelog);
    steps.retain(|step| !current_names.contains(step.as_str()));

    released
        .lines()
        .filter(|line| !current.contains(line))
        .filter(|line| !steps.iter().any(|step| covers(step, without_kind(line))))
        .collect()
}

fn without_kind(line: &str) -> &str {
    line.split_once(' ').unwrap().1
}

#[test]
fn every_removed_name_has_an_upgrade_step() {
    let repository = Path::new(REPOSITORY);
    let fixtures = repository.join("tests/fixtures");
    let listed = Command::new("python3")
        .arg(fixtures.join("list-names.py"))
        .args([env!("CARGO_BIN_EXE_mesh30k"), REPOSITORY])
        .output();
    let (code, current, error) = exit_and_output(&listed.unwrap());
    assert_eq!(code, Some(0), "{error}");

    let recordings: Vec<String> = fs::read_dir(fixtures)
        .unwrap()
        .filter_map(|entry| fs::read_to_string(entry.unwrap().path().join("names.txt")).ok())
        .collect();
    assert!(recordings.len() >= 2, "a release's names.txt is missing");

    let changelog = fs::read_to_string(repository.join("CHANGELOG.md")).unwrap();
    let lacking: BTreeSet<&str> = recordings
        .iter()
        .flat_map(|released| lacking_steps(released, &current, &changelog))
        .collect();
    assert!(
        lacking.is_empty(),
        "CHANGELOG.md needs a row for each of these under `{TABLE_HEADER}`: {lacking:#?}"
    );
}

#[test]
fn step_counts_only_for_its_own_name() {
    let released = "command a\noption a --x\noption a --y\ncommand ab\ncommand b\noption b --x";
    let lacking = |current: &str, rows: &str| {
        let changelog = format!("`a` and `b`\n\n{TABLE_HEADER}\n|---|---|\n{rows}");
        lacking_steps(released, current, &changelog)
    };

    assert_eq!(
        lacking("command b", "| `a`, `b` | Use `b --x`. |"),
        ["command ab", "option b --x"]
    );
    assert_eq!(
        lacking(
            "command a\ncommand b",
            "| `a --x --y` | Drop them. |\n| `ab` | |"
        ),
        ["command ab", "option b --x"]
    );
}
