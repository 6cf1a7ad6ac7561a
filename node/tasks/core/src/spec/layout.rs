//! The layout of the parts' files, which `--out` and `--after` share.
//!
//! Each part has its own directory. Outside a sweep, only the paths that several parts have written
//! go there. In a sweep, a file must not move when other rows fail or are left out. So every file
//! goes there, unless the program has named it after its row, as in `S1.bam`.

use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::check_path;

/// Starts the name of a part's own directory.
pub const OWN_PREFIX: &str = "part-";
/// With its prefix, a part's name must fit the 255 bytes of a file name.
const LABEL_BYTES_MAX: usize = 250;
/// A key of at most this many bytes is part of many words by chance.
const SHORT_KEY_BYTES: usize = 2;

/// The directories for the files of one part. Both are prefixes for a relative path.
#[derive(Clone)]
pub struct PartDirs {
    /// For a path that [may be shared](Self::may_share), and that only this part has written.
    pub shared: String,
    /// For all other paths. This is the directory of a sweep's row.
    pub own: String,
    /// For a row of a sweep: the stems of its key values.
    keys: Option<Vec<String>>,
}

impl PartDirs {
    /// Returns the directories of a part. For example, the part `data/a.csv` has `data/` and
    /// `data/part-a.csv/`. A part whose name is not a relative path is identified by its index.
    pub fn new(part: u32, name: &str) -> Self {
        let name = if check_path(name).is_ok() { name } else { "" };
        let (shared, file) = match name.rsplit_once('/') {
            Some((dir, file)) => (format!("{dir}/"), file),
            None => (String::new(), name),
        };
        let label = match file.len() {
            0 => part.to_string(),
            1..=LABEL_BYTES_MAX => file.to_owned(),
            _ => Hash::of(file.as_bytes()).to_string(),
        };
        Self {
            own: format!("{shared}{OWN_PREFIX}{label}/"),
            shared,
            keys: None,
        }
    }

    /// A part of a task with `all` always has its own directory, which is named after its member.
    pub fn of_member(part: u32, name: &str) -> Self {
        let own = if check_path(name).is_ok() {
            format!("{name}/")
        } else {
            format!("{OWN_PREFIX}{part}/")
        };
        Self {
            shared: own.clone(),
            own,
            keys: None,
        }
    }

    /// Returns the directories of a part with these `values`, of a task with these `key_columns`. A
    /// part without values is no row of a sweep.
    pub fn of_row(part: u32, name: &str, values: &[String], key_columns: &[usize]) -> Self {
        let keys = key_columns
            .iter()
            .filter_map(|column| values.get(*column))
            .map(|value| stem(value).to_owned());
        Self {
            keys: (!values.is_empty()).then(|| keys.collect()),
            ..Self::new(part, name)
        }
    }

    /// Returns whether the part is a row of a sweep.
    pub const fn is_row(&self) -> bool {
        self.keys.is_some()
    }

    /// Returns whether the file at `path` in the part's output may go to the shared directory.
    pub fn may_share(&self, path: &str) -> bool {
        self.keys
            .as_ref()
            .is_none_or(|keys| !keys.is_empty() && keys.iter().all(|key| has_key(path, key)))
    }
}

/// Removes the directories and all extensions: `reads/S1.fq.gz` becomes `S1`.
fn stem(value: &str) -> &str {
    let value = value.trim_end_matches('/');
    let mut name = value.rsplit_once('/').map_or(value, |(_, name)| name);
    while let Some(shorter) = without_extension(name) {
        name = shorter;
    }
    name
}

/// An extension has a letter, so `0.1` and `fort.10` have none.
fn without_extension(name: &str) -> Option<&str> {
    let (rest, extension) = name.rsplit_once('.')?;
    let is_extension = extension.contains(char::is_alphabetic)
        && extension.chars().all(|it| it.is_ascii_alphanumeric());
    (is_extension && !rest.is_empty()).then_some(rest)
}

/// Returns whether `path` contains `key`. A number or a short key must not be part of a longer
/// number or word, or of the extension: 5 is in `run005.txt`, but not in `15.txt` or `model.h5`.
fn has_key(path: &str, key: &str) -> bool {
    let is_number = key.bytes().all(|byte| byte.is_ascii_digit());
    if key.is_empty() || !is_number && key.len() > SHORT_KEY_BYTES {
        return path.contains(key);
    }

    let path = without_extension(path).unwrap_or(path);
    if is_number {
        return path.split(|it: char| !it.is_ascii_digit()).any(|run| {
            !run.is_empty() && run.trim_start_matches('0') == key.trim_start_matches('0')
        });
    }

    path.match_indices(key).any(|(at, _)| {
        let (before, rest) = path.split_at(at);
        let after = rest.strip_prefix(key).unwrap_or(rest);
        !is_joined(before, key) && !is_joined(key, after)
    })
}

/// Returns whether a word or a number continues from `left` into `right`.
fn is_joined(left: &str, right: &str) -> bool {
    [char::is_alphabetic, char::is_numeric]
        .into_iter()
        .any(|is_kind| left.ends_with(is_kind) && right.starts_with(is_kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shares_only_the_files_that_are_named_after_it() {
        for (value, shared, own) in [
            ("5", "5 run005.txt 5/log fort.5", "15.txt 50 model.h5 score"),
            ("0", "0.txt 000", "10.txt score"),
            ("0.1", "lr0.1.txt", "lr0.txt"),
            ("reads/S1.fq.gz", "S1.bam x_S1/y", "S10.bam reads.txt"),
            ("a.jpg", "a.png a_small.png", "data.txt lib.a"),
            ("cat.jpg", "thumbcat.png", "dog.png"),
        ] {
            let dirs = PartDirs::of_row(0, "x", &[value.to_owned()], &[0]);
            for path in shared.split(' ') {
                assert!(dirs.may_share(path), "{value}: {path}");
            }
            for path in own.split(' ') {
                assert!(!dirs.may_share(path), "{value}: {path}");
            }
        }

        assert!(!PartDirs::of_row(0, "x", &["5".to_owned()], &[]).may_share("5.txt"));
        assert!(PartDirs::of_row(0, "x", &[], &[]).may_share("score"));
    }

    #[test]
    fn long_name_gives_the_same_directory_at_any_index() {
        let name = "a".repeat(255);
        assert_eq!(PartDirs::new(0, &name).own, PartDirs::new(1, &name).own);
    }
}
