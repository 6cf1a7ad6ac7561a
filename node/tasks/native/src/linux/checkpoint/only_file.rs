//! The rule for a program that saves one file: the save is whole once that file is closed.
//!
//! A program that saves several files can have only one for a while, for example after it has
//! emptied the directory. So the rule ends once the path has held several.

use super::observe::{Observation, Writer};

/// Follows whether the rule applies to one checkpoint path.
#[derive(Default)]
pub(super) struct OnlyFile {
    pub(super) has_held_several: bool,
}

impl OnlyFile {
    /// Takes two consecutive observations. One would not do, because a program that replaces its
    /// file by a rename has two for a moment.
    pub(super) fn update(&mut self, before: &Observation, now: &Observation) {
        let is_written = |seen: &Observation, name: &str| {
            seen.stamps.contains_key(name) && seen.writers.get(name) != Some(&Writer::Overwriting)
        };
        let lasting = now
            .files()
            .filter(|(name, _)| is_written(before, name) && is_written(now, name));
        self.has_held_several |= lasting.count() > 1;
    }

    /// Returns whether the path holds a whole save by this rule.
    pub(super) fn covers(&self, seen: &Observation) -> bool {
        let mut files = seen.files();
        // A program that fails at the start of a save leaves an empty file.
        let is_alone =
            matches!((files.next(), files.next()), (Some((_, only)), None) if only.bytes > 0);
        is_alone && seen.writers.is_empty() && !self.has_held_several
    }
}

#[cfg(test)]
mod tests {
    use super::super::observe::Stamp;
    use super::*;

    /// Each step lists the files. `>` marks an open one, `>>` a log, and `0` is empty.
    fn check(steps: &[(&str, bool)]) {
        let mut rule = OnlyFile::default();
        let mut before = Observation::default();
        for (files, is_whole) in steps {
            let mut now = Observation::default();
            for word in files.split_whitespace() {
                let name = word.trim_start_matches('>');
                let stamp = Stamp {
                    inode: 1,
                    changed_ns: 1,
                    bytes: u64::from(name != "0"),
                    is_file: true,
                };
                now.stamps.insert(name.to_owned(), stamp);
                if word.starts_with(">>") {
                    now.writers.insert(name.to_owned(), Writer::Appending);
                } else if word.starts_with('>') {
                    now.writers.insert(name.to_owned(), Writer::Overwriting);
                }
            }

            rule.update(&before, &now);
            assert_eq!(rule.covers(&now), *is_whole, "{files}");
            before = now;
        }
    }

    #[test]
    fn only_file_is_whole_while_it_is_closed() {
        check(&[
            ("", false),
            ("0", false),
            (">state", false),
            ("state", true),
            (">>state", false),
            ("state >new", false),
            ("state >new", false),
            ("state new", false),
            ("state", true),
        ]);
    }

    #[test]
    fn first_file_of_a_larger_save_is_not_whole() {
        check(&[
            ("weights optimiser", false),
            ("weights optimiser", false),
            ("", false),
            ("weights", false),
        ]);
    }
}
