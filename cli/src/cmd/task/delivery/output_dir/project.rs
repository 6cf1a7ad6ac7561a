//! Moves results from the task's own directory into a project. The user sees their names first.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

use anyhow::{Context as _, Result};
use mesh30k_ledger::types::visible;
use mesh30k_platform::files::confined::is_hidden;
use mesh30k_types::result_names::{UNTRUSTED, original_path};

use super::links::link_text;
use super::{Names, Notice, OutputDir, Saved};
use crate::cmd::task::delivery::provenance::ExistingFile;

impl OutputDir {
    /// Returns one line for each change that [`Self::take_results`] would make.
    pub(in crate::cmd::task) fn preview(&self, staged: &Self) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        for (from, saved) in staged.results() {
            let to = self.project_path(from);
            let is_present = match saved {
                Saved::File => {
                    let existing = ExistingFile::read(&self.root, &to)
                        .with_context(|| format!("cannot write {to:?}"))?;
                    match existing {
                        Some(old) => ExistingFile::read(&staged.root, from)?
                            .is_some_and(|new| old.matches(new.content, new.is_executable)),
                        None => false,
                    }
                }
                Saved::Link(target) => self
                    .root
                    .read_link(to.as_ref())
                    .is_ok_and(|old| old == link_text(&to, &self.project_path(target))),
                Saved::Directory => self.root.directory(to.as_ref()).is_ok(),
            };
            if !is_present {
                let verb = if self.path.join(&to).symlink_metadata().is_ok() {
                    "replace"
                } else {
                    "create "
                };
                lines.push(format!("  {verb} {}", visible(&saved.describe(&to))));
            }
        }
        Ok(lines)
    }

    /// Moves the results of the successful parts here. What cannot be saved stays in `staged`.
    pub(in crate::cmd::task) fn take_results(&mut self, staged: &mut Self) -> Result<()> {
        let mut taken = Vec::new();
        for (from, saved) in staged.results() {
            let to = self.project_path(from);
            let is_taken = match saved {
                Saved::File => {
                    let mut file = staged.root.file(from.as_ref())?;
                    let is_executable = file.metadata()?.permissions().mode() & 0o100 != 0;
                    // Date the file at the task's creation. A source that the user edited while the
                    // job ran is then newer, so `make` rebuilds its targets.
                    let modified = Some(self.task_created);
                    self.write(0, &to, is_executable, modified, |copy| {
                        io::copy(&mut file, copy).map(drop)
                    })?;
                    if self.names == Names::All {
                        self.remove_renamed_copy(&to);
                    }
                    if let Some((part, _)) = staged.writers.get(from) {
                        self.writers.insert(to.clone(), (*part, true));
                    }
                    self.saved.contains_key(&to)
                }
                Saved::Link(target) => {
                    let target = self.project_path(target);
                    self.link(&to, &target).is_ok()
                }
                Saved::Directory => self.create_directory(&to).is_ok(),
            };
            if to.contains(UNTRUSTED) {
                self.note(Notice::Renamed, &to);
            }
            if !is_taken && *saved != Saved::File {
                self.note(Notice::NotCreated, &to);
            }
            taken.extend(is_taken.then(|| from.clone()));
        }
        self.sync()?;
        staged.notices.remove(&Notice::Renamed);
        for path in taken {
            // A copy that remains does no harm, and a directory that is not empty must remain.
            _ = fs::remove_file(staged.path.join(&path));
            for dir in Path::new(&path).ancestors() {
                _ = fs::remove_dir(staged.path.join(dir));
            }
            staged.saved.remove(&path);
        }
        Ok(())
    }

    /// Returns the path in the project for a staged file. A renamed file gets its original name
    /// back if the project already has a visible file with that name, such as a test that the job
    /// has reformatted.
    fn project_path(&self, staged: &str) -> String {
        let original = original_path(staged);
        let is_ordinary =
            !original.contains(UNTRUSTED) && !Path::new(&original).iter().any(is_hidden);
        let is_known =
            is_ordinary && self.names != Names::All && self.root.file(original.as_ref()).is_ok();
        if is_known {
            original
        } else {
            staged.to_owned()
        }
    }
}
