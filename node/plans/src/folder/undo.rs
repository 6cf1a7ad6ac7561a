//! Writes that can be undone.
//!
//! Before a run replaces a file, it copies the file to `.replaced/before-RUN/`. An append needs no
//! copy, because the old content is the start of the new one. Each step is atomic and checks hashes
//! first, so repeating it after a crash is safe.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek as _, Take};
use std::path::Path;

use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::record::{FileChange, NetChange};
use mesh30k_platform::files::confined::{ConfinedDir, ConfinedError, Rules};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;

use super::{Entry, Folder, RULES, check, failure, if_exists, walk};

/// Holds the files that runs have replaced. A plan cannot reach it, because it is hidden.
const REPLACED_DIR: &str = ".replaced";
const IGNORE_FILE: &str = ".replaced/.gitignore";
const IGNORE_ALL: &[u8] = b"*\n";

/// What an undo has done to a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Undone {
    Unchanged,
    Restored,
    Removed,
}

impl Folder {
    /// Returns the hash and the size of a file, or `None` if it does not exist.
    pub(crate) fn content(&self, path: &str) -> Result<Option<BlobRef>, Failure> {
        self.read(path)?.map(content_of).transpose()
    }

    /// Returns the hash and the size of each file at or below `path`.
    pub(crate) fn contents(&self, path: &str) -> Result<BTreeMap<String, BlobRef>, Failure> {
        let mut files = BTreeMap::new();
        match self.entry(path)? {
            Some(Entry::File(file)) => {
                files.insert(path.to_owned(), content_of(file)?);
            }
            Some(Entry::Directory(directory)) => walk(&directory, path, &mut |name, file| {
                files.insert(format!("{path}/{name}"), content_of(file)?);
                Ok(())
            })?,
            None => {}
        }
        Ok(files)
    }

    /// Returns the directories that a write to `path` would create.
    pub(crate) fn missing_directories(&self, path: &str) -> Result<Vec<String>, Failure> {
        let mut missing = Vec::new();
        for (end, _) in path.match_indices('/') {
            if self.entry(&path[..end])?.is_none() {
                missing.push(path[..end].to_owned());
            }
        }
        Ok(missing)
    }

    /// Writes a file for the run with the id `run`, and keeps a copy of `original` first.
    ///
    /// # Errors
    /// Also fails if the file no longer has the content `change.before`.
    pub(crate) fn change(
        &self,
        run: Hash,
        change: &FileChange,
        original: Option<BlobRef>,
        content: &mut dyn Read,
    ) -> Result<(), Failure> {
        let path = &change.path;
        if self.content(path)? != change.before {
            return Err(Failure::incomplete(format!(
                "{path:?} was edited just before it was to be written"
            )));
        }

        if let Some(original) = original {
            self.back_up(run, path, original)?;
        }
        self.write(run, path, content)
    }

    /// Reverts a run's writes to a file, and deletes the copy of its old content.
    ///
    /// # Errors
    /// Changes nothing if the file was edited since, or if its old content is gone.
    pub(crate) fn undo(&self, run: Hash, path: &str, net: &NetChange) -> Result<Undone, Failure> {
        let current = self.content(path)?;
        let cleaned = self.root.remove_temporary(writer(run), path.as_ref());
        cleaned.map_err(|error| failure("restore", path, error))?;

        if current != net.before && !net.is_left_by_run(current) {
            if net.before == Some(net.after) {
                return Ok(Undone::Unchanged);
            }
            let copy = match net.before {
                Some(original) => self.find_copy(run, path, original)?,
                None => None,
            };
            let hint = copy.map(|(name, _)| format!("; its old content is in {name:?}"));
            return Err(Failure::invalid(format!(
                "{path:?} was edited after the run wrote it{}",
                hint.unwrap_or_default()
            )));
        }

        let Some(original) = net.before else {
            if current.is_none() {
                return Ok(Undone::Unchanged);
            }
            let removed = self.root.remove(path.as_ref());
            removed.map_err(|error| failure("remove", path, error))?;
            return Ok(Undone::Removed);
        };

        let mut undone = Undone::Unchanged;
        if current != net.before {
            let Some(mut old) = self.original(run, path, original)? else {
                return Err(Failure::not_found(format!(
                    "the old content of {path:?} is no longer in {REPLACED_DIR}"
                )));
            };
            self.write(run, path, &mut old)?;
            undone = Undone::Restored;
        }
        if let Err(failure) = self.discard_copy(run, path, original) {
            tracing::debug!(code = ?failure.code, "cannot delete the copy of a restored file");
        }
        Ok(undone)
    }

    /// Removes a directory, if it exists and is empty.
    pub(crate) fn remove_if_empty(&self, path: &str) -> Result<(), Failure> {
        check(path)?;
        let removed = self.root.remove_if_empty(path.as_ref());
        removed.map_err(|error| failure("remove", path, error))
    }

    /// Opens the content that a file had before a run, if the file or a copy still has it.
    pub(crate) fn original(
        &self,
        run: Hash,
        path: &str,
        original: BlobRef,
    ) -> Result<Option<Take<File>>, Failure> {
        match self.find_copy(run, path, original)? {
            Some((_, copy)) => Ok(Some(copy)),
            None => start_of(self.read(path)?, original),
        }
    }

    /// Like [`Self::replace`], but first removes what a crash in an earlier attempt has left.
    fn write(&self, run: Hash, path: &str, content: &mut dyn Read) -> Result<(), Failure> {
        let fill = |file: &mut File| io::copy(content, file).map(|_| true);
        self.root
            .remove_temporary(writer(run), path.as_ref())
            .and_then(|()| self.root.replace_as(writer(run), path.as_ref(), fill))
            .map_err(|error| failure("write", path, error))
    }

    fn back_up(&self, run: Hash, path: &str, original: BlobRef) -> Result<(), Failure> {
        if self.find_copy(run, path, original)?.is_some() {
            return Ok(());
        }
        // If the original is no longer at the start of the file, an earlier write backed it up, and
        // the owner has since deleted that copy.
        let Some(mut old) = start_of(self.read(path)?, original)? else {
            return Ok(());
        };

        // Keep the backup's directories private, because the file may come from a directory that
        // other users cannot enter.
        let root = self.with_hidden_names()?.with_private_directories();
        let [usual, further] = copy_names(run, path, original);
        let is_taken = if_exists(&usual, root.file(usual.as_ref()))?.is_some();
        let name = if is_taken { further } else { usual };
        match root.create(IGNORE_FILE.as_ref(), IGNORE_ALL) {
            Ok(()) | Err(ConfinedError::Exists(_)) => {}
            Err(error) => return Err(failure("write", IGNORE_FILE, error)),
        }
        let copied = root.replace(name.as_ref(), |copy| {
            copy.set_permissions(old.get_ref().metadata()?.permissions())?;
            io::copy(&mut old, copy).map(drop)
        });
        copied.map_err(|error| failure("write", &name, error))
    }

    /// Returns the path and the content of the copy of `original`.
    fn find_copy(
        &self,
        run: Hash,
        path: &str,
        original: BlobRef,
    ) -> Result<Option<(String, Take<File>)>, Failure> {
        let root = self.with_hidden_names()?;
        for name in copy_names(run, path, original) {
            let file = if_exists(&name, root.file(name.as_ref()))?;
            if let Some(copy) = start_of(file, original)?
                && copy.get_ref().metadata()?.len() == original.size
            {
                return Ok(Some((name, copy)));
            }
        }
        Ok(None)
    }

    /// Deletes the copy of `original`, and the directories that held nothing else. A file with any
    /// other content stays.
    pub(crate) fn discard_copy(
        &self,
        run: Hash,
        path: &str,
        original: BlobRef,
    ) -> Result<(), Failure> {
        let Some((name, _)) = self.find_copy(run, path, original)? else {
            return Ok(());
        };
        let root = self.with_hidden_names()?;
        delete_copy(&root, &name).map_err(|error| failure("remove", &name, error))
    }

    fn with_hidden_names(&self) -> Result<ConfinedDir, Failure> {
        let rules = Rules {
            allows_hidden: true,
            ..RULES
        };
        ConfinedDir::open_canonical(&self.path, rules)
            .map_err(|error| failure("open", REPLACED_DIR, error))
    }
}

/// Returns the hash and the size of some bytes.
pub(crate) fn content_of(bytes: impl Read) -> Result<BlobRef, Failure> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(bytes)?;
    Ok(BlobRef {
        hash: Hash(*hasher.finalize().as_bytes()),
        size: hasher.count(),
    })
}

/// Returns the id that names a run's temporary file. The node writes one file at a time, so one
/// name per run is enough.
fn writer(run: Hash) -> u64 {
    u64::from_be_bytes(run.0.first_chunk().copied().unwrap_or_default())
}

/// Returns the first `wanted.size` bytes of a file, if they have the hash of `wanted`.
fn start_of(file: Option<File>, wanted: BlobRef) -> Result<Option<Take<File>>, Failure> {
    let Some(mut file) = file else {
        return Ok(None);
    };
    if content_of((&file).take(wanted.size))? != wanted {
        return Ok(None);
    }
    file.rewind()?;
    Ok(Some(file.take(wanted.size)))
}

/// Returns the two possible paths of a backup. The second is used if the file was edited between
/// two writes of the run.
fn copy_names(run: Hash, path: &str, original: BlobRef) -> [String; 2] {
    let directory = format!("{REPLACED_DIR}/before-{}", run.short());
    [
        format!("{directory}/{path}"),
        format!("{directory}-{}/{path}", original.hash.short()),
    ]
}

fn delete_copy(root: &ConfinedDir, name: &str) -> Result<(), ConfinedError> {
    root.remove(name.as_ref())?;
    for (end, _) in name.rmatch_indices('/') {
        root.remove_if_empty(Path::new(&name[..end]))?;
    }

    let has_copies = root
        .directory(REPLACED_DIR.as_ref())
        .and_then(|directory| Ok(directory.names()?.nth(1).is_some()))
        .unwrap_or(true);
    if !has_copies && has_own_ignore_file(root) {
        root.remove(IGNORE_FILE.as_ref())?;
        root.remove_if_empty(REPLACED_DIR.as_ref())?;
    }
    Ok(())
}

/// Returns whether [`IGNORE_FILE`] exists, and nobody has edited it.
fn has_own_ignore_file(root: &ConfinedDir) -> bool {
    let file = root.file(IGNORE_FILE.as_ref());
    file.is_ok_and(|file| content_of(file) == Ok(BlobRef::of(IGNORE_ALL)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use mesh30k_plans_core::record::Changes;
    use proptest::prelude::*;

    use super::super::tests::scene;
    use super::*;

    const RUN: Hash = Hash::ZERO;
    const PATHS: [&str; 3] = ["old", "new", "a/b/new"];

    /// What happens to a file during a run.
    #[derive(Clone, Copy, Debug)]
    enum Act {
        Replace,
        Append,
        /// The node crashes after it has journaled a write, and before the write.
        CrashBefore,
        /// The node crashes before it has journaled that a write is done.
        CrashAfter,
        Edit,
    }

    fn write(folder: &Folder, changes: &mut Changes, path: &str, text: &str, act: Act) {
        let old = fs::read_to_string(folder.path.join(path)).unwrap_or_default();
        let is_append = matches!(act, Act::Append);
        let new = if is_append { old + text } else { text.into() };
        let change = FileChange {
            path: path.to_owned(),
            before: folder.content(path).unwrap(),
            after: BlobRef::of(new.as_bytes()),
        };
        let original = changes.original(&change).filter(|_| !is_append);

        changes.begin("step", &change);
        if !matches!(act, Act::CrashBefore) {
            let content = &mut new.as_bytes();
            folder.change(RUN, &change, original, content).unwrap();
        }
        if matches!(act, Act::Replace | Act::Append) {
            changes.confirm(path);
        }
    }

    fn act() -> impl Strategy<Value = Act> {
        prop::sample::select(vec![
            Act::Replace,
            Act::Append,
            Act::CrashBefore,
            Act::CrashAfter,
            Act::Edit,
        ])
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn undo_returns_each_file_to_its_owners_last_version(
            acts in prop::collection::vec((0..PATHS.len(), act()), 0..10),
        ) {
            let (_outside, folder) = scene();
            let mut changes = Changes::default();
            let mut expected = BTreeMap::from([("old", "mine".to_owned())]);
            let mut edited_last = BTreeSet::new();
            folder.replace("old", &mut &b"mine"[..]).unwrap();
            for (number, (index, act)) in acts.into_iter().enumerate() {
                let path = PATHS[index];
                let text = format!("{act:?} {number}");
                if matches!(act, Act::Edit) {
                    folder.replace(path, &mut text.as_bytes()).unwrap();
                    expected.insert(path, text);
                    edited_last.insert(path);
                } else {
                    write(&folder, &mut changes, path, &text, act);
                    edited_last.remove(path);
                }
            }

            // The second round stands for an undo that is repeated after a crash.
            for (path, net) in changes.files().iter().chain(changes.files()) {
                let undone = folder.undo(RUN, path, net);
                prop_assert_eq!(undone.is_err(), edited_last.contains(path.as_str()));
            }
            for path in PATHS {
                let found = fs::read_to_string(folder.path.join(path)).ok();
                prop_assert_eq!(found.as_ref(), expected.get(path));
            }
        }
    }

    #[test]
    fn copy_is_private_and_lasts_until_the_undo() {
        let (_outside, folder) = scene();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let file = folder.path.join("a/b");
        folder.replace("a/b", &mut &b"mine"[..]).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o700)).unwrap();

        let mut changes = Changes::default();
        for text in ["first round", "second round"] {
            write(&folder, &mut changes, "a/b", text, Act::Replace);
        }
        let copy = format!(".replaced/before-{}/a/b", RUN.short());
        let copy = folder.path.join(copy);
        assert_eq!(fs::read_to_string(&copy).unwrap(), "mine");
        assert_eq!(mode(&copy), 0o700);
        assert_eq!(mode(&folder.path.join(REPLACED_DIR)), 0o700);

        let undone = folder.undo(RUN, "a/b", &changes.files()["a/b"]);
        assert_eq!(undone, Ok(Undone::Restored));
        assert_eq!(mode(&file), 0o700);
        assert!(!folder.path.join(REPLACED_DIR).exists());
    }

    #[test]
    fn undo_follows_no_link_and_restores_no_changed_copy() {
        let (outside, folder) = scene();
        let mut changes = Changes::default();
        for path in ["linked", "spoiled"] {
            folder.replace(path, &mut &b"mine"[..]).unwrap();
            write(&folder, &mut changes, path, "secret", Act::Replace);
        }
        fs::remove_file(folder.path.join("linked")).unwrap();
        symlink("../secret", folder.path.join("linked")).unwrap();
        let copy = format!(".replaced/before-{}/spoiled", RUN.short());
        fs::write(folder.path.join(copy), "more").unwrap();

        for (path, net) in changes.files() {
            folder.undo(RUN, path, net).unwrap_err();
        }
        for path in [outside.path().join("secret"), folder.path.join("spoiled")] {
            assert_eq!(fs::read_to_string(path).unwrap(), "secret");
        }
    }
}
