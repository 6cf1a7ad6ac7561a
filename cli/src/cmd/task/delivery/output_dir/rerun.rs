//! Replaces the earlier runs of a sweep's row, so that its directory holds the files of one run.
//!
//! | the new run | these old files leave |
//! |---|---|
//! | succeeded | all that it has not written again |
//! | failed | the same, except the results of a later task |
//! | was stopped | those of other stopped runs |
//!
//! Only unchanged results leave, and they move to `.replaced/`. The user's files stay.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use anyhow::{Context as _, Result};
use mesh30k_types::blob::is_inner_link;
use mesh30k_types::result_names::original_path;

use super::{Ending, FAILED_DIR, Notice, Origin, OutputDir, STOPPED_DIR};
use crate::cmd::task::delivery::provenance::{ExistingFile, writing_task};

/// What is below a directory.
#[derive(Default)]
struct Listing {
    files: Vec<String>,
    /// The links that stay in the output directory, and whose targets exist.
    links: Vec<String>,
}

impl OutputDir {
    /// Removes what earlier runs of a row have left. Call it after the row's new files are saved.
    pub(in crate::cmd::task) fn retire_earlier_runs(&mut self, origin: &Origin) -> Result<()> {
        if !origin.dirs.is_row() {
            return Ok(());
        }
        self.row_dir.get_or_insert_with(|| origin.dirs.own.clone());

        let own = self.renamed(&origin.dirs.own, origin, false);
        for (ending, dir) in [
            (Ending::Succeeded, own.clone()),
            (Ending::Failed, format!("{FAILED_DIR}/{own}")),
            (Ending::Stopped, format!("{STOPPED_DIR}/{own}")),
        ] {
            if origin.ending != Ending::Stopped || ending == Ending::Stopped {
                self.retire(origin, ending, &dir).with_context(|| {
                    format!(
                        "cannot replace the old files in {}",
                        self.path.join(&dir).display()
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Removes the old files from `dir`, which is for the row's runs with this `ending`.
    fn retire(&mut self, origin: &Origin, ending: Ending, dir: &str) -> io::Result<()> {
        if self.root.directory(dir.as_ref()).is_err() {
            return Ok(());
        }

        let _lock = self.lock();
        let listing = self.list(dir);
        let current = self.current_paths(dir);
        let mut retired = Vec::new();
        for path in listing.files.iter().filter(|it| !current.contains(*it)) {
            if let Some(writer) = self.outdated_writer(origin, ending, path)? {
                let backup = self.move_to_replaced(path, Some(&writer))?;
                if ending == Ending::Succeeded {
                    self.note(Notice::Replaced, &backup);
                }
                retired.push(path);
            }
        }
        for path in &retired {
            self.remove_empty_parents(path);
        }

        // A link has no mark, so it leaves with its target.
        for path in &listing.links {
            if !self.path.join(path).exists() {
                self.move_to_replaced(path, None)?;
                self.remove_empty_parents(path);
            }
        }
        Ok(())
    }

    /// Returns the part that wrote a file, if the file is out of date. Notes one that may be.
    fn outdated_writer(
        &mut self,
        origin: &Origin,
        ending: Ending,
        path: &str,
    ) -> io::Result<Option<String>> {
        let full_path = self.path.join(path);
        let task = writing_task(&full_path);
        let is_older = full_path
            .symlink_metadata()
            .and_then(|metadata| metadata.modified())
            .is_ok_and(|modified| modified < self.task_created);

        let is_earlier_run = match &task {
            Some(task) if *task == self.task_id => ending != Ending::Succeeded,
            _ if origin.is_later_step => false,
            Some(_) => is_older || (origin.ending == Ending::Succeeded && !origin.is_repeated),
            None => is_older,
        };
        if !is_earlier_run {
            return Ok(None);
        }

        // The user's files may be large or unreadable, so read only those with a mark.
        let writer = match task {
            Some(_) => ExistingFile::read(&self.root, path)?.and_then(|file| file.writer),
            None => None,
        };
        if writer.is_none() && ending == Ending::Succeeded {
            self.note(Notice::Unclaimed, path);
        }
        Ok(writer)
    }

    /// Returns the paths of this delivery's files below `dir`, with and without their renaming.
    fn current_paths(&self, dir: &str) -> BTreeSet<String> {
        let is_below = |path: &&String| path.starts_with(dir);
        let separated = self.separated.range(dir.to_owned()..).take_while(is_below);
        let saved = self.saved.range(dir.to_owned()..).map(|(path, _)| path);
        separated
            .chain(saved.take_while(is_below))
            .flat_map(|path| [path.clone(), original_path(path)])
            .collect()
    }

    /// Lists what is readable below `top`, without following links.
    fn list(&self, top: &str) -> Listing {
        let mut listing = Listing::default();
        let mut pending = vec![top.to_owned()];
        while let Some(dir) = pending.pop() {
            let entries = self.path.join(&dir).read_dir().into_iter().flatten();
            for entry in entries.flatten() {
                let path = format!("{dir}{}", entry.file_name().to_string_lossy());
                match entry.file_type() {
                    Ok(kind) if kind.is_dir() => pending.push(path + "/"),
                    Ok(kind) if kind.is_file() => listing.files.push(path),
                    Ok(kind) if kind.is_symlink() && self.is_inner_link(&path) => {
                        listing.links.push(path);
                    }
                    _ => {}
                }
            }
        }
        listing
    }

    fn is_inner_link(&self, path: &str) -> bool {
        let target = self.root.read_link(path.as_ref());
        target.is_ok_and(|target| is_inner_link(path, &target.to_string_lossy()))
            && self.path.join(path).exists()
    }

    fn remove_empty_parents(&self, path: &str) {
        let parents = Path::new(path).ancestors().skip(1);
        for dir in parents.filter(|dir| !dir.as_os_str().is_empty()) {
            // An empty directory that remains does no harm.
            _ = self.root.remove_if_empty(dir);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::symlink;
    use std::process::Command;
    use std::time::UNIX_EPOCH;

    use mesh30k_ledger::types::TimeMs;
    use mesh30k_tasks_core::spec::layout::PartDirs;
    use tempfile::TempDir;

    use super::super::{Names, Producer, Remedy};
    use super::*;
    use Ending::{Failed, Stopped, Succeeded};

    /// The creation of a task that is newer, or older, than all files.
    const LATER: TimeMs = TimeMs(4_000_000_000_000);
    const EARLIER: TimeMs = TimeMs(1_000_000);

    struct Results(TempDir);

    fn row(index: u32, ending: Ending) -> Origin {
        let name = index.to_string();
        let dirs = PartDirs::of_row(index, &name, std::slice::from_ref(&name), &[0]);
        Origin::with_dirs(index, dirs, ending)
    }

    impl Results {
        fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        /// Delivers rows of `--array` with their files, and returns the warnings.
        fn deliver(&self, id: &str, created: TimeMs, rows: &[(Origin, &str)]) -> String {
            let task = Producer {
                id: id.to_owned(),
                created,
                remedy: Remedy::FetchHere,
            };
            let mut dir = OutputDir::open(self.0.path(), task, Names::Data).unwrap();
            for (origin, paths) in rows {
                for path in paths.split_whitespace() {
                    dir.save(origin, path, false, |file| write!(file, "{id}"))
                        .unwrap();
                }
                dir.retire_earlier_runs(origin).unwrap();
            }
            Vec::from_iter(dir.messages().into_iter().chain(dir.leftovers(false))).join("\n")
        }

        /// Lists the files, the links and the empty directories outside `.replaced/`.
        fn list(&self) -> String {
            let tests = r"-name .replaced -prune -o ( ! -type d -o -empty ) -printf %P\n";
            let mut find = Command::new("find");
            let found = find
                .arg(self.0.path())
                .args(tests.split(' '))
                .output()
                .unwrap();
            let found = String::from_utf8(found.stdout).unwrap();
            Vec::from_iter(BTreeSet::from_iter(found.lines())).join(" ")
        }
    }

    #[test]
    fn rerun_replaces_exactly_its_own_rows() {
        let results = Results::new();
        let first = [
            (row(1, Succeeded), "score"),
            (row(2, Succeeded), "score plots/old"),
            (row(3, Failed), "log"),
            (row(4, Succeeded), "score"),
            (row(5, Stopped), "log"),
            (row(6, Succeeded), "score"),
        ];
        results.deliver("a", LATER, &first);
        symlink("plots/old", results.0.path().join("part-2/best")).unwrap();

        let second = [
            (row(2, Succeeded), "score"),
            (row(3, Succeeded), "score"),
            (row(4, Failed), ""),
            (row(5, Succeeded), ""),
            (row(6, Stopped), ""),
        ];
        results.deliver("b", LATER, &second);
        assert_eq!(
            results.list(),
            "part-1/score part-2/score part-3/score part-6/score"
        );
        assert!(results.0.path().join(".replaced/a-4/part-4/score").exists());
    }

    #[test]
    fn rerun_of_a_failed_row_has_no_warning() {
        let results = Results::new();
        results.deliver(
            "a",
            LATER,
            &[(row(1, Succeeded), "score"), (row(2, Failed), "log")],
        );
        assert_eq!(
            results.deliver("a", LATER, &[(row(2, Succeeded), "score")]),
            ""
        );
        assert_eq!(
            results.deliver("b", LATER, &[(row(3, Succeeded), "score")]),
            ""
        );
        assert_eq!(results.list(), "part-1/score part-2/score part-3/score");
    }

    #[test]
    fn users_files_stay_and_are_named() {
        let results = Results::new();
        results.deliver("a", LATER, &[(row(1, Succeeded), "edited old")]);
        for name in ["part-1/edited", "part-1/notes"] {
            let path = results.0.path().join(name);
            fs::write(&path, "mine").unwrap();
            File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        }

        let warnings = results.deliver("b", LATER, &[(row(1, Succeeded), "new")]);
        assert_eq!(results.list(), "part-1/edited part-1/new part-1/notes");
        assert!(
            warnings.contains("rows: part-1/edited, part-1/notes;"),
            "{warnings}"
        );
    }

    #[test]
    fn success_outlives_an_older_failure_and_a_later_step() {
        let results = Results::new();
        results.deliver("b", LATER, &[(row(1, Succeeded), "model")]);
        results.deliver("a", EARLIER, &[(row(1, Failed), "")]);
        let step = Origin {
            is_later_step: true,
            ..row(1, Succeeded)
        };
        results.deliver("c", LATER, &[(step, "score")]);
        assert_eq!(results.list(), "part-1/model part-1/score");
    }

    #[test]
    fn file_that_has_its_rows_index_by_chance_stays_with_the_others() {
        let results = Results::new();
        let rows = [
            (row(1, Succeeded), "1.txt epoch-1"),
            (row(2, Succeeded), "2.txt epoch-1"),
        ];
        for (id, rows) in [("a", &rows[..]), ("b", &rows[..1])] {
            results.deliver(id, LATER, rows);
            assert_eq!(results.list(), "1.txt 2.txt part-1/epoch-1 part-2/epoch-1");
        }
    }
}
