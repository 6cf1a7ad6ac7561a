//! The backups that a run has left in `.replaced/`. They are deleted together with the run, because
//! nothing can restore them afterwards.

use std::collections::BTreeSet;

use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::record::{Event, Intent, RunRecord};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;

use super::journal::{AuditReader, Cursor};
use super::stored_run::StoredRun;
use crate::folder::Folder;

/// The copies that one run may have made. All methods block.
pub(super) struct Copies {
    run: Hash,
    /// The path and the old content of each replaced file. A path occurs several times if someone
    /// has edited the file between two writes.
    originals: BTreeSet<(String, BlobRef)>,
}

impl Copies {
    /// Reads the copies from a run's journal.
    pub(super) fn of(run: &StoredRun) -> Result<Self, Failure> {
        let mut record = RunRecord::default();
        let mut originals = BTreeSet::new();
        let replayed = AuditReader::new(Cursor::start(run)).replay(|at, event| {
            if let Event::Opened { batch, .. } = &event
                && let Intent::Write { files, .. } = &batch.intent
            {
                for file in files {
                    let original = record.changes.original(file);
                    originals.extend(original.map(|content| (file.path.clone(), content)));
                }
            }
            record.apply(at, event);
        });

        replayed.map_err(|error| Failure::internal(error.to_string()))?;
        Ok(Self {
            run: run.id,
            originals,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.originals.is_empty()
    }

    /// Deletes each copy that still has the content that the run gave it. The caller holds the
    /// write lock, because other runs create their copies in the same directory.
    ///
    /// # Errors
    /// Returns the first failure, after trying all copies.
    pub(super) fn delete(&self, folder: &Folder) -> Result<(), Failure> {
        let mut outcome = Ok(());
        for (path, original) in &self.originals {
            outcome = outcome.and(folder.discard_copy(self.run, path, *original));
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use mesh30k_ledger::types::{TimeMs, Uftns};
    use mesh30k_plans_core::record::{Batch, FileChange};

    use super::super::journal::RunJournal;
    use super::super::stored_run::tests::empty_run;
    use super::*;
    use crate::folder::tests::scene;

    /// Lets the owner write `old` to a file, and `run` replace it.
    fn replace(run: &StoredRun, folder: &Folder, path: &str, old: &str) {
        folder.replace(path, &mut old.as_bytes()).unwrap();
        let change = FileChange {
            path: path.to_owned(),
            before: Some(BlobRef::of(old.as_bytes())),
            after: BlobRef::of(b"new"),
        };
        let content = &mut &b"new"[..];
        folder
            .change(run.id, &change, change.before, content)
            .unwrap();

        let batch = Batch {
            calls: vec!["step".to_owned()],
            limit: Uftns::ZERO,
            intent: Intent::Write {
                path: path.to_owned(),
                files: vec![change],
                directories: BTreeSet::new(),
            },
        };
        let id = Hash::of(old.as_bytes());
        let mut journal = RunJournal::open(run, |_, _| ()).unwrap();
        journal.push(TimeMs(0), String::new(), &Event::Opened { id, batch });
        journal.commit(false).unwrap();
    }

    #[test]
    fn every_copy_of_a_run_is_deleted() {
        let (_store, run) = empty_run();
        let (_outside, folder) = scene();
        replace(&run, &folder, "a/b", "mine");
        replace(&run, &folder, "a/b", "edited between two writes");

        Copies::of(&run).unwrap().delete(&folder).unwrap();
        assert!(!folder.path().join(".replaced").exists());
        assert_eq!(fs::read(folder.path().join("a/b")).unwrap(), b"new");
    }

    #[test]
    fn files_of_the_owner_and_copies_of_other_runs_stay() {
        let (_store, run) = empty_run();
        let (_outside, folder) = scene();
        let kept = StoredRun {
            id: Hash::of(b"kept"),
            ..run.clone()
        };
        replace(&run, &folder, "same", "mine");
        replace(&run, &folder, "edited", "mine");
        replace(&kept, &folder, "same", "mine");
        let [of_run, of_kept] = [run.id, kept.id].map(|id| {
            folder
                .path()
                .join(format!(".replaced/before-{}", id.short()))
        });
        fs::write(of_run.join("edited"), "mine, and more").unwrap();
        fs::write(of_run.join("notes"), "mine").unwrap();

        Copies::of(&run).unwrap().delete(&folder).unwrap();
        assert!(!of_run.join("same").exists());
        for path in [
            of_run.join("edited"),
            of_run.join("notes"),
            of_kept.join("same"),
        ] {
            assert!(path.exists(), "{path:?}");
        }
    }

    #[test]
    fn edited_ignore_file_stays() {
        let (_store, run) = empty_run();
        let (_outside, folder) = scene();
        replace(&run, &folder, "file", "mine");
        let ignore_file = folder.path().join(".replaced/.gitignore");
        fs::write(&ignore_file, "*\n!notes\n").unwrap();

        Copies::of(&run).unwrap().delete(&folder).unwrap();
        assert!(ignore_file.exists());
    }
}
