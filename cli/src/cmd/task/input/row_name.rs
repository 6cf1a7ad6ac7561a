//! The name of a sweep's row, such as `rate=0.1,seed=7`, which also names the row's directory.
//!
//! It follows from the row alone, and not from the order of the columns. A plain name has only
//! characters that every file system keeps as they are, so it identifies its row. Any other name
//! ends with `~` and a hash of the whole row.

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{Hash, is_unprintable};
use mesh30k_types::result_names::UNTRUSTED;

use crate::cmd::task::record::redaction::{is_secret_value, without_credentials};

/// Maximum length of a name without its hash.
const READABLE_BYTES_MAX: usize = 120;
/// In a name that is too long, each value is cut to the first of these lengths that fits.
const VALUE_CHARS_MAX: [usize; 5] = [READABLE_BYTES_MAX, 40, 20, 12, 8];
/// With 64 bits, two of 100,000 rows have the same hash in fewer than one in 10^9 tables.
const HASH_DIGITS: usize = 16;

/// Returns the name of a table's row.
pub(super) fn of_row(columns: &[String], values: &[String]) -> String {
    let mut pairs = Vec::from_iter(columns.iter().zip(values));
    // The sort is stable, so columns with the same name keep their order.
    pairs.sort_by_key(|(column, _)| *column);

    // Users share their results, so a name must not show a secret.
    let shown = pairs
        .iter()
        .take(READABLE_BYTES_MAX)
        .map(|(column, value)| {
            if is_secret_value(column, value) {
                (column, String::new())
            } else {
                (column, without_credentials(value))
            }
        });
    let shown = Vec::from_iter(shown);

    let mut name = String::new();
    let mut is_whole = shown
        .iter()
        .zip(&pairs)
        .all(|(shown, pair)| shown.1 == *pair.1);
    for chars_max in VALUE_CHARS_MAX {
        let cells = shown.iter().map(|(column, value)| {
            format!(
                "{}={}",
                readable(column),
                readable(end_of(value, chars_max))
            )
        });
        name = Vec::from_iter(cells).join(",");
        if name.len() <= READABLE_BYTES_MAX {
            break;
        }
        is_whole = false;
    }

    if is_whole && columns.iter().chain(values).all(|text| is_plain(text)) {
        return name;
    }
    with_hash(&name, &encode(&pairs))
}

/// Returns the name of a list's line.
pub(super) fn of_line(line: &str) -> String {
    if line.len() <= READABLE_BYTES_MAX && is_plain(line) {
        return line.to_owned();
    }
    let shown = without_credentials(line);
    with_hash(
        &readable(end_of(&shown, READABLE_BYTES_MAX)),
        line.as_bytes(),
    )
}

/// Returns whether no file system changes `text` in a name, or confuses it with another. Some
/// ignore case, normalise Unicode, or drop a final dot.
fn is_plain(text: &str) -> bool {
    text.bytes()
        .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-' | b'+'))
        && !text.ends_with('.')
        && !text.ends_with(UNTRUSTED)
}

/// Replaces the characters that would need quotes in a shell.
fn readable(text: &str) -> String {
    let is_kept = |it: char| it.is_alphanumeric() && !is_unprintable(it) || "._-+".contains(it);
    text.replace(|it| !is_kept(it), "_")
}

/// Returns the last characters of `value`, because paths usually differ at their ends.
fn end_of(value: &str, chars_max: usize) -> &str {
    let first = value.char_indices().rev().take(chars_max).last();
    first.map_or(value, |(at, _)| &value[at..])
}

fn with_hash(name: &str, identity: &[u8]) -> String {
    let name = &name[..name.floor_char_boundary(READABLE_BYTES_MAX)];
    let hash = Hash::of(identity).to_string();
    format!("{name}~{}", &hash[..HASH_DIGITS])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use mesh30k_tasks_core::spec::layout::PartDirs;
    use mesh30k_types::result_names::safe_path;
    use proptest::prelude::*;

    use super::*;

    fn name(pairs: &[(&str, &str)]) -> String {
        let (columns, values): (Vec<_>, Vec<_>) = pairs
            .iter()
            .map(|(column, value)| ((*column).to_owned(), (*value).to_owned()))
            .unzip();
        of_row(&columns, &values)
    }

    /// A rerun finds the directories of an earlier release by these names.
    #[test]
    fn names_are_stable_in_any_order_of_the_columns() {
        assert_eq!(name(&[("seed", "7"), ("rate", "0.1")]), "rate=0.1,seed=7");
        let expected = "seed=7,sex=F~9e3c9bded02bda1f";
        assert_eq!(name(&[("seed", "7"), ("sex", "F")]), expected);
        assert_eq!(name(&[("sex", "F"), ("seed", "7")]), expected);
        assert_eq!(of_line("a.1"), "a.1");
        assert_eq!(of_line("d/b.fq"), "d_b.fq~62db393ec48e13c5");
    }

    #[test]
    fn name_shows_no_secret() {
        let row = |key| name(&[("api_key", key), ("url", "https://me:hunter@a")]);
        assert!(!row("abc").contains("abc") && !row("abc").contains("hunter"));
        assert_ne!(row("abc"), row("abd"));
    }

    #[test]
    fn wide_row_still_shows_its_last_column() {
        let path = "references/2026-11/GRCh38.primary_assembly.fa";
        let wide = name(&[("a", path), ("b", path), ("c", path), ("variant", "omega")]);
        assert!(wide.contains("assembly.fa,variant=omega~"), "{wide}");
    }

    #[test]
    fn similar_rows_differ_in_more_than_case() {
        let long = "x".repeat(300);
        let names = [
            name(&[("a", "x")]),
            name(&[("a", "X")]),
            name(&[("A", "x")]),
            name(&[("b", "x")]),
            name(&[("a", "x.")]),
            name(&[("a", "x_y")]),
            name(&[("a", "x/y")]),
            name(&[("a", "x y")]),
            name(&[("a", "x,b=y")]),
            name(&[("a", "x"), ("b", "y")]),
            name(&[("a", "x"), ("a", "y")]),
            name(&[("a", "y"), ("a", "x")]),
            name(&[("a", "\u{e9}")]),
            name(&[("a", "e\u{301}")]),
            name(&[("a", &format!("1{long}"))]),
            name(&[("a", &format!("2{long}"))]),
            of_line("a=x"),
        ];
        // This is coarser than the comparison of any file system.
        let fold = |name: &String| {
            let ascii = name.to_lowercase().replace(|it: char| !it.is_ascii(), "");
            ascii.trim_end_matches('.').to_owned()
        };
        assert_eq!(
            BTreeSet::from_iter(names.iter().map(fold)).len(),
            names.len()
        );
    }

    proptest! {
        #[test]
        fn name_is_one_directory_that_keeps_its_name(
            cells in prop::collection::vec("(?s).{0,90}|\\.{1,2}|a\\.untrusted", 1..9),
        ) {
            let line = format!("x{}", cells[0]);
            for name in [of_row(&cells, &cells), of_line(&line)] {
                let own = PartDirs::new(0, &name).own;
                prop_assert_eq!(&own, &format!("part-{name}/"));
                prop_assert_eq!(safe_path(&own, ""), own);
            }
        }
    }
}
