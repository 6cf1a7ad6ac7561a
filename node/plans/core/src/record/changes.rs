//! The net change that a run's writes make to each file. A trial applies it, and undo reverts it.

use std::collections::BTreeMap;

use mesh30k_types::blob::BlobRef;

use super::FileChange;

/// The files that a run has begun to write, by path.
#[derive(Clone, Debug, Default)]
pub struct Changes(BTreeMap<String, NetChange>);

/// The sum of a run's writes to one file.
///
/// If someone edits the file between two writes, the change starts again from their version. An
/// undo therefore never discards an edit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetChange {
    /// The path of the last step that wrote the file.
    pub step: String,
    /// The content that an undo restores, or `None` if the run creates the file.
    pub before: Option<BlobRef>,
    pub after: BlobRef,
    /// The content before the last write, until that write is known to have happened.
    unconfirmed: Option<BlobRef>,
}

impl NetChange {
    /// Returns whether a file with this content may be the result of the run's own writes, and so
    /// has not been edited since. `None` stands for a missing file.
    pub fn is_left_by_run(&self, content: Option<BlobRef>) -> bool {
        content.is_some_and(|content| content == self.after || Some(content) == self.unconfirmed)
    }
}

impl Changes {
    pub const fn files(&self) -> &BTreeMap<String, NetChange> {
        &self.0
    }

    /// Returns the content that an undo would restore after `change`.
    pub fn original(&self, change: &FileChange) -> Option<BlobRef> {
        match self.0.get(&change.path) {
            Some(net) if net.is_left_by_run(change.before) => net.before,
            _ => change.before,
        }
    }

    /// Returns a file that cannot exist together with the file `path`, because one of the two would
    /// have to be a directory.
    pub fn obstacle(&self, path: &str) -> Option<&str> {
        let mut directories = path.match_indices('/').map(|(end, _)| &path[..end]);
        // The range holds all paths below `path`, because `0` follows `/` in ASCII.
        let mut inside = self.0.range(format!("{path}/")..format!("{path}0"));
        let conflict = directories
            .find_map(|directory| self.0.get_key_value(directory))
            .or_else(|| inside.next());
        conflict.map(|(path, _)| path.as_str())
    }

    /// Adds a write that is about to happen.
    pub fn begin(&mut self, step: &str, change: &FileChange) {
        let net = NetChange {
            step: step.to_owned(),
            before: self.original(change),
            after: change.after,
            unconfirmed: change.before,
        };
        self.0.insert(change.path.clone(), net);
    }

    /// Records that the last write to `path` has happened.
    pub fn confirm(&mut self, path: &str) {
        if let Some(net) = self.0.get_mut(path) {
            net.unconfirmed = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_is_both_a_file_and_a_directory() {
        let mut changes = Changes::default();
        let change = FileChange {
            path: "a/b".to_owned(),
            before: None,
            after: BlobRef::of(b""),
        };
        changes.begin("step", &change);

        for path in ["a", "a/b/c", "a/b/c/d"] {
            assert_eq!(changes.obstacle(path), Some("a/b"), "{path}");
        }
        for path in ["a/b", "a/bc", "a/c", "a.txt", "b"] {
            assert_eq!(changes.obstacle(path), None, "{path}");
        }
    }
}
